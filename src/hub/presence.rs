//! Tracks presence for the application and for clients. Changes are batched briefly and reported together.
//!
//! A topic's *board* has its latest presence frame, and its *viewers*: the clients that receive the updates. A client's
//! *view* holds the frames that it has yet to get. The view is in the client's slot.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::{Notify, oneshot};

use super::{AttachmentSlot, Hub, LockedState};
use crate::{
    base::clock,
    id::{Principal, TopicName},
    proto::{AttachmentKey, Audience, AudienceKey, Core, Person},
};

/// The default limit up to which present people are listed. Above it, they are only counted.
pub(crate) const LISTED: usize = 100;

/// How long changes are batched while everybody is listed.
const BATCH_FOR: Duration = Duration::from_millis(200);

/// How long changes are batched while people are only counted.
const COUNT_EVERY: Duration = Duration::from_secs(1);

/// What the clients of a route see of who is present.
#[derive(Debug)]
pub(crate) struct PresenceSharing {
    /// The names of the session attributes that they see.
    pub(crate) attributes: Vec<String>,
    /// Up to how many people they get a list.
    pub(crate) listed: usize,
}

/// A handle to an audience (the people present). The core updates the audience while the handle exists.
#[derive(Debug)]
pub(crate) struct Presence {
    hub: Arc<Hub>,
    key: AudienceKey,
    changed: Arc<Notify>,
}

impl Hub {
    /// Returns a handle to the audience of a topic, or of the whole cluster.
    pub(crate) fn presence(self: &Arc<Self>, topic: Option<&TopicName>) -> Presence {
        self.register_audience_use(|core, now| core.enter_audience(topic, now))
    }

    /// Watches some principals in a topic, or in the whole cluster.
    pub(crate) fn watch_people(
        self: &Arc<Self>,
        topic: Option<&TopicName>,
        people: BTreeSet<Principal>,
    ) -> OnlineFeed {
        let presence =
            self.register_audience_use(|core, now| core.watch_people(topic, people, now));
        OnlineFeed { presence, online: BTreeSet::new(), read_at: None }
    }

    /// Registers a use of an audience with `register`, and returns a handle that ends the use when dropped.
    ///
    /// An audience is the core's record of who is present. `register` returns its key.
    fn register_audience_use(
        self: &Arc<Self>,
        register: impl FnOnce(&mut Core, Instant) -> AudienceKey,
    ) -> Presence {
        let (key, changed) = self.change(|state, now| {
            let key = register(&mut state.core, now);
            (key, Arc::clone(state.audiences.entry(key).or_default()))
        });
        Presence { hub: Arc::clone(self), key, changed }
    }
}

impl Presence {
    /// Calls `read` with the audience. Returns the default if the node has failed.
    pub(crate) fn read<T: Default>(&self, read: impl FnOnce(&Audience) -> T) -> T {
        self.hub.locked(|state| state.core.audience(self.key).map(read)).unwrap_or_default()
    }

    /// Calls `read` until it returns a value, again after each change of the audience. The first call waits
    /// until `batch_for` after `read_at`, which batches changes. Returns `None` once the node has ended.
    async fn until<T>(
        &self,
        batch_for: Duration,
        read_at: &mut Option<Instant>,
        mut read: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let tasks = self.hub.tasks();
        if let Some(last) = *read_at {
            tokio::time::sleep_until((last + batch_for).into()).await;
        }
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            *read_at = Some(clock::now());
            if let Some(found) = read() {
                return Some(found);
            }
            tokio::select! {
                biased;
                () = tasks.cancelled() => return None,
                () = changed => tokio::time::sleep(batch_for).await,
            }
        }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let _ = self.hub.try_change(|state, now| {
            if state.core.leave_audience(self.key, now) {
                state.audiences.remove(&self.key);
            }
        });
    }
}

/// A change of who is present: several people may have come and gone.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct PresenceChange {
    /// How many people are present now.
    pub count: usize,
    /// Who is present now, or `None` if they are too many to be listed.
    pub people: Option<Vec<Person>>,
    /// The people who joined since the last change that listed `people`.
    pub joined: Vec<Person>,
    /// The people who left since the last change that listed `people`.
    pub left: Vec<Person>,
    /// The people who are still present and whose attributes have changed.
    pub updated: Vec<Person>,
}

/// Reports each change of an audience.
#[derive(Debug)]
pub(crate) struct PresenceFeed {
    presence: Arc<Presence>,
    /// The most people that are listed.
    limit: usize,
    /// The last reported count.
    count: Option<usize>,
    /// The last reported list.
    people: Vec<Person>,
    read_at: Option<Instant>,
}

impl PresenceFeed {
    pub(crate) fn new(presence: Arc<Presence>, limit: usize) -> Self {
        Self { presence, limit, count: None, people: Vec::new(), read_at: None }
    }

    /// Waits for the next change. The first call returns the current state. Returns `None` once the node has
    /// ended.
    ///
    /// If more people are present than `limit`, the change has only their count, and is reported less often.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub(crate) async fn next(&mut self) -> Option<PresenceChange> {
        let Self { presence, limit, count, people, read_at } = self;
        let is_large = count.is_some_and(|count| count > *limit);
        let batch_for = if is_large { COUNT_EVERY } else { BATCH_FOR };
        let change = presence.until(batch_for, read_at, || {
            let (now, listed) = presence.read(|audience| {
                let is_listed = audience.len() <= *limit;
                (audience.len(), is_listed.then(|| audience.people().collect::<Vec<_>>()))
            });
            let mut change = PresenceChange { count: now, ..PresenceChange::default() };
            if let Some(listed) = &listed {
                change.joined = missing_from(people, listed);
                change.left = missing_from(listed, people);
                change.updated = changed(people, listed);
            }
            let lists = [&change.joined, &change.left, &change.updated];
            let has_changed = *count != Some(now) || lists.iter().any(|list| !list.is_empty());
            has_changed.then_some(PresenceChange { people: listed, ..change })
        });
        let change = change.await?;
        *count = Some(change.count);
        if let Some(listed) = &change.people {
            people.clone_from(listed);
        }
        Some(change)
    }
}

/// Returns the people in `all` who are missing from `some`.
fn missing_from(some: &[Person], all: &[Person]) -> Vec<Person> {
    let some: BTreeSet<_> = some.iter().map(Person::identity).collect();
    all.iter().filter(|person| !some.contains(&person.identity())).cloned().collect()
}

/// Returns the people in `now` whose attributes differ from those in `before`.
fn changed(before: &[Person], now: &[Person]) -> Vec<Person> {
    let before: BTreeMap<_, _> =
        before.iter().map(|person| (person.identity(), &person.attributes)).collect();
    let is_changed = |person: &&Person| {
        before.get(&person.identity()).is_some_and(|before| **before != person.attributes)
    };
    now.iter().filter(is_changed).cloned().collect()
}

/// A change of which watched people are online.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct OnlineChange {
    /// Who has come online.
    pub came: Vec<Principal>,
    /// Who has gone offline.
    pub went: Vec<Principal>,
}

/// Reports when watched people come and go.
#[derive(Debug)]
pub(crate) struct OnlineFeed {
    presence: Presence,
    /// Who was online when it was last reported.
    online: BTreeSet<Principal>,
    read_at: Option<Instant>,
}

impl OnlineFeed {
    /// Waits for the next change. The first one has everybody who is online now, perhaps nobody. Returns
    /// `None` once the node has ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub(crate) async fn next(&mut self) -> Option<OnlineChange> {
        let Self { presence, online, read_at } = self;
        let mut is_first = read_at.is_none();
        let change = presence.until(BATCH_FOR, read_at, || {
            let watched = presence.hub.locked(|state| state.core.take_watched(presence.key));
            let mut change = OnlineChange::default();
            for (principal, is_online) in watched {
                if is_online && online.insert(principal.clone()) {
                    change.came.push(principal);
                } else if !is_online && online.remove(&principal) {
                    change.went.push(principal);
                }
            }
            let has_changed = std::mem::take(&mut is_first) || change != OnlineChange::default();
            has_changed.then_some(change)
        });
        change.await
    }

    /// Waits until watched people may have come or gone, or have other attributes. Returns those who are
    /// present now, without their sessions. The first call does not wait. Returns `None` once the node has ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub(crate) async fn next_people(&mut self) -> Option<Vec<Person>> {
        let Self { presence, read_at, .. } = self;
        let is_first = read_at.is_none();
        let people = presence.until(BATCH_FOR, read_at, || {
            presence.hub.locked(|LockedState { core, .. }| {
                let is_changed = !core.take_watched(presence.key).is_empty() || is_first;
                is_changed.then(|| core.watched(presence.key))
            })
        });
        people.await
    }
}

/// The latest presence frame of one topic, and the clients that receive its updates.
#[derive(Debug, Default)]
pub(super) struct PresenceBoard {
    latest_frame: Option<Arc<str>>,
    viewers: BTreeSet<AttachmentKey>,
}

/// The presence updates for one client.
#[derive(Debug, Default)]
pub(super) struct PresenceView {
    topic: Option<TopicName>,
    /// The frame that the client is to receive next.
    pending_frame: Option<Arc<str>>,
    /// The same for each channel whose presence the client sees.
    channels: BTreeMap<TopicName, Option<Arc<str>>>,
    /// The same for the nodes of the cluster.
    pub(super) cluster: Option<Arc<str>>,
    /// Dropped when the client disconnects, which stops a task that serves only this client.
    disconnect_guard: Option<oneshot::Sender<()>>,
}

impl PresenceView {
    /// Takes the next frame that the client may see. `may_see` gets its channel, or `None` for the client's path.
    pub(super) fn take_next_frame(
        &mut self,
        mut may_see: impl FnMut(Option<&TopicName>) -> bool,
    ) -> Option<Arc<str>> {
        let news = self.cluster.take().or_else(|| self.pending_frame.take_if(|_| may_see(None)));
        let mut channels = self.channels.iter_mut();
        news.or_else(|| channels.find_map(|(topic, frame)| frame.take_if(|_| may_see(Some(topic)))))
    }

    pub(super) fn has_news(&self) -> bool {
        self.pending_frame.is_some() || self.channels.values().any(Option::is_some)
    }
}

impl Hub {
    /// Subscribes a client to a topic's presence updates. Returns true for the first such client. The caller
    /// must then start a task that calls [`try_broadcast_presence`](Self::try_broadcast_presence).
    ///
    /// The client first gets the latest update, if there is one. `is_channel` is true if the topic is one of the
    /// client's channels, of which it can watch several.
    pub(crate) fn subscribe_presence(
        &self,
        key: AttachmentKey,
        topic: &TopicName,
        is_channel: bool,
    ) -> bool {
        let (is_first, waker) = self.locked(|state| {
            let Some(slot) = state.slots.get_mut(&key) else { return (false, None) };
            let is_first = !state.presence_boards.contains_key(topic);
            let board = state.presence_boards.entry(topic.clone()).or_default();
            board.viewers.insert(key);
            let news = board.latest_frame.clone();
            let view = slot.view.get_or_insert_default();
            if is_channel {
                view.channels.insert(topic.clone(), news);
            } else {
                (view.topic, view.pending_frame) = (Some(topic.clone()), news);
            }
            (is_first, slot.interrupt())
        });
        if let Some(waker) = waker {
            waker.wake();
        }
        is_first
    }

    /// Queues a presence frame for one client, replacing any frame that is still unsent.
    pub(crate) fn queue_presence_frame(&self, key: AttachmentKey, text: Arc<str>) {
        self.change_slot(key, |slot| slot.view.get_or_insert_default().pending_frame = Some(text));
    }

    /// Returns a receiver that is closed once the client is gone.
    pub(crate) fn until_gone(&self, key: AttachmentKey) -> oneshot::Receiver<()> {
        let (gone, until) = oneshot::channel();
        self.locked(|state| {
            if let Some(slot) = state.slots.get_mut(&key) {
                slot.view.get_or_insert_default().disconnect_guard = Some(gone);
            }
        });
        until
    }

    /// Queues the new presence frame, if there is one, for all subscribed clients of a topic. Returns false
    /// if none is left. The calling task must then end.
    pub(crate) fn try_broadcast_presence(&self, topic: &TopicName, text: Option<Arc<str>>) -> bool {
        let wakers = self.locked(|LockedState { presence_boards, slots, core, .. }| {
            let board = presence_boards.get_mut(topic)?;
            // A client that has left a channel no longer receives its presence.
            let members = core.replica().topics().by_name(topic).map(|topic| &topic.members);
            let is_member = |session| {
                members
                    .and_then(|all| all.get(&session))
                    .is_some_and(|member| member.until.is_none())
            };
            board.viewers.retain(|key| {
                let Some(AttachmentSlot { view: Some(view), session, .. }) = slots.get_mut(key)
                else {
                    return false;
                };
                let has_left = view.channels.contains_key(topic) && !is_member(*session);
                if has_left {
                    view.channels.remove(topic);
                }
                !has_left
            });
            if board.viewers.is_empty() {
                presence_boards.remove(topic);
                return None;
            }
            let mut wakers = Vec::new();
            if let Some(text) = text {
                for key in &board.viewers {
                    if let Some(slot) = slots.get_mut(key)
                        && let Some(view) = &mut slot.view
                    {
                        *view.channels.get_mut(topic).unwrap_or(&mut view.pending_frame) =
                            Some(Arc::clone(&text));
                        wakers.extend(slot.interrupt());
                    }
                }
                board.latest_frame = Some(text);
            }
            Some(wakers)
        });
        let has_viewers = wakers.is_some();
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
        has_viewers
    }
}

impl LockedState {
    /// Unsubscribes a disconnected client from presence updates.
    pub(super) fn end_presence_view(&mut self, key: AttachmentKey, slot: &AttachmentSlot) {
        let Some(view) = &slot.view else { return };
        for topic in view.topic.iter().chain(view.channels.keys()) {
            if let Some(board) = self.presence_boards.get_mut(topic) {
                board.viewers.remove(&key);
            }
        }
    }
}
