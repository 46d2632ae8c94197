//! Lets the operations of one push leave in one packet.
//!
//! Accepting a push, publishing its message and finishing it take the lock three times. If each woke the cluster
//! thread, the push could leave in three packets, and its copy would go to a peer before its reader is known.
//! So the lanes are woken only after the handler's first poll. Any other thread that takes the lock wakes them earlier.
//!
//! To *cork* is to hold operations back like this.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use scopeguard::ScopeGuard;

use super::Hub;
use crate::{base::clock, id::NodeId};

/// How long the operations of a push are held back at most. A handler that publishes at once takes microseconds.
const CORK_FOR: Duration = Duration::from_millis(2);

thread_local! {
    /// The node whose operations this thread holds back, and until when.
    static CORKED: Cell<Option<(NodeId, Instant)>> = const { Cell::new(None) };
}

/// Holds back the operations of a client's push, as `TCP_CORK` does, so that they reach peers together.
#[derive(Debug, Default)]
pub(crate) struct PushCork {
    /// True if the last push has kept its thread for too long. A handler that publishes and then blocks would delay
    /// its message, so the next push is not corked.
    was_slow: bool,
}

impl PushCork {
    /// Runs `push`, which accepts a push and polls its handler once.
    ///
    /// Meanwhile, holds back the resulting operations for up to `CORK_FOR`, so that they reach peers in one packet.
    /// Holds nothing back if the node has no links, or if the previous push took longer than that.
    pub(crate) fn run<T>(&mut self, hub: &Hub, push: impl FnOnce() -> T) -> T {
        let until = clock::now() + CORK_FOR;
        let is_corked = !self.was_slow && hub.lanes.has_any();
        let _sends_when_dropped = if is_corked { Some(begin(hub, until)) } else { None };
        let result = push();
        self.was_slow = clock::now() >= until;
        result
    }

    /// Returns whether the caller's thread holds back the operations of a node.
    pub(super) fn is_on(node: NodeId, now: Instant) -> bool {
        CORKED.get().is_some_and(|(corked, until)| corked == node && now < until)
    }
}

/// Begins to hold back operations. Dropping the result sends them.
fn begin(hub: &Hub, until: Instant) -> ScopeGuard<(), impl FnOnce(())> {
    CORKED.set(Some((hub.id, until)));
    scopeguard::guard((), |()| {
        CORKED.set(None);
        let _ = hub.try_change(|_, _| ()); // After an error, the node has failed already.
    })
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::Arc};

    use futures_util::FutureExt;

    use super::*;
    use crate::hub::deferred_work::Lanes;
    use crate::{
        base::Tasks,
        id::TopicName,
        proto::{CoreLimits, Lane, Position, Recipients},
    };

    /// Returns a hub with a link, and the lanes of that link.
    fn linked(id: u64) -> (Hub, Arc<Lanes>) {
        let hub = Hub::new(NodeId::from_bits(id), CoreLimits::default(), Tasks::default());
        let peer = NodeId::from_bits(9);
        hub.with(|core, now| core.handle_link_up(peer, Position::new(), now));
        let lanes = hub.lanes(peer);
        (hub, lanes)
    }

    /// Publishes a message, and returns whether that has woken the journal's lane.
    fn publish_wakes(hub: &Hub, lanes: &Lanes) -> bool {
        let due = lanes.due(Lane::Journal);
        let topic = TopicName::parse("/a").unwrap();
        hub.with(|core, now| core.publish(&topic, Recipients::Everyone, "m".into(), now)).unwrap();
        due.now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn the_lanes_of_a_push_are_woken_at_its_end_and_those_of_another_node_at_once() {
        let (hub, lanes) = linked(1);
        let (other, other_lanes) = linked(2);
        let mut due = pin!(lanes.due(Lane::Journal));
        PushCork::default().run(&hub, || {
            assert!(!publish_wakes(&hub, &lanes));
            assert!(publish_wakes(&other, &other_lanes));
            assert!(due.as_mut().now_or_never().is_none());
        });
        assert!(due.now_or_never().is_some());
        assert!(publish_wakes(&hub, &lanes));
    }

    #[tokio::test(start_paused = true)]
    async fn the_pushes_of_a_slow_handler_are_not_corked_until_it_is_quick_again() {
        let (hub, lanes) = linked(1);
        let mut cork = PushCork::default();
        let mut wakes_after = |time| {
            cork.run(&hub, || {
                let _ = tokio::time::advance(time).now_or_never(); // This moves the clock at once.
                publish_wakes(&hub, &lanes)
            })
        };
        let wakes = [CORK_FOR, Duration::ZERO, Duration::ZERO].map(&mut wakes_after);
        assert_eq!(wakes, [true, true, false]);
    }
}
