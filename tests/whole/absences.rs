//! Goal: nothing vanishes in silence, and a node that returns does no harm.
//!
//! Method: each seed runs nodes of `exosphere::sim` and real clients, with an `App` or with raw routes. Its faults
//! outlast a session, a journal, an unread message or a tombstone. Its handlers panic, hang or fall behind.
//! `story.rs` draws the episodes, and `rules.rs` checks the record. Nothing is excused.
//!
//! `SEED=n` runs one seed. `SEEDS=n` and `FIRST=n` choose others than the first 28.

mod device;
mod rules;
mod site;
mod story;

use std::time::Duration;

use exosphere::{Close, Ending, Handler, Message, Session, sim::Cluster};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex},
    time::timeout,
};

use crate::{check_seeds, record, variable};

#[test]
#[ignore = "full tier: slow"]
fn nothing_vanishes_and_a_returning_node_does_no_harm() {
    const TEST: &str = "absences::nothing_vanishes_and_a_returning_node_does_no_harm";
    match variable("SEED") {
        Some(seed) => record::run_seed(seed, story::run),
        None => check_seeds(TEST, 28, story::COUNTED, &[]),
    }
}

struct Reader;

impl Handler for Reader {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }
}

/// Goal: a confirmation that a former owner of the session has swallowed costs only a delay.
///
/// Method: the client of an event stream confirms only the second request for the same mark.
#[test]
fn an_event_stream_is_asked_again_for_a_confirmation_that_was_lost() {
    let cluster = Cluster::builder(1).nodes(1).route("/room", || Reader).start().unwrap();
    let request = async |method: &str, query: &str, body: &str| {
        let (mut near, far) = duplex(1 << 16);
        assert!(cluster.entrance().accept(0, far));
        let head = format!("{method} /room?X-Exosphere-Postman=1&{query} HTTP/1.1\r\nhost: node");
        let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        near.write_all(request.as_bytes()).await.unwrap();
        BufReader::new(near)
    };
    cluster.run(async {
        let mut stream = request("GET", "X-Atmosphere-Transport=sse", "").await;
        let hello = next_frame(&mut stream, "hello").await;
        let receipt = cluster.topic(0, "/room").unwrap().publish("news").await.unwrap();
        let mark = next_frame(&mut stream, "mark").await["mark"].clone();

        assert_eq!(next_frame(&mut stream, "mark").await["mark"], mark);

        let [session, series] = ["session", "series"].map(|field| hello[field].as_str().unwrap());
        let query = format!("X-Atmosphere-tracking-id={session}&X-Exosphere-Series={series}.0");
        let _answer = request("POST", &query, &format!(r#"{{"confirm":{mark}}}"#)).await;
        assert_eq!(receipt.settled().await, Some(Ending::Acknowledged));
    });
}

/// Returns the next frame of an event stream that has this field.
async fn next_frame(stream: &mut BufReader<DuplexStream>, field: &str) -> serde_json::Value {
    let reading = async {
        let mut lines = stream.lines();
        loop {
            let line = lines.next_line().await.unwrap().unwrap();
            let frame = line.strip_prefix("data:").map(serde_json::from_str::<serde_json::Value>);
            if let Some(Ok(frame)) = frame
                && frame.get(field).is_some()
            {
                return frame;
            }
        }
    };
    timeout(Duration::from_secs(30), reading).await.unwrap_or_else(|_| panic!("no {field} comes"))
}
