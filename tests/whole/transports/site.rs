//! The application of the seeded run: one route, one namespace of Socket.IO, and inboxes.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::{
    Builder, Close, Handler, HandlerError, History, Message, Principal, Refusal, Session,
    live::App,
    socketio::{Event, Namespace, Socket, SocketIo},
};
use futures_util::FutureExt;
use http::request::Parts;
use tokio::time::sleep;

use super::rules::Record;
use crate::{
    cluster::{Cluster, addr, until},
    deploys::site::get,
};

/// Three machines run, and one more while a node is replaced.
pub(super) const MACHINES: usize = 4;

/// The path of the route, that of the namespace, and the topic that the handlers of both join.
pub(super) const PATH: &str = "/doors/live";
pub(super) const NAMESPACE: &str = "/doors/shop";
pub(super) const JOINED: &str = "/doors/joined";

/// The nodes and the record, as all parts of a run share them.
#[derive(Clone)]
pub(super) struct Site {
    pub(super) cluster: Arc<Cluster>,
    record: Arc<Mutex<Record>>,
}

impl Site {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, record: Arc::default() }
    }

    /// Starts a node that knows the addresses of the running ones, and waits until it is ready.
    pub(super) async fn start(&self, machine: usize) {
        self.cluster.try_start(machine, |builder| self.configure(builder)).await.unwrap();
        let node = self.cluster.node(machine).id();
        self.record().steps.step("starts", format!("machine {machine} runs node {node}"));
        until("a new node is ready", Duration::from_secs(30), || self.is_ready(machine)).await;
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    /// Returns the machines to which a balancer sends clients.
    pub(super) fn ready(&self) -> Vec<usize> {
        self.cluster.running().into_iter().filter(|&machine| self.is_ready(machine)).collect()
    }

    pub(super) fn is_ready(&self, machine: usize) -> bool {
        self.cluster.machine(machine).is_some_and(|machine| {
            get(&machine.node, "/healthz").now_or_never().expect("a probe never waits").0 == 200
        })
    }

    fn configure(&self, mut builder: Builder) -> Builder {
        for other in self.cluster.running() {
            builder = builder.seed(addr(other).to_string());
        }
        let user =
            |request: Parts| Principal::new(request.headers.get("user")?.to_str().ok()?).ok();
        let site = self.clone();
        let shop = Namespace::new()
            .on_connect(async |socket: Socket, _| Ok(socket.session().join(JOINED).await?))
            .on_keyed("order", move |socket, event| site.clone().order(socket, event));
        builder
            .authenticate(move |request| std::future::ready(Ok(user(request))))
            .route(PATH, self.clone())
            .socket_io(SocketIo::new().recovery(true).ns(NAMESPACE, shop))
            .history(PATH, History::default())
            .mount(App::new().inbox(History::default()))
    }

    /// Answers a keyed event with its own number.
    async fn order(self, socket: Socket, event: Event) -> Result<(), HandlerError> {
        let (send, _key): (usize, String) = event.parse()?;
        self.work(socket.session(), send).await;
        Ok(event.acknowledge(send)?)
    }

    async fn work(&self, session: &Session, send: usize) {
        let takes = self.record().begin_run(send, session.cluster().node(), session.push_id());
        sleep(takes).await;
    }
}

impl Handler for Site {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        session.join(PATH).await?;
        Ok(session.join(JOINED).await?)
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let send = message.as_text().unwrap().parse().unwrap();
        self.work(session, send).await;
        if is_refused(send) { Err(Refusal::new(format!("not {send}")).into()) } else { Ok(()) }
    }
}

/// Returns whether the route's handler refuses the keyed send with this number.
pub(super) fn is_refused(send: usize) -> bool {
    send.is_multiple_of(3)
}
