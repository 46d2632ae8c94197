//! The application of the seeded run. Each push says what its handler must do.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use exosphere::{
    Access, Close, Handler, HandlerError, Message, Principal, Refusal, Retry, Session, sim::Cluster,
};
use http::{Response, StatusCode, request::Parts};
use tokio::time::sleep;

use super::rules::Record;

/// The path of each connection, and the channel that each device pushes to.
pub(super) const PATH: &str = "/live";
pub(super) const ROOM: &str = "/room/all";

/// How long a session waits for its client. No fault of a node keeps a client away for so long.
pub(super) const SESSION_KEPT: Duration = Duration::from_secs(40);

/// What a handler does after its wait.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum HandlerAction {
    Publish,
    Fail,
    Refuse,
    /// It asks for this many further runs, and then publishes.
    Retry(usize),
    AskClient,
    /// It lets the device into the channel `/granted/` and the push's number.
    Grant,
}

/// The record, as all parts of a run share it.
#[derive(Clone, Default)]
pub(super) struct SharedRecord(Arc<Mutex<Record>>);

impl SharedRecord {
    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }
}

pub(super) fn start(
    seed: u64,
    nodes: usize,
    guard_time: Duration,
    record: &SharedRecord,
) -> Cluster {
    let [signs, guards, grants, paths, rooms] = [(); 5].map(|()| record.clone());
    Cluster::builder(seed)
        .nodes(nodes)
        .core_limits(|limits| limits.session_kept = SESSION_KEPT)
        .authenticate(move |request| std::future::ready(sign_in(&signs, &request)))
        .route(PATH, move || PushHandler(paths.clone()))
        .route("/room/{name}", move || PushHandler(rooms.clone()))
        .authorize("/room/{name}", move |access: Access| {
            let visit = access.principal().unwrap().as_str().parse().unwrap();
            guards.lock().occupy(visit, guard_time);
            async move {
                sleep(guard_time).await;
                Ok(())
            }
        })
        .authorize("/granted/{push}", move |access: Access| {
            let is_granted = grants.lock().has_run(access.param("push").unwrap().parse().unwrap());
            std::future::ready(if is_granted { Ok(()) } else { Err(Refusal::new("not yet")) })
        })
        .remember_access(Duration::from_secs(if seed % 4 == 3 { 5 } else { 0 }))
        .start()
        .unwrap()
}

/// A token is the number of a device's sign-in, and the milliseconds at which it expires.
fn sign_in(record: &SharedRecord, request: &Parts) -> Result<Option<Principal>, Response<Bytes>> {
    let (visit, until) = request.headers["token"].to_str().unwrap().split_once(' ').unwrap();
    let mut record = record.lock();
    let number: usize = visit.parse().unwrap();
    let is_fresh = record.steps.now().as_millis() < until.parse().unwrap();
    if is_fresh && !record.visits[number].is_signed_out {
        return Ok(Principal::new(visit).ok());
    }
    record.refuse_token(number);
    Err(Response::builder().status(StatusCode::UNAUTHORIZED).body(Bytes::new()).unwrap())
}

struct PushHandler(SharedRecord);

impl Handler for PushHandler {
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let push = message.as_text().unwrap().parse().unwrap();
        let node = session.cluster().node();
        let (run, wait, task) = self.0.lock().begin_run(push, node, session);
        sleep(wait).await;
        let result = match task {
            HandlerAction::Fail => Err(HandlerError::from("the database is away").into()),
            HandlerAction::Refuse => Err(Refusal::new("no").into()),
            HandlerAction::Retry(1..) => Err(Retry::because("the database is away").into()),
            HandlerAction::AskClient => {
                let answer = session.ask("sure?", Duration::from_secs(20)).await;
                self.0.lock().check_answer(run, answer.is_ok());
                Ok(())
            }
            _ => session.topic().publish(message).await.map(drop).map_err(Close::from),
        };
        self.0.lock().end_run(run, matches!(task, HandlerAction::Retry(1..)));
        result
    }
}
