//! The interface below a node's datagrams: the system's sockets, a [backplane](super::backplane), or a network
//! that a test simulates.
//!
//! Nodes send each other nothing but datagrams: those of QUIC, and beacons. So a test that simulates these
//! can run a whole cluster of real nodes in one thread and in virtual time.

use std::{
    fmt,
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use tracing::trace;

/// A network other than the system's, as one machine sees it.
pub trait Network: fmt::Debug + Send + Sync + 'static {
    /// Opens a socket at `addr`. Port 0 means any free port. A multicast address may have several sockets,
    /// each of which receives everything that is sent there.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::AddrInUse`] if there is a socket at `addr` already.
    fn bind(&self, addr: SocketAddr) -> io::Result<Arc<dyn Socket>>;

    /// Returns the maximum datagram size in bytes, if it is larger than on the Internet.
    fn longest_datagram(&self) -> Option<u16> {
        None
    }
}

/// A socket for datagrams: see [`Builder::own_socket`](crate::Builder::own_socket).
pub trait Socket: fmt::Debug + Send + Sync + 'static {
    /// Returns the address of the socket.
    ///
    /// # Errors
    ///
    /// Any error of the system.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Sends a datagram without waiting. One that cannot be sent now is lost, and sent again later.
    ///
    /// # Errors
    ///
    /// Any error. The datagram is lost.
    fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;

    /// Receives the next datagram into `buffer`, and returns its length and its sender. A datagram longer
    /// than `buffer` is cut off.
    ///
    /// # Errors
    ///
    /// A permanent error. All links of the node end.
    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>>;
}

/// A socket that the application has opened.
#[derive(Clone, Debug)]
pub(crate) enum OwnSocket {
    /// A socket of the system.
    Udp(Arc<UdpSocket>),
    /// Anything else that carries datagrams.
    Other(Arc<dyn Socket>),
}

/// A [`Socket`] in the form that QUIC needs.
#[derive(Debug)]
pub(super) struct QuicSocket(pub(super) Arc<dyn Socket>);

impl AsyncUdpSocket for QuicSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // Hide the error from QUIC, which would end the connection or retry in a busy loop.
        if let Err(error) = self.0.send_to(transmit.contents, transmit.destination) {
            trace!(%error, to = %transmit.destination, "datagram send failed");
        }
        Ok(())
    }

    /// Fills `buffers` with the datagrams that are waiting, one each, and returns their number. Is pending if there are
    /// none.
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut received = 0;
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            match self.0.poll_receive(cx, buffer)? {
                Poll::Ready((len, addr)) => {
                    let len = len.min(buffer.len()); // The application may be wrong.
                    *meta = RecvMeta { addr, len, stride: len, ..RecvMeta::default() };
                    received += 1;
                }
                Poll::Pending if received == 0 => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(Ok(received))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// A poller that never waits, because sending is always possible.
#[derive(Debug)]
struct Writable;

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
