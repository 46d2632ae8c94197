//! Requests between nodes outside the journal: a request and its answer, on a stream of their own.
//!
//! No session depends on these streams, so they have the lowest priority.

use std::{sync::OnceLock, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, ReadError, RecvStream, SendStream, WriteError};
use thiserror::Error;
use tokio::{sync::Semaphore, time::timeout};

use crate::{id::NodeId, proto::SmallMap};

/// How long a node waits for an answer.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

/// The longest request, in bytes after [`QUESTION`]. It has room for a message plus the fields around it.
pub(super) const MAX_QUESTION_BYTES: usize = 2 << 20;

/// The longest answer, in bytes.
const MAX_ANSWER_BYTES: usize = 8 << 20;

/// How many requests a node answers at a time. Further ones wait.
const MAX_ANSWERING: usize = 8;

/// The priority of requests and answers: below all lanes.
const PRIORITY: i32 = -20;

/// The first byte of a stream that carries a request.
const QUESTION: u8 = 1;

/// The code with which a node resets a stream if it cannot answer the request.
const NO_HANDLER: u32 = 0x40;

/// A function that returns the answer to a request of a peer, which may be any bytes.
pub(crate) type PeerRequestHandler = Box<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// Sends requests to peers, and answers theirs.
pub(crate) struct PeerRequests {
    handler: OnceLock<PeerRequestHandler>,
    links: Mutex<SmallMap<NodeId, Connection>>,
    answer_permits: Semaphore,
}

impl PeerRequests {
    pub(super) fn new() -> Self {
        let answer_permits = Semaphore::new(MAX_ANSWERING);
        Self { handler: OnceLock::new(), links: Mutex::default(), answer_permits }
    }

    /// Sets the handler for requests from peers. Only the first call has an effect.
    pub(crate) fn set_handler(&self, handler: PeerRequestHandler) {
        let _ = self.handler.set(handler); // It fails only if there is one already.
    }

    /// Sets the connection on which a peer is asked, or removes it.
    pub(super) fn set_link(&self, peer: NodeId, link: Option<Connection>) {
        match link {
            Some(connection) => self.links.lock().insert(peer, connection),
            None => self.links.lock().remove(&peer),
        };
    }

    /// Returns the connection to a peer.
    pub(super) fn link(&self, peer: NodeId) -> Option<Connection> {
        self.links.lock().get(&peer).cloned()
    }

    /// Returns the connections to peers.
    pub(super) fn links(&self) -> Vec<(NodeId, Connection)> {
        let links = self.links.lock();
        links.iter().map(|(&peer, connection)| (peer, connection.clone())).collect()
    }

    /// Asks a peer, and returns its answer.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request: the peer may still carry it out.
    pub(crate) async fn ask(&self, peer: NodeId, request: Bytes) -> Result<Bytes, AskError> {
        if request.len() > MAX_QUESTION_BYTES {
            return Err(AskError::TooLong);
        }
        let link = self.link(peer).ok_or(AskError::NoLink)?;
        timeout(TIMEOUT, exchange(&link, request)).await.map_err(|_| AskError::Late)?
    }

    /// Answers the request that a peer sends on a stream, whose first byte was `code`.
    pub(super) async fn answer(
        &self,
        code: Option<u8>,
        (mut send, mut receive): (SendStream, RecvStream),
    ) -> Result<(), AskError> {
        let Some(handler) = self.handler.get().filter(|_| code == Some(QUESTION)) else {
            let _ = send.reset(NO_HANDLER.into()); // It fails only if the stream is gone.
            return Ok(());
        };
        let read = timeout(TIMEOUT, read_to_end(&mut receive, MAX_QUESTION_BYTES)).await;
        let request = read.map_err(|_| AskError::Late)??.ok_or(AskError::TooLong)?;
        let permit = self.answer_permits.acquire().await;
        let answer = handler(request).await;
        drop(permit);
        let _ = send.set_priority(PRIORITY); // It fails only if the stream is gone.
        send.write_all_chunks(&mut [answer]).await?;
        let _ = send.finish();
        Ok(())
    }
}

async fn exchange(link: &Connection, request: Bytes) -> Result<Bytes, AskError> {
    let (mut send, mut receive) = link.open_bi().await?;
    let _ = send.set_priority(PRIORITY); // It fails only if the stream is gone.
    send.write_all_chunks(&mut [Bytes::from_static(&[QUESTION]), request]).await?;
    let _ = send.finish();
    read_to_end(&mut receive, MAX_ANSWER_BYTES).await?.ok_or(AskError::TooLong)
}

/// Reads the rest of a stream, in order. Returns `None` if that is longer than `limit`.
///
/// `RecvStream::read_to_end` takes chunks in any order, which fails after a first byte was read in order: if the
/// packet of that byte comes again in a longer one, it gets the byte twice, and never the end.
pub(super) async fn read_to_end(
    stream: &mut RecvStream,
    limit: usize,
) -> Result<Option<Bytes>, ReadError> {
    let mut whole = BytesMut::new();
    let is_ordered = true;
    while let Some(chunk) = stream.read_chunk(limit, is_ordered).await? {
        whole.extend_from_slice(&chunk.bytes);
        if whole.len() > limit {
            return Ok(None);
        }
    }
    Ok(Some(whole.freeze()))
}

/// Why a request to another node failed. That node may still carry out the request.
#[derive(Error)]
pub(crate) enum AskError {
    /// The node did not answer within a second. Asking again may help.
    #[error("the node did not answer within a second")]
    Late,
    /// There is no link to the node. It may be gone. Asking again helps once it is back.
    #[error("there is no link to the node")]
    NoLink,
    /// The answer cannot be decoded, probably because the node runs another version. Asking again does not help.
    #[error("cannot decode the answer; the node may run another version")]
    Malformed,
    /// The node could not do what it was asked for. The text says why.
    #[error("{0}")]
    Refused(String),
    /// The question or its answer is too long. Asking for less helps.
    #[error("the question or the answer is too long")]
    TooLong,
    /// The link ended, or the node does not answer requests yet. Asking again may help.
    #[error("the node cannot answer: {0}")]
    Unanswered(#[source] Box<dyn std::error::Error + Send + Sync>),
}

debug_as_sentence!(AskError);

impl From<ConnectionError> for AskError {
    fn from(error: ConnectionError) -> Self {
        Self::Unanswered(error.into())
    }
}

impl From<ReadError> for AskError {
    fn from(error: ReadError) -> Self {
        Self::Unanswered(error.into())
    }
}

impl From<WriteError> for AskError {
    fn from(error: WriteError) -> Self {
        Self::Unanswered(error.into())
    }
}
