//! [`ProbeRace`]: finds a ready node while an attempt is silent, or while the client waits.
//!
//! Only one attempt may take the session, so what races are probes: cheap requests without credentials. A *sweep*
//! starts them shortly after one another, until one finds a ready node. None waits for the timeout of another.
//!
//! | the attempt's own URL | another URL | the silent attempt |
//! |---|---|---|
//! | is ready, and not busy | any | hangs somewhere else, such as on a frozen node behind a balancer. It is overtaken |
//! | is busy, or is only known to be alive | any | probably waits for a guard. It continues |
//! | is down or silent | is ready | is overtaken |

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use tokio_tungstenite::tungstenite::http::StatusCode;

use super::connect_timeout::{ConnectTimeout, SilentAttempts};
use crate::{
    client::{connector::Address, requests::HttpResponse},
    proto::wire::postman::ProbeAnswer,
};

/// The probes of one search for a node.
#[derive(Debug)]
pub(in crate::client) struct ProbeRace {
    /// Since when the current attempt has been silent, if there is one.
    silent_since: Option<Instant>,
    /// What probes of the attempt's own URL have shown. While this is set, no other node overtakes the attempt.
    signs_of_life: Option<SignsOfLife>,
    /// How the earlier attempts at that URL went.
    silent_attempts: SilentAttempts,
    /// How long an attempt may be silent although a node is ready.
    overtake_after: Duration,
    sweep_at: Option<Instant>,
    sweep: Option<PendingProbes>,
    winner: Option<Winner>,
}

/// A probe's evidence that the node of a silent attempt is alive.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SignsOfLife {
    Alive,
    BusyAt(Instant),
}

/// The probes that have yet to start.
#[derive(Debug)]
struct PendingProbes {
    addresses: VecDeque<Address>,
    next_at: Instant,
    stagger: Duration,
}

/// The address whose probe has found a node.
#[derive(Debug)]
struct Winner {
    address: Address,
    round_trip: Duration,
    /// True if the silent attempt has the same URL.
    is_dialed_address: bool,
}

/// The result of a probe that has found something.
#[derive(Clone, Debug)]
pub(in crate::client) struct ProbeResult {
    pub(in crate::client) address: Address,
    pub(in crate::client) load: NodeLoad,
    pub(in crate::client) began: Instant,
}

/// Whether requests to connect wait in a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::client) enum NodeLoad {
    Idle,
    Busy,
    Unknown,
}

impl ProbeResult {
    /// Reads the answer to a probe. Returns `None` if an attempt at that address would be in vain.
    pub(in crate::client) fn read(
        address: Address,
        answer: &HttpResponse,
        began: Instant,
    ) -> Option<Self> {
        let load = match answer.status {
            StatusCode::OK => {
                let ProbeAnswer { busy, .. } = serde_json::from_str(&answer.body).ok()?;
                if busy { NodeLoad::Busy } else { NodeLoad::Idle }
            }
            // A proxy wants the credentials that an attempt has.
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if !answer.is_from_node => {
                NodeLoad::Unknown
            }
            _ => return None,
        };
        Some(Self { address, load, began })
    }
}

impl ProbeRace {
    /// How long a probe may take.
    pub(in crate::client) const PROBE_WITHIN: Duration = Duration::from_secs(4);

    /// After how much silence of an attempt the probes begin.
    const SWEEP_AFTER: Duration = Duration::from_secs(1);

    /// After how long a sweep is repeated, unless an attempt begins or ends before.
    pub(in crate::client) const SWEEP_EVERY: Duration = Duration::from_secs(4);

    /// Within which time all probes of a sweep start, and how far apart at most.
    const SWEEP_WITHIN: Duration = Duration::from_millis(1_500);
    const STAGGER: Duration = Duration::from_millis(250);

    /// The first value of `overtake_after`. Four round trips of the probe are added, for slow lines.
    const OVERTAKE_AFTER: Duration = Duration::from_millis(1_500);

    pub(in crate::client) const fn new() -> Self {
        Self {
            silent_since: None,
            signs_of_life: None,
            silent_attempts: SilentAttempts { timeouts: 0, overtaken: 0 },
            overtake_after: Self::OVERTAKE_AFTER,
            sweep_at: None,
            sweep: None,
            winner: None,
        }
    }

    /// Prepares for an attempt at a URL, given the earlier silent attempts there.
    pub(super) fn begin_attempt(&mut self, silent_attempts: SilentAttempts) {
        self.finish_attempt();
        self.silent_attempts = silent_attempts;
    }

    /// Handles the first request of an attempt, or a sign of life from it.
    pub(in crate::client) fn handle_progress(&mut self, now: Instant) {
        self.silent_since = Some(now);
        self.sweep_at = Some(now + Self::SWEEP_AFTER);
    }

    /// Handles the end of an attempt. Returns where a probe has found a node meanwhile.
    pub(in crate::client) fn finish_attempt(&mut self) -> Option<Address> {
        self.silent_since = None;
        self.signs_of_life = None;
        self.sweep_at = None;
        self.winner.take().map(|winner| winner.address)
    }

    /// Ends the attempt if it is overtaken by now, and returns where to dial in its place.
    pub(in crate::client) fn overtake(&mut self, now: Instant) -> Option<Address> {
        self.overtakes_at().filter(|at| *at <= now)?;
        // The next attempt may be just as slow, and must get its time.
        self.overtake_after = self.overtake_after.saturating_mul(2).min(Self::SWEEP_EVERY);
        self.finish_attempt()
    }

    /// Schedules a sweep for a client that waits.
    pub(in crate::client) const fn sweep_from(&mut self, at: Instant) {
        self.sweep_at = Some(at);
    }

    /// Queues a new series of probes (a sweep): first of the address of the running connection attempt, `dialed`, then
    /// of the `others`. Leaves the `others` out once a ready node is known.
    ///
    /// Unstarted probes of the last sweep stay ahead of the `others`, so that each address gets its turn. The probes
    /// start one after another, all within `SWEEP_WITHIN`.
    pub(in crate::client) fn sweep(
        &mut self,
        dialed: Option<&Address>,
        others: Vec<Address>,
        now: Instant,
    ) {
        let mut addresses = self.sweep.take().map(|sweep| sweep.addresses).unwrap_or_default();
        for address in others.into_iter().filter(|_| self.winner.is_none()) {
            if !addresses.iter().any(|queued| queued.has_origin_of(&address)) {
                addresses.push_back(address);
            }
        }
        if let Some(dialed) = dialed {
            addresses.retain(|queued| !queued.has_origin_of(dialed));
            addresses.push_front(dialed.clone());
            // Otherwise a round-robin balancer could give each attempt to the same frozen node.
            if self.silent_attempts.is_odd() {
                addresses.push_front(dialed.clone());
            }
        }
        let stagger = Self::STAGGER.min(Self::SWEEP_WITHIN / addresses.len().max(1) as u32);
        self.sweep = Some(PendingProbes { addresses, next_at: now, stagger });
        self.sweep_at = Some(now + Self::SWEEP_EVERY);
    }

    /// Handles a probe that has found a node. `dialed` is the address of the current attempt, if there is one.
    ///
    /// If the dialed address itself answers as busy or with an unknown load, that is a sign of life for the attempt.
    /// Any other answer makes its address the `winner`, to be dialed instead. The queued probes of other addresses are
    /// then dropped in both cases.
    pub(in crate::client) fn handle_probed(
        &mut self,
        probed: ProbeResult,
        dialed: Option<&Address>,
        now: Instant,
    ) {
        let Some(sweep) = &mut self.sweep else { return };
        let ProbeResult { address, load, began } = probed;
        let is_dialed_address = dialed.is_some_and(|dialed| dialed.has_origin_of(&address));
        // An earlier probe says nothing about this attempt.
        if is_dialed_address
            && self.silent_since.is_none_or(|since| began < since + Self::SWEEP_AFTER)
        {
            return;
        }
        match load {
            NodeLoad::Busy if is_dialed_address => {
                self.signs_of_life = Some(SignsOfLife::BusyAt(now))
            }
            NodeLoad::Unknown if is_dialed_address => {
                _ = self.signs_of_life.get_or_insert(SignsOfLife::Alive)
            }
            _ => {
                _ = self.winner.get_or_insert(Winner {
                    address,
                    round_trip: now - began,
                    is_dialed_address,
                })
            }
        }
        sweep.addresses.retain(|queued| dialed.is_some_and(|dialed| dialed.has_origin_of(queued)));
    }

    /// Takes the next address to probe from the queue, or returns `None` if none is due. The following probe waits for
    /// `stagger`, unless it goes to the same address.
    pub(in crate::client) fn poll_probe(&mut self, now: Instant) -> Option<Address> {
        let sweep = self.sweep.as_mut().filter(|sweep| sweep.next_at <= now)?;
        let address = sweep.addresses.pop_front()?;
        if !sweep.addresses.front().is_some_and(|next| next.has_origin_of(&address)) {
            sweep.next_at = now + sweep.stagger;
        }
        Some(address)
    }

    /// Returns when the next sweep or the next probe is due.
    pub(in crate::client) fn poll_timeout(&self) -> Option<Instant> {
        let sweep = self.sweep.as_ref().filter(|sweep| !sweep.addresses.is_empty());
        sweep.map(|sweep| sweep.next_at).into_iter().chain(self.sweep_at).min()
    }

    /// Returns when to abandon the silent connection attempt for the ready node that a probe has found (`winner`).
    /// Returns `None` if there is no such node, or if the dialed node has shown a sign of life.
    ///
    /// The delay includes four round trips of the probe, to allow for a slow network.
    pub(in crate::client) fn overtakes_at(&self) -> Option<Instant> {
        let winner = self.winner.as_ref().filter(|_| self.signs_of_life.is_none())?;
        // Behind a balancer, a slow guard on one node looks like a frozen node. It must get its time in the end.
        let repeats = if winner.is_dialed_address { self.silent_attempts.overtaken } else { 0 };
        let overtake_after =
            self.overtake_after.max(ConnectTimeout::doubled(Self::OVERTAKE_AFTER, repeats));
        Some(self.silent_since? + overtake_after + 4 * winner.round_trip)
    }

    pub(super) const fn signs_of_life(&self) -> Option<SignsOfLife> {
        self.signs_of_life
    }

    pub(in crate::client) fn is_sweep_due(&self, now: Instant) -> bool {
        self.sweep_at.is_some_and(|at| at <= now)
    }

    pub(in crate::client) const fn has_attempt(&self) -> bool {
        self.silent_since.is_some()
    }

    pub(in crate::client) const fn has_winner(&self) -> bool {
        self.winner.is_some()
    }
}
