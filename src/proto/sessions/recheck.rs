//! Rechecks: the application makes all clients of a user pass the sign-in and the guards again.

use crate::id::{MessageId, Principal};

/// A decision that the connections of a user must be replaced. Their sessions go on. It travels as the key of a record.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Recheck {
    /// The first operation of the decision. It keeps concurrent rechecks from replacing each other.
    pub(crate) id: MessageId,
    pub(crate) user: Principal,
}
