//! [`Handlers`]: the route of one kind of channel. It finds the handler of each call, runs it, and leaves its answer
//! with the current call.
//!
//! Whatever a handler does wrong fails only its call.

use std::{
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response};
use serde_json::value::RawValue;
use tokio::time::timeout;
use tracing::{Instrument, info_span};

use super::{
    Result,
    answer::Outcome,
    call_key::CallKey,
    channel::{BoundChannel, HandlerInfo, HandlerKind},
    functions::{Bound, CallReason},
    refuse,
    transactions::{TransactionalCall, Transactions},
};
use crate::{
    api::{
        directory::CallCount,
        handler::{AnyHandler, HandlerError},
        session::Session,
    },
    base::{CauseLimiter, clock, logging::warn, message_of, without_data},
    hub::{Call, CallCounts, CurrentCall, HANDLER_TIME_LIMIT, hide_if_left},
    id::Principal,
    message::{Message, event::Named, refusal::code},
    proto::{CallError, ChannelPart, Close, FailureKind},
};

/// After how long a handler is reported, because it delays its client's later calls to that channel.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(1);

/// The handlers of one kind of channel, on one node.
pub(super) struct Handlers {
    pattern: Arc<str>,
    handlers: Vec<NamedHandler>,
    max_message_bytes: Option<usize>,
    has_state: bool,
    transactions: Option<Arc<dyn Transactions>>,
}

struct NamedHandler {
    info: HandlerInfo,
    function: Bound<Outcome>,
    counts: Arc<CallCounts>,
    slow_runs: AtomicU64,
    delay_warnings: CauseLimiter,
}

/// One call, from the moment that its handler is known.
struct Run<'a> {
    channel: &'a Handlers,
    handler: &'a NamedHandler,
    session: &'a Session,
    data: &'a RawValue,
}

impl Handlers {
    /// Creates the handlers of a channel, each with its own counters and its own throttle for warnings.
    pub(super) fn new(channel: &BoundChannel, transactions: Option<Arc<dyn Transactions>>) -> Self {
        let handlers = channel.handlers.iter().map(|(info, function)| NamedHandler {
            info: *info,
            function: function.clone(),
            counts: Arc::new(CallCounts::new(clock::now())),
            slow_runs: AtomicU64::new(0),
            delay_warnings: CauseLimiter::default(),
        });
        Self {
            pattern: channel.pattern.as_str().into(),
            handlers: handlers.collect(),
            max_message_bytes: channel.settings.max_message_bytes,
            has_state: channel.load.is_some(),
            transactions,
        }
    }

    /// Finds the handler that a call names, and runs it.
    async fn handle(&self, session: &Session, message: Message) -> Result<(), CallError> {
        let (handler, data) =
            self.find(session, &message).map_err(HandlerError::into_call_error)?;
        CurrentCall::set_handler(&self.pattern, Some(handler.info.name));
        Run { channel: self, handler, session, data }.run_and_count().await
    }

    /// Returns the handler of a call, and the call's data. A key in the call becomes the id of the current call.
    fn find<'a>(
        &self,
        session: &Session,
        message: &'a Message,
    ) -> Result<(&NamedHandler, &'a RawValue)> {
        if let Some(limit) = self.max_message_bytes.filter(|&limit| message.len() > limit) {
            let why =
                format!("the call has {} bytes, and this channel takes {limit}", message.len());
            return refuse(code::TOO_LARGE, why);
        }
        let Some(Named { name, data, options }) = Named::parse(message) else {
            return refuse(code::INVALID_DATA, r#"a call is the JSON text ["name", data]"#);
        };
        if let Some(options) = options
            && let Some(key) = CallKey::parse(options, session.principal())?
        {
            CurrentCall::set_keyed_id(key.call_id(session.path(), &name));
        }
        match self.handlers.iter().find(|handler| handler.info.name == name) {
            Some(handler) => Ok((handler, data)),
            None => {
                session.hub().check_peers_lack(session.path(), ChannelPart::Handler(&name))?;
                refuse(code::UNKNOWN_EVENT, format!("this channel has no handler \"{name:.64}\""))
            }
        }
    }
}

impl Run<'_> {
    /// Runs the handler, and adds that run to the tally of its call.
    ///
    /// Warns if the handler takes `SLOW_AFTER` or longer, and cancels it at `HANDLER_TIME_LIMIT`. A cancellation or a panic
    /// fails the call.
    async fn run_and_count(&self) -> Result<(), CallError> {
        let NamedHandler { info, counts, slow_runs, .. } = self.handler;
        let _running = self.session.hub().app_runs().token();
        let began = clock::now();
        let span = || info_span!("call", channel = &*self.channel.pattern, event = info.name);
        let running = AssertUnwindSafe(async { self.answer().instrument(span()).await });
        let mut running = pin!(running.catch_unwind());
        let early_result = timeout(SLOW_AFTER, running.as_mut()).await;
        let mut ended = clock::now();
        // A handler that blocks its thread is late without a timeout.
        if ended >= began + SLOW_AFTER {
            slow_runs.fetch_add(1, Relaxed);
            self.warn_of_delay("it has run for a second");
        }
        let result = match early_result {
            Ok(result) => result,
            Err(_) => {
                let late_result =
                    timeout(HANDLER_TIME_LIMIT.saturating_sub(SLOW_AFTER), running).await;
                ended = clock::now();
                late_result.unwrap_or_else(|_| {
                    Ok(Err(format!(
                        "it was cancelled after {HANDLER_TIME_LIMIT:?}: spawn a task for long work"
                    )
                    .into()))
                })
            }
        };
        let result = result
            .unwrap_or_else(|panic| Err(format!("it panicked: {}", message_of(&*panic)).into()));
        let result = result.map_err(HandlerError::into_call_error);
        CurrentCall::with_tally(|tally| tally.add_run(counts, ended - began));
        result.map_err(|error| self.named(error))
    }

    /// Checks the caller's right to write, runs the handler, publishes its change, and sets its answer.
    async fn answer(&self) -> Result {
        let Self { handler, session, data, .. } = *self;
        let may_call = session.allowed().is_some_and(|allowed| {
            allowed.may_write
                || matches!(handler.info.kind, HandlerKind::ForReaders | HandlerKind::Query)
        });
        if !may_call {
            let first = Box::pin(self.answer_again()).await;
            return first
                .unwrap_or_else(|| refuse(code::FORBIDDEN, "you may only read this channel"));
        }
        let answer = match self.in_database() {
            Some((database, call)) if self.is_query() => {
                database.query(call).await?.publish(session)?
            }
            Some((database, call)) => database.run(call).await?,
            #[cfg(feature = "tables")]
            None if handler.info.kind == HandlerKind::Transaction => {
                Box::pin(super::tables::run_call(self.transactional())).await?
            }
            None => {
                CurrentCall::note_plain_run();
                handler.function.call(CallReason::Call(session, data)).await?.publish(session)?
            }
        };
        CurrentCall::set_answer(answer);
        Ok(())
    }

    /// Sets the outcome that an earlier run has committed, if there is one.
    async fn answer_again(&self) -> Option<Result> {
        let first = match self.handler.info.kind {
            HandlerKind::Query => return None,
            #[cfg(feature = "tables")]
            HandlerKind::Transaction => super::tables::answer_again(self.transactional()).await,
            _ => {
                let (database, call) = self.in_database()?;
                database.look_up(call).await
            }
        };
        Some(match first {
            Ok(answer) => {
                CurrentCall::set_answer(answer?);
                Ok(())
            }
            Err(error) => Err(error),
        })
    }

    fn is_query(&self) -> bool {
        self.handler.info.kind == HandlerKind::Query
    }

    /// Returns the database and its view of the call, if the handler takes `Tx`.
    fn in_database(&self) -> Option<(&dyn Transactions, TransactionalCall<'_>)> {
        let takes_tx = self.handler.function.transactions > 0;
        Some((self.channel.transactions.as_deref().filter(|_| takes_tx)?, self.transactional()))
    }

    fn transactional(&self) -> TransactionalCall<'_> {
        let Self { channel, handler: NamedHandler { info, function, .. }, session, data } = *self;
        let has_state = channel.has_state;
        TransactionalCall { session, name: info.name, data, handler: function, has_state }
    }

    /// Adds the event's name to an error's cause, which the session logs. Warns if the error asks for another run.
    fn named(&self, mut error: CallError) -> CallError {
        let info = self.handler.info;
        if let CallError::Failed(failed) = &mut error {
            if failed.kind == FailureKind::Retry {
                self.warn_of_delay(&format!(
                    "it asks for another run: {}",
                    without_data(&failed.cause)
                ));
            }
            failed.cause = format!("call {:?}: {}", info.name, failed.cause).into();
        }
        error
    }

    /// Logs a throttled warning that this handler delays its client's later calls. A query delays none.
    fn warn_of_delay(&self, cause: &str) {
        if self.is_query() {
            return;
        }
        let principal = self.session.principal().map(Principal::as_str);
        if let Some(times) = self.handler.delay_warnings.count(cause, principal, clock::now()) {
            let (channel, event) = (&*self.channel.pattern, self.handler.info.name);
            let topic = self.session.path().as_str();
            warn!(
                channel,
                event,
                topic,
                principal,
                cause,
                times,
                "slow handler delays its client's later calls"
            );
        }
    }
}

impl AnyHandler for Handlers {
    fn is_channel(&self) -> bool {
        true
    }

    /// Returns for each handler how many calls have succeeded, were refused, have failed, and how long they took.
    fn call_counts(&self) -> Vec<CallCount> {
        let counts = self.handlers.iter().map(|handler| CallCount {
            pattern: Arc::clone(&self.pattern),
            event: handler.info.name,
            totals: handler.counts.totals(),
            slow: handler.slow_runs.load(Relaxed),
            times: handler.counts.times(),
            recent: handler.counts.recent(clock::now()),
        });
        counts.collect()
    }

    fn answer_again<'a>(
        &'a self,
        session: &'a Session,
        message: &'a Message,
    ) -> BoxFuture<'a, Option<Result<(), CallError>>> {
        Box::pin(async move {
            let is_transaction = |it: &NamedHandler| it.info.kind == HandlerKind::Transaction;
            if self.transactions.is_none() && !self.handlers.iter().any(is_transaction) {
                return None;
            }
            let (handler, data) = self.find(session, message).ok()?;
            let run = Run { channel: self, handler, session, data };
            Some(run.answer_again().await?.map_err(HandlerError::into_call_error))
        })
    }

    fn has_ready(&self) -> bool {
        false
    }

    fn names_topics(&self) -> bool {
        false
    }

    fn request<'a>(
        &'a self,
        _: &'a Session,
        _: Request<Bytes>,
    ) -> BoxFuture<'a, Option<Response<Bytes>>> {
        Box::pin(async { None })
    }

    /// Passes a client's message to the handler that it names. Joins a new session to its channel, and removes the
    /// presence attributes of a client that unsubscribes. Ignores all other calls.
    fn call<'a>(
        &'a self,
        session: &'a Session,
        call: Call,
    ) -> BoxFuture<'a, Result<(), CallError>> {
        match call {
            Call::Message(message) => Box::pin(self.handle(session, message)),
            Call::Ready => {
                Box::pin(async { Ok(session.join(session.path()).await.map_err(Close::from)?) })
            }
            Call::Unsubscribed(_) => Box::pin(async {
                session
                    .hub()
                    .with(|core, now| hide_if_left(core, session.id(), session.path(), now));
                Ok(())
            }),
            _ => Box::pin(async { Ok(()) }),
        }
    }
}
