//! Real clients on each transport, against handlers that fall behind or panic. A client is slowed down and never cut off,
//! and it learns of each push that no handler gets. `tests/whole/absences.rs` has the same under faults.

use std::{
    collections::BTreeSet,
    future::ready,
    panic::resume_unwind,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    Access, Close, CloseCode, CloseReason, Detachment, Handler, Message, Node, Principal, Refusal,
    ServeError, Session, client::Client, sim::Cluster, socketio::SocketIo,
};
use futures_util::future::join_all;
use tokio::io::{copy_bidirectional, duplex};

use crate::{
    support::{self, Place, serve},
    transports::socketio::run,
};

/// Does what a message says, and sends it back.
#[derive(Clone, Default)]
struct Worker {
    guests: Arc<Mutex<BTreeSet<String>>>,
    begun: Arc<Mutex<Vec<String>>>,
}

fn fail() -> ! {
    resume_unwind(Box::new("a bug"))
}

impl Handler for Worker {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        if session.path().as_str() == "/unready" { fail() } else { Ok(()) }
    }

    async fn subscribed(&self, session: &Session) {
        if session.path().as_str() == "/room/broken" {
            fail();
        }
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let text = message.as_text().unwrap();
        self.begun.lock().unwrap().push(text.to_owned());
        if let Some(millis) = text.strip_prefix("sleep ") {
            tokio::time::sleep(Duration::from_millis(millis.parse().unwrap())).await;
        } else if text == "demote" {
            self.guests.lock().unwrap().insert(session.principal().unwrap().to_string());
        } else if text == "panic" {
            fail();
        } else if text == "close" {
            return Err(Close::new(CloseCode::Policy, "enough"));
        }
        Ok(session.send(message).await.map(drop)?)
    }
}

async fn start(place: &Place, worker: &Worker) -> Node {
    let guests = Arc::clone(&worker.guests);
    let second = Duration::from_secs(1);
    let mut builder = place
        .node()
        .socket_io(SocketIo::new().ping_interval(second).ping_timeout(3 * second))
        .remember_access(3_600 * second)
        .authenticate(move |request| {
            let mut parameters = request.uri.query().unwrap_or_default().split('&');
            let name = parameters.find_map(|pair| pair.strip_prefix("user=")).unwrap_or("anybody");
            let is_guest = guests.lock().unwrap().contains(name);
            ready(Ok(Some(Principal::new(name).unwrap().with_claims(&is_guest).unwrap())))
        })
        .authorize("/room/{name}", |access: Access| {
            let is_guest: Option<bool> = access.principal().unwrap().claims().unwrap();
            ready(if is_guest == Some(true) { Err(Refusal::new("no guests")) } else { Ok(()) })
        });
    for route in ["/live", "/unready", "/room/{name}"] {
        builder = builder.route(route, worker.clone());
    }
    builder.start().await.unwrap()
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_page_is_slowed_by_its_handler_and_told_of_each_dropped_push() {
    let place = Place::new("backlogs");
    let node = start(&place, &Worker::default()).await;
    let site = format!("http://{}", serve(&node));
    let play = async |transport| run(&["drivers/script/backlogs.mjs", &site, transport]).await;
    join_all(["websocket", "sse", "long-polling"].map(play)).await;
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_socket_io_client_that_is_ahead_of_its_handler_stays_connected() {
    let place = Place::new("backlog-io");
    let node = start(&place, &Worker::default()).await;
    let url = format!("http://{}/live", serve(&node));
    let play = async |transport| run(&["drivers/socketio/backlog.mjs", &url, transport]).await;
    join_all(["websocket", "polling"].map(play)).await;
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_page_that_polls_any_node_learns_why_its_session_has_ended_and_what_was_dropped() {
    let (place, worker) = (Place::new("ends"), Worker::default());
    let nodes = [start(&place, &worker).await, start(&place, &worker).await];
    support::meet(nodes.each_ref()).await;
    let [one, other] = nodes.each_ref().map(|node| format!("http://{}", serve(node)));
    let output =
        support::node_js(&["drivers/script/ends.mjs", &one, &other]).output().await.unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
    join_all(nodes.each_ref().map(Node::shutdown)).await;

    let seen: serde_json::Value = serde_json::from_str(said.lines().last().unwrap()).unwrap();
    let [acknowledged, told] = ["acknowledged", "told"].map(|name| seen[name].as_array().unwrap());
    let begun = worker.begun.lock().unwrap();
    for push in acknowledged {
        let runs = begun.iter().filter(|text| push == *text).count();
        let reports = told.iter().filter(|text| push == *text).count();
        assert_eq!(runs + reports, 1, "{push} has {runs} runs and {reports} reports");
    }
}

#[tokio::test]
async fn the_last_node_reports_the_pushes_that_it_leaves_unhandled() {
    let (place, worker) = (Place::new("stranded"), Worker::default());
    let node = start(&place, &worker).await;
    let url = format!("ws://{}/live", serve(&node));
    let client = Client::builder([url]).connect().await.unwrap();
    for text in ["sleep 600000", "one", "two"] {
        client.push(text).await.unwrap();
    }
    node.shutdown().await;
    let ended = node.ended().await;
    assert!(matches!(ended, Err(ServeError::NotHandedOver { messages: 3, .. })), "{ended:?}");
}

#[tokio::test]
async fn a_client_that_closes_its_session_between_two_polls_does_not_count_as_lost() {
    let place = Place::new("leaver");
    let node = start(&place, &Worker::default()).await;
    node.count_statistics(true);
    let (http, path) = (serve(&node), "/live?X-Exosphere-Postman=1&X-Atmosphere-Transport");
    let hello = support::get(http, &format!("{path}=long-polling")).await;
    let session = hello.header("x-atmosphere-tracking-id").unwrap();
    support::post(http, &format!("{path}=close&X-Atmosphere-tracking-id={session}"), b"").await;
    let ends = || node.statistics().map(|counted| (counted.clean(), counted.dirty())).unwrap();
    support::until("the connection has ended", || ends() != (0, 0)).await;
    assert_eq!(ends(), (1, 0));
    node.shutdown().await;
}

/// Records how connections and sessions end.
#[derive(Clone, Default)]
struct Ends {
    detached: Arc<Mutex<Vec<Detachment>>>,
    closed: Arc<Mutex<Vec<CloseReason>>>,
}

impl Handler for Ends {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }

    async fn detached(&self, _: &Session, why: Detachment) {
        self.detached.lock().unwrap().push(why);
    }

    async fn disconnect(&self, _: &Session, why: CloseReason) {
        self.closed.lock().unwrap().push(why);
    }
}

#[test]
fn a_client_that_closes_its_session_during_a_poll_does_not_count_as_lost() {
    let ends = Ends::default();
    let handler = ends.clone();
    let builder = Cluster::builder(1).nodes(1).route("/live", move || handler.clone());
    let cluster = builder.start().unwrap();
    let entrance = cluster.entrance();
    let builder = Client::builder(["ws://127.0.0.1:1/live"]).dial_with(move |_| {
        let (dialed, mut near) = duplex(64 << 10);
        let (mut far, served) = duplex(64 << 10);
        assert!(entrance.accept(0, served));
        support::spawn(async move {
            // As with TCP, a new connection takes longer than the end of an open one.
            tokio::time::sleep(Duration::from_millis(50)).await;
            let _ = copy_bidirectional(&mut near, &mut far).await;
        });
        Ok(dialed)
    });
    let client = cluster.run(builder.long_polling_only()).unwrap();
    cluster.run_for(Duration::from_secs(1));
    cluster.run(client.close());
    cluster.run_for(Duration::from_secs(1));
    assert_eq!(*ends.detached.lock().unwrap(), []);
    assert_eq!(*ends.closed.lock().unwrap(), [CloseReason::Client]);
}
