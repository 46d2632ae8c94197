//! [`Turns`]: the calls of one topic wait in the node. In the database, each would hold a connection meanwhile.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

use crate::{base::OnDrop, id::TopicName};

/// The topics that have calls. The limits of sessions bound those.
#[derive(Default)]
pub(super) struct Turns(Mutex<HashMap<TopicName, Queue>>);

#[derive(Default)]
struct Queue {
    calls: usize,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Turns {
    /// Waits for the earlier calls of a topic. Later ones wait until the result is dropped.
    pub(super) async fn wait(&self, topic: TopicName) -> impl Send + use<'_> {
        let turn = self.enter(&topic);
        let leaving = OnDrop::new(move || self.leave(&topic));
        (turn.lock_owned().await, leaving)
    }

    fn enter(&self, topic: &TopicName) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.0.lock();
        let queue = queues.entry(topic.clone()).or_default();
        queue.calls += 1;
        Arc::clone(&queue.turn)
    }

    fn leave(&self, topic: &TopicName) {
        let mut queues = self.0.lock();
        match queues.get_mut(topic) {
            Some(queue) if queue.calls > 1 => queue.calls -= 1,
            _ => drop(queues.remove(topic)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_call_waits_only_for_its_topic_and_leaves_nothing_behind() {
        let turns = Turns::default();
        let [one, other] = ["/a", "/b"].map(|name| TopicName::parse(name).unwrap());
        let first = turns.wait(one.clone()).now_or_never().unwrap();
        assert!(turns.wait(one.clone()).now_or_never().is_none());
        assert!(turns.wait(other).now_or_never().is_some());
        drop(first);
        assert!(turns.0.lock().is_empty());
    }
}
