//! [`MountedApps`]: the parts of the mounted applications, and how they become the routes and guards of a node.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::TryFutureExt;
use http::HeaderMap;

use super::{
    Result,
    channel::{BoundChannel, HandlerKind},
    functions::{Bound, CallReason},
    handlers::{Handlers, SLOW_AFTER},
    loads::Loads,
    map_loads,
    sign_in::SignIn,
    transactions::Transactions,
};
use crate::{
    api::{
        directory::{InvalidRoute, Route, RouteTable},
        handler::{AnyHandler, HandlerError},
        history::Retention,
        session::Session,
    },
    base::{WarningLimiter, clock, logging::warn},
    hub::{
        Allowed, ChannelGuard, ChannelKind, ChannelKinds, Gate, LISTED, PresenceSharing, Renewals,
        Template, shared_state::check_interval,
    },
    id::TopicName,
    message::{
        Message, Refusal,
        event::{NAME_RULE, is_valid_name},
        refusal::code,
    },
    proto::{
        Announcement, Close, History,
        wire::{MAX_MESSAGE_BYTES, channels::USERS},
    },
};

/// Where pages connect by default.
const DEFAULT_PATH: &str = "/live";

/// How many people a channel's presence may list. The traffic of a topic grows with the square of that.
const MAX_LISTED: usize = 10_000;

/// All that applications consist of, without the types of their states.
#[derive(Clone, Default)]
pub(crate) struct MountedApps {
    pub(super) path: Setting<String>,
    /// More than one is a mistake.
    pub(super) sign_ins: Vec<SignIn>,
    pub(super) channels: Vec<BoundChannel>,
    pub(super) inbox: Setting<History>,
    pub(super) online: Setting<Bound<Allowed>>,
    /// More than one is a mistake.
    #[cfg(feature = "sqlx-0_9")]
    pub(crate) pools: Vec<sqlx::PgPool>,
    /// What users get on their channel `@me`.
    #[cfg(feature = "typescript")]
    pub(super) user_types: super::typescript::Table,
    /// True if the generated `Int64` includes `bigint`.
    #[cfg(feature = "typescript")]
    pub(super) has_wide_int64: bool,
}

/// A setting of which a node can have only one value.
#[derive(Clone)]
pub(super) struct Setting<T> {
    pub(super) own: Option<T>,
    /// The values of merged applications.
    merged: Vec<T>,
}

impl<T> Setting<T> {
    #[cfg(feature = "sim")]
    pub(super) fn value_mut(&mut self) -> Option<&mut T> {
        self.own.iter_mut().chain(&mut self.merged).next()
    }

    fn merge(&mut self, other: Self) {
        self.merged.extend(other.own.into_iter().chain(other.merged));
    }

    fn value(&self) -> Option<&T> {
        self.values().next()
    }

    fn values(&self) -> impl Iterator<Item = &T> {
        self.own.iter().chain(&self.merged)
    }
}

impl<T> Default for Setting<T> {
    fn default() -> Self {
        Self { own: None, merged: Vec::new() }
    }
}

/// The parts of a node that is about to start. They have the program's raw routes and guards already.
pub(crate) struct Target<'a> {
    pub(crate) table: &'a mut RouteTable,
    pub(crate) gate: &'a mut Gate,
    pub(crate) retention: &'a mut Retention,
    pub(crate) transactions: Option<Arc<dyn Transactions>>,
    /// Lets a simulated node stop its handlers when it crashes.
    pub(crate) wrap: &'a dyn Fn(Arc<dyn AnyHandler>) -> Arc<dyn AnyHandler>,
}

impl Target<'_> {
    /// Wraps a channel's guard for the gate.
    fn guard(&self, guard: &Bound<Allowed>, attributes: PresenceAttributes) -> ChannelGuard {
        let shared =
            Arc::new((guard.clone(), self.table.cluster.clone(), WarningLimiter::default()));
        let has_database = self.transactions.is_some();
        Arc::new(move |access| {
            let shared = Arc::clone(&shared);
            Box::pin(async move {
                let (guard, cluster, warnings) = &*shared;
                let began = clock::now();
                let mut allowed = guard.call(CallReason::Access(&access, cluster)).await;
                let took = clock::now() - began;
                if took >= SLOW_AFTER
                    && let Some(times) = warnings.count(clock::now())
                {
                    let topic = access.topic().as_str();
                    warn!(topic, ?took, times, "slow guard delays subscriptions and calls");
                }
                if has_database {
                    allowed = allowed.map_err(HandlerError::retry_if_transient);
                }
                let allowed = allowed.map_err(HandlerError::into_close)?;
                let shown = allowed.shown.filter(|_| attributes == PresenceAttributes::Kept);
                Ok(Allowed { shown, ..allowed })
            })
        })
    }
}

impl MountedApps {
    /// Adds another application.
    pub(crate) fn merge(&mut self, other: Self) {
        self.path.merge(other.path);
        self.sign_ins.extend(other.sign_ins);
        self.channels.extend(other.channels);
        self.inbox.merge(other.inbox);
        self.online.merge(other.online);
        #[cfg(feature = "sqlx-0_9")]
        self.pools.extend(other.pools);
        #[cfg(feature = "typescript")]
        {
            self.user_types.merge(other.user_types);
            self.has_wide_int64 |= other.has_wide_int64;
        }
    }

    /// Adds the applications to a node.
    ///
    /// # Errors
    ///
    /// The first mistake in them.
    pub(crate) fn install(&self, mut target: Target<'_>) -> Result<(), InvalidRoute> {
        let invalid = |template: &str, why| InvalidRoute { template: template.to_owned(), why };
        let mut kinds = Vec::new();
        for (index, channel) in self.channels.iter().enumerate() {
            let others = self.channels[..index].iter().map(|other| other.pattern.as_str());
            channel
                .check(others.chain([self.path()]))
                .map_err(|why| invalid(&channel.pattern, why))?;
            if channel.pattern.contains("/:") {
                warn!(
                    pattern = channel.pattern,
                    "`:name` in a channel's pattern matches only itself: write `{{name}}` for a parameter"
                );
            }
            #[cfg(feature = "sqlx-0_9")]
            channel
                .check_transactions(self.pools.len())
                .map_err(|why| invalid(&channel.pattern, why.to_owned()))?;
            kinds.push(channel.install(&mut target).map_err(|why| invalid(&channel.pattern, why))?);
        }
        target.gate.set_channels(ChannelKinds::new(kinds));
        self.install_entry(&mut target).map_err(|why| invalid(self.path(), why))
    }

    /// Adds the channels to what a node announces to its peers.
    pub(crate) fn announce(&self, announcement: &mut Announcement) {
        for channel in &self.channels {
            let streams = channel.streams.iter().map(|name| ChannelKind::announced_stream(name));
            let streams = Vec::from_iter(streams);
            let handlers = channel.handlers.iter().map(|(info, _)| info.name);
            let handlers = handlers.chain(streams.iter().map(String::as_str));
            let has_state = channel.load.is_some() || channel.settings.has_map;
            announcement.catalog.add(&channel.pattern, handlers, has_state);
        }
    }

    /// Returns the names and values of the settings that operators see.
    pub(crate) fn describe(&self) -> Vec<(&'static str, String)> {
        let mut shown = vec![("mount", format!("pages connect at {}", self.path()))];
        shown.extend(self.inbox.value().map(|inbox| ("inbox", inbox.describe("@me"))));
        shown.extend(self.online.value().map(|_| ("share_presence", self.path().to_owned())));
        shown.extend(self.channels.iter().flat_map(BoundChannel::describe));
        shown
    }

    fn path(&self) -> &str {
        self.path.value().map_or(DEFAULT_PATH, String::as_str)
    }

    /// Checks that merged applications do not contradict each other.
    fn check_settings(&self) -> Result<(), String> {
        if let Some(other) = self.path.values().find(|path| *path != self.path()) {
            return Err(format!("another application is at {other:?}: keep one `App::at`"));
        }
        if self.inbox.values().any(|inbox| Some(inbox) != self.inbox.value()) {
            return Err("there are two different inboxes: keep one `App::inbox`".to_owned());
        }
        #[cfg(feature = "sqlx-0_9")]
        if self.pools.len() > 1 {
            return Err("there are two databases: keep one `App::postgres`".to_owned());
        }
        if self.online.values().count() > 1 {
            return Err("there are two guards for who is online: keep one `App::online`".to_owned());
        }
        Ok(())
    }

    /// Sets up the path at which pages connect, such as `/live`: its route, the presence of who is online, the history
    /// of users' inboxes, and the sign-in. The error says what is invalid.
    fn install_entry(&self, target: &mut Target<'_>) -> Result<(), String> {
        self.check_settings()?;
        let path = TopicName::parse(self.path()).map_err(|error| error.to_string())?;
        if path.contains(['{', '*']) {
            return Err("`App::at` takes a path, not a pattern".to_owned());
        }
        // A program that moves from raw routes keeps its own handler here.
        if !target.table.has_template(&path) {
            let route = Route::sessions(&path, (target.wrap)(Arc::new(refuse_outside_channels)));
            target.table.insert(&path, route).map_err(|invalid| invalid.why)?;
        }
        if let Some(guard) = self.online.value() {
            target
                .table
                .share_presence(&path, Vec::new(), LISTED)
                .map_err(|invalid| invalid.why)?;
            target.gate.channel_guards.online =
                Some((path, target.guard(guard, PresenceAttributes::Kept)));
        }
        if let Some(&inbox) = self.inbox.value() {
            let added = target.retention.prefer_history(&format!("{USERS}*"), inbox);
            added.map_err(|why| format!("`App::inbox` is invalid: {why}"))?;
        }
        for sign_in in self.sign_ins.iter().cloned() {
            if target.gate.authenticate.is_some() {
                return Err(
                    "there are two sign-ins: keep one `App::sign_in` or `Builder::authenticate`"
                        .to_owned(),
                );
            }
            target.gate.authenticates_once = true;
            target.gate.authenticate = Some(Box::new(move |request| {
                Box::pin(sign_in(request).map_ok(|user| (user, HeaderMap::new())))
            }));
        }
        Ok(())
    }
}

impl BoundChannel {
    /// Returns the first mistake in this channel. No topic may match both its pattern and one of `others`.
    fn check<'a>(&self, mut others: impl Iterator<Item = &'a str>) -> Result<(), String> {
        if self.pattern.replace("{*", "").contains('*') {
            return Err(
                "write `{name}` for one segment, or `{*name}` for all that follow".to_owned()
            );
        }
        if let Some(other) = others.find(|other| overlap(&self.pattern, other)) {
            return Err(format!(
                "a path can match both this pattern and {other:?}: change one of them"
            ));
        }
        let mut names = BTreeSet::new();
        for name in self.handlers.iter().map(|(info, _)| info.name) {
            if !is_valid_name(name) {
                return Err(format!("the handler {name:?} is invalid: {NAME_RULE}"));
            }
            if !names.insert(name) {
                return Err(format!("there are two handlers for {name:?}"));
            }
        }
        if let Some(name) = self.streams.iter().find(|name| !is_valid_stream_name(name)) {
            return Err(format!(
                "the stream {name:?} is invalid: a name has 1 to 64 ASCII letters, digits, `_` and `-`"
            ));
        }
        if self.version.is_some() && self.load.is_none() {
            return Err("`Channel::version` needs `Channel::load`".to_owned());
        }
        if self.settings.has_last_value && self.settings.history.is_some() {
            return Err("a channel has `history` or `last_value`, not both".to_owned());
        }
        let keeps_events = self.settings.has_last_value || self.settings.history.is_some();
        if self.settings.has_map && (self.load.is_some() || keeps_events) {
            return Err("a channel with `map` or `table` has no `load`, `history` or `last_value`: give them a channel of their own".to_owned());
        }
        if self.settings.presence.is_some_and(|listed| listed > MAX_LISTED) {
            return Err(format!("`Channel::presence_limit` is {MAX_LISTED} at most"));
        }
        if let Some(rates) = self.settings.rates {
            rates.check()?;
        }
        if let Some((every, _)) = self.version {
            check_interval(every)?;
        }
        let is_valid_size = |bytes| (1..=MAX_MESSAGE_BYTES).contains(&bytes);
        if !self.settings.max_message_bytes.is_none_or(is_valid_size) {
            return Err(format!(
                "`Channel::max_message_bytes` must be from 1 to {MAX_MESSAGE_BYTES}: send larger files by HTTP"
            ));
        }
        Ok(())
    }

    /// Returns the first mistake in this channel's use of `Tx`.
    #[cfg(feature = "sqlx-0_9")]
    fn check_transactions(&self, pools: usize) -> Result<(), &'static str> {
        if self.version.as_ref().is_some_and(|(_, version)| version.transactions > 0) {
            return Err(
                "remove `Channel::version`: the node knows the version if the load takes `Tx`",
            );
        }
        let of_handlers = self.handlers.iter().map(|(_, handler)| handler.transactions);
        match of_handlers.chain(self.load.iter().map(|load| load.transactions)).max() {
            Some(2..) => Err(
                "a function takes `Tx` twice, perhaps through an extractor: let one of them take it",
            ),
            Some(1) if pools == 0 => {
                Err("a function takes `Tx`: pass your pool to `App::postgres`")
            }
            _ => Ok(()),
        }
    }

    /// Makes this channel's record, and adds its route to a node.
    fn install(&self, target: &mut Target<'_>) -> Result<Arc<ChannelKind>, String> {
        let Self { pattern, settings, guard, .. } = self;
        let loads = Loads::of(self, target);
        let sharing = |listed| Arc::new(PresenceSharing { attributes: Vec::new(), listed });
        let attributes = match settings.presence {
            Some(_) => PresenceAttributes::Kept,
            None => PresenceAttributes::Dropped,
        };
        let kind = Arc::new(ChannelKind {
            pattern: pattern.clone(),
            template: Template::parse(pattern)?,
            guard: target.guard(guard, attributes),
            has_constant_guard: settings.has_constant_guard,
            renewals: Renewals::default(),
            rates: settings.rates,
            presence: settings.presence.map(sharing),
            history: settings.history,
            has_last_value: settings.has_last_value,
            has_map: settings.has_map,
            has_table: settings.has_table,
            has_transactions: self
                .handlers
                .iter()
                .any(|(it, _)| it.kind == HandlerKind::Transaction),
            queries: self.queries_and_calls().0,
            streams: self.streams.clone(),
            load: if settings.has_map {
                Some(map_loads::loader(target.table.cluster.clone()))
            } else {
                loads.state()
            },
            load_sees_user: self.load.as_ref().is_some_and(|load| load.sees_user),
            version: loads.version(),
        });
        let handlers = Arc::new(Handlers::new(self, target.transactions.clone()));
        let route = Route::channel(Arc::clone(&kind), (target.wrap)(handlers));
        target.table.insert(pattern, route).map_err(|invalid| invalid.why)?;
        target.retention.add_channel(&kind)?;
        Ok(kind)
    }

    /// Returns the names and values of this channel's settings, for operators.
    fn describe(&self) -> Vec<(&'static str, String)> {
        let Self { pattern, settings, .. } = self;
        let (queries, calls) = self.queries_and_calls();
        let queries =
            (!queries.is_empty()).then(|| format!("{pattern}: queries [{}]", queries.join(", ")));
        let size = settings.max_message_bytes.map(|bytes| format!(" of up to {bytes} bytes"));
        let size = size.unwrap_or_default();
        let kept = if settings.has_table { "table" } else { "map" };
        let shown = [
            ("mount", Some(format!("{pattern}: calls [{}]{size}", calls.join(", ")))),
            ("mount", queries),
            ("subscribe", Some(pattern.clone())),
            ("history", settings.history.map(|history| history.describe(pattern))),
            ("last_value", settings.has_last_value.then(|| pattern.clone())),
            ("share_presence", settings.presence.map(|listed| describe_presence(pattern, listed))),
            ("rate_limit", settings.rates.map(|rates| format!("{pattern}: {}", rates.describe()))),
            ("state", self.load.as_ref().map(|_| pattern.clone())),
            ("state", settings.has_map.then(|| format!("{pattern}: a {kept}"))),
            (
                "state_version",
                self.version.as_ref().map(|(every, _)| format!("{pattern}: every {every:?}")),
            ),
        ];
        shown.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

fn is_valid_stream_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

fn describe_presence(pattern: &str, listed: usize) -> String {
    if listed == LISTED { pattern.to_owned() } else { format!("{pattern}: up to {listed} people") }
}

/// The handler of the path at which pages connect.
async fn refuse_outside_channels(_: Session, _: Message) -> Result<(), Close> {
    let refusal = Refusal::new("this path has no handlers: subscribe to a channel, and call that");
    Err(refusal.with_code(code::UNKNOWN_EVENT).into())
}

/// Returns whether some path may match both patterns.
fn overlap(one: &str, other: &str) -> bool {
    let (mut ones, mut others) = (one.split('/'), other.split('/'));
    loop {
        match (ones.next(), others.next()) {
            (Some(one), Some(other)) if !segments_overlap(one, other) => return false,
            (Some(one), Some(other)) if one.contains("{*") || other.contains("{*") => return true,
            (Some(_), Some(_)) => {}
            (one, other) => return one == other,
        }
    }
}

/// Returns whether some text may match both segments. A parameter may have a text before it, as in `user-{id}`.
fn segments_overlap(one: &str, other: &str) -> bool {
    let prefix = |segment| str::split_once(segment, '{').map(|(prefix, _)| prefix);
    match (prefix(one), prefix(other)) {
        (None, None) => one == other,
        (Some(prefix), None) => other.starts_with(prefix),
        (None, Some(prefix)) => one.starts_with(prefix),
        (Some(one), Some(other)) => one.starts_with(other) || other.starts_with(one),
    }
}

/// What becomes of the attributes that a guard shows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum PresenceAttributes {
    Kept,
    /// The channel has no presence.
    Dropped,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_overlap_if_one_path_matches_both() {
        for (one, other, expected) in [
            ("/a/{id}", "/a/all", true),
            ("/a/{id}", "/{kind}/b", true),
            ("/a/{*rest}", "/a/b/{id}", true),
            ("/a/user-{id}", "/a/user-7", true),
            ("/{room}", "/live", true),
            ("/a/{id}", "/a", false),
            ("/a/{*rest}", "/a", false),
            ("/a/{id}", "/b/{id}", false),
            ("/a/{id}", "/a/{id}/typing", false),
            ("/a/user-{id}", "/a/team-{id}", false),
        ] {
            assert_eq!(
                (overlap(one, other), overlap(other, one)),
                (expected, expected),
                "{one} {other}"
            );
        }
    }
}
