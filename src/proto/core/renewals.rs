//! Decides when a connection's [grants](crate::proto::Grant) must be renewed, and what waits for that.
//!
//! The driver [reviews](Core::review_grants) a connection before each read, and at the time that
//! [`next_review`](Core::next_review) names.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has a gate"))]

use std::time::Instant;

use crate::{
    id::TopicName,
    proto::{AttachmentKey, Core, Grant, Renewal, Scope, readers::grants::Standing},
};

impl Core {
    /// Gives a connection a grant, and wakes it. Ignores a topic that the client has not chosen.
    pub(crate) fn grant(&mut self, key: AttachmentKey, grant: Grant) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.grant(grant);
            self.attachments.wake(key);
        }
    }

    /// Lets all topics of a connection wait while one does, for a client that gets them in one order.
    pub(crate) fn keep_one_order(&mut self, key: AttachmentKey) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.has_one_order = true;
        }
    }

    /// Decides which topics of a connection wait for a guard, and adds the renewals that must begin.
    pub(crate) fn review_grants(
        &mut self,
        key: AttachmentKey,
        renewals: &mut Vec<Renewal>,
        now: Instant,
    ) {
        let Some(attachment) = self.attachments.get_mut(key) else { return };
        let due = attachment.review(|topic| self.replica.topics().get(topic), now);
        self.add_renewals(key, due, renewals);
    }

    /// Does what is due at the time of [`next_review`](Self::next_review). A lent reader is not reviewed, so this
    /// takes it back.
    pub(crate) fn handle_review_timeout(
        &mut self,
        key: AttachmentKey,
        renewals: &mut Vec<Renewal>,
        now: Instant,
    ) {
        let Some(attachment) = self.attachments.get_mut(key) else { return };
        let session = attachment.session;
        let mut due = Vec::new();
        attachment.grants.check_eager(&mut due, now);
        self.attachments.recall(session);
        self.add_renewals(key, due, renewals);
    }

    /// Returns whether a connection may get a presence update now: that of a `channel`, or else that of its path. Adds
    /// the renewals that must begin.
    pub(crate) fn try_show_presence(
        &mut self,
        key: AttachmentKey,
        channel: Option<&TopicName>,
        renewals: &mut Vec<Renewal>,
        now: Instant,
    ) -> bool {
        let Some(attachment) = self.attachments.get(key) else { return false };
        let scope = match channel {
            Some(topic) if !self.is_admitted(attachment.session, topic) => None,
            Some(topic) => self.replica.topics().find(topic).map(Scope::Topic),
            None => attachment.grants.online().or(Some(Scope::Path)),
        };
        let (Some(scope), Some(attachment)) = (scope, self.attachments.get_mut(key)) else {
            return false;
        };
        let has_news = true;
        let mut due = Vec::new();
        let standing = attachment.grants.check(scope, has_news, &mut due, now);
        self.add_renewals(key, due, renewals);
        standing != Standing::Lapsed
    }

    /// Returns when the driver must call [`handle_review_timeout`](Self::handle_review_timeout).
    pub(crate) fn next_review(&self, key: AttachmentKey, now: Instant) -> Option<Instant> {
        self.attachments.get(key)?.grants.next_due(now)
    }

    /// Returns whether a renewal is still needed: its connection lasts, and has got no later grant.
    pub(crate) fn awaits(&self, renewal: &Renewal) -> bool {
        let attachment = self.attachments.get(renewal.key);
        attachment.and_then(|attachment| attachment.grants.get(renewal.grant.scope))
            == Some(&renewal.grant)
    }

    fn add_renewals(&self, key: AttachmentKey, due: Vec<Grant>, renewals: &mut Vec<Renewal>) {
        renewals.extend(due.into_iter().filter_map(|grant| {
            let session = self.session_of(key)?;
            let topic = match grant.scope {
                Scope::Topic(topic) => self.replica.topics().get(topic).name.clone(),
                _ => TopicName::parse_any(&self.replica.session(session)?.path)?,
            };
            Some(Renewal { key, session, topic, grant })
        }));
    }
}
