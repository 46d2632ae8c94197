//! Stands between the nodes, so that a test can cut one off without a network of its own.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use tokio::{net::UdpSocket, task::JoinSet};

/// The ports of the nodes whose datagrams are dropped.
pub(crate) type CutOff = Arc<Mutex<Vec<u16>>>;

/// Passes the datagrams that come to `front` on to `node`, and its answers back.
pub(crate) async fn run(front: UdpSocket, node: SocketAddr, cut_off: CutOff) {
    let front = Arc::new(front);
    let passes = move |peer: SocketAddr| {
        let cut_off = cut_off.lock().unwrap();
        !cut_off.contains(&peer.port()) && !cut_off.contains(&node.port())
    };
    let (mut backs, mut tasks) = (BTreeMap::new(), JoinSet::new());
    let mut datagram = vec![0; 1 << 16];
    loop {
        let Ok((length, peer)) = front.recv_from(&mut datagram).await else { continue };
        if let std::collections::btree_map::Entry::Vacant(vacant) = backs.entry(peer) {
            let back = vacant.insert(Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap()));
            let (back, front, passes) = (Arc::clone(back), Arc::clone(&front), passes.clone());
            tasks.spawn(async move {
                let mut answer = vec![0; 1 << 16];
                while let Ok(length) = back.recv(&mut answer).await {
                    if passes(peer) {
                        let _ = front.send_to(&answer[..length], peer).await;
                    }
                }
            });
        }
        if passes(peer) {
            let _ = backs[&peer].send_to(&datagram[..length], node).await;
        }
    }
}
