//! The uplinks between devices and nodes. They delay bytes, and can be cut, abandoned or stalled.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::sim::Entrance;
use tokio::{
    io::{
        AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, copy, duplex, sink, split,
    },
    time::sleep,
};
use tokio_util::sync::CancellationToken;

const BUFFER_BYTES: usize = 16 << 10;

/// The uplink of one device.
#[derive(Clone)]
pub(crate) struct Uplink {
    entrance: Entrance,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_down: bool,
    delay: Duration,
    /// The node that a load balancer without sticky sessions chooses next, if the device is behind one.
    next_node: Option<usize>,
    nodes: usize,
    /// True if that balancer chooses a node for each request, and not only for each connection.
    is_per_request: bool,
    /// The node that takes connections, and neither reads nor writes.
    stalled: Option<usize>,
    /// The nodes that are out of reach.
    barred: BTreeSet<usize>,
    open: Vec<Connection>,
    /// The nodes that have got a connection since the last call of [`Uplink::take_nodes`].
    dialed: BTreeSet<usize>,
}

struct Connection {
    node: usize,
    /// Cancelled when the connection ends.
    cut: CancellationToken,
    /// Cancelled if only the device learns of that end.
    abandoned: CancellationToken,
    /// Cancelled once all that the node sends is lost.
    #[cfg_attr(not(feature = "live"), allow(dead_code, reason = "only a test of calls needs it"))]
    deafened: CancellationToken,
}

impl State {
    /// Returns the node that gets a connection which the device has meant for `dialed`.
    fn choose(&mut self, dialed: usize) -> usize {
        let Some(next) = self.next_node else { return dialed };
        let mut in_turn = (next..next + self.nodes).map(|node| node % self.nodes);
        // As nginx does, the balancer of requests passes over a node that is out of reach.
        let node = in_turn.find(|node| !self.is_per_request || !self.barred.contains(node));
        let node = node.unwrap_or(next);
        self.next_node = Some((node + 1) % self.nodes);
        node
    }
}

impl Uplink {
    pub(crate) fn new(entrance: Entrance, delay: Duration, is_balanced: bool) -> Self {
        let state =
            State { delay, next_node: is_balanced.then_some(0), nodes: 3, ..State::default() };
        Self { entrance, state: Arc::new(Mutex::new(state)) }
    }

    pub(crate) fn connect(&self, dialed: usize) -> io::Result<DuplexStream> {
        let mut state = self.state.lock().unwrap();
        let node = state.choose(dialed);
        let (device, near) = duplex(BUFFER_BYTES);
        let (far, served) = duplex(BUFFER_BYTES);
        if state.is_down || state.barred.contains(&node) || !self.entrance.accept(node, served) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let cut = CancellationToken::new();
        let abandoned = CancellationToken::new();
        let deafened = CancellationToken::new();
        state.open.retain(|connection| !connection.cut.is_cancelled());
        state.open.push(Connection {
            node,
            cut: cut.clone(),
            abandoned: abandoned.clone(),
            deafened: deafened.clone(),
        });
        state.dialed.insert(node);
        let uplink = self.clone();
        crate::spawn(async move {
            let (from_near, mut to_near) = split(near);
            let (mut from_far, mut to_far) = split(far);
            let from_node = &mut from_far;
            let carrier = &uplink;
            let incoming = async move {
                let carried = carrier.carry(node, &mut *from_node, &mut to_near);
                if deafened.run_until_cancelled(carried).await.is_none() {
                    let _ = copy(from_node, &mut sink()).await;
                }
            };
            tokio::select! {
                biased;
                () = cut.cancelled() => {}
                _ = uplink.carry(node, from_near, &mut to_far) => {}
                () = incoming => {}
            }
            cut.cancel();
            if abandoned.is_cancelled() {
                let _ = copy(&mut from_far, &mut sink()).await;
            }
        });
        Ok(device)
    }

    /// Returns whether the live nodes are linked.
    pub(crate) fn are_nodes_linked(&self) -> bool {
        self.entrance.is_linked()
    }

    /// Returns the nodes to which the device has had a connection since the last call.
    pub(crate) fn take_nodes(&self) -> BTreeSet<usize> {
        let mut state = self.state.lock().unwrap();
        let mut nodes = std::mem::take(&mut state.dialed);
        let open = state.open.iter().filter(|connection| !connection.cut.is_cancelled());
        nodes.extend(open.map(|connection| connection.node));
        nodes
    }

    /// Lets a balancer, if there is one, send each request to the next of these nodes.
    pub(crate) fn balance_requests(&self, nodes: usize) {
        let mut state = self.state.lock().unwrap();
        state.nodes = nodes;
        state.is_per_request = state.next_node.is_some();
    }

    /// Stalls the connections to a node, or to none.
    pub(crate) fn stall(&self, node: Option<usize>) {
        self.state.lock().unwrap().stalled = node;
    }

    /// Cuts all connections, and refuses new ones while `is_down`.
    pub(crate) fn cut(&self, is_down: bool) {
        let mut state = self.state.lock().unwrap();
        state.is_down = is_down;
        for connection in state.open.drain(..) {
            connection.cut.cancel();
        }
    }

    /// Cuts the connections to a node, which never learns of that. What it writes to them is lost.
    pub(crate) fn abandon(&self, node: usize) {
        let mut state = self.state.lock().unwrap();
        for connection in state.open.extract_if(.., |connection| connection.node == node) {
            connection.abandoned.cancel();
            connection.cut.cancel();
        }
    }

    /// Loses all that the nodes send on the open connections from now on.
    #[cfg(feature = "live")]
    pub(crate) fn lose_incoming(&self) {
        for connection in &self.state.lock().unwrap().open {
            connection.deafened.cancel();
        }
    }

    pub(crate) fn set_delay(&self, delay: Duration) {
        self.state.lock().unwrap().delay = delay;
    }

    pub(crate) fn mend(&self) {
        self.state.lock().unwrap().is_down = false;
    }

    /// Cuts the connections to a node and refuses new ones, or allows them again.
    pub(crate) fn bar(&self, node: usize, is_barred: bool) {
        let mut state = self.state.lock().unwrap();
        if !is_barred {
            state.barred.remove(&node);
            return;
        }
        state.barred.insert(node);
        for connection in state.open.extract_if(.., |connection| connection.node == node) {
            connection.cut.cancel();
        }
    }

    async fn carry(
        &self,
        node: usize,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(BUFFER_BYTES);
        while from.read_buf(&mut bytes).await? > 0 {
            let State { delay, is_per_request, .. } = *self.state.lock().unwrap();
            sleep(delay).await;
            while self.state.lock().unwrap().stalled == Some(node) {
                sleep(Duration::from_millis(20)).await;
            }
            // The client then needs a new connection for its next request.
            if is_per_request && bytes.starts_with(b"HTTP/1.1 2") {
                let line_end = bytes.iter().position(|&byte| byte == b'\n').unwrap() + 1;
                bytes.splice(line_end..line_end, *b"connection: close\r\n");
            }
            to.write_all(&bytes).await?;
            bytes.clear();
        }
        Ok(())
    }
}
