//! [`Channel`]: one kind of topic, with its guard, its handlers, and what it keeps and shows.

use std::{any::Any, fmt, time::Duration};

use serde::Serialize;

#[cfg(feature = "tables")]
use super::tables::{Immediate, Transaction, TransactionHandler};
use super::{
    Allow, Result,
    answer::{Answer, Outcome},
    anyone,
    functions::{Arguments, Bound, CallHandler, Function, Guard, Load, QueryHandler, Unbound},
    signed_in,
};
use crate::{
    api::state::Versioned,
    hub::{Allowed, LISTED, Rates},
    proto::History,
};

/// One kind of channel: who may subscribe, which calls it handles, and what it keeps.
/// [`App::channel`](super::App::channel) gives it a pattern.
///
/// `S` is the state of its [`App`](super::App). Call the methods in any order. The node's `start` reports any mistake.
///
/// # Examples
///
/// ```
/// use exosphere::{History, Rate, live::*};
///
/// const SAID: Event<String> = Event::new("said");
///
/// async fn say(room: Topic, Data(text): Data<String>) -> Result {
///     Ok(room.emit(SAID, text).await?)
/// }
///
/// let room = Channel::new(signed_in)
///     .on("say", say)
///     .history(History::default())
///     .presence()
///     .rate(Rate::per_second(10));
/// let app = App::new().channel("/chat/{room}", room);
/// # drop(app);
/// ```
#[derive(Clone)]
#[doc(alias = "room", alias = "namespace")]
#[must_use = "pass it to `App::channel`"]
pub struct Channel<S = ()> {
    guard: Unbound<S, Allowed>,
    handlers: Vec<(HandlerInfo, Unbound<S, Outcome>)>,
    load: Option<Unbound<S, Versioned>>,
    version: Option<(Duration, Unbound<S, u64>)>,
    pub(super) streams: Vec<&'static str>,
    settings: Settings,
    #[cfg(feature = "typescript")]
    pub(super) types: Option<super::typescript::Table>,
}

/// The name of a handler, and who may call it.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandlerInfo {
    pub(super) name: &'static str,
    pub(super) kind: HandlerKind,
}

/// The method of [`Channel`] that has added a handler.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum HandlerKind {
    ForWriters,
    ForReaders,
    Query,
    /// A transaction on tables, for writers.
    Transaction,
}

/// What a channel has besides its functions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings {
    pub(super) history: Option<History>,
    pub(super) has_last_value: bool,
    /// True for a map and for a table.
    pub(super) has_map: bool,
    pub(super) has_table: bool,
    /// True if the guard is a ready-made one.
    pub(super) has_constant_guard: bool,
    /// Up to how many people the presence lists, if there is one.
    pub(super) presence: Option<usize>,
    pub(super) max_message_bytes: Option<usize>,
    pub(super) rates: Option<Rates>,
}

/// A channel with its pattern, whose functions have the state of their application.
#[derive(Clone)]
pub(super) struct BoundChannel {
    pub(super) pattern: String,
    pub(super) guard: Bound<Allowed>,
    pub(super) handlers: Vec<(HandlerInfo, Bound<Outcome>)>,
    pub(super) load: Option<Bound<Versioned>>,
    pub(super) version: Option<(Duration, Bound<u64>)>,
    pub(super) streams: Vec<&'static str>,
    pub(super) settings: Settings,
    #[cfg(feature = "typescript")]
    pub(super) types: Option<super::typescript::Table>,
}

impl<S: Clone + Send + Sync + 'static> Channel<S> {
    /// Creates a channel with a guard, which decides what each client may do, whatever its transport.
    ///
    /// The guard may take [`State`](super::State), [`Path`](super::Path), [`Principal`](super::Principal),
    /// `Option<Principal>`, [`Claims`](super::Claims), [`Topic`](crate::Topic), [`ClusterHandle`](crate::ClusterHandle) and
    /// [your own arguments](super::functions::Extract). [`signed_in`](super::signed_in) and [`anyone`](super::anyone)
    /// are ready-made guards.
    ///
    /// It runs when a client subscribes or reconnects, before loads, and for calls. While a topic has events, it runs
    /// again for each subscriber every 30 to 36 s, so a client that it refuses hears nothing after 40 s. For calls, the node remembers its
    /// permission to write for up to 10 s, or until the user's claims change or the credential expires.
    /// For a user who may only read, it runs for each call. For calls that are not stored, such as ephemeral ones, the
    /// node remembers any answer for 5 s. [`User::recheck`](crate::User::recheck) runs it again at once.
    ///
    /// Its refusal ends the client's subscription, which that of a handler does not. The refusal of a
    /// subscription waits for the client's earlier calls, because one of them may grant access.
    ///
    /// | client | the guard refuses | the guard fails, or refuses temporarily |
    /// |---|---|---|
    /// | a page | the channel becomes `refused` | the channel stays `subscribing` |
    /// | HTTP, plain WebSocket | 403 | 503 with `Retry-After` |
    /// | gRPC | `PERMISSION_DENIED` | `UNAVAILABLE` |
    /// | Socket.IO | `connect_error` | `connect_error`, with `temporary` |
    ///
    /// If the guard fails or takes more than 10 s (16 s for a call), a call is refused as `unavailable`, and a page
    /// keeps trying to subscribe.
    pub fn new<A, F>(guard: F) -> Self
    where
        A: Arguments<S, Guard>,
        F: Function<A, Output = Result<Allow>, Future: Send + 'static>,
    {
        // Any other guard may read a global, or the clock.
        let has_constant_guard = [anyone.type_id(), signed_in.type_id()].contains(&guard.type_id());
        Self {
            guard: Unbound::new(guard, Allow::into_allowed_in_channel),
            handlers: Vec::new(),
            load: None,
            version: None,
            streams: Vec::new(),
            settings: Settings { has_constant_guard, ..Settings::default() },
            #[cfg(feature = "typescript")]
            types: None,
        }
    }

    /// Adds the handler of a call, for clients that may [write](Allow::write). What it returns is the call's answer.
    ///
    /// The handler may take what a guard takes, and [`Data`](super::Data), [`Granted`](super::Granted)
    /// and [`Caller`](super::Caller). An error or a panic fails only this call.
    ///
    /// A client's calls to one channel run one after the other. Its other channels do not wait for them.
    /// A handler is cancelled after 25 s.
    pub fn on<A, F, T>(self, name: &'static str, handler: F) -> Self
    where
        A: Arguments<S, CallHandler>,
        F: Function<A, Output = Result<T>, Future: Send + 'static>,
        T: Answer,
    {
        self.add(name, HandlerKind::ForWriters, Unbound::new(handler, T::into_outcome))
    }

    /// Does the same as [`on`](Self::on) for a call that clients may also make if they may only [read](Allow::read).
    /// A function that changes nothing should be a [`query`](Self::query).
    pub fn on_read<A, F, T>(self, name: &'static str, handler: F) -> Self
    where
        A: Arguments<S, CallHandler>,
        F: Function<A, Output = Result<T>, Future: Send + 'static>,
        T: Answer,
    {
        self.add(name, HandlerKind::ForReaders, Unbound::new(handler, T::into_outcome))
    }

    /// Adds the handler of a call that is a transaction on [tables](crate::tables), for clients that may
    /// [write](Allow::write). It is a function without `async`, and what it returns is the call's answer.
    ///
    /// It takes [`Tx`](crate::tables::Tx), and may take what a guard takes, [`Data`](super::Data) and
    /// [`Granted`](super::Granted). It may run several times, so it must do nothing but compute and call `Tx`. The call
    /// commits once, and each further try of it gets the first answer or refusal.
    #[cfg(feature = "tables")]
    #[doc(alias = "mutation", alias = "transaction")]
    pub fn transact<A, F, T>(self, name: &'static str, transaction: F) -> Self
    where
        A: Arguments<S, TransactionHandler>,
        F: Transaction<A, Output = Result<T>>,
        T: Send + Serialize + 'static,
    {
        let handler = Unbound::new(Immediate(transaction), T::into_outcome);
        self.add(name, HandlerKind::Transaction, handler)
    }

    /// Lets pages follow the [table](crate::tables::Table) that has the name of each topic, as they follow a
    /// [map](Self::map). Each client that the guard admits may read all entries.
    #[cfg(feature = "tables")]
    pub fn table(mut self) -> Self {
        self.settings.has_map = true;
        self.settings.has_table = true;
        self
    }

    /// Adds a function that only reads, such as a search, for each client that the guard admits. Its answer may have
    /// 1 MiB.
    ///
    /// It may take what a guard takes, and [`Data`](super::Data) and [`Granted`](super::Granted). Its `Tx` is a
    /// read-only snapshot, whose statements may take 10 s each.
    ///
    /// A query is neither stored nor replicated. It waits for no call, and no call waits for it. It may run twice. It is
    /// cancelled if its client aborts it, and after 25 s.
    ///
    /// Queries and calls share their names. A `call` of this name still runs the function, but is stored and waits in
    /// turn. So open pages keep working when you replace [`on_read`](Self::on_read) by this.
    #[doc(alias = "search", alias = "read")]
    pub fn query<A, F, T>(self, name: &'static str, query: F) -> Self
    where
        A: Arguments<S, QueryHandler>,
        F: Function<A, Output = Result<T>, Future: Send + 'static>,
        T: Serialize + 'static,
    {
        self.add(name, HandlerKind::Query, Unbound::new(query, T::into_outcome))
    }

    /// Lets pages follow the [map](crate::Topic::map) of each topic as its shared state. Each client that the guard
    /// admits may read all entries. A channel with a map has no `load`, `history` or `last_value`.
    #[doc(alias = "key_value")]
    pub fn map(mut self) -> Self {
        self.settings.has_map = true;
        self
    }

    /// Gives each topic a shared state, which pages load and then follow. Your database numbers the changes of a topic
    /// 1, 2, 3, and handlers return them as [`Changed`](super::Changed).
    ///
    /// The function may take what a guard takes, and [`Granted`](super::Granted) and [`Rows`](crate::Rows). It also
    /// runs every 10 s while a topic has subscribers, to find changes that nobody has published:
    /// [`version`](Self::version) makes that cheaper.
    ///
    /// A function that takes the user, the claims or `Granted` is a second guard for subscribers, unless its state is
    /// [the same for all](Versioned::same_for_all). A client that it refuses hears nothing, and loses its subscription.
    ///
    /// A state of 16 KiB or more travels compressed. Keep secrets out of one with text that other users can write: its size
    /// can reveal them, as in the BREACH attack.
    #[doc(alias = "state")]
    pub fn load<A, F>(self, load: F) -> Self
    where
        A: Arguments<S, Load>,
        F: Function<A, Output = Result<Versioned>, Future: Send + 'static>,
    {
        Self { load: Some(Unbound::new(load, Ok)), ..self }
    }

    /// Adds a cheap way to get only the version of the [state](Self::load). The node calls it at this interval while a
    /// topic has subscribers, and for clients that return and may have missed something.
    pub fn version<A, F>(self, every: Duration, version: F) -> Self
    where
        A: Arguments<S, Load>,
        F: Function<A, Output = Result<u64>, Future: Send + 'static>,
    {
        Self { version: Some((every, Unbound::new(version, Ok))), ..self }
    }

    /// Keeps events for later subscribers, and for clients that were away for longer than their session lasts. By
    /// default, an event is dropped soon after all subscribers have it.
    pub fn history(mut self, history: History) -> Self {
        self.settings.history = Some(history);
        self
    }

    /// Keeps the latest event of each topic, whatever its name and age, and gives it to each new subscriber. So a topic
    /// can stand for a value, such as a price. A channel has this or a [`history`](Self::history), not both.
    ///
    /// The JavaScript and Rust clients skip a value that arrives after a newer one.
    pub fn last_value(mut self) -> Self {
        self.settings.has_last_value = true;
        self
    }

    /// Lets subscribers see who else is in the topic, with the attributes of [`Allow::show`] and
    /// [`Caller::show`](super::Caller::show). Off by default, because people may not want to be seen.
    ///
    /// A gRPC client asks for it with the header `X-Exosphere-Presence: 1` in its `SUBSCRIBE`, and gets messages with that
    /// header. An `EventSource` adds `?X-Atmosphere-Transport=sse&X-Exosphere-Presence=1` to its URL, and gets events of
    /// the type `presence`. To watch some users, both send names in place of `1`, such as `["ana","bob"]`.
    pub fn presence(mut self) -> Self {
        self.settings.presence.get_or_insert(LISTED);
        self
    }

    /// Turns [`presence`](Self::presence) on, and lists up to this many people, at most 10,000. If more are there, or
    /// their list has over 1 MiB, subscribers get only the count. Defaults to 100.
    ///
    /// Each change sends the whole list to each subscriber that watches it. So a long list is sent less often: one of
    /// 1,000 people about every 2 s.
    pub fn presence_limit(mut self, people: usize) -> Self {
        self.settings.presence = Some(people);
        self
    }

    /// Refuses a call whose name and data have more than this many bytes as JSON, with the code `too_large`. No handler
    /// gets it. The default and the maximum is what nodes exchange, [1 MiB](crate::PublishError::TooLarge).
    #[doc(alias = "max_payload", alias = "max_size", alias = "body_limit")]
    pub fn max_message_bytes(mut self, bytes: usize) -> Self {
        self.settings.max_message_bytes = Some(bytes);
        self
    }

    /// Limits how often a client may call each topic, with a [`Rate`](crate::Rate), or sets all its [`Rates`]. Further
    /// calls wait, and a POST gets 429. Ephemeral calls are counted apart, and further ones are dropped. Defaults to
    /// [`Rates::default`].
    #[doc(alias = "throttle", alias = "rate_limit")]
    pub fn rate(mut self, rates: impl Into<Rates>) -> Self {
        self.settings.rates = Some(rates.into());
        self
    }

    fn add(mut self, name: &'static str, kind: HandlerKind, handler: Unbound<S, Outcome>) -> Self {
        self.handlers.push((HandlerInfo { name, kind }, handler));
        self
    }

    /// Gives this channel its pattern, and binds each of its functions to the application's state.
    pub(super) fn bind(self, pattern: &str, state: &S) -> BoundChannel {
        let handlers = self.handlers.into_iter().map(|(info, handler)| (info, handler.bind(state)));
        BoundChannel {
            pattern: pattern.to_owned(),
            guard: self.guard.bind(state),
            handlers: handlers.collect(),
            load: self.load.map(|load| load.bind(state)),
            version: self.version.map(|(every, version)| (every, version.bind(state))),
            streams: self.streams,
            settings: self.settings,
            #[cfg(feature = "typescript")]
            types: self.types,
        }
    }
}

impl BoundChannel {
    /// Returns the names of the queries, and those of the other handlers.
    pub(super) fn queries_and_calls(&self) -> (Vec<&'static str>, Vec<&'static str>) {
        let all = self.handlers.iter().map(|(info, _)| info);
        let (queries, calls): (Vec<_>, Vec<_>) =
            all.partition(|info| info.kind == HandlerKind::Query);
        let names = |infos: Vec<&HandlerInfo>| infos.iter().map(|info| info.name).collect();
        (names(queries), names(calls))
    }
}

impl<S> fmt::Debug for Channel<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let calls: Vec<_> = self.handlers.iter().map(|(info, _)| info.name).collect();
        f.debug_struct("Channel").field("calls", &calls).finish_non_exhaustive()
    }
}
