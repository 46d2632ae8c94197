//! The stories. Each begins with three linked nodes, and a client that has its session on `A`.

use exosphere::id::NodeId;

use crate::network::{A, B, C, Fault, Millis};

/// What a client does, and which faults belong to that.
pub(crate) struct Story {
    pub(crate) name: &'static str,
    pub(crate) transport: Transport,
    /// The steps, each with its time.
    pub(crate) steps: &'static [(Millis, Step)],
}

/// How the client talks to the nodes.
#[derive(Clone, Copy)]
pub(crate) enum Transport {
    /// One connection carries everything.
    Socket,
    /// A balancer gives the polls to the nodes of `round` in turn, and likewise the posts. The room is so busy that
    /// each poll is answered within 100 to 200 ms. If the node `waits`, it holds the answer during a takeover.
    Polls { round: &'static [NodeId], waits: bool },
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// The client sends a push whose handler takes this long.
    Push(Millis),
    /// The client closes its connection if it has one, and connects to this node.
    Connect(NodeId),
    /// The client loses its connection, whose end never reaches the node.
    Vanish,
    /// The application publishes to the client's room on this node.
    Publish(NodeId),
    /// A fault begins, and lasts this long.
    Fail(Fault, Millis),
}

use Step::{Connect, Fail, Publish, Push, Vanish};

pub(crate) const STORIES: &[Story] = &[
    // The client moves twice while a handler runs.
    Story {
        name: "moves",
        transport: Transport::Socket,
        steps: &[(0, Push(200)), (20, Connect(B)), (20, Push(0)), (40, Connect(C))],
    },
    // The client moves and comes back. `C` has nothing to do with it, but has a journal to send.
    Story {
        name: "returns",
        transport: Transport::Socket,
        steps: &[
            (0, Publish(C)),
            (0, Push(30)),
            (20, Vanish),
            (20, Connect(B)),
            (60, Connect(A)),
            (60, Push(0)),
        ],
    },
    Story {
        name: "polls",
        transport: Transport::Polls { round: &[A, B, C], waits: true },
        steps: &[(90, Push(100))],
    },
    Story {
        name: "hasty-polls",
        transport: Transport::Polls { round: &[A, C, B], waits: false },
        steps: &[(90, Push(100))],
    },
    // The client's node dies during a handler. The client returns to one survivor as the other adopts its session.
    Story {
        name: "adoption",
        transport: Transport::Socket,
        steps: &[
            (0, Push(200)),
            (100, Vanish),
            (100, Fail(Fault::Crash(A), 0)),
            (2_090, Publish(B)),
            (2_090, Publish(C)),
            (2_100, Connect(B)),
            (2_100, Push(0)),
        ],
    },
    // The same, but the client stays away until its push has run again.
    Story {
        name: "orphan",
        transport: Transport::Socket,
        steps: &[
            (0, Push(200)),
            (100, Vanish),
            (100, Fail(Fault::Crash(A), 0)),
            (2_090, Publish(B)),
            (2_090, Publish(C)),
            (2_200, Connect(C)),
        ],
    },
    // A node stands still, and returns with the connection of a client that has moved.
    Story {
        name: "pause",
        transport: Transport::Socket,
        steps: &[
            (0, Fail(Fault::Pause(A), 4_000)),
            (10, Push(0)),
            (2_500, Vanish),
            (2_500, Connect(B)),
        ],
    },
    // The same with a partition, and a node whose id wins between equal claims.
    Story {
        name: "partition",
        transport: Transport::Socket,
        steps: &[
            (0, Connect(C)),
            (100, Fail(Fault::CutOff(C), 3_000)),
            (2_500, Vanish),
            (2_500, Connect(A)),
        ],
    },
    // The client stays on a node that is cut off, and pushes just as the links are back.
    Story {
        name: "healing",
        transport: Transport::Socket,
        steps: &[(0, Fail(Fault::CutOff(A), 3_000)), (3_200, Push(20))],
    },
];
