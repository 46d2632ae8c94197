//! The client in Rust finds a node among addresses that are silent, or that lead to another cluster.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use exosphere::client::{Client, Event};
use http::{Response, request::Parts};
use tokio::net::TcpListener;

use crate::support::{Place, Relay, Stream, TIMEOUT, begin, meet, publish, serve, within};

fn url(port: u16) -> String {
    format!("ws://127.0.0.1:{port}/chat")
}

#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn silent_addresses_do_not_delay_the_client_in_time() {
    let place = Place::new("silent-addresses");
    let node = place.node().route("/chat", publish).start().await.unwrap();
    let mut silent = Vec::new();
    for _ in 0..4 {
        silent.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let ports = silent.iter().map(|listener| listener.local_addr().unwrap().port());
    let urls: Vec<_> = ports.chain([serve(&node).port()]).map(url).collect();
    for builder in [Client::builder(&urls), Client::builder(&urls).long_polling_only()] {
        let _client =
            within(Duration::from_secs(5), "the client connects", builder.connect()).await.unwrap();
    }
}

#[tokio::test]
async fn a_client_does_not_join_another_cluster_at_a_learned_address() {
    let places = [Place::new("learned-own"), Place::new("learned-stranger")];
    let asked = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&asked);
    let stranger = places[1].node().route("/chat", publish).authenticate(move |_: Parts| {
        counted.fetch_add(1, Ordering::Relaxed);
        async { Ok::<_, Response<Bytes>>(None) }
    });
    let stranger = stranger.start().await.unwrap();
    let learned = Relay::to(serve(&stranger).port()).await;
    let own = || places[0].node().route("/chat", publish);
    let public_url = format!("http://127.0.0.1:{}", learned.port);
    let nodes =
        [own().start().await.unwrap(), own().public_url(&public_url).start().await.unwrap()];
    meet(nodes.each_ref()).await;
    // A client learns loopback URLs only if it has dialed its node's own port.
    let first = serve(&nodes[0]);
    let target = format!("/chat?X-Exosphere-Postman=1&X-Exosphere-Cluster={first}");
    let mut news = Stream::open(first, &target, &["Accept: text/event-stream"]).await;
    while !news.event().await.unwrap().data.contains(&public_url) {}
    drop(news);
    let mut client = Client::builder([url(first.port())]).connect().await.unwrap();
    let session = client.session();

    nodes[0].shutdown().await;
    let event = within(TIMEOUT, "the client notices", client.next()).await;
    assert!(matches!(event, Some(Event::Interrupted { .. })), "{event:?}");
    let pushed = begin(client.push("for my own cluster"));
    client.connected().await.unwrap_err();
    learned.switch(serve(&nodes[1]).port());
    within(TIMEOUT, "the push is stored", pushed).await.unwrap();
    assert_eq!((client.session(), client.node()), (session, nodes[1].id()));
    assert_eq!(asked.load(Ordering::Relaxed), 0);
}
