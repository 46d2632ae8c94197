//! Applies the [grants](crate::proto::Grant) of an attachment to its readers.

use std::time::Instant;

use super::{Attachment, ReadPermission, Reader};
use crate::{
    id::TopicName,
    proto::{
        Grant, Scope, TopicKey, TopicState, log::fleeting::ClientQueue, readers::grants::Standing,
    },
};

impl Attachment {
    /// Adds a grant, unless it is for a topic that the client has not chosen.
    pub(in crate::proto) fn grant(&mut self, grant: Grant) {
        let is_chosen = |reader: &Reader| {
            Scope::Topic(reader.topic) == grant.scope
                && reader.permission != ReadPermission::NotRequired
        };
        if !matches!(grant.scope, Scope::Topic(_)) || self.readers.iter().any(is_chosen) {
            self.grants.insert(grant);
        }
    }

    /// Decides which readers wait for a guard. Returns the grants whose renewal must begin.
    pub(in crate::proto) fn review<'a>(
        &mut self,
        topic: impl Fn(TopicKey) -> &'a TopicState,
        now: Instant,
    ) -> Vec<Grant> {
        let mut due = Vec::new();
        if std::mem::take(&mut self.awaits_guard) {
            // The guard may have refused a topic whose fleeting messages have waited.
            let is_read = |name: &TopicName| {
                let mut open = self.readers.iter().filter(|reader| reader.until.is_none());
                name.is_private() || open.any(|reader| topic(reader.topic).name == *name)
            };
            self.fleeting = self.fleeting.split_off(is_read);
        }
        let needs_check = self.grants.needs_check(now);
        for reader in &mut self.readers {
            reader.standing = Standing::Fresh;
            if !needs_check || reader.permission == ReadPermission::Held {
                continue;
            }
            let state = topic(reader.topic);
            if !state.name.is_private() {
                let has_news = reader.has_news(state) || self.fleeting.has_topic(&state.name);
                reader.standing =
                    self.grants.check(Scope::Topic(reader.topic), has_news, &mut due, now);
                self.awaits_guard |= has_news && reader.standing == Standing::Lapsed;
            }
        }
        if self.awaits_guard && self.has_one_order {
            for reader in &mut self.readers {
                reader.standing = Standing::Lapsed;
            }
        }
        due
    }

    /// Takes the fleeting messages that wait for a guard out of their queue.
    pub(super) fn split_off_waiting_fleeting<'a>(
        &mut self,
        topic: impl Fn(TopicKey) -> &'a TopicState,
    ) -> ClientQueue {
        if !self.awaits_guard {
            return ClientQueue::default();
        }
        self.fleeting.split_off(|name| {
            let mut lapsed =
                self.readers.iter().filter(|reader| reader.standing == Standing::Lapsed);
            lapsed.any(|reader| topic(reader.topic).name == *name)
        })
    }
}
