//! The form of the files of tables: a title, a random seed for checksums, and then records and [marks](Mark).
//!
//! A record is a checksum, a length, the byte [`KIND`], and a value as MessagePack. As in a journal, a mark follows each
//! sync. It tells damage from a write that a power cut has torn.

use std::io::{self, BufReader, Read};

use serde::{Serialize, de::DeserializeOwned};

use super::{directory::Append, record::Mark};

const TITLE: &[u8] = b"exosphere tables 1\n";
const HEAD_BYTES: usize = TITLE.len() + 4;

/// The first byte of a record. That of a mark differs.
const KIND: u8 = 0xf0;

/// How many bytes are collected before they are written.
const BUFFER_BYTES: usize = 1 << 20;

/// A file that is being written. After an error, it must not be used again.
#[derive(Debug)]
pub(crate) struct TableFile<F> {
    file: F,
    seed: u32,
    written: u64,
    buffer: Vec<u8>,
}

impl<F: Append> TableFile<F> {
    /// Begins an empty file. `seed` must be random, so that old bytes of the disk never pass for records.
    pub(crate) fn new(file: F, seed: u32) -> Self {
        Self { file, seed, written: 0, buffer: [TITLE, &seed.to_be_bytes()].concat() }
    }

    pub(crate) fn add(&mut self, record: &impl Serialize) -> io::Result<()> {
        let start = self.buffer.len();
        self.buffer.extend([0, 0, 0, 0, 0, 0, 0, 0, KIND]);
        rmp_serde::encode::write(&mut self.buffer, record).map_err(io::Error::other)?;
        let (checksum, rest) = self.buffer[start..].split_at_mut(4);
        let length = u32::try_from(rest.len() - 4).map_err(io::Error::other)?;
        rest[..4].copy_from_slice(&length.to_be_bytes());
        checksum.copy_from_slice(&crc32c::crc32c_append(self.seed, rest).to_be_bytes());
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    /// Writes the records so far, without waiting for the disk.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.file.append(&self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Waits until the records so far are on the disk.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.flush()?;
        self.file.sync()?;
        self.buffer.extend(Mark::Synced(self.written).record(self.seed));
        self.flush()
    }
}

/// Passes the records of a file to `take`, up to the first that cannot be read. Returns whether that one had been synced.
///
/// # Errors
///
/// The disk fails, or an intact record is unknown to this version.
pub(crate) fn read_and_find_damage<T: DeserializeOwned>(
    file: impl Read,
    mut take: impl FnMut(T),
) -> io::Result<bool> {
    let mut file = BufReader::new(file);
    let mut bytes = Vec::new();
    file.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut bytes)?;
    let Some(&seed) = bytes.strip_prefix(TITLE).and_then(<[u8]>::first_chunk) else {
        return Ok(true); // A file gets its name only after a sync.
    };
    let seed = u32::from_be_bytes(seed);
    let mut offset = HEAD_BYTES as u64;
    loop {
        bytes.clear();
        file.by_ref().take(8).read_to_end(&mut bytes)?;
        let number = |at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        let (checksum, length) = (number(0), number(4).unwrap_or(0));
        file.by_ref().take(length.into()).read_to_end(&mut bytes)?;
        if length == 0 || checksum != Some(crc32c::crc32c_append(seed, &bytes[4..])) {
            file.read_to_end(&mut bytes)?;
            return Ok(Mark::find_synced(&bytes, offset, seed).is_some());
        }
        if let Some([KIND, value @ ..]) = bytes.get(8..) {
            let later = |error| io::Error::other(format!("a later version wrote it: {error}"));
            take(rmp_serde::from_slice(value).map_err(later)?);
        }
        offset += bytes.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Append for &mut Vec<u8> {
        fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
            self.extend(bytes);
            Ok(())
        }

        fn sync(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns a file with two synced records and a further one, and the length of the synced part.
    fn sample() -> (Vec<u8>, usize) {
        let mut bytes = Vec::new();
        let mut file = TableFile::new(&mut bytes, 7);
        for record in ["a", "b"] {
            file.add(&record).unwrap();
            file.sync().unwrap();
        }
        let synced = file.written as usize - Mark::BYTES;
        file.add(&"c").unwrap();
        file.flush().unwrap();
        (bytes, synced)
    }

    fn read(bytes: &[u8]) -> (String, bool) {
        let mut records = String::new();
        let is_damaged = read_and_find_damage(bytes, |record: String| records += &record).unwrap();
        (records, is_damaged)
    }

    #[test]
    fn a_torn_end_is_no_damage_and_loses_nothing_that_was_synced() {
        let (bytes, synced) = sample();
        assert_eq!(read(&bytes), ("abc".to_owned(), false));
        for end in synced..bytes.len() {
            assert_eq!(read(&bytes[..end]), ("ab".to_owned(), false), "{end}");
        }
    }

    #[test]
    fn any_flipped_bit_of_the_synced_part_is_damage() {
        let (bytes, synced) = sample();
        for bit in 0..8 * synced {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let (records, is_damaged) = read(&bytes);
            // Without the seed, no mark can be found. But the file then lacks its first record.
            assert!(is_damaged || records.is_empty(), "{bit}");
            assert!("ab".starts_with(&records), "{bit}");
        }
    }
}
