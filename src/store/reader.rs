//! Reads the records of a store's files, and tells a torn end from damage.
//!
//! Any bytes are accepted. An end is *torn* if a power cut can explain it: nothing after it was reported as stored. All else
//! that cannot be read is *damage*.

use std::io::{self, BufReader, Read};

use bytes::Bytes;

use super::{
    Cut, Recovered,
    directory::Files,
    head::{DAMAGED, FileKind, Head, name_of, parse_file_name},
    naming,
    record::Mark,
};
use crate::{
    id::NodeId,
    proto::wire::{Frame, MAX_FRAME_BYTES, SnapshotPart},
};

/// How much is read at once.
const BUFFER_BYTES: usize = 256 << 10;

/// An item that recovery reads from the store.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
pub(crate) enum Loaded {
    /// All parts of a checkpoint. It comes first, if there is one.
    Checkpoint(Vec<SnapshotPart>),
    /// A record of a journal.
    Record(Frame),
}

/// Passes the newest intact checkpoint to `load`, and then each intact record of the journals that follow it, in order.
/// `load` returns whether it could use the item.
///
/// # Errors
///
/// Returns an error if a file cannot be opened. Nothing was changed then.
pub(crate) fn recover(
    files: &impl Files,
    mut load: impl FnMut(Loaded) -> bool,
) -> io::Result<Recovered> {
    let mut recovered = Recovered::default();
    let mut found: Vec<_> = files.list()?.iter().filter_map(|name| parse_file_name(name)).collect();
    found.sort_unstable_by_key(|&(_, number)| number);
    let numbers_of =
        |wanted| found.iter().filter(move |(kind, _)| *kind == wanted).map(|&(_, number)| number);
    let mut base = 0;
    for number in numbers_of(FileKind::Checkpoint).rev() {
        if let Some(parts) = read_checkpoint(files, number, &mut recovered)? {
            recovered.records += parts.len() as u64;
            load(Loaded::Checkpoint(parts));
            base = number;
            break;
        }
    }
    // The journals must replace the damaged checkpoints, so each must continue the one before it.
    let newest = numbers_of(FileKind::Checkpoint).next_back().unwrap_or(0);
    let mut replaced_until = base;
    for number in numbers_of(FileKind::Journal).filter(|&number| number >= base) {
        let continues = read_journal(files, number, &mut recovered, &mut load)?;
        if continues && number - 1 == replaced_until {
            replaced_until = number;
        }
    }
    if base > 0 && !found.contains(&(FileKind::Journal, base)) {
        recovered.lost_in.get_or_insert_with(|| name_of(FileKind::Journal, base));
    }
    if replaced_until < newest {
        recovered.lost_in.get_or_insert_with(|| name_of(FileKind::Checkpoint, newest));
    }
    Ok(recovered)
}

/// Returns the nodes that have written the checkpoints and journals, the latest first.
pub(crate) fn writers(files: &impl Files) -> io::Result<Vec<NodeId>> {
    let mut heads = Vec::new();
    for name in files.list()?.iter().filter(|name| parse_file_name(name).is_some()) {
        let mut bytes = [0; Head::BYTES];
        if files.read(name).map_err(naming(name))?.read_exact(&mut bytes).is_ok() {
            heads.extend(Head::decode(&bytes));
        }
    }
    heads.sort_unstable_by_key(|head| std::cmp::Reverse(head.number));
    Ok(heads.into_iter().map(|head| head.node).collect())
}

/// Returns the files that are kept because they are damaged.
pub(crate) fn kept_files(files: &impl Files) -> io::Result<Vec<String>> {
    let mut names = files.list()?;
    names.retain(|name| name.ends_with(DAMAGED));
    Ok(names)
}

/// Returns the parts of checkpoint `number`, or `None` if it is damaged. It was synced before it got its name.
fn read_checkpoint(
    files: &impl Files,
    number: u64,
    recovered: &mut Recovered,
) -> io::Result<Option<Vec<SnapshotPart>>> {
    let mut reader = FileReader::open(files, FileKind::Checkpoint, number)?;
    let mut parts = Vec::new();
    while let Some(frame) = reader.next() {
        if let Frame::Snapshot { part, .. } = frame {
            parts.push(part);
        }
    }
    let cut = reader.read_tail();
    let is_complete = cut.is_none() && matches!(parts.last(), Some(SnapshotPart::End { .. }));
    recovered.cuts.extend(cut);
    if !is_complete {
        recovered.damaged.push(reader.name);
    }
    Ok(is_complete.then_some(parts))
}

/// Passes the intact records of journal `number` to `load`. After damage, they go on at the next sync. Returns whether the
/// journal has the mark [`Continues`](Mark::Continues).
fn read_journal(
    files: &impl Files,
    number: u64,
    recovered: &mut Recovered,
    load: &mut impl FnMut(Loaded) -> bool,
) -> io::Result<bool> {
    let mut reader = FileReader::open(files, FileKind::Journal, number)?;
    let mut is_damaged = false;
    loop {
        while let Some(frame) = reader.next() {
            let counted = u64::from(!matches!(frame, Frame::Tick(_)));
            if load(Loaded::Record(frame)) {
                recovered.records += counted;
            } else {
                recovered.unfit += 1;
            }
        }
        let Some(cut) = reader.read_tail() else { break };
        // No record is written before the header is synced.
        let has_lost_head = reader.seed.is_none() && cut.bytes > (Head::BYTES + Mark::BYTES) as u64;
        let was_synced = reader.try_skip_to_sync();
        is_damaged |= was_synced || has_lost_head || reader.is_unreadable;
        recovered.cuts.push(cut);
        if !was_synced {
            break;
        }
    }
    if is_damaged {
        recovered.lost_in.get_or_insert_with(|| reader.name.clone());
        recovered.damaged.push(reader.name);
    }
    Ok(reader.continues)
}

/// The records of one file.
struct FileReader<'a> {
    name: String,
    input: BufReader<Box<dyn Read + 'a>>,
    /// The seed of the records' checksums. `None` if the header is damaged, or belongs to another file.
    seed: Option<u32>,
    /// Where the last intact record ends.
    intact_bytes: u64,
    /// What was read after that.
    tail: Vec<u8>,
    /// True once the disk has reported an error, as some do for wrong bytes. The file ends there.
    is_unreadable: bool,
    continues: bool,
}

impl<'a> FileReader<'a> {
    /// Opens a file, and reads its header. If that is damaged or names another file, the reader yields no records.
    fn open(files: &'a impl Files, kind: FileKind, number: u64) -> io::Result<Self> {
        let name = name_of(kind, number);
        let input =
            BufReader::with_capacity(BUFFER_BYTES, files.read(&name).map_err(naming(&name))?);
        let mut reader = Self {
            name,
            input,
            seed: None,
            intact_bytes: 0,
            tail: Vec::new(),
            is_unreadable: false,
            continues: false,
        };
        reader.read(Head::BYTES as u64);
        let head = reader.tail.first_chunk().and_then(Head::decode);
        if let Some(head) = head.filter(|head| head.kind == kind && head.number == number) {
            reader.seed = Some(head.seed());
            reader.accept_tail();
        }
        Ok(reader)
    }

    /// Returns the next frame that is no mark, or `None` after the last intact one.
    fn next(&mut self) -> Option<Frame> {
        const CHECKSUM_BYTES: usize = 4;
        let seed = self.seed?;
        loop {
            self.read(2 * CHECKSUM_BYTES as u64);
            let (&checksum, rest) = self.tail.split_first_chunk::<CHECKSUM_BYTES>()?;
            let length = u32::from_be_bytes(*rest.first_chunk()?) as usize;
            if length > MAX_FRAME_BYTES {
                return None;
            }
            self.read(length as u64); // The length may be wrong, so the buffer grows only with what is read.
            let bytes = &self.tail[CHECKSUM_BYTES..];
            if crc32c::crc32c_append(seed, bytes) != u32::from_be_bytes(checksum) {
                return None;
            }
            let frame = Frame::decode(&Bytes::copy_from_slice(bytes)).ok()?;
            let is_mark = matches!(frame, Frame::Unknown);
            if is_mark && self.intact_bytes == Head::BYTES as u64 {
                self.continues = self.tail == Mark::Continues.record(seed);
            }
            self.accept_tail();
            if !is_mark {
                return Some(frame);
            }
        }
    }

    /// Reads the rest of the file. Returns where it was cut, if it did not end with its last intact record.
    fn read_tail(&mut self) -> Option<Cut> {
        self.read(u64::MAX);
        let is_cut = !self.tail.is_empty() || self.seed.is_none() || self.is_unreadable;
        is_cut.then(|| Cut {
            file: self.name.clone(),
            at: self.intact_bytes,
            bytes: self.tail.len() as u64,
        })
    }

    /// Continues at the first mark of a sync in the tail. Returns false if there is none.
    fn try_skip_to_sync(&mut self) -> bool {
        let found =
            self.seed.and_then(|seed| Mark::find_synced(&self.tail, self.intact_bytes, seed));
        let Some(at) = found else { return false };
        let rest = io::Cursor::new(self.tail.split_off(at));
        self.input = BufReader::new(Box::new(rest));
        self.accept_tail();
        true
    }

    /// Adds up to `bytes` to the tail.
    fn read(&mut self, bytes: u64) {
        if self.input.by_ref().take(bytes).read_to_end(&mut self.tail).is_err() {
            self.is_unreadable = true;
            self.input = BufReader::new(Box::new(io::empty()));
        }
    }

    fn accept_tail(&mut self) {
        self.intact_bytes += self.tail.len() as u64;
        self.tail.clear();
    }
}
