//! Rights that change while a client is connected, and what clients and handlers are told of their channels.
//! `tests/whole/channels.rs` has the same under faults.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use exosphere::{
    Access, Builder, Close, CloseCode, Handler, HandlerError, Message, Node, Principal, Refusal,
    Session,
    client::{Client, Event, PushError, SubscribeError},
};

use crate::{
    application::channels::{connect, next, say},
    support::{Place, Relay, TIMEOUT, serve, until, within},
};

/// The projects of each user who is signed in. A guest has the further word `guest`.
#[derive(Clone, Default)]
pub(crate) struct Database {
    users: Arc<Mutex<HashMap<String, String>>>,
    /// How often the guard was asked.
    pub(crate) guarded: Arc<AtomicUsize>,
    /// What the handler of the projects has heard.
    heard: Arc<Mutex<Vec<String>>>,
}

impl Database {
    pub(crate) fn set(&self, user: &str, projects: &str) {
        self.users.lock().unwrap().insert(user.to_owned(), projects.to_owned());
    }

    fn hear(&self, what: &str, session: &Session) {
        self.heard.lock().unwrap().push(format!("{what} {}", session.path()));
    }

    pub(crate) async fn hears(&self, expected: &[&str]) {
        until("the handler has heard", || self.heard.lock().unwrap().len() >= expected.len()).await;
        assert_eq!(std::mem::take(&mut *self.heard.lock().unwrap()), expected);
    }
}

impl Handler for Database {
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        match message.as_text().unwrap() {
            "fail" => Err(HandlerError::from(std::io::Error::other("the database is away")).into()),
            "leave" => Ok(session.leave(session.path()).await?),
            text => {
                self.hear(text, session);
                Ok(session.topic().publish(text).await.map(drop)?)
            }
        }
    }

    async fn subscribed(&self, session: &Session) {
        self.hear("subscribed", session);
    }

    async fn unsubscribed(&self, session: &Session) {
        self.hear("unsubscribed", session);
    }
}

/// The guard of the manual, which reads the claims that `authenticate` has taken from the database.
pub(crate) fn site(place: &Place, database: &Database) -> Builder {
    let Database { users, guarded, .. } = database.clone();
    let builder = place.node().authenticate(move |request: http::request::Parts| {
        let name = request.headers["user"].to_str().unwrap();
        let user = |projects| Principal::new(name).unwrap().with_claims(projects).unwrap();
        std::future::ready(Ok(users.lock().unwrap().get(name).map(user)))
    });
    let members_only = move |access: Access| {
        guarded.fetch_add(1, Ordering::SeqCst);
        async move {
            let projects: String = access.claims()?;
            if !projects.split(' ').any(|id| access.param("id") == Some(id)) {
                return Err(Refusal::new("members only"));
            }
            if access.is_write() && projects.contains("guest") {
                return Err(Refusal::new("guests may only read"));
            }
            Ok(())
        }
    };
    let builder = builder.route("/live", database.clone()).route("/project/{id}", database.clone());
    builder.authorize("/project/{id}", members_only)
}

async fn start(place: &Place, projects_of_bob: &str) -> (Database, Node, SocketAddr) {
    let database = Database::default();
    database.set("bob", projects_of_bob);
    let node = site(place, &database).start().await.unwrap();
    let addr = serve(&node);
    (database, node, addr)
}

async fn refusal(client: &Client, name: &str) -> String {
    match client.subscribe(name).await {
        Err(SubscribeError::Refused { reason }) => reason,
        Err(SubscribeError::Denied(why)) if !why.is_temporary() => why.reason().to_owned(),
        other => panic!("{name}: {other:?}"),
    }
}

pub(crate) async fn reconnect(client: &mut Client, relay: &Relay, addr: SocketAddr) {
    relay.cut();
    relay.switch(addr.port());
    let resumed = async { while !matches!(client.next().await.unwrap(), Event::Resumed { .. }) {} };
    within(TIMEOUT, "the client is back", resumed).await;
}

pub(crate) async fn failure(client: &mut Client) -> String {
    loop {
        let event = within(TIMEOUT, "a failure", client.next()).await.unwrap();
        if let Event::PushFailed { topic, message, reason, .. } = event {
            return format!("{topic} {}: {reason}", message.unwrap().as_text().unwrap());
        }
    }
}

#[tokio::test]
async fn the_latest_answer_of_authenticate_counts_on_an_open_connection() {
    for polls in [false, true] {
        let place = Place::new("latest-claims");
        let (database, node, addr) = start(&place, "7 8").await;
        let mut bob = connect(addr, "bob", polls).await;
        bob.subscribe("/project/7").await.unwrap();
        database.set("bob", "8");
        let (name, close) =
            (Principal::new("bob").unwrap(), Close::new(CloseCode::Forbidden, "out"));
        node.topic("/project/7").unwrap().remove_person(&name, close).await.unwrap();
        assert!(next(&mut bob).await.starts_with("/project/7 ended"));
        assert_eq!(refusal(&bob, "/project/7").await, "members only");

        database.set("bob", "8 9");
        let added = bob.subscribe("/project/9").await.unwrap();
        database.set("bob", "8 9 guest");
        match added.push("no").await {
            Ok(_) => assert_eq!(failure(&mut bob).await, "/project/9 no: guests may only read"),
            Err(refused) => assert!(matches!(refused, PushError::Refused { .. }), "{refused}"),
        }
        assert!(!database.heard.lock().unwrap().iter().any(|heard| heard.starts_with("no")));
    }
}

#[tokio::test]
async fn a_user_who_has_signed_out_opens_no_further_channel() {
    let place = Place::new("signed-out");
    let (database, node, addr) = start(&place, "7").await;
    let bob = connect(addr, "bob", false).await;
    database.users.lock().unwrap().clear();
    refusal(&bob, "/project/7").await;
    assert_eq!(node.topic("/project/7").unwrap().members(), []);
}

#[tokio::test]
async fn what_the_application_has_joined_is_no_channel() {
    let place = Place::new("joined");
    let (_, node, addr) = start(&place, "").await;
    let relay = Relay::to(addr.port()).await;
    let mut bob = connect(([127, 0, 0, 1], relay.port).into(), "bob", false).await;
    bob.subscribe("@me").await.unwrap();
    let session = node.cluster().session(bob.session()).unwrap();
    session.join("/live").await.unwrap();
    session.join("/project/7").await.unwrap();
    for name in ["/live", "/project/7"] {
        refusal(&bob, name).await;
    }
    reconnect(&mut bob, &relay, addr).await;
    for name in ["/live", "/project/7"] {
        say(&node, name, "heard").await;
        assert_eq!(next(&mut bob).await, format!("{name} heard"));
    }
}

#[tokio::test]
async fn each_end_of_a_channel_is_told_to_its_client_and_its_handler() {
    let place = Place::new("channel-ends");
    let (database, node, addr) = start(&place, "1 2 3 4 5").await;
    let relay = Relay::to(addr.port()).await;
    let mut bob = connect(([127, 0, 0, 1], relay.port).into(), "bob", false).await;
    for id in 1..=5 {
        let name = format!("/project/{id}");
        let (channel, topic) = (bob.subscribe(&name).await.unwrap(), node.topic(&name).unwrap());
        database.hears(&[&format!("subscribed {name}")]).await;
        match id {
            1 => drop(channel.push("leave").await.unwrap()),
            2 => topic.close().await.unwrap(),
            3 => topic.remove(bob.session()).await.unwrap(),
            4 => channel.unsubscribe(),
            _ => break,
        }
        if id < 4 {
            assert!(next(&mut bob).await.starts_with(&format!("{name} ended: ")));
        }
        database.hears(&[&format!("unsubscribed {name}")]).await;
    }
    reconnect(&mut bob, &relay, addr).await;
    bob.close().await;
    database.hears(&["unsubscribed /project/5"]).await;
}

#[tokio::test]
async fn a_handler_that_fails_is_reported_with_its_push_and_logged_with_its_route() {
    let log = crate::support::Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let place = Place::new("push-failed");
    let (_, _node, addr) = start(&place, "7").await;
    let mut bob = connect(addr, "bob", false).await;
    bob.subscribe("/project/7").await.unwrap().push("fail").await.unwrap();
    assert!(failure(&mut bob).await.starts_with("/project/7 fail: "));
    assert!(log.line_with("handler failed").contains(r#"route="/project/{id}""#));
    bob.push("fail").await.unwrap();
    assert!(failure(&mut bob).await.starts_with("/live fail: "));
}

#[tokio::test]
async fn the_moves_of_a_cursor_share_one_answer_of_the_gate() {
    for polls in [false, true] {
        let place = Place::new("cursor");
        let (database, _node, addr) = start(&place, "7").await;
        let bob = connect(addr, "bob", polls).await;
        let channel = bob.subscribe("/project/7").await.unwrap();
        database.hears(&["subscribed /project/7"]).await;
        let (began, before) = (crate::support::now(), database.guarded.load(Ordering::SeqCst));
        for _ in 0..120 {
            channel.push_fleeting("moved").unwrap();
            database.hears(&["moved /project/7"]).await;
        }
        // An answer holds for 5 s.
        let allowed = 1 + usize::try_from((crate::support::now() - began).as_secs() / 5).unwrap();
        let asked = database.guarded.load(Ordering::SeqCst) - before;
        println!("120 moves have asked the guard {asked} times");
        assert!(asked <= allowed, "asked {asked} times");
    }
}
