//! Shows and recovers the tables, and writes and restores backups.

use std::{
    error::Error,
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    path::{self, Path},
    process,
};

use serde_json::{Value, json};

use crate::{
    api::Api,
    files,
    show::{Table, items, text},
};

/// Formats the report on the tables.
pub(crate) fn report(report: &Value) -> String {
    if report.is_null() {
        return "this node has no tables: they begin with the first transaction, and `exosphere members` \
                shows the warnings if they cannot\n"
            .to_owned();
    }
    let mut members = Table::new(&["node", "address", "role", "lag", "kept in"]);
    for member in items(&report["members"]) {
        let role = if member["is_leader"] == true {
            "leader"
        } else if member["is_voter"] == true {
            "voter"
        } else {
            "learner"
        };
        members.row([
            text(&member["node"]),
            text(&member["address"]),
            role.to_owned(),
            member["lag"].as_u64().map_or_else(|| "absent".to_owned(), |lag| lag.to_string()),
            if member["has_store"] == true { "store" } else { "memory" }.to_owned(),
        ]);
    }
    let sizes = ["tables", "keys", "bytes", "commits"];
    let sizes = sizes.map(|name| format!("{name} {}", text(&report[name]))).join("   ");
    let mut output = format!("{sizes}   recoveries {}\n\n{members}", text(&report["generation"]));
    if !report["obstacle"].is_null() {
        output += &format!("\nno transaction can begin: {}\n", text(&report["obstacle"]));
    }
    output
}

/// Prints the plan of a recovery, and carries it out once it is confirmed. Returns null if none is needed.
pub(crate) fn recover(api: &Api, is_sure: bool) -> Result<Value, Box<dyn Error>> {
    let plan = api.get("tables/recovery", &[])?;
    if plan.is_null() {
        return Ok(plan);
    }
    eprint!("the tables would go on from {}", consequences(&plan));
    if !is_sure {
        confirm("recover the tables?")?;
        if api.get("tables/recovery", &[])? != plan {
            return Err("nothing changed, because other nodes answer now: run this again".into());
        }
    }
    api.post_and_wait("tables/recovery")
}

/// Formats the answer to a recovery.
pub(crate) fn recovered(report: &Value) -> String {
    if report.is_null() {
        return "no recovery is needed: a majority of the voters answers, or there are no tables\n"
            .to_owned();
    }
    format!("recovered: the tables go on from the node at {}\n", text(&report["source"]))
}

fn consequences(plan: &Value) -> String {
    let mut output = format!(
        "the node at {}, which has {} commits\n",
        text(&plan["source"]),
        text(&plan["commits"])
    );
    let lost = Vec::from_iter(items(&plan["must_stay_off"]).map(text)).join(", ");
    if !lost.is_empty() {
        output += &format!("these machines must stay off: {lost}\n");
        output += "if they are only cut off, they may take writes that are lost later\n";
    }
    let rival_commits = plan["rival_commits"].as_u64().unwrap_or(0);
    if rival_commits > 0 {
        output += &format!(
            "other nodes have different tables, with {rival_commits} commits: those stop, and are set aside into files\n"
        );
    }
    if plan["may_lose_writes"] == true {
        output += "answered writes may be lost, because only the lost voters may have them\n";
    } else if rival_commits == 0 {
        output += "no answered write is lost, unless a lost machine was itself recovered, and went on alone\n";
    }
    output
}

/// Downloads a backup. It replaces `path` only once all of it is on the disk.
pub(crate) fn backup(api: &Api, path: &Path) -> Result<Value, Box<dyn Error>> {
    let failed = |error: io::Error| format!("{}: {error}", path.display());
    if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(format!("{}: this is not a regular file", path.display()).into());
    }
    let folder = path::absolute(path).map_err(failed)?.with_file_name("");
    let unfinished = path.with_added_extension(format!("{}.tmp", process::id()));
    let file = files::private_options().write(true).create_new(true).open(&unfinished);
    let file = file.map_err(failed)?;
    let saved = api.download("backup").and_then(|download| {
        let saved = save(download, file).and_then(|entries| {
            fs::rename(&unfinished, path)?;
            Ok(entries)
        });
        Ok(saved.map_err(|error| format!("no backup was written to {}", failed(error)))?)
    });
    let entries = saved.inspect_err(|_| _ = fs::remove_file(&unfinished))?;
    files::sync_dir(&folder).map_err(failed)?;
    Ok(json!({ "file": path.display().to_string(), "entries": entries }))
}

/// Copies a backup into `file`, checks that it is complete, and syncs it. Returns the number of its entries.
fn save(download: impl Read, file: File) -> io::Result<u64> {
    let mut file = BufWriter::new(file);
    let entries = copy_complete(BufReader::new(download), &mut file)?;
    file.into_inner()?.sync_all()?;
    Ok(entries)
}

/// Copies a backup, and returns the number of its entries. Fails unless its last line has that number.
fn copy_complete(download: impl BufRead, file: &mut impl Write) -> io::Result<u64> {
    let mut last = Vec::new();
    let mut lines = 0_u64;
    for line in download.split(b'\n') {
        last =
            line.map_err(|error| io::Error::other(format!("the download broke off: {error}")))?;
        lines += 1;
        file.write_all(&last)?;
        file.write_all(b"\n")?;
    }
    let last: Value = serde_json::from_slice(&last).unwrap_or_default();
    let entries = last["entries"].as_u64().filter(|&count| Some(count) == lines.checked_sub(2));
    entries.ok_or_else(|| io::Error::other("the download is not a complete backup"))
}

/// Formats the result of a backup.
pub(crate) fn saved(result: &Value) -> String {
    format!(
        "wrote {} entries to {}, counting timers and kept answers\n",
        text(&result["entries"]),
        text(&result["file"])
    )
}

/// Uploads a backup, once that is confirmed.
pub(crate) fn restore(api: &Api, path: &Path, is_sure: bool) -> Result<Value, Box<dyn Error>> {
    let name = path.display();
    let file = File::open(path).map_err(|error| format!("{name}: {error}"))?;
    if file.metadata()?.is_dir() {
        return Err(format!("{name}: this is a directory").into());
    }
    let cluster = text(&api.get("whoami", &[])?["cluster"]);
    eprintln!("this replaces all tables and maps of the cluster {cluster} by those of {name}");
    eprintln!("what was written since that backup is lost");
    if !is_sure {
        confirm("restore it?")?;
    }
    api.upload("restore", file)
}

/// Formats the answer to a restore.
pub(crate) fn restored(answer: &Value) -> String {
    format!(
        "restored {} entries of tables and {} of maps\n",
        text(&answer["table_entries"]),
        text(&answer["map_entries"])
    )
}

fn confirm(question: &str) -> Result<(), Box<dyn Error>> {
    if crate::is_confirmed(question)? {
        Ok(())
    } else {
        Err("nothing changed: answer `y`, or give --yes".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_that_is_cut_off_anywhere_is_no_backup() {
        let whole =
            "{\"backup\":1}\n{\"table\":\"/a\",\"key\":\"b\",\"value\":1}\n{\"entries\":1}\n";
        let mut copy = Vec::new();
        assert_eq!(copy_complete(whole.as_bytes(), &mut copy).unwrap(), 1);
        assert_eq!(copy, whole.as_bytes());
        for end in 0..whole.len() - 1 {
            assert!(copy_complete(&whole.as_bytes()[..end], &mut io::sink()).is_err(), "{end}");
        }
    }
}
