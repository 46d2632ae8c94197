//! Sessions as every node of the cluster knows them: their states, their owners, and why they end.
//!
//! ```text
//!              claim (epoch 1)                  detach
//!   unknown ------------------> Attached ---------------------> Detached
//!                                |  ^  ^                         |  |  |
//!                                |  |  |   claim (epoch + 1)     |  |  |
//!                                |  |  +-------------------------+  |  |
//!                                |  |                               |  |
//!                                |  +- claim (epoch + 1) elsewhere  |  |
//!                                |                                  |  |
//!                                |  owner died: one survivor claims |  |
//!                                +-> it, detached (epoch + 1) ------+  |
//!                                |                                     |
//!                                |  close                              | close, or not back in time
//!                                +-------------> closed <--------------+
//! ```
//!
//! A session belongs to the node that claimed it last. Of two claims, the one with the higher [`Stamp`]
//! wins on every node, in whatever order they arrive. A node that learns that it lost a session closes
//! its attachment. A closed session never comes back: later operations on it are ignored.
//!
//! The serialized structs of this file are the wire and disk format. They cannot get further fields, because
//! peers of 0.2.2 refuse longer arrays. New data goes into a further array of the frame: see [`crate::proto::wire`].

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    id::{BrowserId, Epoch, MessageId, NodeId, Principal, Seq, SessionId, TopicName},
    proto::{Attributes, Choice, Position, pushing::runner::Running},
};

/// The logical time of a decision about a session. The later stamp wins on every node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[non_exhaustive]
pub struct Stamp {
    /// The session's epoch in which it was decided.
    pub epoch: Epoch,
    /// The node that decided it.
    pub node: NodeId,
    /// The operation in that node's journal that contains the decision.
    pub seq: Seq,
}

impl Stamp {
    /// Creates the stamp of a decision of `node` in `epoch`, made by its operation `seq`.
    pub const fn new(epoch: Epoch, node: NodeId, seq: Seq) -> Self {
        Self { epoch, node, seq }
    }

    /// Returns whether a node that has seen `position` knows of this decision.
    pub fn is_known_at(self, position: &Position) -> bool {
        position.covers(MessageId::new(self.node, self.seq))
    }
}

/// Whether a session's client is connected.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "u8", into = "u8")]
#[non_exhaustive]
pub enum Presence {
    /// The session has an attachment on the node that owns it.
    Attached,
    /// The session has no attachment, for this reason. It is closed if its client does not come
    /// back in time.
    Detached(Detachment),
}

impl From<u8> for Presence {
    fn from(code: u8) -> Self {
        match code {
            0 => Self::Attached,
            why => Self::Detached(why.into()),
        }
    }
}

impl From<Presence> for u8 {
    fn from(presence: Presence) -> Self {
        match presence {
            Presence::Attached => 0,
            Presence::Detached(why) => why.into(),
        }
    }
}

/// A session without its memberships, which are stored with the topics.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SessionRecord {
    /// The session's id.
    pub id: SessionId,
    /// The owner, and when it claimed the session.
    pub claim: Stamp,
    /// Whether its client is connected.
    pub presence: Presence,
    /// True if the handler's `ready` has returned for the session.
    pub ready: bool,
    /// The path that its client requested. It determines the handler.
    pub path: Arc<str>,
    /// The identity to which the session belongs.
    pub holder: Holder,
}

/// A session's membership in a topic, and how far it has read there.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Membership {
    /// When the session last joined or left.
    pub stamp: Stamp,
    /// The last claim that included this membership. A node that knows the claim knows the
    /// membership too, even if the operation that joined or left died with its node.
    pub carried: Option<Stamp>,
    /// The position at which the session stops reading, if it has left.
    pub until: Option<Position>,
    /// The position up to which its client has the messages. It begins where the session joined.
    pub acknowledged: Position,
    /// Who has chosen it. Frames have that in an array of their own.
    #[serde(skip)]
    pub(crate) choice: Choice,
}

impl Membership {
    /// Creates a membership that begins at `from`.
    pub fn new(stamp: Stamp, from: Position) -> Self {
        Self { stamp, carried: None, until: None, acknowledged: from, choice: Choice::UNRECORDED }
    }

    /// Returns whether the session is in the topic because its client has subscribed.
    pub(in crate::proto) fn is_channel(&self) -> bool {
        self.until.is_none() && self.choice.has(Choice::CHANNEL)
    }

    /// Returns whether the client has chosen the topic, and may have messages to get from it.
    pub(in crate::proto) fn is_gated(&self) -> bool {
        self.choice.is_gated() && self.until.as_ref().is_none_or(|until| *until != Position::new())
    }

    /// Returns whether a node that has seen `position` knows of this membership.
    pub fn is_known_at(&self, position: &Position) -> bool {
        self.source(position).is_some()
    }

    /// Returns an operation before `position` from which a node learns of this membership.
    pub(in crate::proto) fn source(&self, position: &Position) -> Option<Stamp> {
        let sources = [Some(self.stamp), self.carried];
        sources.into_iter().flatten().find(|stamp| stamp.is_known_at(position))
    }

    /// Returns whether a message was published before the session left, or the session has not left.
    pub(in crate::proto) fn reaches(&self, id: MessageId) -> bool {
        self.until.as_ref().is_none_or(|until| until.covers(id))
    }

    /// Returns whether the session must still get a message, provided that it is a recipient.
    pub(in crate::proto) fn lacks(&self, id: MessageId) -> bool {
        !self.acknowledged.covers(id) && self.reaches(id)
    }

    /// Merges what another node knows of the same membership.
    ///
    /// The join or leave with the later stamp wins, and the acknowledged positions are combined. `choice`, which
    /// records who asked for the join, is taken from the earlier one if the later one does not state it.
    pub fn merge(&mut self, other: Self) {
        let (earlier, later) =
            if other.stamp > self.stamp { (&*self, &other) } else { (&other, &*self) };
        // A leave does not carry the choice, and nor does a join in an old store.
        let may_omit_choice = later.until.is_some() || later.stamp == earlier.stamp;
        self.choice = match later.choice {
            Choice::UNRECORDED if may_omit_choice => earlier.choice,
            choice => choice,
        };
        // `carried` is the last claim that included the membership, and `until` its end after a leave.
        if other.stamp == self.stamp {
            self.carried = self.carried.max(other.carried);
        } else if other.stamp > self.stamp {
            (self.stamp, self.carried, self.until) = (other.stamp, other.carried, other.until);
        }
        self.acknowledged.merge(&other.acknowledged);
    }
}

/// Everything that is known of a session, as claims and snapshots carry it to other nodes.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SessionState {
    /// The session's record, without its topics and attributes.
    pub session: SessionRecord,
    /// The topics that the session has joined or left.
    pub memberships: Vec<(TopicName, Membership)>,
    /// The topics from which it has departed after receiving everything, and when it left them.
    pub departed: Vec<(TopicName, Stamp)>,
    /// The session's attributes. Frames have them in an array of their own.
    #[serde(skip)]
    pub attributes: Attributes,
}

impl SessionState {
    /// The most topics that a session may join.
    pub const MAX_TOPICS: usize = 128;

    /// Returns how much memory the contents take, in bytes.
    pub(in crate::proto) fn cost(&self) -> usize {
        let membership_bytes = self.memberships.iter().map(|(topic, member)| {
            let until = member.until.as_ref().map_or(0, Position::cost);
            topic.as_str().len() + size_of_val(member) + member.acknowledged.cost() + until
        });
        let departure_bytes =
            self.departed.iter().map(|departed| departed.0.as_str().len() + size_of_val(departed));
        let claims = self.session.holder.principal.as_ref().and_then(Principal::claims_json);
        let session_bytes =
            self.session.path.len() + self.attributes.cost() + claims.map_or(0, str::len);
        session_bytes + membership_bytes.chain(departure_bytes).sum::<usize>()
    }
}

/// The end of a session. Its id is never used again.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Closed {
    /// The node that notifies the session's handler.
    pub owner: NodeId,
    /// The reason.
    pub reason: CloseReason,
    /// The operation that closed it.
    pub by: MessageId,
}

/// Why a session ended.
///
/// The end of a connection need not end its session, and so has no reason here. For example, a newer connection of the
/// same session replaces an older one. The older one is closed with [`CloseCode::Superseded`](crate::proto::CloseCode),
/// and the session continues.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "u8", into = "u8")]
#[non_exhaustive]
pub enum CloseReason {
    /// The client was disconnected for this reason, and did not come back in time.
    Abandoned(Detachment),
    /// The application closed or refused the session, with `Session::close` or with an error from
    /// its handler.
    Application,
    /// The client ended the session.
    Client,
    /// A reason that this version does not know.
    Other,
}

impl From<u8> for CloseReason {
    /// Decodes a close reason from its wire code. Codes above `ABANDONED` also say why the client was disconnected. An
    /// unknown code becomes `Other`.
    fn from(code: u8) -> Self {
        match code {
            2 => Self::Application,
            3 => Self::Client,
            17..=31 => Self::Abandoned((code - ABANDONED).into()),
            _ => Self::Other,
        }
    }
}

impl From<CloseReason> for u8 {
    /// Returns the wire code of a close reason. For an abandoned session, it includes why the client was disconnected.
    fn from(reason: CloseReason) -> Self {
        match reason {
            CloseReason::Other => 0,
            CloseReason::Application => 2,
            CloseReason::Client => 3,
            CloseReason::Abandoned(why) => ABANDONED + Self::from(why),
        }
    }
}

/// The wire code of `CloseReason::Abandoned` is this offset plus the code of its [`Detachment`].
const ABANDONED: u8 = 16;

/// Why a session's client is disconnected. If it does not come back in time, this is also why its
/// session ends: see [`CloseReason::Abandoned`](crate::proto::CloseReason::Abandoned).
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "u8", into = "u8")]
#[non_exhaustive]
pub enum Detachment {
    /// The client closed its connection without ending the session: the user left the page, or the
    /// client is changing over to another connection.
    Left,
    /// The connection broke or ended without a close, the client was silent for too long, or it
    /// stopped polling.
    Lost,
    /// The client's node died, or could not be reached for too long.
    NodeDied,
    /// The client's node shut down, and sent the client to another one.
    NodeLeft,
    /// The client was asked to connect again: see [`Session::resume`](crate::Session::resume).
    Resumed,
    /// The client read too slowly, and its connection was closed for that: see
    /// [`SlowConsumers::Close`](crate::proto::SlowConsumers::Close).
    Slow,
    /// The client broke a rule, and its connection was closed for that.
    Violation,
    /// A reason that this version does not know.
    Other,
}

impl From<u8> for Detachment {
    /// Decodes from its wire code why a client was disconnected. An unknown code becomes `Other`.
    fn from(code: u8) -> Self {
        match code {
            1 => Self::Left,
            2 => Self::Lost,
            3 => Self::NodeDied,
            4 => Self::NodeLeft,
            5 => Self::Violation,
            6 => Self::Slow,
            7 => Self::Resumed,
            _ => Self::Other,
        }
    }
}

impl From<Detachment> for u8 {
    /// Returns the wire code for the reason why a client was disconnected.
    fn from(why: Detachment) -> Self {
        match why {
            Detachment::Left => 1,
            Detachment::Lost => 2,
            Detachment::NodeDied => 3,
            Detachment::NodeLeft => 4,
            Detachment::Violation => 5,
            Detachment::Slow => 6,
            Detachment::Resumed => 7,
            Detachment::Other => 15,
        }
    }
}

/// The identity to which a session belongs. A client must present it in addition to the session's
/// id. It comes from the request that began the session, never changes, and moves with the session
/// to other nodes.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Holder {
    /// The client's user, if the application has named one.
    pub principal: Option<Principal>,
    /// The client's browser, if it has presented its cookie.
    pub browser: Option<BrowserId>,
}

impl Holder {
    /// Creates a holder from what a request presents.
    pub const fn new(principal: Option<Principal>, browser: Option<BrowserId>) -> Self {
        Self { principal, browser }
    }

    /// Returns whether a client that presents `shown` may use this holder's session.
    ///
    /// The principals must be equal, or both be missing: a user who signs in or out begins a new
    /// session. The browser counts only if the session has one, because programs keep no cookies.
    pub fn admits(&self, shown: &Self) -> bool {
        let is_browser = self.browser.is_none() || self.browser == shown.browser;
        self.principal == shown.principal && is_browser
    }
}

/// The handover message that a session's previous owner sends to the node that has claimed it.
/// After sending it, the previous owner accepts and begins no more pushes of the session.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Released {
    /// The session.
    pub session: SessionId,
    /// The epoch of the new owner's claim.
    pub epoch: Epoch,
    /// The next operation of the sender's journal. Everything that the sender did for the session
    /// lies before it. `None` if the sender did not have the right to run the pushes.
    /// Then the receiver must ask all its peers.
    pub next: Option<Seq>,
    /// How far the client had read in each topic, as exactly as the sender knew.
    pub positions: Vec<(TopicName, Position)>,
    /// The pushes that the handlers of earlier owners are still running.
    #[serde(skip)]
    pub(crate) running: Running,
    /// The nodes that the sender takes for dead, although they have not said goodbye. The sender has not queried them.
    #[serde(skip)]
    pub(crate) left_out: Vec<NodeId>,
}

impl Released {
    /// Creates the handover that a session's last owner sends to the node that claimed it with `epoch`. `positions` say
    /// how far the client has read each topic. `next` is the end of the sender's journal, which the new owner must
    /// apply before it runs pushes. It is `None` if the sender cannot pass on the right to run them.
    pub const fn new(
        session: SessionId,
        epoch: Epoch,
        next: Option<Seq>,
        positions: Vec<(TopicName, Position)>,
    ) -> Self {
        Self { session, epoch, next, positions, running: Running(Vec::new()), left_out: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_close_and_detachment_reason_round_trips() {
        for code in 0..=u8::MAX {
            let reason = CloseReason::from(code);
            assert_eq!(CloseReason::from(u8::from(reason)), reason, "{code}");
            let presence = Presence::from(code);
            assert_eq!(Presence::from(u8::from(presence)), presence, "{code}");
            if let Presence::Detached(why) = presence {
                let abandoned = CloseReason::Abandoned(why);
                assert_eq!(CloseReason::from(u8::from(abandoned)), abandoned, "{code}");
            }
        }
    }

    #[test]
    fn a_holder_admits_only_its_own_principal_and_browser() {
        let principals = [None, Some("alice"), Some("bob")];
        let principals = principals.map(|name| name.map(|name| Principal::new(name).unwrap()));
        let browsers = [None, Some(1), Some(2)].map(|bits| bits.map(BrowserId::from_bits));
        let all = || {
            principals
                .iter()
                .flat_map(|principal| browsers.map(|browser| (principal.clone(), browser)))
        };
        for (principal, browser) in all() {
            let holder = Holder::new(principal.clone(), browser);
            for (shown, by) in all() {
                let is_admitted = holder.admits(&Holder::new(shown.clone(), by));
                let expected = shown == principal && (browser.is_none() || by == browser);
                assert_eq!(is_admitted, expected, "{holder:?} {shown:?} {by:?}");
            }
        }
    }
}
