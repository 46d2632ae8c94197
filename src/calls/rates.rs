//! The rate limits of a call: that of its connection, and that of its channel.
//!
//! A rate limit delays the next call, and so does a node that is behind. The client's mailbox then fills, and its
//! transport stops reading, as it does for a slow handler. So one wait here slows every transport. Two kinds of calls do
//! not wait: an ephemeral one beyond its channel's rate is dropped, and one that would time out first is refused.

use std::time::{Duration, Instant};

use super::{
    ClusterLookup,
    call::{ClientCall, Target},
    channel::Channel,
    connection::Connection,
    run::Halt,
};
use crate::{
    base::clock,
    hub::{BucketOwner, Denial, RefusedClient, counting_topics},
    message::{Refusal, refusal::code},
    proto::{CloseReason, PushQueue},
};

/// How long a call without a deadline may wait. Our clients give it up after 30 s, and its handler needs some of that.
const LONGEST_WAIT: Duration = Duration::from_secs(29);

impl Connection {
    /// Waits until both rates allow the first run of a call, and charges the connection's.
    pub(super) async fn pass_rates(&self, call: &mut ClientCall) -> Result<(), Halt> {
        if !matches!(call.target, Target::Asker) {
            self.hub().counters().received();
        }
        if call.stored().is_some_and(|push| push.queue == PushQueue::Requests) {
            return Ok(()); // It has waited, and is charged once it is answered.
        }
        let limiter = self.hub().gate().limiter();
        let own = buckets_for(call, self.own.buckets);
        if self.must_wait(own, call.began) {
            Box::pin(self.wait_or_refuse(call, own, self.subject())).await?;
        }
        limiter.charge_message(own, call.bytes, call.began);
        let channel = match &call.target {
            Target::Channel(_, Some(cached)) => cached.channel.buckets,
            Target::Channel(topic, None) if topic != self.own.topic() => {
                limiter.buckets_of(topic, self.id(), self.session().principal())
            }
            _ => return Ok(()),
        };
        if channel == self.own.buckets {
            return Ok(());
        }
        match limiter.check(buckets_for(call, channel), call.began) {
            Ok(()) => Ok(()),
            Err(denial) if call.is_ephemeral() => {
                let why = "it exceeds its channel's rate";
                self.record_dropped_ephemeral(&self.sender_of(call), denial.cause(), why);
                Err(Halt::Abandoned)
            }
            Err(_) => Box::pin(self.wait_or_refuse(call, channel, self.sender_of(call))).await,
        }
    }

    /// Charges a call that its guard has admitted to its channel's own rate, if there is one.
    pub(super) fn charge_channel(&self, call: &ClientCall, channel: &Channel) {
        if channel.buckets != self.own.buckets {
            let buckets = buckets_for(call, channel.buckets);
            self.hub().gate().limiter().charge_message(buckets, call.bytes, clock::now());
        }
    }

    /// Waits until the node has capacity and the client's rate limits allow its next message. Returns false if the
    /// client is over its limits and the application has ended the session: the caller then drops the message, so that
    /// the backlog of a flooding client is not worked off.
    pub(super) async fn try_wait_for_rate(
        &self,
        buckets: BucketOwner,
        subject: impl FnOnce() -> RefusedClient,
    ) -> bool {
        let hub = self.hub();
        hub.load().wait_for_capacity().await;
        if hub.gate().limiter().wait(buckets, clock::now()).is_none() {
            return true;
        }
        let is_dismissed = || {
            let closed = hub.read(|core| core.replica().closed(self.id()));
            closed.is_some_and(|closed| closed.reason == CloseReason::Application)
        };
        if !is_dismissed() {
            Box::pin(self.directory().wait_for_rate_limits(buckets, &subject())).await;
        }
        !is_dismissed()
    }

    /// Charges a message to the connection's rate.
    pub(super) fn charge(&self, bytes: usize, now: Instant) {
        self.hub().gate().limiter().charge_message(self.own.buckets, bytes, now);
    }

    fn must_wait(&self, buckets: BucketOwner, now: Instant) -> bool {
        self.hub().load().is_behind(now) || self.hub().gate().limiter().wait(buckets, now).is_some()
    }

    /// Waits for a rate, unless the call's client would give up first. Such refusals have a rate of their own, so that a
    /// flood of them is slowed too.
    async fn wait_or_refuse(
        &self,
        call: &mut ClientCall,
        buckets: BucketOwner,
        subject: RefusedClient,
    ) -> Result<(), Halt> {
        call.note_wait();
        let denial = self.hub().gate().limiter().check(buckets, clock::now()).err();
        let denial = denial.filter(|denial| self.would_time_out(call, denial));
        let awaited = if denial.is_some() { self.own.buckets.for_refusals() } else { buckets };
        if !self.try_wait_for_rate(awaited, || subject.clone()).await {
            return Err(Halt::Abandoned);
        }
        call.began = clock::now();
        let Some(denial) = denial else { return Ok(()) };
        self.hub().gate().limiter().charge_message(awaited, call.bytes, call.began);
        self.check_still_wanted(call)?;
        let denial = self.hub().gate().refusals().refuse(&subject, denial);
        Err(Halt::Failed(refusal_of(&denial).into()))
    }

    /// Returns whether the client of a call gives it up before a rate would admit it. A call that a lost node may have
    /// begun must run in any case.
    fn would_time_out(&self, call: &ClientCall, denial: &Denial) -> bool {
        let patience = call.deadline.map_or(LONGEST_WAIT, |deadline| deadline.time_left());
        call.stored().is_some_and(|push| {
            call.is_for_app
                && push.key.is_call()
                && denial.retry_after() >= Some(patience)
                && !self.hub().read(|core| core.is_inherited(self.id(), &push.key))
        })
    }
}

impl ClusterLookup {
    /// Waits until a client's rate limits allow its next message, or the node shuts down.
    pub(super) async fn wait_for_rate_limits(&self, buckets: BucketOwner, subject: &RefusedClient) {
        let gate = self.hub.gate();
        while let Some((wait, cause)) = gate.limiter().wait(buckets, clock::now()) {
            gate.refusals().slow(subject, cause);
            if self.clients.until_cancelled(tokio::time::sleep(wait)).await.is_none() {
                return;
            }
        }
    }

    /// Runs a handler's `call`, and counts the topics that it creates against the client's rate limit for new topics.
    pub(super) async fn run_charging_new_topics<T>(
        &self,
        buckets: BucketOwner,
        call: impl Future<Output = T>,
    ) -> T {
        let (result, topics) = counting_topics(call).await;
        if topics > 0 {
            self.hub.gate().limiter().charge_topics(buckets, topics, clock::now());
        }
        result
    }
}

fn buckets_for(call: &ClientCall, buckets: BucketOwner) -> BucketOwner {
    if call.is_ephemeral() { buckets.for_ephemeral_calls() } else { buckets }
}

/// Returns the refusal that says when a rate admits the next call.
fn refusal_of(denial: &Denial) -> Refusal {
    let millis = denial.retry_after().unwrap_or_default().as_nanos().div_ceil(1_000_000) as u64;
    Refusal::temporary(format!("too many calls: try again in {} s", millis.div_ceil(1_000)))
        .with_code(code::RATE_LIMITED)
        .with_data(serde_json::json!({ "retryAfterMs": millis }))
}
