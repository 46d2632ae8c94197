//! [`Follower`]: applies the changes of a state in the order of their versions, and decides when to load it again.
//! The script's `copy.js` has the same rules.
//!
//! A change or a load may contain one of the client's own changes, which is shown already. Only the handler's answer
//! says so. So whatever arrives waits briefly for the answers to the changes that were made before.
//!
//! The `confirmed` state is the copy without the client's own unconfirmed changes. It is *stale* if it may lack a
//! change. After a *reset*, no change fits it until it is loaded again. A *page* adds older rows to the window of a
//! list.

use std::{
    collections::{BTreeMap, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use super::{
    lateness::Lateness, map_copy::Entries, map_state::MapState,
    version_reuse::VersionReuseDetector, window::Window,
};
use crate::{
    message::Refusal,
    proto::wire::rows::{Rows, WINDOW_ROWS},
};

/// How long a change waits for answers. A load waits as long as they may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// How many changes wait for a missing one. Beyond that, a load brings them.
const MAX_AHEAD: usize = 10_000;

/// Applies a change.
pub(super) type Apply<S, C> = Box<dyn Fn(&mut S, &C) + Send>;

pub(super) struct Follower<S, C> {
    pub(super) version: u64,
    /// Of a map, this may be outdated until [`update_map`](Self::update_map).
    pub(super) confirmed: S,
    /// Set if the state is a map.
    pub(super) map: Option<MapState<S>>,
    pub(super) window: Window<S>,
    /// How many older rows are wanted.
    pub(super) older_rows_wanted: usize,
    /// To how many rows the window fills again once deletions have taken half of them.
    target_rows: usize,
    /// An older page, until the state has reached its version.
    pending_page: Option<Loaded<S>>,
    version_reuse: VersionReuseDetector,
    /// How often the state has changed by other means than a change.
    edits: u64,
    apply: Apply<S, C>,
    /// The received changes and loads that wait for answers. Each has its deadline and the `own_change_count` then.
    queue: VecDeque<(ReceivedChange<S, C>, Instant, u64)>,
    pending_changes: BTreeMap<u64, C>,
    /// The highest version of which the client has heard.
    highest_version: u64,
    /// The client's own changes by their numbers.
    own_changes: BTreeMap<u64, OwnChange<C>>,
    own_change_count: u64,
    /// How many states of a map have been received, and how many of them `confirmed` has had.
    received_entries: u64,
    accepted_entries: u64,
    lateness: Lateness,
    load: Load,
    /// Why the running load keeps failing.
    load_error: Option<Refusal>,
    /// How often the state was replaced as a whole. This is the version of a map.
    pub(super) replacements: u64,
    /// Why the state may be outdated. Reset when the next load begins.
    staleness: Staleness,
    /// How long this client waits for a missing change.
    missing_change_timeout: Duration,
}

/// A change of this client that the confirmed state lacks.
struct OwnChange<C> {
    change: C,
    /// The version that the handler has answered.
    version: Option<u64>,
    /// Until then, that version does not count as missing.
    expected_by: Option<Instant>,
    /// How many states of a map came before its answer. What it has written is in one of those.
    entries_before: u64,
}

/// What a follower receives: a change, the result of a load, or a reason to load again.
pub(super) enum ReceivedChange<S, C> {
    /// A version, with its change and the hash of that. Without them, it only says that this version exists.
    Change(u64, Option<(C, u64)>),
    Loaded(Loaded<S>),
    /// The new entries of a map, which has no versions.
    Entries(Entries),
    /// The same, as the result of a load.
    LoadedEntries(Entries),
    /// An older page could not be loaded.
    NoPage,
    Gap,
    /// The state must be loaded again, whatever its version is.
    Reset,
}

/// A value that changes whenever the shown state may have changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Revision {
    version: u64,
    /// How often the client has made a change, accepted a load or resized the window, or the load error has changed.
    edits: u64,
    /// How many of the client's own changes are shown on top of the confirmed state.
    unconfirmed: usize,
}

/// A state or an older page, as a node has returned it.
pub(super) struct Loaded<S> {
    pub(super) version: u64,
    /// Without a state, the client had this version when it asked.
    pub(super) state: Option<S>,
    pub(super) start: Option<i64>,
}

/// What to ask a node for. It may leave the state out if that has the `known` version.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) known: Option<u64>,
    pub(super) rows: Rows,
}

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Staleness {
    None,
    Gap,
    /// No change fits the state.
    Reset,
}

#[derive(Clone, Copy)]
enum Load {
    NotNeeded,
    Due(Instant),
    Running(PendingLoad),
}

/// A running load, with the follower's versions and window start at its beginning.
#[derive(Clone, Copy)]
struct PendingLoad {
    request: Request,
    version: u64,
    highest_version: u64,
    start: Option<i64>,
}

impl<S: Clone, C> Follower<S, C> {
    /// Creates the tracker of a shared state from its first load: the state `confirmed`, at `version`. It reloads the
    /// state if a change is missing for `missing_change_timeout`.
    pub(super) fn new(
        version: u64,
        confirmed: S,
        window: Window<S>,
        apply: Apply<S, C>,
        missing_change_timeout: Duration,
    ) -> Self {
        let mut version_reuse = VersionReuseDetector::default();
        version_reuse.handle_loaded(version);
        Self {
            version,
            confirmed,
            map: None,
            target_rows: window.first_rows,
            window,
            older_rows_wanted: 0,
            pending_page: None,
            version_reuse,
            edits: 0,
            apply,
            queue: VecDeque::new(),
            pending_changes: BTreeMap::new(),
            highest_version: version,
            own_changes: BTreeMap::new(),
            own_change_count: 0,
            received_entries: 0,
            accepted_entries: 0,
            lateness: Lateness::default(),
            load: Load::NotNeeded,
            load_error: None,
            replacements: 0,
            staleness: Staleness::None,
            missing_change_timeout,
        }
    }

    /// Keeps only so many of the newest rows, and gives up on older ones.
    pub(super) fn shrink(&mut self, rows: usize) {
        self.window.trim(&mut self.confirmed, rows);
        self.pending_page = None;
        self.older_rows_wanted = 0;
        self.target_rows = rows.clamp(1, self.window.first_rows);
        self.edits += 1;
    }

    /// Adds a change of this client to the shown state, and returns its number.
    pub(super) fn add_own_change(&mut self, change: C) -> u64 {
        self.own_change_count += 1;
        let own = OwnChange { change, version: None, expected_by: None, entries_before: 0 };
        self.own_changes.insert(self.own_change_count, own);
        self.own_change_count
    }

    /// Records the `version` that the handler has given to this client's change with this `number`. The change is shown
    /// optimistically until the state reaches that version. With `None`, it has failed, and is taken back at once.
    pub(super) fn handle_answer(&mut self, number: u64, version: Option<u64>, now: Instant) {
        let version = version.unwrap_or(0); // Every state has reached version 0, so the change is dropped below.
        if let Some(own) = self.own_changes.get_mut(&number).filter(|own| own.version.is_none()) {
            own.version = Some(version);
            own.entries_before = self.received_entries;
            own.expected_by = Some(self.lateness.expected_by(now));
        }
        self.handle_timeout(now);
    }

    /// Queues a received change or loaded state. It is applied once this client's own earlier changes have their
    /// answers, which tell whether it already contains them. A change waits at most 1 s for that, and a loaded state 30
    /// s.
    pub(super) fn handle_received(&mut self, received: ReceivedChange<S, C>, now: Instant) {
        let wait =
            if matches!(received, ReceivedChange::Loaded(_) | ReceivedChange::LoadedEntries(_)) {
                super::ANSWER_WITHIN
            } else {
                ANSWER_WITHIN
            };
        self.received_entries += u64::from(matches!(received, ReceivedChange::Entries(_)));
        self.queue.push_back((received, now + wait, self.own_change_count));
        self.handle_timeout(now);
    }

    /// Records why the running load keeps failing, or with `None` that it has succeeded.
    pub(super) fn handle_load_error(&mut self, error: Option<Refusal>) {
        if self.load_error != error {
            self.load_error = error;
            self.edits += 1;
        }
    }

    /// Brings `confirmed` up to date, if the state is a map.
    pub(super) fn update_map(&mut self) {
        if let Some(map) = &mut self.map {
            map.update(&mut self.confirmed);
        }
    }

    /// Applies the queued changes and loads that need not wait any longer, drops this client's confirmed changes, and
    /// schedules a load if the state is stale or older rows are wanted.
    ///
    /// A stale state is reloaded after `missing_change_timeout`, which gives a missing change time to arrive. After a
    /// reset, it waits only a tenth of that.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        let before = self.version;
        for own in self.own_changes.values_mut() {
            if own.expected_by.take_if(|at| *at <= now).is_some() {
                self.highest_version = self.highest_version.max(own.version.unwrap_or(0));
            }
        }
        let mut clear = self.count_clear();
        while let Some((received, ..)) =
            self.queue.pop_front_if(|(_, at, _)| clear > 0 || *at <= now)
        {
            clear = clear.saturating_sub(1);
            self.accept(received);
            self.apply_pending_changes();
        }
        self.own_changes.retain(|_, own| {
            own.version.is_none_or(|version| {
                let may_come = own.expected_by.is_some() || version <= self.highest_version;
                self.version < version && may_come || self.accepted_entries < own.entries_before
            })
        });
        self.older_rows_wanted = self.older_rows_wanted.min(self.window.room(&self.confirmed));
        let after_reset = now + self.missing_change_timeout / 10;
        self.load = match self.load {
            Load::Running(_) => self.load,
            _ if !self.is_stale() && self.older_rows_wanted == 0 => Load::NotNeeded,
            _ if !self.is_stale() => Load::Due(now),
            Load::Due(at) if self.staleness == Staleness::Reset => Load::Due(at.min(after_reset)),
            Load::Due(_) if self.staleness != Staleness::None || self.version == before => {
                self.load
            }
            _ if self.staleness == Staleness::Reset => Load::Due(after_reset),
            _ => Load::Due(now + self.missing_change_timeout),
        };
    }

    /// Returns the load that must begin now. Its result must be passed to `handle_received`.
    ///
    /// A stale state is reloaded from the first row of its window, and the node may omit it if it still has the `known`
    /// version. Otherwise the request asks for the wanted older rows before the window.
    pub(super) fn poll_load(&mut self, now: Instant) -> Option<Request> {
        if !matches!(self.load, Load::Due(at) if at <= now) {
            return None;
        }
        let start = self.window.start;
        let first = start.unwrap_or(i64::MIN);
        let request = if self.is_stale() {
            let only_lacks_changes = self.staleness == Staleness::None;
            self.lateness.handle_load(only_lacks_changes.then_some(self.highest_version));
            let known = (self.staleness != Staleness::Reset).then_some(self.version);
            Request { known, rows: Rows { first, ..Rows::newest(WINDOW_ROWS) } }
        } else {
            Request {
                known: None,
                rows: Rows {
                    last: first.saturating_sub(1),
                    ..Rows::newest(self.older_rows_wanted)
                },
            }
        };
        self.staleness = Staleness::None;
        self.load = Load::Running(PendingLoad {
            request,
            version: self.version,
            highest_version: self.highest_version,
            start,
        });
        Some(request)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let load = if let Load::Due(at) = self.load { Some(at) } else { None };
        let queued = self.queue.front().map(|(_, at, _)| *at);
        self.own_changes.values().filter_map(|own| own.expected_by).chain(queued).chain(load).min()
    }

    pub(super) fn load_error(&self) -> Option<&Refusal> {
        self.load_error.as_ref().or_else(|| self.map.as_ref()?.unreadable())
    }

    /// Returns the confirmed state with the client's own changes.
    pub(super) fn shown(&self) -> S {
        let mut state = self.confirmed.clone();
        for own in self.own_changes.values() {
            (self.apply)(&mut state, &own.change);
        }
        state
    }

    /// Returns whether the confirmed state still lacks this client's change with this `number`.
    pub(super) fn is_unconfirmed(&self, number: u64) -> bool {
        self.own_changes.contains_key(&number)
    }

    /// Returns whether an answered change of this client, or an older page, waits for changes from the connection. That
    /// wait ends when a load begins.
    pub(super) fn awaits_changes(&self) -> bool {
        let has_answered_change = self.own_changes.values().any(|own| own.version.is_some());
        let awaits_missing_change = matches!(self.load, Load::Due(_))
            && (has_answered_change || self.pending_page.is_some());
        awaits_missing_change || self.own_changes.values().any(|own| own.expected_by.is_some())
    }

    /// Returns a value that changes whenever the shown state may have.
    pub(super) fn revision(&self) -> Revision {
        Revision {
            version: self.version,
            edits: self.own_change_count + self.edits,
            unconfirmed: self.own_changes.len(),
        }
    }

    /// Returns how much of the queue leads to a state of which it is clear which own changes it contains. What a change has
    /// written to a map is in some state before its answer, so only the last of those is sure to have it.
    fn count_clear(&self) -> usize {
        let mut own_changes = self.own_changes.iter().peekable();
        let mut entries = self.accepted_entries;
        let mut needed = 0;
        let mut clear = 0;
        for (at, (received, _, own_change_count)) in self.queue.iter().enumerate() {
            entries += u64::from(matches!(received, ReceivedChange::Entries(_)));
            while let Some((_, own)) =
                own_changes.next_if(|(number, _)| *number <= own_change_count)
            {
                if own.version.is_none() {
                    return clear;
                }
                needed = own.entries_before.max(needed);
            }
            if needed <= entries {
                clear = at + 1;
            }
        }
        clear
    }

    fn is_stale(&self) -> bool {
        self.staleness != Staleness::None || self.highest_version > self.version
    }

    /// Records a change, a gap or the result of a load. Changes are applied later, by `apply_pending_changes`.
    ///
    /// A gap makes the state stale. A version that is used twice resets it, as does a page that is older than the
    /// state. A page is dropped if the start of the window has moved since it was requested.
    fn accept(&mut self, received: ReceivedChange<S, C>) {
        match (received, self.load) {
            // A list may have been made again, up to the same version. Its window is small enough to load in any case.
            (ReceivedChange::Gap, _) if !self.window.is_list() => {
                self.version_reuse = VersionReuseDetector::default();
                self.staleness = self.staleness.max(Staleness::Gap);
            }
            (ReceivedChange::Gap | ReceivedChange::Reset, _) => {
                self.version_reuse = VersionReuseDetector::default();
                self.reset();
            }
            (ReceivedChange::Change(version, None), _) => {
                self.highest_version = self.highest_version.max(version);
                self.version_reuse.raise_floor(version);
                if version < self.version {
                    self.staleness = self.staleness.max(Staleness::Gap);
                }
            }
            (ReceivedChange::Change(version, Some((change, hash))), _) => {
                self.lateness.handle_change(version);
                self.highest_version = self.highest_version.max(version);
                if self.version_reuse.is_reused(version, hash, self.version) {
                    self.reset();
                }
                if self.pending_changes.len() < MAX_AHEAD {
                    self.pending_changes.insert(version, change);
                }
            }
            (ReceivedChange::Loaded(loaded), Load::Running(pending)) => {
                self.load = Load::NotNeeded;
                self.handle_load_error(None);
                if !pending.request.rows.is_page() {
                    self.accept_state(loaded, pending);
                    self.replacements += 1;
                } else if loaded.version < self.version {
                    self.reset();
                } else if pending.start == self.window.start {
                    self.highest_version = self.highest_version.max(loaded.version);
                    self.pending_page = Some(loaded);
                }
            }
            (ReceivedChange::LoadedEntries(entries), Load::Running(_)) => {
                self.load = Load::NotNeeded;
                self.handle_load_error(None);
                self.accept_entries(entries);
            }
            (ReceivedChange::Entries(entries), _) => {
                self.accepted_entries += 1;
                self.accept_entries(entries);
            }
            (ReceivedChange::NoPage, _) => {
                self.load = Load::NotNeeded;
                self.shrink(WINDOW_ROWS);
            }
            (ReceivedChange::Loaded(_) | ReceivedChange::LoadedEntries(_), _) => {}
        }
    }

    fn accept_entries(&mut self, entries: Entries) {
        if let Some(map) = &mut self.map {
            map.replace(entries);
        }
        self.replacements += 1;
        self.edits += 1;
    }

    fn reset(&mut self) {
        self.staleness = Staleness::Reset;
        self.pending_changes.clear();
    }

    /// Replaces the confirmed state with a loaded one that is newer, was requested unconditionally, or shows that the
    /// versions have gone back.
    fn accept_state(&mut self, Loaded { version, state, start }: Loaded<S>, pending: PendingLoad) {
        let has_gone_back = version < pending.version;
        if has_gone_back {
            self.version_reuse = VersionReuseDetector::default();
        }
        if let Some(state) = state
            .filter(|_| pending.request.known.is_none() || has_gone_back || version > self.version)
        {
            let rows_before = self.window.count(&self.confirmed).min(self.window.first_rows);
            let has_shrunk = pending.start != self.window.start;
            self.window.start = if has_shrunk { start.max(self.window.start) } else { start };
            self.confirmed = state;
            self.window.trim(&mut self.confirmed, WINDOW_ROWS);
            self.version = version;
            self.pending_page = None;
            self.edits += 1;
            // The rows of the window may be gone.
            self.older_rows_wanted = self
                .older_rows_wanted
                .max(rows_before.saturating_sub(self.window.count(&self.confirmed)));
        }
        self.version_reuse.handle_loaded(self.version);
        self.apply_pending_changes();
        // The load has all that was committed before it, so a higher version from then was wrong.
        if self.highest_version == pending.highest_version {
            self.highest_version = self.version;
            self.pending_changes.clear();
        }
    }

    /// Applies the waiting changes in version order, up to the first missing one. Inserts an older page at its version.
    ///
    /// If deletions leave a list with at most half of `target_rows` rows, asks for older rows to fill it again.
    fn apply_pending_changes(&mut self) {
        // Changes wait for a state that they fit. They also wait for an older page, which must join at its own version.
        if self.staleness == Staleness::Reset
            || matches!(self.load, Load::Running(pending) if pending.request.known.is_none())
        {
            return;
        }
        loop {
            if let Some(Loaded { state: Some(page), start, .. }) =
                self.pending_page.take_if(|page| page.version == self.version)
            {
                self.window.prepend(&mut self.confirmed, page, start);
                self.shrink(WINDOW_ROWS);
            }
            let next = self
                .pending_changes
                .first_entry()
                .filter(|next| *next.key() <= self.version.saturating_add(1));
            let Some((version, change)) = next.map(|next| next.remove_entry()) else { return };
            if version > self.version {
                let start = self.window.start;
                let rows_before = self.window.count(&self.confirmed);
                let apply = AssertUnwindSafe(|| (self.apply)(&mut self.confirmed, &change));
                if catch_unwind(apply).is_err() {
                    return self.reset(); // A load brings the state with this change.
                }
                self.window.trim(&mut self.confirmed, WINDOW_ROWS);
                self.pending_page.take_if(|_| start != self.window.start);
                self.version = version;
                let rows = self.window.count(&self.confirmed);
                if rows < rows_before && rows * 2 <= self.target_rows {
                    self.older_rows_wanted = self.older_rows_wanted.max(self.target_rows - rows);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{base::clock, client::state::map_copy::MapCopy, id::SortKey, proto::testing::node};

    fn text() -> (Follower<String, char>, Instant) {
        let append: Apply<String, char> = Box::new(|text, letter| text.push(*letter));
        (Follower::new(0, String::new(), Window::whole(), append, ANSWER_WITHIN), clock::now())
    }

    fn change(version: u64, letter: char) -> ReceivedChange<String, char> {
        ReceivedChange::Change(version, Some((letter, letter.into())))
    }

    fn loaded(version: u64, state: Option<&str>) -> ReceivedChange<String, char> {
        ReceivedChange::Loaded(Loaded { version, state: state.map(str::to_owned), start: None })
    }

    #[test]
    fn a_list_that_is_made_again_is_not_mixed_with_the_old_one() {
        let (mut text, now) = text();
        for received in [change(1, 'o'), change(1, 'a'), change(2, 'b')] {
            text.handle_received(received, now);
        }
        assert_eq!(
            (&*text.shown(), text.poll_load(now + ANSWER_WITHIN).unwrap().known),
            ("o", None)
        );
    }

    #[test]
    fn a_change_is_shown_once_although_another_write_comes_between_its_own_and_its_answer() {
        let entries = |text: &str| {
            let orders = json!({ "text": SortKey::new(1, node(1)).to_string() });
            MapCopy::of_load(&json!({ "state": { "text": text }, "orders": orders }))
                .unwrap()
                .entries()
        };
        let append: Apply<BTreeMap<String, String>, char> =
            Box::new(|map, letter| map.entry("text".to_owned()).or_default().push(*letter));
        let now = clock::now();
        let mut map = Follower::new(0, BTreeMap::new(), Window::whole(), append, ANSWER_WITHIN);
        map.map = Some(MapState::new("/text", entries(""), None));
        let first = map.add_own_change('a');
        map.handle_received(ReceivedChange::Entries(entries("a")), now);
        let second = map.add_own_change('b');
        map.handle_received(ReceivedChange::Entries(entries("ax")), now);
        map.handle_answer(first, None, now);
        map.update_map();
        assert_eq!(map.shown()["text"], "ab");
        map.handle_received(ReceivedChange::Entries(entries("axb")), now);
        map.handle_answer(second, None, now);
        map.update_map();
        assert_eq!(map.shown()["text"], "axb");
    }

    #[test]
    fn a_reset_ends_the_wait_for_a_missing_change() {
        let (mut text, now) = text();
        for received in [change(2, 'b'), ReceivedChange::Reset] {
            text.handle_received(received, now);
        }
        assert!(text.poll_load(now + ANSWER_WITHIN / 10).is_some());
    }

    #[test]
    fn after_a_reset_no_change_is_applied_to_the_old_state() {
        let (mut text, now) = text();
        for received in [change(1, 'o'), ReceivedChange::Reset, change(2, 'b')] {
            text.handle_received(received, now);
        }
        assert_eq!(
            (text.shown(), text.poll_load(now + ANSWER_WITHIN).unwrap().known),
            ("o".to_owned(), None)
        );
        text.handle_received(loaded(1, Some("a")), now + ANSWER_WITHIN);
        assert_eq!(text.shown(), "ab");
    }

    #[test]
    fn an_own_change_shows_once_whether_its_answer_or_its_message_comes_first() {
        let (mut text, now) = text();
        let [first, second, refused] = ['a', 'b', 'x'].map(|letter| text.add_own_change(letter));
        text.handle_answer(refused, None, now);
        text.handle_received(change(1, 'a'), now);
        assert_eq!(text.shown(), "ab");
        text.handle_answer(first, Some(1), now);
        text.handle_answer(second, Some(2), now);
        assert_eq!((&*text.shown(), text.version), ("ab", 1));
        text.handle_received(change(2, 'b'), now);
        assert_eq!((&*text.shown(), text.version, text.poll_timeout()), ("ab", 2, None));
    }

    #[test]
    fn once_a_change_has_been_late_an_answer_causes_no_load_for_ten_seconds() {
        let (mut text, began) = text();
        let after = |seconds| began + Duration::from_secs(seconds);
        let first = text.add_own_change('a');
        text.handle_answer(first, Some(1), began);
        assert!(text.poll_load(after(1)).is_some());
        text.handle_received(loaded(1, Some("a")), after(1));
        text.handle_received(change(1, 'a'), after(3));

        let second = text.add_own_change('b');
        text.handle_answer(second, Some(2), after(3));
        assert!(text.poll_load(after(6)).is_none() && text.awaits_changes());
        text.handle_received(change(2, 'b'), after(6));
        assert_eq!((&*text.shown(), text.version, text.poll_timeout()), ("ab", 2, None));

        let never_emitted = text.add_own_change('c');
        text.handle_answer(never_emitted, Some(3), after(6));
        assert_eq!(text.poll_timeout(), Some(after(16)));
        text.handle_timeout(after(16));
        assert!(text.poll_load(after(17)).is_some());
    }

    #[test]
    fn a_window_that_deletions_have_emptied_fills_again() {
        let delete: Apply<Vec<i64>, i64> = Box::new(|rows, gone| rows.retain(|row| row != gone));
        let mut window = Window::of_list(4, |row: &i64| *row);
        window.start = Some(7);
        let mut list = Follower::new(0, vec![7, 8, 9, 10], window, delete, ANSWER_WITHIN);
        let now = clock::now();
        for (version, gone) in (1..).zip([10, 9, 8, 7]) {
            list.handle_received(ReceivedChange::Change(version, Some((gone, version))), now);
            assert_eq!(list.poll_timeout().is_some(), version > 1, "one deletion costs no load");
        }
        let rows = list.poll_load(now).unwrap().rows;
        assert_eq!((rows.last, rows.count()), (6, 4));
        let page = Loaded { version: 4, state: Some(vec![3, 4, 5, 6]), start: Some(3) };
        list.handle_received(ReceivedChange::Loaded(page), now);
        assert_eq!((list.shown(), list.poll_timeout()), (vec![3, 4, 5, 6], None));
    }

    #[test]
    fn a_version_that_the_database_never_had_causes_one_load() {
        let (mut text, now) = text();
        text.handle_received(change(9, 'x'), now);
        assert!(text.poll_load(now).is_none());
        assert_eq!(text.poll_load(now + ANSWER_WITHIN).unwrap().known, Some(0));
        text.handle_received(loaded(0, None), now + ANSWER_WITHIN);
        assert_eq!((&*text.shown(), text.poll_timeout()), ("", None));
    }
}
