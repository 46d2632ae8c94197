//! Repairs the subscriptions after a session has moved to a node that has missed some of them.
//!
//! A node that is cut off from its peers still answers requests, and a cluster may restart from an outdated store. The
//! session then resumes with other channels than its client has, or without a request that is still to be answered.

use std::time::{Duration, Instant};

use super::{Channel, Channels, Phase};
use crate::{
    client::questions::ClientQuestions,
    id::PushKey,
    proto::wire::{
        channels::{OWN_USER, USERS},
        postman::Subscribed,
    },
};

/// How long a request may be on its way to the peers of a healthy node.
const REPLICATED_WITHIN: Duration = Duration::from_secs(1);

/// A request that no other node is known to have.
#[derive(Debug)]
pub(super) struct UnreplicatedRequest {
    pub(super) key: PushKey,
    pub(super) since: Instant,
    /// The channels that it names.
    pub(super) names: Vec<String>,
}

impl Channels {
    /// Records that a request is stored beyond its node's memory, so it survives that node.
    pub(in crate::client) fn handle_replicated(&mut self, key: &PushKey) {
        self.unreplicated.take_if(|unreplicated| unreplicated.key == *key);
    }

    /// Repairs the subscriptions after the session has resumed at another node. `subscribed` lists the channels that
    /// the new node knows.
    ///
    /// `was_lost` is true if the previous connection broke. Only then, or once `REPLICATED_WITHIN` has passed, does the
    /// client rely on that list, and repeat a subscription request that only the previous node may have had.
    pub(in crate::client) fn handle_move(
        &mut self,
        subscribed: Option<&Subscribed>,
        was_lost: bool,
        questions: &mut ClientQuestions,
        now: Instant,
    ) {
        // A polling client can reach the next node before its last subscription does.
        let is_replicated = self.answered_at.is_none_or(|at| at + REPLICATED_WITHIN < now);
        if let Some(subscribed) = subscribed.filter(|_| was_lost || is_replicated) {
            self.reconcile(subscribed);
        }
        // A stored request is not sent again, and no other would follow while it has no answer.
        let is_lost = |unreplicated: &mut UnreplicatedRequest| {
            (was_lost || unreplicated.since + REPLICATED_WITHIN < now)
                && questions.is_stored(&unreplicated.key)
        };
        if let Some(UnreplicatedRequest { key, names, .. }) = self.unreplicated.take_if(is_lost) {
            questions.forget(&key);
            self.pending_request = None;
            for (_, channel) in self.by_name.iter_mut().filter(|(name, _)| names.contains(name)) {
                channel.needs_request = true;
            }
        }
    }

    /// Joins the channels that a node lacks, and leaves those that the client no longer wants.
    fn reconcile(&mut self, subscribed: &Subscribed) {
        for channel in self.by_name.values_mut() {
            if let Phase::Open(open) = &mut channel.phase
                && !open.is_rejoining
                && channel.topic.as_ref().is_some_and(|topic| !subscribed.contains_key(topic))
            {
                open.session = None;
                open.is_rejoining = true;
                channel.needs_request = true;
                channel.is_joined = false;
            }
        }
        for (topic, &is_joined) in subscribed {
            let name = if topic.starts_with(USERS) { OWN_USER } else { topic };
            let left = || Channel { is_joined, ..Channel::leaving(name) };
            self.by_name.entry(name.to_owned()).or_insert_with(left);
        }
    }
}
