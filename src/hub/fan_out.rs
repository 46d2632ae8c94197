//! Writes new messages to many clients in a loop, instead of waking a task for each client.
//!
//! A client's own task is woken only if the loop cannot finish the write, for example because the socket is
//! full. Each loop serves a share of the clients, so that several threads can work on one message.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tracing::Span;

use crate::base::{Tasks, clock};

/// The minimum number of clients for which a loop is cheaper than waking their tasks.
const MIN_CLIENTS: usize = 8;

/// How many clients one loop serves. It keeps its thread for about a millisecond.
const CLIENTS_PER_LOOP: usize = 128;

/// For how many clients a loop queues messages before it writes to their sockets. A system call evicts our code
/// from the processor's caches, so it is cheaper not to alternate between the two steps.
const CLIENTS_PER_GROUP: usize = 32;

/// The cluster thread spends at most one part in this many of its time on writes to clients.
const PACING_FACTOR: u32 = 4;

/// For how long the cluster thread may exceed that share in a burst.
const MAX_PACING_LEAD: Duration = Duration::from_millis(20);

/// A connection that other tasks can write to.
pub(crate) trait FanOutTarget: Send + Sync {
    /// Queues the client's new messages, without waiting. Returns false if work is left for the client's task.
    fn try_queue(&self) -> bool;

    /// Writes the queue to the socket, without waiting. Returns false if work is left for the client's task.
    fn try_flush(&self) -> bool;

    /// Wakes the client's task.
    fn wake(&self);
}

/// Starts writing new messages to these clients, in fan-out loops or in their own tasks.
///
/// Each loop is a new task that serves a share of the clients. Fewer than `MIN_CLIENTS` are not worth a loop, so their
/// own tasks are woken. For those left over at the end, dropping `waiting` does that.
pub(super) fn write_to(
    clients: impl IntoIterator<Item = Weak<dyn FanOutTarget>, IntoIter: ExactSizeIterator>,
    tasks: &Tasks,
) {
    let clients = clients.into_iter();
    if clients.len() < MIN_CLIENTS {
        for client in clients.filter_map(|client| client.upgrade()) {
            client.wake();
        }
        return;
    }
    let mut waiting = PendingClients(clients.collect());
    while waiting.0.len() >= MIN_CLIENTS {
        let first = waiting.0.len().saturating_sub(CLIENTS_PER_LOOP);
        let chunk = PendingClients(waiting.0.split_off(first));
        // Tokio's cooperative scheduling budget would make sockets look full.
        tasks.spawn(Span::none(), unconstrained(async move { chunk.write() }));
    }
}

/// Lets the cluster thread write a peer's message or confirmation to a few clients, which saves waking another thread.
///
/// Its time for that is limited, because it must keep up with peers, and must not be the only writer of a large
/// machine.
#[derive(Debug, Default)]
pub(super) struct DirectWrites {
    /// When the writes so far would have ended at the pace of [`PACING_FACTOR`].
    paced_until: Mutex<Option<Instant>>,
}

impl DirectWrites {
    /// Writes new messages to `clients` on the calling thread, and empties the list. Leaves the list unchanged if it is
    /// too long, or if this thread has used up its share of time for such writes.
    ///
    /// Each write moves `paced_until` ahead by `PACING_FACTOR` times its duration. The share is used up while
    /// `paced_until` is `MAX_PACING_LEAD` or more in the future.
    pub(super) fn try_write(&self, clients: &mut Vec<Weak<dyn FanOutTarget>>) {
        if !(1..=CLIENTS_PER_GROUP).contains(&clients.len()) {
            return;
        }
        let began = clock::now();
        let paced_until = self.paced_until.lock().map_or(began, |until| until.max(began));
        if paced_until < began + MAX_PACING_LEAD {
            PendingClients(clients.split_off(0)).write();
            let write_time = clock::now().saturating_duration_since(began);
            // A thread that was stopped during a write has not worked for all that time.
            *self.paced_until.lock() =
                Some(paced_until + write_time.min(MAX_PACING_LEAD) * PACING_FACTOR);
        }
    }
}

/// Clients that have new messages. Dropping this wakes their tasks, so none is forgotten after a panic.
struct PendingClients(Vec<Weak<dyn FanOutTarget>>);

impl PendingClients {
    /// Queues and flushes the clients' messages, group by group. Wakes the task of each client with work left.
    fn write(mut self) {
        let mut group: Vec<Arc<dyn FanOutTarget>> = Vec::with_capacity(CLIENTS_PER_GROUP);
        while !self.0.is_empty() {
            let first = self.0.len().saturating_sub(CLIENTS_PER_GROUP);
            group.extend(self.0[first..].iter().filter_map(Weak::upgrade));
            group.extract_if(.., |client| !client.try_queue()).for_each(|client| client.wake());
            group.drain(..).filter(|client| !client.try_flush()).for_each(|client| client.wake());
            self.0.truncate(first);
        }
    }
}

impl Drop for PendingClients {
    fn drop(&mut self) {
        self.0.iter().filter_map(Weak::upgrade).for_each(|client| client.wake());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// A client whose socket is "free", "busy", "full" or "broken", and what was done with it.
    struct Client(&'static str, Mutex<String>);

    impl FanOutTarget for Client {
        fn try_queue(&self) -> bool {
            self.0 != "busy"
        }

        fn try_flush(&self) -> bool {
            assert_ne!(self.0, "broken");
            self.1.lock().push_str("written");
            self.0 == "free"
        }

        fn wake(&self) {
            self.1.lock().push_str("+woken");
        }
    }

    async fn outcomes(sockets: &[&'static str]) -> Vec<String> {
        let clients = sockets.iter().map(|socket| Arc::new(Client(socket, Mutex::default())));
        let clients: Vec<_> = clients.collect();
        let tasks = Tasks::default();
        write_to(
            clients.iter().map(|client| Arc::<Client>::downgrade(client) as Weak<dyn FanOutTarget>),
            &tasks,
        );
        tasks.shutdown(Duration::from_secs(60)).await;
        clients.iter().map(|client| client.1.lock().clone()).collect()
    }

    #[tokio::test]
    async fn only_the_task_of_a_full_or_busy_socket_is_woken() {
        let mut sockets = ["free"; 300];
        sockets[100] = "busy";
        sockets[200] = "full";
        let mut expected = ["written"; 300];
        expected[100] = "+woken";
        expected[200] = "written+woken";
        assert_eq!(outcomes(&sockets).await, expected);
    }

    #[tokio::test]
    async fn a_few_clients_are_served_by_their_own_tasks() {
        assert_eq!(outcomes(&["free"; 2]).await, ["+woken"; 2]);
    }

    /// A client whose socket takes a millisecond for each write.
    struct SlowSocket;

    impl FanOutTarget for SlowSocket {
        fn try_queue(&self) -> bool {
            true
        }

        fn try_flush(&self) -> bool {
            // This moves the paused clock at once. Only its yield is left out.
            let _ = tokio::time::advance(Duration::from_millis(1)).now_or_never();
            true
        }

        fn wake(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn the_cluster_thread_writes_to_few_clients_and_for_a_quarter_of_its_time() {
        let client: Arc<dyn FanOutTarget> = Arc::new(SlowSocket);
        let writes = DirectWrites::default();
        let is_written = |count| {
            let mut clients = (0..count).map(|_| Arc::downgrade(&client)).collect();
            writes.try_write(&mut clients);
            clients.is_empty()
        };
        assert!(!is_written(CLIENTS_PER_GROUP + 1));
        let end = clock::now() + Duration::from_secs(1);
        let mut written = 0;
        while clock::now() < end {
            written += u32::from(is_written(1));
            tokio::time::advance(Duration::from_micros(100)).await;
        }
        assert!((245..=260).contains(&written), "{written}");
    }

    #[tokio::test]
    async fn a_panic_in_a_fan_out_loop_wakes_the_tasks_of_the_remaining_clients() {
        let mut sockets = ["free"; 10];
        sockets[4] = "broken";
        assert_eq!(outcomes(&sockets).await[4..], ["+woken"; 6]);
    }
}
