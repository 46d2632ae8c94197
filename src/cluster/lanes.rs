//! The streams of a link: how they are written and read.
//!
//! Every stream goes one way and begins with a byte that names its lane.

pub(super) mod reports;

use std::{cell::RefCell, sync::Arc};

use bytes::{Bytes, BytesMut};
use quinn::{Connection, RecvStream, SendStream};
use thiserror::Error;
use tokio::{sync::watch, task::JoinSet, time::sleep_until};
use tracing::{debug, trace};
use zstd::bulk::Compressor;

use crate::{
    base::clock::far_off,
    hub::Hub,
    id::NodeId,
    proto::{
        Lane,
        wire::{Encoded, Frame, Hello, ProtocolRange, WireError, split_frame},
    },
};

/// The first byte of a stream that carries one message of gossip.
pub(super) const GOSSIP: u8 = 5;

/// The priority of gossip: above all lanes, because it shows who is alive.
pub(super) const GOSSIP_PRIORITY: i32 = 30;

/// How many bytes are taken from the core, and written, at once.
const BATCH_BYTES: usize = 64 << 10;

/// Frames shorter than this are copied into one buffer instead of being written one by one.
const COPY_BELOW_BYTES: usize = 2 << 10;

/// Compressing fewer bytes than this saves little, and costs more than sending them.
const STORE_BELOW_BYTES: usize = 160;

/// The level of zstd for gossip. From level 1 on, zstd builds a Huffman table for each message, which takes half its time.
const GOSSIP_LEVEL: i32 = -1;

/// How many chunks are read at once. A chunk is usually one packet. Their frames share one allocation, all of which
/// stays while any of their messages is kept. So histories keep copies.
const READ_CHUNKS: usize = 4;

/// How many frames are passed to the core at once. After as many, a lane lets the other tasks of its thread run.
const BATCH_FRAMES: usize = 128;

/// Returns the first byte of a lane's streams.
pub(super) fn code(lane: Lane) -> u8 {
    match lane {
        Lane::Control => 1,
        Lane::Progress => 2,
        Lane::Journal => 3,
        _ => 4,
    }
}

/// Returns the QUIC priority of a lane's streams. Higher values are sent first, so bulk data cannot delay control
/// frames.
fn priority(lane: Lane) -> i32 {
    match lane {
        Lane::Control => 20,
        Lane::Progress => 10,
        Lane::Journal => 0,
        _ => -10,
    }
}

/// Opens a stream of a lane.
pub(super) async fn open(connection: &Connection, lane: Lane) -> Result<SendStream, LinkError> {
    let mut stream = connection.open_uni().await?;
    let _ = stream.set_priority(priority(lane)); // It fails only if the stream is gone.
    stream.write_all(&[code(lane)]).await?;
    Ok(stream)
}

/// Sends the frames that the core has queued for `peer` on `lane`, in batches, while `active_connection_id` holds this
/// connection's id. Opens the lane's QUIC stream on first use, unless `stream` is given. Returns only with an error.
///
/// Reports of read positions may go on a stream of their own. After a batch, the task sleeps until the core has more
/// frames, or until the time `next_poll_at` that the core has named. The journal lane ignores new frames until that
/// time, so that they collect into a larger batch.
pub(super) async fn send(
    hub: Arc<Hub>,
    peer: NodeId,
    connection: Connection,
    lane: Lane,
    mut stream: Option<SendStream>,
    active_connection_id: watch::Receiver<usize>,
    protocol: ProtocolRange,
) -> Result<(), LinkError> {
    let lanes = hub.lanes(peer);
    let mut report_tasks = JoinSet::<Result<(), LinkError>>::new();
    let mut backlog = Backlog::default();
    loop {
        if let Some(Ok(sent)) = report_tasks.try_join_next() {
            sent?;
        }
        let due = lanes.due(lane);
        let taking = hub.with_core_yielding(|core, now| {
            // The core resends from the start for a new connection. If the old connection took the first of
            // those frames, later frames would overtake them, and the peer would drop the later ones.
            if *active_connection_id.borrow() != connection.stable_id() {
                return (Vec::new(), None);
            }
            if lane == Lane::Progress {
                core.set_reports_in_flight(peer, !report_tasks.is_empty());
            }
            let frames = core.poll_transmit(peer, lane, BATCH_BYTES, now);
            let next_poll_at = match lane {
                Lane::Progress => core.poll_reports(peer),
                Lane::Journal if !frames.is_empty() => core.confirmation_batching().pause(now),
                _ => None,
            };
            (frames, next_poll_at)
        });
        let (mut frames, next_poll_at) = taking.await;
        if lane == Lane::Progress && reports::need_own_stream(&frames, &connection) {
            let batch = frames.extract_if(.., |frame| frame.is_report()).collect();
            let batch = encode_for_protocol(batch, protocol);
            report_tasks.spawn(reports::send(connection.clone(), batch));
        }
        if !frames.is_empty() {
            let bytes = frames.iter().map(Encoded::len).sum();
            let frames = encode_for_protocol(frames, protocol);
            trace!(?lane, frames = frames.len(), "sending frames to a peer");
            let stream = match &mut stream {
                Some(stream) => stream,
                None => stream.insert(open(&connection, lane).await?),
            };
            stream.write_all_chunks(&mut gather(frames)).await?;
            // After a full batch or a part of a snapshot, the core may have more frames at once.
            if bytes >= BATCH_BYTES || lane == Lane::Snapshot {
                backlog.wait_after(bytes, &connection).await;
                continue;
            }
        } else if let Some(stream) = stream.take_if(|_| lane == Lane::Snapshot) {
            finish_snapshot(stream, &hub, peer).await;
        }
        let timer = async { sleep_until(next_poll_at.unwrap_or_else(far_off).into()).await };
        tokio::select! {
            biased;
            () = due, if lane != Lane::Journal || next_poll_at.is_none() => {}
            Some(Ok(sent)) = report_tasks.join_next(), if !report_tasks.is_empty() => sent?,
            () = timer, if next_poll_at.is_some() => {}
        }
    }
}

/// Ends the stream of a snapshot, and waits until the peer has all of it, or the connection ends.
async fn finish_snapshot(mut stream: SendStream, hub: &Hub, peer: NodeId) {
    let _ = stream.finish(); // It fails only if the stream is gone.
    let set =
        |is_in_flight| hub.with(|core, now| core.set_snapshot_in_flight(peer, is_in_flight, now));
    set(true);
    let _arrived = scopeguard::guard((), |()| set(false));
    let _ = stream.stopped().await;
}

/// An estimate of what a lane has written and QUIC has not sent. A stream accepts megabytes, which take many seconds on
/// a slow link. The core would take those frames for lost, and would not add that time to the ages of messages.
#[derive(Default)]
struct Backlog {
    bytes: u64,
    /// How much the connection had sent and not lost at the last check.
    sent_bytes: u64,
}

impl Backlog {
    /// Adds a written batch of `bytes` to the estimate of unsent data. Then waits until that estimate is at most the
    /// congestion window plus a reserve, which keeps the link busy, or until the connection closes. Checks four
    /// times per round trip. A batch that is not full is neither counted nor waited for.
    async fn wait_after(&mut self, bytes: usize, connection: &Connection) {
        if bytes < BATCH_BYTES {
            return;
        }
        self.bytes += bytes as u64;
        tokio::task::yield_now().await;
        loop {
            let stats = connection.stats();
            let sent_bytes = stats.udp_tx.bytes.saturating_sub(stats.path.lost_bytes);
            self.bytes = (self.bytes + self.sent_bytes).saturating_sub(sent_bytes);
            self.sent_bytes = sent_bytes;
            let reserve = stats.path.cwnd.min(4 * BATCH_BYTES as u64);
            if self.bytes <= stats.path.cwnd + reserve || connection.close_reason().is_some() {
                return;
            }
            tokio::time::sleep((stats.path.rtt / 4).max(std::time::Duration::from_micros(500)))
                .await;
        }
    }
}

/// Returns the frames as a node of these protocol versions sends them. Only tests have several versions.
pub(super) fn encode_for_protocol(frames: Vec<Encoded>, protocol: ProtocolRange) -> Vec<Encoded> {
    #[cfg(feature = "sim")]
    return protocol.dress(frames);
    #[cfg(not(feature = "sim"))]
    {
        let _ = protocol;
        frames
    }
}

/// Returns the bytes of frames, in as few pieces as possible without copying long ones.
fn gather(frames: Vec<Encoded>) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    let copied = |frame: &Encoded| if frame.len() < COPY_BELOW_BYTES { frame.len() } else { 0 };
    let mut small = BytesMut::with_capacity(frames.iter().map(copied).sum());
    for frame in frames {
        if frame.len() < COPY_BELOW_BYTES {
            for piece in frame.pieces() {
                small.extend_from_slice(piece);
            }
        } else {
            if !small.is_empty() {
                pieces.push(small.split().freeze());
            }
            pieces.extend(frame.into_pieces().into_iter().filter(|piece| !piece.is_empty()));
        }
    }
    if !small.is_empty() {
        pieces.push(small.freeze());
    }
    pieces
}

/// Passes the frames of a stream to the core, until the stream ends.
pub(super) async fn receive(
    hub: Arc<Hub>,
    peer: NodeId,
    mut frames: Frames,
) -> Result<(), LinkError> {
    let mut frames_since_yield = 0;
    let mut batch = Vec::new();
    loop {
        frames.read_batch(&mut batch).await?;
        if batch.is_empty() {
            return Ok(());
        }
        frames_since_yield += batch.len();
        let handling = hub.with_core_yielding(|core, now| {
            for frame in batch.drain(..) {
                core.handle_frame(peer, frame, now);
            }
        });
        handling.await;
        if frames_since_yield >= BATCH_FRAMES {
            frames_since_yield = 0;
            tokio::task::yield_now().await; // Megabytes may have arrived, and reading them never waits.
        }
    }
}

/// A stream of frames.
pub(super) struct Frames {
    stream: RecvStream,
    buffer: BytesMut,
    /// What has arrived of the next blocks, if the stream is compressed.
    compressed_input: Option<BytesMut>,
}

impl Frames {
    /// Returns the frames of `stream`, whose first byte has been read.
    pub(super) fn new(stream: RecvStream) -> Self {
        Self { stream, buffer: BytesMut::new(), compressed_input: None }
    }

    /// Returns the frames of a stream of [compressed reports](reports).
    pub(super) fn compressed(stream: RecvStream) -> Self {
        Self { compressed_input: Some(BytesMut::new()), ..Self::new(stream) }
    }

    /// Reads the greeting with which a control lane begins.
    pub(super) async fn hello(&mut self) -> Result<Hello, LinkError> {
        loop {
            match self.split()? {
                Some(Frame::Hello(hello)) => return Ok(hello),
                Some(_) => return Err(LinkError::NoHello),
                None if self.try_fill_buffer().await? => {}
                None => return Err(LinkError::NoHello),
            }
        }
    }

    /// Fills an empty batch with the frames that have arrived, at least one. There are none once the stream has ended.
    async fn read_batch(&mut self, batch: &mut Vec<Frame>) -> Result<(), LinkError> {
        loop {
            while batch.len() < BATCH_FRAMES
                && let Some(frame) = self.split()?
            {
                batch.push(frame);
            }
            if !batch.is_empty() || !self.try_fill_buffer().await? {
                return Ok(());
            }
        }
    }

    fn split(&mut self) -> Result<Option<Frame>, LinkError> {
        let bytes = split_frame(&mut self.buffer)?;
        Ok(bytes.map(|bytes| Frame::decode(&bytes)).transpose()?)
    }

    /// Adds bytes to the frame buffer from the QUIC stream. On a compressed stream, unpacks the next block if it is
    /// complete, and otherwise reads more of it. Returns false once the stream has ended.
    async fn try_fill_buffer(&mut self) -> Result<bool, LinkError> {
        if let Some(compressed_input) = &mut self.compressed_input
            && let Some(block) = split_frame(compressed_input)?
        {
            self.buffer.extend_from_slice(&reports::unpack(&block)?);
            return Ok(true);
        }
        let mut chunks = [const { Bytes::new() }; READ_CHUNKS];
        let Some(count) = self.stream.read_chunks(&mut chunks).await? else {
            return Ok(false);
        };
        let buffer = self.compressed_input.as_mut().unwrap_or(&mut self.buffer);
        buffer.reserve(chunks.iter().map(Bytes::len).sum());
        for chunk in &chunks[..count] {
            buffer.extend_from_slice(chunk);
        }
        Ok(true)
    }
}

/// Sends one message of gossip. A message that cannot be sent is dropped, since gossip repeats what matters.
///
/// Messages are compressed. They are mostly addresses and large numbers that are nearly the same for every
/// member, and idle nodes send nothing else.
pub(super) async fn send_gossip(connection: Connection, message: Bytes) {
    let packed = compress(&message);
    let sent: Result<(), LinkError> = async {
        let mut stream = connection.open_uni().await?;
        let _ = stream.set_priority(GOSSIP_PRIORITY); // It fails only if the stream is gone.
        stream.write_all(&[GOSSIP]).await?;
        stream.write_all_chunks(&mut [packed]).await?;
        let _ = stream.finish();
        Ok(())
    }
    .await;
    if let Err(error) = sent {
        debug!(%error, "cannot send gossip");
    }
}

/// Returns `bytes` as a zstd frame. Short input is only wrapped, without compression.
fn compress(bytes: &[u8]) -> Bytes {
    thread_local! {
        /// Creating a compressor costs more than compressing a small message.
        static COMPRESSOR: RefCell<Compressor<'static>> =
            RefCell::new(Compressor::new(GOSSIP_LEVEL).expect("zstd has this level"));
    }
    if bytes.len() < STORE_BELOW_BYTES {
        return store(bytes);
    }
    let packed = COMPRESSOR.with_borrow_mut(|compressor| compressor.compress(bytes));
    packed.expect("a message that fits into memory can be compressed").into()
}

/// Returns a frame of zstd with one raw block of fewer than 256 bytes (RFC 8878, section 3.1.1).
fn store(bytes: &[u8]) -> Bytes {
    const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    const SINGLE_SEGMENT: u8 = 0x20;
    const LAST_BLOCK: usize = 1;
    let block = (bytes.len() << 3 | LAST_BLOCK).to_le_bytes();
    [&MAGIC[..], &[SINGLE_SEGMENT, bytes.len() as u8], &block[..3], bytes].concat().into()
}

/// Why a link ends. What was on its way is sent again over the next one.
#[derive(Debug, Error)]
pub(super) enum LinkError {
    #[error("the connection is lost")]
    Connection(#[from] quinn::ConnectionError),
    #[error("the peer did not begin with a greeting")]
    NoHello,
    #[error("the peer ended a stream")]
    Read(#[from] quinn::ReadError),
    #[error("the peer sent an invalid frame")]
    Wire(#[from] WireError),
    #[error("the peer stopped reading a stream")]
    Write(#[from] quinn::WriteError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zstd_reads_stored_and_compressed_messages() {
        for len in 0..2 * STORE_BELOW_BYTES {
            let message = vec![7; len];
            assert_eq!(zstd::bulk::decompress(&compress(&message), 1 << 10).unwrap(), message);
        }
    }
}
