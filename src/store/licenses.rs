//! The file `licenses` of a store: what the cluster knows of licences, as lines of text.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    path::Path,
};

use crate::base::system::files::sync_dir;

const NAME: &str = "licenses";

/// The name of the file while it is written.
const UNFINISHED: &str = "licenses.tmp";

/// How much of the file is read. That is room for 64 of the longest lines.
const MAX_BYTES: u64 = 64 << 10;

/// Returns the text of the licence file in the store at `path`, without verifying it. It is empty if there is no file.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let file = match File::open(path.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        opened => opened?,
    };
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Replaces the text in the store at `path`, and waits for the disk.
pub(crate) fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(path.join(UNFINISHED))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(path.join(UNFINISHED), path.join(NAME))?;
    sync_dir(path)
}
