//! [`SharedState`]: a topic's state, which a task loads by HTTP requests and keeps up to date.
//!
//! To *follow* a state is to keep such a copy. Its [`Follower`] puts the changes in order, and decides when to load
//! again. Of a long list, the client has only a *window*: the newest rows.

mod follower;
mod lateness;
mod loading;
mod map_copy;
mod map_task;
mod named;
mod version_reuse;
mod window;

use std::{
    fmt,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::Fuse};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::sleep_until,
};
use tracing::warn;

pub use self::named::{Committed, Follow, LiveState};
use self::{
    follower::{Apply, Follower, Loaded, ReceivedChange, Request, Revision},
    loading::{load, with_jitter},
    map_copy::MapCopy,
    map_task::MapAnswers,
    window::Window,
};
use super::{
    channels::Holder,
    errors::SubscribeError,
    handle::Client,
    inbox::Event,
    machine::ClientMachine,
    shared::{InNewSession, Shared},
    subscribing::Channel,
};
use crate::{
    base::{OnDrop, clock},
    message::{AnswerError, Message, Refusal},
    proto::wire::rows::{Rows, WINDOW_ROWS},
};

/// How long a node may be silent about a change or a load.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// How long a client waits for a missing change, before jitter.
const MISSING_CHANGE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a client tries to load an older page while nothing of it comes. Changes wait meanwhile.
const PAGE_WITHIN: Duration = Duration::from_secs(25);

/// How many changes may wait for the task. A later load brings further ones.
const MAX_WAITING: usize = 4_096;

/// A topic's state `S`, which follows its changes `C`: see [`Client::follow`].
/// Dropping the last clone stops that.
pub struct SharedState<S, C> {
    inner: Arc<Inner<S, C>>,
    /// The revision of the state, or the reason why the state is no longer followed.
    status: watch::Receiver<Result<Revision, SubscribeError>>,
}

struct Inner<S, C> {
    channel: Channel,
    /// How often the client's user had changed when the state was loaded.
    user: u64,
    follower: Mutex<Follower<S, C>>,
    /// Returns a state without data, if the type has one.
    empty: fn() -> Option<S>,
    read: ChangeParser<C>,
    reports_error_codes: bool,
    wake_task: Notify,
    /// Why the last older page was not loaded.
    page_error: Mutex<Option<SubscribeError>>,
    /// Set if the state is a map.
    map: Option<MapAnswers>,
}

/// The functions that parse and apply the changes of a shared state.
struct Reducers<S, C> {
    read: ChangeParser<C>,
    apply: Apply<S, C>,
    /// True if the end of the channel is reported with its code.
    reports_error_codes: bool,
}

/// Reads a change, unless it is of an unknown kind.
type ChangeParser<C> = Box<dyn Fn(&Value) -> Option<C> + Send + Sync>;

impl<S, C: DeserializeOwned + 'static> Reducers<S, C> {
    fn raw(apply: Apply<S, C>) -> Self {
        Self {
            read: Box::new(|change| C::deserialize(change).ok()),
            apply,
            reports_error_codes: false,
        }
    }
}

impl Client {
    /// Loads the state of a topic that has a `Builder::state`, and follows it. `apply` gets each change in the order of
    /// the versions. If one is missing, the client loads the state again.
    ///
    /// The changes and gaps of the topic come from [`next`](Self::next) only if the client also
    /// [subscribes](Self::subscribe) to it. All other messages do, and hold the state up if nobody reads them. A client
    /// that wants none uses [`push_only`](super::ClientBuilder::push_only).
    ///
    /// # Errors
    ///
    /// [`SubscribeError`]: the channel or its state was refused, the state is no `S`, or it did not come in time.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives the state up.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: exosphere::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut list = client.follow("/list/7", |list: &mut Vec<String>, item: &String| list.push(item.clone())).await?;
    /// list.change("milk".to_owned()).await?;
    /// loop {
    ///     println!("{:?}", list.state());
    ///     list.changed().await?;
    /// }
    /// # }
    /// ```
    pub fn follow<S, C, F>(
        &self,
        topic: &str,
        apply: F,
    ) -> impl Future<Output = Result<SharedState<S, C>, SubscribeError>> + Send + use<S, C, F>
    where
        S: Clone + DeserializeOwned + Send + 'static,
        C: DeserializeOwned + Send + 'static,
        F: Fn(&mut S, &C) + Send + 'static,
    {
        let reducers = Reducers::raw(Box::new(move |state, change, _| apply(state, change)));
        follow(Arc::clone(&self.shared), topic.to_owned(), Window::whole(), reducers)
    }

    /// Follows the newest `rows` of a long list, as [`follow`](Self::follow) does a whole state. The window grows with
    /// new rows and with [`older`](SharedState::older), up to 5,000 rows. Beyond that, the oldest ones leave it.
    /// If deletions leave only half of `rows`, the client loads older ones.
    ///
    /// `cursor` returns the field that the server has named in `Versioned::list`. `apply` must keep the rows in that
    /// order. Its last argument is true for a change of this client that is not confirmed yet.
    ///
    /// # Errors
    ///
    /// As for [`follow`](Self::follow).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives the list up.
    pub fn follow_list<R, C, F>(
        &self,
        topic: &str,
        rows: usize,
        cursor: fn(&R) -> i64,
        apply: F,
    ) -> impl Future<Output = Result<SharedState<Vec<R>, C>, SubscribeError>> + Send + use<R, C, F>
    where
        R: Clone + DeserializeOwned + Send + 'static,
        C: DeserializeOwned + Send + 'static,
        F: Fn(&mut Vec<R>, &C, bool) + Send + 'static,
    {
        let window = Window::of_list(rows, cursor);
        follow(Arc::clone(&self.shared), topic.to_owned(), window, Reducers::raw(Box::new(apply)))
    }
}

/// Loads a state, and starts the task that keeps it up to date. The task reports each revision of the state, or why it
/// has ended, through `status`. It stops once nobody watches that.
#[expect(clippy::disallowed_methods, reason = "a client is no node: the task ends with its state")]
async fn follow<S, C>(
    shared: Arc<Shared>,
    topic: String,
    mut window: Window<S>,
    reducers: Reducers<S, C>,
) -> Result<SharedState<S, C>, SubscribeError>
where
    S: Clone + DeserializeOwned + Send + 'static,
    C: Send + 'static,
{
    let first = Request { known: None, rows: Rows::newest(window.first_rows) };
    let (mut subscription, (loaded, map)) =
        ChannelSubscription::with_first_load(&shared, &topic, first).await?;
    let Loaded { version, state: Some(state), start } = loaded else {
        return Err(SubscribeError::TimedOut);
    };
    window.start = start;
    let follower =
        Follower::new(version, state, window, reducers.apply, with_jitter(MISSING_CHANGE_TIMEOUT));
    let (status_sender, status) = watch::channel(Ok(follower.revision()));
    let inner = Arc::new(Inner {
        channel: subscription.channel.clone(),
        user: subscription.user,
        empty: empty::<S>,
        read: reducers.read,
        reports_error_codes: reducers.reports_error_codes,
        follower: Mutex::new(follower),
        wake_task: Notify::new(),
        page_error: Mutex::default(),
        map: map.is_some().then(MapAnswers::default),
    });
    let state = SharedState { inner: Arc::clone(&inner), status };
    tokio::spawn(async move {
        let report = |status| {
            if *status_sender.borrow() != status {
                let _ = status_sender.send(status); // Nobody may be left.
            }
        };
        let report_revision = |revision| report(Ok(revision));
        let running = async {
            match map {
                Some(map) => inner.run_map(map, &mut subscription, report_revision).await,
                None => inner.run(&mut subscription, report_revision).await,
            }
        };
        tokio::select! {
            biased;
            () = status_sender.closed() => {}
            why = running => report(Err(why)),
        }
    });
    Ok(state)
}

impl<S: Clone, C: Serialize> SharedState<S, C> {
    /// Shows a change at once, sends it to the topic's handler, and returns the answer. While the client is offline,
    /// the change waits. Like a push, it is sent again until a node has stored it, also in a new session. The answer is
    /// `None` if the earlier session had it already.
    ///
    /// # Errors
    ///
    /// As for [`Client::ask`], with a limit of 30 s on one connection. The change is taken back, unless it was
    /// committed after all.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is as a timeout.
    pub async fn change(&self, change: C) -> Result<Option<Message>, AnswerError> {
        tokio::select! {
            biased;
            answer = self.send_change(change) => answer,
            () = connected_for(&self.inner.channel.shared, ANSWER_WITHIN) => Err(AnswerError::TimedOut { within: ANSWER_WITHIN }),
        }
    }

    /// Does the same as [`change`](Self::change), with the time limit of [`Client::ask`], which also runs offline.
    ///
    /// # Errors
    ///
    /// As for [`change`](Self::change).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is as a timeout.
    pub async fn change_within(
        &self,
        change: C,
        within: Duration,
    ) -> Result<Option<Message>, AnswerError> {
        let answer = self.inner.channel.shared.within(within, self.send_change(change)).await;
        answer.unwrap_or(Err(AnswerError::TimedOut { within }))
    }

    /// Shows a change locally, sends it to the handler, and records the version in the answer. Takes the change back if
    /// that fails or the future is dropped.
    async fn send_change(&self, change: C) -> Result<Option<Message>, AnswerError> {
        let Inner { channel, follower, wake_task, .. } = &*self.inner;
        let message = Message::json(&change)
            .map_err(|error| AnswerError::Refused { reason: error.to_string() })?;
        let question = channel.question(message).await;
        if self.inner.is_of_another_user() {
            return Err(AnswerError::SessionOver);
        }
        let (permit, envelope) = question?;
        let number = follower.lock().add_own_change(change);
        wake_task.notify_one();
        let record_version = |version| self.inner.record_answer(number, version);
        // Without a version, the change is taken back. This has no effect once a version is recorded.
        let _take_back = OnDrop::new(|| record_version(None));
        let answer = channel.shared.ask_raw(permit, envelope, InNewSession::NeverRunsAgain).await?;
        record_version(
            answer
                .as_ref()
                .and_then(|answer| answer.parse_json::<Value>().ok()?["version"].as_u64()),
        );
        Ok(answer)
    }
}

impl<S: Clone, C> SharedState<S, C> {
    /// Waits until the [state](Self::state) may differ from what it was when this last returned.
    ///
    /// # Errors
    ///
    /// The state is no longer followed: the user has lost the channel, or the client has ended or is another user now.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn changed(&mut self) -> Result<(), SubscribeError> {
        let changed = self.status.changed().await;
        self.status.borrow_and_update().clone()?;
        changed.or(Err(SubscribeError::Ended))
    }

    /// Returns the state with this client's changes that are not confirmed yet.
    ///
    /// # Errors
    ///
    /// As for [`changed`](Self::changed).
    pub fn current(&self) -> Result<S, SubscribeError> {
        self.status.borrow().clone()?;
        if self.inner.is_of_another_user() {
            return Err(SubscribeError::Ended);
        }
        Ok(self.inner.follower.lock().shown())
    }

    /// Returns the same as [`current`](Self::current), without an error.
    ///
    /// Once the user has lost the channel or given way to another, the state is empty: what `S` makes of `null`, `[]`,
    /// `{}`, `""` or `0`. A type that takes none of these keeps its last value, so prefer `current`.
    pub fn state(&self) -> S {
        self.cleared().unwrap_or_else(|| self.inner.follower.lock().shown())
    }

    /// Returns the latest version, and the state that the database had then. It is emptied as [`state`](Self::state)
    /// is.
    pub fn confirmed(&self) -> (u64, S) {
        if let Some(empty) = self.cleared() {
            return (0, empty);
        }
        let follower = self.inner.follower.lock();
        (follower.version, follower.confirmed.clone())
    }

    /// Returns an empty state if the user has lost access or has changed, and if `S` has an empty value.
    fn cleared(&self) -> Option<S> {
        let is_refused = matches!(
            *self.status.borrow(),
            Err(SubscribeError::Refused { .. } | SubscribeError::Denied(_))
        );
        if is_refused || self.inner.is_of_another_user() { (self.inner.empty)() } else { None }
    }
}

impl<R: Clone, C> SharedState<Vec<R>, C> {
    /// Adds up to `rows` older rows to the window of a [list](Client::follow_list), and waits until the state has them.
    ///
    /// # Errors
    ///
    /// The window is full, the page was refused or did not come in time, or the list is no longer followed.
    ///
    /// # Cancel safety
    ///
    /// The rows still come if the future is dropped.
    pub async fn older(&self, rows: usize) -> Result<(), SubscribeError> {
        let Inner { follower, wake_task, page_error, .. } = &*self.inner;
        let mut status = self.status.clone();
        *page_error.lock() = None;
        {
            let mut follower = follower.lock();
            let room = follower.window.room(&follower.confirmed);
            if room == 0 && follower.window.start.is_some() {
                let reason =
                    format!("the window has its {WINDOW_ROWS} rows, or is not from `follow_list`");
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

    /// Keeps only so many of the newest rows of a [list](Client::follow_list), and at least one.
    pub fn shrink(&self, rows: usize) {
        self.inner.follower.lock().shrink(rows);
        self.inner.wake_task.notify_one();
    }

    /// Returns whether a [list](Client::follow_list) may have rows before its window, and [`older`](Self::older) can
    /// load them. That is false once the window has its 5,000 rows, and once the list is no longer followed.
    pub fn has_older(&self) -> bool {
        let is_followed = self.status.borrow().is_ok();
        let follower = self.inner.follower.lock();
        is_followed && follower.window.room(&follower.confirmed) > 0
    }
}

impl<S, C> Clone for SharedState<S, C> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), status: self.status.clone() }
    }
}

impl<S, C> fmt::Debug for SharedState<S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedState").field(&self.inner.channel.name).finish()
    }
}

impl<S, C> Inner<S, C> {
    fn is_of_another_user(&self) -> bool {
        self.channel.shared.read(|machine| machine.current_user.changes()) != self.user
    }
}

impl<S: Clone, C> Inner<S, C> {
    /// Records the `version` in the answer to this client's change with this `number`.
    fn record_answer(&self, number: u64, version: Option<u64>) {
        match &self.map {
            Some(answers) => answers.add(number),
            None => self.follower.lock().handle_answer(number, version, clock::now()),
        }
        self.wake_task.notify_one();
    }
}

impl<S: Clone + DeserializeOwned, C> Inner<S, C> {
    /// Applies changes and runs loads, and passes each revision to `report`. Returns why the state has ended.
    async fn run(
        &self,
        subscription: &mut ChannelSubscription,
        report: impl Fn(Revision),
    ) -> SubscribeError {
        let mut loading = pin!(Fuse::terminated());
        let mut read_ahead = None;
        loop {
            let due = {
                let mut follower = self.follower.lock();
                follower.handle_timeout(clock::now());
                if let Some(request) = follower.poll_load(clock::now()) {
                    loading.set(self.fetch(request).fuse());
                }
                report(follower.revision());
                follower.poll_timeout().unwrap_or_else(clock::far_off)
            };
            let awaits_changes = self.follower.lock().awaits_changes();
            if awaits_changes != read_ahead.is_some() {
                read_ahead = awaits_changes.then(|| self.channel.shared.read_ahead());
            }
            let received = tokio::select! {
                biased;
                event = subscription.events.recv() => match event {
                    Some(Event::Message(got)) => read_change(&got.message, &self.read),
                    Some(Event::ChannelEnded { reason, .. }) => return self.why_ended(reason),
                    // The user was rechecked, and may see the same version differently.
                    Some(Event::Resumed { .. }) => ReceivedChange::Reset,
                    Some(_) => ReceivedChange::Gap,
                    None => return self.why_client_ended(),
                },
                loaded = &mut loading => match loaded {
                    Ok(received) => received,
                    Err(why) => return why,
                },
                () = self.wake_task.notified() => continue,
                () = sleep_until(due.into()) => continue,
            };
            self.follower.lock().handle_received(received, clock::now());
        }
    }

    fn why_ended(&self, reason: String) -> SubscribeError {
        let refusal = self.channel.hold.refusal().filter(|_| self.reports_error_codes);
        refusal.map_or(SubscribeError::Refused { reason }, SubscribeError::of_refusal)
    }

    fn why_client_ended(&self) -> SubscribeError {
        let dismissal = self.channel.shared.read(|machine| machine.dismissal.clone());
        let refusal = dismissal.filter(|_| self.reports_error_codes);
        refusal.map_or(SubscribeError::Ended, SubscribeError::of_refusal)
    }

    /// Loads the state or an older page. The error ends the state.
    async fn fetch(&self, request: Request) -> Result<ReceivedChange<S, C>, SubscribeError> {
        if !request.rows.is_page() {
            let on_failure = |error| self.handle_failed_reload(error);
            let loaded = load(&self.channel, request, Duration::MAX, on_failure).await;
            return loaded.map(|(loaded, _)| ReceivedChange::Loaded(loaded));
        }
        let page = load(&self.channel, request, PAGE_WITHIN, drop).await;
        *self.page_error.lock() = page.as_ref().err().cloned();
        Ok(page.map_or(ReceivedChange::NoPage, |(page, _)| ReceivedChange::Loaded(page)))
    }

    /// Offers the error to the application, and warns once until a load succeeds.
    fn handle_failed_reload(&self, error: Refusal) {
        if self.follower.lock().load_error().is_none() {
            warn!(
                topic = self.channel.name,
                reason = error.reason(),
                "cannot reload a shared state, retrying"
            );
        }
        self.follower.lock().handle_load_error(Some(error));
        self.wake_task.notify_one();
    }
}

/// Waits until the client has been connected for `time` without losing its connection.
async fn connected_for(shared: &Shared, time: Duration) {
    loop {
        let connection_losses =
            shared.until(|machine| machine.is_live().then_some(machine.connection_losses)).await;
        let lost =
            shared.until(|machine| (machine.connection_losses != connection_losses).then_some(()));
        if shared.within(time, lost).await.is_none() {
            return;
        }
    }
}

fn empty<S: DeserializeOwned>() -> Option<S> {
    ["null", "[]", "{}", "\"\"", "0"].into_iter().find_map(|json| serde_json::from_str(json).ok())
}

/// Parses a message as a change of a shared state, or as an order to reload it. A change carries its version and a
/// hash, which reveals a version that is used twice. If `read` does not know the change, only its version is kept,
/// which causes a reload.
fn read_change<S, C>(message: &Message, read: &ChangeParser<C>) -> ReceivedChange<S, C> {
    let json: Value = message.parse_json().unwrap_or_default();
    if json["reset"] == true {
        return ReceivedChange::Reset;
    }
    let hash = |change: &Value| BuildHasherDefault::<DefaultHasher>::new().hash_one(change);
    let change = json.get("change").and_then(|change| Some((read(change)?, hash(change))));
    ReceivedChange::Change(json["version"].as_u64().unwrap_or(0), change)
}

/// A state's hold on its channel, and the events of that channel.
struct ChannelSubscription {
    channel: Channel,
    events: mpsc::Receiver<Event>,
    /// How often the client's user had changed at the beginning.
    user: u64,
}

impl ChannelSubscription {
    /// Opens the channel and loads its state, both for the same user.
    async fn with_first_load<S: DeserializeOwned>(
        shared: &Arc<Shared>,
        topic: &str,
        request: Request,
    ) -> Result<(Self, (Loaded<S>, Option<MapCopy>)), SubscribeError> {
        loop {
            // During a renewal, nobody knows yet whose state this is.
            let is_in_time = shared.wait_for_channels(ClientMachine::is_live).await;
            if !is_in_time {
                return Err(SubscribeError::TimedOut);
            }
            let subscription = Self::open(shared, topic).await?;
            let loaded = load(&subscription.channel, request, 2 * ANSWER_WITHIN, drop).await;
            if shared.read(|machine| machine.current_user.changes()) == subscription.user {
                return Ok((subscription, loaded?));
            }
        }
    }

    /// Registers for the topic's changes, and then subscribes to its channel.
    async fn open(shared: &Arc<Shared>, topic: &str) -> Result<Self, SubscribeError> {
        let _on_failure = OnDrop::new(|| Self::remove_closed_followers(shared));
        let (sender, events) = mpsc::channel(MAX_WAITING);
        let user = shared.command(|machine| {
            machine.inbox.followers.push((topic.to_owned(), sender));
            machine.current_user.changes()
        });
        let channel = Channel::open(Arc::clone(shared), topic.to_owned(), Holder::State).await?;
        Ok(Self { channel, events, user })
    }

    fn remove_closed_followers(shared: &Shared) {
        shared.command(|machine| {
            machine.inbox.followers.retain(|(_, follower)| !follower.is_closed())
        });
    }
}

impl Drop for ChannelSubscription {
    fn drop(&mut self) {
        self.channel.unsubscribe();
        self.events.close();
        Self::remove_closed_followers(&self.channel.shared);
    }
}
