//! Calls a handler in the task that read its client's message.
//!
//! Most handlers publish and return. A task for each message would cost more than such a handler, and may wake
//! another thread. So the handler is polled once where the message was read, and only what has to wait becomes
//! a task.

use std::{
    future::Future,
    sync::Arc,
    task::{Context, Waker},
};

use tracing::Span;

use super::{HandlerCall, Mailbox, MailboxFull, QueuedCall};

/// Whether no call of a mailbox runs or waits.
pub(crate) struct IsIdle(pub(crate) bool);

impl<C: HandlerCall> Mailbox<C> {
    /// Does the same as [`try_post`](Self::try_post), but calls an idle handler before it returns.
    ///
    /// The caller must hold no lock that a handler can wait for, and must not be a handler itself.
    pub(crate) fn try_call(self: &Arc<Self>, call: C) -> Result<(), MailboxFull<C>> {
        let order = self.handler.order_of(&call);
        let mut queue = self.queue.lock();
        if !queue.is_idle() {
            drop(queue);
            return self.call_after(|| self.try_post(call));
        }
        // The call skips the queue, which would allocate.
        queue.is_starting = true;
        queue.mark_running(order);
        drop(queue);
        self.start_one(QueuedCall { call, order, answer: None });
        Ok(())
    }

    /// Runs `action`, which may queue a call in this mailbox, and returns its result. If that call may begin, it does so
    /// in the current task.
    pub(super) fn call_after<T>(self: &Arc<Self>, action: impl FnOnce() -> T) -> T {
        let is_starter = self.try_become_starter();
        let result = action();
        if is_starter && let Some(queued) = self.take() {
            self.start_one(queued);
        }
        result
    }

    /// Does the same as [`call_after`](Self::call_after). If the mailbox is idle, `action` is told so, and may return its
    /// call instead of queueing it.
    pub(crate) fn call_returned_by<T>(
        self: &Arc<Self>,
        action: impl FnOnce(IsIdle) -> (T, Option<C>),
    ) -> T {
        let mut queue = self.queue.lock();
        if !queue.is_idle() || queue.ended.is_some() {
            drop(queue);
            return self.call_after(|| action(IsIdle(false)).0);
        }
        queue.is_starting = true;
        drop(queue);
        let (result, call) = action(IsIdle(true));
        let returned = call.map(|call| {
            let order = self.handler.order_of(&call);
            self.queue.lock().mark_running(order);
            QueuedCall { call, order, answer: None }
        });
        if let Some(queued) = returned.or_else(|| self.take()) {
            self.start_one(queued);
        }
        result
    }

    /// Begins a call, and leaves further ones to a new task.
    fn start_one(self: &Arc<Self>, queued: QueuedCall<C>) {
        self.start(queued);
        if !self.try_stop_starting() {
            self.spawn_starter(Span::current());
        }
    }

    /// Passes the right to begin calls on to a new task.
    pub(super) fn spawn_starter(self: &Arc<Self>, span: Span) {
        let mailbox = Arc::clone(self);
        self.tasks.spawn(span, async move { mailbox.start_due() });
    }

    /// Takes the right to begin calls. Returns false if another task has it.
    fn try_become_starter(&self) -> bool {
        !std::mem::replace(&mut self.queue.lock().is_starting, true)
    }

    /// Gives that right up, unless a call is due.
    fn try_stop_starting(&self) -> bool {
        let mut queue = self.queue.lock();
        if queue.next_due().is_none() {
            queue.stop_starting();
        }
        !queue.is_starting
    }

    fn start_due(self: &Arc<Self>) {
        while let Some(queued) = self.take() {
            self.start(queued);
        }
    }

    /// Polls a call once. If it has to wait, spawns a task that finishes it, and then begins the calls that follow it.
    fn start(self: &Arc<Self>, queued: QueuedCall<C>) {
        let mailbox = Arc::clone(self);
        let mut call = Box::pin(async move {
            mailbox.run_call(queued).await;
            mailbox
        });
        if call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            // The task polls the future again at once, which registers that task's waker.
            self.tasks.spawn(Span::current(), async move {
                let mailbox = call.await;
                if mailbox.try_become_starter() {
                    mailbox.start_due();
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use parking_lot::Mutex;
    use tokio::{sync::Notify, task};

    use super::*;
    use crate::{
        base::Tasks,
        hub::{BoundHandler, Call},
        proto::{Close, CloseReason},
    };

    /// A handler that records its calls, and whether each runs in a spawned task (a test's body is not one).
    /// It waits on the message `wait`, and panics on `panic`.
    #[derive(Clone, Default)]
    struct Recorder {
        told: Arc<Mutex<Vec<(String, bool)>>>,
        may_end: Arc<Notify>,
    }

    impl Recorder {
        fn record(&self, what: &str) {
            self.told.lock().push((what.to_owned(), task::try_id().is_some()));
        }

        fn names(&self) -> Vec<String> {
            self.told.lock().iter().map(|(name, _)| name.clone()).collect()
        }
    }

    impl BoundHandler for Recorder {
        fn call(
            &self,
            call: Call,
        ) -> Pin<Box<dyn Future<Output = Result<(), crate::proto::CallError>> + Send + '_>>
        {
            Box::pin(async move {
                let Call::Message(message) = call else { return Ok(()) };
                let text = message.as_text().unwrap();
                self.record(text);
                match text {
                    "wait" => self.may_end.notified().await,
                    "panic" => panic!("as asked"),
                    _ => return Ok(()),
                }
                self.record("waited");
                Ok(())
            })
        }

        fn end(&self, _: Close) {
            self.record("ended");
        }
    }

    /// Goal: a handler that need not wait runs in the caller's task. One that waits does not hold up the
    /// caller, and later messages wait for it.
    #[tokio::test]
    async fn a_handler_becomes_a_task_only_if_it_waits() {
        let recorder = Recorder::default();
        let mailbox = Arc::new(Mailbox::new(recorder.clone(), Tasks::default()));
        for text in ["a", "wait", "b", "panic", "c"] {
            mailbox.try_call(Call::Message(text.into())).unwrap();
        }
        assert_eq!(recorder.names(), ["a", "wait"]);
        recorder.may_end.notify_one();
        mailbox.ask(Call::Disconnect(CloseReason::Application)).await.unwrap();
        assert_eq!(recorder.names(), ["a", "wait", "waited", "b", "panic", "ended"]);
        let in_tasks: Vec<_> = recorder.told.lock().iter().map(|(_, is_task)| *is_task).collect();
        assert_eq!(in_tasks, [false, false, true, true, true, true]);
    }

    #[tokio::test]
    async fn a_caller_that_waits_for_an_idle_handler_spawns_no_task() {
        let recorder = Recorder::default();
        let mailbox = Arc::new(Mailbox::new(recorder.clone(), Tasks::default()));
        mailbox.ask(Call::Message("a".into())).await.unwrap();
        assert_eq!(*recorder.told.lock(), [("a".to_owned(), false)]);
    }

    #[tokio::test]
    async fn a_handler_that_panics_in_the_task_of_its_client_ends_only_the_session() {
        let recorder = Recorder::default();
        let mailbox = Arc::new(Mailbox::new(recorder.clone(), Tasks::default()));
        mailbox.try_call(Call::Message("panic".into())).unwrap();
        mailbox.try_call(Call::Message("a".into())).unwrap();
        assert_eq!(recorder.names(), ["panic", "ended"]);
    }
}
