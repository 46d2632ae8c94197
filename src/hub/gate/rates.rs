//! Rate limits: how fast a session may send, and a person may begin sessions and open topics.
//!
//! Each limit is a token bucket, kept as the time at which it will be full again (the generic cell rate algorithm).
//! A full bucket needs no entry, so an idle client costs nothing, and reconnecting refills nothing. A client may
//! go on while its bucket has a token, and pays afterwards. So a message is never too large for its limit.
//!
//! A client has one bucket for each limit: messages, bytes, new sessions and new topics. A `BucketOwner` holds the keys
//! of its buckets. A `Cause`, the category of a refusal, picks one of the four.

use std::{
    cell::Cell,
    hash::{BuildHasher, RandomState},
    net::SocketAddr,
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use http::request::Parts;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::{AccessPermit, Cause, Denial, Intent, template::Template};
use crate::{
    base::clock,
    hub::{ChannelKinds, Hub},
    id::{Principal, SessionId},
};

/// How many subscriptions and pages a channel allows in the period of its rate, however few calls it allows.
const MIN_READS: u64 = 60;

/// How fast a client's calls are refused for a rate. Further refusals wait.
const REFUSALS: Rates = Rates {
    messages: Rate::new(300, Duration::from_secs(10)),
    bytes: Rate::new(1 << 20, Duration::from_secs(10)),
    ..Rates::UNLIMITED
};

/// The rate limits of the clients of some paths: see [`Builder::rate_limit`](crate::Builder::rate_limit).
///
/// The defaults lie above what real clients do. They bound a flood, and are no protection for a small application.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Rates {
    /// The messages of a session, fleeting ones included. Defaults to 100,000 in 10 s.
    pub messages: Rate,
    /// The bytes of those messages. A session may read as much history besides. Defaults to 640 MiB in 10 s.
    pub bytes: Rate,
    /// The new sessions of a principal. Anonymous clients have no such limit. Defaults to 10,000 in 10 s.
    pub sessions: Rate,
    /// The topics that are opened for a principal, or for an anonymous session. Defaults to 10,000 in 10 s.
    pub topics: Rate,
}

impl Rates {
    /// No limits at all.
    pub const UNLIMITED: Self = Self {
        messages: Rate::UNLIMITED,
        bytes: Rate::UNLIMITED,
        sessions: Rate::UNLIMITED,
        topics: Rate::UNLIMITED,
    };

    /// Returns these limits with another one for [`messages`](Self::messages).
    #[must_use]
    pub fn messages(self, messages: Rate) -> Self {
        Self { messages, ..self }
    }

    /// Returns these limits with another one for [`bytes`](Self::bytes).
    #[must_use]
    pub fn bytes(self, bytes: Rate) -> Self {
        Self { bytes, ..self }
    }

    /// Returns these limits with another one for [`sessions`](Self::sessions).
    #[must_use]
    pub fn sessions(self, sessions: Rate) -> Self {
        Self { sessions, ..self }
    }

    /// Returns these limits with another one for [`topics`](Self::topics).
    #[must_use]
    pub fn topics(self, topics: Rate) -> Self {
        Self { topics, ..self }
    }

    /// Checks these limits. The error says which values are valid.
    pub(crate) fn check(self) -> Result<(), String> {
        let is_valid = |rate: Rate| {
            rate.count > 0 && (Duration::from_millis(1)..=Rate::MAX_PERIOD).contains(&rate.period)
        };
        if ![self.messages, self.bytes, self.sessions, self.topics].into_iter().all(is_valid) {
            return Err(
                "a rate must allow at least 1, in a period between 1 ms and a day".to_owned()
            );
        }
        Ok(())
    }

    /// Describes these limits for operators.
    pub(crate) fn describe(self) -> String {
        let Self { messages, bytes, sessions, topics } = self;
        let rates =
            [(messages, "messages"), (bytes, "bytes"), (sessions, "sessions"), (topics, "topics")];
        let described = rates.map(|(rate, unit)| match rate {
            Rate::UNLIMITED => format!("unlimited {unit}"),
            Rate { count, period } => format!("{count} {unit} in {period:?}"),
        });
        described.join(", ")
    }
}

impl From<Rate> for Rates {
    /// Returns the default limits with this one for messages.
    fn from(messages: Rate) -> Self {
        Self::default().messages(messages)
    }
}

impl Default for Rates {
    /// Returns the default limits for each 10 s: 100,000 messages, 640 MiB, 10,000 new sessions and 10,000 new topics.
    fn default() -> Self {
        let per_10_s = |count| Rate::new(count, Duration::from_secs(10));
        Self {
            messages: per_10_s(100_000),
            bytes: per_10_s(640 << 20),
            sessions: per_10_s(10_000),
            topics: per_10_s(10_000),
        }
    }
}

/// How much a client may do in a period. It may do all of that at once, and then goes on at the average rate.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Rate {
    count: u64,
    period: Duration,
}

impl Rate {
    /// No limit.
    pub const UNLIMITED: Self = Self::per_second(u64::MAX);

    /// The longest period, and the longest time for which a client can be in debt.
    const MAX_PERIOD: Duration = Duration::from_hours(24);

    /// Creates the rate of `count` in each `period`. The count must be at least 1, and the period at most a day.
    pub const fn new(count: u64, period: Duration) -> Self {
        Self { count, period }
    }

    /// Creates the rate of `count` in each second.
    pub const fn per_second(count: u64) -> Self {
        Self::new(count, Duration::from_secs(1))
    }

    /// Creates the rate of `count` in each minute.
    pub const fn per_minute(count: u64) -> Self {
        Self::new(count, Duration::from_secs(60))
    }

    /// Returns how long the bucket takes to regain `amount`.
    fn cost(self, amount: u64) -> Duration {
        let nanos = self.period.as_nanos() * u128::from(amount) / u128::from(self.count);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(Self::MAX_PERIOD)
    }
}

/// Identifies the token buckets that a client is charged to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct BucketOwner {
    rule: Rule,
    /// The keys of the buckets for messages and bytes, and for sessions and topics.
    sender: u64,
    owner: u64,
}

impl BucketOwner {
    /// Returns the same limits with other buckets for messages and bytes, so that a typing notice delays no message.
    pub(crate) fn for_ephemeral_calls(self) -> Self {
        Self { sender: !self.sender, ..self }
    }

    /// Returns the buckets of the calls that are refused because they would wait too long for a rate.
    pub(crate) fn for_refusals(self) -> Self {
        Self { rule: Rule::Refusals, sender: self.sender ^ 1, owner: self.owner ^ 1 }
    }
}

/// Which limits apply to a path.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Rule {
    /// Those of the kind of channel with this index.
    Channel(usize),
    /// The same for subscriptions and pages, which a slow mode must leave room for.
    ChannelReads(usize),
    /// Those of the pattern with this index.
    Pattern(usize),
    /// [`REFUSALS`], whatever the path.
    Refusals,
    Default,
}

#[derive(Clone, Copy, Hash)]
enum ClientIdentity<'a> {
    Session(SessionId),
    Principal(&'a Principal),
    /// A connection. Its address alone identifies nobody behind a proxy.
    Connection(SocketAddr),
    /// An anonymous client, as the application names it.
    Named(&'a str),
    /// What a session reads. It has buckets of its own, so that a large page delays no push.
    Reader(SessionId),
}

/// The rate limits of a node, and the buckets that are not full.
#[derive(Default)]
pub(crate) struct RateLimiter {
    pub(crate) visitor_key: Option<VisitorKey>,
    pub(super) channels: ChannelKinds,
    /// The first match wins.
    rules: Vec<(Template, Rates)>,
    hasher: RandomState,
    buckets: Mutex<Buckets>,
}

/// The application's function that tells anonymous clients without a session apart.
pub(crate) type VisitorKey = Box<dyn Fn(&Parts) -> Option<String> + Send + Sync>;

#[derive(Debug, Default)]
struct Buckets {
    /// When each bucket is full again. No client can choose a key, because each is a hash with a secret seed.
    full_at: FxHashMap<(u64, Cause), Instant>,
    /// The size at which the entries of full buckets are removed.
    sweep_at: usize,
}

impl RateLimiter {
    /// Adds the limits for a pattern. The error says which values are valid.
    pub(super) fn add(&mut self, template: Template, rates: Rates) -> Result<(), String> {
        rates.check()?;
        self.rules.push((template, rates));
        Ok(())
    }

    /// Returns the token buckets of a session, or of a bare WebSocket. Messages and bytes are charged to the session.
    /// New sessions and topics are charged to its user, if it has one.
    pub(crate) fn buckets_of(
        &self,
        path: &str,
        session: SessionId,
        principal: Option<&Principal>,
    ) -> BucketOwner {
        let session = ClientIdentity::Session(session);
        self.bucket_owner_for(path, session, principal.map_or(session, ClientIdentity::Principal))
    }

    /// Returns the buckets of a client without a session: those of its principal, of the application's key for it, or
    /// else of its connection.
    pub(crate) fn sessionless_buckets(&self, permit: &AccessPermit) -> BucketOwner {
        let key_of = self.visitor_key.as_ref().filter(|_| permit.principal().is_none());
        let key = key_of.and_then(|key_of| {
            catch_unwind(AssertUnwindSafe(|| key_of(permit.requester().head()))).ok()?
        });
        let client = match (permit.principal(), &key, permit.requester().address()) {
            (Some(principal), ..) => ClientIdentity::Principal(principal),
            (None, Some(key), _) => ClientIdentity::Named(key),
            (None, None, Some(address)) => ClientIdentity::Connection(address),
            (None, None, None) => ClientIdentity::Session(SessionId::random()),
        };
        self.bucket_owner_for(permit.topic(), client, client)
    }

    /// Returns the buckets for a session at `path` that reads a topic: by the topic's limits, or else by the path's.
    pub(crate) fn buckets_for_reading(
        &self,
        path: &str,
        topic: &str,
        session: SessionId,
    ) -> BucketOwner {
        let has_rule = self.rule_of(topic) != Rule::Default;
        let client = ClientIdentity::Reader(session);
        let buckets = self.bucket_owner_for(if has_rule { topic } else { path }, client, client);
        match buckets.rule {
            Rule::Channel(index) => BucketOwner { rule: Rule::ChannelReads(index), ..buckets },
            _ => buckets,
        }
    }

    /// Refuses a client that would have to [wait](Self::wait).
    pub(crate) fn check(&self, bucket_owner: BucketOwner, now: Instant) -> Result<(), Denial> {
        self.wait(bucket_owner, now)
            .map_or(Ok(()), |(wait, cause)| Err(Denial::of_rate(cause, wait)))
    }

    /// Refuses a client that may open no further topic now.
    pub(crate) fn check_topics(
        &self,
        bucket_owner: BucketOwner,
        now: Instant,
    ) -> Result<(), Denial> {
        let wait = self.time_until_token(&self.buckets.lock(), bucket_owner, Cause::TopicRate, now);
        wait.map_or(Ok(()), |wait| Err(Denial::of_rate(Cause::TopicRate, wait)))
    }

    /// Returns how long a client must wait before its next message, and why. `None` if it need not wait.
    pub(crate) fn wait(
        &self,
        bucket_owner: BucketOwner,
        now: Instant,
    ) -> Option<(Duration, Cause)> {
        let buckets = self.buckets.lock();
        let causes = [Cause::MessageRate, Cause::ByteRate, Cause::TopicRate];
        causes
            .into_iter()
            .filter_map(|cause| {
                Some((self.time_until_token(&buckets, bucket_owner, cause, now)?, cause))
            })
            .max()
    }

    /// Charges a message.
    pub(crate) fn charge_message(&self, bucket_owner: BucketOwner, bytes: usize, now: Instant) {
        let mut buckets = self.buckets.lock();
        self.charge(&mut buckets, bucket_owner, Cause::MessageRate, 1, now);
        self.charge(&mut buckets, bucket_owner, Cause::ByteRate, bytes as u64, now);
    }

    /// Charges topics that were opened for a client.
    pub(crate) fn charge_topics(&self, bucket_owner: BucketOwner, topics: u64, now: Instant) {
        self.charge(&mut self.buckets.lock(), bucket_owner, Cause::TopicRate, topics, now);
    }

    /// Charges a new session to its user's rate limit. The sessions of guests are not charged.
    ///
    /// # Errors
    ///
    /// The client's principal has begun too many. Nothing is charged then.
    pub(crate) fn charge_new_session(
        &self,
        permit: &AccessPermit,
        now: Instant,
    ) -> Result<(), Denial> {
        if permit.principal().is_none() {
            return Ok(());
        }
        let bucket_owner = self.sessionless_buckets(permit);
        let mut buckets = self.buckets.lock();
        if let Some(wait) = self.time_until_token(&buckets, bucket_owner, Cause::SessionRate, now) {
            return Err(Denial::of_rate(Cause::SessionRate, wait));
        }
        self.charge(&mut buckets, bucket_owner, Cause::SessionRate, 1, now);
        Ok(())
    }

    /// Checks the rates of requests that cannot be delayed, and refuses those over the limit: a message without a
    /// session, and a request for a new topic.
    ///
    /// An empty bucket for new topics refuses only a topic that does not exist yet.
    pub(super) fn check_request(
        &self,
        hub: &Hub,
        permit: &AccessPermit,
        intent: Intent,
    ) -> Result<(), Denial> {
        let is_message = !intent.reads();
        if !is_message && permit.principal().is_none() {
            return Ok(()); // It will have a new session, or one whose messages are slowed.
        }
        let bucket_owner = self.sessionless_buckets(permit);
        let now = clock::now();
        let wait = |cause| self.time_until_token(&self.buckets.lock(), bucket_owner, cause, now);
        for cause in [Cause::MessageRate, Cause::ByteRate] {
            if is_message && let Some(wait) = wait(cause) {
                return Err(Denial::of_rate(cause, wait));
            }
        }
        match wait(Cause::TopicRate) {
            Some(wait)
                if hub.read(|core| core.replica().topics().find(permit.topic()).is_none()) =>
            {
                Err(Denial::of_rate(Cause::TopicRate, wait))
            }
            _ => Ok(()),
        }
    }

    /// Finds the first rule that matches `path`, and derives the client's bucket keys under that rule.
    ///
    /// `sender` is charged for messages and bytes, and `owner` for new sessions and topics.
    fn bucket_owner_for(
        &self,
        path: &str,
        sender: ClientIdentity<'_>,
        owner: ClientIdentity<'_>,
    ) -> BucketOwner {
        let rule = self.rule_of(path);
        // A session has the rate of a channel in each of its topics, so that one room's slow mode delays no other.
        let has_session = matches!(sender, ClientIdentity::Session(_) | ClientIdentity::Reader(_));
        let topic = (has_session && matches!(rule, Rule::Channel(_))).then_some(path);
        let sender = self.hasher.hash_one((rule, sender, topic));
        BucketOwner { rule, sender, owner: self.hasher.hash_one((rule, owner)) }
    }

    fn rule_of(&self, path: &str) -> Rule {
        let of_channel = self.channels.index_of(path).map(Rule::Channel);
        of_channel.filter(|&rule| self.rates_of(rule).is_some()).unwrap_or_else(|| {
            let pattern = self.rules.iter().position(|(template, _)| template.matches(path));
            pattern.map_or(Rule::Default, Rule::Pattern)
        })
    }

    fn rates_of(&self, rule: Rule) -> Option<Rates> {
        match rule {
            Rule::Channel(index) => self.channels.get(index)?.rates,
            Rule::ChannelReads(index) => {
                let rates = self.channels.get(index)?.rates?;
                let count = rates.messages.count.max(MIN_READS);
                Some(rates.messages(Rate { count, ..rates.messages }))
            }
            Rule::Pattern(index) => self.rules.get(index).map(|(_, rates)| *rates),
            Rule::Refusals => Some(REFUSALS),
            Rule::Default => None,
        }
    }

    /// Returns the key and the rate of one bucket.
    fn bucket(&self, bucket_owner: BucketOwner, cause: Cause) -> ((u64, Cause), Rate) {
        let rates = self.rates_of(bucket_owner.rule).unwrap_or_default();
        let (key, rate) = match cause {
            Cause::ByteRate => (bucket_owner.sender, rates.bytes),
            Cause::SessionRate => (bucket_owner.owner, rates.sessions),
            Cause::TopicRate => (bucket_owner.owner, rates.topics),
            _ => (bucket_owner.sender, rates.messages),
        };
        ((key, cause), rate)
    }

    /// Returns how long it takes until a bucket has a token again. `None` if it has one now.
    ///
    /// `debt` is the time until the bucket is full again. An empty bucket takes `rate.period` to fill, so a token is
    /// available if the debt plus the cost of one token fits into that period.
    fn time_until_token(
        &self,
        buckets: &Buckets,
        bucket_owner: BucketOwner,
        cause: Cause,
        now: Instant,
    ) -> Option<Duration> {
        let (key, rate) = self.bucket(bucket_owner, cause);
        let debt = *buckets.full_at.get(&key).filter(|full_at| **full_at > now)? - now;
        (debt + rate.cost(1)).checked_sub(rate.period).filter(|wait| !wait.is_zero())
    }

    /// Takes `amount` tokens from a bucket. First removes the entries of full buckets if the map has grown.
    ///
    /// A bucket is stored as the time at which it is full again, so taking tokens moves that time ahead. The next
    /// cleanup is due once the map has doubled, plus 64 entries so that a small map is not cleaned constantly.
    fn charge(
        &self,
        buckets: &mut Buckets,
        bucket_owner: BucketOwner,
        cause: Cause,
        amount: u64,
        now: Instant,
    ) {
        if buckets.full_at.len() >= buckets.sweep_at {
            buckets.full_at.retain(|_, full_at| *full_at > now);
            buckets.sweep_at = 64 + 2 * buckets.full_at.len();
            buckets.full_at.shrink_to(buckets.sweep_at);
        }
        let (key, rate) = self.bucket(bucket_owner, cause);
        let full_at = buckets.full_at.entry(key).or_insert(now);
        *full_at = now.max(*full_at) + rate.cost(amount);
    }
}

tokio::task_local! {
    /// How many topics the handler in this task has opened.
    static OPENED: Cell<u64>;
}

/// Runs a handler, and returns how many topics it has opened.
pub(crate) async fn counting_topics<T>(handler: impl Future<Output = T>) -> (T, u64) {
    OPENED.scope(Cell::new(0), async { (handler.await, OPENED.with(Cell::get)) }).await
}

/// Counts topics for the handler in this task, if there is one.
pub(crate) fn note_opened_topics(topics: u64) {
    let _ = OPENED.try_with(|opened| opened.set(opened.get() + topics));
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn limiter(rates: Rates) -> RateLimiter {
        let mut limiter = RateLimiter::default();
        limiter.add(Template::parse("/tight").unwrap(), rates).unwrap();
        limiter
    }

    fn bucket_owner_for(limiter: &RateLimiter, path: &str, session: u128) -> BucketOwner {
        let ana = Principal::new("ana").unwrap();
        limiter.buckets_of(path, SessionId::from_bits(session), Some(&ana))
    }

    #[test]
    fn a_burst_passes_and_then_the_average_rate() {
        let limiter = limiter(Rates::default().messages(Rate::per_second(4)));
        let tight = bucket_owner_for(&limiter, "/tight", 1);
        let now = clock::now();
        for _ in 0..4 {
            assert_eq!(limiter.wait(tight, now), None);
            limiter.charge_message(tight, 1, now);
        }
        assert_eq!(limiter.wait(tight, now), Some((SECOND / 4, Cause::MessageRate)));
        assert_eq!(limiter.wait(tight, now + SECOND / 4), None);
        for other in
            [bucket_owner_for(&limiter, "/tight", 2), bucket_owner_for(&limiter, "/other", 1)]
        {
            assert_eq!(limiter.wait(other, now), None);
        }
    }

    #[test]
    fn a_message_beyond_the_limit_of_bytes_passes_and_delays_the_next() {
        let limiter = limiter(Rates::default().bytes(Rate::per_second(1_000)));
        let tight = bucket_owner_for(&limiter, "/tight", 1);
        let now = clock::now();
        limiter.charge_message(tight, 3_000, now);
        let wait = 2 * SECOND + SECOND / 1_000;
        assert_eq!(limiter.wait(tight, now), Some((wait, Cause::ByteRate)));
    }

    #[test]
    fn the_sessions_of_a_principal_share_their_limit_of_topics() {
        let limiter = limiter(Rates::default().topics(Rate::per_second(2)));
        let now = clock::now();
        limiter.charge_topics(bucket_owner_for(&limiter, "/tight", 1), 2, now);
        let wait = limiter.wait(bucket_owner_for(&limiter, "/tight", 2), now);
        assert_eq!(wait, Some((SECOND / 2, Cause::TopicRate)));
    }

    #[test]
    fn full_buckets_take_no_memory() {
        let limiter = limiter(Rates::UNLIMITED);
        let start = clock::now();
        for session in 0..10_000 {
            let path = ["/tight", "/other"][session as usize % 2];
            limiter.charge_message(
                bucket_owner_for(&limiter, path, session.into()),
                1 << 20,
                start + SECOND * session,
            );
        }
        assert!(limiter.buckets.lock().full_at.len() < 100);
    }

    #[test]
    fn a_rate_that_allows_nothing_is_invalid() {
        for rate in [Rate::per_second(0), Rate::new(1, Duration::ZERO), Rate::new(1, Duration::MAX)]
        {
            let template = Template::parse("*").unwrap();
            assert!(RateLimiter::default().add(template, Rates::default().sessions(rate)).is_err());
        }
    }
}
