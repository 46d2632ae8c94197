//! Messages with a key, their outcomes, and refusals.

use exosphere::Refusal;

use super::*;

const UUID: &str = "2c1f0000-1234-4abc-8def-0123456789ab";

/// Two nodes whose handler records each run, with its text and its push id.
struct Shop {
    nodes: [Node; 2],
    grpc: [SocketAddr; 2],
    runs: Runs,
    _place: Place,
}

type Runs = Arc<Mutex<Vec<(String, Option<String>)>>>;

impl Shop {
    async fn new(name: &str) -> Self {
        let place = Place::new(name);
        let runs = Runs::default();
        let start = || {
            let runs = Arc::clone(&runs);
            let handler = move |session, message| order(Arc::clone(&runs), session, message);
            place.node().route("/shop", handler).authenticate(authenticate).start()
        };
        let nodes = [start().await.unwrap(), start().await.unwrap()];
        meet(nodes.each_ref()).await;
        Self { grpc: nodes.each_ref().map(serve_grpc), nodes, runs, _place: place }
    }

    /// Subscribes as `user` on a node, and returns the call and its tracking id.
    async fn enter(&self, node: usize, user: &str, id: &str) -> (Call, String) {
        let mut call = Call::by(self.grpc[node], user).await;
        let id = call.subscribe(Said::new(SUBSCRIBE, "/shop").of(id)).await;
        agree_on_owner(&self.nodes, &id).await;
        (call, id)
    }

    fn texts(&self) -> Vec<String> {
        self.runs.lock().unwrap().iter().map(|(text, _)| text.clone()).collect()
    }
}

async fn order(runs: Runs, session: Session, message: Message) -> Result<(), Close> {
    let text = message.as_text().unwrap().to_owned();
    runs.lock().unwrap().push((text.clone(), session.push_id()));
    match &*text {
        "refuse" => Err(Refusal::new("sold out").into()),
        "busy" => Err(Refusal::temporary("later").into()),
        "answer" => session.answer("order 1").await.map(drop).map_err(Close::from),
        long if long.starts_with("long") => {
            session.answer("x".repeat(70_000)).await.map(drop).map_err(Close::from)
        }
        "slow" => {
            tokio::time::sleep(Duration::from_secs(3)).await;
            Ok(())
        }
        _ => Ok(()),
    }
}

fn keyed(text: &str) -> Said {
    Said::message("/shop", text).with(KEY, text)
}

/// Returns the key, the status and the payload of an outcome.
fn outcome(said: &Said) -> (&str, Code, &str) {
    let code = if said.kind == ACK { Code::Ok } else { said.code() };
    (&said.headers[KEY], code, &said.payload)
}

#[tokio::test]
async fn a_keyed_message_is_handled_once_and_each_retry_gets_its_outcome_on_any_node() {
    let shop = Shop::new("grpc-keys").await;
    let expected = [
        ("answer", Code::Ok, "order 1"),
        ("refuse", Code::InvalidArgument, "sold out"),
        ("silent", Code::Ok, ""),
    ];
    let mut id = String::new();
    for node in [0, 1, 0] {
        let (mut call, same) = shop.enter(node, "ana", &id).await;
        id = same;
        // From here on, the session acknowledges each answer at once.
        call.say(Said::new(SUBSCRIBE, "/shop")).await;
        let position = call.next().await.headers[POSITION].clone();
        call.say(Said::new(ACK, "/shop").at(&position)).await;
        for expected in expected {
            call.say(keyed(expected.0)).await;
            assert_eq!(outcome(&call.next().await), expected);
            for addr in shop.grpc {
                let sent = send_by(addr, "ana", keyed(expected.0).of(&id)).await.unwrap();
                assert_eq!(outcome(&sent), expected);
            }
        }
    }
    assert_eq!(shop.texts(), ["answer", "refuse", "silent"]);
}

#[tokio::test]
async fn a_retry_has_the_same_push_id_after_a_temporary_failure_and_in_a_later_session() {
    let shop = Shop::new("grpc-push-id").await;
    let busy = || Said::message("/shop", "busy").with(KEY, UUID);
    for user in ["ana", "ana", "bob"] {
        let (mut call, id) = shop.enter(0, user, "").await;
        let forwarded = send_by(shop.grpc[1], user, busy().of(&id)).await.unwrap();
        assert_eq!(outcome(&forwarded), (UUID, Code::Unavailable, "later"));
        call.say(busy()).await;
        assert_eq!(outcome(&call.next().await), (UUID, Code::Unavailable, "later"));
    }
    let runs = shop.runs.lock().unwrap();
    let is_first: Vec<_> = runs.iter().map(|(_, id)| id.is_some() && *id == runs[0].1).collect();
    assert_eq!(is_first, [true, true, true, true, false, false]);
}

#[tokio::test]
async fn a_temporary_failure_stays_one_after_longer_answers_have_displaced_it() {
    let shop = Shop::new("grpc-displaced").await;
    let (mut call, id) = shop.enter(0, "ana", "").await;
    for text in ["busy", "long 1", "long 2", "long 3", "long 4"] {
        call.say(keyed(text)).await;
        assert_eq!(outcome(&call.next().await).0, text);
    }
    for addr in shop.grpc {
        let again = send_by(addr, "ana", keyed("busy").of(&id)).await.unwrap();
        assert_eq!(outcome(&again).1, Code::Unavailable);
    }
}

/// Goal: more messages than may be open are handled in order, and a client that has ended its side gets all outcomes.
#[tokio::test]
async fn keyed_messages_are_handled_in_order_before_their_stream_ends() {
    let shop = Shop::new("grpc-order").await;
    let (mut call, _) = shop.enter(0, "", "").await;
    let texts: Vec<_> = (0..200).map(|number| number.to_string()).collect();
    for text in &texts {
        call.say(keyed(text)).await;
    }
    let Call { out, incoming } = call;
    drop(out);
    let keys = incoming.map(|said| said.unwrap().headers[KEY].clone()).collect::<Vec<_>>();
    assert_eq!(within(TIMEOUT, "the call ends", keys).await, texts);
    assert_eq!(shop.texts(), texts);
}

#[tokio::test]
async fn a_keyed_send_waits_while_its_handler_is_behind() {
    let shop = Shop::new("grpc-behind").await;
    let (mut call, id) = shop.enter(0, "", "").await;
    call.say(keyed("slow")).await;
    for number in 1..64 {
        call.say(keyed(&number.to_string())).await;
    }
    call.say(Said::new(HEARTBEAT, "")).await;
    while call.next().await.kind != HEARTBEAT {}

    let sent = send_by(shop.grpc[0], "", keyed("last").of(&id)).await.unwrap();
    assert_eq!(outcome(&sent), ("last", Code::Ok, ""));
}

#[tokio::test]
async fn a_refused_message_without_a_key_gets_an_error_and_its_topic_goes_on() {
    let shop = Shop::new("grpc-refusal").await;
    let (subscribed, _) = shop.enter(0, "", "").await;
    for mut call in [subscribed, Call::new(shop.grpc[0]).await] {
        for text in ["silent", "refuse", "busy"] {
            call.say(Said::message("/shop", text)).await;
        }
        for expected in [(Code::InvalidArgument, "sold out"), (Code::Unavailable, "later")] {
            let refused = call.next().await;
            assert_eq!((refused.code(), &*refused.payload), expected);
            assert!(!refused.headers.contains_key(ENDED));
        }
    }
}

#[tokio::test]
async fn a_keyed_message_that_is_not_taken_gets_no_outcome() {
    let shop = Shop::new("grpc-no-outcome").await;
    let mut call = Call::new(shop.grpc[0]).await;
    for (key, code) in [("k", Code::FailedPrecondition), ("", Code::InvalidArgument)] {
        call.say(Said::message("/shop", "silent").with(KEY, key)).await;
        let refused = call.next().await;
        assert_eq!((refused.code(), refused.headers.get(KEY)), (code, None));
    }
    assert!(shop.texts().is_empty());
}
