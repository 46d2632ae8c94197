//! A crowd of pages on event streams, which the node writes in one loop.

use axum::{Router, body::Body, middleware::map_response, response::Response};
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;

use super::*;
use crate::support::{Stream, TIMEOUT, reserved_addr, spawn, within};

const ROOM: &str = "/room/1";

async fn next_frame(stream: &mut Stream, is_wanted: impl Fn(&Value) -> bool) -> Value {
    loop {
        let event = stream.event().await.expect("the stream goes on");
        if let Some(frame) = serde_json::from_str(&event.data).ok().filter(&is_wanted) {
            return frame;
        }
    }
}

async fn enter(addr: SocketAddr, user: usize) -> Stream {
    let target = format!("/live?X-Exosphere-Postman=1&X-Exosphere-Patient=2&user=u{user}");
    let mut stream = Stream::open(addr, &target, &["Accept: text/event-stream"]).await;
    let hello = next_frame(&mut stream, |frame| frame["hello"] == 1).await;
    let [session, series] = ["session", "series"].map(|name| hello[name].as_str().unwrap());
    let target =
        format!("{target}&X-Atmosphere-tracking-id={session}&X-Exosphere-Series={series}.0");
    let wanted = json!({ "topic": ROOM, "history": 0, "presence": false });
    let content = format!("r{}", json!({ "subscribe": [wanted], "unsubscribe": [] }));
    for number in 1.. {
        let (key, frame) = question(number, &content);
        assert_eq!(post(addr, &target, frame.as_bytes()).await.status, 200);
        let answer = next_frame(&mut stream, |frame| frame["answer"] == key).await;
        if content_of(&answer)[0]["again"] != true {
            break;
        }
    }
    stream
}

async fn crowd_hears_all(wrap: impl FnOnce(Router) -> Router) {
    let place = Place::new("live-event-streams");
    let app = App::new().sign_in(by_query).channel("/room/{id}", Channel::new(signed_in));
    let node = place.node().mount(app).start().await.unwrap();
    let server = node.listen(reserved_addr()).unwrap();
    let addr = server.local_addr();
    let routes = wrap(Router::new().fallback_service(node.service()));
    spawn(async move { server.app(routes).await.unwrap() });
    let mut pages = Vec::new();
    for user in 0..10 {
        pages.push(enter(addr, user).await);
    }
    let room = node.topic(ROOM).unwrap();

    // A mark or a heartbeat would wake a forgotten stream, but not so often. The last burst is longer than a batch.
    let hearing = async {
        for burst in [1; 30].into_iter().chain([300]) {
            for number in 0..burst {
                room.emit(SAID, number.to_string()).await.unwrap();
            }
            for page in &mut pages {
                for number in 0..burst {
                    let event = next_frame(page, |frame| frame["topic"] == ROOM).await;
                    assert_eq!(content_of(&event), json!(["said", number.to_string()]));
                }
            }
        }
    };
    within(TIMEOUT, "each page hears each event", hearing).await;
}

#[tokio::test]
async fn a_crowd_on_event_streams_hears_each_event() {
    crowd_hears_all(|routes| routes).await;
}

#[tokio::test]
async fn an_event_stream_that_middleware_reads_in_its_own_task_is_woken() {
    async fn pump(response: Response) -> Response {
        response.map(|body| {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            spawn(body.into_data_stream().for_each(move |piece| {
                let _ = sender.send(piece);
                async {}
            }));
            Body::from_stream(stream::poll_fn(move |cx| receiver.poll_recv(cx)))
        })
    }
    crowd_hears_all(|routes| routes.layer(map_response(pump))).await;
}
