//! Whose pushes a client keeps. The node's hello names the user, and `renew` is when that may change.

use super::outbox::Ticket;

/// The user to whom a client's pushes, questions and positions belong.
#[derive(Debug, Default)]
pub(super) struct Owner {
    /// The key in the last hello that had one.
    key: Option<String>,
    /// Where the writes begin that belong to whomever the next hello names.
    renewed_at: Option<Written>,
    /// True if a connection has failed since then.
    has_failed: bool,
    changes: u64,
    renewals: u64,
}

/// How many pushes and questions an application has made.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Written {
    pub(super) pushes: Ticket,
    pub(super) questions: u64,
}

/// Whoever has begun a call: the user of that time, or the one whom a renewal was about to name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Writer {
    changes: u64,
    renewal: Option<u64>,
}

impl Owner {
    /// Handles a call of `renew`. What was written since a renewal that failed stays with the user before.
    pub(super) fn renew(&mut self, written: Written) {
        if std::mem::take(&mut self.has_failed) || self.renewed_at.is_none() {
            self.renewed_at = Some(written);
            self.renewals += 1;
        }
    }

    /// Forgets the user, whose writes the caller has given up.
    pub(super) fn forget(&mut self) {
        self.key = None;
        self.renewed_at = None;
        self.changes += 1;
    }

    pub(super) fn handle_failure(&mut self) {
        self.has_failed = true;
    }

    /// Handles a refused credential: nobody else has signed in, so the user is still the one before.
    pub(super) fn handle_refusal(&mut self) {
        self.renewed_at = None;
        self.renewals += 1;
    }

    /// Handles a hello. If the user has changed, returns where the writes of the user before end.
    pub(super) fn handle_hello(
        &mut self,
        key: Option<String>,
        resumed: bool,
        written: Written,
    ) -> Option<Written> {
        self.has_failed = false;
        let end = self.renewed_at.take().unwrap_or(written);
        let before = self.key.replace(key?)?;
        let has_changed = !resumed && Some(before) != self.key;
        self.changes += u64::from(has_changed);
        has_changed.then_some(end)
    }

    pub(super) fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// Returns whether a hello may name this user: the same one, or one who may just have signed in.
    pub(super) fn expects(&self, key: Option<&str>) -> bool {
        let has_signed_in = self.renewed_at.is_some() && key.is_some_and(|key| !key.is_empty());
        self.key.is_none() || self.key() == key || has_signed_in
    }

    /// Returns who writes now, for a call that waits before it writes.
    pub(super) fn writer(&self) -> Writer {
        Writer { changes: self.changes, renewal: self.renewed_at.map(|_| self.renewals) }
    }

    /// Returns whether a write of `writer` would still be sent for the right user. `None` until a renewal has shown that.
    pub(super) fn is_still(&self, writer: Writer) -> Option<bool> {
        if writer.renewal == Some(self.renewals) {
            Some(self.changes <= writer.changes + 1)
        } else if writer.changes == self.changes {
            self.renewed_at.is_none().then_some(true)
        } else {
            Some(false)
        }
    }

    /// Returns how often the user has changed.
    pub(super) const fn changes(&self) -> u64 {
        self.changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(pushes: Ticket) -> Written {
        Written { pushes, questions: 0 }
    }

    fn hello(owner: &mut Owner, key: &str, pushes: Ticket) -> Option<Written> {
        owner.handle_hello(Some(key.to_owned()), false, written(pushes))
    }

    #[test]
    fn what_is_written_after_a_renewal_belongs_to_the_next_user() {
        let mut owner = Owner::default();
        assert_eq!(hello(&mut owner, "ana", 1), None);
        assert_eq!(hello(&mut owner, "ana", 2), None, "her session has only expired");
        owner.renew(written(3));
        assert_eq!(hello(&mut owner, "bob", 5), Some(written(3)));
        owner.renew(written(6));
        owner.handle_refusal();
        assert_eq!(hello(&mut owner, "", 8), Some(written(8)));
    }

    #[test]
    fn what_is_written_between_two_renewals_without_a_connection_stays_with_the_user_before() {
        for (user, given_up) in [("ana", None), ("bob", Some(written(2)))] {
            let mut owner = Owner::default();
            hello(&mut owner, "ana", 0);
            owner.renew(written(1));
            let between = owner.writer();
            owner.handle_failure();
            owner.renew(written(2));
            let after = owner.writer();
            assert_eq!(owner.is_still(between), None);
            assert_eq!(hello(&mut owner, user, 3), given_up);
            assert_eq!(owner.is_still(between), Some(user == "ana"));
            assert_eq!(owner.is_still(after), Some(true));
        }
    }

    #[test]
    fn a_resumed_session_or_an_old_node_changes_no_user() {
        let mut owner = Owner::default();
        hello(&mut owner, "ana", 0);
        assert_eq!(owner.handle_hello(Some("another secret".to_owned()), true, written(1)), None);
        assert_eq!(owner.handle_hello(None, false, written(1)), None);
    }
}
