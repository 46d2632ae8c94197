//! WebSocket clients that do not use Atmosphere's client library.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{SinkExt, StreamExt};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinHandle,
};
use tokio_tungstenite::{
    WebSocketStream, client_async_with_config,
    tungstenite::{self, Message, protocol::WebSocketConfig},
};

use super::{TIMEOUT, spawn, within};

/// A WebSocket client, with or without Atmosphere's protocol.
pub(crate) struct Client {
    socket: WebSocketStream<TcpStream>,
    /// The tracking id, if the client speaks the protocol.
    pub(crate) id: String,
}

/// Something that a client receives: a message, or the end of the connection.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Received {
    Text(String),
    Binary(Vec<u8>),
    Closed(u16, String),
    Gone,
}

impl Client {
    /// Connects a client without Atmosphere's protocol. `path` may have a query.
    pub(crate) async fn bare(http: SocketAddr, path: &str) -> Self {
        Self::try_connect(http, path).await.expect("the WebSocket opens")
    }

    /// Connects a client that speaks Atmosphere's protocol, with a new session.
    pub(crate) async fn new(http: SocketAddr, path: &str) -> Self {
        Self::try_resume(http, path, "0").await.expect("the session begins")
    }

    /// Connects a client that speaks Atmosphere's protocol and continues this session.
    pub(crate) async fn resume(http: SocketAddr, path: &str, id: &str) -> Self {
        Self::try_resume(http, path, id).await.expect("the session continues")
    }

    pub(crate) async fn try_resume(
        http: SocketAddr,
        path: &str,
        id: &str,
    ) -> Result<Self, tungstenite::Error> {
        let query = format!(
            "X-Atmosphere-tracking-id={id}&X-Atmosphere-Framework=5.0.45\
             &X-Atmosphere-Transport=websocket&X-atmo-protocol=true"
        );
        let mut client = Self::try_connect(http, &format!("{path}?{query}")).await?;
        // A node that is about to stop may accept the connection but not the session.
        let Received::Text(handshake) = client.next().await else {
            return Err(tungstenite::Error::ConnectionClosed);
        };
        let id = handshake.strip_suffix("|60000|X|").expect("the first text is a handshake");
        client.id = id.to_owned();
        Ok(client)
    }

    pub(crate) async fn try_connect(
        http: SocketAddr,
        path: &str,
    ) -> Result<Self, tungstenite::Error> {
        let connect = async {
            loop {
                let stream = TcpStream::connect(http).await?;
                stream.set_nodelay(true)?;
                let config = WebSocketConfig::default();
                let url = format!("ws://{http}{path}");
                match client_async_with_config(url, stream, Some(config)).await {
                    // The node has let the client wait before it says so.
                    Err(tungstenite::Error::Http(answer))
                        if format!("{:?}", answer.headers()).contains("catching up") => {}
                    opened => return opened,
                }
            }
        };
        let (socket, _) = within(TIMEOUT, "the WebSocket opens", connect).await?;
        Ok(Self { socket, id: String::new() })
    }

    pub(crate) async fn send(&mut self, text: impl Into<String>) {
        self.socket.send(Message::text(text.into())).await.expect("the connection is open");
    }

    /// Sends a text, unless the node has closed the connection.
    pub(crate) async fn try_send(&mut self, text: &str) {
        let _ = self.socket.send(Message::text(text)).await;
    }

    pub(crate) async fn send_binary(&mut self, bytes: Vec<u8>) {
        self.socket.send(Message::binary(bytes)).await.expect("the connection is open");
    }

    /// Returns what arrives next, except pings and heartbeats.
    pub(crate) async fn next(&mut self) -> Received {
        within(TIMEOUT, "the client receives something", self.receive()).await
    }

    async fn receive(&mut self) -> Received {
        loop {
            return match self.socket.next().await {
                Some(Ok(Message::Text(text))) if text == "X" && !self.id.is_empty() => continue,
                Some(Ok(Message::Text(text))) => Received::Text(text.to_string()),
                Some(Ok(Message::Binary(bytes))) => Received::Binary(bytes.to_vec()),
                Some(Ok(Message::Close(Some(frame)))) => {
                    Received::Closed(frame.code.into(), frame.reason.to_string())
                }
                Some(Ok(Message::Close(None))) => Received::Closed(1005, String::new()),
                Some(Ok(_)) => continue,
                Some(Err(_)) | None => Received::Gone,
            };
        }
    }

    /// Returns the next text.
    pub(crate) async fn text(&mut self) -> String {
        match self.next().await {
            Received::Text(text) => text,
            other => panic!("expected a text, received {other:?}"),
        }
    }

    /// Waits until the node closes the connection, confirms that, and returns the close code. Earlier
    /// messages are dropped.
    pub(crate) async fn closed(mut self) -> u16 {
        loop {
            match self.next().await {
                Received::Closed(code, _) => {
                    while self.next().await != Received::Gone {}
                    return code;
                }
                Received::Gone => panic!("the connection ended without a close frame"),
                Received::Binary(_) | Received::Text(_) => {}
            }
        }
    }

    /// Ends the session, like a page that the user leaves.
    pub(crate) async fn close(self) {
        self.close_with(Some(1000)).await;
    }

    /// Closes with this code, or without one.
    pub(crate) async fn close_with(mut self, code: Option<u16>) {
        let frame =
            |code: u16| tungstenite::protocol::CloseFrame { code: code.into(), reason: "".into() };
        let _ = self.socket.close(code.map(frame)).await; // It may be closed already.
        while !matches!(self.next().await, Received::Gone | Received::Closed(..)) {}
    }

    /// Cuts the connection, like a network failure.
    pub(crate) fn cut(self) {
        let stream = self.socket.get_ref();
        socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO)).unwrap();
    }
}

/// A client without Atmosphere's protocol that publishes the numbers 0, 1, 2, ..., one every few
/// milliseconds.
pub(crate) struct Publisher {
    stop: Arc<AtomicBool>,
    published: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Publisher {
    pub(crate) async fn start(http: SocketAddr, path: &str, every: Duration) -> Self {
        let (mut sink, mut stream) = Client::bare(http, path).await.socket.split();
        let (stop, published) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (stopped, counted) = (Arc::clone(&stop), Arc::clone(&published));
        let task = spawn(async move {
            let mut ticks = tokio::time::interval(every);
            let mut heard = 0;
            while heard < counted.load(Ordering::Acquire) || !stopped.load(Ordering::Acquire) {
                tokio::select! {
                    _ = ticks.tick(), if !stopped.load(Ordering::Acquire) => {
                        let number = counted.load(Ordering::Acquire);
                        sink.send(Message::text(number.to_string())).await.unwrap();
                        counted.store(number + 1, Ordering::Release);
                    }
                    next = stream.next() => match next.unwrap().unwrap() {
                        Message::Text(text) => {
                            assert_eq!(text.as_str(), heard.to_string(), "numbers are in order");
                            heard += 1;
                        }
                        Message::Ping(_) => sink.flush().await.unwrap(),
                        other => panic!("the publisher received {other:?}"),
                    },
                    // Wake up regularly, so that the loop checks its condition even if nothing arrives.
                    () = tokio::time::sleep(Duration::from_millis(20)) => {}
                }
            }
        });
        Self { stop, published, task }
    }

    /// Returns how many numbers have been published.
    pub(crate) fn published(&self) -> u64 {
        self.published.load(Ordering::Acquire)
    }

    /// Stops publishing. Returns how many numbers were published. The publisher has received all of them
    /// itself.
    pub(crate) async fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Release);
        within(TIMEOUT, "the publisher receives all its numbers", self.task).await.unwrap();
        self.published.load(Ordering::Acquire)
    }
}

/// A WebSocket that can send any bytes.
pub(crate) struct RawSocket {
    stream: TcpStream,
}

impl RawSocket {
    pub(crate) async fn connect(http: SocketAddr, path: &str) -> Self {
        let mut stream = TcpStream::connect(http).await.unwrap();
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {http}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let byte =
                within(TIMEOUT, "the node accepts the upgrade", stream.read_u8()).await.unwrap();
            head.push(byte);
        }
        assert!(head.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&head));
        Self { stream }
    }

    /// Sends exactly these bytes, unless the node closes the connection first.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes).await; // The first bytes may have closed it.
    }

    /// Returns the first byte and the payload of the next frame, which must be short.
    pub(crate) async fn next(&mut self) -> (u8, Vec<u8>) {
        let read = async {
            let first = self.stream.read_u8().await.expect("a frame arrives");
            let length = usize::from(self.stream.read_u8().await.unwrap());
            assert!(length <= 125, "the frame is short");
            let mut payload = vec![0; length];
            self.stream.read_exact(&mut payload).await.unwrap();
            (first, payload)
        };
        within(TIMEOUT, "a frame arrives", read).await
    }

    /// Waits for a close frame and for the end of the connection. Returns the close code.
    pub(crate) async fn closed(&mut self) -> u16 {
        let read = async {
            let mut code = None;
            loop {
                let Ok(first) = self.stream.read_u8().await else { break code };
                let length = usize::from(self.stream.read_u8().await.unwrap());
                assert!(length <= 125, "the frame is short");
                let mut payload = vec![0; length];
                self.stream.read_exact(&mut payload).await.unwrap();
                if first == 0x88 {
                    code = Some(u16::from_be_bytes([payload[0], payload[1]]));
                    // After the close frame, the node waits for the client to end the TCP connection.
                    let _ = self.stream.shutdown().await;
                }
            }
        };
        within(TIMEOUT, "the node closes", read).await.expect("a close frame came before the end")
    }
}

/// Returns a masked frame of a client, with this first byte and payload.
pub(crate) fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    const MASK: [u8; 4] = [0x12, 0xff, 0x00, 0xa5];
    let mut frame = vec![first];
    match payload.len() {
        length @ ..=125 => frame.push(0x80 | length as u8),
        length @ ..=0xffff => {
            frame.push(0x80 | 126);
            frame.extend((length as u16).to_be_bytes());
        }
        length => {
            frame.push(0x80 | 127);
            frame.extend((length as u64).to_be_bytes());
        }
    }
    frame.extend(MASK);
    frame.extend(payload.iter().zip(MASK.iter().cycle()).map(|(byte, key)| byte ^ key));
    frame
}
