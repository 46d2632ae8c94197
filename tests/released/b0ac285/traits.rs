//! The traits that applications implement.

use std::task::{Context, Poll};

use super::*;

/// Implements only the methods that have no default.
#[derive(Debug)]
struct Least;

/// Replaces the defaults as well.
struct Most;

const _: fn(&dyn Filter, &dyn DatagramSocket) = |_, _| {};

impl Handler for Least {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        unreachable!()
    }
}

impl Handler for Most {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        unreachable!()
    }

    async fn ready(&self, _: &Session) -> Result<(), Close> {
        unreachable!()
    }

    async fn request(&self, _: &Session, _: http::Request<Bytes>) -> Option<http::Response<Bytes>> {
        unreachable!()
    }

    async fn detached(&self, _: &Session, _: Detachment) {}

    async fn resumed(&self, _: &Session) {}

    async fn heartbeat(&self, _: &Session) {}

    async fn gap(&self, _: &Session, _: &Gap) {}

    async fn disconnect(&self, _: &Session, _: CloseReason) {}
}

impl WebSocketHandler for Least {
    async fn message(&self, _: &WebSocket, _: Message) -> Result<(), Close> {
        unreachable!()
    }
}

impl WebSocketHandler for Most {
    async fn message(&self, _: &WebSocket, _: Message) -> Result<(), Close> {
        unreachable!()
    }

    fn whole_bytes(&self) -> usize {
        unreachable!()
    }

    async fn open(&self, _: &WebSocket, _: http::Request<()>) -> Result<(), Close> {
        unreachable!()
    }

    async fn piece(&self, _: &WebSocket, _: Message, _: bool) -> Result<(), Close> {
        unreachable!()
    }

    async fn ping(&self, _: &WebSocket, _: Bytes) {}

    async fn pong(&self, _: &WebSocket, _: Bytes) {}

    async fn closed(&self, _: &WebSocket, _: WebSocketEnd) {}
}

impl Filter for Least {}

impl Filter for Most {
    fn publish(&self, _: &TopicName, _: Message) -> Result<Message, Refusal> {
        unreachable!()
    }

    fn filters_deliveries(&self) -> bool {
        unreachable!()
    }

    fn deliver(&self, _: &TopicName, _: SessionId, _: &Message) -> bool {
        unreachable!()
    }
}

impl Carrier for Least {
    async fn carry(&self, _: &mut Datagrams) -> Result<(), Box<dyn StdError + Send + Sync>> {
        unreachable!()
    }
}

impl Discover for Least {
    async fn addresses(&self) -> Result<Vec<SocketAddr>, Box<dyn StdError + Send + Sync>> {
        unreachable!()
    }
}

impl DatagramSocket for Least {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        unreachable!()
    }

    fn send_to(&self, _: &[u8], _: SocketAddr) -> io::Result<()> {
        unreachable!()
    }

    fn poll_receive(
        &self,
        _: &mut Context<'_>,
        _: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        unreachable!()
    }
}

impl IntoAddress<Self> for Least {
    fn into_address(self) -> Result<SocketAddr, String> {
        unreachable!()
    }
}

impl IntoListener for Least {
    fn into_listener(self) -> io::Result<TcpListener> {
        unreachable!()
    }
}

impl socketio::IntoArguments for Least {
    fn into_arguments(self) -> Result<socketio::Arguments, JsonError> {
        unreachable!()
    }
}
