//! The UDP sockets of links and beacons.

use std::{
    io::{self, ErrorKind},
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
    task::{Context, Poll, ready},
};

use quinn::{AsyncUdpSocket, udp::UdpSocketState};
use socket2::Socket;
use tokio::{io::ReadBuf, net::UdpSocket};

/// The error code of Windows for a datagram that is longer than the buffer.
const WSAEMSGSIZE: i32 = 10040;

/// Returns whether [`wrap`] can take this socket. On Windows, quinn insists on options that Wine lacks, such as ECN.
pub(crate) fn can_wrap(socket: &std::net::UdpSocket) -> bool {
    !cfg!(windows) || UdpSocketState::new(socket.into()).is_ok()
}

/// Registers the socket of a node's links with the caller's runtime.
pub(crate) fn wrap(socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    #[cfg(target_os = "linux")]
    return super::linux_udp::wrap(socket);
    #[cfg(not(target_os = "linux"))]
    quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, socket)
}

/// Binds a socket to the port of a multicast group, which all nodes of the machine share.
pub(crate) fn bind_to_group(socket: &Socket, group: Ipv4Addr, port: u16) -> io::Result<()> {
    socket.set_reuse_address(true)?;
    #[cfg(all(unix, not(any(target_os = "linux", target_os = "android"))))]
    socket.set_reuse_port(true)?;
    // Otherwise the socket receives datagrams from interfaces that only another socket has joined.
    #[cfg(target_os = "linux")]
    socket.set_multicast_all_v4(false)?;
    // Bound to the group, the socket receives nothing else that is sent to this port. Windows refuses that.
    let at = if cfg!(windows) { Ipv4Addr::UNSPECIFIED } else { group };
    socket.bind(&SocketAddrV4::new(at, port).into())
}

/// Receives a datagram, and returns its length and its sender.
///
/// A datagram that is longer than the buffer is cut off, or skipped on Windows. Windows also reports here that an
/// earlier datagram went to a closed port. That is no fault of the socket, so it is skipped too.
pub(crate) fn poll_receive(
    socket: &UdpSocket,
    cx: &mut Context<'_>,
    buffer: &mut [u8],
) -> Poll<io::Result<(usize, SocketAddr)>> {
    let affects_one_datagram = |error: &io::Error| {
        cfg!(windows) && (is_port_closed(error) || error.raw_os_error() == Some(WSAEMSGSIZE))
    };
    let mut buffer = ReadBuf::new(buffer);
    loop {
        match ready!(socket.poll_recv_from(cx, &mut buffer)) {
            Err(error) if affects_one_datagram(&error) => {}
            received => return Poll::Ready(received.map(|from| (buffer.filled().len(), from))),
        }
    }
}

/// Returns whether the error of a receive says that an earlier datagram went to a closed port.
pub(crate) fn is_port_closed(error: &io::Error) -> bool {
    let closed =
        if cfg!(windows) { ErrorKind::ConnectionReset } else { ErrorKind::ConnectionRefused };
    error.kind() == closed
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn a_socket_still_receives_after_a_closed_port_and_a_datagram_that_is_too_long() {
        let bind = async || UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let socket = bind().await;
        let sender = bind().await;
        let closed = bind().await.local_addr().unwrap();
        socket.send_to(&[0], closed).await.unwrap();
        for datagram in [&[7; 100][..], b"next"] {
            sender.send_to(datagram, socket.local_addr().unwrap()).await.unwrap();
        }
        let mut buffer = [0; 8];
        while !buffer.starts_with(b"next") {
            poll_fn(|cx| poll_receive(&socket, cx, &mut buffer)).await.unwrap();
        }
    }
}
