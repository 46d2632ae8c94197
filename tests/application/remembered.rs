//! `Builder::remember_access`: which pushes skip the gate, and what ends that at once. `tests/whole/channels.rs` has
//! the same under faults.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use exosphere::{
    Close, CloseCode, Message, Node, Principal, Session,
    client::{Channel, Client},
    http::request::Parts,
};

use crate::{
    application::{
        channels::{connect, next},
        rights::{Database, failure, reconnect, site},
    },
    support::{Place, Relay, meet, serve, until},
};

const PROJECT: &str = "/project/7";
const HOUR: Duration = Duration::from_secs(3_600);

async fn start(place: &Place, database: &Database, time: Duration) -> (Node, SocketAddr) {
    database.set("bob", "7 8");
    let node = site(place, database).remember_access(time).start().await.unwrap();
    let addr = serve(&node);
    (node, addr)
}

/// Subscribes and pushes once, so that the node has something to remember.
async fn begin(client: &mut Client, database: &Database) -> Channel {
    let channel = client.subscribe(PROJECT).await.unwrap();
    database.hears(&["subscribed /project/7"]).await;
    push(client, &channel, database).await;
    channel
}

async fn push(client: &mut Client, channel: &Channel, database: &Database) {
    channel.push("hello").await.unwrap();
    database.hears(&["hello /project/7"]).await;
    assert_eq!(next(client).await, "/project/7 hello");
}

fn out() -> Close {
    Close::new(CloseCode::Forbidden, "out")
}

#[tokio::test]
async fn only_the_first_push_asks_the_guard_if_access_is_remembered() {
    for polls in [false, true] {
        for (time, expected) in [(HOUR, 0), (Duration::ZERO, 20)] {
            let (place, database) = (Place::new("remembered"), Database::default());
            let (_node, addr) = start(&place, &database, time).await;
            let mut bob = connect(addr, "bob", polls).await;
            let channel = begin(&mut bob, &database).await;
            let before = database.guarded.load(Ordering::SeqCst);
            for _ in 0..20 {
                push(&mut bob, &channel, &database).await;
            }
            assert_eq!(database.guarded.load(Ordering::SeqCst) - before, expected, "{polls}");
        }
    }
}

#[tokio::test]
async fn a_consent_is_for_one_channel() {
    let (place, database) = (Place::new("remembered-one"), Database::default());
    let (_node, addr) = start(&place, &database, HOUR).await;
    let mut bob = connect(addr, "bob", false).await;
    begin(&mut bob, &database).await;
    let other = bob.subscribe("/project/8").await.unwrap();
    database.set("bob", "7");
    other.push("no").await.unwrap();
    assert_eq!(failure(&mut bob).await, "/project/8 no: members only");
}

#[tokio::test]
async fn a_change_in_the_database_acts_when_the_time_is_up() {
    let (place, database) = (Place::new("remembered-time"), Database::default());
    let time = Duration::from_millis(200);
    let (_node, addr) = start(&place, &database, time).await;
    let mut bob = connect(addr, "bob", false).await;
    let channel = begin(&mut bob, &database).await;
    database.set("bob", "7 guest");
    tokio::time::sleep(time).await;
    channel.push("no").await.unwrap();
    assert_eq!(failure(&mut bob).await, "/project/7 no: guests may only read");
}

/// Method: the user is removed from another channel, so that this one stays open and only its consent ends.
#[tokio::test]
async fn a_removal_on_any_node_ends_a_consent() {
    let (place, database) = (Place::new("remembered-removal"), Database::default());
    let (here, addr) = start(&place, &database, HOUR).await;
    let (there, _) = start(&place, &database, HOUR).await;
    meet([&here, &there]).await;
    let mut bob = connect(addr, "bob", false).await;
    let channel = begin(&mut bob, &database).await;
    let _other = bob.subscribe("/project/8").await.unwrap();
    let other = there.topic("/project/8").unwrap();
    until("the other node knows the member", || other.members().len() == 1).await;

    database.set("bob", "7 guest");
    other.remove_person(&Principal::new("bob").unwrap(), out()).await.unwrap();
    assert!(next(&mut bob).await.starts_with("/project/8 ended"));
    channel.push("no").await.unwrap();
    assert_eq!(failure(&mut bob).await, "/project/7 no: guests may only read");
}

#[tokio::test]
async fn other_claims_end_a_consent() {
    let (place, database) = (Place::new("remembered-claims"), Database::default());
    let (_node, addr) = start(&place, &database, HOUR).await;
    let relay = Relay::to(addr.port()).await;
    let mut bob = connect(([127, 0, 0, 1], relay.port).into(), "bob", false).await;
    let channel = begin(&mut bob, &database).await;
    database.set("bob", "7 guest");
    reconnect(&mut bob, &relay, addr).await;
    channel.push("no").await.unwrap();
    assert_eq!(failure(&mut bob).await, "/project/7 no: guests may only read");
}

/// Method: only the answer for the channel expires, so the connection stays.
#[tokio::test]
async fn a_consent_ends_with_its_credential() {
    const VALID_FOR: Duration = Duration::from_millis(500);
    let asked = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&asked);
    let sign_in = move |request: Parts| {
        let mut user = Principal::new("bob").unwrap();
        if request.uri.path() == PROJECT {
            counted.fetch_add(1, Ordering::SeqCst);
            user = user.until(calendar() + VALID_FOR);
        }
        std::future::ready(Ok(Some(user)))
    };
    let echo = async |session: Session, message: Message| {
        Ok(session.topic().publish(message).await.map(drop)?)
    };
    let place = Place::new("remembered-expiry");
    let builder = place.node().authenticate(sign_in).authorize(PROJECT, async |_| Ok(()));
    let builder = builder.route("/live", echo).route(PROJECT, echo).remember_access(HOUR);
    let node = builder.start().await.unwrap();
    let mut bob = connect(serve(&node), "bob", false).await;
    let channel = bob.subscribe(PROJECT).await.unwrap();
    for _ in 0..2 {
        let before = asked.load(Ordering::SeqCst);
        channel.push("hello").await.unwrap();
        assert_eq!(next(&mut bob).await, "/project/7 hello");
        assert!(asked.load(Ordering::SeqCst) > before);
        tokio::time::sleep(VALID_FOR).await;
    }
}

#[expect(clippy::disallowed_methods, reason = "credentials expire by the real calendar")]
fn calendar() -> SystemTime {
    SystemTime::now()
}
