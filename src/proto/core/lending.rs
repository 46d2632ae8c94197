//! Lends the readers of busy topics to [live topics](LiveTopic), and takes them back.
//!
//! While a reader is lent, the core believes that it has read less than it has. That is safe, because only a
//! mark lets messages be acknowledged, and the driver takes the reader back before it asks for one.
//!
//! After each input, a driver that lends does this, in this order:
//!
//! 1. It takes back each lent attachment that has ended, or is in [`Outputs::wakes`](super::Outputs::wakes).
//! 2. It supplies each topic in [`Outputs::lent`](super::Outputs::lent).
//!
//! So a lent reader never gets a message before older news from the core.

use std::{collections::BTreeSet, time::Instant};

use super::Core;
use crate::proto::{AttachmentKey, LiveTopic, Loan, TopicKey};

/// The attachments that read a topic on this node.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// Those that read from the core.
    pub(super) direct: BTreeSet<AttachmentKey>,
    /// Those that read from the live topic.
    pub(super) lent: BTreeSet<AttachmentKey>,
}

impl Core {
    /// Returns the topic to which an attachment should be lent: the only one from which it has read lately.
    pub fn busy_topic(&self, key: AttachmentKey) -> Option<TopicKey> {
        self.attachments.get(key)?.busy_topic()
    }

    /// Lends an attachment's reader to a live topic, if it has read everything. The driver must
    /// [take it back](Self::take_back) before it reads from the core, asks for a mark, or asks how far the
    /// attachment has read, such as with [`given`](Self::given).
    pub fn lend<W: Clone>(
        &mut self,
        key: AttachmentKey,
        live: &mut LiveTopic<W>,
        waiter: W,
    ) -> Option<Loan> {
        let is_held = self.is_to_close(key) || self.is_asking(self.session_of(key)?);
        let attachment = self.attachments.get_mut(key).filter(|_| !is_held)?;
        let log = &self.replica.topics().try_get(live.topic)?.log;
        let readers = self.readers.get_mut(&live.topic)?;
        let (reader, sent) = attachment.to_lend(key, live.topic, log)?;
        let loan = live.admit(reader, sent, waiter)?;
        attachment.lend(live.topic);
        readers.direct.remove(&key);
        readers.lent.insert(key);
        Some(loan)
    }

    /// Ends a loan, and records what the reader has read. Does nothing if the loan has ended.
    pub fn take_back<W: Clone>(&mut self, loan: Loan, live: &mut LiveTopic<W>) {
        let Some((reader, read)) = live.progress(loan) else { return };
        let given = read.clone().map(|it| (it.entry.id(), it.micros));
        self.flight.give_at(reader.session, (reader.key.number(), reader.mark.get()), given);
        if let Some(attachment) = self.attachments.get_mut(reader.key) {
            attachment.take_back(&reader, read.map(|it| it.entry.id()));
        }
        if let Some(readers) = self.readers.get_mut(&live.topic)
            && readers.lent.remove(&reader.key)
        {
            readers.direct.insert(reader.key);
        }
        live.dismiss(loan);
    }

    /// Gives a live topic the new messages of its log, and returns the readers to wake. If anything unusual has
    /// happened in the topic, this ends all its loans instead.
    pub fn supply<W: Clone>(&mut self, live: &mut LiveTopic<W>, now: Instant) -> Vec<W> {
        let log = self.replica.topics().try_get(live.topic).map(|topic| &topic.log);
        if let Some(log) = log.filter(|log| live.can_append(log)) {
            self.flight.set_now(now);
            let has_grown = live.append(log, now, self.flight.micros());
            return if has_grown { live.take_waiting() } else { Vec::new() };
        }
        let waiting = live.take_waiting();
        live.loans().into_iter().for_each(|loan| self.take_back(loan, live));
        waiting
    }

    /// Asks the driver to supply a topic whose log has changed, if it has lent readers.
    pub(super) fn note_log_changed(&mut self, topic: TopicKey) {
        let is_lent = self.readers.get(&topic).is_some_and(|readers| !readers.lent.is_empty());
        if is_lent && self.lent_due.last() != Some(&topic) {
            self.lent_due.push(topic);
        }
    }

    /// Asks the driver to take an attachment back, if it is lent.
    pub(super) fn recall(&mut self, key: AttachmentKey) {
        if self.attachments.get(key).is_some_and(|attachment| attachment.is_lent()) {
            self.wake(key);
        }
    }

    /// Asks the driver to take back all lent readers of a topic.
    pub(super) fn recall_all(&mut self, topic: TopicKey) {
        let lent = self.readers.get(&topic).into_iter().flat_map(|readers| &readers.lent);
        for key in lent.copied().collect::<Vec<_>>() {
            self.wake(key);
        }
    }
}
