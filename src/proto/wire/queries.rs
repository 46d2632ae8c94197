//! The frames with which the owner of a session [asks its peers](crate::proto::pushing::fence) before it runs pushes.
//! Both name their sender and their receiver, so that a third node can pass them on. A detour does that for other
//! frames. The frame that passes presence's grace periods to a new peer is here too.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Encoded, encoded::Head, kind};
use crate::{
    id::{NodeId, SessionId},
    proto::{Position, Stamp, pushing::runner::Running},
};

/// Asks a node to run no further push of a session, and to name what it knows of them.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClaimQuery {
    pub(in crate::proto) to: NodeId,
    pub(in crate::proto) session: SessionId,
    pub(in crate::proto) number: u64,
    /// The claim by which the sender owns the session.
    pub(in crate::proto) claim: Stamp,
}

/// The answer to a [`ClaimQuery`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClaimAnswer {
    pub(in crate::proto) to: NodeId,
    pub(in crate::proto) session: SessionId,
    pub(in crate::proto) number: u64,
    pub(in crate::proto) from: NodeId,
    /// The operations that the receiver must apply first.
    pub(in crate::proto) awaited: Position,
    /// The push that the sender still runs.
    pub(in crate::proto) running: Running,
}

impl ClaimQuery {
    /// Creates the query `number` for the node `to`, about the sender's `claim`.
    pub const fn new(to: NodeId, session: SessionId, number: u64, claim: Stamp) -> Self {
        Self { to, session, number, claim }
    }

    /// Creates the answer of a node that runs none of the session's pushes.
    pub fn answer(&self, awaited: Position) -> ClaimAnswer {
        let Self { to: from, session, number, claim } = *self;
        ClaimAnswer { to: claim.node, session, number, from, awaited, running: Running::default() }
    }
}

impl Encoded {
    /// Encodes the frame by which a node says that it answers queries.
    pub fn answers_queries() -> Self {
        Head::new(kind::ANSWERS_QUERIES).array(&((),)).end()
    }

    /// Encodes a query.
    pub fn claim_query(query: &ClaimQuery) -> Self {
        Head::new(kind::CLAIM_QUERY).array(query).end()
    }

    /// Encodes a detour: a whole `frame` of the node `from`, which a third node passes on to the node `to`.
    pub fn detour(to: NodeId, from: NodeId, frame: Bytes) -> Self {
        Head::new(kind::DETOUR).array(&(to, from)).payload(frame)
    }

    /// Encodes the answer to a query.
    pub fn claim_answer(answer: &ClaimAnswer) -> Self {
        Head::new(kind::CLAIM_ANSWER).array(answer).end()
    }

    /// Encodes the detached sessions that presence still lists, each with the milliseconds that it has left.
    pub fn grace_periods(periods: &[(SessionId, u32)]) -> Self {
        Head::new(kind::GRACE_PERIODS).array(&(periods,)).end()
    }
}
