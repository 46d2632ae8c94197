//! Tests with peers that know the secret but break the rules. The node closes the link with the code of the
//! broken rule, and goes on.

use std::{net::SocketAddr, path::PathBuf};

use quinn::Endpoint;
use rcgen::{CertificateParams, SanType};
use tempfile::TempDir;
use tokio::time::timeout;

use super::*;
use crate::{
    cluster::{
        Mesh, MeshConfig, NodeKey, Security,
        credentials::{
            identity::{SERVER_NAME, TlsIdentity},
            security::Credentials,
        },
        endpoint::EndpointSettings,
        peer_requests::MAX_QUESTION_BYTES,
    },
    proto::{
        CoreLimits, Position,
        wire::{Proof, ProtocolRange},
    },
};

const CLUSTER: &str = "link";
const TIMEOUT: Duration = Duration::from_secs(30);
/// The machine of a test may stand still for seconds.
const LONG_TIMEOUT: Option<Duration> = Some(Duration::from_secs(5));
const CONTROL: u8 = 1;
const JOURNAL: u8 = 3;

/// The temporary directory of one test's cluster.
struct Place(TempDir);

impl Place {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn secret(&self) -> PathBuf {
        self.0.path().join("secret")
    }

    async fn node(&self) -> (Arc<Hub>, Mesh) {
        let key = NodeKey::generate();
        let hub = Hub::new(key.id(), CoreLimits::default(), Tasks::default());
        let hub = Arc::new(hub);
        let mut config = MeshConfig::new(CLUSTER.to_owned());
        config.security = Security::secret_file(self.secret());
        config.link_timeout = LONG_TIMEOUT;
        let mesh = Mesh::start(config, key, Arc::clone(&hub)).await.unwrap();
        (hub, mesh)
    }

    /// Returns the connection of a peer that has the right keys, and has sent nothing yet.
    async fn peer(&self, to: &Mesh) -> Peer {
        self.certified(to, |_| {}).await
    }

    /// Returns a connected peer that has sent nothing yet, with `change` applied to its certificate.
    async fn certified(&self, to: &Mesh, change: impl FnOnce(&mut CertificateParams)) -> Peer {
        let security = Security::secret_file(self.secret());
        let Credentials { own, .. } = security.load(CLUSTER).unwrap();
        let endpoint_settings =
            EndpointSettings::new(&TlsIdentity::for_tests(&own, change), &own, None, LONG_TIMEOUT)
                .unwrap();
        let endpoint = endpoint_settings.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let connection = endpoint.connect(to.addr(), SERVER_NAME).unwrap().await.unwrap();
        let addr = endpoint.local_addr().unwrap();
        let key = NodeKey::generate();
        let proof = key.prove(&ChannelBinding::of(&connection, true));
        let hello = Hello::new(CLUSTER, key.id(), addr, Position::new(), proof);
        Peer { _endpoint: endpoint, connection, key, hello, open: Vec::new(), control: None }
    }

    /// Returns a connected peer that has exchanged greetings with the node.
    async fn greeted(&self, to: &Mesh) -> Peer {
        let mut peer = self.peer(to).await;
        let hello = Encoded::hello(&peer.hello).to_bytes();
        peer.say(CONTROL, &hello).await;
        let mut stream = peer.connection.accept_uni().await.unwrap();
        read_code(&mut stream).await.unwrap();
        peer.control.insert(Frames::new(stream)).hello().await.unwrap();
        sees(to, 2).await;
        peer
    }
}

/// A peer that sends whatever a test wants.
struct Peer {
    _endpoint: Endpoint,
    connection: Connection,
    key: NodeKey,
    hello: Hello,
    open: Vec<SendStream>,
    /// The node's control lane. The node closes a link on which it cannot write.
    control: Option<Frames>,
}

impl Peer {
    /// Sends these bytes at the beginning of a new stream, which stays open.
    async fn say(&mut self, lane: u8, bytes: &[u8]) {
        let Ok(mut stream) = self.connection.open_uni().await else {
            return; // It may be closed by then.
        };
        let _ = stream.write_all(&[&[lane], bytes].concat()).await; // It may be closed by then.
        self.open.push(stream);
    }

    /// Returns the code with which the node closes the connection.
    async fn closed(&self) -> u32 {
        match timeout(TIMEOUT, self.connection.closed()).await.expect("the link is closed") {
            ConnectionError::ApplicationClosed(close) => {
                u32::try_from(close.error_code.into_inner()).unwrap()
            }
            other => panic!("{other:?}"),
        }
    }
}

async fn sees(mesh: &Mesh, count: usize) {
    let mut roster = mesh.roster();
    let seen = roster.wait_for(|roster| roster.members().len() == count);
    timeout(TIMEOUT, seen).await.expect("the roster reaches this size").unwrap();
}

/// Returns a frame of this kind with this header.
fn frame(kind: u8, header: &[u8]) -> Vec<u8> {
    let length = u32::try_from(header.len()).unwrap();
    [&(6 + length).to_be_bytes()[..], &[kind, 0], &length.to_be_bytes(), header].concat()
}

const HAVE: u8 = 2;
const UNKNOWN: u8 = 200;

/// A length that no frame may have.
const OVERSIZED: [u8; 4] = [0xff; 4];

#[tokio::test]
async fn a_peer_that_does_not_begin_with_a_greeting_is_rejected() {
    let place = Place::new();
    let (_hub, mesh) = place.node().await;
    for (lane, bytes) in [
        (CONTROL, Encoded::goodbye().to_bytes().to_vec()),
        (CONTROL, frame(UNKNOWN, b"")),
        (CONTROL, frame(HAVE, b"\xc1")),
        (CONTROL, OVERSIZED.to_vec()),
        (JOURNAL, b"".to_vec()),
        (77, b"".to_vec()),
    ] {
        let mut peer = place.peer(&mesh).await;
        peer.say(lane, &bytes).await;
        assert_eq!(peer.closed().await, MALFORMED, "{lane} {bytes:?}");
    }
    let mut peer = place.peer(&mesh).await;
    peer.say(CONTROL, b"").await;
    peer.open[0].finish().unwrap();
    assert_eq!(peer.closed().await, MALFORMED, "nothing at all");

    let _other = place.node().await;
    sees(&mesh, 2).await;
}

#[tokio::test]
async fn a_silent_peer_is_rejected() {
    let place = Place::new();
    let (_hub, mesh) = place.node().await;
    let peer = place.peer(&mesh).await;
    assert_eq!(peer.closed().await, MALFORMED);
    assert_eq!(mesh.roster().borrow().members().len(), 1);
}

/// A change that makes a greeting invalid, given the peer's key and connection.
type Change = fn(&mut Hello, &NodeKey, &Connection);

#[tokio::test]
async fn a_peer_with_an_invalid_greeting_is_rejected_with_the_reason() {
    let place = Place::new();
    let (_hub, mesh) = place.node().await;
    let other = place.greeted(&mesh).await;
    let changes: [(Change, u32); 7] = [
        (|hello, _, _| hello.cluster = "other".to_owned(), 0x21),
        (|hello, _, _| hello.node = NodeId::from_bits(0xc), 0x22),
        (|hello, _, _| hello.proof = Proof::from_bytes([0; Proof::BYTES]), 0x22),
        (|hello, key, own| hello.proof = key.prove(&ChannelBinding::of(own, false)), 0x22),
        (
            |hello, _, own| hello.proof = NodeKey::generate().prove(&ChannelBinding::of(own, true)),
            0x22,
        ),
        (|hello, _, _| hello.protocol = ProtocolRange::new(9, 9), 0x20),
        (|hello, _, _| hello.protocol = ProtocolRange::new(1, 0), 0x20),
    ];
    for (change, code) in changes {
        let mut peer = place.peer(&mesh).await;
        change(&mut peer.hello, &peer.key, &peer.connection);
        let hello = Encoded::hello(&peer.hello).to_bytes();
        peer.say(CONTROL, &hello).await;
        assert_eq!(peer.closed().await, code, "{:?}", peer.hello);
    }
    assert_eq!(mesh.roster().borrow().members().len(), 2);
    assert!(other.connection.close_reason().is_none());
}

#[tokio::test]
async fn a_peer_without_a_node_certificate_for_this_cluster_is_rejected() {
    let place = Place::new();
    let (_hub, mesh) = place.node().await;
    for uri in [None, Some("exo://link/admin"), Some("exo://other/node"), Some("https://link/node")]
    {
        let change = |params: &mut CertificateParams| {
            params.subject_alt_names.truncate(1);
            let uri = uri.map(|uri| SanType::URI(uri.try_into().unwrap()));
            params.subject_alt_names.extend(uri);
        };
        let mut peer = place.certified(&mesh, change).await;
        let hello = Encoded::hello(&peer.hello).to_bytes();
        peer.say(CONTROL, &hello).await;
        assert_eq!(peer.closed().await, NO_IDENTITY, "{uri:?}");
    }
    assert_eq!(mesh.roster().borrow().members().len(), 1);
}

/// Puts a false claim into a greeting, given another peer's greeting and the node's address.
type Lie = fn(&mut Hello, &Hello, SocketAddr);

/// Goal: no peer can take the place of another one that is there, whatever certificate it has.
///
/// Method: send the exact greeting of another peer, whose proof is for another connection. Then claim
/// addresses that are in use.
#[tokio::test]
async fn no_peer_takes_the_place_of_a_connected_one() {
    let place = Place::new();
    let (_hub, mesh) = place.node().await;
    let victim = place.greeted(&mesh).await;
    let lies: [(Lie, u32); 3] = [
        (|hello, victim, _| *hello = victim.clone(), 0x22),
        (|hello, victim, _| hello.addr = victim.addr, 0x24),
        (|hello, _, own| hello.addr = own, 0x24),
    ];
    for (lie, code) in lies {
        let mut liar = place.peer(&mesh).await;
        lie(&mut liar.hello, &victim.hello, mesh.addr());
        let hello = Encoded::hello(&liar.hello).to_bytes();
        liar.say(CONTROL, &hello).await;
        assert_eq!(liar.closed().await, code);
    }
    let roster = mesh.roster().borrow().clone();
    assert_eq!(roster.members().len(), 2);
    assert!(roster.members().iter().any(|member| member.id == victim.hello.node), "{roster}");
    assert!(victim.connection.close_reason().is_none());
}

#[tokio::test]
async fn an_invalid_frame_ends_only_its_own_link() {
    let place = Place::new();
    let (_hub, mesh) = place.node().await;
    let _other = place.node().await;
    for bytes in [
        frame(HAVE, b"\xc1"),
        frame(HAVE, b""),
        [0; 64].to_vec(),
        OVERSIZED.to_vec(),
        [7, 0, 0, 0].to_vec(),
    ] {
        for lane in 1..=4 {
            sees(&mesh, 2).await;
            let mut peer = place.peer(&mesh).await;
            let hello = Encoded::hello(&peer.hello).to_bytes();
            peer.say(CONTROL, &hello).await;
            sees(&mesh, 3).await;
            if lane == CONTROL {
                peer.open[0].write_all(&bytes).await.unwrap();
            } else {
                peer.say(lane, &bytes).await;
            }
            assert_eq!(peer.closed().await, MALFORMED, "{lane} {bytes:?}");
        }
    }
    sees(&mesh, 2).await;
}

/// Goal: neither what a later version may send nor invalid gossip ends a link.
///
/// Method: send both, then an invalid frame, and check that only the invalid frame closed the link.
#[tokio::test]
async fn unknown_frames_are_skipped() {
    let place = Place::new();
    let (hub, mesh) = place.node().await;
    let mut peer = place.greeted(&mesh).await;
    let hello = Encoded::hello(&peer.hello).to_bytes();
    for bytes in [&frame(UNKNOWN, b"\xc1\xc1"), &*hello, &*hello] {
        peer.open[0].write_all(bytes).await.unwrap();
    }
    for lane in [0, 7, 77, 255] {
        peer.say(lane, &[0xff; 100]).await;
    }
    for _ in 0..300 {
        peer.say(lanes::GOSSIP, &[0xff; 100]).await;
        peer.open.pop().unwrap().finish().unwrap();
    }
    peer.say(JOURNAL, &frame(UNKNOWN, b"")).await;
    let have = Position::from_iter([(hub.id(), crate::id::Seq::new(1 << 40))]);
    peer.open[0].write_all(&Encoded::have(&have).to_bytes()).await.unwrap();
    let bad = peer.hello.node;
    let is_read = |hub: &Hub| hub.with(|core, _| core.is_linked(bad));
    assert!(is_read(&hub) && peer.connection.close_reason().is_none());
    assert_eq!(mesh.roster().borrow().members().len(), 2);
    peer.open[0].write_all(&OVERSIZED).await.unwrap();
    assert_eq!(peer.closed().await, MALFORMED);
    sees(&mesh, 1).await;
}

#[tokio::test]
async fn a_peer_that_leaves_is_gone_at_once_and_another_may_join() {
    let place = Place::new();
    let (_hub, mesh) = place.node().await;
    let peer = place.greeted(&mesh).await;
    peer.connection.close(LEFT.into(), b"left");
    sees(&mesh, 1).await;
    let again = place.greeted(&mesh).await;
    let addr: SocketAddr = again.hello.addr;
    let roster = mesh.roster().borrow().clone();
    assert!(roster.members().iter().any(|member| member.addr == addr), "{roster}");
}

#[tokio::test]
async fn a_peer_request_of_the_maximum_size_is_answered() {
    let length = |question: Bytes| async move { Bytes::from(question.len().to_string()) };
    let place = Place::new();
    let (_hub, asking) = place.node().await;
    let (hub, answering) = place.node().await;
    answering.peer_requests().set_handler(Box::new(move |question| Box::pin(length(question))));
    // The link may not be up yet, and a busy machine may be too slow for an attempt.
    let answered = async {
        let expected = MAX_QUESTION_BYTES.to_string();
        let ask = || asking.peer_requests().ask(hub.id(), vec![0; MAX_QUESTION_BYTES].into());
        while !ask().await.is_ok_and(|answer| answer == expected) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, answered).await.expect("an answer");
}

/// Goal: heartbeats go on while operations of a peer wait for the core's lock.
#[tokio::test]
#[ignore = "full tier: outlasts the timeout of links"]
async fn a_long_hold_of_the_lock_is_no_death() {
    let place = Place::new();
    let ((hub, mesh), (busy, busy_mesh)) = (place.node().await, place.node().await);
    sees(&mesh, 2).await;
    sees(&busy_mesh, 2).await;
    let mut events = [mesh.events(), busy_mesh.events()];
    let holding = move || busy.read(|_| std::thread::sleep(Duration::from_secs(4)));
    let holding = tokio::task::spawn_blocking(holding);
    let topic = crate::id::TopicName::parse("/a").unwrap();
    while !holding.is_finished() {
        let to = crate::proto::Recipients::Everyone;
        hub.with(|core, now| core.publish(&topic, to, "m".into(), now)).unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let view = hub.read(|core| core.replica().applied().clone());
    timeout(TIMEOUT, hub.until_reported(|core| core.has_handed_over(&view))).await.unwrap();
    for events in &mut events {
        while let Ok(event) = events.try_recv() {
            assert!(matches!(event, crate::proto::MemberEvent::Joined(_)), "{event}");
        }
    }
}
