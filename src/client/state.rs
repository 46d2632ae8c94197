//! [`SharedState`]: a topic's state, which a task loads by HTTP requests and keeps up to date.
//!
//! To *follow* a state is to keep such a copy. Its [`Follower`] puts the changes in order, and decides when to load
//! again. Of a long list, the client has only a *window*: the newest rows.

mod follower;
mod lateness;
mod loading;
mod map_copy;
mod map_state;
mod map_task;
mod named;
mod version_reuse;
mod window;

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::Fuse};
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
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
    map_state::MapState,
    map_task::MapAnswers,
    window::Window,
};
use super::{
    channels::Holder, errors::SubscribeError, inbox::Event, machine::ClientMachine, shared::Shared,
    subscribing::Channel,
};
use crate::{
    base::clock,
    message::{Message, Refusal},
    proto::wire::rows::Rows,
};

/// How long a node may be silent about a load.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// How long a client waits for a missing change, before jitter.
const MISSING_CHANGE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a client tries to load an older page while nothing of it comes. Changes wait meanwhile.
const PAGE_WITHIN: Duration = Duration::from_secs(25);

/// How many changes may wait for the task. A later load brings further ones.
const MAX_WAITING: usize = 4_096;

/// A topic's state `S`, which follows its changes `C`. Dropping the last clone stops that.
struct SharedState<S, C> {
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
}

/// Reads a change, unless it is of an unknown kind.
type ChangeParser<C> = Box<dyn Fn(&Value) -> Option<C> + Send + Sync>;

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
    let (mut subscription, (loaded, mut map)) =
        ChannelSubscription::with_first_load(&shared, &topic, first).await?;
    let Loaded { version, state: Some(state), start } = loaded else {
        return Err(SubscribeError::TimedOut);
    };
    window.start = start;
    let mut follower =
        Follower::new(version, state, window, reducers.apply, with_jitter(MISSING_CHANGE_TIMEOUT));
    follower.map =
        map.as_mut().map(|map| MapState::new(&topic, map.entries(), map.unreadable.take()));
    let (status_sender, status) = watch::channel(Ok(follower.revision()));
    let inner = Arc::new(Inner {
        channel: subscription.channel.clone(),
        user: subscription.user,
        empty: empty::<S>,
        read: reducers.read,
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

impl<S, C> Clone for SharedState<S, C> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), status: self.status.clone() }
    }
}

impl<S, C> Inner<S, C> {
    /// Returns the version that the application sees. A map has none of its own, so this counts its states.
    const fn version_of(&self, follower: &Follower<S, C>) -> u64 {
        if self.map.is_some() { follower.replacements } else { follower.version }
    }

    fn is_of_another_user(&self) -> bool {
        self.channel.shared.read(|machine| machine.current_user.changes()) != self.user
    }
}

impl<S: Clone, C> Inner<S, C> {
    /// Returns the follower, with a state that the application may read.
    fn current(&self) -> MutexGuard<'_, Follower<S, C>> {
        let mut follower = self.follower.lock();
        follower.update_map();
        follower
    }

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
        let refusal = self.channel.hold.refusal();
        refusal.map_or(SubscribeError::Refused { reason }, SubscribeError::of_refusal)
    }

    fn why_client_ended(&self) -> SubscribeError {
        let dismissal = self.channel.shared.read(|machine| machine.dismissal.clone());
        dismissal.map_or(SubscribeError::Ended, SubscribeError::of_refusal)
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
        let _on_failure = scopeguard::guard((), |()| Self::remove_closed_followers(shared));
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
