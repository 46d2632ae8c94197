//! Keeps a node's [condition](crate::proto::condition) up to date, and acts when it changes.
//!
//! After a pause or a stop, the node sends its peers a *probe*, and waits for their answers.

use std::time::{Duration, Instant};

use super::{Core, Refused};
#[cfg(feature = "node")]
use crate::proto::{Position, WrongClock};
use crate::{
    id::{MessageId, NodeId},
    proto::{
        Act, Impediment, Impediments, RecordKey, Search, Stage, Tick,
        condition::{Surroundings, sync_state::Awaited},
        duties::Duty,
        wire::Encoded,
    },
};

impl Core {
    /// Sets or ends an impediment that only the driver knows of, such as a missing seat.
    pub fn set_impediment(&mut self, impediment: Impediment, holds: bool, now: Instant) {
        if impediment == Impediment::Draining && holds {
            self.members.records.handle_drain(now);
        }
        self.condition.report(impediment, holds);
        self.refresh_condition(now);
    }

    /// Notes the status of the search for the cluster, and returns the stage of the start. The driver calls this
    /// several times a second until that is done.
    pub fn handle_search(&mut self, search: Search, now: Instant) -> Stage {
        self.condition.handle_search(search);
        self.refresh_condition(now);
        let stage = self.condition.stage();
        if !search.is_going_on && !matches!(stage, Stage::Behind(_)) {
            self.audiences.handle_ready(&self.replica, self.limits.presence_grace, now);
        }
        stage
    }

    /// Notes the impediments that a live peer [announces](Impediments::announced).
    pub fn handle_impediments(&mut self, peer: NodeId, impediments: Impediments, now: Instant) {
        if self.duties.handle_announced(peer, impediments, &self.peers) {
            self.refresh_condition(now);
            self.adopt_orphans(now);
            self.check_exclusives(now);
        }
    }

    /// Takes the number of operations that the start has given up, because only dead peers had them.
    pub fn take_given_up(&mut self) -> Option<u64> {
        self.condition.take_given_up()
    }

    /// Returns what keeps this node from working, at the [last known time](Self::set_now).
    pub fn impediments(&self) -> Impediments {
        self.now.map_or_else(|| self.lasting_impediments(), |now| self.impediments_at(now))
    }

    /// Returns whether this node may do an act at the time `now`.
    #[inline]
    pub fn may(&self, act: Act, now: Instant) -> bool {
        self.impediments_at(now).allows(act)
    }

    #[inline]
    pub(crate) fn impediments_at(&self, now: Instant) -> Impediments {
        self.lasting_impediments() | self.condition.sync.of_pause(now)
    }

    /// Returns the impediments that only a change of the core can begin or end. Only a pause adds others.
    #[inline]
    pub(crate) fn lasting_impediments(&self) -> Impediments {
        let mut set = self.condition.current();
        set.set(Impediment::Restoring, self.restoring.is_some());
        set
    }

    /// Returns whether this node may do an act that no pause blocks.
    #[inline]
    pub(super) fn is_able_to(&self, act: Act) -> bool {
        self.lasting_impediments().allows(act)
    }

    /// Returns why this node refuses an act that no pause blocks, if it does.
    #[inline]
    pub(super) fn check(&self, act: Act) -> Result<(), Refused> {
        match self.lasting_impediments().blocker(act) {
            None => Ok(()),
            Some(Impediment::Leaving) => Err(Refused::Leaving),
            Some(_) => Err(Refused::Stopped),
        }
    }

    /// Returns how many turns this node leaves to others before it does `act` for a `duty`, or `None` if it must not.
    pub(super) fn rank(&self, act: Act, duty: Duty, now: Instant) -> Option<u32> {
        self.duties.rank(self.impediments_at(now), act, duty, &self.peers)
    }

    pub(crate) fn stage(&self) -> Stage {
        self.condition.stage()
    }

    /// Works out this node's impediments again. If they have changed, stops or resumes the work that they concern.
    pub(super) fn refresh_condition(&mut self, now: Instant) {
        let around = Surroundings {
            peers: &self.peers,
            disk: &self.disk,
            replica: &self.replica,
            members: &self.members,
            duties: &self.duties,
            limits: &self.limits,
            calendar: &self.calendar,
            is_restoring: self.restoring.is_some(),
        };
        let before = self.condition.refresh(&around, now);
        let after = self.condition.current();
        let knows_time = || self.is_alone() || self.condition.clocks.has_heard_peer();
        if self.schedules.has_loaded() && self.is_able_to(Act::Fire) && knows_time() {
            self.date_loaded_timers(now);
        }
        if before == after {
            return;
        }
        let is_regained = |act| after.allows(act) && !before.allows(act);
        self.queues.note_news();
        // The other side may have done this node's work meanwhile.
        if is_regained(Act::Write) && self.stage() == Stage::Done && !self.is_alone() {
            self.begin_waking(now);
        }
        if is_regained(Act::Fire) {
            self.schedules.handle_able(now);
        }
        if is_regained(Act::Run) || is_regained(Act::TakeJob) {
            self.release_held_queues();
        }
        if is_regained(Act::Accept) {
            self.wake_throttled_clients(now);
        }
        if is_regained(Act::Adopt) {
            self.orphans.search(None, now);
        }
        self.advance_safe_point(now);
        if before.without(Impediment::InDoubt) != after.without(Impediment::InDoubt) {
            self.check_exclusives(now);
            self.subscriptions.wake_all();
            self.schedule_trim(now); // Only a sweep ends a wait for peers.
        }
    }

    /// Detects whether this node was paused. After a pause, the node asks its peers for an answer before it acts for
    /// the cluster. Ends the wait for peers once they have answered, or the node has caught up.
    ///
    /// If the wait after a pause ends without any linked peer, another node may have taken over this node's exclusive
    /// subscriptions, so their leases are marked as outdated.
    pub(super) fn check_pause(&mut self, now: Instant) {
        let has_peers = !self.peers.liveness.is_alone();
        if let Some(pause) = self.condition.sync.handle_awake(has_peers, now) {
            self.handle_pause(pause, now);
        }
        if self.restoring.is_none()
            && let Some(awaited) =
                self.condition.sync.poll_caught_up(&self.peers, &self.replica, now)
            && matches!(awaited, Awaited::Answers(_))
            && self.peers.iter().all(|(_, peer)| !peer.linked)
        {
            self.exclusives.mark_outdated();
        }
        self.check_catch_up(now);
        self.update_ledger_freshness(now);
    }

    /// Notices a pause before the node handles anything as if it were up to date.
    #[inline]
    pub(super) fn notice_pause(&mut self, now: Instant) {
        if self.condition.sync.has_unnoticed_pause(now) {
            self.check_pause(now);
        }
    }

    /// Ends the impediments that further operations or a little time may have made obsolete.
    #[inline]
    pub(super) fn check_catch_up(&mut self, now: Instant) {
        if !self.condition.is_settled() {
            self.refresh_condition(now);
        }
    }

    /// Marks the ledger as behind while this node may not know who has read the messages that it evicts.
    pub(super) fn update_ledger_freshness(&mut self, now: Instant) {
        self.replica.topics_mut().ledger.is_behind = !self.may(Act::Trust, now);
    }

    /// Returns whether this node may still hear of a session that its peers had when they had stored `heard_of`.
    #[cfg(feature = "node")]
    pub(crate) fn may_lack_sessions(&self, heard_of: &Position, now: Instant) -> bool {
        let mut coming = heard_of.iter().filter(|&(origin, _)| self.is_linked(origin));
        coming.any(|(origin, next)| self.replica.applied().get(origin) < next)
            || self.is_restoring()
            || !self.may(Act::Read, now)
    }

    /// Returns the clocks that differ from those of most nodes.
    #[cfg(feature = "node")]
    pub(crate) fn wrong_clocks(&self, now: Instant) -> Vec<WrongClock> {
        self.condition.clocks.wrong(self.id, &self.calendar, now)
    }

    /// Sends a peer how long the cluster has run, and the time of day.
    pub(super) fn send_tick(&mut self, peer: NodeId, now: Instant) {
        let tick = Tick { today: self.calendar.at(now), ..self.disk.uptime.for_peer(now) };
        self.peers.push_control(peer, Encoded::tick(&tick));
    }

    /// Sends the peers the time of day, if that is due. This node's own clock may have been set.
    pub(super) fn check_clock(&mut self, now: Instant) {
        if self.condition.clocks.poll_send(&self.calendar, now) {
            for peer in self.peers.linked() {
                self.send_tick(peer, now);
            }
            self.refresh_condition(now);
        }
    }

    /// Queues a tick for the store, unless the last one is at most `pause` old. If this node's clock is wrong, the tick
    /// has the peers' time. Otherwise a correction before the next start would count as time that has passed.
    #[inline]
    pub(super) fn record_time(&mut self, pause: Duration, now: Instant) {
        let is_wrong = self.condition.current().contains(Impediment::WrongClock);
        let agreed = self.condition.clocks.agreed(now).filter(|_| is_wrong);
        self.disk.record_time(pause, agreed.unwrap_or(&self.calendar), now);
    }

    /// Notes a peer's time of day, unless its tick may have waited through a pause of this node. A delay that would
    /// explain a difference to this node's clock counts as its cause.
    pub(super) fn handle_peer_clock(&mut self, peer: NodeId, tick: Tick, now: Instant) {
        let today = tick.today.filter(|_| self.condition.sync.stale_until(now).is_none());
        // Nodes agree on how long the cluster has run, so that limits the tick's time on the way.
        let delay = self.disk.uptime.for_peer(now).total.saturating_sub(tick.total);
        let own = self.calendar.at(now);
        let today = today.map(|sent| own.unwrap_or(sent).clamp(sent, sent.saturating_add(delay)));
        self.condition.clocks.handle_peer(peer, today, now);
        self.refresh_condition(now);
    }

    /// Extends the timeouts by the time for which this node was paused, and asks the peers what it has missed.
    fn handle_pause(&mut self, pause: Duration, now: Instant) {
        self.deadlines.postpone_all(pause);
        self.waits.handle_pause(pause, now);
        self.replica.note_pause();
        self.begin_waking(now);
    }

    fn begin_waking(&mut self, now: Instant) {
        let probe = self.ask_peers(now);
        self.condition.sync.wait_for(Awaited::Answers(probe), now);
        self.refresh_condition(now);
    }

    /// Commits an operation that changes nothing, but that peers confirm at once. Returns its id.
    fn ask_peers(&mut self, now: Instant) -> MessageId {
        let asked = MessageId::new(self.id, self.replica.applied().get(self.id));
        self.update_record(RecordKey::Awake, None, now);
        asked
    }
}
