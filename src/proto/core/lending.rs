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
//! So a lent reader never gets a message before older output of the core.
//!
//! A `Loan` identifies one lent reader.

use std::time::Instant;

use super::Core;
use crate::proto::{AttachmentKey, LiveTopic, Loan, TopicKey};

impl Core {
    /// Returns the topic to which an attachment should be lent: the only one from which it has read lately. That is
    /// never its private topic, where a lent reader would pass the answers that are held.
    pub fn busy_topic(&self, key: AttachmentKey) -> Option<TopicKey> {
        let is_shared = |&topic: &_| {
            self.replica.topics().try_get(topic).is_some_and(|open| !open.name.is_private())
        };
        self.attachments.get(key)?.busy_topic().filter(is_shared)
    }

    /// Lends an attachment's reader to a live topic, if it has read everything. The driver must
    /// [take it back](Self::take_back) before it reads from the core, asks for a mark, or asks how far the
    /// attachment has read, such as with [`given`](Self::given).
    ///
    /// The client then reads under that topic's lock instead of the core's. `waiter` is what wakes it for new messages.
    /// Returns `None` if the reader cannot be lent, for example because the client is too slow, or the session's last
    /// owner has yet to report its position.
    pub fn lend<W: Clone>(
        &mut self,
        key: AttachmentKey,
        live: &mut LiveTopic<W>,
        waiter: W,
    ) -> Option<Loan> {
        let awaits_last_owner = |session| self.is_asking(session);
        if self.is_slow_consumer(key) || awaits_last_owner(self.session_of(key)?) {
            return None;
        }
        if self.attachments.get(key)?.may_post_last_message() {
            return None; // The core must then know which message that is.
        }
        let log = &self.replica.topics().try_get(live.topic)?.log;
        live.has_delaying_reader |= self.attachments.get(key)?.is_patient();
        self.attachments.lend(key, log, live, waiter)
    }

    /// Ends a loan, and records what the reader has read. Does nothing if the loan has ended.
    pub fn take_back<W: Clone>(&mut self, loan: Loan, live: &mut LiveTopic<W>) {
        let Some((reader, read)) = live.progress(loan) else { return };
        let delivered = read.clone().map(|recent| (recent.entry.id(), recent.micros));
        self.flight_recorder.record_given_at(
            reader.session,
            (reader.key.number(), reader.mark.get()),
            delivered,
        );
        if let Some(attachment) = self.attachments.get_mut(reader.key) {
            attachment.take_back(&reader, read.map(|recent| recent.entry.id()));
        }
        self.attachments.end_loan(reader.key, live.topic);
        live.dismiss(loan);
    }

    /// Copies the new messages of a topic's log to its `LiveTopic`, where lent readers get them without the core's
    /// lock. Returns the readers to wake. If the messages cannot simply be appended, or if clients must be asked to
    /// confirm promptly, the core takes all readers back instead.
    pub fn supply<W: Clone>(&mut self, live: &mut LiveTopic<W>, now: Instant) -> Vec<W> {
        let log = self.replica.topics().try_get(live.topic).map(|topic| &topic.log);
        let must_hurry =
            live.has_delaying_reader && self.needs_prompt_confirmation([live.topic].into_iter());
        if let Some(log) = log.filter(|log| !must_hurry && live.can_append(log)) {
            self.now = Some(now); // `set_now` would borrow the whole core.
            self.flight_recorder.set_now(now);
            let has_grown = live.append(log, now, self.flight_recorder.micros());
            return if has_grown { live.take_waiting() } else { Vec::new() };
        }
        live.has_delaying_reader = false;
        let waiting = live.take_waiting();
        for loan in live.loans() {
            self.take_back(loan, live);
        }
        waiting
    }
}
