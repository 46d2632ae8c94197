//! The file `licenses` of a store: the tokens that the cluster knows, one on each line.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    path::Path,
};

const NAME: &str = "licenses";

/// The name of the file while it is written.
const UNFINISHED: &str = "licenses.tmp";

/// How much of the file is read. That is room for 64 of the longest tokens.
const MAX_BYTES: u64 = 64 << 10;

/// Returns the tokens in the store at `path`, without checking them.
pub(crate) fn read(path: &Path) -> io::Result<Vec<String>> {
    let file = match File::open(path.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect())
}

/// Replaces the tokens in the store at `path`.
pub(crate) fn write(path: &Path, tokens: &[impl AsRef<str>]) -> io::Result<()> {
    let mut file = File::create(path.join(UNFINISHED))?;
    for token in tokens {
        writeln!(file, "{}", token.as_ref())?;
    }
    file.sync_all()?;
    fs::rename(path.join(UNFINISHED), path.join(NAME))
}
