//! Reports operations as done once they are [safe](crate::proto::safety): acknowledges pushes, releases answers, and ends
//! watches.

use std::time::Instant;

use super::Core;
use crate::{
    id::{MessageId, Seq},
    proto::{
        Act, AttachmentKey, Demand, Level, Reach, Safety, Verdict, WatchKey,
        safety::{Copyholders, Waiter},
    },
};

impl Core {
    /// Watches this node's journal until it meets `demand`, or this node stops.
    pub fn watch_safe(&mut self, demand: Demand, now: Instant) -> WatchKey {
        let key = self.watches.new_key(MessageId::new(self.id, demand.until));
        match self.safety_of(demand) {
            Safety::Pending => {
                self.wait_for(demand, Waiter::Watch(key));
                self.safe.begin_checks(now);
            }
            safety => self.watches.report(key, Verdict::Safety(safety)),
        }
        key
    }

    /// [Wakes](super::Outputs::wakes) an attachment once `demand` is met, or this node stops. It may have ended by then.
    pub fn wake_when_safe(&mut self, key: AttachmentKey, demand: Demand) {
        if !self.safe.meets(demand) {
            self.wait_for(demand, Waiter::Attachment(key));
        }
    }

    /// Returns the demand that all of this node's operations so far be safe.
    ///
    /// That covers an operation of another node that this one has repeated, because its journal then follows that one.
    #[inline]
    pub fn demand(&self, reach: Reach) -> Demand {
        Demand { until: self.replica.applied().get(self.id), reach }
    }

    /// Returns up to where this node's journal is safe.
    pub fn safe_until(&self, reach: Reach) -> Seq {
        self.safe.until(reach).min(self.replica.applied().get(self.id))
    }

    /// Returns how far a demand is met.
    #[inline]
    pub fn safety_of(&self, demand: Demand) -> Safety {
        if self.safe.meets(demand) {
            Safety::Safe
        } else if self.is_able_to(Act::Acknowledge) {
            Safety::Pending
        } else {
            Safety::Failed
        }
    }

    /// Returns how safely this node's journal is stored before `until`, and how many nodes have it, with this one.
    pub fn level_before(&self, until: Seq) -> (Level, usize) {
        let last = MessageId::new(self.id, Seq::new(until.get().saturating_sub(1)));
        let peers = self.stored_on(last);
        (Level::of(peers, self.is_on_disk(last)), 1 + peers)
    }

    /// Returns whether anything waits for the safe point.
    pub(super) fn awaits_safety(&self) -> bool {
        self.pushes.has_unstored_pushes() || self.safe.has_waiters()
    }

    /// Asks peers to confirm this node's journal at once.
    pub(super) fn request_copies(&mut self, reach: Reach) {
        let copies = match reach {
            Reach::Copies => self.limits.durability.peers(),
            Reach::AllPeers => usize::MAX,
        };
        self.peers.await_copies(copies, self.replica.applied());
    }

    /// Works out the safe point again, after a peer, the disk or this node's condition has changed.
    pub(super) fn refresh_safe_point(&mut self) {
        let holders = Copyholders {
            durability: self.limits.durability,
            peers: &self.peers,
            disk: &self.disk,
            may_acknowledge: self.is_able_to(Act::Acknowledge),
        };
        self.safe.refresh(&holders, self.replica.applied().get(self.id));
    }

    /// Refreshes the safe point, and serves those who have waited for it. If this node has stopped, the others fail.
    pub(super) fn advance_safe_point(&mut self, now: Instant) {
        self.refresh_safe_point();
        self.acknowledge_safe_pushes();
        while let Some(waiter) = self.safe.pop_served() {
            self.notify(waiter, Safety::Safe);
        }
        if self.awaits_safety() && !self.is_able_to(Act::Acknowledge) {
            self.return_unsafe_pushes(now);
            for waiter in self.safe.fail_waiters() {
                self.notify(waiter, Safety::Failed);
            }
        }
    }

    pub(super) fn handle_safety_timeout(&mut self, now: Instant) {
        for waiter in self.safe.handle_timeout(now) {
            self.notify(waiter, Safety::Failed);
        }
        self.advance_safe_point(now);
    }

    fn wait_for(&mut self, demand: Demand, waiter: Waiter) {
        self.safe.add_waiter(demand, waiter);
        self.request_copies(demand.reach);
    }

    fn notify(&mut self, waiter: Waiter, safety: Safety) {
        match waiter {
            Waiter::Attachment(key) => {
                if let Some(attachment) = self.attachments.get_mut(key) {
                    attachment.answers.release(&self.safe);
                    attachment.outcomes.has_all = false;
                    attachment.waiting = false;
                }
                self.attachments.wake_pusher(key);
            }
            Waiter::Watch(key) => self.watches.report(key, Verdict::Safety(safety)),
        }
    }
}
