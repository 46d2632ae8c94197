//! Nodes without UDP, which reach each other through a broker: a NATS or Redis server on loopback.
//!
//! `ROUNDS=20` kills the broker 20 times, for 10 s each.

use std::{collections::BTreeSet, error::Error, time::Duration};

use exosphere::{Backplane, Builder, Carrier, Datagram, Datagrams, Security, StartError};
use futures_util::future::join_all;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tokio::sync::broadcast;

use crate::cluster::certificates::certify;
use crate::support::{
    Broker, Chat, Client, Mark, Place, Publisher, Received, Sequence, Stamp, limit, nats_server,
    now, publish, require_program, rounds, sees, serve,
};

/// The time limits for nodes to find each other, and for them to notice that one was killed.
const JOIN: Duration = Duration::from_secs(2);
const DEATH: Duration = Duration::from_secs(2);

/// The length of each broker outage if the test runs more than one round.
const OUTAGE: Duration = Duration::from_secs(10);

const PATH: &str = "/chat/room";

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_without_udp_are_one_cluster_through_nats_in_time() {
    let server = nats_server();
    let arguments = ["-a", "127.0.0.1", "-p", "PORT", "--user", "me", "--pass", "p4ss/word"];
    let broker = Broker::start(server, &arguments).await;
    let url = format!("nats://me:p4ss%2Fword@127.0.0.1:{}", broker.port);
    serves_a_cluster(broker, &url).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_without_udp_are_one_cluster_through_redis_in_time() {
    require_program("redis-server");
    let arguments =
        ["--port", "PORT", "--bind", "127.0.0.1", "--save", "", "--requirepass", "p4ss/word"];
    let broker = Broker::start("redis-server".into(), &arguments).await;
    let url = format!("redis://:p4ss%2Fword@127.0.0.1:{}", broker.port);
    serves_a_cluster(broker, &url).await;
}

/// Goal: nodes reach a broker over TLS only if they trust its certificate authority.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn brokers_may_have_certificates_from_a_private_ca() {
    let nats = nats_server();
    require_program("redis-server");
    let place = Place::new("tls");
    let [ca, cert, key] = &certify(&place);
    let nats_tls = ["-a", "127.0.0.1", "-p", "PORT", "--tls", "--tlscert", cert, "--tlskey", key];
    let redis_tls = ["--port", "0", "--tls-port", "PORT", "--bind", "127.0.0.1", "--save", ""];
    let files = ["--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", ca];
    let redis_tls = [&redis_tls[..], &files, &["--tls-auth-clients", "no"]].concat();
    let first = place.dir().join("first.conf");
    std::fs::write(
        &first,
        format!("tls {{ cert_file: {cert:?}, key_file: {key:?}, handshake_first: true }}"),
    )
    .unwrap();
    let tls_first = ["-a", "127.0.0.1", "-p", "PORT", "-c", first.to_str().unwrap()];
    for (scheme, program, arguments) in [
        ("tls", nats.clone(), &nats_tls[..]),
        ("tls", nats, &tls_first),
        ("valkeys", "redis-server".into(), &redis_tls),
    ] {
        let broker = Broker::start(program, arguments).await;
        let url = format!("{scheme}://localhost:{}", broker.port);
        let options = ["--http", "127.0.0.1:0", "--backplane", &url];
        let trusting = ["env".to_owned(), format!("SSL_CERT_FILE={ca}")];
        let chats = [(); 2].map(|()| Chat::spawn_by(&trusting, &place, &options));
        let stranger = Chat::spawn(&place, &options);
        for chat in &chats {
            chat.sees(2, Mark::default()).await;
        }
        // A server that begins with the handshake is silent at the first attempt.
        let why =
            if arguments == tls_first { "backplane unavailable" } else { "trust its authority" };
        stranger.logs(why, Mark::default()).await;
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_self_signed_authority_as_the_certificate_of_redis_is_explained() {
    require_program("redis-server");
    let (place, pair) = (Place::new("self-signed"), KeyPair::generate().unwrap());
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let [cert, key] =
        ["cert", "key"].map(|name| place.dir().join(name).to_str().unwrap().to_owned());
    std::fs::write(&cert, params.self_signed(&pair).unwrap().pem()).unwrap();
    std::fs::write(&key, pair.serialize_pem()).unwrap();
    let tls =
        ["--port", "0", "--tls-port", "PORT", "--tls-cert-file", &cert, "--tls-key-file", &key];
    let arguments = [&tls[..], &["--bind", "127.0.0.1", "--tls-auth-clients", "no"]].concat();
    let broker = Broker::start("redis-server".into(), &arguments).await;
    let options =
        ["--http", "127.0.0.1:0", "--backplane", &format!("rediss://localhost:{}", broker.port)];
    let chat =
        Chat::spawn_by(&["env".to_owned(), format!("SSL_CERT_FILE={cert}")], &place, &options);
    chat.logs("CA:FALSE", Mark::default()).await;
}

/// Goal: three processes that have only a broker in common form a cluster. If each may go on alone, they serve
/// and lose no message while the broker is away. They notice if a node is killed.
async fn serves_a_cluster(mut broker: Broker, url: &str) {
    let place = Place::new("backplane");
    let started = Stamp::now();
    let options = ["--http", "127.0.0.1:0", "--backplane", url];
    let going_on = ["env".to_owned(), "EXOSPHERE_ALLOW_SPLIT_BRAIN=true".to_owned()];
    let mut chats = [(); 3].map(|()| Chat::spawn_by(&going_on, &place, &options));
    join_all(chats.iter_mut().map(Chat::listening)).await;
    for chat in &chats {
        let joined = chat.sees(3, Mark::default()).await.since(started);
        assert!(joined <= limit(JOIN), "{joined:?}");
        assert!(chat.node().starts_with("[fd00::"), "{}", chat.node());
        assert_eq!(udp_sockets(chat.pid()), 0);
        assert!(!chat.since(Mark::default()).iter().any(|line| line.contains("p4ss")));
    }
    let mut readers =
        [Client::new(chats[1].http(), PATH).await, Client::new(chats[2].http(), PATH).await];
    let mut sequences = [Sequence::default(), Sequence::default()];
    let publisher = Publisher::start(chats[0].http(), PATH, Duration::from_millis(4)).await;
    for _ in 0..rounds(1) {
        for (reader, sequence) in readers.iter_mut().zip(&mut sequences) {
            // Catch up with the publisher, because a client that keeps falling behind is cut off.
            receive(reader, sequence, publisher.published() + 50).await;
        }
        let marks: Vec<_> = chats.iter().map(Chat::mark).collect();
        broker.kill().await;
        let killed = now();
        for (chat, &mark) in chats.iter().zip(&marks) {
            chat.logs("backplane lost", mark).await;
            chat.sees(1, mark).await;
        }
        if rounds(1) > 1 {
            tokio::time::sleep(OUTAGE.saturating_sub(killed.elapsed())).await;
        }
        let marks: Vec<_> = chats.iter().map(Chat::mark).collect();
        let back = Stamp::now();
        broker.restart().await;
        for (chat, &mark) in chats.iter().zip(&marks) {
            let joined = chat.sees(3, mark).await.since(back);
            println!("three nodes again after {joined:?}");
            assert!(joined <= limit(JOIN), "{joined:?}");
        }
    }
    let published = publisher.stop().await;
    for (reader, sequence) in readers.iter_mut().zip(&mut sequences) {
        receive(reader, sequence, published).await;
        println!("{published} published, {} received", sequence.len());
        assert_eq!(sequence.duplicates(), 0);
    }
    let marks: Vec<_> = chats.iter().map(Chat::mark).collect();
    let killed = chats[2].kill().await;
    for (chat, mark) in chats[..2].iter().zip(marks) {
        let missed = chat.sees(2, mark).await.since(killed);
        assert!(missed <= limit(DEATH), "{missed:?}");
    }
}

/// Receives until there are `count` numbers.
async fn receive(client: &mut Client, sequence: &mut Sequence, count: u64) {
    while sequence.len() < count {
        match client.next().await {
            Received::Text(text) => sequence.take(text.parse().unwrap()),
            other => panic!("{other:?} after {sequence:?}"),
        }
    }
}

/// Returns how many UDP sockets a process has.
fn udp_sockets(pid: u32) -> usize {
    let open = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let open = open.filter_map(|it| std::fs::read_link(it.unwrap().path()).ok());
    let open: BTreeSet<_> = open.map(|link| link.to_string_lossy().into_owned()).collect();
    let tables =
        ["udp", "udp6"].map(|it| std::fs::read_to_string(format!("/proc/net/{it}")).unwrap());
    let sockets = tables.iter().flat_map(|table| table.lines().skip(1));
    let inodes = sockets.map(|line| line.split_whitespace().nth(9).unwrap());
    inodes.filter(|inode| open.contains(&format!("socket:[{inode}]"))).count()
}

/// A broker in memory, for the nodes of one process.
#[derive(Clone)]
struct Memory(broadcast::Sender<Datagram>);

impl Carrier for Memory {
    async fn carry(&self, line: &mut Datagrams) -> Result<(), Box<dyn Error + Send + Sync>> {
        let mut published = self.0.subscribe();
        loop {
            tokio::select! {
                datagram = line.next() => drop(self.0.send(datagram)?),
                datagram = published.recv() => {
                    let datagram = datagram?;
                    if line.channels().contains(&datagram.channel) {
                        line.receive(datagram.payload);
                    }
                }
            }
        }
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn an_application_can_supply_its_own_backplane() {
    let (place, memory) = (Place::new("carrier"), Memory(broadcast::Sender::new(1024)));
    let start = || {
        let backplane = Backplane::own(memory.clone());
        place.node().backplane(backplane).route("/chat/{room}", publish).start()
    };
    let (first, second) = (start().await.unwrap(), start().await.unwrap());
    sees(&first, 2).await;
    sees(&second, 2).await;
    let mut reader = Client::bare(serve(&second), PATH).await;
    // This message needs several datagrams.
    let long = "x".repeat(100_000);
    let mut writer = Client::bare(serve(&first), PATH).await;
    writer.send(&*long).await;
    assert_eq!(reader.text().await, long);
    second.shutdown().await;
    sees(&first, 1).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn an_unusable_backplane_is_reported_without_its_password() {
    let place = Place::new("unusable");
    let with = |url: &str| place.node().backplane(url);
    let local = "nats://127.0.0.1:1";
    let other = exosphere::Node::builder("chat").backplane("redis://me:p4ss@192.0.2.1");
    let cases: [(Builder, &str); 6] = [
        (with("mqtt://me:p4ss@127.0.0.1"), "unknown URL mqtt://127.0.0.1: expected nats://HOST"),
        (with("nats://me:p4ss@127.0.0.1:x"), "invalid URL nats://127.0.0.1:x"),
        (with("redis://"), "invalid URL redis://"),
        (with(local).bind(([127, 0, 0, 1], 0)), "remove `Builder::bind`"),
        (with(local).seed("127.0.0.1"), "remove `Builder::seed`"),
        (other.security(Security::auto()), "other machines can reach the broker"),
    ];
    for (builder, expected) in cases {
        let error = builder.start().await.unwrap_err();
        assert!(matches!(error, StartError::Backplane(_)), "{error:?}");
        let mut said = error.to_string();
        let mut source = error.source();
        while let Some(error) = source {
            said = format!("{said}: {error}");
            source = error.source();
        }
        assert!(said.contains(expected) && !said.contains("p4ss"), "{said}");
    }
}

/// Goal: a node starts although its broker is down, logs that once, and joins when the broker is up.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_starts_without_its_broker_and_joins_later() {
    require_program("redis-server");
    let arguments = ["--port", "PORT", "--bind", "127.0.0.1", "--save", ""];
    let mut broker = Broker::start("redis-server".into(), &arguments).await;
    broker.kill().await;
    let url = format!("redis://127.0.0.1:{}", broker.port);
    // Nodes need no configured secret if they and the broker are all on one machine.
    let place = Place::new("later");
    let options = ["--http", "127.0.0.1:0", "--backplane", &url];
    let chats = [Chat::start(&place, &options).await, Chat::start(&place, &options).await];
    for chat in &chats {
        chat.logs("backplane unavailable", Mark::default()).await;
    }
    broker.restart().await;
    for chat in &chats {
        chat.sees(2, Mark::default()).await;
        let mut warnings = chat.since(Mark::default());
        warnings.retain(|line| !line.ends_with(" died") && !line.contains("kind=\"alone\"")); // Other tests can stall a peer.
        let warnings = warnings.iter().filter(|line| line.contains(" WARN ")).count();
        assert!(warnings <= 1, "only a broker that is over 10 s late gives a warning");
    }
}
