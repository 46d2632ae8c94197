//! [`Relay`]: publishes the rows of the outbox, on one node at a time.
//!
//! Each row is published with its key, so a second relay adds no second event. The relay polls, because `NOTIFY` would
//! make all commits wait for each other. A node that has committed a call wakes it through a topic, the *bell*.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::join_all};
use parking_lot::Mutex;
use tokio::time::{sleep, sleep_until, timeout};

use super::{
    Database,
    chores::Chores,
    outbox::{Handling, Outbox},
    reader::{BATCH, Batch, ReadError, Reader, Row},
};
use crate::{
    api::{
        session::ClusterHandle,
        topic::{PublishError, Topic},
    },
    base::{
        clock,
        logging::{info, warn},
    },
    hub::{Hub, Incident},
    id::{MessageId, Seq, TopicName},
    proto::{Core, Recipients, StartAt, wire::channels::USERS},
};

/// How the kind of a row begins whose event has a key of the application. That key follows.
pub(super) const ONCE: &str = "once ";

const BELL: &str = "@postgres";

/// The least time between two reads, and between two rings of one node. Under load, each then serves many calls.
const SPACING: Duration = Duration::from_millis(4);

/// The time for each row of a small batch, up to a limit. A read costs more than its rows, so a busy relay reads seldom.
const BUSY_SPACING_PER_ROW: Duration = Duration::from_millis(2);
const MAX_BUSY_SPACING: Duration = Duration::from_millis(12);

/// The time for a full batch. A bulk of rows must not overflow its topic faster than pages read.
const FULL_BATCH_TAKES: Duration = Duration::from_millis(25);

const POLL_EVERY: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// After such an outage, the node that was the relay gets a head start. Only it may still know what was published.
const LONG_OUTAGE: Duration = Duration::from_secs(60);
const HEAD_START: Duration = Duration::from_secs(5);

/// How many topics get a gap before the lock of the core is released.
const GAPS_AT_ONCE: usize = 256;

/// One node's relay, whether or not it is that node's turn.
pub(crate) struct Relay {
    database: Arc<Database>,
    cluster: ClusterHandle,
    bell: Topic,
    outbox: Mutex<Outbox>,
}

impl Relay {
    pub(crate) fn new(database: Arc<Database>, cluster: ClusterHandle) -> Self {
        let bell = cluster.topic(BELL).expect("the name is valid");
        Self { database, cluster, bell, outbox: Outbox::new().into() }
    }

    /// Tells the cluster's relay of this node's commits.
    pub(crate) async fn ring(&self) {
        loop {
            self.database.committed.notified().await;
            // This passes no filter. If it fails, the relay still polls.
            let _ = self.hub().with(|core, now| {
                core.publish(self.bell.name(), Recipients::Everyone, "".into(), now)
            });
            sleep(SPACING).await;
        }
    }

    /// Publishes until reading fails. Another node may still be able to.
    pub(crate) async fn run(&self) {
        let Self { database, outbox, .. } = self;
        let _active = database.status.activate(clock::now());
        let chores = Chores { database, outbox, hub: self.hub() };
        info!("this node relays the events of PostgreSQL");
        let error = tokio::select! {
            biased;
            error = self.publish_all() => error,
            never = chores.run() => match never {},
        };
        database.status.handle_failure(&error, clock::now());
    }

    /// Waits until this node can read the outbox again.
    pub(crate) async fn recover(&self) {
        let Database { line, status, .. } = &*self.database;
        let began = clock::now();
        loop {
            sleep(RETRY_AFTER).await;
            match Reader::new(line, &Outbox::new().into()).read(true).await {
                Err(ReadError::Failed(error)) => status.handle_failure(&error, clock::now()),
                Ok(_) | Err(ReadError::Interrupted(_)) => break,
            }
        }
        status.handle_recovery(clock::now());
        if clock::now() > began + LONG_OUTAGE && !self.outbox.lock().has_published() {
            sleep(HEAD_START).await;
        }
    }

    async fn publish_all(&self) -> sqlx::Error {
        let Database { line, status, .. } = &*self.database;
        let mut bell = self.bell.subscribe(StartAt::Now);
        let mut reader = Reader::new(line, &self.outbox);
        self.outbox.lock().restart();
        loop {
            // An overloaded node publishes nothing, but it goes on counting, and on removing users.
            let has_room = timeout(POLL_EVERY, self.hub().load().wait_for_capacity()).await.is_ok();
            while bell.next().now_or_never().flatten().is_some() {}
            let began = clock::now();
            self.outbox.lock().handle_timeout(began);
            let published = match reader.read(has_room).await {
                Ok(batch) => self.handle(batch).await,
                Err(ReadError::Failed(error)) => return error,
                Err(ReadError::Interrupted(error)) => {
                    if let Some(error) = error {
                        status.handle_error(&error, clock::now());
                    }
                    self.outbox.lock().restart();
                    continue;
                }
            };
            let oldest = self.outbox.lock().backlog.oldest();
            status.handle_round(reader.waiting(), oldest, clock::now());
            if reader.is_behind() {
                sleep_until((began + FULL_BATCH_TAKES * published / BATCH.rows as u32).into())
                    .await;
                continue;
            }
            self.outbox.lock().handle_caught_up();
            let spacing = (BUSY_SPACING_PER_ROW * published).clamp(SPACING, MAX_BUSY_SPACING);
            sleep_until((began + spacing).into()).await;
            tokio::select! {
                biased;
                () = sleep_until((began + POLL_EVERY).into()) => {}
                Some(_) = bell.next() => {}
            }
        }
    }

    /// Raises the gaps, handles the rechecks together, and then the other rows in their order. So a user who acts on an
    /// event has the rights that were committed with it. Returns how many rows it has not met before.
    async fn handle(&self, Batch { rows, deleted }: Batch) -> u32 {
        for message in deleted {
            self.raise_gaps_if_missed(message);
        }
        let (rechecks, messages): (Vec<_>, Vec<_>) =
            rows.iter().partition(|row| row.kind == "recheck");
        join_all(rechecks.into_iter().map(|row| self.handle_row(row))).await;
        let mut published = 0;
        for row in messages {
            published += u32::from(self.handle_row(row).await);
        }
        published
    }

    /// Returns false if an earlier run has handled the row.
    async fn handle_row(&self, row: &Row) -> bool {
        let earlier = self.outbox.lock().earlier(row.key);
        let how = match earlier {
            Some(how) => how,
            None if row.kind == "recheck" => {
                let rechecked = self.cluster.user(&row.target).recheck().await;
                rechecked.map_or(Handling::Postponed, |()| Handling::Done)
            }
            None => self.handle_message(row).await,
        };
        self.outbox.lock().handle_row(row.id, row.key, how, clock::now());
        earlier.is_none()
    }

    async fn handle_message(&self, row: &Row) -> Handling {
        match self.publish(row).await {
            Ok(id) => Handling::Published(id),
            Err(PublishError::NotReady | PublishError::ShuttingDown) => Handling::Postponed,
            Err(error) => {
                self.hub().warnings().note(Incident::RelayRefused, &row.target, &error);
                if error == PublishError::TooManyTopics {
                    Handling::Postponed
                } else {
                    Handling::Done
                }
            }
        }
    }

    async fn publish(&self, row: &Row) -> Result<MessageId, PublishError> {
        let topic = match row.kind.as_str() {
            "user" => self.cluster.user(&row.target).topic().clone(),
            _ => self.cluster.topic(&row.target)?,
        };
        let key = row.kind.strip_prefix(ONCE).map_or_else(|| row.key.to_string(), str::to_owned);
        Ok(topic.publish_once(&key, row.message.clone()).await?.id())
    }

    /// Gives all readers a gap if another relay has deleted the row of a `message` that this node has never got. Which
    /// topics that concerns is unknown.
    fn raise_gaps_if_missed(&self, message: MessageId) {
        // A node that this one has never heard of, or has retired, belongs to a time that no reader waits for.
        let is_missed = |core: &Core| {
            let known = core.replica().known();
            known.get(message.origin) > Seq::FIRST
                && !known.covers(message)
                && !core.replica().is_retired(message.origin)
        };
        if !self.hub().read(is_missed) || self.outbox.lock().reported_losses.contains(&message) {
            return;
        }
        warn!(
            relay = %message.origin.short(),
            "a relay that was cut off has published committed events only on its side, so readers get a gap"
        );
        let topics: Vec<TopicName> = self.hub().read(|core| {
            let names = core.replica().topics().iter().map(|(_, topic)| &topic.name);
            names.filter(|name| name.starts_with('/') || name.starts_with(USERS)).cloned().collect()
        });
        let key = format!("{BELL}:{message}");
        for chunk in topics.chunks(GAPS_AT_ONCE) {
            self.hub().with(|core, now| {
                for topic in chunk {
                    let _ = core.publish_gap(topic, &key, now); // A closed topic has no readers.
                }
            });
        }
        self.outbox.lock().reported_losses.push(message);
    }

    fn hub(&self) -> &Hub {
        &self.bell.hub
    }
}
