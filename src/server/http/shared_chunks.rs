//! Shares a long-running response with the hub's fan-out loop, which then writes new messages without waking the
//! connection's task.
//!
//! The application's middleware hides the body's type, so the response carries a [`WriterSlot`] to its connection.

use std::{
    future::poll_fn,
    io,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{BoxBody, Io, chunks::Chunks};
use crate::hub::FanOutTarget;

/// An extension of a response, through which its body learns who writes it.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct WriterSlot(Arc<OnceLock<(Weak<dyn FanOutTarget>, Waker)>>);

impl WriterSlot {
    /// Returns the response's writer, if that polls the body with `cx`. Middleware may poll the body in another
    /// task, which then needs to be woken.
    pub(in crate::server) fn writer(&self, cx: &Context<'_>) -> Option<Weak<dyn FanOutTarget>> {
        let (writer, task) = self.0.get()?;
        task.will_wake(cx.waker()).then(|| Weak::clone(writer))
    }
}

/// Writes a body to its end. Returns the connection, and what the client has sent meanwhile.
///
/// # Errors
///
/// The connection or the body has failed.
pub(super) async fn write<IO: Io>(
    chunks: Chunks<IO, BoxBody>,
    slot: Option<WriterSlot>,
) -> io::Result<(IO, Bytes)> {
    let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let shared = Arc::new(SharedChunks { chunks: Mutex::new(Some(chunks)), task });
    if let Some(WriterSlot(slot)) = slot {
        slot.get_or_init(|| (Arc::downgrade(&shared) as _, shared.task.clone()));
    }
    let written =
        poll_fn(|cx| shared.chunks.lock().as_mut().expect(ONLY_THE_TASK_TAKES).poll_write(cx))
            .await;
    let chunks = shared.chunks.lock().take().expect(ONLY_THE_TASK_TAKES);
    written.map(|()| chunks.into_parts())
}

const ONLY_THE_TASK_TAKES: &str = "only this task takes the response, when it has ended";

struct SharedChunks<IO> {
    /// `None` once the response has ended.
    chunks: Mutex<Option<Chunks<IO, BoxBody>>>,
    task: Waker,
}

impl<IO> SharedChunks<IO> {
    /// Runs a step in place of the task. Returns false if work is left for the task.
    fn try_step(&self, step: fn(&mut Chunks<IO, BoxBody>, &mut Context<'_>) -> bool) -> bool {
        let Some(mut chunks) = self.chunks.try_lock() else { return false };
        chunks.as_mut().is_some_and(|chunks| step(chunks, &mut Context::from_waker(&self.task)))
    }
}

impl<IO: Io> FanOutTarget for SharedChunks<IO> {
    fn try_queue(&self) -> bool {
        self.try_step(Chunks::try_queue)
    }

    fn try_flush(&self) -> bool {
        self.try_step(Chunks::try_flush)
    }

    fn wake(&self) {
        self.task.wake_by_ref();
    }
}
