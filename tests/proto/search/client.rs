//! The client, and the servers' side of its connections. A connection goes on only when its core wakes it.

use std::{collections::VecDeque, mem, time::Duration};

use exosphere::{
    Message,
    id::{NodeId, PushKey, SessionId, TopicName},
    proto::{
        AttachmentKey, Budget, Detachment, Ended, Holder, Post, PostKey, Posted, Push, StoredPush,
        dice::Dice,
    },
};

use crate::{
    network::{Millis, NODES, Network},
    rules::{Checked, Rules, violated},
    stories::Transport,
};

pub(crate) const SESSION: SessionId = SessionId::from_bits(1);
const ROOM: &str = "/room";

/// How long the client takes to connect again.
const RECONNECT_AFTER: Millis = 100;

/// How long the client waits for a node that stands still.
const PATIENCE: Millis = 3_000;

/// The longest time for which a node holds a poll during a takeover.
const HOLD_POLL: Millis = 1_000;

/// The first and the longest pause before a post is repeated, and how long a node waits for a post's result.
const POST_AGAIN: Millis = 50;
const LONGEST_POST_AGAIN: Millis = 1_000;
const POST_TIMEOUT: Millis = 10_000;

pub(crate) struct Client {
    transport: Transport,
    /// Varies the pauses, in the same way in each play.
    dice: Dice,
    /// The numbers of the last push, and of the last that is acknowledged. The first has the number 1.
    sent: u64,
    acknowledged: u64,
    state: State,
    /// The connections that are open for their servers.
    connections: Vec<Connection>,
    posting: Posting,
}

#[derive(Clone, Copy)]
enum State {
    /// The client waits for its story.
    Offline,
    /// At this time, the client tries the node after `last`.
    Connecting { at: Millis, last: NodeId },
    /// The client has a socket or a poll.
    Connected {
        node: NodeId,
        key: AttachmentKey,
        since: Millis,
        answer_at: Millis,
        heard_at: Millis,
    },
}

struct Connection {
    node: NodeId,
    key: AttachmentKey,
    /// The pushes that have arrived, and that the core has not accepted yet.
    unread: VecDeque<u64>,
    is_woken: bool,
}

/// The posts of a client that polls. It has one at a time.
struct Posting {
    last: NodeId,
    open: Option<PostKey>,
    /// When the client gives up the open post, or may send the next.
    due: Millis,
    pause: Millis,
}

impl Client {
    /// Returns a client with a new session on `node`.
    pub(crate) fn new(transport: Transport, node: NodeId, network: &mut Network) -> Self {
        let (core, now) = network.core_mut(node);
        let key = core.attach(None, SESSION, ROOM, &Holder::default(), now).key;
        core.join(SESSION, &room(), now).expect("it is attached");
        Self {
            transport,
            dice: Dice::new(1),
            sent: 0,
            acknowledged: 0,
            state: State::Connected { node, key, since: 0, answer_at: 0, heard_at: 0 },
            connections: vec![Connection { node, key, unread: VecDeque::new(), is_woken: true }],
            posting: Posting { last: node, open: None, due: 0, pause: POST_AGAIN },
        }
    }

    /// Lets the first poll wait until then.
    pub(crate) fn hold_poll(&mut self, until: Millis) {
        if let State::Connected { answer_at, .. } = &mut self.state {
            *answer_at = until;
        }
    }

    pub(crate) fn push(&mut self) {
        self.sent += 1;
        if let (Transport::Socket, State::Connected { node, key, .. }) =
            (self.transport, self.state)
            && let Some(connection) = self.connections.iter_mut().find(|it| it.is(node, key))
        {
            // Behind a push that must wait, the server does not read on.
            connection.is_woken |= connection.unread.is_empty();
            connection.unread.push_back(self.sent);
        }
    }

    /// Closes the connection, and connects to `target`, or to the next node that runs.
    pub(crate) fn connect(
        &mut self,
        target: NodeId,
        network: &mut Network,
        rules: &mut Rules,
    ) -> Checked {
        if let State::Connected { node, key, .. } = self.state
            && network.is_running(node)
        {
            let (core, now) = network.core_mut(node);
            core.detach(key, Detachment::Lost, Duration::from_secs(120), now);
            self.connections.retain(|connection| !connection.is(node, key));
        }
        let target = Some(target).filter(|&target| network.is_running(target)).ok_or(target);
        match target {
            Ok(target) => self.attach(target, network, rules),
            Err(last) => self.attach_after(last, network, rules),
        }
    }

    pub(crate) fn vanish(&mut self) {
        self.state = State::Offline;
    }

    /// Does what is due: connects again, polls the next node, or posts.
    pub(crate) fn act(&mut self, network: &mut Network, rules: &mut Rules) -> Checked {
        let now = network.now;
        match &mut self.state {
            &mut State::Connecting { at, last } if at <= now => {
                self.attach_after(last, network, rules)?
            }
            State::Connected { node, heard_at, .. } if network.is_running(*node) => {
                *heard_at = now;
                self.answer_poll(network, rules)?;
            }
            &mut State::Connected { node, heard_at, .. } => {
                if network.has_crashed(node) || heard_at + PATIENCE <= now {
                    self.state = State::Connecting { at: now + RECONNECT_AFTER, last: node };
                }
            }
            State::Connecting { .. } | State::Offline => {}
        }
        if self.has_to_post() {
            self.post(network, rules);
        }
        Ok(())
    }

    pub(crate) fn wake(&mut self, node: NodeId, key: AttachmentKey) {
        if let Some(connection) = self.connections.iter_mut().find(|it| it.is(node, key)) {
            connection.is_woken = true;
        }
    }

    /// Serves one woken connection of a node. Returns false if there is none.
    pub(crate) fn serve(
        &mut self,
        node: NodeId,
        network: &mut Network,
        rules: &mut Rules,
    ) -> Checked<bool> {
        let is_due = |connection: &&mut Connection| connection.node == node && connection.is_woken;
        let Some(connection) = self.connections.iter_mut().find(is_due) else { return Ok(false) };
        let (core, now) = network.core_mut(node);
        let key = connection.key;
        while let Some(&number) = connection.unread.front()
            && core.push(key, &key_of(number), &Message::text("push"), now) == Push::Accepted
        {
            connection.unread.pop_front();
        }
        let batch = core.read(key, Budget { messages: 64, bytes: 1 << 20 });
        connection.is_woken = batch.more;
        if self.is_current(node, key) {
            if let Some(mark) = core.mark(key) {
                core.acknowledge(key, mark);
            }
            self.handle_stored(node, &batch.acknowledged, network, rules)?;
        }
        Ok(true)
    }

    pub(crate) fn handle_ended(
        &mut self,
        node: NodeId,
        key: AttachmentKey,
        why: Ended,
        now: Millis,
    ) -> Checked {
        self.connections.retain(|connection| !connection.is(node, key));
        if !self.is_current(node, key) {
            return Ok(());
        }
        if why != Ended::Resumed {
            return violated("kept", format!("{node:?} ends the only live connection as {why:?}"));
        }
        self.state = State::Connecting { at: now + RECONNECT_AFTER, last: node };
        Ok(())
    }

    pub(crate) fn handle_posted(
        &mut self,
        node: NodeId,
        (key, posted): (PostKey, Posted),
        network: &Network,
        rules: &mut Rules,
    ) -> Checked {
        if (self.posting.last, self.posting.open) != (node, Some(key)) {
            return Ok(());
        }
        self.posting.open = None;
        if let Posted::Stored(stored) = posted {
            self.posting.due = network.now;
            self.posting.pause = POST_AGAIN;
            return self.handle_stored(node, &stored, network, rules);
        }
        network.say(|| format!("{node:?} refuses the post"));
        let pause = self.posting.pause;
        self.posting.due = network.now + self.dice.between(pause / 2, pause);
        self.posting.pause = LONGEST_POST_AGAIN.min(2 * pause);
        Ok(())
    }

    /// Returns when the client acts next, unless a node answers before.
    pub(crate) fn next_due(&self, now: Millis) -> Option<Millis> {
        let connection = match (self.state, self.transport) {
            (State::Offline, _) => None,
            (State::Connecting { at, .. }, _) => Some(at),
            (State::Connected { heard_at, .. }, Transport::Socket) => Some(heard_at + PATIENCE),
            (State::Connected { since, answer_at, heard_at, .. }, Transport::Polls { .. }) => {
                let times = [answer_at, since + HOLD_POLL, heard_at + PATIENCE];
                times.into_iter().filter(|&time| time > now).min()
            }
        };
        connection.into_iter().chain(self.has_to_post().then_some(self.posting.due)).min()
    }

    fn answer_poll(&mut self, network: &mut Network, rules: &mut Rules) -> Checked {
        let (Transport::Polls { waits, .. }, State::Connected { node, key, since, answer_at, .. }) =
            (self.transport, self.state)
        else {
            return Ok(());
        };
        let now = network.now;
        let (core, _) = network.core_mut(node);
        if now < answer_at || waits && core.is_taking_over(SESSION) && now < since + HOLD_POLL {
            return Ok(());
        }
        core.set_away(key, true);
        self.attach_after(node, network, rules)
    }

    fn attach_after(&mut self, last: NodeId, network: &mut Network, rules: &mut Rules) -> Checked {
        let Some(node) = self.node_after(last, network) else {
            self.state = State::Connecting { at: network.now + RECONNECT_AFTER, last };
            return Ok(());
        };
        self.attach(node, network, rules)
    }

    fn attach(&mut self, node: NodeId, network: &mut Network, rules: &mut Rules) -> Checked {
        network.say(|| format!("the client connects to {node:?}"));
        rules.involve(node);
        let (core, now) = network.core_mut(node);
        let fresh = SessionId::from_bits(2);
        let attached = core.attach(Some(SESSION), fresh, ROOM, &Holder::default(), now);
        if !attached.resumed {
            return violated("kept", format!("{node:?} does not resume the session"));
        }
        let unread = match self.transport {
            Transport::Socket => (self.acknowledged + 1..=self.sent).collect(),
            Transport::Polls { .. } => VecDeque::new(),
        };
        let (key, since) = (attached.key, network.now);
        self.connections.push(Connection { node, key, unread, is_woken: true });
        let answer_at = since + self.dice.between(100, 200);
        self.state = State::Connected { node, key, since, answer_at, heard_at: since };
        Ok(())
    }

    fn post(&mut self, network: &mut Network, rules: &mut Rules) {
        let Posting { last, open, due, .. } = self.posting;
        if network.now < due && !(open.is_some() && network.has_crashed(last)) {
            return;
        }
        if let Some(open) = mem::take(&mut self.posting.open) {
            network.core_mut(last).0.forget_post(open);
        }
        let Some(node) = self.node_after(last, network) else {
            self.posting.due = network.now + RECONNECT_AFTER;
            return;
        };
        network.say(|| format!("the client posts to {node:?}"));
        rules.involve(node);
        let numbers = self.acknowledged + 1..=self.sent;
        let pushes = numbers.map(|number| (key_of(number), Message::text("push"))).collect();
        let (core, now) = network.core_mut(node);
        self.posting.open = Some(core.post(Post::new(SESSION, None, pushes), now));
        self.posting.last = node;
        self.posting.due = network.now + POST_TIMEOUT;
    }

    fn handle_stored(
        &mut self,
        node: NodeId,
        stored: &[StoredPush],
        network: &Network,
        rules: &mut Rules,
    ) -> Checked {
        let last = stored.iter().map(|push| number_of(&push.key)).max().unwrap_or(0);
        while self.acknowledged < last {
            self.acknowledged += 1;
            network.say(|| format!("{node:?} acknowledges push {}", self.acknowledged));
            rules.handle_acknowledged(self.acknowledged, network)?;
        }
        Ok(())
    }

    /// Returns the balancer's next node that runs.
    fn node_after(&self, last: NodeId, network: &Network) -> Option<NodeId> {
        let round = match self.transport {
            Transport::Socket => &NODES,
            Transport::Polls { round, .. } => round,
        };
        let later = round.iter().cycle().skip_while(|&&node| node != last).skip(1);
        later.take(round.len()).copied().find(|&node| network.is_running(node))
    }

    fn has_to_post(&self) -> bool {
        matches!(self.transport, Transport::Polls { .. }) && self.acknowledged < self.sent
    }

    fn is_current(&self, on: NodeId, attachment: AttachmentKey) -> bool {
        matches!(self.state, State::Connected { node, key, .. } if node == on && key == attachment)
    }
}

impl Connection {
    fn is(&self, node: NodeId, key: AttachmentKey) -> bool {
        self.node == node && self.key == key
    }
}

pub(crate) fn room() -> TopicName {
    TopicName::parse(ROOM).expect("the name is valid")
}

pub(crate) fn key_of(number: u64) -> PushKey {
    PushKey::Counted { epoch: 1, number }
}

pub(crate) fn number_of(key: &PushKey) -> u64 {
    match key {
        PushKey::Counted { number, .. } => *number,
        other => panic!("the client has not sent {other}"),
    }
}
