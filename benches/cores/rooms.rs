//! Busy rooms of WebSocket clients, whose connections are in memory. A client counts its messages, and answers
//! pings, which acknowledges them.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use bytes::{Buf, BytesMut};
use exosphere::{Close, Message, Node, Session, Topic};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    runtime::{self, Runtime},
    sync::Notify,
};

use super::{Failure, TEXT, now};

const ROOMS_PER_THREAD: usize = 8;
const CLIENTS_PER_ROOM: usize = 100;

/// A node with its own threads, and its rooms.
pub(super) struct Rooms {
    runtime: Runtime,
    node: Node,
    rooms: Vec<(Topic, Arc<Received>)>,
}

/// Counts the messages that the clients of a room have received.
#[derive(Default)]
struct Received {
    count: AtomicUsize,
    /// Notified when all clients have the last message.
    is_complete: Notify,
}

impl Rooms {
    pub(super) fn start(name: String, threads: usize) -> Result<Self, Failure> {
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
        let ignore = |_: Session, _: Message| async { Ok::<_, Close>(()) };
        let node = runtime.block_on(Node::builder(name).route("/rooms/{room}", ignore).start())?;
        let mut rooms = Vec::new();
        for room in 0..threads * ROOMS_PER_THREAD {
            let path = format!("/rooms/{room}");
            let (topic, received) = (node.topic(&path)?, Arc::<Received>::default());
            for _ in 0..CLIENTS_PER_ROOM {
                let client = TokioIo::new(Client::new(&path, Arc::clone(&received)));
                let server = http1::Builder::new().serve_connection(client, node.service());
                runtime.block_on(server.with_upgrades())?;
            }
            while topic.members().len() < CLIENTS_PER_ROOM {
                thread::sleep(Duration::from_millis(1));
            }
            rooms.push((topic, received));
        }
        Ok(Self { runtime, node, rooms })
    }

    pub(super) fn stop(self) {
        self.runtime.block_on(self.node.shutdown());
    }
}

/// Returns how many messages a second the clients of all these nodes receive together.
pub(super) fn measure(nodes: &[Rooms], duration: Duration) -> Result<f64, Failure> {
    let (began, is_over) = (now(), Arc::new(AtomicBool::new(false)));
    let mut publishers = Vec::new();
    for Rooms { runtime, rooms, .. } in nodes {
        for (topic, received) in rooms {
            let publisher = publish(topic.clone(), Arc::clone(received), Arc::clone(&is_over));
            publishers.push((runtime, runtime.spawn(publisher)));
        }
    }
    thread::sleep(duration);
    is_over.store(true, Ordering::Relaxed);
    let mut count = 0;
    for (runtime, publisher) in publishers {
        count += runtime.block_on(publisher)??;
    }
    Ok(count as f64 / (now() - began).as_secs_f64())
}

/// Publishes each message once all clients have the one before. Returns how many the clients have received.
async fn publish(
    topic: Topic,
    received: Arc<Received>,
    is_over: Arc<AtomicBool>,
) -> Result<usize, Failure> {
    let mut count = 0;
    while !is_over.load(Ordering::Relaxed) {
        topic.publish(TEXT).await?;
        received.is_complete.notified().await;
        count += CLIENTS_PER_ROOM;
    }
    Ok(count)
}

/// The node's end of a client's connection.
struct Client {
    /// What the client has sent, and the node has not read.
    sent: BytesMut,
    reader: Option<Waker>,
    received: Arc<Received>,
}

impl Client {
    fn new(path: &str, received: Arc<Received>) -> Self {
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: bench\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        );
        Self { sent: request.as_str().into(), reader: None, received }
    }

    fn handle_frame(&mut self, kind: u8, payload: &[u8]) {
        const TEXT_FRAME: u8 = 0x81;
        const PING: u8 = 0x89;
        const PONG: u8 = 0x8a;
        const MASKED: u8 = 0x80;
        if kind == PING {
            self.sent.extend_from_slice(&[PONG, MASKED | payload.len() as u8, 0, 0, 0, 0]);
            self.sent.extend_from_slice(payload);
            self.reader.take().into_iter().for_each(Waker::wake);
        } else if kind == TEXT_FRAME && payload.len() == TEXT.len() {
            let count = self.received.count.fetch_add(1, Ordering::Relaxed) + 1;
            if count.is_multiple_of(CLIENTS_PER_ROOM) {
                self.received.is_complete.notify_one();
            }
        }
    }
}

impl AsyncRead for Client {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.sent.is_empty() {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let length = self.sent.len().min(buffer.remaining());
        buffer.put_slice(&self.sent[..length]);
        self.sent.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Client {
    /// Takes everything, so that each write holds whole frames. All frames are short.
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut frames = if bytes.starts_with(b"HTTP/") { &[] } else { bytes };
        while let [kind, length, rest @ ..] = frames {
            let (payload, rest) = rest.split_at(usize::from(*length));
            self.handle_frame(*kind, payload);
            frames = rest;
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
