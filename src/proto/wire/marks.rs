//! Facts about calls, messages and sessions that travel as keys and attributes. Only this module knows their texts.
//!
//! | fact | travels as | merges | is forgotten |
//! |---|---|---|---|
//! | [`CallMark`] | the key of a handled push | as a set: it stays once any node has made it | with the session's other names |
//! | [`OwnKey`] | the idempotency key of a message | the first message with it counts | with the other keys |
//! | [`SessionFlag`] | an attribute of a session | the higher version number wins | with the session |

use std::{borrow::Cow, str::FromStr};

#[cfg(feature = "tables")]
use crate::proto::tables::EffectId;
use crate::{
    id::{Cause, Epoch, MessageId, NodeId, PushKey},
    proto::{Attributes, pushing::runner::Runner},
};

/// A fact about one call. The session's inbox carries it, also in snapshots.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallMark<'a> {
    /// The handler has failed for this attempt of a Socket.IO event, which is given by its [id](PushKey::event_id).
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has handlers"))]
    Failed(&'a str),
    /// That failure is temporary.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has handlers"))]
    FailedForNow(&'a str),
    /// The call was held back, and is given up. The session's owner reports the drop.
    GivenUp(&'a PushKey),
    /// This run leaves its call to another node.
    Resigned(Runner),
    /// The client has withdrawn the call while it may be running.
    Withdrawn(&'a PushKey),
}

impl CallMark<'_> {
    /// Returns the key that is recorded as handled.
    pub(crate) fn key(self) -> PushKey {
        let name = match self {
            Self::Failed(event) => format!("failed:{event}"),
            Self::FailedForNow(event) => format!("retry:{event}"),
            Self::GivenUp(call) => format!("stale:{call}"),
            Self::Resigned(Runner(run)) => format!("resigned:{run}"),
            Self::Withdrawn(call) => format!("withdrawn:{call}"),
        };
        PushKey::Named(name.into())
    }
}

/// The kind of an idempotency key that a node has given to a message, and not the application.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::proto) enum OwnKey {
    /// The message stands for lost ones.
    Gap,
    /// The message was scheduled.
    Timer,
    /// The message is an effect of a commit to the tables.
    Effect,
}

impl OwnKey {
    /// Returns the kind of a message's key, if it is a node's own.
    pub(in crate::proto) fn of(cause: &Cause) -> Option<Self> {
        let PushKey::Named(name) = cause.published_key()? else { return None };
        let kinds = [Self::Gap, Self::Timer, Self::Effect];
        kinds.into_iter().find(|kind| name.starts_with(kind.prefix()))
    }

    /// Returns the cause of the gap `id`.
    pub(in crate::proto) fn gap(id: &str) -> Cause {
        Self::Gap.cause(id)
    }

    /// Returns the cause of the message that the operation `accepted` has scheduled, after `turn` periods.
    pub(in crate::proto) fn timer(accepted: MessageId, turn: u64) -> Cause {
        Self::Timer.cause(&format!("{accepted} {turn}"))
    }

    /// Returns the cause of the message of an effect.
    #[cfg(feature = "tables")]
    pub(in crate::proto) fn effect(id: EffectId) -> Cause {
        Self::Effect.cause(&id.to_string())
    }

    /// Returns the effect that a cause names, if it names one.
    #[cfg(feature = "tables")]
    pub(in crate::proto) fn effect_in(cause: &Cause) -> Option<EffectId> {
        let PushKey::Named(name) = cause.published_key()? else { return None };
        name.strip_prefix(Self::Effect.prefix())?.parse().ok()
    }

    fn cause(self, id: &str) -> Cause {
        Cause::published(PushKey::Named([self.prefix(), id].concat().into()))
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Gap => "exosphere-gap:",
            Self::Timer => "schedule ",
            Self::Effect => "exosphere-tx:",
        }
    }
}

/// A fact about a session, which the core keeps among its attributes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::proto) enum SessionFlag {
    /// Its client has said that it is done. Its last pushes are still being handled.
    Done,
    /// The application has ended it. Its last pushes are still being handled.
    Ended,
    /// Its latest recheck. By that, a client learns of one that it has missed.
    Rechecked(MessageId),
    /// A handler of its own has dismissed it, on this node. It joins no topic and accepts no push, and only waits for
    /// that handler's answer.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has handlers"))]
    Spared(NodeId),
    /// The epoch of its last [weak claim](crate::proto::sessions::connection_claim).
    WeakClaim(Epoch),
}

impl SessionFlag {
    const RECHECKED: &str = "exosphere.recheck";
    const SPARED: &str = "exosphere.spared";

    /// Returns the name of the attribute.
    pub(in crate::proto) fn name(self) -> &'static str {
        match self {
            Self::Done => "exosphere.done",
            Self::Ended => "exosphere.ended",
            Self::Rechecked(_) => Self::RECHECKED,
            Self::Spared(_) => Self::SPARED,
            Self::WeakClaim(_) => "exosphere.weak",
        }
    }

    /// Returns the value of the attribute, as JSON.
    pub(in crate::proto) fn value(self) -> Cow<'static, str> {
        match self {
            Self::Done | Self::Ended => "true".into(),
            Self::Rechecked(id) => format!("\"{id}\"").into(),
            Self::Spared(node) => format!("\"{node}\"").into(),
            Self::WeakClaim(epoch) => epoch.to_string().into(),
        }
    }
}

impl Attributes {
    pub(in crate::proto) fn has(&self, flag: SessionFlag) -> bool {
        self.get(flag.name()).is_some_and(|value| **value == *flag.value())
    }

    /// Returns what [`SessionFlag::Rechecked`] says, if it is set.
    #[cfg(any(test, feature = "node"))]
    pub(in crate::proto) fn latest_recheck(&self) -> Option<MessageId> {
        self.parse_text(SessionFlag::RECHECKED)
    }

    /// Returns what [`SessionFlag::Spared`] says, if it is set.
    pub(in crate::proto) fn spared_by(&self) -> Option<NodeId> {
        self.parse_text(SessionFlag::SPARED)
    }

    fn parse_text<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.trim_matches('"').parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        Attribute,
        testing::{id, node},
    };

    #[test]
    fn each_mark_has_the_released_key() {
        let call = PushKey::question(0xab, 7);
        let marks = [
            (CallMark::Failed("00000000000000ab.1"), "failed:00000000000000ab.1"),
            (CallMark::FailedForNow("00000000000000ab.1"), "retry:00000000000000ab.1"),
            (CallMark::GivenUp(&call), "stale:ask:00000000000000ab.7"),
            (CallMark::Resigned(Runner(id(1, 2))), "resigned:0000000000000001-2"),
            (CallMark::Withdrawn(&call), "withdrawn:ask:00000000000000ab.7"),
        ];
        for (mark, key) in marks {
            assert_eq!(mark.key().to_string(), key);
        }
    }

    #[test]
    fn a_gap_and_a_timer_have_the_released_keys() {
        let causes = [
            (OwnKey::gap("a"), "exosphere-gap:a", Some(OwnKey::Gap)),
            (OwnKey::timer(id(1, 2), 3), "schedule 0000000000000001-2 3", Some(OwnKey::Timer)),
            (Cause::published(PushKey::Named("order-17".into())), "order-17", None),
        ];
        for (cause, key, kind) in causes {
            assert_eq!((cause.key.to_string().as_str(), OwnKey::of(&cause)), (key, kind));
        }
    }

    #[test]
    fn each_flag_is_read_from_the_released_attribute() {
        let with = |name: &str, value: &str| {
            Attributes::of(
                name.into(),
                Attribute { number: 1, node: node(1), value: Some(value.into()) },
            )
        };
        assert!(with("exosphere.done", "true").has(SessionFlag::Done));
        assert!(with("exosphere.ended", "true").has(SessionFlag::Ended));

        let weak = with("exosphere.weak", "2");
        assert!(weak.has(SessionFlag::WeakClaim(Epoch::new(2))));
        assert!(!weak.has(SessionFlag::WeakClaim(Epoch::new(3))));

        let rechecked = with("exosphere.recheck", "\"0000000000000001-2\"");
        assert!(rechecked.has(SessionFlag::Rechecked(id(1, 2))));
        assert_eq!(rechecked.latest_recheck(), Some(id(1, 2)));

        let spared = with("exosphere.spared", "\"0000000000000001\"");
        assert!(spared.has(SessionFlag::Spared(node(1))));
        assert_eq!(spared.spared_by(), Some(node(1)));
    }
}
