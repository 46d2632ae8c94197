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
    Access, Close, Handler, Message, Node, Principal, Refusal, Session, socketio::SocketIo,
};
use futures_util::future::join_all;

use crate::{
    socketio::run,
    support::{self, Place, serve},
};

/// Does what a message says, and sends it back. It has the users who are guests by now.
#[derive(Clone, Default)]
struct Worker(Arc<Mutex<BTreeSet<String>>>);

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
        if let Some(millis) = text.strip_prefix("sleep ") {
            tokio::time::sleep(Duration::from_millis(millis.parse().unwrap())).await;
        } else if text == "demote" {
            self.0.lock().unwrap().insert(session.principal().unwrap().to_string());
        } else if text == "panic" {
            fail();
        }
        Ok(session.send(message).await.map(drop)?)
    }
}

async fn start(place: &Place) -> Node {
    let worker = Worker::default();
    let guests = Arc::clone(&worker.0);
    let second = Duration::from_secs(1);
    let mut builder = place
        .node()
        .socket_io(SocketIo::new().ping_interval(2 * second).ping_timeout(2 * second))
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
    if !support::has_stock_clients() {
        return;
    }
    let place = Place::new("backlogs");
    let node = start(&place).await;
    let site = format!("http://{}", serve(&node));
    let play = async |transport| run(&["drivers/script/backlogs.mjs", &site, transport]).await;
    join_all(["websocket", "sse", "long-polling"].map(play)).await;
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_socket_io_client_that_is_ahead_of_its_handler_stays_connected() {
    if !support::has_stock_clients() {
        return;
    }
    let place = Place::new("backlog-io");
    let node = start(&place).await;
    let url = format!("http://{}/live", serve(&node));
    let play = async |transport| run(&["drivers/socketio/backlog.mjs", &url, transport]).await;
    join_all(["websocket", "polling"].map(play)).await;
    node.shutdown().await;
}
