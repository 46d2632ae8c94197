//! Writes what the presence of one channel shows of a session. [`ShownBy`] says how that is stored.

use std::{sync::LazyLock, time::Instant};

use super::Allowed;
use crate::{
    base::{WarningLimiter, clock, logging::warn},
    hub::Hub,
    id::{SessionId, TopicName},
    proto::{Attributes, Core, Refused, ShownBy},
};

/// How many attributes a session may have before it shows no further one. The others are for the node's own use.
const MAX_ATTRIBUTES: usize = Attributes::MAX_NAMES - 4;

/// Why a session's attributes are unchanged.
#[derive(Debug)]
#[cfg_attr(not(feature = "live"), expect(dead_code, reason = "only a `Caller` reports these"))]
pub(crate) enum ShowError {
    /// The attributes would be too many, or too large. `bytes` is the size that they would have.
    NoRoom {
        bytes: usize,
    },
    Refused(Refused),
}

/// Sets the JSON object that a topic's presence shows of a session, or removes it if `object` is `None`. `by` says
/// whether the object is the guard's or a handler's. Fails if the session's attributes have no room for it.
pub(crate) fn show(
    core: &mut Core,
    session: SessionId,
    (topic, by): (&TopicName, ShownBy),
    object: Option<&str>,
    now: Instant,
) -> Result<(), ShowError> {
    let name = by.attribute(topic);
    if let Some(attributes) = core.replica().attributes(session) {
        let is_new = attributes.get(&name).is_none();
        if is_new && object.is_none() {
            return Ok(());
        }
        let bytes = attributes.bytes_with(&name, object);
        let has_too_many = is_new && attributes.iter().count() >= MAX_ATTRIBUTES;
        if object.is_some() && (has_too_many || bytes > Attributes::MAX_BYTES) {
            return Err(ShowError::NoRoom { bytes });
        }
    }
    core.set_attribute(session, &name, object, now).map_err(ShowError::Refused)
}

/// Removes what the presence of a topic shows of a session, unless the session is still a member.
pub(crate) fn hide_if_left(core: &mut Core, session: SessionId, topic: &TopicName, now: Instant) {
    if !core.replica().is_member(session, topic) {
        for by in ShownBy::ALL {
            let no_attributes = None;
            let _ = show(core, session, (topic, by), no_attributes, now); // This fails if the session has ended.
        }
    }
}

impl Allowed {
    /// Stores the guard's presence attributes for a session in a topic. Warns if the session has no room for them.
    pub(crate) fn show(&self, hub: &Hub, session: SessionId, topic: &TopicName) {
        static WARNINGS: LazyLock<WarningLimiter> = LazyLock::new(WarningLimiter::default);
        let place = (topic, ShownBy::Guard);
        let shown = hub.with(|core, now| show(core, session, place, self.shown.as_deref(), now));
        // Any other error means that the session has ended, or goes on at another node.
        if let Err(ShowError::NoRoom { bytes }) = shown
            && let Some(times) = WARNINGS.count(clock::now())
        {
            warn!(
                topic = topic.as_str(),
                bytes,
                times,
                "presence lacks the attributes of a client: show less, because a session has room for 4 KiB in 60 channels"
            );
        }
    }
}
