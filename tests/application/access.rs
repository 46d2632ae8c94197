//! Guards and claims, and how an application takes access away. `tests/external/gate.rs` crosses all guards with all
//! transports.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use exosphere::{
    Access, Builder, Close, CloseCode, CloseReason, Handler, Message, Node, Principal, Refusal,
    Session, StartError,
};
use http::{Response, request::Parts};

use crate::support::{Client, Place, Received, Stream, meet, post, publish, serve, spawn, until};

/// Trusts `?user=NAME` and `?role=ROLE`. The role is the user's claims.
pub(crate) async fn sign_in(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    let query = request.uri.query().unwrap_or_default();
    let value = |name| query.split('&').find_map(|pair| pair.strip_prefix(name));
    let user = value("user=").map(|name| Principal::new(name).unwrap());
    Ok(user.map(|user| user.with_claims(value("role=").unwrap_or("member")).unwrap()))
}

async fn guests_only_read(access: Access) -> Result<(), Refusal> {
    let role: String = access.claims()?;
    match access.is_write() && role == "guest" {
        true => Err(Refusal::new(format!("guests of {} only read", access.param("name").unwrap()))),
        false => Ok(()),
    }
}

fn rooms(place: &Place) -> Builder {
    place.node().authenticate(sign_in).route("/room/{name}", publish)
}

async fn pair(plan: impl Fn() -> Builder) -> ([Node; 2], [SocketAddr; 2]) {
    let nodes = [plan().start().await.unwrap(), plan().start().await.unwrap()];
    meet(nodes.each_ref()).await;
    let addresses = nodes.each_ref().map(serve);
    (nodes, addresses)
}

#[tokio::test]
async fn a_client_that_may_only_read_stays_connected_and_is_not_heard() {
    let place = Place::new("read-only");
    let node = rooms(&place).authorize("/room/{name}", guests_only_read).start().await.unwrap();
    let http = serve(&node);
    let anonymous = post(http, "/room/a", b"anonymous").await;
    assert_eq!((anonymous.status, anonymous.header("retry-after")), (403, None));
    let posted = post(http, "/room/a?user=gil&role=guest", b"posted").await;
    assert_eq!((posted.status, posted.body.trim()), (403, "guests of a only read"));

    let mut guest = Client::bare(http, "/room/a?user=gil&role=guest").await;
    let mut script = Client::bare(http, "/room/a?user=gil&role=guest&X-Exosphere-Postman=1").await;
    guest.send("sent").await;
    script.send(r#"{"id":"key","message":"pushed"}"#).await;
    while script.text().await != r#"{"refused":"key","error":"guests of a only read"}"# {}
    let refused = || {
        node.report()
            .refusals
            .iter()
            .filter(|it| it.cause == "read_only")
            .map(|it| it.total)
            .sum::<u64>()
    };
    until("both messages are refused", || refused() == 2).await;

    assert_eq!(post(http, "/room/a?user=ana", b"for all").await.status, 200);
    assert_eq!(guest.text().await, "for all");
}

#[tokio::test]
async fn a_guard_that_panics_or_hangs_refuses_for_now_and_other_clients_go_on() {
    let place = Place::new("broken-guard");
    let asked = Arc::new(AtomicUsize::new(0));
    let hanging = Arc::clone(&asked);
    let guard = move |access: Access| {
        let hanging = Arc::clone(&hanging);
        async move {
            assert!(access.param("name") != Some("panics"), "the database is gone");
            if access.param("name") == Some("hangs") {
                hanging.fetch_add(1, Ordering::SeqCst);
                std::future::pending::<()>().await;
            }
            Ok(())
        }
    };
    let node = rooms(&place).authorize("/room/{name}", guard).start().await.unwrap();
    let http = serve(&node);
    let waiting = spawn(async move { post(http, "/room/hangs", b"text").await });
    until("the guard hangs", || asked.load(Ordering::SeqCst) == 1).await;
    let panicked = post(http, "/room/panics", b"text").await;
    let mut other = Client::bare(http, "/room/a").await;
    other.send("goes on").await;
    assert_eq!(other.text().await, "goes on");
    for refused in [panicked, waiting.await.unwrap()] {
        assert_eq!((refused.status, refused.header("retry-after")), (503, Some("5")));
        assert!(!refused.body.contains("database"), "{}", refused.body);
    }
    let recent = node.report().recent_refusals;
    assert!(recent.iter().all(|it| it.cause == "guard_failed"), "{recent:?}");
}

#[tokio::test]
async fn a_pattern_that_would_guard_nothing_is_an_error() {
    let place = Place::new("invalid-guard");
    let started = rooms(&place).authorize("/room/*/a", guests_only_read).start().await;
    assert!(matches!(started, Err(StartError::InvalidGuard { .. })), "{started:?}");
}

/// Announces who comes and goes, and counts who is there.
struct Announcing(Arc<AtomicUsize>);

impl Handler for Announcing {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        self.0.fetch_add(1, Ordering::SeqCst);
        session.set_attribute("name", "somebody").await?;
        session.join(session.path()).await?;
        Ok(session.topic().publish("came").await.map(drop)?)
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        Ok(session.topic().publish(message).await.map(drop)?)
    }

    async fn disconnect(&self, session: &Session, _: CloseReason) {
        session.broadcast("went").await.unwrap();
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn nobody_hears_that_a_post_without_a_session_has_passed_ready() {
    let place = Place::new("trial");
    let present = Arc::new(AtomicUsize::new(0));
    let node = place.node().route("/room", Announcing(Arc::clone(&present))).start().await.unwrap();
    let http = serve(&node);
    let mut reader = Client::bare(http, "/room").await;
    assert_eq!(reader.text().await, "came");
    assert_eq!(post(http, "/room", b"first").await.status, 200);
    until("`disconnect` has followed `ready`", || present.load(Ordering::SeqCst) == 1).await;
    reader.send("second").await;
    assert_eq!([reader.text().await, reader.text().await], ["first", "second"]);
    assert_eq!(node.topic("/room").unwrap().members().len(), 1);
}

#[cfg(feature = "control")]
#[tokio::test]
async fn handlers_read_claims_on_any_node_and_operators_do_not() {
    let place = Place::new("claims");
    let ([first, second], [http, _]) = pair(|| rooms(&place)).await;
    let events =
        Stream::open(http, "/room/a?user=ana&role=editor&X-Atmosphere-Transport=sse", &[]).await;
    let id = events.id().parse().unwrap();
    until("the other node knows the session", || second.cluster().session(id).is_some()).await;
    let session = second.cluster().session(id).unwrap();
    assert_eq!(session.claims::<String>().unwrap().as_deref(), Some("editor"));
    let other_type = session.claims::<u32>().unwrap_err();
    let principal = session.principal();
    let details = crate::support::Tower::of(first).get(&format!("/api/v1/sessions/{id}")).await;
    let shown = format!("{other_type} {principal:?} {details}");
    assert!(!shown.replace("role=editor", "").contains("editor"), "{shown}");

    let again = format!(
        "/room/a?user=ana&role=guest&X-Atmosphere-Transport=sse&X-Atmosphere-tracking-id={id}"
    );
    assert_eq!(Stream::open(http, &again, &[]).await.id(), id.to_string());
    until("the claims are renewed", || {
        session.claims::<String>().unwrap().as_deref() == Some("guest")
    })
    .await;
}

async fn echo(socket: exosphere::WebSocket, message: Message) -> Result<(), Close> {
    Ok(socket.send(message).await?)
}

#[tokio::test]
async fn a_person_is_removed_from_a_topic_on_all_nodes_and_is_told_why() {
    let place = Place::new("remove-person");
    let ([node, _other], [here, there]) = pair(|| rooms(&place)).await;
    let bob = [
        Client::bare(here, "/room/a?user=bob").await,
        Client::bare(there, "/room/a?user=bob").await,
    ];
    let mut elsewhere = Client::bare(there, "/room/b?user=bob").await;
    let mut ana = Client::bare(there, "/room/a?user=ana").await;
    let [a, b] = ["/room/a", "/room/b"].map(|name| node.topic(name).unwrap());
    until("the node knows the sessions", || a.members().len() == 3 && b.members().len() == 1).await;
    a.add(b.members()[0]).await.unwrap();

    let close = Close::new(CloseCode::Forbidden, "you were removed");
    a.remove_person(&Principal::new("bob").unwrap(), close).await.unwrap();
    a.publish("without bob").await.unwrap();
    b.publish("goes on").await.unwrap();
    for mut client in bob {
        assert_eq!(client.next().await, Received::Closed(4403, "you were removed".into()));
    }
    assert_eq!(ana.text().await, "without bob");
    assert_eq!(elsewhere.text().await, "goes on");
}

#[tokio::test]
async fn all_sessions_and_sockets_of_a_person_end_on_all_nodes() {
    let place = Place::new("close-sessions");
    let ([node, _other], [here, there]) = pair(|| rooms(&place).websocket("/bare", echo)).await;
    let mut bob = Vec::new();
    for (http, path) in [(here, "/room/a"), (there, "/room/b"), (here, "/bare"), (there, "/bare")] {
        let mut client = Client::bare(http, &format!("{path}?user=bob")).await;
        client.send("here").await;
        assert_eq!(client.text().await, "here");
        bob.push(client);
    }
    let mut ana = Client::bare(there, "/bare?user=ana").await;
    let close = Close::new(CloseCode::Policy, "signed out");
    node.cluster().close_sessions(&Principal::new("bob").unwrap(), close).await.unwrap();
    for mut client in bob {
        assert_eq!(client.next().await, Received::Closed(1008, "signed out".into()));
    }
    ana.send("still here").await;
    assert_eq!(ana.text().await, "still here");
}

#[tokio::test]
async fn a_client_gets_the_code_and_reason_with_which_another_node_closes_its_session() {
    let place = Place::new("close-elsewhere");
    let ([node, _other], [_, there]) = pair(|| rooms(&place)).await;
    let mut client = Client::new(there, "/room/a").await;
    let id = client.id.parse().unwrap();
    until("the node knows the session", || node.cluster().session(id).is_some()).await;
    node.cluster().session(id).unwrap().close(Close::new(CloseCode::Forbidden, "banned"));
    assert_eq!(client.next().await, Received::Closed(4403, "banned".into()));
}

#[cfg(feature = "control")]
#[tokio::test]
async fn operators_see_who_was_refused_and_why() {
    use crate::support::Tower;

    let place = Place::new("refusals");
    let plan = || rooms(&place).authorize("/room/{name}", guests_only_read);
    let (here, there) = (Tower::start(plan()).await, Tower::start(plan()).await);
    meet([&here.node, &there.node]).await;
    assert_eq!(post(there.http, "/room/a?user=gil&role=guest", b"text").await.status, 403);

    let metrics = there.ask(Some(exosphere::Role::Read), "GET", "/metrics", None).await.body;
    let counted = metrics.lines().find(|line| line.starts_with("exosphere_clients_refused_total{"));
    let counted = counted.unwrap_or_else(|| panic!("{metrics}"));
    assert!(counted.contains(r#"route="/room/{name}""#) && counted.ends_with(" 1"), "{counted}");
    let absent = here.get("/api/v1/explain/presence?person=gil").await["sentence"].to_string();
    assert!(absent.contains("refused at /room/a (guard): guests of a only read"), "{absent}");

    let events =
        Stream::open(here.http, "/room/a?user=gil&role=guest&X-Atmosphere-Transport=sse", &[])
            .await;
    let message = here.node.topic("/room/a").unwrap().publish("text").await.unwrap().id();
    let explained =
        here.get(&format!("/api/v1/explain?message={message}&session={}", events.id())).await;
    let steps = explained["steps"].as_array().unwrap();
    assert!(steps.iter().any(|step| step["what"] == "refused"), "{explained}");
}
