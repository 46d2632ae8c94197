//! Data from strangers, which have neither the secret of a node nor a certificate. The node ignores and
//! counts it, logs a warning now and then, and goes on.

use std::{
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use crate::support::{
    Chat, Client, Mark, Place, RawSocket, TIMEOUT, post, publish, sees, spawn, until, within,
};
use socket2::{Domain, Socket, Type};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Goal: garbage on either port costs a node no memory and no client.
///
/// Method: send 10,000 datagrams to the port for peers, some of which look like the beginning of a handshake.
/// Send garbage over 200 connections and 100 WebSockets to the port for clients. Then let another node join.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_process_survives_garbage_input_without_memory_growth() {
    const MAX_GROWTH: u64 = 48 << 20;
    let place = Place::new("garbage");
    let (chat, second) = (Chat::join(&place).await, Chat::join(&place).await);
    chat.sees(2, Mark::default()).await;
    let mut client = Client::new(chat.http(), "/chat/room").await;
    let mark = chat.mark();
    let before = chat.resident_bytes();
    let mut dice = Dice(1);
    let node: SocketAddr = chat.node().parse().unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for n in 0..10_000 {
        let mut datagram = dice.bytes(1 + n % 1400);
        if n % 3 == 0 {
            // A QUIC version 1 long header.
            datagram.splice(..5.min(datagram.len()), [0xc3, 0, 0, 0, 1]);
            datagram.resize(1200, 0);
        }
        let _ = socket.send_to(&datagram, node); // The system may drop some of them.
    }
    for n in 0..200 {
        let mut stream = TcpStream::connect(chat.http()).await.unwrap();
        let _ = stream.write_all(&dice.bytes(1 + n * 50)).await; // The node may have closed it.
        if n % 2 == 0 {
            let _ = within(TIMEOUT, "an end", stream.read_to_end(&mut Vec::new())).await;
        }
    }
    for n in 0..100 {
        let mut socket = RawSocket::connect(chat.http(), "/chat/room").await;
        socket.send(&dice.bytes(100 + n)).await;
    }
    let grown = chat.resident_bytes().saturating_sub(before);
    println!("grown by {} KiB from {} KiB", grown >> 10, before >> 10);
    assert!(grown < MAX_GROWTH, "{grown} bytes");
    let third = Chat::join(&place).await;
    third.sees(3, Mark::default()).await;
    assert_eq!(post(third.http(), "/chat/room", b"fine").await.status, 200);
    assert_eq!(client.text().await, "fine");
    let said = chat.since(mark);
    let mut warnings: Vec<_> = said.iter().filter(|line| line.contains(" WARN ")).collect();
    // Ignore warnings that other tests cause: they forge beacons, and their nodes may dial a reused port.
    warnings.retain(|line| !line.contains(BEACON) && !line.contains("UnknownIssuer"));
    warnings.retain(|line| !line.ends_with(" died") && !line.contains("kind=\"alone\"")); // They can also stall a peer.
    assert!(warnings.is_empty(), "{warnings:#?}");
    drop(second);
}

/// Random numbers that are the same each time (xorshift).
struct Dice(u64);

impl Dice {
    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut roll = || {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            self.0 as u8
        };
        (0..count).map(|_| roll()).collect()
    }
}

/// Goal: forged, damaged and replayed beacons neither harm a node nor keep it from finding its peers.
///
/// Method: send such beacons to the group on the loopback interface all the time, while two nodes start. Some
/// of them are copies of the nodes' own beacons.
#[tokio::test]
async fn forged_beacons_are_ignored_and_the_nodes_find_each_other() {
    let (heard, own) = (overhear(GROUP), speaker());
    let forging = spawn(async move {
        let mut dice = Dice(2);
        let mut buffer = [0; 2048];
        for n in 0..usize::MAX {
            let mut forged = dice.bytes(1 + n * 7 % 600);
            match n % 4 {
                // The right magic, version and kind.
                0 => drop(forged.splice(..6.min(forged.len()), *b"EXO1\x01\x01")),
                1 | 2 => {
                    if let Ok(len) = heard.recv(&mut buffer) {
                        forged = buffer[..len].to_vec();
                        if n % 4 == 1 {
                            *forged.last_mut().unwrap() ^= 1;
                        }
                    }
                }
                _ => {}
            }
            let _ = own.send_to(&forged, &GROUP.into());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let place = Place::new("beacons");
    let start = || place.node().route("/chat/{room}", publish).start();
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    for node in &nodes {
        sees(node, 2).await;
    }
    forging.abort();
    for node in &nodes {
        assert_eq!(node.members().current().members().len(), 2);
    }
}

/// The multicast group to which nodes on this machine send beacons.
const GROUP: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(239, 192, 57, 1)), 54570);

/// Opens a socket that sends to the group.
fn speaker() -> Socket {
    let own = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
    own.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    own.set_multicast_if_v4(&Ipv4Addr::LOCALHOST).unwrap();
    own.set_multicast_ttl_v4(0).unwrap();
    own
}

/// Opens a socket that receives what is sent to the group.
fn overhear(group: SocketAddr) -> UdpSocket {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&group.into()).unwrap();
    let SocketAddr::V4(group) = group else { unreachable!("the group has an IPv4 address") };
    socket.join_multicast_v4(group.ip(), &Ipv4Addr::LOCALHOST).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket.into()
}

/// What a node logs about a forged beacon, and about a name that does not resolve.
const BEACON: &str = "ignored a forged or damaged beacon";
const LOOKUP: &str = "cannot look up other nodes";

/// Goal: the warning says how often the problem has occurred.
///
/// Method: send a thousand forged beacons to a process that also has a seed whose name does not resolve.
#[tokio::test]
async fn a_repeated_problem_is_logged_as_one_warning() {
    let place = Place::new("again");
    // A node logs the repetitions of a warning at `debug` level only.
    let filter = "info,exosphere::cluster::warnings=debug";
    let secret = place.secret();
    let secret = ["--cluster", place.cluster(), "--secret", secret.to_str().unwrap()];
    let arguments = [&["--http", "127.0.0.1:0", "--seed", "no-such-host.invalid"], &secret[..]];
    let mut chat = Chat::spawn_logging(filter, &place, &arguments.concat());
    chat.listening().await;
    chat.logs(LOOKUP, Mark::default()).await;
    let own = speaker();
    for n in 0..1_000 {
        own.send_to(&[n as u8; 40], &GROUP.into()).unwrap();
    }
    let logged = |text: &str| {
        let said = chat.since(Mark::default());
        said.into_iter().filter(|line| line.contains(text)).collect::<Vec<_>>()
    };
    until("the problem is logged repeatedly", || logged(BEACON).len() >= 3).await;
    let mut warnings = logged(BEACON);
    warnings.retain(|line| line.contains(" WARN "));
    assert!(warnings.len() == 1 && warnings[0].contains("times=1"), "{warnings:#?}");
    assert!(logged(LOOKUP)[0].contains(" INFO "), "the seed may be about to start");
}
