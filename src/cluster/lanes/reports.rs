//! Sends progress reports so that messages never queue behind them.
//!
//! Each batch has a stream of its own, and the next batch waits until the peer has it. So a slow link gets fewer
//! reports, and never a backlog. That stream takes turns with the journal, so neither can starve the other.
//!
//! The positions in a batch repeat each other, with all their dead nodes. So a batch is compressed, if the peer can read that.
//!
//! A small batch on a fast link needs neither, and shares the stream of confirmations.

use std::{cell::RefCell, time::Duration};

use bytes::Bytes;
use quinn::Connection;

use super::{BATCH_BYTES, LinkError, code, compress, gather, priority};
use crate::proto::{
    Lane,
    wire::{Encoded, MAX_FRAME_BYTES, WireError},
};

/// The first byte of a stream of compressed reports.
pub(in crate::cluster) const COMPRESSED: u8 = 6;

/// A batch of fewer bytes is not worth compressing.
const COMPRESS_FROM_BYTES: usize = 512;

/// A link with a shorter round trip carries over 1 MB a second, even with its smallest window.
const FAST_BELOW: Duration = Duration::from_millis(10);

/// With one batch in each beat, smaller ones take less than a sixth of such a link.
const SMALL_BELOW_BYTES: usize = 8 << 10;

/// Returns whether the reports among `frames` could hold up messages.
pub(super) fn need_own_stream(frames: &[Encoded], connection: &Connection) -> bool {
    let bytes: usize = frames.iter().filter(|frame| frame.is_report()).map(Encoded::len).sum();
    bytes > 0 && (bytes >= SMALL_BELOW_BYTES || connection.rtt() >= FAST_BELOW)
}

/// Sends a batch of report frames on a new QUIC stream, and waits until the peer has received it. A large batch is
/// compressed. The stream's first byte says whether it is.
pub(super) async fn send(connection: Connection, reports: Vec<Encoded>) -> Result<(), LinkError> {
    let is_large = reports.iter().map(Encoded::len).sum::<usize>() >= COMPRESS_FROM_BYTES;
    let (code, mut pieces) = if is_large {
        (COMPRESSED, pack(&reports))
    } else {
        (code(Lane::Progress), gather(reports))
    };
    let mut stream = connection.open_uni().await?;
    let _ = stream.set_priority(priority(Lane::Journal)); // It fails only if the stream is gone.
    stream.write_all(&[code]).await?;
    stream.write_all_chunks(&mut pieces).await?;
    let _ = stream.finish();
    let _ = stream.stopped().await; // If the connection is lost, its link ends anyway.
    Ok(())
}

/// Compresses frames into blocks, each of which begins with its length as a frame does.
fn pack(reports: &[Encoded]) -> Vec<Bytes> {
    let mut blocks = Vec::new();
    let mut plain = Vec::new();
    for (index, report) in reports.iter().enumerate() {
        for piece in report.pieces() {
            plain.extend_from_slice(piece);
        }
        if plain.len() >= BATCH_BYTES || index + 1 == reports.len() {
            let packed = compress(&std::mem::take(&mut plain));
            let length = u32::try_from(packed.len()).expect("a report is far below 4 GiB");
            blocks.push([&length.to_be_bytes()[..], &packed].concat().into());
        }
    }
    blocks
}

/// Decompresses a block, which is a four-byte length and zstd data, into the bytes of its frames. Fails if the block is
/// invalid or would exceed `MAX_FRAME_BYTES`.
pub(super) fn unpack(block: &[u8]) -> Result<Vec<u8>, WireError> {
    thread_local! {
        static DECOMPRESSOR: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
    }
    let packed = block.get(size_of::<u32>()..).ok_or(WireError::Malformed)?;
    let size = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten();
    let size = size.filter(|&size| size <= MAX_FRAME_BYTES as u64).ok_or(WireError::Malformed)?;
    let plain = DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress(packed, size as usize));
    plain.map_err(|_| WireError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{NodeId, Seq, SessionId, TopicName},
        proto::{Position, dice::Dice, progress::Report},
    };

    /// Returns a report on 60 sessions that differ in three live nodes.
    fn report(dead: usize) -> Encoded {
        let mut dice = Dice::new(1);
        let nodes: Vec<_> = (0..3 + dead).map(|_| NodeId::from_bits(dice.roll())).collect();
        let start: Position = nodes.iter().map(|&node| (node, Seq::new(1_000))).collect();
        let mut sessions = Vec::new();
        for _ in 0..60 {
            let mut position = start.clone();
            for &live in &nodes[..3] {
                position.advance(live, Seq::new(1_000 + dice.roll() % 4));
            }
            sessions.push((SessionId::from_bits(u128::from(dice.roll()).pow(2)), position));
        }
        let sessions = sessions.iter().map(|(session, position)| (*session, position));
        Encoded::report(&Report::of(start, TopicName::parse("/a").unwrap(), sessions).unwrap())
    }

    #[test]
    fn dead_nodes_add_little_to_a_report() {
        let [without, with] = [0, 32].map(|dead| pack(&[report(dead)])[0].len());
        println!("{without} and {with} bytes; uncompressed: {}", report(32).len());
        assert!(with < without + 32 * 20);
    }

    #[test]
    fn a_large_batch_arrives_whole_and_a_bad_block_is_refused() {
        let reports = vec![report(32); 100];
        let blocks = pack(&reports);
        let plain: Vec<_> = blocks.iter().map(|block| unpack(block).unwrap()).collect();
        assert!(plain.concat() == gather(reports).concat());
        let too_large = [&[0; 4][..], &compress(&vec![0; MAX_FRAME_BYTES + 1])].concat();
        for bad in [&blocks[0][..50], &[0; 4], &too_large] {
            assert_eq!(unpack(bad), Err(WireError::Malformed));
        }
    }
}
