//! [`Choice`]: who has put a session into a topic, and so whether the gate must agree at each return.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has a gate"))]

/// Who has chosen a membership. A client may subscribe to a topic into which the application has put it, too.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Choice(u8);

impl Choice {
    /// No choice is recorded. The topic cannot be a channel, or the join comes from an old store.
    pub(crate) const UNRECORDED: Self = Self(0);
    /// The application has joined the session. Nobody checks that.
    pub(crate) const APPLICATION: Self = Self(1);
    /// A Socket.IO client has joined a room that is a topic.
    pub(crate) const ROOM: Self = Self(2);
    /// The client has subscribed.
    pub(crate) const CHANNEL: Self = Self(4);
    /// The client has subscribed, and sees who is present.
    pub(crate) const CHANNEL_WITH_PRESENCE: Self = Self(4 | 8);
    /// The gate has let the subscriber only read.
    const READ_ONLY: Self = Self(16);

    pub(in crate::proto) const fn from_bits(bits: u8) -> Self {
        Self(bits)
    }

    pub(in crate::proto) const fn bits(self) -> u8 {
        self.0
    }

    pub(crate) const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns whether the gate must agree on each connection.
    pub(crate) const fn is_gated(self) -> bool {
        self.has(Self::ROOM) || self.has(Self::CHANNEL)
    }

    /// Returns this subscription, for a client that may only read.
    pub(crate) const fn read_only(self) -> Self {
        Self(self.0 | Self::READ_ONLY.0)
    }

    /// Returns whether the gate has let the member write. Without a record, the membership may be such a channel.
    pub(crate) fn is_writer(self) -> bool {
        self == Self::UNRECORDED || self.has(Self::CHANNEL) && !self.has(Self::READ_ONLY)
    }

    /// Returns the choice after a member has joined again. Only a subscription adds to it: otherwise a handler that
    /// joins the path of its channel would switch the gate off. The latest subscription says whether it may write.
    pub(in crate::proto) const fn joined_again(self, again: Self) -> Self {
        if again.has(Self::CHANNEL) { Self((self.0 & !Self::READ_ONLY.0) | again.0) } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_by_the_application_does_not_switch_the_gate_off() {
        for chosen in [Choice::ROOM, Choice::CHANNEL] {
            assert_eq!(chosen.joined_again(Choice::APPLICATION), chosen);
        }
        assert!(!Choice::APPLICATION.joined_again(Choice::ROOM).is_gated());
        let both = Choice::APPLICATION.joined_again(Choice::CHANNEL_WITH_PRESENCE);
        assert!(both.is_gated() && both.has(Choice::APPLICATION) && both.has(Choice::CHANNEL));
    }

    #[test]
    fn the_latest_subscription_says_whether_a_member_may_write() {
        let reader = Choice::CHANNEL.read_only();
        assert!(reader.joined_again(Choice::CHANNEL).is_writer());
        assert!(!Choice::CHANNEL.joined_again(reader).is_writer());
        assert!(!reader.joined_again(Choice::APPLICATION).is_writer());
        assert!(!Choice::APPLICATION.is_writer());
    }
}
