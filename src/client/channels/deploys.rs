//! Keeps a channel that was open, while the client is on a node that lacks it.
//!
//! The name cannot be misspelt, so the node runs another version of the application. Calls to the channel fail
//! meanwhile. The client asks again on each new node, and now and then, because a refusal may be from the node before.

use std::time::{Duration, Instant};

use tracing::warn;

use super::{Channels, Phase, stall::GuardFailures};
use crate::{
    client::{
        errors::SubscribeError,
        inbox::{Event, ReceiveQueue},
    },
    message::{Refusal, refusal::code},
};

const ASK_AGAIN_AFTER: Duration = Duration::from_secs(5);

impl Channels {
    /// Keeps a channel that once was open, if `refusal` only says that the node lacks it. Returns false otherwise.
    pub(super) fn try_keep_missing(
        &mut self,
        name: &str,
        refusal: &Refusal,
        inbox: &mut ReceiveQueue,
        now: Instant,
    ) -> bool {
        let is_reported = self.failure(name).is_some_and(is_missing_channel);
        let Some(channel) = self.by_name.get_mut(name) else { return false };
        if !is_missing_channel(refusal) || !channel.try_rejoin() {
            return false;
        }
        if let Phase::Open(open) = &mut channel.phase {
            open.is_outdated = false;
        }
        channel.retry_at = Some(now + ASK_AGAIN_AFTER);
        channel.guard_failures = Some(GuardFailures::overdue(refusal.clone(), now));
        self.results.push_back((name.to_owned(), Err(SubscribeError::Denied(refusal.clone()))));
        if !is_reported {
            warn!(channel = name, "the node lacks this channel, waiting for a node that has it");
            let reason = refusal.reason().to_owned();
            inbox.handle_event(Event::ChannelError { channel: name.to_owned(), reason });
        }
        true
    }
}

/// Returns whether a refusal is that of a node whose application has no such channel.
pub(in crate::client) fn is_missing_channel(refusal: &Refusal) -> bool {
    refusal.code() == Some(code::NOT_FOUND) && refusal.reason() == "there is no such channel"
}
