//! Long polls of a client that goes from node to node.

use std::{net::SocketAddr, time::Duration};

use crate::support::{
    self, Place, Stream, TIMEOUT, publish, request, rounds, serve, spawn, within,
};
use exosphere::Node;

/// Three nodes that see each other.
async fn three(name: &str) -> (Place, [Node; 3], [SocketAddr; 3]) {
    let place = Place::new(name);
    let start = || async { place.node().route("/chat/{room}", publish).start().await.unwrap() };
    let nodes = [start().await, start().await, start().await];
    support::meet(nodes.each_ref()).await;
    let http = nodes.each_ref().map(serve);
    (place, nodes, http)
}

/// The version that atmosphere.js sends up to 4.x, and the one that it sends from 5.0 on.
const VERSIONS: [&str; 2] = ["3.1.3-javascript", "5.0.7"];

/// Returns the request target of a stock client that polls.
fn target(version: &str, room: &str, session: &str) -> String {
    format!(
        "/chat/{room}?X-Atmosphere-tracking-id={session}&X-Atmosphere-Framework={version}\
         &X-Atmosphere-Transport=long-polling&X-Atmosphere-TrackMessageSize=true&X-atmo-protocol=true"
    )
}

#[tokio::test]
async fn a_stock_client_whose_session_is_gone_gets_one_new_session_and_keeps_it() {
    const GONE: &str = "2c1f0000-1234-4abc-8def-0123456789ab";
    let (_place, nodes, http) = three("polls-successor").await;
    let topics = nodes.each_ref().map(|node| node.topic("/chat/a").unwrap());
    let target = target(VERSIONS[0], "a", GONE);
    let mut sessions = Vec::new();
    for _ in 0..2 {
        let session = Stream::open(http[0], &target, &["Connection: close"]).await.id();
        let has = |count| topics.iter().all(|topic| topic.members().len() == count);
        support::until("the client has joined", || has(1)).await;
        topics[0].publish("between two polls").await.unwrap();
        let mut next = Stream::open(http[1], &target, &["Connection: close"]).await;
        assert_eq!(next.id(), session);
        assert_eq!(next.framed().await.unwrap(), "between two polls");
        let close = format!("/chat/a?X-Atmosphere-Transport=close&X-Atmosphere-tracking-id={GONE}");
        assert_eq!(support::get(http[1], &close).await.status, 200);
        support::until("the session is over", || has(0)).await;
        sessions.push(session);
    }
    assert!(sessions[0] != sessions[1] && !sessions.contains(&GONE.to_owned()));
}

/// Polls one node after the other until `last` has come. Returns all the numbers that came.
async fn follow(
    version: &str,
    http: [SocketAddr; 3],
    room: &str,
    session: &str,
    last: u64,
) -> Vec<u64> {
    let (mut heard, mut at) = (Vec::new(), 0);
    while heard.last() != Some(&last) {
        at += 1;
        let target = target(version, room, session);
        let mut answer = Stream::open(http[at % http.len()], &target, &["Connection: close"]).await;
        assert_eq!((answer.status, &*answer.id()), (200, session), "the session goes on");
        while let Some(text) = answer.framed().await {
            heard.extend(text.parse::<u64>());
        }
    }
    heard
}

/// Goal: a client that polls each node in turn while messages come gets each of them once and in order. This
/// holds whether or not it sends its position, which stock clients do not.
///
/// Method: the client polls faster than the nodes learn of each other's changes. `version` is that of a stock
/// client. Its last response comes again unless the node that gave it answers the next one within a second.
async fn polls_in_turn(name: &str, version: Option<&str>) {
    const COUNT: u64 = 300;
    let (_place, nodes, http) = three(name).await;
    let mut wrong = Vec::new();
    for round in 0..rounds(20) {
        let room = format!("{round}");
        let begin = target(version.unwrap_or(VERSIONS[0]), &room, "0");
        let begun = Stream::open(http[0], &begin, &["Connection: close"]).await;
        let session = begun.id();
        drop(begun);
        let topics = nodes.each_ref().map(|node| node.topic(&format!("/chat/{room}")).unwrap());
        support::until("the client has joined", || {
            topics.iter().all(|topic| topic.members().len() == 1)
        })
        .await;
        let topic = topics[round % 3].clone();
        let publisher = spawn(async move {
            let mut tick = tokio::time::interval(Duration::from_millis(1));
            for n in 1..=COUNT {
                tick.tick().await;
                topic.publish(n.to_string()).await.unwrap();
            }
        });
        let heard = async {
            match version {
                Some(version) => follow(version, http, &room, &session, COUNT).await,
                None => follow_by_tag(http, &room, &session, COUNT).await,
            }
        };
        let heard = within(TIMEOUT, "all", heard).await;
        publisher.await.unwrap();
        if !(1..=COUNT).eq(heard.iter().copied()) {
            let odd = heard.windows(2).filter(|two| two[1] != two[0] + 1).collect::<Vec<_>>();
            wrong.push(format!("round {round}: {odd:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Polls one node after the other with the ETag of the previous response, as `curl` can,
/// until `last` has come.
async fn follow_by_tag(http: [SocketAddr; 3], room: &str, session: &str, last: u64) -> Vec<u64> {
    let (mut heard, mut at, mut tag) = (Vec::new(), 0, None::<String>);
    while heard.last() != Some(&last) {
        at += 1;
        let target = format!(
            "/chat/{room}?X-Atmosphere-Transport=long-polling&X-Atmosphere-TrackMessageSize=true\
             &X-Atmosphere-tracking-id={session}"
        );
        let tagged = tag.map(|tag| format!("If-None-Match: {tag}"));
        let headers: Vec<&str> = tagged.as_deref().into_iter().collect();
        let answer = request(http[at % http.len()], "GET", &target, &headers, b"").await;
        assert!(matches!(answer.status, 200 | 204), "{} {}", answer.status, answer.body);
        tag = answer.header("etag").map(str::to_owned);
        let mut rest = &*answer.body;
        while let Some((length, text)) = rest.split_once('|') {
            let (number, behind) = text.split_at(length.parse().unwrap());
            heard.push(number.parse().unwrap());
            rest = behind;
        }
    }
    heard
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn a_stock_client_that_polls_nodes_in_turn_gets_every_message_once_in_time() {
    polls_in_turn("in-turn", Some(VERSIONS[0])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn a_stock_client_of_version_5_that_polls_nodes_in_turn_gets_every_message_once_in_time() {
    polls_in_turn("five-in-turn", Some(VERSIONS[1])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn a_client_that_polls_nodes_in_turn_with_an_etag_gets_every_message_once() {
    polls_in_turn("tags-in-turn", None).await;
}

/// Goal: a client that polls another node each time gets its backlog in a few responses. If each response had
/// one message only, a client behind a balancer would fall behind in a busy room.
#[tokio::test]
async fn a_poll_to_another_node_returns_the_whole_backlog() {
    const COUNT: u64 = 100;
    let (_place, nodes, http) = three("moved-polls").await;
    for version in VERSIONS {
        let room = version.replace('.', "-");
        let target = |session: &str| target(version, &room, session);
        let mut begun = Stream::open(http[0], &target("0"), &["Connection: close"]).await;
        let session = begun.id();
        while begun.framed().await.is_some() {}
        support::agree_on_owner(&nodes, &session).await;
        let topic = nodes[1].topic(&format!("/chat/{room}")).unwrap();
        support::until("the client has joined", || topic.members().len() == 1).await;
        for n in 1..=COUNT {
            topic.publish(n.to_string()).await.unwrap();
        }
        let (mut heard, mut answers) = (Vec::new(), 0);
        while heard.last() != Some(&COUNT) {
            answers += 1;
            let http = http[answers % http.len()];
            let mut answer = Stream::open(http, &target(&session), &["Connection: close"]).await;
            while let Some(text) = answer.framed().await {
                heard.push(text.parse::<u64>().unwrap());
            }
        }
        assert!((1..=COUNT).eq(heard.iter().copied()), "{version}");
        // Some responses may have only one message: a node sends just one if it learns too late which node the
        // client polled last.
        assert!(answers < heard.len(), "{version}: {answers} answers");
    }
}
