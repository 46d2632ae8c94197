//! The file `licenses` of a store: what the cluster knows of licences, as lines of text.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    path::{Path, PathBuf},
};

use super::{head::damaged_name, naming};
use crate::base::system::files::sync_dir;

const NAME: &str = "licenses";

/// The name of the file while it is written. Until then it reserves room, so that a full disk takes a licence.
const UNFINISHED: &str = "licenses.tmp";

/// How much room is reserved.
const RESERVED_BYTES: usize = 16 << 10;

/// How much of the file is read. That is room for 64 of the longest lines.
const MAX_BYTES: u64 = 64 << 10;

/// How the last line begins, which has the checksum of the others. Old stores have none.
const CHECKSUM: &str = "checksum ";

/// The contents of the licence file, whose licences are not verified.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) text: String,
    pub(crate) has_wrong_checksum: bool,
}

/// Reads the licence file in the store at `path`. Its text is empty if there is no file.
pub(crate) fn read(path: &Path) -> io::Result<Contents> {
    let file = match File::open(path.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Contents::default()),
        opened => opened.map_err(naming(NAME))?,
    };
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes).map_err(naming(NAME))?;
    let all = String::from_utf8_lossy(&bytes);
    let text = all.rsplit_once(CHECKSUM).map_or(&*all, |(text, _)| text);
    let has_wrong_checksum = text != all && with_checksum(text) != all;
    Ok(Contents { text: text.to_owned(), has_wrong_checksum })
}

/// Copies the licence file, which is damaged, before it is written again. Returns the path of the copy.
pub(crate) fn keep_damaged(path: &Path) -> io::Result<PathBuf> {
    let kept = path.join(damaged_name(NAME));
    fs::copy(path.join(NAME), &kept).map_err(naming(NAME))?;
    File::options().write(true).open(&kept)?.sync_all()?;
    Ok(kept)
}

/// Replaces the text in the store at `path`, and waits for the disk.
pub(crate) fn write(path: &Path, text: &str) -> io::Result<()> {
    let text = with_checksum(text);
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

fn with_checksum(text: &str) -> String {
    format!("{text}{CHECKSUM}{:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Writes over the start of the unfinished file, which keeps the room that it has.
fn overwrite_unfinished(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut options = File::options();
    let mut file = options.write(true).create(true).truncate(false).open(path.join(UNFINISHED))?;
    file.write_all(bytes)?;
    Ok(file)
}
