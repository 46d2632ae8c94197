//! What all model clients share: the way to a node, and the loop that reconnects.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use exosphere::NodeId;
use http::{Response, request};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, client, server};
use hyper_util::rt::TokioIo;
use tokio::{io::DuplexStream, sync::Notify, time::sleep};
use tokio_tungstenite::{WebSocketStream, client_async, tungstenite::client::IntoClientRequest};
use tokio_util::sync::DropGuard;

use super::{
    rules::Record,
    site::Site,
    uplink::{Ends, Uplink},
};
use crate::{cluster::Machine, dice::Dice, spawn};

/// How many of a thousand polls a balancer sends to a node of its choice, and not to that of the last poll.
const MOVED_POLLS: u64 = 150;

/// A kind of stock client.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ClientKind {
    /// It acknowledges positions, also reads `@me`, and sends on its stream.
    #[cfg(feature = "grpc")]
    GrpcStream,
    /// It acknowledges nothing, and sends with `Send`.
    #[cfg(feature = "grpc")]
    GrpcSubscribe,
    SocketIoWebSocket,
    SocketIoPolling,
    /// It sends `Last-Event-ID` alone, and so gets a new session each time.
    EventSource,
    /// It sends its tracking id too.
    EventStream,
    /// It gets one message for each poll.
    Poll,
    /// It gets all pending messages for each poll, with their lengths.
    FramedPoll,
    AtmosphereWebSocket,
    AtmosphereStreaming,
}

/// A model of a stock client. It keeps what outlasts a connection.
pub(super) trait Model: Send + 'static {
    /// Connects, and reads until the client would reconnect.
    fn converse(&mut self, device: &Device) -> impl Future<Output = Option<()>> + Send;
}

/// A device with one client. Its user has the device's number as a name.
#[derive(Clone)]
pub(super) struct Device {
    pub(super) number: usize,
    pub(super) client_kind: ClientKind,
    pub(super) uplink: Uplink,
    /// Notified when the user has something new to send.
    pub(super) wrote: Arc<Notify>,
    site: Site,
    balancer: Arc<Mutex<Balancer>>,
}

struct Balancer {
    dice: Dice,
    last: Option<usize>,
}

/// A connection to a node. Dropping it resets the connection.
pub(super) struct Connection {
    pub(super) node: NodeId,
    _guard: DropGuard,
}

impl Device {
    pub(super) fn new(site: &Site, client_kind: ClientKind, delay: Duration, dice: Dice) -> Self {
        let number = site.record().add_client(client_kind, delay);
        let balancer = Arc::new(Mutex::new(Balancer { dice, last: None }));
        let uplink = Uplink::new(delay);
        Self { number, client_kind, uplink, wrote: Arc::default(), site: site.clone(), balancer }
    }

    /// Runs a client, which reconnects to any ready node.
    pub(super) fn run(&self, mut model: impl Model) {
        let device = self.clone();
        spawn(async move {
            loop {
                model.converse(&device).await;
                device.record().disconnect(device.number);
                device.balancer.lock().unwrap().last = None;
                device.pause().await;
            }
        });
    }

    /// Waits before another attempt.
    pub(super) async fn pause(&self) {
        let millis = 10 + self.balancer.lock().unwrap().dice.below(300);
        sleep(Duration::from_millis(millis)).await;
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        self.site.record()
    }

    /// Sends a request on a connection of its own, and returns once the head of the response is there.
    pub(super) async fn request(
        &self,
        request: request::Builder,
        body: String,
    ) -> Option<(Response<Incoming>, Connection)> {
        let (stream, connection) = self.dial(serve_http)?;
        let (mut sender, driver) =
            client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        spawn(async move { _ = driver.await });
        let request = request.header("host", "localhost").header("user", self.number);
        let response = sender.send_request(request.body(Full::new(Bytes::from(body))).unwrap());
        Some((response.await.ok()?, connection))
    }

    /// Returns a whole response, unless its status is an error.
    pub(super) async fn fetch(
        &self,
        request: request::Builder,
        body: String,
    ) -> Option<(Response<String>, NodeId)> {
        let (response, connection) = self.request(request, body).await?;
        let (head, body) = response.into_parts();
        let text = String::from_utf8(body.collect().await.ok()?.to_bytes().into()).unwrap();
        if !head.status.is_success() {
            self.note(format!("gets {} from {}: {text}", head.status, connection.node));
            return None;
        }
        Some((Response::from_parts(head, text), connection.node))
    }

    pub(super) async fn open_websocket(
        &self,
        target: &str,
    ) -> Option<(WebSocketStream<DuplexStream>, Connection)> {
        let (stream, connection) = self.dial(serve_http)?;
        let mut request = format!("ws://localhost{target}").into_client_request().unwrap();
        request.headers_mut().insert("user", self.number.into());
        Some((client_async(request, stream).await.ok()?.0, connection))
    }

    /// Connects to the node that the balancer chooses, which `serve` then serves.
    pub(super) fn dial(
        &self,
        serve: fn(&Machine, DuplexStream),
    ) -> Option<(DuplexStream, Connection)> {
        if !self.uplink.is_up() {
            return None;
        }
        let machine = self.site.cluster.machine(self.choose()?)?;
        let Ends { device, node, guard } = self.uplink.connect(machine.dead.clone());
        serve(&machine, node);
        Some((device, Connection { node: machine.node.id(), _guard: guard }))
    }

    /// Adds a step that no rule judges.
    pub(super) fn note(&self, what: String) {
        self.record().steps.step("notes", format!("{:?} {what}", self.client_kind));
    }

    fn choose(&self) -> Option<usize> {
        let mut balancer = self.balancer.lock().unwrap();
        let stays = balancer.last.is_some_and(|last| self.site.is_ready(last));
        if !stays || balancer.dice.happens(MOVED_POLLS) {
            let ready = self.site.ready();
            balancer.last = (!ready.is_empty()).then(|| balancer.dice.pick(&ready));
        }
        balancer.last
    }
}

fn serve_http(machine: &Machine, stream: DuplexStream) {
    let server = server::conn::http1::Builder::new();
    let serving = server.serve_connection(TokioIo::new(stream), machine.node.service());
    spawn(async move { _ = serving.with_upgrades().await });
}

/// Returns the next bytes of a body, or `None` at its end.
pub(super) async fn next_bytes(body: &mut Incoming) -> Option<Bytes> {
    body.frame().await?.ok()?.into_data().ok()
}

/// Removes the first text of the form `length|text` from `buffer`, if all of it is there.
pub(super) fn take_framed(buffer: &mut String) -> Option<String> {
    let (length, rest) = buffer.split_once('|')?;
    let (text, rest) = rest.split_at_checked(length.trim_start().parse().unwrap())?;
    let text = text.to_owned();
    *buffer = rest.to_owned();
    Some(text)
}
