//! [`ChannelKind`]: what a node knows about one `App::channel`.
//!
//! Whatever applies to a topic is looked up here first. The patterns of raw routes are the fallback.
#![cfg_attr(not(feature = "live"), allow(dead_code, reason = "only an `App` has channels"))]

use std::{sync::Arc, time::Duration};

use super::{
    Hub, Incident, PresenceSharing, Rates, Refusal,
    gate::{ChannelGuard, Renewals, Template},
    shared_state::Loader,
};
use crate::{
    message::{Message, event::Named, refusal::code},
    proto::{ChannelPart, History},
};

/// One kind of channel. Its route holds this record next to its handlers.
pub(crate) struct ChannelKind {
    pub(crate) pattern: String,
    pub(crate) template: Template,
    pub(crate) guard: ChannelGuard,
    /// True if the guard is a ready-made one, whose answer never changes.
    pub(crate) has_constant_guard: bool,
    pub(crate) renewals: Renewals,
    pub(crate) rates: Option<Rates>,
    pub(crate) presence: Option<Arc<PresenceSharing>>,
    pub(crate) history: Option<History>,
    pub(crate) has_last_value: bool,
    /// True if the shared state is the topic's map or its table. Clients see no difference.
    pub(crate) has_map: bool,
    /// True if it is the table.
    pub(crate) has_table: bool,
    /// True if a handler is a transaction on tables.
    pub(crate) has_transactions: bool,
    /// The names of the handlers that are queries.
    pub(crate) queries: Vec<&'static str>,
    /// The names of its text streams.
    pub(crate) streams: Vec<&'static str>,
    /// Loads the shared state.
    pub(crate) load: Option<Loader>,
    /// True if the load learns who the client is, so that it may refuse one whom the guard admits.
    pub(crate) load_sees_user: bool,
    /// Loads only its version, at this interval.
    pub(crate) version: Option<(Duration, Loader)>,
}

impl ChannelKind {
    /// Returns whether a client's message names one of the queries.
    pub(crate) fn is_query(&self, message: &Message) -> bool {
        !self.queries.is_empty()
            && Named::parse(message).is_some_and(|call| self.has_query(&call.name))
    }

    pub(crate) fn has_query(&self, name: &str) -> bool {
        self.queries.contains(&name)
    }

    pub(crate) fn has_stream(&self, name: &str) -> bool {
        self.streams.contains(&name)
    }

    pub(crate) fn why_no_stream(name: &str) -> String {
        format!("this channel has no stream \"{name:.64}\": add it with `Channel::stream`")
    }

    /// Returns the name under which a node lists a stream among the handlers that it announces.
    pub(crate) fn announced_stream(name: &str) -> String {
        format!("stream {name}")
    }
}

/// The kinds of channel of all mounted applications. No topic matches two of them. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct ChannelKinds(Arc<[Arc<ChannelKind>]>);

impl ChannelKinds {
    pub(crate) fn new(kinds: Vec<Arc<ChannelKind>>) -> Self {
        Self(kinds.into())
    }

    /// Returns the kind of a topic, if it is a channel of an application.
    pub(crate) fn of(&self, topic: &str) -> Option<&ChannelKind> {
        self.get(self.index_of(topic)?)
    }

    pub(crate) fn index_of(&self, topic: &str) -> Option<usize> {
        self.iter().position(|kind| kind.template.matches(topic))
    }

    pub(crate) fn get(&self, index: usize) -> Option<&ChannelKind> {
        self.0.get(index).map(Arc::as_ref)
    }

    /// Returns whether a topic is a channel of an application.
    pub(crate) fn covers(&self, topic: &str) -> bool {
        self.index_of(topic).is_some()
    }

    /// Returns whether the shared state of a topic is its map.
    pub(crate) fn has_map(&self, topic: &str) -> bool {
        self.of(topic).is_some_and(|kind| kind.has_map)
    }

    /// Returns whether the shared state of a topic is its table.
    pub(crate) fn has_table(&self, topic: &str) -> bool {
        self.of(topic).is_some_and(|kind| kind.has_table)
    }

    /// Returns whether any channel has a table or a transaction.
    pub(crate) fn use_tables(&self) -> bool {
        self.iter().any(|kind| kind.has_table || kind.has_transactions)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &ChannelKind> {
        self.0.iter().map(Arc::as_ref)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Hub {
    /// Checks that no live peer has a part of a channel that this node lacks. The caller then refuses for good.
    ///
    /// # Errors
    ///
    /// A peer has it, as during a deploy. The refusal is temporary, and operators get a warning.
    pub(crate) fn check_peers_lack(
        &self,
        topic: &str,
        part: ChannelPart<'_>,
    ) -> Result<(), Refusal> {
        let Some(pattern) = self.pattern_of_peers(topic, part) else { return Ok(()) };
        let why = match part {
            ChannelPart::Guard => "only other nodes have this channel".to_owned(),
            ChannelPart::Load => "only other nodes have this state".to_owned(),
            ChannelPart::Handler(name) => format!("only other nodes have the handler {name:?}"),
        };
        self.warnings().note(Incident::Deploy, pattern, &why);
        Err(Refusal::own(code::UNAVAILABLE, format!("{why}: try again")))
    }

    /// Returns the pattern of a topic's channel, if that has `part` on a peer whose applications differ from this node's.
    pub(crate) fn pattern_of_peers(&self, topic: &str, part: ChannelPart<'_>) -> Option<String> {
        let roster = self.gate().roster.get()?.borrow().clone();
        let matches = |pattern: &&str| {
            // Comparing the fixed beginning saves parsing most patterns.
            pattern.split('{').next().is_some_and(|fixed| topic.starts_with(fixed))
                && Template::parse(pattern).is_ok_and(|template| template.matches(topic))
        };
        roster.patterns_of_other_releases(part).into_iter().find(matches).map(str::to_owned)
    }
}
