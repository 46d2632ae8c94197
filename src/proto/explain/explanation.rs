//! Explains why a session got a message or did not, from the delivery facts of several nodes.
//!
//! A *step* is an event that a node has recorded on the message's way. A session is *past* a message if its read
//! position is beyond it. In the facts of a node, `seat` says whether the session was in the topic when the message was
//! published: it has nothing to do with licences. `kept` says whether the node still has the message.

mod sentence;

use serde::{Deserialize, Serialize};

use crate::{
    id::{MessageId, NodeId, SessionId, TopicName},
    proto::{DeliveryFacts, DropCause, Ending, InTopic, Kept, Step, What},
};

/// The outcome of a message for a session.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum Outcome {
    /// The client has the message.
    Acknowledged,
    /// The message was handed to the client's connection, and the client has not confirmed it yet.
    Delivered,
    /// The message is kept and on its way. The client is away or slow, or the message has not
    /// reached the client's node.
    InFlight,
    /// The session was not in the topic.
    NeverJoined,
    /// The session joined after the message.
    JoinedLater,
    /// The session left before the message.
    LeftBefore,
    /// The message was for other sessions of the topic.
    NotAddressed,
    /// The session ended before its client had confirmed the message.
    Closed,
    /// The message was dropped at a limit before the client had it.
    Dropped(DropCause),
    /// The message waited too long for the client.
    Expired,
    /// The message was lost with the node that had accepted it, or before it reached the session's
    /// node.
    Gap,
    /// The message was taken back before the client had it.
    Withdrawn,
    /// The outcome is not known. The explanation names what is missing.
    Unknown,
}

impl Outcome {
    /// Returns the outcome as one word, for programs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Acknowledged => "acknowledged",
            Self::Closed => "closed",
            Self::Delivered => "delivered",
            Self::Dropped(_) => "dropped",
            Self::Expired => "expired",
            Self::Gap => "gap",
            Self::InFlight => "in_flight",
            Self::JoinedLater => "joined_later",
            Self::LeftBefore => "left_before",
            Self::NeverJoined => "never_joined",
            Self::NotAddressed => "not_addressed",
            Self::Unknown => "unknown",
            Self::Withdrawn => "withdrawn",
        }
    }
}

/// The reason why a session got a message, or did not.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Explanation {
    /// The message.
    pub message: MessageId,
    /// The session.
    pub session: SessionId,
    /// The outcome.
    pub outcome: Outcome,
    /// The outcome and its reason, as a sentence for people.
    pub sentence: String,
    /// The topic of the message, if any node knows it.
    pub topic: Option<TopicName>,
    /// The nodes that keep the message.
    pub kept_on: Vec<NodeId>,
    /// The events on all nodes that answered, in the order of their clocks.
    pub steps: Vec<Step>,
    /// The nodes that did not answer.
    pub unanswered: Vec<NodeId>,
}

impl Explanation {
    /// Combines the delivery facts of several nodes. `unanswered` lists the nodes that did not answer.
    ///
    /// A node that does not know the message cannot report on the session's topics. So the
    /// caller first asks a node that knows the message, and passes its [topic](DeliveryFacts::topic) on
    /// to the others.
    pub fn of(
        message: MessageId,
        session: SessionId,
        all_facts: &[DeliveryFacts],
        unanswered: Vec<NodeId>,
    ) -> Self {
        let owner = all_facts.iter().find(|facts| facts.owner == Some(facts.node));
        let collected =
            CollectedFacts { message, node_facts: all_facts, unanswered: &unanswered, owner };
        let (outcome, sentence) = collected.decide();
        let mut steps: Vec<_> = all_facts.iter().flat_map(|facts| facts.steps.clone()).collect();
        steps.sort_by_key(|step| step.at_ms);
        let keeps = |facts: &&DeliveryFacts| facts.kept == Kept::Still;
        let mut kept_on: Vec<_> = all_facts.iter().filter(keeps).map(|facts| facts.node).collect();
        kept_on.sort_unstable();
        let topic = all_facts.iter().find_map(|facts| facts.topic.clone());
        Self { message, session, outcome, sentence, topic, kept_on, steps, unanswered }
    }
}

/// The delivery facts of all nodes about one message and session.
struct CollectedFacts<'a> {
    message: MessageId,
    node_facts: &'a [DeliveryFacts],
    unanswered: &'a [NodeId],
    /// The facts of the node that owns the session, if it answered.
    owner: Option<&'a DeliveryFacts>,
}

type Decision = (Outcome, String);

const WITHDRAWN: Ending = Ending::Dropped(DropCause::Withdrawn);

impl CollectedFacts<'_> {
    /// Decides whether the session got the message, or why not, from the facts that all nodes have reported. Returns
    /// the outcome with a sentence for the operator. The first check that matches wins.
    ///
    /// A step is an event that a node has recorded: `Given` means handed to the client's connection, `Withheld` means
    /// stopped by a filter, and `Gap { over: true }` is a gap that includes the message.
    fn decide(&self) -> Decision {
        if self.has_step(What::Confirmed) {
            return self.with_default_sentence(Outcome::Acknowledged);
        }
        if self.has_step(What::Withheld) {
            return (Outcome::NotAddressed, sentence::FILTERED.to_owned());
        }
        if let Some(reported) =
            self.node_facts.iter().find(|facts| has_event(facts, What::Gap { over: true }))
        {
            return self.decide_after_gap(reported);
        }
        if !self.node_facts.iter().any(has_had_message) {
            return self.decide_for_unknown_message();
        }
        // A delivery proves that the session was in the topic: the delivering node knew of the join and
        // of no leave, whatever other nodes know.
        let is_given = self.has_step(What::Given);
        let in_topic = if is_given { InTopic::In } else { self.in_topic() };
        let was_outside_topic =
            matches!(in_topic, InTopic::Never | InTopic::Behind | InTopic::Left);
        let is_not_recipient = self.node_facts.iter().any(|facts| facts.is_for == Some(false));
        let is_withdrawn_anywhere = self
            .node_facts
            .iter()
            .any(|facts| facts.is_withdrawn || facts.kept == Kept::Ended(WITHDRAWN));
        match in_topic {
            // A delivered message was addressed to the session. If it no longer is, it was withdrawn.
            _ if is_given && (is_withdrawn_anywhere || is_not_recipient) => {
                self.decide_withdrawn(is_given)
            }
            _ if is_withdrawn_anywhere && !was_outside_topic => self.decide_withdrawn(is_given),
            _ if is_not_recipient && !is_withdrawn_anywhere => {
                self.with_default_sentence(Outcome::NotAddressed)
            }
            InTopic::Never | InTopic::Behind | InTopic::Left if self.any_node_saw_membership() => {
                self.unknown_membership()
            }
            InTopic::Never => self.with_default_sentence(Outcome::NeverJoined),
            InTopic::Behind => self.with_default_sentence(Outcome::JoinedLater),
            InTopic::Left if self.may_have_rejoined() => self.unknown_membership(),
            InTopic::Left => self.with_default_sentence(Outcome::LeftBefore),
            _ if self.has_session_ended() => self.decide_for_ended_session(),
            InTopic::In => self.decide_for_member(),
            InTopic::Unknown => self.unknown_membership(),
        }
    }

    /// Returns whether a session that left before the message may have rejoined in time for it. That is so if the
    /// session also left after the message, or if its position is past the message and no join is known to be later.
    fn may_have_rejoined(&self) -> bool {
        let is_past = self.node_facts.iter().any(|facts| facts.is_past);
        let has_joined_later = self.has_step(What::Joined { behind: Some(true) });
        self.has_step(What::Left { before: false }) || (is_past && !has_joined_later)
    }

    /// Returns whether any node reports that the session was in the topic, whatever others
    /// remember.
    fn any_node_saw_membership(&self) -> bool {
        self.node_facts.iter().any(|facts| facts.seat == InTopic::In)
    }

    /// Decides the outcome when no node that answered has or remembers the message.
    ///
    /// It is a gap if the message was lost before it reached a node and the session has not read past it, or if the
    /// node that published it (its origin) has died. Otherwise the outcome is unknown, and the sentence says why.
    fn decide_for_unknown_message(&self) -> Decision {
        let origin = self.node_facts.iter().find(|facts| facts.node == self.message.origin);
        let is_lost = |facts: &&DeliveryFacts| facts.is_lost && facts.seat == InTopic::In;
        let is_origin_dead = self.node_facts.iter().all(|facts| !facts.origin_lives);
        let knows_origin = |facts: &DeliveryFacts| facts.knows_origin;
        if self.node_facts.iter().filter(is_lost).any(|facts| !facts.is_past) {
            self.with_default_sentence(Outcome::Gap)
        } else if self.node_facts.iter().any(|facts| is_lost(&facts)) {
            self.unknown(sentence::HAD_OR_GAP)
        } else if self.node_facts.iter().any(|facts| facts.kept == Kept::Forgotten) {
            self.unknown(sentence::FORGOTTEN)
        } else if origin.is_some() {
            self.unknown(sentence::NO_SUCH)
        } else if !self.unanswered.is_empty() || !is_origin_dead || self.node_facts.is_empty() {
            self.unknown(sentence::ORIGIN_SILENT)
        } else if !self.node_facts.iter().any(knows_origin) {
            self.unknown(sentence::NO_SUCH_NODE)
        } else {
            (Outcome::Gap, sentence::died(self.message))
        }
    }

    /// Returns the session's membership. The facts of the session's owner take precedence.
    fn in_topic(&self) -> InTopic {
        let reported =
            self.owner.map(|owner| owner.seat).filter(|in_topic| *in_topic != InTopic::Unknown);
        let best = [InTopic::In, InTopic::Left, InTopic::Behind, InTopic::Never];
        let first =
            |in_topic: &InTopic| self.node_facts.iter().any(|facts| facts.seat == *in_topic);
        reported.or_else(|| best.into_iter().find(first)).unwrap_or(InTopic::Unknown)
    }

    /// Decides the outcome of a message that was taken back from the session.
    ///
    /// `is_given` says that a node recorded handing the message to the client's connection. Without that record, the
    /// outcome is unknown if the session has read past the message and the nodes may have forgotten the delivery.
    fn decide_withdrawn(&self, is_given: bool) -> Decision {
        let is_past = self.node_facts.iter().any(|facts| facts.is_past);
        match is_given {
            true => (Outcome::Withdrawn, sentence::TAKEN_BACK_LATE.to_owned()),
            false if !is_past || self.all_remember_deliveries() => {
                self.with_default_sentence(Outcome::Withdrawn)
            }
            false => self.unknown(sentence::HAD_OR_TAKEN_BACK),
        }
    }

    /// Decides the outcome for a session that has ended without a recorded confirmation of the message.
    ///
    /// The outcome is `Closed` if the message was handed to its connection (`Given`), or if the nodes remember all
    /// their deliveries, which proves that it was not. Otherwise the client may have had it, and the outcome is
    /// unknown.
    fn decide_for_ended_session(&self) -> Decision {
        if self.has_step(What::Given) {
            (Outcome::Closed, sentence::ENDED_UNCONFIRMED.to_owned())
        } else if self.all_remember_deliveries() {
            self.with_default_sentence(Outcome::Closed)
        } else {
            self.unknown(sentence::HAD_OR_OVER)
        }
    }

    /// Returns whether all nodes that had the message remember to which sessions they gave it.
    fn all_remember_deliveries(&self) -> bool {
        self.node_facts.iter().all(|facts| facts.remembers_given || facts.stored_ms.is_none())
    }

    /// Returns whether the session has ended and no node knows an owner of it.
    fn has_session_ended(&self) -> bool {
        self.node_facts.iter().all(|facts| facts.owner.is_none())
            && self.node_facts.iter().any(|facts| facts.closed.is_some())
    }

    /// Decides the outcome for a session that was in the topic and was not notified of a gap.
    ///
    /// `owner` holds the facts of the node that owns the session, and `is_past` says that the session has read past the
    /// message. That proves a delivery only if no gap, filter or later join can explain it: otherwise a `HAD_OR_`
    /// sentence names the doubt. A message that the session has not passed is delivered but unconfirmed, lost, or still
    /// on its way.
    fn decide_for_member(&self) -> Decision {
        let is_kept = self.node_facts.iter().any(|facts| facts.kept == Kept::Still);
        let owner = self.owner;
        let is_past = owner.map_or_else(
            || self.node_facts.iter().any(|facts| facts.is_past),
            |facts| facts.is_past,
        );
        let loss = self.node_facts.iter().find_map(loss_of);
        let is_history_complete = owner.is_some_and(|owner| self.has_complete_history(owner));
        let is_not_withheld = self.node_facts.iter().all(|facts| facts.remembers_withheld)
            || self.has_step(What::Given);
        match (is_past, loss) {
            // The owner never had the message. A node unaware of the session may have dropped it.
            (true, _) if owner.is_some_and(|facts| !has_had_message(facts)) => {
                self.unknown(sentence::HAD_OR_GAP)
            }
            (true, _) if !is_not_withheld => self.unknown(sentence::HAD_OR_FILTERED),
            (true, _) if is_history_complete => self.with_default_sentence(Outcome::Acknowledged),
            // A node that is gone may have sent the session a gap, which also advances its position.
            (true, None)
                if self.node_facts.iter().any(|facts| facts.is_lost)
                    || self.has_unanswered_owner() =>
            {
                self.unknown(sentence::HAD_OR_GAP)
            }
            (true, None) if !self.has_joined_again() && self.was_session_known() => {
                self.with_default_sentence(Outcome::Acknowledged)
            }
            (true, None) => self.unknown(sentence::HAD_OR_JOINED),
            (true, Some(_)) => self.unknown(sentence::HAD_OR_GAP),
            (false, _)
                if owner.is_some_and(|facts| facts.is_given && facts.kept == Kept::Still) =>
            {
                self.with_default_sentence(Outcome::Delivered)
            }
            (false, _) if owner.is_some_and(|facts| facts.is_lost) => {
                self.with_default_sentence(Outcome::Gap)
            }
            (false, Some(loss)) if !is_kept || owner.is_some_and(has_message_ended) => {
                self.with_default_sentence(loss)
            }
            (false, _) if is_kept => self.decide_in_flight(),
            // A node dropped the message as acknowledged, unaware of this session or of what it lacks.
            (false, _) if owner.is_some() => self.with_default_sentence(Outcome::Gap),
            (false, _) => self.unknown(sentence::OWNER_UNKNOWN),
        }
    }

    /// Returns whether the session's delivery history is complete since the message was stored:
    /// each node that owned the session since then reports that it remembers everything.
    fn has_complete_history(&self, owner: &DeliveryFacts) -> bool {
        let is_complete_on =
            |node| self.node_facts.iter().any(|facts| facts.node == node && facts.is_complete);
        let mut others = self.other_owners();
        owner.is_complete && !may_have_joined_later(owner) && others.all(is_complete_on)
    }

    /// Returns whether any owner of the session since the message was stored has not answered.
    fn has_unanswered_owner(&self) -> bool {
        self.other_owners().any(|node| self.node_facts.iter().all(|facts| facts.node != node))
    }

    /// Returns the nodes from which or to which the session has moved since any node stored the message.
    fn other_owners(&self) -> impl Iterator<Item = NodeId> {
        let stored_ms = self.node_facts.iter().filter_map(|facts| facts.stored_ms).min();
        let steps = self.node_facts.iter().flat_map(|facts| &facts.steps);
        steps.filter(move |step| Some(step.at_ms) >= stored_ms).filter_map(|step| match step.what {
            What::Adopted { from } | What::Attached { from: Some(from), .. } => Some(from),
            What::Claimed { by } => Some(by),
            _ => None,
        })
    }

    /// Returns whether a node had the message while it knew that the session was in the topic, or the session has
    /// not moved since the message was stored. Otherwise a node that did not know the session may have dropped
    /// the message.
    fn was_session_known(&self) -> bool {
        let knew_both = |facts: &DeliveryFacts| has_had_message(facts) && facts.seat == InTopic::In;
        self.node_facts.iter().any(knew_both) || self.other_owners().next().is_none()
    }

    /// Returns whether the session joined again, perhaps after the message. Such a join alone can put the
    /// session's position past the message.
    fn has_joined_again(&self) -> bool {
        self.node_facts.iter().any(may_have_joined_later)
    }

    /// Returns `InFlight` for a message that a node still keeps and the client has not confirmed. The sentence says
    /// what it waits for: the client to return, the connection to take it, or its arrival at the session's node. The
    /// outcome is unknown if the node that owns the session has not answered.
    fn decide_in_flight(&self) -> Decision {
        let Some(owner) = self.owner else {
            return self.unknown(sentence::OWNER_UNKNOWN);
        };
        let why = match (owner.away, owner.kept) {
            (Some(why), _) if self.has_step(What::Given) => {
                sentence::away(why) + sentence::GIVEN_BEFORE
            }
            (Some(why), _) => sentence::away(why),
            (None, Kept::Still) => sentence::NOT_TAKEN.to_owned(),
            (None, _) => sentence::NOT_THERE.to_owned(),
        };
        (Outcome::InFlight, why)
    }

    /// Decides the outcome when the client was notified that the message is gone. The node that
    /// notified it knows why.
    fn decide_after_gap(&self, reported: &DeliveryFacts) -> Decision {
        let loss = loss_of(reported).or_else(|| self.node_facts.iter().find_map(loss_of));
        self.with_default_sentence(loss.unwrap_or(Outcome::Gap))
    }

    /// Returns the outcome `Unknown`, for a session that may or may not have been in the topic. The sentence says why:
    /// no node knows the session, or it is past the message but may have joined after it, or its joins are forgotten.
    fn unknown_membership(&self) -> Decision {
        let is_known =
            self.node_facts.iter().any(|facts| facts.owner.is_some() || facts.closed.is_some());
        match is_known {
            false => self.unknown(sentence::NO_SESSION),
            true if self.node_facts.iter().any(|facts| facts.is_past) => {
                self.unknown(sentence::HAD_OR_JOINED)
            }
            true => self.unknown(sentence::NOT_REMEMBERED),
        }
    }

    fn has_step(&self, what: What) -> bool {
        self.node_facts.iter().any(|facts| has_event(facts, what))
    }

    fn with_default_sentence(&self, outcome: Outcome) -> Decision {
        (outcome, sentence::of(outcome).to_owned())
    }

    fn unknown(&self, missing: &str) -> Decision {
        (Outcome::Unknown, sentence::unknown(missing, self.unanswered))
    }
}

fn has_event(facts: &DeliveryFacts, what: What) -> bool {
    facts.steps.iter().any(|step| step.what == what)
}

fn may_have_joined_later(facts: &DeliveryFacts) -> bool {
    let is_behind = |step: &Step| matches!(step.what, What::Joined { behind: Some(true) | None });
    facts.steps.iter().any(is_behind)
}

/// Returns whether the node had the message and remembers it.
fn has_had_message(facts: &DeliveryFacts) -> bool {
    matches!(facts.kept, Kept::Ended(_) | Kept::Still)
}

fn has_message_ended(facts: &DeliveryFacts) -> bool {
    matches!(facts.kept, Kept::Ended(_))
}

/// Returns how the node lost the message, if it dropped it before all recipients had it.
fn loss_of(facts: &DeliveryFacts) -> Option<Outcome> {
    match facts.kept {
        Kept::Ended(Ending::Expired) => Some(Outcome::Expired),
        Kept::Ended(WITHDRAWN) => Some(Outcome::Withdrawn),
        Kept::Ended(Ending::Dropped(cause)) => Some(Outcome::Dropped(cause)),
        _ => None,
    }
}
