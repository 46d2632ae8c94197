//! Clients of Socket.IO that come back: they name one offset for all of their topics, and learn whether they missed
//! anything.

use std::{collections::BTreeSet, num::NonZeroUsize};

use super::*;
use crate::proto::{Detachment, Offsets, dice::Dice};

/// A client of Socket.IO, on one of three nodes whose logs are short.
struct Listener {
    nodes: Nodes,
    dice: Dice,
    session: u128,
    at: u64,
    key: AttachmentKey,
    offsets: Offsets,
    /// The offset of the last event that arrived.
    offset: Option<Position>,
    /// What was published since the client has begun, and what arrived.
    published: Vec<MessageId>,
    heard: Vec<MessageId>,
    /// The messages that arrived while other topics had unread ones. No offset can cover them.
    unsaid: BTreeSet<MessageId>,
}

impl Listener {
    fn new(seed: u64) -> Self {
        let mut nodes = Nodes::new([]);
        let mut limits = CoreLimits::default();
        limits.log.messages = NonZeroUsize::new(12).unwrap();
        (1..=3).for_each(|id| nodes.add(Core::new(NodeId::from_bits(id), limits)));
        let (dice, offsets) = (Dice::new(seed), Offsets::new(Position::new()));
        let key = nodes.attach(1);
        let mut listener = Self {
            nodes,
            dice,
            session: 7,
            at: 1,
            key,
            offsets,
            offset: None,
            published: Vec::new(),
            heard: Vec::new(),
            unsaid: BTreeSet::new(),
        };
        listener.begin();
        listener
    }

    /// Closes the client's session and starts a new one.
    fn begin(&mut self) {
        let (now, old) = (self.nodes.now, SessionId::from_bits(self.session));
        self.nodes.get(self.at).close(old, CloseReason::Client, now);
        self.nodes.settle();
        self.session += 1;
        let session = SessionId::from_bits(self.session);
        let core = self.nodes.get(self.at);
        self.key = core.attach(None, session, "/a", &Holder::default(), now).key;
        for topic in ["/a", "/b"] {
            core.join(session, &TopicName::parse(topic).unwrap(), now).unwrap();
        }
        core.set_ready(session, now);
        self.nodes.settle();
        (self.offsets, self.offset) = (Offsets::new(Position::new()), None);
        self.published.clear();
        self.heard.clear();
        self.unsaid.clear();
    }

    fn publish(&mut self) {
        let node = self.dice.between(1, 3);
        let topic = self.dice.pick(&["/a", "/b"]).unwrap();
        let (topic, now) = (TopicName::parse(topic).unwrap(), self.nodes.now);
        let core = self.nodes.get(node);
        let id = core.publish(&topic, Recipients::Everyone, Message::from("m"), now);
        self.published.push(id.unwrap());
        if self.dice.chance(600) {
            self.nodes.settle();
        }
    }

    /// Delivers the node's pending messages to the client. The connection may break midway, so that only the
    /// first events arrive. Returns whether the client is still connected.
    fn read(&mut self) -> bool {
        let budget = Budget { messages: self.dice.pick(&[1, 4, 100]).unwrap(), bytes: usize::MAX };
        let core = self.nodes.cores.get_mut(&NodeId::from_bits(self.at)).unwrap();
        let mut batch = core.read(self.key, budget);
        if !batch.gaps.is_empty() {
            self.begin(); // The node closes the session.
            return true;
        }
        let unread = if batch.more { core.unread(self.key) } else { Vec::new() };
        let mut events = Vec::new();
        self.offsets.number(&mut batch.entries, &unread, |entry, offset| {
            events.push((entry, offset.clone()))
        });
        let breaks = self.dice.chance(200);
        let arrive = if breaks { self.dice.below(events.len() + 1) } else { events.len() };
        for (entry, offset) in events.into_iter().take(arrive) {
            self.heard.push(entry.id());
            if unread.iter().any(|topic| topic != entry.topic()) {
                self.unsaid.insert(entry.id());
            }
            self.offset = Some(offset);
        }
        let core = self.nodes.get(self.at);
        if let Some(mark) = core.mark(self.key).filter(|_| !breaks) {
            core.acknowledge(self.key, mark);
        }
        !breaks
    }

    /// Returns the messages that the client's node does not keep.
    fn gone(&mut self) -> Vec<MessageId> {
        let replica = self.nodes.get(self.at).replica();
        let is_kept = |id: MessageId| {
            let mut topics = replica.topics().iter();
            topics.any(|(_, topic)| topic.log.find(id).is_some())
        };
        self.published.iter().copied().filter(|&id| !is_kept(id)).collect()
    }

    /// Reconnects to a random node, and checks that the node reports correctly whether the client missed
    /// messages.
    fn come_back(&mut self) {
        let now = self.nodes.now;
        self.nodes.get(self.at).detach(self.key, Detachment::Lost, Duration::from_secs(120), now);
        self.nodes.settle();
        let away = self.dice.pick(&[0, 0, 3, 40]).unwrap();
        (0..away).for_each(|_| self.publish());
        self.at = self.dice.between(1, 3);
        let session = SessionId::from_bits(self.session);
        let core = self.nodes.get(self.at);
        let attached = core.attach(Some(session), session, "/a", &Holder::default(), now);
        assert!(attached.resumed);
        self.key = attached.key;
        self.nodes.settle();
        let recovered = self.nodes.get(self.at).recover(self.key, self.offset.as_ref());
        let (gone, offset) = (self.gone(), self.offset.clone().unwrap_or_default());
        match recovered {
            true => {
                assert!(gone.iter().all(|id| self.heard.contains(id)), "it missed some of {gone:?}")
            }
            false => assert!(gone.iter().any(|id| !offset.covers(*id)), "it has all of {gone:?}"),
        }
        match recovered {
            true => self.offsets = Offsets::new(self.offset.clone().unwrap_or_default()),
            false => self.begin(),
        }
    }
}

/// Goal: a client has recovered exactly if it missed nothing, and then it gets each message once.
///
/// Method: messages of two topics come from three nodes, more than their logs keep. The client gets them in batches of
/// all sizes, loses its connection in the middle of some, and comes back on any node.
#[test]
fn a_client_has_recovered_exactly_if_it_missed_nothing() {
    let (mut recoveries, mut losses) = (0, 0);
    let seeds = seeds(100);
    for seed in 0..seeds {
        let mut listener = Listener::new(seed);
        for _ in 0..80 {
            if listener.dice.chance(650) {
                listener.publish();
            } else if !listener.read() {
                let session = listener.session;
                listener.come_back();
                *(if listener.session == session { &mut recoveries } else { &mut losses }) += 1;
            }
        }
        listener.nodes.settle();
        for _ in 0..10_000 {
            let heard = BTreeSet::from_iter(&listener.heard);
            if heard.len() == listener.published.len() {
                break;
            }
            if !listener.read() {
                listener.come_back();
            }
        }
        let mut heard = BTreeSet::new();
        for id in &listener.heard {
            assert!(heard.insert(*id) || listener.unsaid.contains(id), "seed {seed}: {id} twice");
        }
        assert!(heard.iter().eq(&BTreeSet::from_iter(listener.published)), "seed {seed}");
    }
    assert!(recoveries > seeds && losses > seeds, "{recoveries} recoveries and {losses} losses");
}
