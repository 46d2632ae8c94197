//! One topic that a gRPC client reads: a session that is attached to the client's stream.
//!
//! A client may acknowledge messages by sending its position. From then on only these positions
//! count. If the client has never sent one, its messages count as received once the connection has
//! outlasted the TCP timeout, as with event streams.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_core::Stream;
use prost::Message as _;
use tonic::Status;

use super::{dispatcher, message::AtmosphereMessage};
use crate::{
    base::{clock, logging::debug},
    id::TopicName,
    proto::{Batch, Close, Core, Entry, Position},
    server::{
        Feed,
        encoding::dialect::form,
        feed::{BUDGET, TimedMark},
        history,
        signals::Alarm,
    },
};

/// A topic that a client reads. Its session is detached when this is dropped.
#[derive(Debug)]
pub(super) struct GrpcSubscription {
    pub(super) feed: Feed,
    pub(super) topic: TopicName,
    mark: TimedMark,
    /// True if the client acknowledges by position.
    acknowledges: bool,
    alarm: Alarm,
}

/// A request for history: the maximum number of messages, and the position before which they end.
pub(super) type AskedHistory = Option<(usize, Option<Position>)>;

impl GrpcSubscription {
    pub(super) fn new(feed: Feed, topic: TopicName) -> Self {
        debug!(resumed = feed.attached().resumed, "gRPC client subscribed");
        let alarm = Alarm::new(clock::now() + TimedMark::SOUND_FOR);
        Self { feed, topic, mark: TimedMark::default(), acknowledges: false, alarm }
    }

    /// Appends the encoded messages for the client to `out`. Ready once the session is over.
    pub(super) fn poll(&mut self, out: &mut VecDeque<Bytes>, cx: &mut Context<'_>) -> Poll<Close> {
        match self.feed.poll(BUDGET, None, cx) {
            Poll::Ready(Ok((mut batch, _))) => self.write(&mut batch, out),
            Poll::Ready(Err(close)) => return Poll::Ready(close),
            Poll::Pending => {}
        }
        self.poll_alarm(cx);
        Poll::Pending
    }

    /// Acknowledges everything up to `position`.
    pub(super) fn acknowledge(&mut self, position: &Position) {
        self.acknowledges = true;
        if self.feed.has_reached_mark(&self.topic, position) {
            self.mark.acknowledge(&self.feed);
        }
    }

    /// Returns the ACK of the subscription, followed by the requested history. Without a position,
    /// the history ends where live delivery begins, so that the client gets each message once. A
    /// session that is not in the topic gets only the ACK.
    pub(super) fn ack(&self, asked: AskedHistory) -> Vec<Bytes> {
        let ack = AtmosphereMessage::ack(self.topic.as_str(), self.feed.session());
        let page = asked.and_then(|(at_most, before)| {
            let given = |core: &Core| core.given(self.feed.key(), &self.topic).cloned();
            let before = |core: &Core| before.or_else(|| given(core));
            history::page_for(self.feed.hub(), self.feed.session(), &self.topic, before, at_most)
        });
        let Some(page) = page else { return vec![ack.encode_to_vec().into()] };
        let messages = page.entries.iter().map(|entry| delivery(entry, self.topic.as_str()));
        let ack = Bytes::from(ack.with_history(&page).encode_to_vec());
        [ack].into_iter().chain(messages).collect()
    }

    fn write(&mut self, batch: &mut Batch, out: &mut VecDeque<Bytes>) {
        if let Some(text) = batch.presence.take() {
            let shown = AtmosphereMessage::presence(self.topic.as_str(), &text);
            out.push_back(shown.encode_to_vec().into());
        }
        for gap in batch.gaps.drain(..) {
            out.push_back(AtmosphereMessage::gap(&gap).encode_to_vec().into());
        }
        let subscribed = self.topic.as_str();
        let last = batch.entries.pop();
        for entry in batch.fleeting.drain(..).chain(batch.entries.drain(..)) {
            out.push_back(delivery(&entry, subscribed));
        }
        if let Some(last) = last {
            let last = delivery(&last, subscribed);
            out.push_back(match self.feed.token(&self.topic) {
                Some(token) => {
                    Bytes::from([&last[..], &AtmosphereMessage::position(token)[..]].concat())
                }
                None => last,
            });
        }
        self.mark.start(&self.feed);
    }

    /// Acknowledges the timed mark once it is due.
    fn poll_alarm(&mut self, cx: &mut Context<'_>) {
        while let Some(due) = self.mark.due()
            && !self.acknowledges
        {
            if self.alarm.due() != due {
                self.alarm.set(due);
            }
            if self.alarm.poll(cx).is_pending() {
                return;
            }
            self.mark.acknowledge(&self.feed);
        }
    }
}

/// Encodes a message once for all of its readers. A message to one session alone has no other
/// reader, so its encoded form is not kept.
fn delivery(entry: &Entry, subscribed: &str) -> Bytes {
    let encode = |entry: &Entry| AtmosphereMessage::delivery(entry, subscribed);
    match entry.topic().private_session() {
        Some(_) => encode(entry),
        None => entry.form(form::GRPC, encode).clone(),
    }
}

/// The response stream of a `Subscribe` call: a confirmation, then the messages of one topic.
pub(super) struct SubscribeCall {
    /// `None` once the session is over.
    subscription: Option<GrpcSubscription>,
    out: VecDeque<Bytes>,
}

impl SubscribeCall {
    pub(super) fn new(subscription: GrpcSubscription, asked: AskedHistory) -> Self {
        let out = VecDeque::from(subscription.ack(asked));
        Self { subscription: Some(subscription), out }
    }
}

impl Stream for SubscribeCall {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { subscription, out } = &mut *self;
        let Some(open) = subscription else { return Poll::Ready(None) };
        if out.is_empty()
            && let Poll::Ready(close) = open.poll(out, cx)
        {
            *subscription = None;
            return Poll::Ready(Some(Err(dispatcher::status_of(&close))));
        }
        match out.pop_front() {
            Some(message) => Poll::Ready(Some(Ok(message))),
            None => Poll::Pending,
        }
    }
}
