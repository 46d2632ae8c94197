//! The state of a cluster and its clients.

use crate::{
    scenario::Scenario,
    small::{Id, NODES, Op, PLAIN, Place, Row, Text, Upto},
};

/// Maximum number of sessions that read the topic.
pub(crate) const READERS: usize = 2;

/// Stands for no node.
pub(crate) const NOWHERE: Place = NODES;

/// Maximum number of operations in a journal.
const MAX_OPS: usize = 14;

/// Maximum number of messages, including those that were published twice.
const MAX_MESSAGES: usize = 8;

/// The takeover of the pushing client's session by a node.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Takeover {
    /// There is no takeover.
    None,
    /// The node asks the session's previous owner, or waits until that owner is known to be dead.
    Asking(Place),
    /// The previous owner has reported where its journal ends. The node waits for the operations up to there.
    Waiting(Place, u8),
}

/// A handler. It receives one push at a time.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Handler {
    Idle,
    /// It has received this push.
    Told(Text),
    /// It has published the message for this push.
    Published(Text),
}

/// The state of a node, and its knowledge of others.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Node {
    pub(crate) up: bool,
    /// True if it has ever run.
    pub(crate) was: bool,
    /// True if this node has died, and a restarted node has taken over its disk.
    pub(crate) inherited: bool,
    /// The peers that it considers live, one bit for each.
    pub(crate) live: u8,
    pub(crate) applied: Upto,
    /// The operations that it received but postponed until their dependencies arrive.
    pub(crate) put_off: Upto,
    /// The applied operations that are on its disk.
    pub(crate) disk: Upto,
    /// The start of the tail that it keeps of each journal.
    pub(crate) tails: Upto,
    /// The topic's messages, in the order in which the node applied them.
    pub(crate) log: Row<Id, MAX_MESSAGES>,
    /// The topic's messages that it has lost.
    pub(crate) lost: Upto,
    /// The messages that each reader's client has, as far as the node knows.
    pub(crate) acknowledged: [Upto; READERS],
    /// The readers that have joined, as far as the node knows, one bit for each.
    pub(crate) members: u8,
    /// The readers whose session is over, as far as the node knows.
    pub(crate) closed: u8,
    /// The owner of the pushing client's session, as far as the node knows.
    pub(crate) owner: Place,
    /// How often that session was claimed, as far as the node knows.
    pub(crate) epoch: u8,
    pub(crate) takeover: Takeover,
    pub(crate) handler: Handler,
    /// The operations of other nodes that its own journal depends on.
    pub(crate) followed: Upto,
    /// For each journal, the first operation that depends on one that the node stopped waiting for, counted from
    /// 1. 0 if there is none.
    pub(crate) given_up: Upto,
    /// The pushes that it knows only by number. Used only in scenarios that remove `Break::WholePushes`.
    pub(crate) numbers: u8,
}

impl Node {
    pub(crate) fn takes_for_live(&self, peer: Place) -> bool {
        self.live & 1 << peer != 0
    }

    pub(crate) fn has_member(&self, reader: usize) -> bool {
        self.members & !self.closed & 1 << reader != 0
    }
}

/// The data on its way over a reader's connection.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Wire {
    Nothing,
    Message(Id),
    Gap(Upto),
}

/// A client that reads the topic.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Reader {
    /// The node to which it is connected.
    pub(crate) home: Place,
    /// The messages that it has, or knows to be lost.
    pub(crate) have: Upto,
    /// The messages sent on this connection.
    pub(crate) sent: Upto,
    /// The texts that it has shown, in order.
    pub(crate) shown: Row<Text, MAX_MESSAGES>,
    /// The position where it began to read.
    pub(crate) from: Upto,
    /// The messages that it knows to be lost, from gaps.
    pub(crate) told: Upto,
    pub(crate) wire: Wire,
    /// True if it has joined.
    pub(crate) joined: bool,
    /// True if it knows that its session is over.
    pub(crate) over: bool,
}

/// The client that pushes.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Pusher {
    pub(crate) home: Place,
    /// How many of its pushes are acknowledged.
    pub(crate) acknowledged: u8,
    /// How many pushes it has sent on this connection, plus those that were acknowledged before.
    pub(crate) sent: u8,
    /// For each unacknowledged push of this connection, how much of its home's journal must be stored.
    pub(crate) due: Row<u8, 4>,
    /// For each acknowledged push, the remaining crash budget at which it may be lost, or `NEVER_LOST`. By
    /// then as many nodes have died as had stored it.
    pub(crate) promised: Row<u8, 4>,
}

/// The push must survive all crashes of the scenario.
pub(crate) const NEVER_LOST: u8 = u8::MAX;

/// How often each event may still happen.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Left {
    pub(crate) crashes: u8,
    pub(crate) restarts: u8,
    pub(crate) moves: u8,
    pub(crate) push_moves: u8,
    pub(crate) cuts: u8,
    pub(crate) says: u8,
    pub(crate) joins: u8,
    pub(crate) expiries: u8,
}

/// A cluster with its clients.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct State {
    pub(crate) nodes: [Node; NODES],
    /// All operations that the nodes have ever written.
    pub(crate) journals: [Row<Op, MAX_OPS>; NODES],
    pub(crate) pusher: Pusher,
    pub(crate) readers: [Reader; READERS],
    /// The node whose links are all cut.
    pub(crate) cut: Place,
    pub(crate) left: Left,
    /// True if a handler received a push that its node knew to be handled, or published a message that its
    /// node knew to be published.
    pub(crate) again: bool,
    /// True if the order of pushes can no longer be expected. The client continued on a node that could not
    /// learn what was acknowledged elsewhere, or an operation was given up.
    pub(crate) deaf: bool,
}

impl State {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let node = |place: Place| Node {
            up: scenario.first & 1 << place != 0,
            was: scenario.first & 1 << place != 0,
            inherited: false,
            live: scenario.first & !(1 << place),
            applied: Upto::default(),
            put_off: Upto::default(),
            disk: Upto::default(),
            tails: Upto::default(),
            log: Row::new(Id::default()),
            lost: Upto::default(),
            acknowledged: [Upto::default(); READERS],
            members: (1 << scenario.readers) - 1,
            closed: 0,
            owner: 0,
            epoch: 1,
            takeover: Takeover::None,
            handler: Handler::Idle,
            followed: Upto::default(),
            given_up: Upto::default(),
            numbers: 0,
        };
        let reader = |reader: usize| Reader {
            home: if reader < usize::from(scenario.readers) {
                Self::home_of(scenario)
            } else {
                NOWHERE
            },
            have: Upto::default(),
            sent: Upto::default(),
            shown: Row::new(0),
            from: Upto::default(),
            told: Upto::default(),
            wire: Wire::Nothing,
            joined: reader < usize::from(scenario.readers),
            over: false,
        };
        let pusher =
            Pusher { home: 0, acknowledged: 0, sent: 0, due: Row::new(0), promised: Row::new(0) };
        Self {
            nodes: std::array::from_fn(node),
            journals: [Row::new(Op::Handled(0)); NODES],
            pusher,
            readers: std::array::from_fn(reader),
            cut: NOWHERE,
            left: Left {
                crashes: scenario.crashes,
                restarts: scenario.restarts,
                moves: scenario.moves,
                push_moves: scenario.push_moves,
                cuts: scenario.cuts,
                says: scenario.says,
                joins: scenario.joins,
                expiries: scenario.expiries,
            },
            again: false,
            deaf: false,
        }
    }

    /// Returns the node to which readers are connected at first: not the home of the pushing client, if
    /// there is another one.
    fn home_of(scenario: &Scenario) -> Place {
        usize::from(scenario.first & 0b10 != 0)
    }

    /// Returns whether two nodes can reach each other.
    pub(crate) fn is_linked(&self, a: Place, b: Place) -> bool {
        a != b && self.nodes[a].up && self.nodes[b].up && self.cut != a && self.cut != b
    }

    /// Returns the nodes that are running.
    pub(crate) fn up(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.up)
    }

    /// Returns the operations that a node has applied. Omits each `Handled` that comes after a dependency which
    /// the node stopped waiting for.
    pub(crate) fn ops_at(&self, place: Place) -> impl Iterator<Item = (Id, Op)> {
        let node = &self.nodes[place];
        self.ops(node.applied).filter(move |&(id, op)| {
            let given_up = node.given_up.get(id.origin());
            let is_void = given_up > 0 && id.seq() + 1 >= given_up;
            !(is_void && matches!(op, Op::Handled(_)))
        })
    }

    /// Returns the operations before `upto`, with their ids.
    pub(crate) fn ops(&self, upto: Upto) -> impl Iterator<Item = (Id, Op)> {
        self.journals.iter().enumerate().flat_map(move |(origin, journal)| {
            let known = &journal.as_slice()[..usize::from(upto.get(origin))];
            known.iter().enumerate().map(move |(seq, &op)| (Id::new(origin, seq as u8), op))
        })
    }

    pub(crate) fn op(&self, id: Id) -> Op {
        self.journals[id.origin()].as_slice()[usize::from(id.seq())]
    }

    /// Returns the text of a message.
    pub(crate) fn text(&self, id: Id) -> Text {
        match self.op(id) {
            Op::Published(text) => text,
            other => unreachable!("{other:?} is not a message"),
        }
    }

    /// Returns the position after all operations that were ever written.
    pub(crate) fn everything(&self) -> Upto {
        Upto(std::array::from_fn(|origin| self.journals[origin].len() as u8))
    }

    /// Returns where a push was accepted, according to the operations before `upto`.
    pub(crate) fn accepted(&self, upto: Upto, push: Text) -> Option<Id> {
        self.ops(upto).find(|&(_, op)| op == Op::Accepted(push)).map(|(id, _)| id)
    }

    pub(crate) fn is_handled(&self, place: Place, push: Text) -> bool {
        self.ops_at(place).any(|(_, op)| op == Op::Handled(push))
    }

    pub(crate) fn is_open(&self, place: Place, push: Text) -> bool {
        let is_accepted = self.accepted(self.nodes[place].applied, push).is_some();
        is_accepted && !self.is_handled(place, push)
    }

    /// Returns the message that was published for a push, according to the operations before `upto`.
    pub(crate) fn effect(&self, upto: Upto, push: Text) -> Option<Id> {
        self.ops(upto).find(|&(_, op)| op == Op::Published(push)).map(|(id, _)| id)
    }

    /// Returns how many messages the application has published by itself.
    pub(crate) fn plain(&self) -> u8 {
        let is_plain = |op: &Op| matches!(op, Op::Published(text) if *text >= PLAIN);
        self.ops(self.everything()).filter(|(_, op)| is_plain(op)).count() as u8
    }
}
