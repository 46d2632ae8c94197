//! The file `licenses` of a store: what the cluster knows of licences, as lines of text.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    path::Path,
};

use crate::base::system::files::sync_dir;

const NAME: &str = "licenses";

/// The name of the file while it is written. Until then it reserves room, so that a full disk takes a licence.
const UNFINISHED: &str = "licenses.tmp";

/// How much room is reserved.
const RESERVED_BYTES: usize = 16 << 10;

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
    let file = overwrite_unfinished(path, text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()?;
    fs::rename(path.join(UNFINISHED), path.join(NAME))?;
    sync_dir(path)?;
    reserve(path);
    Ok(())
}

/// Reserves room for the next [`write`], if the disk has it.
pub(crate) fn reserve(path: &Path) {
    let _ = overwrite_unfinished(path, &[b'\n'; RESERVED_BYTES]); // `write` reports a full disk.
}

/// Writes over the start of the unfinished file, which keeps the room that it has.
fn overwrite_unfinished(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut options = File::options();
    let mut file = options.write(true).create(true).truncate(false).open(path.join(UNFINISHED))?;
    file.write_all(bytes)?;
    Ok(file)
}
