//! Streams that end.

mod faults;

use std::time::Duration;

use exosphere::{
    MemberState, Node, Pace, PublishError, StreamBody, StreamEnd, StreamError, StreamEvent,
    StreamReader, TextStream,
};
use futures_util::StreamExt;
use http::{HeaderMap, Response, StatusCode};
use serde_json::{Value, json};

use crate::support::{Place, TIMEOUT, meet, until, within};

async fn pair(place: &Place) -> [Node; 2] {
    let nodes = [place.node().start().await.unwrap(), place.node().start().await.unwrap()];
    meet(nodes.each_ref()).await;
    nodes
}

fn answer(node: &Node) -> TextStream {
    node.cluster().stream("answer/1").unwrap()
}

/// Returns a reader of a run, once it has reached this node.
async fn reader_of(node: &Node, id: &str) -> StreamReader {
    let found = async {
        loop {
            match answer(node).read().await {
                Some(reader) if reader.id() == id => return reader,
                _ => tokio::task::yield_now().await,
            }
        }
    };
    within(TIMEOUT, "the run is known", found).await
}

async fn rest(mut reader: StreamReader) -> (Vec<String>, StreamEnd) {
    let mut parts = Vec::new();
    loop {
        match within(TIMEOUT, "the stream goes on", reader.next()).await.unwrap() {
            StreamEvent::Part(part) => parts.push(part),
            StreamEvent::End(end) => {
                assert_eq!(reader.next().await, None);
                return (parts, end);
            }
        }
    }
}

async fn text(response: Response<StreamBody>) -> String {
    let body = axum::body::to_bytes(axum::body::Body::new(response.into_body()), usize::MAX);
    String::from_utf8(within(TIMEOUT, "the body ends", body).await.unwrap().into()).unwrap()
}

#[tokio::test]
async fn early_and_late_readers_on_any_node_get_every_part_and_the_end() {
    let place = Place::new("stream");
    let [a, b] = pair(&place).await;
    assert!(answer(&b).read().await.is_none());
    let mut writer = answer(&a).start().await.unwrap();
    let id = writer.id();
    let early = reader_of(&b, &id).await;
    let mut parts: Vec<_> = (0..5_000).map(|number| format!("{number}\n\"\u{e9}")).collect();
    parts.push("\0".repeat(64 << 10));
    for part in &parts {
        writer.append(part).await.unwrap();
    }
    writer.finish().await.unwrap();
    let whole = (parts, StreamEnd::Finished);
    assert!(rest(early).await == whole);
    a.shutdown().await;
    let late = place.node().start().await.unwrap();
    meet([&b, &late]).await;
    assert!(rest(reader_of(&late, &id).await).await == whole);
}

#[tokio::test]
async fn a_stream_is_stopped_from_another_node_replaced_failed_or_left_by_its_node() {
    let place = Place::new("stream-ends");
    let [a, b] = pair(&place).await;
    let begin = async || {
        let mut writer = answer(&a).start().await.unwrap();
        let mut reader = answer(&b).read().await.unwrap();
        assert_eq!(reader.id(), writer.id(), "the other node knows the latest run at once");
        writer.append("some").await.unwrap();
        assert_eq!(reader.next().await, Some(StreamEvent::Part("some".to_owned())));
        (writer, reader)
    };
    let (mut writer, reader) = begin().await;
    assert!(answer(&b).stop().await.unwrap());
    assert_eq!(
        within(TIMEOUT, "the writer learns of it", writer.stopped()).await,
        StreamError::Stopped
    );
    assert_eq!(writer.append("more").await, Err(StreamError::Stopped));
    assert_eq!(rest(reader).await, (vec![], StreamEnd::Stopped));
    assert!(!answer(&b).stop().await.unwrap());

    let (old, of_old) = begin().await;
    let (writer, reader) = begin().await;
    assert_eq!(old.finish().await, Err(StreamError::Stopped));
    assert_eq!(rest(of_old).await.1, StreamEnd::Stopped);
    writer.fail("the model is down").await;
    assert_eq!(rest(reader).await.1, StreamEnd::Failed("the model is down".to_owned()));

    let (writer, reader) = begin().await;
    drop(writer);
    assert_eq!(rest(reader).await.1, StreamEnd::Failed("the writer has given up".to_owned()));

    let (writer, reader) = begin().await;
    a.shutdown().await;
    assert!(matches!(rest(reader).await.1, StreamEnd::Failed(_)));
    assert!(matches!(writer.finish().await, Err(StreamError::Failed(_))));
}

#[tokio::test]
async fn an_event_source_continues_after_its_last_id_and_a_finished_stream_expires() {
    let place = Place::new("stream-events");
    let node = place.node().start().await.unwrap();
    let mut writer = answer(&node).start().await.unwrap();
    let run = writer.id();
    for part in ["a", "b\r\n"] {
        writer.append(part).await.unwrap();
    }
    writer.finish().await.unwrap();
    let after = async |id: &str| {
        let headers =
            HeaderMap::from_iter([("last-event-id".parse().unwrap(), id.parse().unwrap())]);
        answer(&node).event_source_response(&headers).await
    };
    let last = format!(
        "id: {run}.2\ndata: \"b\\r\\n\"\n\nid: {run}.end\nevent: end\ndata: {{\"end\":\"finished\"}}\n\n"
    );
    assert_eq!(
        text(after(&format!("{run}.1")).await).await,
        format!("retry: 500\nid: {run}.1\n\n{last}")
    );
    assert!(text(after("nonsense").await).await.ends_with(&format!("data: \"a\"\n\n{last}")));
    assert!(text(after("1.1").await).await.ends_with("data: {\"end\":\"stopped\"}\n\n"));
    assert_eq!(after(&format!("{run}.end")).await.status(), StatusCode::NO_CONTENT);
    let chat = text(answer(&node).ai_sdk_response().await).await;
    assert!(
        chat.contains(r#""delta":"ab\r\n""#)
            && chat.ends_with("data: {\"type\":\"finish\"}\n\ndata: [DONE]\n\n")
    );

    let place = Place::new("stream-expiry");
    let node = place.node().streams_kept_for(Duration::from_secs(1)).start().await.unwrap();
    answer(&node).start().await.unwrap().finish().await.unwrap();
    until("the topic is gone", || node.look(|core| core.replica().topics().named() == 0)).await;
    assert_eq!(answer(&node).ai_sdk_response().await.status(), StatusCode::NO_CONTENT);
}

#[tokio::test]
async fn parts_of_json_keep_their_places_and_a_late_stop_spares_the_next_run() {
    let place = Place::new("stream-json");
    let [a, b] = pair(&place).await;
    let earlier = answer(&a).start().await.unwrap().id();
    let mut writer = answer(&a).start().await.unwrap();
    let id = writer.id();
    let reader = reader_of(&b, &id).await;
    assert!(!answer(&b).stop_run(&earlier).await.unwrap());
    assert!(answer(&b).is_running().await);
    writer.append_json(json!({ "type": "data-plan" })).await.unwrap();
    writer.append("a").await.unwrap();
    writer.append_json(json!({ "type": "data-step" })).await.unwrap();
    writer.append(r#"{"type":"finish"}"#).await.unwrap();
    let too_long = writer.append_json(json!("x".repeat(600_000))).await;
    assert!(matches!(too_long, Err(StreamError::Failed(reason)) if reason.contains("512 KiB")));
    assert_eq!(rest(reader).await.0, ["a", r#"{"type":"finish"}"#]);
    assert!(!answer(&b).is_running().await);

    let chat = text(answer(&b).ai_sdk_response().await).await;
    let chunks =
        chat.lines().filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok());
    let kinds: Vec<_> =
        chunks.map(|chunk: Value| chunk["type"].as_str().unwrap().to_owned()).collect();
    let a_text = "text-start text-delta text-end";
    assert_eq!(
        kinds.join(" "),
        format!("start data-plan {a_text} data-step {a_text} message-metadata error")
    );
    let events = text(answer(&b).event_source_response(&HeaderMap::new()).await).await;
    assert!(events.contains(&format!("id: {id}.3\nevent: json\ndata: {{\"type\":\"data-step\"}}")));
}

#[tokio::test]
async fn a_draining_node_finishes_its_streams_and_starts_no_further_one() {
    let place = Place::new("stream-drain");
    let [a, b] = pair(&place).await;
    let writer = answer(&a).start().await.unwrap();
    let reader = reader_of(&b, &writer.id()).await;
    let meanwhile = async {
        let state = || a.members().current().get(a.id()).map(exosphere::Member::state);
        until("the node drains", || state() == Some(MemberState::Draining)).await;
        let further = a.cluster().stream("further").unwrap().start().await;
        assert_eq!(further.err(), Some(PublishError::ShuttingDown));
        writer.finish().await.unwrap();
    };
    tokio::join!(a.drain(Pace::default()), meanwhile);
    assert_eq!(rest(reader).await.1, StreamEnd::Finished);
}

#[tokio::test]
async fn an_answer_says_that_its_node_shuts_down_before_its_body_fails() {
    let place = Place::new("stream-farewell");
    let [a, b] = pair(&place).await;
    let writer = answer(&a).start().await.unwrap();
    reader_of(&b, &writer.id()).await;
    let body = axum::body::Body::new(answer(&b).ai_sdk_response().await.into_body());
    b.shutdown().await;
    let frames: Vec<_> = within(TIMEOUT, "the body ends", body.into_data_stream().collect()).await;
    let [Ok(start), Ok(farewell), Err(_)] = &frames[..] else { panic!("{frames:?}") };
    assert!(String::from_utf8_lossy(start).contains(r#""stream":"open""#));
    assert!(String::from_utf8_lossy(farewell).contains(r#""type":"error""#));
}
