//! The record of what was published, sent and received, and the rules that it must keep.
//!
//! | rule | meaning |
//! |---|---|
//! | all | A client gets each message of its topics. No limit is reached, so only a kill or a cut can cause a gap. |
//! | once | It gets each message once, with the same id everywhere. A client without positions may get its last ones again. |
//! | order | It gets what one node has published to one topic in that order. |
//! | one run | A keyed send is handled once, in its client's order, with a `push_id()`. |
//! | outcome | Its client gets the handler's true answer or refusal. |
//! | session | A client keeps its session. |
//! | soon | A message or an outcome takes at most 5 s, counted while the uplink is up and the nodes are linked. |

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use exosphere::{MessageId, NodeId, SessionId};

use super::{
    device::ClientKind,
    excusing::{NodeAction, excuse_for_missing},
};
use crate::{excuses::Excuse, faults::FaultLog, record::StepLog, soon::SOON};

/// The longest delay of a client's uplink. A node has decided on a gap that long before its client reports it.
pub(super) const LONGEST_DELAY: Duration = Duration::from_millis(150);

/// Where a message is published.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Target {
    Path,
    Namespace,
    Joined,
    /// `Session::send` to the client with this number.
    Session(usize),
    /// The inbox of that client's user.
    Inbox(usize),
}

#[derive(Default)]
pub(super) struct Record {
    pub(super) steps: StepLog,
    pub(super) faults: FaultLog<Duration>,
    clients: Vec<Client>,
    messages: Vec<Published>,
    sends: Vec<KeyedSend>,
}

struct Client {
    client_kind: ClientKind,
    delay: Duration,
    session: Option<SessionId>,
    inbox_session: Option<String>,
    /// The node of its connection.
    node: Option<NodeId>,
    /// Its last delivery, which has given it its position.
    last_delivery: Option<NodeAction>,
    /// When each of its connections has ended.
    ends: Vec<Duration>,
    /// The time during which its uplink was up and the nodes were linked.
    clock: Duration,
    /// The messages that it has yet to get, each with the `clock` of its publishing.
    owed: BTreeMap<usize, Duration>,
    /// The last delivery of each message, and the number of its connection.
    received: BTreeMap<usize, (NodeAction, usize)>,
    newest: BTreeMap<(NodeId, Target), usize>,
    /// Its sends without an outcome, and the `clock` since which the first of them is the first.
    unanswered: BTreeSet<usize>,
    waits_since: Duration,
    /// The newest of its sends that has run.
    newest_run: Option<(usize, NodeAction)>,
}

struct Published {
    id: MessageId,
    target: Target,
    /// The id that gRPC clients were given.
    #[cfg_attr(not(feature = "grpc"), expect(dead_code, reason = "only gRPC has ids"))]
    label: Option<String>,
}

struct KeyedSend {
    client: usize,
    takes: Duration,
    runs: Vec<(NodeAction, Option<String>)>,
}

impl Client {
    /// Returns whether the guarantees cover the messages of `target` for the client with this number.
    fn reads(&self, number: usize, target: Target) -> bool {
        let is_socket_io =
            matches!(self.client_kind, ClientKind::SocketIoWebSocket | ClientKind::SocketIoPolling);
        match target {
            Target::Path => !is_socket_io,
            Target::Namespace => is_socket_io,
            // A new session resumes only the topic of its path.
            Target::Joined => self.client_kind != ClientKind::EventSource,
            Target::Session(client) | Target::Inbox(client) => client == number,
        }
    }

    /// Returns how long before the end of a connection a message may have come that comes again.
    fn repeats(&self) -> Option<Duration> {
        match self.client_kind {
            // A ping waits for the pong before it, and its own pong is under way too.
            ClientKind::AtmosphereWebSocket => Some(Duration::from_millis(750) + 3 * self.delay),
            ClientKind::AtmosphereStreaming => Some(Duration::from_secs(32)),
            _ => None,
        }
    }
}

impl Record {
    pub(super) fn add_client(&mut self, client_kind: ClientKind, delay: Duration) -> usize {
        self.steps.step(
            "clients",
            format!("{client_kind:?} is client {}, {delay:?} away", self.clients.len()),
        );
        self.clients.push(Client {
            client_kind,
            delay,
            session: None,
            inbox_session: None,
            node: None,
            last_delivery: None,
            ends: Vec::new(),
            clock: Duration::ZERO,
            owed: BTreeMap::new(),
            received: BTreeMap::new(),
            newest: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            waits_since: Duration::ZERO,
            newest_run: None,
        });
        self.clients.len() - 1
    }

    /// Notes that a node has named the client's session.
    pub(super) fn connect(&mut self, client: usize, session: &str, node: NodeId) {
        let client = &mut self.clients[client];
        let client_kind = client.client_kind;
        if client.node.replace(node) != Some(node) {
            self.steps.step("connections", format!("{client_kind:?} is at {node}"));
        }
        let session = session.parse().unwrap();
        let is_kept = client.session.replace(session).is_none_or(|earlier| earlier == session);
        self.steps.check(
            is_kept || client_kind == ClientKind::EventSource,
            format!("session: {client_kind:?} has a new one"),
        );
    }

    #[cfg(feature = "grpc")]
    pub(super) fn open_inbox(&mut self, client: usize, session: &str) {
        let earlier = self.clients[client].inbox_session.replace(session.to_owned());
        self.steps.check(
            earlier.is_none_or(|earlier| earlier == session),
            "session: an inbox has a new one",
        );
    }

    pub(super) fn disconnect(&mut self, client: usize) {
        let client = &mut self.clients[client];
        if client.node.take().is_some() {
            client.ends.push(self.steps.now());
            self.steps.step("disconnects", format!("{:?} is disconnected", client.client_kind));
        }
    }

    /// Returns the text of the next message. Socket.IO reads it as an event.
    pub(super) fn next_text(&self) -> String {
        format!("[\"news\",{}]", self.messages.len())
    }

    pub(super) fn publish(&mut self, target: Target, id: MessageId) {
        let message = self.messages.len();
        self.steps.step("messages", format!("message {message} to {target:?} is {id}"));
        self.messages.push(Published { id, target, label: None });
        for (number, client) in self.clients.iter_mut().enumerate() {
            if client.reads(number, target) {
                client.owed.insert(message, client.clock);
            }
        }
    }

    /// Records the loss of what a killed node has published, unless a survivor has it. That breaks no promise from
    /// `first_unsafe` on. Before that, it needs the excuse that the node `was_cut_off`, which counts once for each node.
    pub(super) fn lose(
        &mut self,
        first_unsafe: MessageId,
        was_cut_off: bool,
        has_survived: impl Fn(MessageId) -> bool,
    ) {
        let killed = first_unsafe.origin;
        for (number, message) in self.messages.iter().enumerate() {
            if message.id.origin != killed || has_survived(message.id) {
                continue;
            }
            if message.id.seq < first_unsafe.seq {
                let what = format!("all: message {number} was safe, and is lost");
                if was_cut_off {
                    self.steps.excuse(Excuse::OnlyCopyLost, killed, what);
                } else {
                    self.steps.check(false, what);
                }
            }
            for client in &mut self.clients {
                client.owed.remove(&number);
            }
        }
    }

    pub(super) fn receive(&mut self, number: usize, text: &str, node: NodeId) {
        let message = number_in(text);
        let Published { id, target, .. } = self.messages[message];
        let client = &mut self.clients[number];
        let client_kind = client.client_kind;
        let delivery = NodeAction { node, at: self.steps.now() };
        client.last_delivery = Some(delivery);
        if client_kind == ClientKind::EventSource && target == Target::Joined {
            return;
        }
        let what = format!("{client_kind:?} gets message {message} of {target:?} from {node}");
        self.steps.step("deliveries", &what);
        self.steps.check(client.reads(number, target), format!("all: {what}, which is for others"));
        client.owed.remove(&message);
        let connection = client.ends.len();
        let Some((earlier, its_connection)) =
            client.received.insert(message, (delivery, connection))
        else {
            let newest = client.newest.entry((id.origin, target)).or_insert(message);
            self.steps.check(*newest <= message, format!("order: {what} after {newest}"));
            *newest = message.max(*newest);
            return;
        };
        let (Some(repeats), Some(&end)) = (client.repeats(), client.ends.get(its_connection))
        else {
            return self.steps.check(false, format!("once: {what} again"));
        };
        if end <= earlier.at + repeats {
            self.steps.step("repeats", "which its protocol allows");
        } else if let Some(excuse) = excuse_for_missing(&self.faults, earlier, delivery, repeats) {
            self.steps.excuse(
                excuse,
                format!("{client_kind:?} {message}"),
                format!("{what} again"),
            );
        } else {
            self.steps
                .check(false, format!("once: {what} again, {:?} before a break", end - earlier.at));
        }
    }

    /// Checks that a message always has the same id, and no other message has it.
    #[cfg(feature = "grpc")]
    pub(super) fn check_id(&mut self, text: &str, label: Option<&str>) {
        let message = number_in(text);
        let owner = self.messages.iter().position(|other| other.label.as_deref() == label);
        let earlier =
            std::mem::replace(&mut self.messages[message].label, label.map(str::to_owned));
        let holds = label.is_some() && owner == earlier.map(|_| message);
        self.steps.check(holds, format!("once: message {message} has the id {label:?}"));
    }

    /// Judges a gap. A new session gets one if its position names what only an unreachable node has.
    pub(super) fn report_gap(&mut self, client: usize, gap: &str, node: NodeId) {
        let Client { client_kind, last_delivery, .. } = self.clients[client];
        let what = format!("{client_kind:?} gets a gap from {node}: {gap}");
        let report = NodeAction { node, at: self.steps.now() };
        let earlier = last_delivery.filter(|_| client_kind == ClientKind::EventSource);
        match earlier
            .and_then(|earlier| excuse_for_missing(&self.faults, earlier, report, LONGEST_DELAY))
        {
            Some(_) => self.steps.excuse(Excuse::UnreachablePosition, format!("{report:?}"), what),
            None => self.steps.check(false, format!("all: {what}")),
        }
    }

    /// Gives a client something to send, whose handler `takes` that long.
    pub(super) fn write(&mut self, number: usize, takes: Duration) {
        let client = &mut self.clients[number];
        self.steps.step("sends", format!("{:?} has send {}", client.client_kind, self.sends.len()));
        if client.unanswered.is_empty() {
            client.waits_since = client.clock;
        }
        client.unanswered.insert(self.sends.len());
        self.sends.push(KeyedSend { client: number, takes, runs: Vec::new() });
    }

    /// Notes that a handler begins, and returns how long it takes.
    pub(super) fn begin_run(
        &mut self,
        number: usize,
        node: NodeId,
        push_id: Option<String>,
    ) -> Duration {
        let send = &mut self.sends[number];
        // A killed node's tasks go on for a moment, but nobody hears of them.
        if self.faults.has_died(node) {
            return send.takes;
        }
        let client = &mut self.clients[send.client];
        let what = format!("send {number} of {:?} runs on {node}", client.client_kind);
        self.steps.step("runs", &what);
        let has_id = push_id.is_some() && send.runs.iter().all(|(_, earlier)| *earlier == push_id);
        self.steps.check(has_id, format!("one run: {what} as {push_id:?}"));
        let run = NodeAction { node, at: self.steps.now() };
        let mut conflicts: Vec<_> =
            send.runs.iter().map(|(earlier, _)| (*earlier, "again")).collect();
        match client.newest_run {
            Some((newest, earlier)) if newest > number && conflicts.is_empty() => {
                conflicts.push((earlier, "after a later one"));
            }
            Some((newest, _)) if newest > number => {}
            _ => client.newest_run = Some((number, run)),
        }
        for (earlier, how) in conflicts {
            match excuse_for_missing(&self.faults, earlier, run, Duration::ZERO) {
                Some(excuse) => self.steps.excuse(excuse, number, format!("{what} {how}")),
                None => self.steps.check(false, format!("one run: {what} {how}")),
            }
        }
        send.runs.push((run, push_id));
        send.takes
    }

    pub(super) fn answer(&mut self, number: usize, is_true: bool, outcome: &str) {
        let send = &self.sends[number];
        let client = &mut self.clients[send.client];
        let what = format!("send {number} of {:?} has the outcome {outcome}", client.client_kind);
        self.steps.step("outcomes", &what);
        self.steps.check(is_true && !send.runs.is_empty(), format!("outcome: {what}"));
        if client.unanswered.first() == Some(&number) {
            client.waits_since = client.clock;
        }
        client.unanswered.remove(&number);
    }

    /// Counts time in which nothing kept a client from being served.
    pub(super) fn pass(&mut self, client: usize, time: Duration) {
        let client = &mut self.clients[client];
        let client_kind = client.client_kind;
        client.clock += time;
        let is_due = |since: Duration| (SOON..SOON + time).contains(&(client.clock - since));
        if let Some((message, _)) =
            client.owed.first_key_value().filter(|(_, since)| is_due(**since))
        {
            // A message that never comes breaks another rule too, which `conclude` names.
            self.steps.check(false, format!("soon: {client_kind:?} waits for message {message}"));
        }
        if let Some(send) = client.unanswered.first().filter(|_| is_due(client.waits_since)) {
            self.steps.check(
                false,
                format!("soon: {client_kind:?} waits for the outcome of send {send}"),
            );
        }
    }

    /// Checks that nothing is missing in the end. Prints the counts, or fails with the steps.
    pub(super) fn conclude(&mut self) {
        for Client { client_kind, owed, unanswered, .. } in &self.clients {
            self.steps
                .check(owed.is_empty(), format!("all: {client_kind:?} lacks {:?}", owed.keys()));
            self.steps.check(
                unanswered.is_empty(),
                format!("outcome: {client_kind:?} lacks {unanswered:?}"),
            );
        }
        self.steps.conclude();
    }

    pub(super) fn session(&self, client: usize) -> Option<SessionId> {
        self.clients[client].session
    }

    pub(super) fn has_inbox(&self, client: usize) -> bool {
        self.clients[client].inbox_session.is_some()
    }

    /// Returns the numbers of a client's sends that have no outcome, oldest first.
    pub(super) fn unanswered(&self, client: usize) -> Vec<usize> {
        self.clients[client].unanswered.iter().copied().collect()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.clients.iter().all(|client| client.owed.is_empty() && client.unanswered.is_empty())
    }
}

fn number_in(text: &str) -> usize {
    let parsed = serde_json::from_str::<(String, usize)>(text);
    parsed.unwrap_or_else(|_| panic!("\nbroken: all: nobody has published {text:?}")).1
}
