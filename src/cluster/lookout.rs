//! Notices that the process of a peer is gone while clients wait for its answer.
//!
//! A client that comes from another node waits until that node reports how far the client has read. If the node
//! was killed, QUIC and gossip notice that only after some seconds. But its system refuses datagrams to its port
//! at once, and tells a socket that is connected to that port. A system that is gone itself says nothing, and
//! then the client waits as before.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::{net::UdpSocket, time};
use tracing::debug;

use super::link::LocalNode;
use crate::proto::Core;

/// How long a peer may take to answer before its port is probed.
const ANSWERS_WITHIN: Duration = Duration::from_millis(10);

/// How long to wait until a datagram is refused.
const REFUSED_WITHIN: Duration = Duration::from_millis(50);

/// Probes the peers whose answers clients wait for, until the node ends. The addresses of peers must be those of
/// the system's network.
pub(super) async fn run(local: Arc<LocalNode>) {
    let LocalNode { hub, questions, .. } = &*local;
    loop {
        tokio::select! {
            biased;
            () = hub.tasks().cancelled() => return,
            () = hub.asked() => {}
        }
        time::sleep(ANSWERS_WITHIN).await;
        let asked = hub.look(Core::asked);
        for (peer, connection) in questions.links() {
            if asked.contains(&peer) && is_refused(connection.remote_address()).await {
                debug!(peer = %peer.short(), "peer is gone, its clients continue here");
                hub.with(|core, _| core.handle_unreachable(peer));
            }
        }
    }
}

/// Returns whether the system at `addr` refuses datagrams, because no process has that port.
async fn is_refused(addr: SocketAddr) -> bool {
    let (addr, any) = match addr.ip().to_canonical() {
        IpAddr::V4(ip) => {
            (SocketAddr::from((ip, addr.port())), IpAddr::from(Ipv4Addr::UNSPECIFIED))
        }
        // A link-local address also needs its scope.
        IpAddr::V6(_) => (addr, IpAddr::from(Ipv6Addr::UNSPECIFIED)),
    };
    let refused = async {
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(addr).await?;
        socket.send(&[0]).await?; // QUIC ignores what is too short to be a packet.
        socket.recv(&mut [0]).await.map(drop)
    };
    let refused: Result<io::Result<()>, _> = time::timeout(REFUSED_WITHIN, refused).await;
    matches!(refused, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_port_without_a_process_is_refused() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let addr = socket.local_addr().unwrap();
        assert!(!is_refused(addr).await);
        drop(socket);
        assert!(is_refused(addr).await);
    }
}
