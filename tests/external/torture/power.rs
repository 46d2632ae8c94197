//! True power cuts, which discard what the nodes have written and not synced. `kill -9` leaves that to the system.

use std::{
    error::Error,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Command,
};

/// Builds the library that a node must preload, in `dir`, and returns its path.
pub(crate) fn build_slow_disk(dir: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let source = dir.join("slow_disk.c");
    let library = source.with_extension("so");
    fs::write(&source, include_str!("slow_disk.c"))?;
    let mut compiler = Command::new("cc");
    compiler.args(["-std=c23", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]);
    if !compiler.arg(&library).arg(source).status()?.success() {
        return Err("a power cut needs a compiler of C23".into());
    }
    Ok(library)
}

/// Cuts each journal of a store, and the log of its tables, back to what was synced. Its node must be dead.
pub(crate) fn discard_unsynced(store: &Path) -> io::Result<()> {
    for entry in fs::read_dir(store)? {
        let journal = entry?.path();
        if journal.extension().is_some_and(|extension| extension == "journal") {
            cut(&journal, &journal.with_extension("journal.synced"))?;
        }
    }
    #[cfg(unix)]
    if let Ok(facts) = fs::metadata(store.join("tables/log")) {
        let inode = std::os::unix::fs::MetadataExt::ino(&facts);
        cut(&store.join("tables/log"), &store.join(format!("tables/.{inode}.synced")))?;
    }
    Ok(())
}

fn cut(file: &Path, note: &Path) -> io::Result<()> {
    // The node may have died before its first sync.
    let synced = fs::read(note).unwrap_or_default().try_into().map_or(0, u64::from_ne_bytes);
    File::options().write(true).open(file)?.set_len(synced)
}
