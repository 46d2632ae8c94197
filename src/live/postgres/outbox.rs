//! [`Outbox`]: what one node knows of the table. Each id is unseen, in the backlog, postponed, handled, or gone.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use uuid::Uuid;

use super::{
    backlog::{Backlog, Header},
    floor::{Floor, Sweep},
    id_ranges::IdRanges,
};
use crate::id::MessageId;

/// How long a handled row stays, so that the relay on each side of a partition finds it.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(10);

/// How many handled rows may await their deletion. Beyond that, the oldest are forgotten, and later handled again.
const MAX_HANDLED: usize = 1_000_000;

/// What the relay has done with a row.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Handling {
    Published(MessageId),
    /// It needs nothing more.
    Done,
    /// It cannot be published now. It is not deleted, so it is read again.
    Postponed,
}

#[derive(Clone, Copy)]
pub(super) struct Handled {
    pub(super) id: i64,
    pub(super) key: Uuid,
    pub(super) how: Handling,
    at: Instant,
}

pub(super) struct Outbox {
    pub(super) unseen: IdRanges,
    pub(super) backlog: Backlog,
    postponed: VecDeque<(i64, Instant)>,
    handled: VecDeque<Handled>,
    floor: Floor,
    /// What this node has handled before the last [restart](Self::restart). An outage of the database may last for
    /// longer than the cluster remembers keys.
    earlier: HashMap<Uuid, Handling>,
    /// The messages of other relays for whose loss this node has raised gaps, until the database has been told.
    pub(super) reported_losses: Vec<MessageId>,
}

impl Outbox {
    pub(super) fn new() -> Self {
        Self {
            unseen: IdRanges::all(),
            backlog: Backlog::default(),
            postponed: VecDeque::new(),
            handled: VecDeque::new(),
            floor: Floor::default(),
            earlier: HashMap::new(),
            reported_losses: Vec::new(),
        }
    }

    /// Begins to read all rows again. After a failover, their ids may be those of other rows.
    pub(super) fn restart(&mut self) {
        let Self { handled, mut earlier, reported_losses, .. } =
            std::mem::replace(self, Self::new());
        earlier.extend(handled.into_iter().map(|row| (row.key, row.how)));
        self.earlier = earlier;
        self.reported_losses = reported_losses;
    }

    /// Adds the rows that a scan has found, in the order of their ids.
    pub(super) fn handle_scan(&mut self, headers: &[Header]) {
        for run in headers.chunk_by(|one, next| one.id + 1 == next.id) {
            self.unseen.remove(run[0].id..=run[run.len() - 1].id);
        }
        self.backlog.add(headers);
    }

    pub(super) fn handle_row(&mut self, id: i64, key: Uuid, how: Handling, now: Instant) {
        self.unseen.remove(id..=id);
        self.backlog.remove(id);
        if how == Handling::Postponed {
            return self.postponed.push_back((id, now));
        }
        if self.handled.len() == MAX_HANDLED {
            self.handled.pop_front();
        }
        self.handled.push_back(Handled { id, key, how, at: now });
    }

    /// Handles a relay that has read all rows.
    pub(super) fn handle_caught_up(&mut self) {
        self.earlier = HashMap::new();
    }

    /// Lets the postponed rows be read again that have waited for long enough.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        while let Some((id, _)) = self.postponed.pop_front_if(|(_, at)| *at + KEPT_FOR <= now) {
            self.unseen.insert(id);
        }
    }

    /// Forgets rows that were [due](Self::due), and are deleted now.
    pub(super) fn handle_deleted(&mut self, rows: &[Handled]) {
        for row in rows {
            // After a restart, other rows are at the front. Rechecks have no floor, so their ranges must join again.
            if self.handled.pop_front_if(|first| first.key == row.key).is_some() && row.id < 0 {
                self.unseen.insert(row.id);
            }
        }
    }

    /// Stops looking for ids that cannot appear. Restarts if the table has a row under an id that was used before, as
    /// after a restore.
    pub(super) fn handle_sweep(&mut self, sweep: Sweep) {
        let lowest = sweep.ids.zip(sweep.lowest_key.as_deref().and_then(|key| key.parse().ok()));
        if lowest.is_some_and(|((id, _), key)| !self.expects(id, key)) {
            self.restart();
        } else if let Some(floor) = self.floor.handle_sweep(sweep) {
            self.unseen.remove(1..=floor);
        }
    }

    /// Returns how an earlier run has handled a row, if it has.
    pub(super) fn earlier(&self, key: Uuid) -> Option<Handling> {
        self.earlier.get(&key).copied()
    }

    /// Returns whether the table may have rows that this node has published.
    pub(super) fn has_published(&self) -> bool {
        !self.handled.is_empty() || !self.earlier.is_empty()
    }

    /// Returns how many rows are known to wait.
    pub(super) fn waiting(&self) -> usize {
        self.backlog.len() + self.postponed.len()
    }

    /// Returns the rows that have stayed for long enough, the oldest first.
    pub(super) fn due(&self, now: Instant) -> impl Iterator<Item = Handled> {
        self.handled.iter().take_while(move |row| row.at + KEPT_FOR <= now).copied()
    }

    fn expects(&self, id: i64, key: Uuid) -> bool {
        self.unseen.contains(id)
            || self.backlog.contains(id)
            || self.postponed.iter().any(|&(postponed, _)| postponed == id)
            || self.handled.iter().any(|row| row.key == key)
    }
}
