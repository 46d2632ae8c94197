//! How a node ends the working connection of a client that reports no position.
//!
//! Such a client would get its last messages again. So its attachment outlasts the request to reconnect, until the
//! driver has evidence of what has arrived. That is a pong, or the next poll. A streamed response has none: a client
//! whose connection was dead comes back just as soon.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has clients"))]

use crate::proto::{AttachmentKey, Core};

impl Core {
    /// Leaves it to the driver to detach a client that is asked to connect again.
    pub(crate) fn allow_graceful_disconnect(&mut self, key: AttachmentKey) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.disconnects_gracefully = true;
        }
    }

    /// Returns whether an attachment's client has got a whole response, and has not come back yet.
    pub(crate) fn awaits_next_poll(&self, key: AttachmentKey) -> bool {
        self.attachments
            .get(key)
            .is_some_and(|attachment| attachment.disconnects_gracefully && attachment.away)
    }
}
