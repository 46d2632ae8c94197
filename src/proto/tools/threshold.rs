//! [`Threshold`]: the limits of time and size beyond which the core does something else.
//!
//! The worst faults lie just beyond such a limit. So the code notes each crossing, and the seeded run `thresholds`
//! fails if it has never crossed one of them. Only the feature `sim` counts. A limit that merely sets a pace, or
//! refuses one call with an error, is not listed.

macro_rules! thresholds {
    ($($variant:ident: $effect:literal,)*) => {
        /// A limit of time or size beyond which the core does something else.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        #[non_exhaustive]
        pub enum Threshold {
            $(#[doc = $effect] $variant,)*
        }

        impl Threshold {
            /// All thresholds.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];
        }
    };
}

thresholds! {
    Adoptions: "A dead node has more idle sessions than are adopted while its death is in doubt.",
    AnswerAge: "The answer to a keyed push is forgotten after ten minutes.",
    AnswerBytes: "The oldest answer of a session gives way, because they are too large together.",
    Answers: "The oldest answer of a session gives way, because they are too many.",
    CatchUpTime: "A node that is behind stops waiting for its peers.",
    ClientRuns: "A session forgets the push numbers of one run of its client.",
    DeadNodeAge: "A dead node is retired after `dead_kept`.",
    DeadNodes: "A dead node is retired early, because positions name too many.",
    Departures: "A session forgets a topic from which it has departed.",
    DependencyTime: "An operation stops waiting for one of a dead node.",
    EarlyOperations: "An operation on a session that is not known yet is forgotten.",
    FenceDetours: "A fence stops asking a peer that no node reaches.",
    ForgottenTopics: "What a closed topic has dropped is only remembered roughly.",
    ForwardedPosts: "A post is put off, because too many wait for the session's owner.",
    HeldOperations: "An operation is dropped, because too many wait for a snapshot to be restored.",
    HeldReading: "A client reads, although its last node has not said how far it was.",
    JournalLength: "A journal drops an operation that a peer may lack. That peer needs a snapshot.",
    KeyAge: "The key of a published message is forgotten after ten minutes.",
    Keys: "The key of a published message is forgotten early.",
    LostPeerTime: "Pushes are acknowledged without the copies of peers that are lost.",
    MessageAge: "A message expires before all its readers have it.",
    MissingPushes: "A push number that never came counts as handled.",
    NamedPushAge: "The name of a push is forgotten after ten minutes.",
    NamedPushes: "The name of a push is forgotten early.",
    NodeBytes: "A message is dropped, because all topics together are too large.",
    OpenPushBytes: "A client waits, because its open pushes are too large together.",
    OpenPushes: "A client waits, because it has too many open pushes.",
    OwnerTime: "A node closes a session that it has ended, because the owner has not.",
    PeerLag: "A client waits, because a peer lags behind this node's journal.",
    PostponedOperations: "An operation is dropped, because too many of its journal wait for another journal.",
    RemovedRecordAge: "A dismissal, or another removed record, is forgotten after ten minutes.",
    RemovedRecords: "A dismissal, or another removed record, is forgotten early.",
    RetiredNodes: "A node forgets where the journal of a retired node has ended.",
    SessionAbsence: "A session expires, because its client is not back within `session_kept`.",
    Sessions: "A new session is refused.",
    SnapshotBytes: "A snapshot is refused, because it is too large.",
    SnapshotPartTime: "An incomplete snapshot is dropped.",
    SnapshotTime: "A snapshot is sent again.",
    Pause: "A node notices that it has not run.",
    StrangerTime: "A node that membership has never listed counts as dead.",
    TombstoneAge: "The close of a session is forgotten after ten minutes.",
    Tombstones: "The close of a session is forgotten early.",
    TopicBytes: "A message is dropped, because its topic is too large.",
    TopicMessages: "A message is dropped, because its topic has too many.",
    Topics: "A topic without readers gives way to a new one.",
    UnstoredPushes: "A client waits, because too many of its pushes lack their copies.",
    Withdrawals: "The withdrawal of a message that has not arrived is forgotten.",
}

#[cfg(feature = "sim")]
thread_local! {
    /// One bit for each threshold.
    static CROSSED: std::cell::Cell<u128> = const { std::cell::Cell::new(0) };
}

impl Threshold {
    /// Returns the thresholds that this thread has crossed since the last call.
    #[cfg(feature = "sim")]
    pub fn take_crossed() -> Vec<Self> {
        let crossed = CROSSED.take();
        Self::ALL.iter().copied().filter(|&one| crossed & (1 << one as u32) != 0).collect()
    }

    /// Records that the threshold is crossed, so that tests can see which thresholds they have covered.
    #[inline]
    pub(crate) fn record_crossed(self) {
        #[cfg(feature = "sim")]
        CROSSED.set(CROSSED.get() | 1 << self as u32);
    }

    /// Returns `is_crossed`, and records a crossing for tests.
    #[inline]
    pub(crate) fn is_crossed_if(self, is_crossed: bool) -> bool {
        if is_crossed {
            self.record_crossed();
        }
        is_crossed
    }
}
