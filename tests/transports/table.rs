//! Every stock client over every transport, with and without framing and the protocol.
//! `tests/clients/drivers/atmosphere/compatibility.mjs` tries them, and prints a table of what each can do.
//!
//! `TABLE` is a regular expression for the cells and scenarios to run. With `LONG=1`, clients are also idle
//! for longer than any timeout before they are cut off, which takes two minutes.

use std::process::Stdio;

use crate::support::{self, Place, meet, serve};
use exosphere::{Close, CloseReason, Handler, Message, Node, Session};

/// A chat that publishes all other events of its clients to a separate topic.
struct Room;

impl Room {
    async fn tell(session: &Session, what: &str) -> Result<(), Close> {
        let room = session.param("room").expect("the route has a room");
        session.publish(&format!("/told/{room}"), what).await?;
        Ok(())
    }
}

impl Handler for Room {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        session.join(session.path().as_str()).await?;
        Self::tell(session, &format!("ready {}", session.id())).await
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        session.publish(session.path().as_str(), message).await?;
        Ok(())
    }

    async fn heartbeat(&self, session: &Session) {
        Self::tell(session, "heartbeat").await.unwrap();
    }

    async fn disconnect(&self, session: &Session, reason: CloseReason) {
        let what = format!("disconnect {} {reason:?}", session.id());
        Self::tell(session, &what).await.unwrap();
    }
}

async fn listen(_: Session, _: Message) -> Result<(), Close> {
    Ok(())
}

async fn start(place: &Place) -> Node {
    let node = place.node().route("/chat/{room}", Room).route("/told/{room}", listen);
    node.jsonp(true).start().await.unwrap()
}

async fn try_cells(wanted: &str) {
    let place = Place::new("table");
    let nodes = [start(&place).await, start(&place).await];
    meet(nodes.each_ref()).await;
    let urls = nodes.each_ref().map(|node| format!("http://{}", serve(node)));
    let mut driver =
        support::node_js(&["drivers/atmosphere/compatibility.mjs", &urls[0], &urls[1]]);
    // The output is not captured, because the growing table is worth seeing.
    let status = driver.env("TABLE", wanted).stdin(Stdio::null()).status().await.unwrap();
    assert!(status.success(), "the table has a cell that fails");
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "full tier: slow"]
    async fn every_stock_client_works_over_each_of_its_transports() {
        try_cells(&std::env::var("TABLE").unwrap_or_default()).await;
    }
}
