//! A client that reads an event stream, and reconnects to another machine when its own is gone.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::{Body, SessionId};
use http::{Request, request};
use http_body_util::BodyExt;
use hyper::service::Service;

use super::{
    cluster::{Cluster, Machine, ROOM},
    spawn,
};

/// How long a client waits before it tries the next machine.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns a request for the event stream of a topic.
pub(crate) fn asks_for(path: &str) -> request::Builder {
    Request::get(path).header("Host", "localhost").header("Accept", "text/event-stream")
}

/// A client that reads the topic [`ROOM`].
pub(crate) struct Reader(Mutex<Received>);

/// The record of what a client has received.
#[derive(Default)]
struct Received {
    session: Option<SessionId>,
    /// The numbers of the messages from each origin.
    heard: BTreeMap<usize, Vec<u64>>,
    position: Option<String>,
    comebacks: usize,
    wrong: Option<String>,
}

impl Reader {
    /// Connects to `machine`.
    pub(crate) fn start(cluster: &Arc<Cluster>, machine: usize) -> Arc<Self> {
        let reader = Arc::new(Self(Mutex::default()));
        let (reading, cluster) = (Arc::clone(&reader), Arc::clone(cluster));
        spawn(async move {
            for at in machine..usize::MAX {
                let running = cluster.running();
                reading.visit(&cluster, running[at % running.len()]).await;
                tokio::time::sleep(PAUSE).await;
            }
        });
        reader
    }

    /// Returns the client's session, once it has one.
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.seen().session
    }

    /// Returns the numbers of the messages from an origin, in the order in which they arrived.
    pub(crate) fn heard(&self, origin: usize) -> Vec<u64> {
        self.seen().heard.get(&origin).cloned().unwrap_or_default()
    }

    /// Returns how often the client has continued its session on a new connection.
    pub(crate) fn comebacks(&self) -> usize {
        self.seen().comebacks
    }

    /// Returns the violated guarantee that the client has noticed, if any.
    pub(crate) fn wrong(&self) -> Option<String> {
        self.seen().wrong.clone()
    }

    fn seen(&self) -> MutexGuard<'_, Received> {
        self.0.lock().expect("no holder of the lock panics")
    }

    /// Reads from a machine until the connection ends.
    async fn visit(&self, cluster: &Cluster, machine: usize) {
        let (session, position) = {
            let seen = self.seen();
            (seen.session, seen.position.clone())
        };
        // A machine that started during a partition may not know the session, and would give the client
        // a new one. That is no bug, but would fail the checks, so the client skips this machine.
        if session.is_some_and(|session| !cluster.knows(machine, session)) {
            return;
        }
        let Some(Machine { node, dead, .. }) = cluster.machine(machine) else { return };
        let mut request = asks_for(ROOM);
        if let Some(session) = session {
            request = request.header("X-Atmosphere-tracking-id", session.to_string());
        }
        if let Some(position) = position {
            request = request.header("Last-Event-ID", position);
        }
        let request = request.body(String::new()).expect("the request is valid");
        let reading = async {
            let response = node.service().call(request).await.expect("the service never fails");
            assert!([200, 503].contains(&response.status().as_u16()), "{response:?}");
            if response.status() == 200 {
                let id = &response.headers()["x-atmosphere-tracking-id"];
                let id = id.to_str().expect("an id is text").parse().expect("the id is valid");
                self.handle_attached(id);
                self.read(response.into_body()).await;
            }
        };
        tokio::select! {
            biased;
            () = dead.cancelled() => {}
            () = reading => {}
        }
    }

    fn handle_attached(&self, session: SessionId) {
        let mut seen = self.seen();
        match seen.session.replace(session) {
            None => {}
            Some(before) if before == session => seen.comebacks += 1,
            Some(before) => seen.wrong = Some(format!("{before} was replaced by {session}")),
        }
    }

    async fn read(&self, body: Body) {
        let mut body = pin!(body);
        let mut text = String::new();
        while let Some(Ok(frame)) = body.frame().await {
            let piece = frame.into_data().expect("the stream has no trailers");
            text += str::from_utf8(&piece).expect("events are text");
            while let Some((event, rest)) = text.split_once("\r\n\r\n") {
                self.handle_event(event);
                text = rest.to_owned();
            }
        }
    }

    fn handle_event(&self, event: &str) {
        let field = |name| {
            let value = event.split("\r\n").find_map(|line| line.strip_prefix(name))?;
            Some(value.strip_prefix(' ').unwrap_or(value))
        };
        let mut seen = self.seen();
        if let Some(position) = field("id:") {
            seen.position = Some(position.to_owned());
        }
        let Some((origin, number)) = field("data:").and_then(|data| data.split_once(' ')) else {
            return;
        };
        let (origin, number) = (
            origin.parse().expect("the origin is a number"),
            number.parse().expect("the number is valid"),
        );
        let is_back = seen.comebacks > 0;
        let heard = seen.heard.entry(origin).or_default();
        if heard.last().is_none_or(|last| *last < number) {
            heard.push(number);
        } else if !heard.contains(&number) {
            seen.wrong =
                Some(format!("message {number} of {origin} arrived late, after {heard:?}"));
        } else if !is_back {
            seen.wrong = Some(format!("message {number} of {origin} arrived twice"));
        }
    }
}
