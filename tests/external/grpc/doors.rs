//! One channel serves every door. A page, a Socket.IO client, a gRPC client, a POST and a backend share a room on two
//! nodes, through a kill. `drivers/socketio/doors.mjs` has the first two, and `door_site.rs` the application.

use std::{collections::BTreeSet, process::Stdio};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;
use crate::support::{self, Chat as Process, Mark, Relay, Stream as EventStream, reserved_addr};

const ROOM: &str = "/room/7";
const CODE: &str = "X-Exosphere-Code";
const SPEAKERS: [&str; 5] = ["backend", "grpc", "page", "post", "socket.io"];

/// A node of the application, with its addresses.
struct Site {
    process: Process,
    grpc: SocketAddr,
    control: SocketAddr,
}

impl Site {
    async fn start(place: &Place) -> (Self, Mark) {
        let [http, grpc, control] = [(); 3].map(|()| reserved_addr());
        let (secret, addrs) = (place.secret(), [http, grpc, control].map(|addr| addr.to_string()));
        let args = [place.cluster(), secret.to_str().unwrap(), &addrs[0], &addrs[1], &addrs[2]];
        let mut process = Process::spawn_program(support::program("door-site"), place, &args);
        let mark = process.mark();
        process.listening().await;
        (Self { process, grpc, control }, mark)
    }

    async fn post(&self, user: &str, text: &str) -> (u16, Value) {
        let (path, call) = (format!("{ROOM}?user={user}"), json!(["say", text]).to_string());
        let answer = post(self.process.http(), &path, call.as_bytes()).await;
        (answer.status, serde_json::from_str(&answer.body).expect(&answer.body))
    }

    /// Publishes as a backend does, which repeats a call with its key after 503.
    async fn publish(&self, body: Value) {
        let (token, body) = (["Authorization: Bearer the-token-of-the-backend"], body.to_string());
        let stored = async {
            loop {
                let path = "/api/v1/publish";
                let answer =
                    support::request(self.control, "POST", path, &token, body.as_bytes()).await;
                if answer.status != 503 {
                    return assert_eq!(answer.status, 200, "{answer:?}");
                }
            }
        };
        within(TIMEOUT, "the backend's event is stored", stored).await;
    }

    /// Lets the backend, a POST and the gRPC client speak through this node.
    async fn speak(&self, phone: &mut Phone, when: &str) {
        let text = format!("backend {when}");
        self.publish(json!({ "topic": ROOM, "event": "said", "data": text, "key": when })).await;
        assert_eq!(self.post("post", when).await, (200, json!(when.len())));
        let answer = phone.say(when).await;
        assert_eq!((answer.kind, answer.payload), (ACK, when.len().to_string()));
    }
}

/// A gRPC client in the room.
struct Phone {
    call: Call,
    session: String,
    position: String,
    /// The id and the text of each event.
    heard: BTreeSet<(String, String)>,
}

impl Phone {
    async fn enter(addr: SocketAddr, user: &str) -> Self {
        let mut call = Call::by(addr, user).await;
        call.say(Said::new(SUBSCRIBE, ROOM)).await;
        let ack = call.next().await;
        let position = ack.headers[POSITION].clone();
        Self { call, session: ack.tracking_id, position, heard: BTreeSet::new() }
    }

    async fn move_to(&mut self, addr: SocketAddr) {
        self.call = Call::by(addr, "grpc").await;
        let wanted = Said::new(SUBSCRIBE, ROOM).of(&self.session).at(&self.position);
        assert_eq!(self.call.subscribe(wanted).await, self.session);
    }

    /// Calls `say` with a key, and returns the outcome.
    async fn say(&mut self, text: &str) -> Said {
        let call = json!(["say", text]).to_string();
        self.call.say(Said::message(ROOM, &call).with(KEY, &format!("say {text}"))).await;
        loop {
            if let Some(outcome) = self.read().await {
                return outcome;
            }
        }
    }

    /// Notes the next message if it is an event, and returns any other.
    async fn read(&mut self) -> Option<Said> {
        let said = self.call.next().await;
        if said.kind != MESSAGE {
            return Some(said);
        }
        self.position.clone_from(&said.headers[POSITION]);
        self.heard.insert((said.headers[ID].clone(), text_of(&said.payload)));
        None
    }
}

fn text_of(event: &str) -> String {
    let (name, text): (String, String) = serde_json::from_str(event).expect(event);
    assert_eq!(name, "said");
    text
}

fn texts(times: &[&str]) -> Vec<String> {
    SPEAKERS.iter().flat_map(|who| times.iter().map(move |when| format!("{who} {when}"))).collect()
}

/// Returns the next texts of an event stream, sorted.
async fn hear(stream: &mut EventStream, count: usize) -> Vec<String> {
    let mut heard = Vec::new();
    while heard.len() < count {
        let data = stream.event().await.unwrap().data;
        heard.extend((!data.is_empty()).then(|| text_of(&data)));
    }
    heard.sort();
    heard
}

async fn refusals_hold_for_grpc_and_posts(site: &Site, phone: &mut Phone) {
    let empty = phone.say("").await;
    assert_eq!(
        (empty.kind, &*empty.payload, &*empty.headers[CODE]),
        (ERROR, "Say something.", "empty")
    );
    assert_eq!(Phone::enter(site.grpc, "reader").await.say("no").await.headers[CODE], "forbidden");
    let stranger =
        subscribe_by(site.grpc, "stranger", Said::new(SUBSCRIBE, ROOM)).await.unwrap_err();
    assert_eq!(stranger.metadata().get("x-exosphere-code").unwrap(), "members_only");
    let sent = send_by(site.grpc, "stranger", Said::message(ROOM, r#"["say","no"]"#)).await;
    assert!(sent.is_err(), "{sent:?}");

    for (user, text, status, code) in [
        ("post", "", 400, "empty"),
        ("reader", "no", 403, "forbidden"),
        ("stranger", "no", 403, "members_only"),
    ] {
        let (got, body) = site.post(user, text).await;
        assert_eq!(json!([got, body["error"]]), json!([status, code]));
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn all_clients_share_a_room_on_two_nodes_through_a_kill() {
    let place = Place::new("doors");
    let ((mut first, mark), (second, other_mark)) =
        (Site::start(&place).await, Site::start(&place).await);
    first.process.sees(2, mark).await;
    second.process.sees(2, other_mark).await;
    let balancer = Relay::to(first.process.http().port()).await;
    let url = format!("http://127.0.0.1:{}", balancer.port);
    let mut driver = support::node_js(&["drivers/socketio/doors.mjs", &url]);
    let mut driver = driver.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines();
    assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("subscribed"));
    let path = format!("{ROOM}?user=reader");
    let mut stream =
        EventStream::open(second.process.http(), &path, &["Accept: text/event-stream"]).await;
    let mut phone = Phone::enter(first.grpc, "grpc").await;
    refusals_hold_for_grpc_and_posts(&first, &mut phone).await;

    first.speak(&mut phone, "before").await;
    assert_eq!(hear(&mut stream, SPEAKERS.len()).await, texts(&["before"]));
    assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("answered"));
    balancer.switch(0);
    first.process.kill().await;
    assert_eq!(second.post("post", "meanwhile").await.0, 200);
    balancer.switch(second.process.http().port());
    phone.move_to(second.grpc).await;
    second.speak(&mut phone, "after").await;
    second.publish(json!({ "user": "socket.io", "event": "invited", "data": 8, "key": "8" })).await;

    let with_meanwhile = |mut texts: Vec<String>| {
        texts.push("post meanwhile".to_owned());
        texts.sort();
        texts
    };
    let later = with_meanwhile(texts(&["after"]));
    assert_eq!(hear(&mut stream, later.len()).await, later);
    let all = with_meanwhile(texts(&["before", "after"]));
    while phone.heard.len() < all.len() {
        assert_eq!(phone.read().await, None);
    }
    let mut heard: Vec<_> = phone.heard.into_iter().map(|(_, text)| text).collect();
    heard.sort();
    assert_eq!(heard, all);
    assert!(driver.wait().await.unwrap().success());
}

#[tokio::test]
async fn an_open_stream_signs_in_again_after_its_user_was_signed_out() {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use exosphere::live::{self, App, State, refuse, signed_in};

    async fn sign_in(State(is_revoked): State<Arc<AtomicBool>>) -> live::Result<Principal> {
        if is_revoked.load(SeqCst) { refuse("revoked", "No.") } else { Ok(Principal::new("ana")?) }
    }
    let (place, is_revoked) = (Place::new("doors-sign-out"), Arc::new(AtomicBool::new(false)));
    let app = App::with_state(Arc::clone(&is_revoked)).sign_in(sign_in);
    let app = app.channel(ROOM, live::Channel::new(signed_in));
    let node = place.node().mount(app).start().await.unwrap();
    let mut call = Call::new(serve_grpc(&node)).await;

    is_revoked.store(true, SeqCst);
    let (ana, why) = (Principal::new("ana").unwrap(), Close::new(CloseCode::Forbidden, "out"));
    node.cluster().close_sessions(&ana, why).await.unwrap();

    for said in
        [Said::new(SUBSCRIBE, ROOM), Said::new(SUBSCRIBE, "@me"), Said::message(ROOM, r#"["say"]"#)]
    {
        call.say(said).await;
        assert_eq!(call.next().await.code(), Code::Unauthenticated);
    }
}

#[tokio::test]
async fn a_guard_that_refuses_a_subscriber_ends_its_subscription_on_a_stream() {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use exosphere::live::{self, Allow, App, State, refuse};

    async fn member(State(is_removed): State<Arc<AtomicBool>>) -> live::Result<Allow> {
        if is_removed.load(SeqCst) { refuse("members_only", "No.") } else { Ok(Allow::write()) }
    }
    let (place, is_removed) = (Place::new("doors-refused"), Arc::new(AtomicBool::new(false)));
    let app = App::with_state(Arc::clone(&is_removed)).channel(ROOM, live::Channel::new(member));
    let node = place.node().mount(app).start().await.unwrap();
    let mut call = Call::new(serve_grpc(&node)).await;

    for request in [
        Said::message(ROOM, r#"["say"]"#),
        Said::message(ROOM, r#"["say"]"#).with(KEY, "first"),
        Said::new(SUBSCRIBE, ROOM).with("X-Exosphere-History", "5"),
    ] {
        is_removed.store(false, SeqCst);
        call.subscribe(Said::new(SUBSCRIBE, ROOM)).await;
        is_removed.store(true, SeqCst);

        call.say(request).await;

        let (answer, end) = (call.next().await, call.next().await);
        assert_eq!((answer.kind, &*answer.headers[CODE]), (ERROR, "members_only"));
        assert_eq!(end.code(), Code::PermissionDenied);
        assert!(end.headers.contains_key(ENDED), "{end:?}");
    }
}

#[tokio::test]
#[ignore = "full tier: waits for a grant to end"]
async fn a_removed_member_loses_its_subscription_without_a_recheck_and_another_loses_nothing() {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use exosphere::live::{self, Allow, App, Event, Path, State, refuse};

    const TICK: Event<u32> = Event::new("tick");
    const ROOMS: [&str; 2] = ["/room/7", "/room/8"];
    async fn member(
        State(is_removed): State<Arc<AtomicBool>>,
        Path(id): Path<u32>,
    ) -> live::Result<Allow> {
        let is_removed = id == 8 && is_removed.load(SeqCst);
        if is_removed { refuse("members_only", "No.") } else { Ok(Allow::write()) }
    }
    let (place, is_removed) = (Place::new("doors-lapsed"), Arc::new(AtomicBool::new(false)));
    let app = App::with_state(Arc::clone(&is_removed));
    let app = app.channel("/room/{id}", live::Channel::new(member));
    let node = place.node().mount(app).start().await.unwrap();
    let addr = serve_grpc(&node);
    let (mut kept, mut lost) = (Call::new(addr).await, Call::new(addr).await);
    kept.subscribe(Said::new(SUBSCRIBE, ROOMS[0])).await;
    lost.subscribe(Said::new(SUBSCRIBE, ROOMS[1])).await;
    is_removed.store(true, SeqCst);

    for second in 0..=40 {
        for room in ROOMS {
            node.topic(room).unwrap().emit(TICK, second).await.unwrap();
        }
        assert_eq!(kept.next().await.payload, json!(["tick", second]).to_string());
        let said = lost.next().await;
        if said.kind == ERROR {
            return assert_eq!(said.code(), Code::PermissionDenied);
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    panic!("the removed member still hears the room");
}

#[tokio::test]
async fn a_recheck_ends_a_stream_after_the_answer_and_a_new_call_resumes() {
    use exosphere::live::{self, App, Caller, signed_in};

    async fn recheck(caller: Caller) -> live::Result<u32> {
        caller.cluster().user("ana").recheck().await?;
        Ok(7)
    }
    let place = Place::new("doors-recheck");
    let app = App::new().sign_in(async || Ok(Principal::new("ana")?));
    let app = app.channel(ROOM, live::Channel::new(signed_in).on("recheck", recheck));
    let node = place.node().mount(app).start().await.unwrap();
    let addr = serve_grpc(&node);
    let (mut call, mut idle) = (Call::new(addr).await, Call::new(addr).await);
    let session = call.subscribe(Said::new(SUBSCRIBE, ROOM)).await;

    call.say(Said::message(ROOM, r#"["recheck"]"#).with(KEY, "first")).await;

    let answer = call.next().await;
    assert_eq!((answer.kind, &*answer.payload), (ACK, "7"));
    idle.say(Said::new(SUBSCRIBE, ROOM)).await;
    for mut call in [call, idle] {
        assert_eq!(call.next().await.code(), Code::Unavailable);
        assert_eq!(call.try_next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    }
    let resuming = Said::new(SUBSCRIBE, ROOM).of(&session);
    assert_eq!(Call::new(addr).await.subscribe(resuming).await, session);
}

#[tokio::test]
async fn a_handler_that_removes_its_caller_answers_on_a_stream_and_to_a_send() {
    use exosphere::live::{self, App, Topic, signed_in};

    async fn leave(room: Topic, user: Principal) -> live::Result<u32> {
        room.remove_person(&user, Close::new(CloseCode::Forbidden, "you have left")).await?;
        Ok(7)
    }
    let place = Place::new("doors-leave");
    let app = App::new().sign_in(async || Ok(Principal::new("ana")?));
    let app = app.channel(ROOM, live::Channel::new(signed_in).on("leave", leave));
    let node = place.node().mount(app).start().await.unwrap();
    let addr = serve_grpc(&node);
    let mut call = Call::new(addr).await;

    for is_on_stream in [true, false] {
        let session = call.subscribe(Said::new(SUBSCRIBE, ROOM)).await;
        let leaving = Said::message(ROOM, r#"["leave"]"#).with(KEY, "first");
        let answer = if is_on_stream {
            call.say(leaving).await;
            call.next().await
        } else {
            send_by(addr, "ana", leaving.of(&session)).await.unwrap()
        };

        assert_eq!((answer.kind, &*answer.payload), (ACK, "7"));
        assert_eq!(call.next().await.code(), Code::PermissionDenied);
    }
}
