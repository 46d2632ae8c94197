//! Spans of messages: one for each publish, and one for each delivery. On any node, a delivery belongs to the
//! trace of its publish. Names and fields follow OpenTelemetry's [conventions for messaging].
//!
//! Most subscribers record no traces, and a span costs as much as the publish itself. So a thread whose span
//! turned out not to be part of a trace stops creating publish spans for a moment.
//!
//! [conventions for messaging]: https://opentelemetry.io/docs/specs/semconv/messaging/messaging-spans/

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use opentelemetry::trace::{SpanContext, TraceContextExt, TraceFlags, TraceState};
use tracing::{Span, field, info_span};
use tracing_opentelemetry::{OpenTelemetrySpanExt, get_otel_context};

use crate::{
    base::clock,
    id::{MessageId, NodeId, SessionId, TopicName},
    message::{Message, TraceContext},
    proto::Entry,
};

/// For how long a thread creates no spans of publishes after it found that its subscriber records no traces.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

thread_local! {
    /// When this thread creates the next span of a publish, to see whether its subscriber records traces.
    static RECHECK_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The span of a publish in progress.
pub(super) struct Publish(Span);

impl Publish {
    /// Begins the span of a publish. If the trace is recorded, the returned message carries it.
    ///
    /// If the `tracing` subscriber turns out to record no OpenTelemetry traces, this thread creates no such spans for
    /// `RECHECK_AFTER`.
    pub(super) fn begin(topic: &TopicName, message: Message) -> (Self, Message) {
        if RECHECK_AT.get().is_some_and(|at| clock::now() < at) {
            return (Self(Span::none()), message);
        }
        let span = info_span!(
            target: "exosphere::message",
            "publish",
            otel.name = field::Empty,
            otel.kind = "producer",
            messaging.system = "exosphere",
            messaging.operation.name = "publish",
            messaging.operation.type = "send",
            messaging.destination.name = %topic,
            messaging.message.body.size = message.len(),
            messaging.message.id = field::Empty,
            error.type = field::Empty,
        );
        if span.is_disabled() {
            return (Self(Span::none()), message);
        }
        span.record("otel.name", format!("publish {topic}"));
        if let Some(trace) = message.trace() {
            continue_trace(&span, trace);
        }
        let context = span.with_subscriber(|(id, subscriber)| get_otel_context(id, subscriber));
        let records_none = matches!(context, Some(None));
        RECHECK_AT.set(records_none.then(|| clock::now() + RECHECK_AFTER));
        let context = context.flatten().unwrap_or_default().span().span_context().clone();
        let message = if context.is_sampled() && context.is_valid() {
            message.traced(trace_context(&context))
        } else {
            message
        };
        (Self(span), message)
    }

    /// Ends the span with the result of the publish.
    pub(super) fn end<E: ToString>(self, published: &Result<MessageId, E>) {
        match published {
            _ if self.0.is_disabled() => return,
            Ok(id) => self.0.record("messaging.message.id", field::display(id)),
            Err(error) => self.0.record("error.type", error.to_string()),
        };
    }
}

/// Records that a session's connection on `node` receives a message.
pub(super) fn deliver(node: NodeId, session: SessionId, entry: &Entry) {
    let Some(trace) = entry.message().trace() else { return };
    let span = info_span!(
        target: "exosphere::message",
        parent: None,
        "deliver",
        otel.name = format!("deliver {}", entry.topic()),
        otel.kind = "consumer",
        messaging.system = "exosphere",
        messaging.operation.name = "deliver",
        messaging.operation.type = "process",
        messaging.destination.name = %entry.topic(),
        messaging.message.id = %entry.id(),
        exosphere.session = %session,
        exosphere.node = %node,
    );
    continue_trace(&span, trace);
}

/// Adds a span that has just begun to a trace.
fn continue_trace(span: &Span, trace: TraceContext) {
    let flags = TraceFlags::new(trace.flags());
    let id = trace.trace().into();
    let parent = trace.span().into();
    let is_remote = true;
    let parent = SpanContext::new(id, parent, flags, is_remote, TraceState::default());
    // This fails if no spans are recorded, and then there is no trace to join.
    let _ = span.set_parent(opentelemetry::Context::new().with_remote_span_context(parent));
}

fn trace_context(context: &SpanContext) -> TraceContext {
    let trace = context.trace_id().to_bytes();
    let span = context.span_id().to_bytes();
    let trace = u128::from_be_bytes(trace);
    let span = u64::from_be_bytes(span);
    TraceContext::new(trace, span, context.trace_flags().to_u8())
}
