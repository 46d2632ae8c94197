//! [`LiveState`]: the application's handle of a shared state, whose changes have names.

use std::{
    collections::BTreeMap,
    fmt,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::timeout;

use super::{Inner, Reducers, SharedState, follow, window::Window};
use crate::{
    base::clock,
    client::{
        errors::{CallError, SubscribeError},
        handle::Client,
        shared::{InNewSession, Shared},
        subscribing::{Channel, Listener, Presence, ignored_answer},
    },
    message::{Message, Refusal, event::Event},
    proto::wire::rows::WINDOW_ROWS,
};

/// How long a committed change waits for the copy to show it. The copy may be unable to load.
const SHOWN_WITHIN: Duration = Duration::from_secs(5);

impl Client {
    /// Loads the shared state of a channel, and keeps a copy up to date. Add a [reducer](Follow::reduce) for each kind
    /// of change, and await the result. After a change without a reducer, the client loads the state again.
    ///
    /// A channel's map needs no reducers. Its state is any type that reads a JSON object, such as a `BTreeMap`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::{client::Client, live::Event};
    ///
    /// const ADDED: Event<String> = Event::new("added");
    ///
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut list = client.shared_state("/list/7").reduce(ADDED, Vec::push).await?;
    /// list.change::<()>("add", "milk").await?;
    /// loop {
    ///     println!("{:?}", list.current()?);
    ///     list.changed().await?;
    /// }
    /// # }
    /// ```
    pub fn shared_state<S>(&self, topic: &str) -> Follow<S> {
        Follow {
            shared: Arc::clone(&self.shared),
            topic: topic.to_owned(),
            window: Window::whole(),
            reducers: BTreeMap::new(),
        }
    }
}

/// A shared state that is loaded once this is awaited: see [`Client::shared_state`]. It fails with a
/// [`SubscribeError`]. Dropping its future gives the state up.
#[must_use = "nothing is loaded until this is awaited"]
pub struct Follow<S> {
    shared: Arc<Shared>,
    topic: String,
    window: Window<S>,
    reducers: BTreeMap<&'static str, Reducer<S>>,
}

struct Reducer<S> {
    /// Returns whether data has the type that `apply` takes.
    fits: fn(&Value) -> bool,
    apply: Box<ApplyJson<S>>,
}

type ApplyJson<S> = dyn Fn(&mut S, &Value) + Send;

impl<S> Follow<S> {
    /// Sets the function that applies the changes of one name. It gets them in the order of their versions.
    ///
    /// If a handler has this name too, the function also shows this client's own [change](LiveState::change) at once,
    /// provided that its data is a `T`.
    pub fn reduce<T: DeserializeOwned>(
        mut self,
        event: Event<T>,
        reduce: impl Fn(&mut S, T) + Send + 'static,
    ) -> Self {
        let apply = move |state: &mut S, data: &Value| {
            if let Ok(data) = T::deserialize(data) {
                reduce(state, data);
            }
        };
        let fits = |data: &Value| T::deserialize(data).is_ok();
        self.reducers.insert(event.name(), Reducer { fits, apply: Box::new(apply) });
        self
    }
}

impl<R: 'static> Follow<Vec<R>> {
    /// Follows only the newest `rows` of a long list. The window grows with new rows and with
    /// [`older`](LiveState::older), up to 5,000 rows. Beyond that, the oldest ones leave it. If deletions leave only half
    /// of `rows`, the client loads older ones.
    ///
    /// `cursor` returns the field that the server has named in `Versioned::list`. The reducers must keep the rows in
    /// that order.
    pub fn window(self, rows: usize, cursor: fn(&R) -> i64) -> Self {
        Self { window: Window::of_list(rows, cursor), ..self }
    }
}

impl<S: Clone + DeserializeOwned + Send + 'static> IntoFuture for Follow<S> {
    type Output = Result<LiveState<S>, SubscribeError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Loads the shared state, and starts following it. A change arrives as `[name, data]`, and is applied by the
    /// reducer of that name, if the data has the reducer's type.
    fn into_future(self) -> Self::IntoFuture {
        let Self { shared, topic, window, reducers } = self;
        shared.command(|machine| machine.inbox.start_routing_by_event_name());
        let checks: BTreeMap<_, _> =
            reducers.iter().map(|(name, reducer)| (*name, reducer.fits)).collect();
        let read_form = move |form: &Value| {
            let (name, fits) = checks.get_key_value(form[0].as_str()?)?;
            fits(&form[1]).then(|| NamedChange { name, data: form[1].clone() })
        };
        // A third element is the event that replaces this one.
        let read = move |change: &Value| read_form(&change[2]).or_else(|| read_form(change));
        let apply = move |state: &mut S, change: &NamedChange| {
            if let Some(reducer) = reducers.get(change.name) {
                (reducer.apply)(state, &change.data);
            }
        };
        let reducers = Reducers { read: Box::new(read), apply: Box::new(apply) };
        Box::pin(async {
            let copy = follow(shared, topic, window, reducers).await?;
            Ok(LiveState { channel: copy.inner.channel.clone(), copy })
        })
    }
}

impl<S> fmt::Debug for Follow<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Follow").field(&self.topic).finish()
    }
}

struct NamedChange {
    name: &'static str,
    data: Value,
}

/// The answer of a handler that has changed a shared state.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq)]
#[non_exhaustive]
pub struct Committed<A> {
    /// The version that the change has made. If the handler has changed nothing, it is the version of the copy.
    pub version: u64,
    /// What the handler has returned, or has passed to `Changed::answer`.
    pub data: A,
}

/// A copy of a channel's shared state: see [`Client::shared_state`]. Dropping the last clone ends it.
pub struct LiveState<S> {
    copy: SharedState<S, NamedChange>,
    /// The copy's channel, with the key of this clone.
    channel: Channel,
}

impl<S: Clone> LiveState<S> {
    /// Waits until the state or its [load error](Self::load_error) may differ from what it was when this last returned.
    ///
    /// # Errors
    ///
    /// The state has ended: the user has lost the channel, or the client has ended or is another user now.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn changed(&mut self) -> Result<(), SubscribeError> {
        let changed = self.copy.status.changed().await;
        self.copy.status.borrow_and_update().clone()?;
        changed.or(Err(SubscribeError::Ended))
    }

    /// Returns the state with this client's changes that are not confirmed yet.
    ///
    /// # Errors
    ///
    /// As for [`changed`](Self::changed).
    pub fn current(&self) -> Result<S, SubscribeError> {
        self.check_followed()?;
        Ok(self.copy.inner.current().shown())
    }

    /// Returns the value of one key of a map or a table, without this client's unconfirmed changes.
    ///
    /// Unlike [`current`](Self::current), it does not copy the whole state.
    ///
    /// # Errors
    ///
    /// As for [`changed`](Self::changed). Also if the state is no map or table, or if the value is no `V`.
    pub fn get<V: DeserializeOwned>(&self, key: &str) -> Result<Option<V>, SubscribeError> {
        self.check_followed()?;
        let refused = |reason| SubscribeError::Refused { reason };
        let value = self.copy.inner.follower.lock().map.as_ref().map(|map| map.entries().get(key));
        let value =
            value.ok_or_else(|| refused("the state is no map: use `current`".to_owned()))?;
        let value = value.map(|value| serde_json::from_str(value.get())).transpose();
        value.map_err(|error| refused(format!("the value of {key:?} has another type: {error}")))
    }

    /// Returns the same as [`current`](Self::current), without an error.
    ///
    /// Once the user has lost the channel or given way to another, the state is empty: what `S` makes of `null`, `[]`,
    /// `{}`, `""` or `0`. A type that takes none of these keeps its last value, so prefer `current`.
    pub fn state(&self) -> S {
        self.cleared().unwrap_or_else(|| self.copy.inner.current().shown())
    }

    /// Returns the latest version, and the state that the database had then. It is emptied as [`state`](Self::state)
    /// is. The version of a map or a table counts the changes of this copy.
    pub fn confirmed(&self) -> (u64, S) {
        if let Some(empty) = self.cleared() {
            return (0, empty);
        }
        let follower = self.copy.inner.current();
        (self.copy.inner.version_of(&follower), follower.confirmed.clone())
    }

    /// Returns why the client keeps failing to load the state again. Meanwhile the copy may be stale, and the client
    /// keeps trying. [`changed`](Self::changed) returns when the error appears, and when it clears.
    ///
    /// A value that is no part of an `S` is such an error too, with the code `invalid_data`, and its key in the reason.
    /// The state of a map or a table lacks that entry meanwhile, and goes on with the others.
    pub fn load_error(&self) -> Option<Refusal> {
        self.copy.inner.current().load_error().cloned()
    }

    /// Calls a handler that changes the state, and returns the new version and the answer. If `name` has a reducer, the
    /// state shows the change at once. This returns once the state has the committed version, or 5 s after the answer.
    /// While the client is offline, the change waits.
    ///
    /// An answer without a `version` means that the handler has changed nothing. The change is then taken back, and
    /// this succeeds.
    ///
    /// # Errors
    ///
    /// As for [`Channel::call`]. The change is taken back, unless it was committed after all.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future takes the change back, and withdraws it as it does a [call](Self::call).
    pub async fn change<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
    ) -> Result<Committed<A>, CallError> {
        let (committed, number) = self.commit(name, data, None).await?;
        Ok(self.wait_until_shown(committed, number, SHOWN_WITHIN).await)
    }

    /// Does the same as `change`, with the time limit of [`call_within`](Self::call_within).
    ///
    /// # Errors
    ///
    /// As for [`Channel::call_within`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is as a timeout.
    pub async fn change_within<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
        within: Duration,
    ) -> Result<Committed<A>, CallError> {
        let began = clock::now();
        let commit = |deadline| self.commit(name, data, deadline);
        let (committed, number) = self.channel.shared.call_within(within, commit).await?;
        let left = within.saturating_sub(clock::now() - began);
        Ok(self.wait_until_shown(committed, number, left.min(SHOWN_WITHIN)).await)
    }

    fn check_followed(&self) -> Result<(), SubscribeError> {
        self.copy.status.borrow().clone()?;
        if self.copy.inner.is_of_another_user() { Err(SubscribeError::Ended) } else { Ok(()) }
    }

    /// Returns an empty state if the user has lost access or has changed, and if `S` has an empty value.
    fn cleared(&self) -> Option<S> {
        let is_refused = matches!(
            *self.copy.status.borrow(),
            Err(SubscribeError::Refused { .. } | SubscribeError::Denied(_))
        );
        if is_refused || self.copy.inner.is_of_another_user() {
            (self.copy.inner.empty)()
        } else {
            None
        }
    }

    /// Sends a change, and returns the answer and the change's number.
    async fn commit<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
        deadline: Option<Instant>,
    ) -> Result<(Committed<A>, u64), CallError> {
        let inner = &*self.copy.inner;
        let call = self.channel.write_call(name, data)?;
        let shown = (inner.read)(&call.parse_json()?);
        let (permit, envelope) = self.channel.begin_call(call).await?;
        self.check_user()?;
        // Without a reducer, nothing shows. The answer's version still reveals a change that was never published.
        let shown = shown.unwrap_or(NamedChange { name: "", data: Value::Null });
        let number = inner.follower.lock().add_own_change(shown);
        inner.wake_task.notify_one();
        let record_version = |version| inner.record_answer(number, version);
        // Without a version, the change is taken back. This has no effect once a version is recorded.
        let _take_back = scopeguard::guard((), |()| record_version(None));
        let answer = self
            .channel
            .shared
            .ask(permit, envelope, InNewSession::NeverRunsAgain, deadline)
            .await?;
        let answer = answer.unwrap_or_else(|| Message::text("null"));
        let version =
            answer.parse_json::<Value>()?["version"].as_u64().filter(|_| inner.map.is_none());
        record_version(version);
        let data = match ignored_answer() {
            Some(data) => data,
            None if version.is_some() => answer.parse_json::<Committed<A>>()?.data,
            None => answer.parse_json()?,
        };
        let version = version.unwrap_or_else(|| inner.follower.lock().version);
        Ok((Committed { version, data }, number))
    }

    /// Waits until the confirmed state has this client's change with this `number`, or has ended. Returns its answer,
    /// with a map's version of that moment.
    async fn wait_until_shown<A>(
        &self,
        mut committed: Committed<A>,
        number: u64,
        within: Duration,
    ) -> Committed<A> {
        let mut status = self.copy.status.clone();
        let is_missing = || self.copy.inner.follower.lock().is_unconfirmed(number);
        let shown = async { while is_missing() && status.changed().await.is_ok() {} };
        let _ = timeout(within, shown).await; // The change is committed in any case.
        if self.copy.inner.map.is_some() {
            committed.version = self.copy.inner.follower.lock().replacements;
        }
        committed
    }
}

impl<S> LiveState<S> {
    /// Returns a clone whose calls and changes have this key: see [`Channel::with_key`].
    ///
    /// If the state already has the first try of a change, it also shows the repeat until that is answered.
    #[must_use = "only the returned state has the key"]
    pub fn with_key(&self, key: &str) -> Self {
        Self { copy: self.copy.clone(), channel: self.channel.with_key(key) }
    }

    /// Does the same as [`Channel::call`] in the channel of this state.
    ///
    /// # Errors
    ///
    /// As for that method.
    ///
    /// # Cancel safety
    ///
    /// As for that method.
    pub async fn call<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
    ) -> Result<A, CallError> {
        self.check_user()?;
        self.channel.call(name, data).await
    }

    /// Does the same as [`Channel::call_within`].
    ///
    /// # Errors
    ///
    /// As for that method.
    ///
    /// # Cancel safety
    ///
    /// As for that method.
    pub async fn call_within<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
        within: Duration,
    ) -> Result<A, CallError> {
        self.check_user()?;
        self.channel.call_within(name, data, within).await
    }

    /// Does the same as [`Channel::query`].
    ///
    /// # Errors
    ///
    /// As for that method.
    ///
    /// # Cancel safety
    ///
    /// As for that method.
    pub async fn query<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
    ) -> Result<A, CallError> {
        self.check_user()?;
        self.channel.query(name, data).await
    }

    /// Does the same as [`Channel::call_ephemeral`].
    ///
    /// # Errors
    ///
    /// As for that method.
    pub fn call_ephemeral(&self, name: &str, data: impl Serialize) -> Result<(), CallError> {
        self.check_user()?;
        self.channel.call_ephemeral(name, data)
    }

    /// Does the same as [`Channel::on`]. The listener ends with this state. It may hear a
    /// change before the state shows it, and it misses the changes that only a load has brought.
    pub fn on<T: DeserializeOwned>(&self, event: Event<T>) -> Listener<T> {
        self.channel.on(event)
    }

    /// Does the same as [`Channel::on_presence`].
    pub fn on_presence(&self) -> Listener<Presence> {
        self.channel.on_presence()
    }

    fn check_user(&self) -> Result<(), CallError> {
        if self.copy.inner.is_of_another_user() { Err(CallError::Ended) } else { Ok(()) }
    }
}

impl<R: Clone> LiveState<Vec<R>> {
    /// Adds up to `rows` older rows to the [window](Follow::window), and waits until the state has them.
    ///
    /// # Errors
    ///
    /// The window is full, the page was refused or did not come in time, or the state has ended.
    ///
    /// # Cancel safety
    ///
    /// The rows still come if the future is dropped.
    pub async fn older(&self, rows: usize) -> Result<(), SubscribeError> {
        let Inner { follower, wake_task, page_error, .. } = &*self.copy.inner;
        let mut status = self.copy.status.clone();
        *page_error.lock() = None;
        {
            let mut follower = follower.lock();
            let room = follower.window.room(&follower.confirmed);
            if room == 0 && follower.window.start.is_some() {
                let reason = format!(
                    "the window has its {WINDOW_ROWS} rows, or was not set with `Follow::window`"
                );
                return Err(SubscribeError::Refused { reason });
            }
            follower.older_rows_wanted = follower.older_rows_wanted.max(rows).min(room);
        }
        wake_task.notify_one();
        while follower.lock().older_rows_wanted > 0 {
            let changed = status.changed().await;
            status.borrow().clone()?;
            changed.or(Err(SubscribeError::Ended))?;
        }
        page_error.lock().clone().map_or(Ok(()), Err)
    }

    /// Keeps only so many of the newest rows of the window, and at least one.
    pub fn shrink(&self, rows: usize) {
        self.copy.inner.follower.lock().shrink(rows);
        self.copy.inner.wake_task.notify_one();
    }

    /// Returns whether [`older`](Self::older) may find more rows. That is false once the window has its 5,000 rows, and
    /// once the state has ended.
    pub fn has_older(&self) -> bool {
        let is_followed = self.copy.status.borrow().is_ok();
        let follower = self.copy.inner.follower.lock();
        is_followed && follower.window.room(&follower.confirmed) > 0
    }
}

impl<S> Clone for LiveState<S> {
    fn clone(&self) -> Self {
        Self { copy: self.copy.clone(), channel: self.channel.clone() }
    }
}

impl<S> fmt::Debug for LiveState<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LiveState").field(&self.channel.name).finish()
    }
}
