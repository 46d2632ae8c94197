//! The connections of a simulated client, with both of their ends.
//!
//! The node's end does what `server::websocket::session_socket` does, without encoding anything.

use std::{future::poll_fn, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{Client, client_state::ClientState, network::Network, node::SimulatedNode};
use crate::{
    base::clock,
    hub,
    hub::{
        Application, Call, Hub, Requester, connection,
        connection::{Evidence, Transport},
    },
    id::{SessionId, TopicName},
    proto::{Batch, Close, CloseCode, Core, Holder, Push, PushFacts},
    server::{Feed, feed::BUDGET},
};

/// The connection that handlers see for every simulated client.
const CONNECTED: connection::Connection =
    connection::Connection { transport: Transport::WebSocket, evidence: Evidence::Client };

/// How long a returning client may wait for a node to learn of its session.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a client waits before it connects again.
const RETRY: Duration = Duration::from_millis(200);

/// What the test wants a client to do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Intent {
    /// Connect to the node with this index, or to the next running one.
    Connected(usize),
    /// Stay disconnected, and perhaps reconnect later.
    Away,
    /// End the session for good.
    Over,
}

/// The handle with which a test tells a client's [`Dialer`] to connect, disconnect or close.
#[derive(Clone, Debug)]
pub(super) struct Controls {
    intent: watch::Sender<Intent>,
    nodes: usize,
}

impl Controls {
    pub(super) fn set(&self, intent: Intent) {
        if let Intent::Connected(node) = intent {
            assert!(node < self.nodes, "there are {} nodes, counted from 0", self.nodes);
        }
        self.intent.send_replace(intent);
    }
}

/// Decides when a client connects, and to which node.
pub(super) struct Dialer {
    pub(super) network: Arc<Network>,
    intent: watch::Receiver<Intent>,
    /// The node that the last attempt was meant for.
    last_dialed_node: Option<usize>,
}

impl Dialer {
    /// Creates the dialer of a client that connects to `node` first.
    pub(super) fn new(network: &Arc<Network>, node: usize) -> (Self, Controls) {
        let (sender, intent) = watch::channel(Intent::Away);
        let controls = Controls { intent: sender, nodes: network.len() };
        controls.set(Intent::Connected(node));
        (Self { network: Arc::clone(network), intent, last_dialed_node: None }, controls)
    }

    /// Waits until the client reaches a node. Returns `None` once the test has closed the client.
    ///
    /// `intent` says whether the test wants the client connected, and to which node. A repeated attempt at the same
    /// node first waits for `RETRY`. If that node is down or has stopped, the client takes the next one that serves.
    pub(super) async fn dial(&mut self) -> Option<Arc<SimulatedNode>> {
        loop {
            if self
                .last_dialed_node
                .take()
                .is_some_and(|node| *self.intent.borrow() == Intent::Connected(node))
            {
                sleep(RETRY + self.network.latency()).await;
            }
            let intent = *self.intent.borrow_and_update();
            match intent {
                Intent::Connected(node) => {
                    self.last_dialed_node = Some(node);
                    if let Some(sim_node) = self.network.first_serving_from(node) {
                        sleep(self.network.latency()).await;
                        return Some(sim_node);
                    }
                }
                Intent::Away => self.intent.changed().await.ok()?,
                Intent::Over => return None,
            }
        }
    }

    /// Runs a connection. Returns `None` if its node crashes or the test ends it first.
    pub(super) async fn run_connection<T>(
        &mut self,
        sim_node: &SimulatedNode,
        connection: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            () = sim_node.crashed() => None,
            _ = self.intent.changed() => None,
            ended = connection => Some(ended),
        }
    }

    /// Returns whether the test has closed the client.
    pub(super) fn is_closed(&self) -> bool {
        *self.intent.borrow() == Intent::Over
    }
}

/// Runs the connections of a client, until it is gone for good.
pub(super) async fn run(mut dialer: Dialer, path: TopicName, holder: Holder, client: Client) {
    while let Some(sim_node) = dialer.dial().await {
        if let Some(close) = connect(&mut dialer, &sim_node, &path, &holder, &client.state).await {
            client.state.lock().ended = Some(close);
            return;
        }
    }
}

/// Runs one connection. Returns the close if the client must not reconnect.
///
/// First lets the node catch up on the client's session. Then passes the gate, attaches the session, tells the handler
/// that it is ready or has resumed, and serves the client until the connection ends.
async fn connect(
    dialer: &mut Dialer,
    sim_node: &SimulatedNode,
    path: &TopicName,
    holder: &Holder,
    state: &Mutex<ClientState>,
) -> Option<Close> {
    let network = Arc::clone(&dialer.network);
    let requested_session = state.lock().session;
    let arrived = clock::now();
    if let Some(requested_session) = requested_session {
        catch_up(&sim_node.hub, requested_session, network.len()).await;
    }
    let waited = clock::now() - arrived;
    let requester = Requester::without_request(holder.principal.clone());
    let admitted = sim_node.routes.admit(&requester, path, hub::Intent::Connect).await;
    let may_evict = false;
    let admitted = admitted.and_then(|permit| {
        sim_node.hub.check_session(&permit, requested_session, may_evict).map(|()| permit)
    });
    let permit = match admitted {
        Ok(permit) => permit,
        Err(denial) => return denial.is_final().then(|| denial.close().clone()),
    };
    let http_request = None;
    let attached = sim_node.hub.attach_after(
        waited,
        requested_session,
        network.fresh_session(),
        &permit,
        CONNECTED,
        http_request,
    );
    let mailbox = sim_node.routes.mailbox(&permit, Some(attached.session));
    let mailbox = mailbox.expect("there is a route for the path");
    sim_node.hub.grant_connection(attached.key, &permit);
    if attached.ready_due {
        mailbox.post(Call::Ready);
    } else if attached.resumed {
        mailbox.post(Call::Resumed);
    }
    state.lock().handle_attached(attached.session, network.roll());
    let feed = Feed::new(Arc::clone(&sim_node.hub), mailbox, attached);
    let ended = dialer.run_connection(sim_node, serve(&feed, &network, state)).await;
    state.lock().is_connected = false;
    if sim_node.is_crashed() {
        return None; // The client learns nothing from a dead node.
    }
    if dialer.is_closed() {
        feed.close();
    }
    let is_final = |close: &Close| {
        matches!(
            close.code,
            CloseCode::Normal | CloseCode::Policy | CloseCode::Forbidden | CloseCode::Superseded
        )
    };
    ended.filter(is_final)
}

/// Waits until this node learns of a session that it does not know yet. A node that has just started must meet one of
/// the other `nodes` first.
async fn catch_up(hub: &Hub, requested_session: SessionId, nodes: usize) {
    let is_known = |core: &Core| core.replica().session(requested_session).is_some();
    let knows_all = |core: &Core| core.is_caught_up() && (nodes == 1 || !core.is_alone());
    let caught_up = hub.until_reported(|core| is_known(core) || knows_all(core));
    let _ = timeout(CATCH_UP_TIMEOUT, caught_up).await; // After that, the client begins a new session.
}

/// Runs a simulated connection: sends the client's pushes, delivers the node's messages, and acknowledges each batch,
/// with network latency in between. Returns the close with which the node ends the connection.
async fn serve(feed: &Feed, network: &Network, state: &Mutex<ClientState>) -> Close {
    loop {
        let next_batch = poll_fn(|cx| {
            state.lock().push_waker = Some(cx.waker().clone());
            push(feed, state);
            let wanted_mark = None;
            feed.poll(BUDGET, wanted_mark, cx)
        });
        let batch = match next_batch.await {
            Ok((batch, _)) => batch,
            Err(close) => return close,
        };
        sleep(network.latency()).await;
        apply_batch(&batch, &mut state.lock());
        let topic_of_position = None; // A simulated client keeps no position.
        let Some((mark, _)) = feed.mark(topic_of_position) else { continue };
        sleep(network.latency()).await;
        feed.acknowledge(mark);
    }
}

/// Pushes the messages that this connection has not pushed yet, as far as the node accepts them.
fn push(feed: &Feed, state: &Mutex<ClientState>) {
    let fleeting = state.lock().next_fleeting.take();
    if let Some(message) = fleeting {
        let _ = feed.mailbox().try_post(Call::Message(message)); // Dropped if it is full.
    }
    loop {
        let Some((key, message)) = state.lock().to_push() else { return };
        match feed.push_with(&key, &message, PushFacts::of_key(&key)) {
            Ok(Push::Accepted) => state.lock().handle_pushed(&key),
            Ok(Push::Later) => return,
            Ok(Push::Refused(why)) => state.lock().handle_refused(&key, why.to_string()),
            Err(close) => state.lock().handle_refused(&key, close.reason.into_owned()),
        }
    }
}

/// Applies a batch from the node to the client's state: acknowledgements, gaps and messages.
fn apply_batch(batch: &Batch, state: &mut ClientState) {
    batch.acknowledged.iter().for_each(|stored| state.handle_acknowledged(&stored.key));
    state.gaps += batch.gaps.len();
    state.fleeting.extend(batch.fleeting.iter().map(|entry| entry.message().clone()));
    batch.entries.iter().for_each(|entry| state.handle_message(entry));
}
