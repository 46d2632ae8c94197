//! Lends the readers of connections to live topics, as a node does in busy topics. Every second seed does that
//! after each batch, so that loans meet all faults.

use std::mem::take;

use exosphere::proto::{Batch, Budget, LiveTopic};

use super::{
    Checked, violated,
    world::{PlannedEvent, World},
};

impl World {
    /// Reads a connection's next batch from its live topic, or else from the core.
    pub(super) fn read_batch(&mut self, connection: usize) -> Checked<Batch> {
        self.check_recorded(connection)?;
        let batch = match self.read_lent(connection)? {
            Some(batch) => batch,
            None => self.read_core(connection),
        };
        let node = self.connections[connection].node;
        self.nodes[node].given += batch.entries.len() as u64;
        let unrecorded: u64 = self.nodes[node].live.values().map(LiveTopic::unrecorded).sum();
        let (given, counted) = (self.nodes[node].given, self.core(node).view().deliveries().given);
        if given != counted + unrecorded {
            violated("S15 lent", format!("n{node} gave {given}: {counted} and {unrecorded} more"))?;
        }
        Ok(batch)
    }

    /// Returns whether a connection's next mark is left to a timer, so that its loan lasts.
    pub(super) fn puts_mark_off(&mut self, connection: usize) -> bool {
        let state = &mut self.connections[connection];
        let is_lent = state.loan.is_some();
        if is_lent && !std::mem::replace(&mut state.is_mark_planned, true) {
            self.plan_within(1_500, PlannedEvent::Mark { connection });
        }
        is_lent
    }

    /// Ends the loan of a connection, if it has one.
    pub(super) fn take_back(&mut self, connection: usize) {
        let state = &mut self.connections[connection];
        let node = &mut self.nodes[state.node];
        if let Some((topic, loan)) = state.loan.take()
            && let (Some(core), Some(live)) = (&mut node.core, node.live.get_mut(&topic))
        {
            core.take_back(loan, live);
            node.live.retain(|_, live| !live.is_empty());
        }
    }

    /// Supplies the live topics of a node that have changed, and wakes their readers.
    pub(super) fn supply(&mut self, node: usize) {
        let now = self.instant();
        for topic in take(self.core_mut(node).outputs().lent) {
            let Some(mut live) = self.nodes[node].live.remove(&topic) else { continue };
            for connection in self.core_mut(node).supply(&mut live, now) {
                self.connections[connection].is_woken = true;
                self.plan_read(connection);
            }
            self.nodes[node].live.extend((!live.is_empty()).then_some((topic, live)));
        }
    }

    /// Checks that the core knows the last message that a connection read in a loan, once that has ended.
    fn check_recorded(&mut self, connection: usize) -> Checked {
        let state = &mut self.connections[connection];
        let (node, key, is_back) = (state.node, state.key, state.loan.is_none());
        let Some(entry) = state.last_lent.take_if(|_| is_back) else { return Ok(()) };
        match self.core(node).given(key, entry.topic()) {
            Some(given) if !given.covers(entry.id()) => {
                violated("S15 lent", format!("n{node} forgot that it gave {}", entry.id()))
            }
            _ => Ok(()),
        }
    }

    fn read_lent(&mut self, connection: usize) -> Checked<Option<Batch>> {
        let (now, mut batch) = (self.instant(), Batch::default());
        let state = &mut self.connections[connection];
        let is_woken = take(&mut state.is_woken);
        let Some((topic, loan)) = state.loan else { return Ok(None) };
        let live = self.nodes[state.node].live.get_mut(&topic);
        let budget = Budget { messages: 30, bytes: 10_000 };
        if !live.is_some_and(|live| live.read(loan, budget, now, &mut batch)) {
            return Ok(None);
        }
        if !batch.is_empty() && !is_woken {
            violated("S15 lent", format!("connection {connection} has news, and was not woken"))?;
        }
        if let Some(last) = batch.entries.last() {
            state.last_lent = Some(last.clone());
        }
        self.seen.lent += batch.entries.len() as u64;
        Ok(Some(batch))
    }

    fn read_core(&mut self, connection: usize) -> Batch {
        self.take_back(connection);
        let messages = self.dice.pick(&[1, 3, 100]).unwrap_or(3);
        let bytes = self.dice.pick(&[1, 100, 10_000]).unwrap_or(100);
        let state = &mut self.connections[connection];
        let node = &mut self.nodes[state.node];
        let core = node.core.as_mut().expect("the node is alive");
        let batch = core.read(state.key, Budget { messages, bytes });
        if let Some(last) = batch.entries.last() {
            state.last_topic = core.replica().topics().find(last.topic());
        }
        if let Some(topic) = state.last_topic.filter(|_| self.lends) {
            let live = node.live.entry(topic).or_insert_with(|| LiveTopic::new(topic));
            state.loan = core.lend(state.key, live, connection).map(|loan| (topic, loan));
            node.live.retain(|_, live| !live.is_empty());
        }
        batch
    }
}
