//! Chooses the node to dial: one of the application's own, or one that the cluster has named.
//!
//! The client makes one attempt at a time, in *rounds*, with a [`ReconnectBackoff`] between them. The first round has
//! the node of the last connection, the own URLs and the learned ones. Later rounds have only the own URLs, and the
//! learned ones are probed. An address that a drain names or that the [`ProbeRace`] finds is dialed first.
//!
//! A *probe* is a cheap request that asks whether a node is ready. If one finds a ready node while an attempt is
//! silent, that address is the *winner*, and *overtakes* the attempt: the client gives the attempt up, and dials the
//! winner.

mod connect_timeout;
mod race;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

#[cfg(test)]
pub(super) use self::race::NodeLoad;
use self::race::SignsOfLife;
pub(super) use self::{
    connect_timeout::ConnectTimeout,
    race::{ProbeRace, ProbeResult},
};
use super::{backoff::ReconnectBackoff, connector::Address};
use crate::proto::{dice::Dice, wire::postman::ClusterView};

/// The nodes that a client knows.
#[derive(Debug)]
pub(super) struct Nodes {
    configured_urls: Vec<Address>,
    pub(super) discovers_nodes: bool,
    discovered: Vec<Address>,
    /// The target of the last drain.
    drain_target: Option<Address>,
    cluster_id: Option<String>,
    size: Option<usize>,
    /// The node that the client is connected to, or has dialed last.
    current: Address,
    /// The node that has last accepted the client.
    last_accepting_node: Option<Address>,
    backoff: ReconnectBackoff,
    search: Search,
    pub(super) race: ProbeRace,
    pub(super) connect_timeout: ConnectTimeout,
}

/// What has happened since the last connection.
#[derive(Debug)]
struct Search {
    round: Round,
    /// The address to dial at once, before the round continues.
    dial_next: Option<Address>,
    /// The addresses that have answered with `Retry-After`, and when each may be dialed again.
    postponed: Vec<(Address, Instant)>,
    is_redirected: bool,
    has_tried_all: bool,
}

#[derive(Debug)]
struct Round {
    untried: VecDeque<Address>,
    /// When the round begins, or continues after a refusal.
    from: Instant,
    /// True if a node has answered 401, 403 or 429. The client then tries no discovered nodes in this round.
    is_refused: bool,
    /// True once the discovered nodes have been dialed or probed in this round.
    covers_discovered: bool,
    /// True if a node that is alive may only have had too little time.
    had_short_timeout: bool,
}

/// How a node or a proxy has answered an attempt that failed, if at all.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rejection {
    pub(super) status: u16,
    pub(super) retry_after: Duration,
    /// True if the client has given up waiting.
    pub(super) is_silent: bool,
}

impl Rejection {
    pub(super) const SILENCE: Self =
        Self { status: 0, retry_after: Duration::ZERO, is_silent: true };

    pub(super) const fn is_about_credentials(self) -> bool {
        matches!(self.status, 401 | 403)
    }

    /// Returns the longest backoff for a status that refuses this client: 401, 403 or 429. `None` if the node has
    /// failed.
    const fn longest_wait(self) -> Option<Duration> {
        match self.status {
            401 | 403 => Some(ReconnectBackoff::LONGEST_REFUSED),
            429 => Some(ReconnectBackoff::LONGEST_LIMITED),
            _ => None,
        }
    }
}

impl Nodes {
    /// How many discovered nodes are kept.
    const MAX_DISCOVERED: usize = 16;

    /// Creates the list of known nodes from the URLs that the application has configured (`configured_urls`).
    pub(super) fn new(configured_urls: Vec<Address>, now: Instant) -> Self {
        Self {
            discovers_nodes: true,
            discovered: Vec::new(),
            drain_target: None,
            cluster_id: None,
            size: None,
            current: configured_urls.first().expect("a client has a URL").clone(),
            last_accepting_node: None,
            backoff: ReconnectBackoff::new(configured_urls.len()),
            search: Search::new(configured_urls.iter().cloned().collect(), now),
            race: ProbeRace::new(),
            connect_timeout: ConnectTimeout::default(),
            configured_urls,
        }
    }

    /// Records that the current node has accepted the client, stops the probes, and learns the cluster's other nodes.
    pub(super) fn handle_hello(
        &mut self,
        view: Option<&ClusterView>,
        dice: &mut Dice,
        now: Instant,
    ) {
        self.connect_timeout.handle_hello(now);
        self.last_accepting_node = Some(self.current.clone());
        self.race = ProbeRace::new();
        self.size = None;
        if let Some(view) = view {
            self.handle_view(view, dice);
        }
    }

    /// Records the cluster's size and id from the current node's report. If discovery is on, replaces the discovered
    /// addresses with the URLs in that report. Leaves out the configured URLs, and loopback addresses named by a remote
    /// node.
    pub(super) fn handle_view(&mut self, view: &ClusterView, dice: &mut Dice) {
        self.size = Some(view.size);
        self.cluster_id = view.id.clone().or_else(|| self.cluster_id.take());
        if !self.discovers_nodes {
            return;
        }
        let source = &self.current;
        let named = view.urls.iter().take(Self::MAX_DISCOVERED).filter_map(|url| source.at(url));
        self.discovered = named
            .filter(|address| source.is_loopback() || !address.is_loopback())
            .filter(|address| !self.is_configured(address))
            .collect();
        // The clients of a dead node spread over the others.
        let first = dice.roll() as usize % self.discovered.len().max(1);
        self.discovered.rotate_left(first);
    }

    /// Starts over, with short waits and the node of the last connection: the client has a new credential.
    pub(super) fn reset(&mut self, now: Instant) {
        self.backoff.handle_success();
        self.begin_search(true, now);
    }

    /// Plans the reconnect after an established connection has ended, and returns when to dial next.
    ///
    /// `was_stable` means that the connection lasted long enough to reset the backoff. The same node is tried first
    /// only if the connection was stable and the node did not fall silent.
    pub(super) fn handle_loss(
        &mut self,
        was_stable: bool,
        rejection: Rejection,
        dice: &mut Dice,
        now: Instant,
    ) -> Instant {
        if was_stable {
            self.backoff.handle_success();
        }
        self.backoff.handle_failure();
        // A node that has fallen silent, or keeps no connection, must not hold the client.
        let from = now + self.backoff.pause(dice);
        let prefers_last = was_stable && !rejection.is_silent;
        self.begin_search(prefers_last, from);
        self.search.postpone(&self.current, rejection.retry_after, now);
        self.next_dial_time(dice, now)
    }

    /// Records a failed connection attempt, and returns when to dial next. An address that a probe has found ready
    /// meanwhile is dialed at once.
    ///
    /// After a refusal of the client (401, 403 or 429), it backs off instead. After a refusal or a timeout, the rest of
    /// this round tries only the configured URLs, not the discovered ones.
    pub(super) fn handle_failure(
        &mut self,
        rejection: Rejection,
        dice: &mut Dice,
        now: Instant,
    ) -> Instant {
        let failed = self.current.clone();
        let winner = self.race.finish_attempt().filter(|winner| !winner.has_origin_of(&failed));
        self.search.dial_next = self.search.dial_next.take().or(winner);
        self.search.postpone(&failed, rejection.retry_after, now);
        if self.is_configured(&failed) {
            self.backoff.handle_failure();
        }
        // A discovered node that answers probes and refuses attempts must not hide the others.
        self.discovered.sort_by_key(|address| address.has_origin_of(&failed));
        let longest_wait = rejection.longest_wait().filter(|_| !self.is_current_node_unverified());
        if let Some(longest) = longest_wait {
            self.search.round.from = now + self.backoff.wait(longest, dice);
            self.search.round.is_refused = true;
            self.search.dial_next = None;
            self.race = ProbeRace::new();
        }
        // After a silence, the discovered nodes have been probed.
        if longest_wait.is_some() || rejection.is_silent {
            let configured_urls = &self.configured_urls;
            self.search.round.untried.retain(|address| contains(configured_urls, address));
        }
        self.next_dial_time(dice, now)
    }

    /// Returns whether to abandon the current connection attempt, which has been silent since `since`. That is so if it
    /// has timed out, or if a probe has found a ready node, which is then dialed next.
    ///
    /// Counts such failures for each address, so that later attempts there get more time.
    pub(super) fn try_abandon_attempt(&mut self, since: Instant, now: Instant) -> bool {
        if let Some(winner) = self.race.overtake(now) {
            if winner.has_origin_of(&self.current) {
                self.connect_timeout
                    .count(&winner, |silent_attempts| silent_attempts.overtaken += 1);
            }
            self.search.dial_next = Some(winner);
            return true;
        }
        let is_over = self.times_out_at(since) <= now;
        if is_over {
            let is_alive = self.race.signs_of_life().is_some();
            self.search.round.had_short_timeout |= is_alive && self.limit() < ConnectTimeout::FIRST;
            self.connect_timeout
                .count(&self.current, |silent_attempts| silent_attempts.timeouts += 1);
        }
        is_over
    }

    /// Returns when to call [`try_abandon_attempt`](Self::try_abandon_attempt).
    pub(super) fn gives_up_at(&self, since: Instant) -> Instant {
        let end = self.times_out_at(since);
        self.race.overtakes_at().map_or(end, |at| at.min(end))
    }

    /// Returns when an attempt that has been silent since `since` times out. A busy node gets more time.
    fn times_out_at(&self, since: Instant) -> Instant {
        let end = since + self.limit();
        match self.race.signs_of_life() {
            Some(SignsOfLife::BusyAt(answered)) => {
                end.max(ConnectTimeout::busy_until(since, answered))
            }
            Some(SignsOfLife::Alive) | None => end,
        }
    }

    /// Returns how long the current node may be silent before its hello.
    pub(super) fn limit(&self) -> Duration {
        self.connect_timeout
            .limit(&self.current, self.race.signs_of_life() == Some(SignsOfLife::Alive))
    }

    /// Handles a probe that has found a node while there is no attempt. That node becomes the next to dial.
    pub(super) fn handle_probed_while_waiting(&mut self, probed: ProbeResult, now: Instant) {
        self.race.handle_probed(probed, None, now);
        if self.race.has_winner() && self.search.dial_next.is_none() {
            self.search.dial_next = self.race.finish_attempt();
        }
    }

    /// Returns whether a probe or a drain has named an address to dial at once.
    pub(super) const fn has_found_node(&self) -> bool {
        self.search.dial_next.is_some()
    }

    pub(super) fn handle_probed_while_dialing(&mut self, probed: ProbeResult, now: Instant) {
        self.race.handle_probed(probed, Some(&self.current), now);
    }

    /// Makes the target of a drain the next node. Returns false for a second one without a connection in between, so
    /// that draining nodes cannot keep the client from the others.
    pub(super) fn try_redirect(&mut self, target: Address) -> bool {
        if self.search.is_redirected {
            return false;
        }
        self.search.is_redirected = true;
        self.search.has_tried_all = false;
        self.drain_target = Some(target.clone()).filter(|target| !self.is_configured(target));
        self.search.dial_next = Some(target);
        let draining = &self.current;
        let untried = self.search.round.untried.make_contiguous();
        untried.sort_by_key(|address| address.has_origin_of(draining));
        true
    }

    /// Begins a connection attempt, and returns its address: the one that a probe or a redirect has found, else the
    /// next untried one of this round, else the current one again.
    pub(super) fn take_next(&mut self) -> Address {
        let Search { round, dial_next, .. } = &mut self.search;
        let next = dial_next.take().or_else(|| round.untried.pop_front());
        let next = next.unwrap_or_else(|| self.current.clone());
        round.untried.retain(|address| !address.has_origin_of(&next));
        self.race.begin_attempt(self.connect_timeout.silent_attempts(&next));
        self.current = self.named(&next);
        self.current.clone()
    }

    /// Returns the next address to probe for a ready node, or `None` if no probe is due.
    ///
    /// First queues a new series of probes (a sweep), if one is due. It covers the configured URLs only while an
    /// attempt is running, and the discovered ones unless a node has refused the client. Addresses that sent
    /// `Retry-After` wait until that time.
    pub(super) fn poll_probe(&mut self, now: Instant) -> Option<Address> {
        if self.race.is_sweep_due(now) {
            let dialed = self.race.has_attempt().then_some(&self.current);
            let is_due = |address: &Address| {
                let is_wanted = if self.is_configured(address) {
                    dialed.is_some()
                } else {
                    !self.search.round.is_refused
                };
                is_wanted && self.search.postponed_until(address) <= Some(now)
            };
            let others = self.all().into_iter().filter(is_due).collect();
            self.race.sweep(dialed, others, now);
            self.search.round.covers_discovered |= dialed.is_some();
        }
        self.race.poll_probe(now)
    }

    /// Returns the node that the client is connected to, or has dialed last.
    pub(super) const fn current(&self) -> &Address {
        &self.current
    }

    /// Returns each known address once: the configured URLs first, then the target of a drain, the discovered nodes,
    /// and the node that last accepted the client.
    pub(super) fn all(&self) -> Vec<Address> {
        let mut all = self.configured_urls.clone();
        for address in
            self.drain_target.iter().chain(&self.discovered).chain(&self.last_accepting_node)
        {
            if !contains(&all, address) {
                all.push(self.named(address));
            }
        }
        all
    }

    /// Adds the cluster's id to an address, unless the application gave it, so that a node of another cluster refuses
    /// it.
    pub(super) fn named(&self, address: &Address) -> Address {
        address.named_by(self.cluster_id.as_deref().filter(|_| !self.is_configured(address)))
    }

    /// Returns whether the current node is a learned one that has not accepted the client yet. It may lack a credential
    /// that a proxy adds, so what it says about the user does not count.
    pub(super) fn is_current_node_unverified(&self) -> bool {
        let mut proven =
            self.configured_urls.iter().chain(&self.drain_target).chain(&self.last_accepting_node);
        !proven.any(|address| address.has_origin_of(&self.current))
    }

    /// Returns whether the current node may be of another cluster, given its hello. Only a node that names the
    /// cluster's id shows that it has checked it.
    pub(super) fn may_be_other_cluster(&self, view: Option<&ClusterView>) -> bool {
        let is_named = view.is_some_and(|view| view.id.is_some());
        self.cluster_id.is_some() && !is_named && !self.is_configured(&self.current)
    }

    pub(super) const fn size(&self) -> Option<usize> {
        self.size
    }

    pub(super) const fn has_tried_all(&self) -> bool {
        self.search.has_tried_all
    }

    fn is_configured(&self, address: &Address) -> bool {
        contains(&self.configured_urls, address)
    }

    /// Plans the order in which to try all known addresses after a lost connection, starting at the time `from`.
    ///
    /// The configured URLs come first, rotated so that the previous connection's node is the last of them. A discovered
    /// previous node comes last of all. With `prefers_last`, the previous node comes first instead.
    fn begin_search(&mut self, prefers_last: bool, from: Instant) {
        let mut order = self.all();
        let is_last = |address: &Address| {
            self.last_accepting_node.as_ref().is_some_and(|last| last.has_origin_of(address))
        };
        if let Some(at) = self.configured_urls.iter().position(is_last) {
            order[..self.configured_urls.len()].rotate_left(at + 1);
        }
        if prefers_last {
            order.sort_by_key(|address| !is_last(address));
        } else {
            order[self.configured_urls.len()..].sort_by_key(is_last);
        }
        self.search = Search::new(order.into(), from);
        self.race = ProbeRace::new();
    }

    /// Returns when to dial next. Plans the next round if this one is over.
    fn next_dial_time(&mut self, dice: &mut Dice, now: Instant) -> Instant {
        if self.search.dial_next.is_some() {
            return now;
        }
        self.search.skip_postponed(now);
        if self.search.round.untried.is_empty() {
            self.next_round(dice, now);
        }
        self.search.round.from.max(now)
    }

    /// Plans the next pass (round) through the configured URLs. It begins after the backoff, and not before some URL's
    /// `Retry-After` has passed.
    ///
    /// Unless a node has refused the client, also schedules probes of the discovered nodes: at once, or after
    /// `SWEEP_EVERY` if the last round has already tried them.
    fn next_round(&mut self, dice: &mut Dice, now: Instant) {
        let Round { from, is_refused, covers_discovered, had_short_timeout, .. } =
            self.search.round;
        // The time of silent attempts counts as a pause.
        let paused = (now + self.backoff.pause(dice)).min(from + ReconnectBackoff::LONGEST);
        let earliest_retry = self
            .configured_urls
            .iter()
            .map(|address| self.search.postponed_until(address))
            .min()
            .flatten();
        let from = if from > now { from } else { paused }.max(earliest_retry.unwrap_or(now));
        let untried = self.configured_urls.iter().cloned().collect();
        self.search.round = Round {
            untried,
            from,
            is_refused: false,
            covers_discovered: false,
            had_short_timeout: false,
        };
        self.search.skip_postponed(now);
        self.search.has_tried_all |= !had_short_timeout;
        if !is_refused {
            self.race.sweep_from(if covers_discovered {
                now + ProbeRace::SWEEP_EVERY
            } else {
                now
            });
        }
    }
}

impl Search {
    /// Starts a search for a node, which dials the `untried` addresses in order, beginning at the time `from`.
    const fn new(untried: VecDeque<Address>, from: Instant) -> Self {
        Self {
            round: Round {
                untried,
                from,
                is_refused: false,
                covers_discovered: true,
                had_short_timeout: false,
            },
            dial_next: None,
            postponed: Vec::new(),
            is_redirected: false,
            has_tried_all: false,
        }
    }

    /// Records that `address` must not be dialed for `time`. Zero removes an earlier delay.
    fn postpone(&mut self, address: &Address, time: Duration, now: Instant) {
        self.postponed.retain(|(other, _)| !other.has_origin_of(address));
        if !time.is_zero() {
            self.postponed.push((address.clone(), now + time));
        }
    }

    /// Removes the addresses from the round whose `Retry-After` lasts beyond its next attempt.
    fn skip_postponed(&mut self, now: Instant) {
        let next = self.round.from.max(now);
        for (postponed, _) in self.postponed.iter().filter(|(_, until)| *until > next) {
            self.round.untried.retain(|address| !address.has_origin_of(postponed));
        }
    }

    fn postponed_until(&self, address: &Address) -> Option<Instant> {
        let postponed = self.postponed.iter().find(|(other, _)| other.has_origin_of(address));
        postponed.map(|(_, until)| *until)
    }
}

fn contains(addresses: &[Address], address: &Address) -> bool {
    addresses.iter().any(|other| other.has_origin_of(address))
}
