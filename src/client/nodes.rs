//! Chooses the node to dial: one of the application's own, or one that the cluster has named.
//!
//! The own nodes and the target of a drain take turns, with a [`Backoff`]. Each time that all of them have failed, the
//! client makes a *detour*: it tries the learned nodes, without a pause.

use std::{
    collections::VecDeque,
    mem,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use super::{backoff::Backoff, connector::Address};
use crate::proto::{dice::Dice, wire::postman::ClusterView};

/// The nodes that a client knows.
#[derive(Debug)]
pub(super) struct Nodes {
    /// The application's URLs, and then the target of the last drain.
    own: Vec<Address>,
    listed: NonZeroUsize,
    backoff: Backoff,
    pub(super) discovers: bool,
    learned: VecDeque<Address>,
    detour: Option<Detour>,
    /// The node that has last accepted the client.
    accepted: Option<Address>,
    size: Option<usize>,
    search: Search,
}

#[derive(Debug)]
struct Detour {
    address: Address,
    /// How many further learned nodes it tries.
    left: usize,
    since: Instant,
    /// When the own nodes may be dialed again.
    back_at: Instant,
}

/// What has happened since the last connection.
#[derive(Debug, Default)]
struct Search {
    /// How many own nodes have failed in this round.
    misses: usize,
    /// True if one of them has turned this client away. The client does not go around that.
    is_unwelcome: bool,
    is_redirected: bool,
    has_tried_all: bool,
}

/// How a node or a proxy has answered an attempt that failed, if at all.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rejection {
    pub(super) status: u16,
    pub(super) retry_after: Duration,
}

impl Rejection {
    pub(super) const fn is_about_credentials(self) -> bool {
        matches!(self.status, 401 | 403)
    }
}

impl Nodes {
    /// How many learned nodes are kept.
    const MAX_LEARNED: usize = 16;

    /// How long silent learned nodes may keep the client from its own. The next detour tries the others.
    const LONGEST_DETOUR: Duration = Duration::from_secs(5);

    pub(super) fn new(own: Vec<Address>) -> Self {
        let listed = NonZeroUsize::new(own.len()).expect("a client has a URL");
        Self {
            own,
            listed,
            backoff: Backoff::new(listed),
            discovers: true,
            learned: VecDeque::new(),
            detour: None,
            accepted: None,
            size: None,
            search: Search::default(),
        }
    }

    pub(super) fn handle_hello(&mut self, view: Option<&ClusterView>, dice: &mut Dice) {
        self.accepted = Some(self.current().clone());
        self.search = Search::default();
        self.size = None;
        if let Some(view) = view {
            self.handle_view(view, dice);
        }
    }

    /// Replaces the learned nodes with those that the current node names.
    pub(super) fn handle_view(&mut self, view: &ClusterView, dice: &mut Dice) {
        self.size = Some(view.size);
        if !self.discovers {
            return;
        }
        let teller = self.current();
        let listed = &self.own[..self.listed.get()];
        let named = view.urls.iter().take(Self::MAX_LEARNED).filter_map(|url| teller.at(url));
        self.learned = named
            .filter(|address| teller.is_loopback() || !address.is_loopback())
            .filter(|address| !listed.iter().any(|own| own.has_origin_of(address)))
            .collect();
        // The clients of a dead node spread over the others.
        self.learned.rotate_left(dice.roll() as usize % self.learned.len().max(1));
    }

    /// Starts over with short waits: a connection has proved stable, or the application has a new credential.
    pub(super) fn reset(&mut self) {
        self.backoff.handle_success();
        self.search = Search::default();
    }

    /// Handles the end of a connection or of an attempt. Returns when to dial next.
    pub(super) fn handle_failure(
        &mut self,
        was_live: bool,
        rejection: Rejection,
        dice: &mut Dice,
        now: Instant,
    ) -> Instant {
        let detour = self.detour.take();
        if let Some(Detour { left, since, back_at, .. }) = detour.filter(|_| !was_live) {
            let left = if now < since + Self::LONGEST_DETOUR { left } else { 0 };
            return self.try_learned(left, since, back_at);
        }
        let is_refused = rejection.is_about_credentials();
        let longest = if is_refused { Backoff::LONGEST_REFUSED } else { Backoff::LONGEST };
        let mut wait = self.backoff.handle_failure(longest, dice);
        if self.backoff.has_tried_all() {
            wait = wait.max(rejection.retry_after);
        }
        // A node that has only lost a connection gets another attempt, unless it has asked for a pause.
        self.search.misses += usize::from(!was_live || !rejection.retry_after.is_zero());
        self.search.is_unwelcome |= is_refused || rejection.status == 429;
        if self.search.misses < self.own.len() {
            return now + wait;
        }
        self.search.misses = 0;
        let left = if mem::take(&mut self.search.is_unwelcome) { 0 } else { self.learned.len() };
        self.try_learned(left, now, now + wait)
    }

    /// Makes the target of a drain the next node. Returns false for a second one without a connection in between, so
    /// that draining nodes cannot keep the client from the others.
    pub(super) fn redirect(&mut self, target: Address) -> bool {
        if self.search.is_redirected {
            return false;
        }
        self.search = Search { is_redirected: true, ..Search::default() };
        self.detour = None;
        self.own.truncate(self.listed.get());
        self.own.push(target);
        self.backoff.add_next(self.listed);
        true
    }

    /// Returns the node that the client is connected to, or dials next.
    pub(super) fn current(&self) -> &Address {
        match &self.detour {
            Some(detour) => &detour.address,
            None => &self.own[self.backoff.node()],
        }
    }

    pub(super) fn all(&self) -> Vec<Address> {
        self.own.iter().chain(&self.learned).cloned().collect()
    }

    /// Returns whether the current node is a learned one that has not accepted the client yet. It may lack a credential
    /// that a proxy adds, so what it says about the user does not count.
    pub(super) fn is_unproven(&self) -> bool {
        let is_current = |accepted: &Address| accepted.has_origin_of(self.current());
        self.detour.is_some() && !self.accepted.as_ref().is_some_and(is_current)
    }

    pub(super) const fn size(&self) -> Option<usize> {
        self.size
    }

    pub(super) const fn has_tried_all(&self) -> bool {
        self.search.has_tried_all
    }

    fn try_learned(&mut self, left: usize, since: Instant, back_at: Instant) -> Instant {
        let Some(address) = self.learned.pop_front_if(|_| left > 0) else {
            // A renewal at a learned node has tried no other one yet.
            self.search.has_tried_all |= self.backoff.has_tried_all();
            return back_at;
        };
        self.learned.push_back(address.clone());
        self.detour = Some(Detour { address, left: left - 1, since, back_at });
        since
    }
}
