//! Protects the tasks of a node from panics in the application's log subscriber.
//!
//! A subscriber of `tracing` is application code, and may panic: that of `tracing-subscriber` does
//! once standard error is closed. So a node logs through a [`PanicGuard`], which catches the panic. The
//! log line is lost, and the task continues.
//!
//! The tasks of clients have no guard. It would cost memory for each client and time for each poll, and it
//! would hide the subscriber's layers, such as that of OpenTelemetry, from handlers. Code that runs in these
//! tasks, or in the application's, logs with the macros of this module instead.

use std::{
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind},
};

use tracing::{
    Dispatch, Event, Id, Metadata, Subscriber,
    dispatcher::{get_default, set_default},
    instrument::WithSubscriber,
    level_filters::LevelFilter,
    span::{Attributes, Record},
    subscriber::{Interest, NoSubscriber},
};
use tracing_core::span::Current;

/// A subscriber that passes everything on to the application's subscriber, and catches its panics.
struct PanicGuard(Dispatch);

/// Returns the current subscriber behind a [`PanicGuard`], so that it cannot end a task. `None` if there
/// is no subscriber.
pub(crate) fn guarded() -> Option<Dispatch> {
    let current = get_default(Dispatch::clone);
    if current.is::<NoSubscriber>() {
        return None;
    }
    Some(if current.is::<PanicGuard>() { current } else { Dispatch::new(PanicGuard(current)) })
}

/// Runs `task` with its logging guarded, so that the application's subscriber cannot end it.
pub(crate) async fn guard<F: Future>(task: F) -> F::Output {
    match guarded() {
        Some(log) => task.with_subscriber(log).await,
        None => task.await,
    }
}

/// Wraps `work` for another thread, where it logs to the caller's subscriber behind a guard.
pub(crate) fn guard_thread<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let log = guarded();
    move || {
        let _log = log.as_ref().map(set_default);
        work()
    }
}

/// Records spans with the application's own subscriber, whose layers a [`PanicGuard`] hides. Catches its panics.
#[cfg(feature = "otel")]
pub(crate) fn without_guard(record: impl FnOnce()) {
    let own =
        get_default(|current| current.downcast_ref::<PanicGuard>().map(|guard| guard.0.clone()));
    let _own = own.as_ref().map(set_default);
    quietly(record);
}

/// Logs something from a task whose subscriber is not guarded, and catches panics.
pub(crate) fn quietly(log: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(log)); // The line is lost.
}

/// Does the same as `tracing::error!`, and catches a panic of the subscriber.
macro_rules! quiet_error {
    ($($line:tt)+) => { $crate::base::logging::quietly(|| tracing::error!($($line)+)) };
}
pub(crate) use quiet_error as error;

/// Does the same as `tracing::warn!`, and catches a panic of the subscriber.
macro_rules! quiet_warn {
    ($($line:tt)+) => { $crate::base::logging::quietly(|| tracing::warn!($($line)+)) };
}
pub(crate) use quiet_warn as warn;

/// Does the same as `tracing::info!`, and catches a panic of the subscriber.
macro_rules! quiet_info {
    ($($line:tt)+) => { $crate::base::logging::quietly(|| tracing::info!($($line)+)) };
}
pub(crate) use quiet_info as info;

/// Does the same as `tracing::debug!`, and catches a panic of the subscriber.
macro_rules! quiet_debug {
    ($($line:tt)+) => { $crate::base::logging::quietly(|| tracing::debug!($($line)+)) };
}
pub(crate) use quiet_debug as debug;

/// Does the same as `tracing::trace!`, and catches a panic of the subscriber.
macro_rules! quiet_trace {
    ($($line:tt)+) => { $crate::base::logging::quietly(|| tracing::trace!($($line)+)) };
}
pub(crate) use quiet_trace as trace;

impl PanicGuard {
    fn catch_panic<T>(&self, otherwise: T, call: impl FnOnce(&Dispatch) -> T) -> T {
        catch_unwind(AssertUnwindSafe(|| call(&self.0))).unwrap_or(otherwise)
    }
}

impl Subscriber for PanicGuard {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        self.catch_panic(Interest::sometimes(), |inner| inner.register_callsite(metadata))
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF) // The application's subscriber gives the hint itself.
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.catch_panic(false, |inner| inner.enabled(metadata))
    }

    fn new_span(&self, attributes: &Attributes<'_>) -> Id {
        self.catch_panic(Id::from_u64(u64::MAX), |inner| inner.new_span(attributes))
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.catch_panic((), |inner| inner.record(span, values));
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.catch_panic((), |inner| inner.record_follows_from(span, follows));
    }

    fn event(&self, event: &Event<'_>) {
        self.catch_panic((), |inner| inner.event(event));
    }

    fn enter(&self, span: &Id) {
        self.catch_panic((), |inner| inner.enter(span));
    }

    fn exit(&self, span: &Id) {
        self.catch_panic((), |inner| inner.exit(span));
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.catch_panic(span.clone(), |inner| inner.clone_span(span))
    }

    fn try_close(&self, span: Id) -> bool {
        self.catch_panic(false, |inner| inner.try_close(span))
    }

    fn current_span(&self) -> Current {
        self.catch_panic(Current::none(), Dispatch::current_span)
    }
}

/// A log for tests that keeps each line, and then panics.
#[cfg(test)]
#[derive(Clone, Default)]
pub(crate) struct PanickingLog(tokio::sync::watch::Sender<String>);

#[cfg(test)]
impl PanickingLog {
    /// Makes this the log of the current thread.
    pub(crate) fn install(&self) -> tracing::dispatcher::DefaultGuard {
        let log = self.clone();
        set_default(
            &tracing_subscriber::fmt().with_ansi(false).with_writer(move || log.clone()).into(),
        )
    }

    /// Waits for a line that contains `text`, and returns it.
    pub(crate) async fn line_with(&self, text: &str) -> String {
        let mut log = self.0.subscribe();
        let found = log.wait_for(|log| log.contains(text));
        let found = tokio::time::timeout(std::time::Duration::from_secs(60), found).await;
        found.expect(text).unwrap().lines().find(|line| line.contains(text)).unwrap().to_owned()
    }
}

#[cfg(test)]
impl std::io::Write for PanickingLog {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        self.0.send_modify(|log| log.push_str(&String::from_utf8_lossy(line)));
        panic!("standard error is closed")
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use tracing::{dispatcher::with_default, info, info_span};

    use super::*;

    /// A subscriber that panics at almost every call, and counts log lines.
    struct Broken(Arc<AtomicUsize>);

    impl Subscriber for Broken {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }

        fn new_span(&self, _: &Attributes<'_>) -> Id {
            panic!("no span")
        }

        fn record(&self, _: &Id, _: &Record<'_>) {
            panic!("no record")
        }

        fn record_follows_from(&self, _: &Id, _: &Id) {
            panic!("no record")
        }

        fn event(&self, _: &Event<'_>) {
            self.0.fetch_add(1, Ordering::Relaxed);
            panic!("no event")
        }

        fn enter(&self, _: &Id) {
            panic!("no enter")
        }

        fn exit(&self, _: &Id) {
            panic!("no exit")
        }

        fn try_close(&self, _: Id) -> bool {
            panic!("no close")
        }
    }

    #[test]
    fn a_subscriber_that_panics_does_not_end_the_task_that_logs() {
        let lines = Arc::<AtomicUsize>::default();
        with_default(&Dispatch::new(Broken(Arc::clone(&lines))), || {
            let guard = guarded().expect("there is a subscriber");
            with_default(&guard, || {
                info_span!("a span").in_scope(|| info!("in a span"));
                assert!(guarded().is_some_and(|again| again.is::<PanicGuard>()));
            });
            super::info!("without a guard");
        });
        assert_eq!(lines.load(Ordering::Relaxed), 2);
        assert!(guarded().is_none());
    }
}
