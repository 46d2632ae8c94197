//! Shared states whose changes have names, as those of an `App` do.

use std::{
    collections::BTreeMap,
    fmt,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::Value;
use tokio::time::timeout;

use super::{Reducers, SharedState, follow, window::Window};
use crate::{
    base::{OnDrop, clock},
    client::{
        errors::{CallError, SubscribeError},
        handle::Client,
        shared::{InNewSession, Shared},
        subscribing::{Listener, Presence, ignored_answer},
    },
    message::{JsonError, Message, Refusal, event::Event},
};

/// How long a committed change waits for the copy to show it. The copy may be unable to load.
const SHOWN_WITHIN: Duration = Duration::from_secs(5);

impl Client {
    /// Loads the shared state of a channel, and keeps a copy up to date. Add a [reducer](Follow::reduce) for each kind
    /// of change, and await the result. After a change without a reducer, the client loads the state again.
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
    /// [`older`](LiveState::older), up to 5,000 rows.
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
        let read = move |change: &Value| {
            let (name, fits) = checks.get_key_value(change[0].as_str()?)?;
            fits(&change[1]).then(|| NamedChange { name, data: change[1].clone() })
        };
        let apply = move |state: &mut S, change: &NamedChange, _| {
            if let Some(reducer) = reducers.get(change.name) {
                (reducer.apply)(state, &change.data);
            }
        };
        let reducers =
            Reducers { read: Box::new(read), apply: Box::new(apply), reports_error_codes: true };
        Box::pin(async { follow(shared, topic, window, reducers).await.map(LiveState) })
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
    /// The version that the change has made.
    pub version: u64,
    /// What the handler has passed to `Changed::answer`.
    pub data: A,
}

/// A copy of a channel's shared state: see [`Client::shared_state`]. Dropping the last clone ends it.
pub struct LiveState<S>(SharedState<S, NamedChange>);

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
        self.0.changed().await
    }

    /// Returns the state with this client's changes that are not confirmed yet.
    ///
    /// # Errors
    ///
    /// As for [`changed`](Self::changed).
    pub fn current(&self) -> Result<S, SubscribeError> {
        self.0.current()
    }

    /// Returns the same without an error. Once the user has lost access, it is [empty](SharedState::state).
    pub fn state(&self) -> S {
        self.0.state()
    }

    /// Returns the latest version, and the state that the database had then.
    pub fn confirmed(&self) -> (u64, S) {
        self.0.confirmed()
    }

    /// Returns why the client keeps failing to load the state again. Meanwhile the copy may be stale, and the client
    /// keeps trying. [`changed`](Self::changed) returns when the error appears, and when it clears.
    pub fn load_error(&self) -> Option<Refusal> {
        self.0.inner.follower.lock().load_error().cloned()
    }

    /// Calls a handler that returns `Changed`, and returns the new version and the answer. If `name` has a reducer, the
    /// state shows the change at once. This returns once the state has the committed version, or 5 s after the answer.
    /// While the client is offline, the change waits.
    ///
    /// # Errors
    ///
    /// As for [`Channel::call`](crate::client::Channel::call). The change is taken back, unless it was committed after
    /// all.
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
        self.wait_until_shown(number, SHOWN_WITHIN).await;
        Ok(committed)
    }

    /// Does the same as `change`, with the time limit of [`call_within`](Self::call_within).
    ///
    /// # Errors
    ///
    /// As for [`Channel::call_within`](crate::client::Channel::call_within).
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
        let (committed, number) = self.0.inner.channel.shared.call_within(within, commit).await?;
        let left = within.saturating_sub(clock::now() - began);
        self.wait_until_shown(number, left.min(SHOWN_WITHIN)).await;
        Ok(committed)
    }

    /// Sends a change, and returns the answer and the change's number.
    async fn commit<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
        deadline: Option<Instant>,
    ) -> Result<(Committed<A>, u64), CallError> {
        let inner = &*self.0.inner;
        let call = Message::json(&(name, data))?;
        let shown = (inner.read)(&call.parse_json()?);
        let (permit, envelope) = inner.channel.begin_call(call).await?;
        self.check_user()?;
        // Without a reducer, nothing shows. The answer's version still reveals a change that was never published.
        let shown = shown.unwrap_or(NamedChange { name: "", data: Value::Null });
        let number = inner.follower.lock().add_own_change(shown);
        inner.wake_task.notify_one();
        let record_version = |version| {
            inner.follower.lock().handle_answer(number, version, clock::now());
            inner.wake_task.notify_one();
        };
        // Without a version, the change is taken back. This has no effect once a version is recorded.
        let _take_back = OnDrop::new(|| record_version(None));
        let answer = inner
            .channel
            .shared
            .ask(permit, envelope, InNewSession::NeverRunsAgain, deadline)
            .await?;
        let reason = "the handler has not returned `Changed`".to_owned();
        let answer = answer.ok_or(JsonError::Read { reason })?;
        record_version(answer.parse_json::<Value>()?["version"].as_u64());
        let committed = match ignored_answer() {
            Some(data) => {
                Committed { version: answer.parse_json::<Committed<IgnoredAny>>()?.version, data }
            }
            None => answer.parse_json()?,
        };
        Ok((committed, number))
    }

    /// Waits until the confirmed state has this client's change with this `number`, or has ended.
    async fn wait_until_shown(&self, number: u64, within: Duration) {
        let mut status = self.0.status.clone();
        let is_missing = || self.0.inner.follower.lock().is_unconfirmed(number);
        let shown = async { while is_missing() && status.changed().await.is_ok() {} };
        let _ = timeout(within, shown).await; // The change is committed in any case.
    }
}

impl<S> LiveState<S> {
    /// Does the same as [`Channel::call`](crate::client::Channel::call) in the channel of this state.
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
        self.0.inner.channel.call(name, data).await
    }

    /// Does the same as [`Channel::call_within`](crate::client::Channel::call_within).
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
        self.0.inner.channel.call_within(name, data, within).await
    }

    /// Does the same as [`Channel::call_fleeting`](crate::client::Channel::call_fleeting).
    ///
    /// # Errors
    ///
    /// As for that method.
    pub fn call_fleeting(&self, name: &str, data: impl Serialize) -> Result<(), CallError> {
        self.check_user()?;
        self.0.inner.channel.call_fleeting(name, data)
    }

    /// Does the same as [`Channel::on`](crate::client::Channel::on). The listener ends with this state. It may hear a
    /// change before the state shows it, and it misses the changes that only a load has brought.
    pub fn on<T: DeserializeOwned>(&self, event: Event<T>) -> Listener<T> {
        self.0.inner.channel.on(event)
    }

    /// Does the same as [`Channel::on_presence`](crate::client::Channel::on_presence).
    pub fn on_presence(&self) -> Listener<Presence> {
        self.0.inner.channel.on_presence()
    }

    fn check_user(&self) -> Result<(), CallError> {
        if self.0.inner.is_of_another_user() { Err(CallError::Ended) } else { Ok(()) }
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
        self.0.older(rows).await
    }

    /// Keeps only so many of the newest rows of the window, and at least one.
    pub fn shrink(&self, rows: usize) {
        self.0.shrink(rows);
    }

    /// Returns whether [`older`](Self::older) may find more rows.
    pub fn has_older(&self) -> bool {
        self.0.has_older()
    }
}

impl<S> Clone for LiveState<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S> fmt::Debug for LiveState<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LiveState").field(&self.0.inner.channel.name).finish()
    }
}
