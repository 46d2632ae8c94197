//! Reads the records of a store's files, up to the first that is damaged or incomplete.
//!
//! Any bytes are accepted: reading stops at the first that cannot be a record.
//!
//! A record is a checksum, a length, and a frame of that length.

use std::io::{self, BufReader, Read};

use bytes::Bytes;

use super::{
    Cut, Recovered,
    directory::Files,
    head::{FileKind, Head, name_of, parse_file_name},
};
use crate::{
    id::NodeId,
    proto::wire::{Frame, MAX_FRAME_BYTES, SnapshotPart},
};

/// How much is read at once.
const BUFFER_BYTES: usize = 256 << 10;

/// The records of one file.
struct FileReader<'a> {
    name: String,
    input: BufReader<Box<dyn Read + 'a>>,
    /// The seed of the records' checksums. `None` if the header is damaged, or belongs to another file.
    checksum_seed: Option<u32>,
    /// How many bytes of intact records were read, including the header.
    intact_bytes: u64,
    /// How many bytes were read in all.
    bytes_read: u64,
}

impl<'a> FileReader<'a> {
    /// Opens a file, and reads its header.
    ///
    /// The header gives the seed of the records' checksums. If it is damaged or names another file, the reader has no
    /// seed, and yields no records.
    fn open(files: &'a impl Files, kind: FileKind, number: u64) -> io::Result<Self> {
        let name = name_of(kind, number);
        let input = BufReader::with_capacity(BUFFER_BYTES, files.read(&name)?);
        let mut reader = Self { name, input, checksum_seed: None, intact_bytes: 0, bytes_read: 0 };
        let head = reader.read_array()?.as_ref().and_then(Head::decode);
        if let Some(head) = head.filter(|head| head.kind == kind && head.number == number) {
            reader.checksum_seed = Some(head.seed());
            reader.intact_bytes = reader.bytes_read;
        }
        Ok(reader)
    }

    /// Returns the next record, or `None` after the last intact one. It must not be called again then.
    fn next(&mut self) -> io::Result<Option<Frame>> {
        let Some(checksum_seed) = self.checksum_seed else { return Ok(None) };
        let (Some(checksum), Some(prefix)) = (self.read_array()?, self.read_array()?) else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(prefix) as usize;
        if length > MAX_FRAME_BYTES {
            return Ok(None);
        }
        // The length may be corrupt, so the buffer grows only with the bytes that are actually read.
        let mut frame = Vec::with_capacity(prefix.len() + length.min(BUFFER_BYTES));
        frame.extend(prefix);
        let bytes_read = self.input.by_ref().take(length as u64).read_to_end(&mut frame)?;
        self.bytes_read += bytes_read as u64;
        if bytes_read < length
            || crc32c::crc32c_append(checksum_seed, &frame) != u32::from_be_bytes(checksum)
        {
            return Ok(None);
        }
        let Ok(frame) = Frame::decode(&Bytes::from(frame)) else { return Ok(None) };
        self.intact_bytes = self.bytes_read;
        Ok(Some(frame))
    }

    /// Returns the next `N` bytes, or `None` if the file ends before.
    fn read_array<const N: usize>(&mut self) -> io::Result<Option<[u8; N]>> {
        let mut bytes = [0; N];
        let bytes_read = io::copy(&mut self.input.by_ref().take(N as u64), &mut &mut bytes[..])?;
        self.bytes_read += bytes_read;
        Ok((bytes_read == N as u64).then_some(bytes))
    }

    /// Returns where the file was cut, if it did not end with its last intact record.
    fn damaged_tail(mut self) -> io::Result<Option<Cut>> {
        self.bytes_read += io::copy(&mut self.input, &mut io::sink())?;
        let bytes = self.bytes_read - self.intact_bytes;
        let is_headless = self.checksum_seed.is_none();
        let cut = Cut { file: self.name, at: self.intact_bytes, bytes };
        Ok((bytes > 0 || is_headless).then_some(cut))
    }
}

/// An item that recovery reads from the store.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
pub(crate) enum Loaded {
    /// All parts of a checkpoint. It comes first, if there is one.
    Checkpoint(Vec<SnapshotPart>),
    /// A record of a journal.
    Record(Frame),
}

/// Passes the newest intact checkpoint to `load`, and then each record of the journals that follow it, in order. `load`
/// returns whether it could use the item.
///
/// The result counts the used records, except clock ticks, and the unusable ones (`unfit`). Its `cuts` list the damaged
/// ends of files, which were skipped.
///
/// # Errors
///
/// Returns an error if the disk cannot be read. Nothing was changed then.
pub(crate) fn recover(
    files: &impl Files,
    mut load: impl FnMut(Loaded) -> bool,
) -> io::Result<Recovered> {
    let mut recovered = Recovered::default();
    let mut found: Vec<_> = files.list()?.iter().filter_map(|name| parse_file_name(name)).collect();
    found.sort_unstable_by_key(|&(_, number)| number);
    let mut first_journal = 0;
    let checkpoints = found.iter().rev().filter(|&&(kind, _)| kind == FileKind::Checkpoint);
    for &(_, number) in checkpoints {
        if let Some(parts) = read_checkpoint(files, number, &mut recovered)? {
            recovered.records += parts.len() as u64;
            load(Loaded::Checkpoint(parts));
            first_journal = number;
            break;
        }
    }
    let journals = found
        .iter()
        .filter(|&&(kind, number)| kind == FileKind::Journal && number >= first_journal);
    for &(_, number) in journals {
        let mut reader = FileReader::open(files, FileKind::Journal, number)?;
        while let Some(frame) = reader.next()? {
            let counted = u64::from(!matches!(frame, Frame::Tick(_)));
            if load(Loaded::Record(frame)) {
                recovered.records += counted
            } else {
                recovered.unfit += 1
            }
        }
        recovered.cuts.extend(reader.damaged_tail()?);
    }
    Ok(recovered)
}

/// Returns the nodes that have written the checkpoints and journals, the latest first.
pub(crate) fn writers(files: &impl Files) -> io::Result<Vec<NodeId>> {
    let mut heads = Vec::new();
    for name in files.list()? {
        let mut bytes = [0; Head::BYTES];
        if parse_file_name(&name).is_some() && files.read(&name)?.read_exact(&mut bytes).is_ok() {
            heads.extend(Head::decode(&bytes));
        }
    }
    heads.sort_unstable_by_key(|head| std::cmp::Reverse(head.number));
    Ok(heads.into_iter().map(|head| head.node).collect())
}

/// Returns the parts of checkpoint `number`, or `None` if its file is damaged or lacks the final part. A damaged end of
/// the file is added to `recovered.cuts`.
fn read_checkpoint(
    files: &impl Files,
    number: u64,
    recovered: &mut Recovered,
) -> io::Result<Option<Vec<SnapshotPart>>> {
    let mut reader = FileReader::open(files, FileKind::Checkpoint, number)?;
    let mut parts = Vec::new();
    while let Some(frame) = reader.next()? {
        if let Frame::Snapshot { part, .. } = frame {
            parts.push(part);
        }
    }
    let cut = reader.damaged_tail()?;
    let is_complete = cut.is_none() && matches!(parts.last(), Some(SnapshotPart::End { .. }));
    recovered.cuts.extend(cut);
    Ok(is_complete.then_some(parts))
}
