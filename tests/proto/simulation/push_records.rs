//! The record of what really happened to pushes. No node can know all of it.

use std::collections::BTreeMap;

use exosphere::{
    Message,
    id::{Cause, MessageId, PushKey, SessionId},
    proto::{Entry, Position, PushQueue},
};

use super::{Checked, ground_truth::GroundTruth, violated, world::short};
use crate::excuses::Excuse;

/// The record of one push.
#[derive(Debug)]
pub(super) struct PushRecord {
    /// The run of the client that sent it, and its number in that run.
    pub(super) run: u64,
    pub(super) number: u64,
    pub(super) message: Message,
    pub(super) queue: PushQueue,
    /// The operations that accepted it.
    pub(super) accepted: Vec<MessageId>,
    /// On how many nodes it was stored at its last acknowledgement.
    pub(super) copies: Option<usize>,
    /// How many nodes that had stored it have died since.
    pub(super) died: usize,
    /// True if the last node that had stored it has died.
    pub(super) lost: bool,
    /// True if only stores have had it for a while.
    pub(super) was_only_on_disk: bool,
    /// True if it has waited too long for the members of an old store.
    pub(super) was_held: bool,
    /// Why a node has accepted it without an earlier push, if one has.
    pub(super) overtook: Option<Excuse>,
    /// The nodes whose handlers received it.
    pub(super) begun: Vec<usize>,
    /// True if a node has stopped during its run, and has given that up.
    pub(super) is_resigned: bool,
    /// The operations that record the return of a handler.
    pub(super) finished: Vec<MessageId>,
    /// What the node of each of these knew at that moment.
    pub(super) finished_knowing: Vec<Position>,
}

/// All pushes and their effects.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    pub(super) all: BTreeMap<(SessionId, PushKey), PushRecord>,
    /// The messages that were published for each cause, in order.
    pub(super) effects: BTreeMap<Cause, Vec<MessageId>>,
    /// The pushes of each run in each session, by number.
    pub(super) runs: BTreeMap<(SessionId, u64), BTreeMap<u64, PushKey>>,
}

impl Pushes {
    /// Records that a client sends a push, for the first time in this session or again.
    pub(super) fn send(
        &mut self,
        session: SessionId,
        key: &PushKey,
        (run, number): (u64, u64),
        (message, queue): (Message, PushQueue),
    ) {
        self.all.entry((session, key.clone())).or_insert_with(|| PushRecord {
            run,
            number,
            message,
            queue,
            accepted: Vec::new(),
            copies: None,
            died: 0,
            lost: false,
            was_only_on_disk: false,
            was_held: false,
            overtook: None,
            begun: Vec::new(),
            is_resigned: false,
            finished: Vec::new(),
            finished_knowing: Vec::new(),
        });
        self.runs.entry((session, run)).or_default().insert(number, key.clone());
    }

    pub(super) fn get_mut(&mut self, session: SessionId, key: &PushKey) -> Option<&mut PushRecord> {
        self.all.get_mut(&(session, key.clone()))
    }

    /// Returns the pushes of a session.
    pub(super) fn of(&self, session: SessionId) -> impl Iterator<Item = &PushRecord> {
        let from = self.all.range((session, PushKey::Counted { epoch: 0, number: 0 })..);
        from.take_while(move |((of, _), _)| *of == session).map(|(_, pushed)| pushed)
    }

    pub(super) fn number_of(&self, session: SessionId, key: &PushKey) -> u64 {
        self.all[&(session, key.clone())].number
    }

    /// Returns how many messages a push leads to in topics.
    pub(super) fn effects_of(number: u64) -> u32 {
        (number % 3) as u32
    }

    /// Returns whether `position` covers a message that was published for a cause.
    pub(super) fn knows_effect(&self, cause: &Cause, position: &Position) -> bool {
        self.effects.get(cause).is_some_and(|ids| ids.iter().any(|id| position.covers(*id)))
    }

    /// Returns the other messages with the same cause: those published before this one, and those for which
    /// `has` returns true.
    fn repeated(
        &self,
        id: MessageId,
        cause: &Cause,
        has: impl Fn(MessageId) -> bool,
    ) -> Vec<MessageId> {
        let all = &self.effects[cause];
        let at = all.iter().position(|&other| other == id);
        let others = all.iter().enumerate().filter(|&(other, _)| Some(other) != at);
        let others = others.filter(|&(other, id)| Some(other) < at || has(*id));
        others.map(|(_, &id)| id).collect()
    }
}

impl GroundTruth {
    /// Checks rule S3: a session reads the effects of a client's pushes to one queue in the order of the pushes. An
    /// earlier effect must be read first if it was promised to the session, and if the node that published
    /// the later one knew it. There are exceptions:
    ///
    /// - The earlier effect came from a node that has been dead for so long that no node waits for it. That is
    ///   counted as an excuse.
    /// - The earlier effect repeats another one with the same cause, which the publisher of the later
    ///   effect knew.
    /// - The client has received a gap for the earlier effect.
    ///
    /// A session may receive more than it was promised. This happens if it joined on a node that died with
    /// the join, and had joined elsewhere before. It then receives what the dead node had published just
    /// before.
    pub(super) fn check_causes(&mut self, session: SessionId, entry: &Entry) -> Checked {
        let Some(cause) = entry.cause().filter(|cause| cause.published_key().is_none()) else {
            return Ok(());
        };
        let Some(pushed) = self.pushes.all.get(&(cause.session, cause.key.clone())) else {
            return violated("S7 names", format!("nobody pushed what caused {}", entry.id()));
        };
        let place = (pushed.number, cause.index);
        let run = (entry.topic().clone(), cause.session, pushed.run, pushed.queue);
        let was_told = self.was_told_of(session, entry.id());
        let is_due = self.is_promised(session, entry.id());
        let repeated = self.pushes.repeated(entry.id(), cause, |other| self.has(session, other));
        let read = self.read.entry(session).or_default().entry(run).or_default();
        let is_news = read.iter().all(|(_, known, _)| known != cause);
        if is_news {
            let later = read.iter().find(|(other, _, id)| {
                *other > place && self.published[id].known.covers(entry.id())
            });
            if let Some((_, _, later)) = later
                && !repeated.iter().any(|id| self.published[later].known.covers(*id))
                && is_due
                && !was_told
            {
                let text = format!(
                    "{} got {} of push {} after {later} of push {:?}",
                    short(session),
                    entry.id(),
                    cause.key,
                    self.published[later].cause.as_ref().map(|cause| &cause.key)
                );
                if !self.given_up.contains(&entry.id().origin) {
                    return violated("S3 order", text);
                }
                self.excused_late_effects.cover(Excuse::NodeDied);
            }
            read.push((place, cause.clone(), entry.id()));
        }
        Ok(())
    }
}
