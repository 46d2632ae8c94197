//! Shows the licence and the seats of a cluster, and installs or removes a licence.
//!
//! `licensing` is the node's JSON report on the licences and the seats.

use std::{
    error::Error,
    fs::File,
    io::{self, IsTerminal, Read},
    path::Path,
};

use serde_json::Value;

use crate::{
    api::Api,
    day::{Day, rfc_3339},
    show::{self, items, text},
};

/// The most that is read of a file. A licence is far shorter, in every encoding.
const MAX_FILE_BYTES: u64 = 64 << 10;

const DAY_SECONDS: u64 = 86_400;

/// Returns the licence and the seats as text, or the licence in force as JSON.
pub(crate) fn describe(api: &Api, json: bool) -> Result<String, Box<dyn Error>> {
    let licensing = api.get("licensing", &[])?;
    if json {
        let mut license = api.get("license", &[])?;
        if let Some(fields) = license.as_object_mut() {
            fields.insert("licensing".to_owned(), licensing);
        }
        return Ok(show::json(&license));
    }
    Ok(report(&licensing) + &warnings(&api.get("cluster", &[])?))
}

/// Installs the licence in `file`, or that on standard input if `file` is `-`. Returns the node's answer.
///
/// First prints a warning for each thing that the customer would lose with the new licence. If there is any, a user at
/// a terminal must confirm the installation, unless `is_sure` is true.
pub(crate) fn install(api: &Api, file: &Path, is_sure: bool) -> Result<Value, Box<dyn Error>> {
    let token = read(file).map_err(|error| format!("{}: {error}", file.display()))?;
    // The installation reports each error again, and records it in the audit log.
    let checked = api.post_file("license/check", &token).unwrap_or_default();
    let losses: Vec<_> = items(&checked["losses"]).map(text).collect();
    for loss in &losses {
        eprintln!("warning: with this licence, {loss}");
    }
    let must_ask = !losses.is_empty() && !is_sure && io::stdin().is_terminal();
    if must_ask && !crate::is_confirmed("install it anyway?")? {
        return Err("nothing was installed".into());
    }
    api.put("license", &token)
}

/// Formats the answer to a removal.
pub(crate) fn removed(answer: &Value) -> String {
    format!("removed {}: {}\n", text(&answer["id"]), text(&answer["detail"]))
}

/// Formats the cluster's warnings about licences.
fn warnings(cluster: &Value) -> String {
    let is_of_license = |warning: &&Value| text(&warning["kind"]).starts_with("license_");
    let lines = show::warnings(items(&cluster["warnings"]).filter(is_of_license));
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

/// Formats the answer to an installation.
pub(crate) fn installed(answer: &Value) -> String {
    format!("installed {}: {}\n", text(&answer["id"]), text(&answer["detail"]))
}

/// Formats the licence's state and the seats in one line. Returns nothing if the number of nodes has no limit.
pub(crate) fn summary(licensing: &Value) -> String {
    if licensing.is_null() {
        return String::new();
    }
    let state = licensing["license"]["state"].as_str().unwrap_or("none");
    format!(
        "licence {}   seats {} of {}   spare {}   peak {}   standbys {}   refusals {}\n",
        show::plain(state),
        text(&licensing["used"]),
        text(&licensing["seats"]),
        text(&licensing["spare_seats"]),
        text(&licensing["peak"]),
        items(&licensing["standbys"]).count(),
        text(&licensing["refusals"]),
    )
}

/// Reads a licence file, or standard input for `-`. Fails if it is too long for a licence.
fn read(file: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let mut token = Vec::new();
    if source.take(MAX_FILE_BYTES + 1).read_to_end(&mut token)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other("this is too long for a licence: is it another file?"));
    }
    Ok(token)
}

/// Formats the licence's state, the seats, and the terms of the current and the next licence.
fn report(licensing: &Value) -> String {
    if licensing.is_null() {
        return "no licence is needed: the application does not limit its number of nodes\n"
            .to_owned();
    }
    let mut output = format!("{}\n\n{}", headline(licensing), seats(licensing));
    if !licensing["license"].is_null() {
        output += &format!("\n{}", terms(&licensing["license"]));
    }
    let next = &licensing["next"];
    if !next.is_null() {
        output += "\nthe next licence:\n";
        for line in terms(next).lines() {
            output += &format!("  {line}\n");
        }
    }
    output
}

/// Says whether a licence is in force, and why not.
fn headline(licensing: &Value) -> String {
    let license = &licensing["license"];
    let end = day(&license["expires"]);
    let why = match license["state"].as_str() {
        Some("valid") if license["expires"].is_null() => {
            return "the licence is valid, and does not end".to_owned();
        }
        Some("valid") => return format!("the licence is valid until {end}"),
        Some("grace") => {
            let number = |name: &str| license[name].as_u64().unwrap_or_default();
            let last = Day(number("expires").saturating_add(number("grace_days") * DAY_SECONDS));
            return format!("the licence ended on {end}, and is in its grace period until {last}");
        }
        Some("expired") => format!("the installed one ended on {end}"),
        Some("not_yet") => format!("the installed one begins on {}", day(&license["not_before"])),
        Some("other_cluster") => {
            format!("the installed one is for the cluster {}", text(&license["cluster"]))
        }
        Some(state) => return format!("the licence has the state {}", show::plain(state)),
        None => "none is installed".to_owned(),
    };
    format!("no licence is in force: {why}")
}

/// Formats the use of seats: spare seats, peaks, standbys and refused nodes.
fn seats(licensing: &Value) -> String {
    let number = |name: &str| licensing[name].as_u64().unwrap_or_default();
    let mut used = format!("{} of {} in use", number("used"), number("seats"));
    let excess = number("used").saturating_sub(number("seats") + number("spare_seats"));
    if excess > 0 {
        used += &format!(": {excess} too many");
    }
    let standbys: Vec<_> = items(&licensing["standbys"]).map(text).collect();
    let standbys = if standbys.is_empty() { "none".to_owned() } else { standbys.join(" ") };
    let mut output = row("seats", &used);
    output += &row("spare_seats", &text(&licensing["spare_seats"]));
    for spare in items(&licensing["on_spare_seats"]) {
        output +=
            &row("", &format!("node {} until {}", text(&spare["node"]), time(&spare["until_ms"])));
    }
    output += &row("peak", &text(&licensing["peak"]));
    for earlier in items(&licensing["earlier_peaks"]) {
        let license = format!(
            "licence {}, from {}",
            text(&earlier["license"]),
            day_of_ms(&earlier["since_ms"])
        );
        output += &row("", &format!("{} under {license}", text(&earlier["peak"])));
    }
    output += &row("standbys", &standbys);
    output += &row("refusals", &text(&licensing["refusals"]));
    for refused in items(&licensing["recent_refusals"]) {
        let node = format!("node {} at {}", text(&refused["node"]), text(&refused["address"]));
        output += &row("", &format!("{}  {node}", time(&refused["at_ms"])));
    }
    output
}

/// Formats the fields of a licence that the node has reported.
fn terms(license: &Value) -> String {
    let names = [
        "customer",
        "state",
        "max_nodes",
        "spare_nodes",
        "id",
        "not_before",
        "expires",
        "grace_days",
        "features",
        "cluster",
    ];
    let mut output = String::new();
    for name in names {
        let Some(value) = license.get(name) else { continue };
        let is_day = matches!(name, "not_before" | "expires");
        output += &row(name, &if is_day { day(value) } else { text(value) });
    }
    if let Some(issued) = license.get("issued_ms") {
        output += &row("issued", &day_of_ms(issued));
    }
    output
}

fn row(name: &str, value: &str) -> String {
    format!("{name:12}{value}\n")
}

/// Formats milliseconds since 1970 as a time.
fn time(ms: &Value) -> String {
    rfc_3339(ms.as_i64().unwrap_or_default() / 1_000, 0).replace(".000", "")
}

/// Formats milliseconds since 1970 as a day.
fn day_of_ms(ms: &Value) -> String {
    day(&ms.as_u64().map(|ms| ms / 1_000).into())
}

/// Formats seconds since 1970 as a day. A licence without a start has 0, and one without an end has null.
fn day(seconds: &Value) -> String {
    match seconds.as_u64() {
        None | Some(0) => "-".to_owned(),
        Some(seconds) => Day(seconds).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_first_line_is_true_in_every_state() {
        for (state, line) in [
            ("valid", "the licence is valid until 1970-01-11"),
            (
                "grace",
                "the licence ended on 1970-01-11, and is in its grace period until 1970-01-14",
            ),
            ("expired", "no licence is in force: the installed one ended on 1970-01-11"),
            ("not_yet", "no licence is in force: the installed one begins on 1970-01-02"),
            ("other_cluster", "no licence is in force: the installed one is for the cluster shop"),
        ] {
            let license = json!({
                "state": state,
                "not_before": DAY_SECONDS,
                "expires": 10 * DAY_SECONDS,
                "grace_days": 3,
                "cluster": "shop",
            });
            assert_eq!(headline(&json!({ "license": license })), line);
        }
    }

    #[test]
    fn a_node_on_a_spare_seat_is_not_one_too_many() {
        let seats = |used| seats(&json!({ "used": used, "seats": 2, "spare_seats": 1 }));
        assert!(seats(3).starts_with("seats       3 of 2 in use\n"));
        assert!(seats(4).starts_with("seats       4 of 2 in use: 1 too many\n"));
    }
}
