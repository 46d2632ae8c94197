//! [`WebSocketHandler`]: the application's code for bare WebSockets.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Request;

use super::{SendError, WebSocket, WebSocketEnd};
use crate::{
    hub::SocketCall,
    message::Message,
    proto::{Close, CloseCode, wire::MAX_MESSAGE_BYTES},
};

/// The application's code for bare WebSockets: connections without a session, whose protocol the
/// application chooses.
///
/// For each socket, the node makes one call at a time, in the order in which things happened. Calls for
/// different sockets run at the same time. While a call runs, up to 64 messages, or 1 MiB of them, may
/// wait. Beyond that, the node stops reading from the client.
///
/// A socket belongs to one node. It ends with its connection or with the node, and reads no topics: for
/// that, implement [`Handler`](crate::Handler). Its handler may publish to topics, and
/// [broadcast](WebSocket::broadcast) to the sockets of its path.
///
/// Write the methods as `async fn`; the signatures here only add that their futures are [`Send`]. An
/// `async fn(WebSocket, Message) -> Result<(), Close>` is enough for a handler that needs only
/// [`message`](Self::message).
///
/// # Examples
///
/// ```
/// use exosphere::{Close, Message, Node, WebSocket, WebSocketEnd, WebSocketHandler};
///
/// struct Upload;
///
/// impl WebSocketHandler for Upload {
///     async fn message(&self, socket: &WebSocket, message: Message) -> Result<(), Close> {
///         socket.send(format!("{} bytes at once", message.len())).await?;
///         Ok(())
///     }
///
///     // A message that is longer than 1 MiB comes in pieces.
///     async fn piece(&self, socket: &WebSocket, piece: Message, is_last: bool) -> Result<(), Close> {
///         socket.send(format!("{} more bytes", piece.len())).await?;
///         if is_last {
///             socket.publish("/uploads", "one is complete").await?;
///         }
///         Ok(())
///     }
///
///     async fn closed(&self, _: &WebSocket, end: WebSocketEnd) {
///         println!("over: {end:?}");
///     }
/// }
///
/// let builder = Node::builder("files").websocket("/upload/{name}", Upload);
/// # drop(builder);
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot handle bare WebSockets",
    note = "implement `WebSocketHandler`, or pass an `async fn(WebSocket, Message) -> Result<(), Close>`"
)]
pub trait WebSocketHandler: Send + Sync + 'static {
    /// Returns the length, in bytes, up to which [`message`](Self::message) receives a message as a whole.
    /// A longer one goes to [`piece`](Self::piece).
    ///
    /// Called once for each socket. Defaults to 1 MiB. Each socket may take three times this much memory:
    /// for the message that arrives, for those that wait, and for the one that is being handled. With 0,
    /// every message that is not empty comes in pieces.
    fn whole_bytes(&self) -> usize {
        MAX_MESSAGE_BYTES
    }

    /// Handles a new connection, and receives the client's request, whose body was empty. Called before any
    /// other method.
    ///
    /// # Errors
    ///
    /// An error closes the socket with the code of the [`Close`].
    fn open(
        &self,
        socket: &WebSocket,
        request: Request<()>,
    ) -> impl Future<Output = Result<(), Close>> + Send {
        let _ = (socket, request);
        async { Ok(()) }
    }

    /// Handles a message of at most [`whole_bytes`](Self::whole_bytes), in however many frames the client
    /// sent it.
    ///
    /// # Errors
    ///
    /// An error closes the socket with the code of the [`Close`].
    fn message(
        &self,
        socket: &WebSocket,
        message: Message,
    ) -> impl Future<Output = Result<(), Close>> + Send;

    /// Handles a piece of a message that is longer than [`whole_bytes`](Self::whole_bytes). The pieces come
    /// as they arrive, and have any length. `is_last` marks the last one, which may be empty.
    ///
    /// All pieces of a text are text: a character is never cut. Invalid UTF-8 closes the socket with 1007,
    /// after the valid text before it was handled.
    ///
    /// By default, such messages are refused with 1009.
    ///
    /// # Errors
    ///
    /// An error closes the socket with the code of the [`Close`].
    fn piece(
        &self,
        socket: &WebSocket,
        piece: Message,
        is_last: bool,
    ) -> impl Future<Output = Result<(), Close>> + Send {
        let _ = (socket, piece, is_last);
        async { Err(Close::new(CloseCode::TooLarge, "the message is too long")) }
    }

    /// Handles a ping from the client, which the node has already answered.
    fn ping(&self, socket: &WebSocket, payload: Bytes) -> impl Future<Output = ()> + Send {
        let _ = (socket, payload);
        async {}
    }

    /// Handles a pong from the client: the answer to a [ping](WebSocket::ping), or one that nobody asked
    /// for. The client has everything that was sent before the ping.
    fn pong(&self, socket: &WebSocket, payload: Bytes) -> impl Future<Output = ()> + Send {
        let _ = (socket, payload);
        async {}
    }

    /// Handles the end of the socket. Called once, after every other method, unless the node dies.
    fn closed(&self, socket: &WebSocket, end: WebSocketEnd) -> impl Future<Output = ()> + Send {
        let _ = (socket, end);
        async {}
    }
}

impl<F, Fut> WebSocketHandler for F
where
    F: Fn(WebSocket, Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), Close>> + Send,
{
    async fn message(&self, socket: &WebSocket, message: Message) -> Result<(), Close> {
        self(socket.clone(), message).await
    }
}

/// A [`WebSocketHandler`] as a trait object.
pub(crate) trait AnyWebSocketHandler: Send + Sync {
    fn whole_bytes(&self) -> usize;

    fn call<'a>(
        &'a self,
        socket: &'a WebSocket,
        call: SocketCall,
    ) -> BoxFuture<'a, Result<(), Close>>;
}

impl<H: WebSocketHandler> AnyWebSocketHandler for H {
    fn whole_bytes(&self) -> usize {
        WebSocketHandler::whole_bytes(self)
    }

    /// Passes one event of a WebSocket to the matching method of the application's handler, and returns its result.
    fn call<'a>(
        &'a self,
        socket: &'a WebSocket,
        call: SocketCall,
    ) -> BoxFuture<'a, Result<(), Close>> {
        Box::pin(async move {
            match call {
                SocketCall::Opened(mut request) => {
                    if let Some(subprotocol) = request.extensions_mut().remove() {
                        let _ = socket.inner.subprotocol.set(subprotocol); // A socket is opened once.
                    }
                    return self.open(socket, request).await;
                }
                SocketCall::Message(message) => return self.message(socket, message).await,
                SocketCall::Piece { piece, is_last } => {
                    return self.piece(socket, piece, is_last).await;
                }
                SocketCall::Ping(payload) => self.ping(socket, payload).await,
                SocketCall::Pong(payload) => self.pong(socket, payload).await,
                SocketCall::Closed(end) => self.closed(socket, end).await,
            }
            Ok(())
        })
    }
}

impl From<SendError> for Close {
    fn from(err: SendError) -> Self {
        Self::new(CloseCode::Internal, err.to_string())
    }
}
