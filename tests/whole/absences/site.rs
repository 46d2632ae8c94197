//! The application of the seeded run, as an `App` or as raw routes. The record says what each handler must do.

use std::{
    future::ready,
    panic::resume_unwind,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use exosphere::{
    Access, Close, Handler, Message, NodeId, Principal, Refusal, Session,
    http::HeaderMap,
    live::{self, Allow, App, Caller, Channel, Data, State},
    sim::{Builder, Cluster},
};
use http::{Response, StatusCode};
use tokio::time::sleep;

use super::rules::Record;

/// The path of each connection, the channel of all devices, and one whose raw `subscribed` panics.
pub(super) const PATH: &str = "/live";
pub(super) const ROOM: &str = "/room/all";
pub(super) const BROKEN: &str = "/room/broken";

/// What a handler does.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum HandlerAction {
    Work(Duration),
    Panic,
    /// It outlasts the time limit of an `App`.
    Hang,
}

/// How the nodes of a seed are set up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    pub(super) is_app: bool,
    /// True if journals keep so little that each node that returns needs a snapshot.
    pub(super) has_short_journals: bool,
    pub(super) allows_split_brain: bool,
}

/// The record, as all parts of a run share it.
#[derive(Clone, Default)]
pub(super) struct SharedRecord(Arc<Mutex<Record>>);

impl SharedRecord {
    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }

    async fn work(&self, push: usize, node: NodeId) {
        let task = self.lock().begin_run(push, node);
        match task {
            HandlerAction::Work(time) => sleep(time).await,
            HandlerAction::Panic => resume_unwind(Box::new("a bug")),
            HandlerAction::Hang => sleep(Duration::from_secs(40)).await,
        }
        self.lock().end_run(push);
    }

    fn user_of(&self, headers: &HeaderMap) -> Option<Principal> {
        let name = headers["user"].to_str().unwrap();
        let is_signed_out = self.lock().users[name.parse::<usize>().unwrap()].is_signed_out;
        (!is_signed_out).then(|| Principal::new(name).unwrap())
    }

    fn is_member(&self, user: &Principal) -> bool {
        !self.lock().users[user.as_str().parse::<usize>().unwrap()].is_removed
    }
}

pub(super) fn start(seed: u64, setup: Setup, record: &SharedRecord) -> Cluster {
    let mut builder =
        Cluster::builder(seed).nodes(setup.nodes).allow_split_brain(setup.allows_split_brain);
    if setup.has_short_journals {
        builder = builder.core_limits(|limits| limits.tail.stable_ops = 0);
    }
    let builder = if setup.is_app { builder.mount(app(record)) } else { raw(builder, record) };
    builder.start().unwrap()
}

fn app(record: &SharedRecord) -> App<SharedRecord> {
    let sign_in = async |State(record): State<SharedRecord>, headers: HeaderMap| {
        let user = record.user_of(&headers);
        user.map_or_else(|| live::refuse("unauthorized", "signed out"), |user| Ok(Some(user)))
    };
    let member = async |State(record): State<SharedRecord>, user: Principal| {
        if record.is_member(&user) { Ok(Allow::write()) } else { live::refuse("no", "no member") }
    };
    let work =
        async |State(record): State<SharedRecord>, caller: Caller, Data(push): Data<usize>| {
            record.work(push, caller.cluster().node()).await;
            live::Result::<()>::Ok(())
        };
    App::with_state(record.clone())
        .sign_in(sign_in)
        .channel("/room/{name}", Channel::new(member).on("work", work))
}

fn raw(builder: Builder, record: &SharedRecord) -> Builder {
    let [signs, guards, paths, rooms] = [(); 4].map(|()| record.clone());
    let unauthorized =
        || Response::builder().status(StatusCode::UNAUTHORIZED).body(Bytes::new()).unwrap();
    builder
        .authenticate(move |request| {
            ready(signs.user_of(&request.headers).map(Some).ok_or_else(unauthorized))
        })
        .route(PATH, move || PushHandler(paths.clone()))
        .route("/room/{name}", move || PushHandler(rooms.clone()))
        .authorize("/room/{name}", move |access: Access| {
            let is_member = guards.is_member(access.principal().unwrap());
            ready(if is_member { Ok(()) } else { Err(Refusal::new("no member")) })
        })
}

struct PushHandler(SharedRecord);

impl Handler for PushHandler {
    async fn subscribed(&self, session: &Session) {
        if session.path().as_str() == BROKEN {
            resume_unwind(Box::new("a bug"));
        }
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        self.0.work(push_in(&message), session.cluster().node()).await;
        Ok(())
    }
}

/// Returns the text of a push, which both kinds of application understand.
pub(super) fn text_of(push: usize) -> String {
    format!(r#"["work",{push}]"#)
}

pub(super) fn push_in(message: &Message) -> usize {
    message.parse_json::<(String, usize)>().unwrap().1
}
