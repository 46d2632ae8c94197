//! The rule "soon": while the live nodes are linked, a connected client waits for at most 5 s.
//!
//! A run looks at each client once in every [`TICK`], and adds that time to all that the client waits for.

use std::time::Duration;

/// The longest wait.
pub(crate) const SOON: Duration = Duration::from_secs(5);

/// How often a run looks at a client.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// What a tick means for a wait.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TickKind {
    /// Two live nodes have no link. The wait begins again once they have one.
    Unlinked,
    /// The client has no connection, or the application works for it. The wait stands still.
    Paused,
    /// The client waits for the nodes.
    Counted,
}

impl TickKind {
    pub(crate) fn new(are_linked: bool, is_connected: bool) -> Self {
        match (are_linked, is_connected) {
            (false, _) => Self::Unlinked,
            (true, false) => Self::Paused,
            (true, true) => Self::Counted,
        }
    }

    /// Leaves out the time that the application takes.
    #[must_use]
    pub(crate) fn unless(self, is_application_busy: bool) -> Self {
        if self == Self::Counted && is_application_busy { Self::Paused } else { self }
    }
}

/// How long a client has waited for one thing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wait(Duration);

impl Wait {
    /// Adds a tick. Returns true for the one tick with which the wait becomes too long.
    pub(crate) fn pass(&mut self, tick: TickKind) -> bool {
        match tick {
            TickKind::Unlinked => self.0 = Duration::ZERO,
            TickKind::Paused => {}
            TickKind::Counted => self.0 += TICK,
        }
        tick == TickKind::Counted && self.0 == SOON + TICK
    }
}

/// How long a client has been without a connection, or was before its present one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Absence {
    time: Duration,
    is_over: bool,
}

impl Absence {
    /// By how much a node may notice an absence earlier than the client does.
    const MARGIN: Duration = Duration::from_millis(500);

    pub(crate) fn pass(&mut self, is_connected: bool) {
        if !is_connected {
            self.time = if self.is_over { TICK } else { self.time + TICK };
        }
        self.is_over = is_connected;
    }

    pub(crate) fn millis(self) -> u64 {
        self.time.as_millis() as u64
    }

    /// Returns whether the client had a connection at the last tick.
    pub(crate) fn is_over(self) -> bool {
        self.is_over
    }

    /// Returns whether the client has been away for as long as its session lasts, and forgets that absence.
    pub(crate) fn take_expiry(&mut self, session_kept: Duration) -> bool {
        std::mem::replace(self, Self { time: Duration::ZERO, ..*self }).outlasts(session_kept)
    }

    /// Returns whether the latest absence is as long as a session lasts.
    pub(crate) fn outlasts(self, session_kept: Duration) -> bool {
        self.time + Self::MARGIN >= session_kept
    }
}
