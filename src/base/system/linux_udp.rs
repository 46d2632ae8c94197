//! The UDP socket of a node on Linux. It needs two system calls less for a datagram than the one of quinn.
//!
//! - It does not ask when it is writable, because the system would report that after each datagram that it has sent.
//! - A read that returns fewer datagrams than it has room for has emptied the socket, so no second read follows.

use std::{
    io::{self, ErrorKind::WouldBlock, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState},
};
use tokio::io::{Interest, unix::AsyncFd};

/// Registers a socket with the caller's runtime.
pub(super) fn wrap(socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    let state = UdpSocketState::new((&socket).into())?;
    let socket = register(socket, Interest::READABLE)?;
    Ok(Arc::new(SystemSocket { socket, state, is_send_buffer_full: AtomicBool::new(false) }))
}

#[allow(
    deprecated,
    reason = "it is sound here: the socket owns its descriptor, and is never replaced"
)]
fn register(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

#[derive(Debug)]
struct SystemSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// True if the send buffer had no room for the last datagram, until its sender begins to wait.
    is_send_buffer_full: AtomicBool,
}

impl AsyncUdpSocket for SystemSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable { shared: self, write_handle: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send(self.socket.get_ref().into(), transmit);
        self.is_send_buffer_full.store(sent.is_err(), Relaxed);
        sent
    }

    /// Receives a batch of datagrams, and returns their number. A batch that is not full has emptied the socket, so the
    /// next call waits for readiness instead of making a futile system call.
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readable = ready!(self.socket.poll_read_ready(cx))?;
            match self.state.recv(self.socket.get_ref().into(), buffers, metas) {
                Ok(count) => {
                    if count < buffers.len().min(BATCH_SIZE) {
                        readable.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == WouldBlock => readable.clear_ready(),
                Err(_) => {} // It concerns one datagram, and must not end all links.
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}

/// Lets one connection wait while the send buffer is full.
#[derive(Debug)]
struct Writable {
    shared: Arc<SystemSocket>,
    /// A second descriptor of the socket, which is registered only during such a wait.
    write_handle: Option<AsyncFd<UdpSocket>>,
}

impl UdpPoller for Writable {
    /// Waits until the socket can send. It is ready at once, unless the last send found the buffer full.
    ///
    /// The socket itself is registered only for reading. So this waits on `write_handle`, a duplicate of its descriptor
    /// that is registered for writing, and closes the duplicate afterwards.
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.write_handle.is_none() && self.shared.is_send_buffer_full.swap(false, Relaxed) {
            let write_handle = self.shared.socket.get_ref().try_clone();
            self.write_handle = write_handle
                .and_then(|write_handle| register(write_handle, Interest::WRITABLE))
                .ok();
            if self.write_handle.is_none() {
                cx.waker().wake_by_ref(); // The process has no file left. Try again after the other tasks.
                return Poll::Pending;
            }
        }
        if let Some(write_handle) = &self.write_handle {
            ready!(write_handle.poll_write_ready(cx))?.retain_ready();
            self.write_handle = None;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn a_sender_that_found_the_buffer_full_goes_on_once_there_is_room() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let state = UdpSocketState::new((&socket).into()).unwrap();
        let socket = register(socket, Interest::READABLE).unwrap();
        let shared =
            Arc::new(SystemSocket { socket, state, is_send_buffer_full: AtomicBool::new(true) });
        let mut poller = shared.create_io_poller();
        let mut writable = poll_fn(|cx| poller.as_mut().poll_writable(cx));
        assert!(futures_util::poll!(&mut writable).is_pending());
        writable.await.unwrap();
    }
}
