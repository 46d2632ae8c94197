//! Subscribes again to the channels that only the last node may have known of.
//!
//! A node that is cut off from its peers still answers requests. If it dies, the session resumes without those topics.
//! So a request is *unsure* until its acknowledgement shows that it outlasts the node.

use std::time::{Duration, Instant};

use super::{Channels, State};
use crate::{client::questions::ClientQuestions, id::PushKey};

/// How long a request may be on its way to the peers of a healthy node.
const SPREADS_WITHIN: Duration = Duration::from_secs(1);

/// A request that no other node is known to have.
#[derive(Clone, Debug)]
pub(super) struct Unsure {
    key: PushKey,
    since: Instant,
}

impl Channels {
    /// Notes a request, and the channels that it names.
    pub(super) fn handle_asked(&mut self, key: &PushKey, names: Vec<String>, now: Instant) {
        let unsure = Unsure { key: key.clone(), since: now };
        for name in &names {
            if let Some(channel) = self.all.get_mut(name)
                && !matches!(&channel.state, State::Open(open) if !open.is_rejoining)
            {
                channel.unsure = Some(unsure.clone());
            }
        }
        self.unsure = Some((unsure, names));
    }

    /// Notes that a request outlasts its node. Without a key, all do.
    pub(in crate::client) fn handle_safe(&mut self, key: Option<&PushKey>) {
        let is_meant = |unsure: &Unsure| key.is_none_or(|key| *key == unsure.key);
        self.unsure.take_if(|(unsure, _)| is_meant(unsure));
        for channel in self.all.values_mut() {
            channel.unsure.take_if(|unsure| is_meant(unsure));
        }
    }

    /// Handles a session that resumes at another node.
    pub(in crate::client) fn handle_move(
        &mut self,
        was_lost: bool,
        questions: &mut ClientQuestions,
        now: Instant,
    ) {
        let is_in_doubt = |unsure: &Unsure| was_lost || unsure.since + SPREADS_WITHIN < now;
        for channel in self.all.values_mut() {
            if let State::Open(open) = &mut channel.state
                && channel.unsure.as_ref().is_some_and(is_in_doubt)
            {
                open.session = None;
                open.is_rejoining = true;
                channel.is_due = true;
                channel.is_joined = false;
            }
        }
        // A stored request is not sent again, and no other would follow while it has no answer.
        let is_lost = |unsure: &Unsure| is_in_doubt(unsure) && questions.is_stored(&unsure.key);
        if let Some((unsure, names)) = self.unsure.take_if(|(unsure, _)| is_lost(unsure)) {
            questions.forget(&unsure.key);
            self.asked = None;
            for (_, channel) in self.all.iter_mut().filter(|(name, _)| names.contains(name)) {
                channel.is_due = true;
            }
        }
    }
}
