//! [`Joined`]: what a handler with `Tx` has done through other arguments, and what must commit with its transaction.

use crate::{
    id::{Principal, PushKey, TopicName},
    message::Message,
};

/// How much one run may emit in this way. Beyond that, emitting fails.
const MAX_BYTES: usize = 16 << 20;

/// Only `Tx` can reach the connection, so these wait here until the transaction takes them.
#[derive(Default)]
pub(crate) struct Joined {
    pub(crate) events: Vec<JoinedEvent>,
    pub(crate) rechecks: Vec<Principal>,
    bytes: usize,
}

#[cfg_attr(not(feature = "sqlx-0_9"), expect(dead_code, reason = "there is no database"))]
pub(crate) struct JoinedEvent {
    pub(crate) topic: TopicName,
    /// The application's key, if it has given one.
    pub(crate) key: Option<PushKey>,
    pub(crate) text: String,
}

/// How much had joined at one moment.
#[cfg(feature = "sqlx-0_9")]
#[derive(Clone, Copy)]
pub(crate) struct JoinedMark {
    events: usize,
    rechecks: usize,
}

#[cfg(feature = "sqlx-0_9")]
impl Joined {
    pub(crate) fn mark(&self) -> JoinedMark {
        JoinedMark { events: self.events.len(), rechecks: self.rechecks.len() }
    }

    /// Drops what has joined since `mark`. The transaction must have taken nothing meanwhile.
    pub(crate) fn undo_since(&mut self, mark: JoinedMark) {
        self.events.truncate(mark.events);
        self.rechecks.truncate(mark.rechecks);
    }
}

impl Joined {
    /// Adds an event for all readers of a topic. An error is the advice for one that cannot join.
    pub(crate) fn add(
        &mut self,
        topic: &TopicName,
        key: Option<PushKey>,
        message: &Message,
    ) -> Result<(), &'static str> {
        let text = message.as_text().ok_or("publish a text, not bytes")?;
        self.bytes += topic.len() + text.len();
        if self.bytes > MAX_BYTES {
            return Err("its events have over 16 MiB, so send them with `tx.emit`");
        }
        self.events.push(JoinedEvent { topic: topic.clone(), key, text: text.to_owned() });
        Ok(())
    }
}
