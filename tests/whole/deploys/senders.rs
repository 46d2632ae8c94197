//! Goal: what a push needs in order to run reaches the next node with it, and lets no other push through.
//!
//! Method: a page pushes on machine 0, whose handler hangs in the push `hang`. That node then crashes or drains.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use exosphere::{
    Access, Builder, Close, CloseCode, Limits, Message, Principal, Refusal, Retry, Session,
    SessionId, client::Client,
};
use http::{Response, StatusCode, request::Parts};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::site::{self, SESSION_KEPT};
use crate::{
    cluster::{Cluster, addr, until},
    dice::Dice,
    net::NetConditions,
    simulate,
};

const MACHINES: usize = 3;
const ROOM: &str = "/room/1";
const SOON: Duration = Duration::from_secs(5);

/// The application's database, and the page's uplink.
#[derive(Default)]
struct State {
    runs: Vec<Run>,
    /// True if `authenticate` refuses everybody for [`ROOM`].
    is_room_locked: bool,
    /// True if the guard lets nobody write.
    is_room_frozen: bool,
    /// True if the guard lets nobody write whose request it sees.
    are_requests_read_only: bool,
    /// The machine that the page can reach.
    reachable: Option<usize>,
    cut: CancellationToken,
}

struct Run {
    machine: usize,
    text: String,
    session: SessionId,
    id: Option<String>,
}

#[derive(Clone)]
struct Site {
    cluster: Arc<Cluster>,
    state: Arc<Mutex<State>>,
}

impl Site {
    async fn start(conditions: NetConditions, dice: Dice) -> Self {
        let site =
            Self { cluster: Cluster::new(MACHINES, conditions, dice), state: Arc::default() };
        for machine in 0..MACHINES {
            let configure = |builder| site.configure(builder, machine);
            site.cluster.try_start(machine, configure).await.unwrap();
            site::until_ready(&site.cluster.node(machine)).await;
        }
        until("the nodes have met", SOON, || site.cluster.see_each_other(&[0, 1, 2])).await;
        site.reach(Some(0));
        site
    }

    fn configure(&self, builder: Builder, machine: usize) -> Builder {
        let [signs, guards, handlers] = [(); 3].map(|()| self.clone());
        let handler = move |session, message| handlers.clone().handle(machine, session, message);
        let mut limits = Limits::default();
        limits.session_kept = SESSION_KEPT;
        let seeds = (0..machine).map(|other| addr(other).to_string());
        seeds
            .fold(builder, Builder::seed)
            .limits(limits)
            .authenticate(move |request| std::future::ready(signs.authenticate(&request)))
            .authorize("/room/{name}", move |access| std::future::ready(guards.guard(&access)))
            .route("/live", handler.clone())
            .route("/room/{name}", handler)
    }

    fn authenticate(&self, request: &Parts) -> Result<Option<Principal>, Response<Bytes>> {
        let is_locked = self.state().is_room_locked && request.uri.path() == ROOM;
        match request.headers.get("user").filter(|_| !is_locked) {
            Some(user) if user == "guest" => Ok(None),
            Some(user) => Ok(Principal::new(user.to_str().unwrap()).ok()),
            None => {
                Err(Response::builder().status(StatusCode::UNAUTHORIZED).body("".into()).unwrap())
            }
        }
    }

    fn guard(&self, access: &Access) -> Result<(), Refusal> {
        let state = self.state();
        let has_request = access.request().headers.contains_key("user");
        let is_read_only = state.is_room_frozen || state.are_requests_read_only && has_request;
        if access.is_write() && is_read_only { Err(Refusal::new("read only")) } else { Ok(()) }
    }

    async fn handle(self, machine: usize, session: Session, message: Message) -> Result<(), Close> {
        let text = message.as_text().unwrap().to_owned();
        let run = Run { machine, text: text.clone(), session: session.id(), id: session.push_id() };
        self.state().runs.push(run);
        match &*text {
            "hang" if machine == 0 => sleep(Duration::from_secs(3_600)).await,
            "retry" if machine == 0 => return Err(Retry::because("the database is away").into()),
            "slow" => sleep(SOON).await,
            "cut" if machine == 0 => self.reach(None),
            _ => {}
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Cuts the page's connection, and lets it reach one machine or none.
    fn reach(&self, machine: Option<usize>) {
        let mut state = self.state();
        state.reachable = machine;
        std::mem::take(&mut state.cut).cancel();
    }

    async fn connect(&self, user: &str) -> Client {
        let site = self.clone();
        let dial = move |_| {
            let state = site.state();
            let machine = state.reachable.and_then(|machine| site.cluster.machine(machine));
            let machine = machine.ok_or(io::ErrorKind::ConnectionRefused)?;
            Ok(site::serve(machine, state.cut.clone()))
        };
        let builder = Client::builder(["ws://127.0.0.1:1/live"]).header("user", user);
        builder.dial_with(dial).connect().await.unwrap()
    }

    async fn until_all_agree(&self) {
        sleep(Duration::from_millis(100)).await; // What the page has sent reaches its node.
        until("the nodes agree", SOON, || self.cluster.differs().is_none()).await;
    }

    /// Waits until another machine than the first has begun the push `last`. Returns what those machines have begun.
    async fn runs_elsewhere(&self, timeout: Duration) -> Vec<String> {
        let texts = || -> Vec<_> {
            let state = self.state();
            state.runs.iter().filter(|run| run.machine != 0).map(|run| run.text.clone()).collect()
        };
        until("the last push begins", timeout, || texts().contains(&"last".to_owned())).await;
        texts()
    }
}

/// Returns a push to [`ROOM`], as a client can write it without having subscribed.
fn envelope(text: &str) -> Message {
    Message::binary([b"\xffexosphere\0t", ROOM.as_bytes(), b"\n", text.as_bytes()].concat())
}

fn forbidden() -> Close {
    Close::new(CloseCode::Forbidden, "forbidden")
}

#[derive(Clone, Copy, Debug)]
enum Page {
    Closed,
    Away,
    SignedOut,
}

#[test]
#[ignore = "full tier: slow"]
fn pushes_to_a_channel_begin_soon_on_the_next_node_wherever_their_page_is() {
    for page in [Page::Closed, Page::Away, Page::SignedOut] {
        for has_left in [false, true] {
            for is_drained in [false, true] {
                println!("{page:?}, has left: {has_left}, drained: {is_drained}");
                simulate(1, async |dice| lose_node(page, has_left, is_drained, dice).await);
            }
        }
    }
}

async fn lose_node(page: Page, has_left: bool, is_drained: bool, dice: Dice) {
    let site = Site::start(NetConditions::CALM, dice).await;
    let client = site.connect("ana").await;
    let room = client.subscribe(ROOM).await.unwrap();
    for text in ["hang", "last"] {
        room.push(text).await.unwrap();
    }
    if has_left {
        room.unsubscribe();
        site.until_all_agree().await;
    }
    match page {
        Page::Closed => client.close().await,
        Page::Away => site.reach(None),
        Page::SignedOut => {
            let ana = Principal::new("ana").unwrap();
            site.state().is_room_locked = true;
            site.cluster.node(1).cluster().close_sessions(&ana, forbidden()).await.unwrap();
        }
    }
    site.until_all_agree().await;
    if is_drained {
        site.cluster.drain(0).await;
    } else {
        site.cluster.crash(0);
    }
    assert_eq!(site.runs_elsewhere(SOON).await, ["hang", "last"]);
}

#[test]
fn the_next_node_ends_a_session_that_its_client_has_closed() {
    simulate(2, async |dice| {
        let site = Site::start(NetConditions::CALM, dice).await;
        let client = site.connect("ana").await;
        let session = client.session();
        client.push("hang").await.unwrap();
        client.close().await;
        site.until_all_agree().await;
        site.cluster.crash(0);
        until("the session ends", SOON, || !site.cluster.knows(1, session)).await;
    });
}

#[test]
fn a_node_that_shuts_down_leaves_a_push_that_waits_for_its_retry_to_the_next_node() {
    simulate(2, async |dice| {
        let site = Site::start(NetConditions::CALM, dice).await;
        let client = site.connect("ana").await;
        for text in ["retry", "second", "last"] {
            client.push(text).await.unwrap();
        }
        let runs_here = || site.state().runs.iter().filter(|run| run.machine == 0).count();
        let before = runs_here();
        site.cluster.node(0).shutdown().await;
        assert_eq!(site.runs_elsewhere(SOON).await, ["retry", "second", "last"]);
        assert_eq!(runs_here(), before);
    });
}

#[derive(Clone, Copy, Debug)]
enum Sender {
    Stranger,
    JoinedByApplication,
    Reader,
    Removed,
    RefusedByGuard,
}

#[test]
fn the_next_node_drops_the_push_of_a_sender_who_may_not_write() {
    use Sender::{JoinedByApplication, Reader, RefusedByGuard, Removed, Stranger};
    for sender in [Stranger, JoinedByApplication, Reader, Removed, RefusedByGuard] {
        println!("{sender:?}");
        simulate(3, async |dice| {
            let site = Site::start(NetConditions::CALM, dice).await;
            let client = site.connect("ana").await;
            client.push("hang").await.unwrap();
            deny(&site, &client, sender).await;
            site.until_all_agree().await;
            client.push(envelope("forbidden")).await.unwrap();
            client.push("last").await.unwrap();
            client.close().await;
            site.until_all_agree().await;
            site.cluster.crash(0);
            assert_eq!(site.runs_elsewhere(SOON).await, ["hang", "last"]);
        });
    }
}

/// Makes the client a sender whose push the gate would refuse on the first node.
async fn deny(site: &Site, client: &Client, sender: Sender) {
    let node = site.cluster.node(0);
    match sender {
        Sender::Stranger => site.state().is_room_locked = true,
        Sender::JoinedByApplication => {
            site.state().is_room_locked = true;
            node.cluster().session(client.session()).unwrap().join(ROOM).await.unwrap();
        }
        Sender::Reader => {
            site.state().are_requests_read_only = true;
            client.subscribe(ROOM).await.unwrap();
        }
        Sender::Removed => {
            client.subscribe(ROOM).await.unwrap();
            site.state().is_room_locked = true;
            let ana = Principal::new("ana").unwrap();
            node.topic(ROOM).unwrap().remove_person(&ana, forbidden()).await.unwrap();
        }
        Sender::RefusedByGuard => {
            client.subscribe(ROOM).await.unwrap();
            site.state().is_room_frozen = true;
        }
    }
}

/// Method: the page leaves its new node before that node has taken the session over.
#[test]
fn a_page_does_not_get_past_authenticate_by_moving() {
    simulate(4, async |dice| {
        let delay = Duration::from_millis(100);
        let site =
            Site::start(NetConditions { delay: (delay, delay), ..NetConditions::CALM }, dice).await;
        let client = site.connect("ana").await;
        let room = client.subscribe(ROOM).await.unwrap();
        client.push("slow").await.unwrap();
        site.state().is_room_locked = true;
        room.push("forbidden").await.unwrap();
        client.push("last").await.unwrap();
        site.reach(Some(1));
        let (next, session) = (site.cluster.node(1), client.session());
        let has_moved = || next.look(|core| core.replica().owner(session)) == Some(next.id());
        until("the page has moved", SOON, has_moved).await;
        site.reach(None);
        assert_eq!(site.runs_elsewhere(2 * SESSION_KEPT).await, ["last"]);
    });
}

/// Method: the handler cuts the uplink before the acknowledgement is written, until the session has expired.
#[test]
#[ignore = "full tier: slow"]
fn a_push_keeps_its_id_in_a_later_session() {
    for user in ["ana", "guest"] {
        simulate(5, async |dice| {
            let site = Site::start(NetConditions::CALM, dice).await;
            let client = site.connect(user).await;
            let session = client.session();
            client.push("first").await.unwrap();
            let has_expired = || !site.cluster.knows(1, session);
            let returning = async {
                until("the session expires", 2 * SESSION_KEPT, has_expired).await;
                site.reach(Some(1));
            };
            let (pushed, ()) = tokio::join!(client.push("cut"), returning);
            pushed.unwrap();
            client.push("last").await.unwrap();
            assert_eq!(site.runs_elsewhere(SOON).await, ["cut", "last"]);
            let state = site.state();
            let [first, cut, again, last] = &state.runs[..] else {
                panic!("{user}: not four runs")
            };
            assert_ne!(cut.session, again.session);
            assert_eq!(cut.id, again.id, "{user}");
            assert!(first.id != cut.id && first.id != last.id && cut.id != last.id);
        });
    }
}
