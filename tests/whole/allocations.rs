//! Holds the allocations of a message, so that they cannot creep back. `benches/side-by-side/count.py` shows where
//! they are.

#![allow(unsafe_code, reason = "an allocator cannot be written without it")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::Duration,
};

use exosphere::{
    Builder, Close, Message, Node, Session,
    client::{Client, Event},
};
use tokio_tungstenite::tungstenite;

use super::{
    cluster::{Cluster, ROOM},
    net::NetConditions,
    simulate_isolated, spawn,
};

const MESSAGES: u64 = 1_000;

/// Returns how often a node allocates for each message that `talk` sends to its room.
///
/// The node has one thread, and its clients another. Its clock stands still, so its timers add nothing, however slow the
/// machine is. Buffers grow now and then, so the median counts.
async fn allocations(builder: Builder, talk: fn(SocketAddr)) -> u64 {
    let counts = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&counts);
    let publish = move |session: Session, message: Message| {
        noted.lock().unwrap().push(ALLOCATIONS.take());
        async move {
            session.topic().publish(message).await?;
            Ok::<_, Close>(())
        }
    };
    let node = builder.bind("127.0.0.1:0").route(ROOM, publish).start().await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let serving = node.clone();
    spawn(async move { serving.listen(listener).unwrap().await.unwrap() });

    // The sockets have no timeouts: a read with one fails if the process is stopped and continued.
    let (done, is_done) = mpsc::channel();
    #[expect(clippy::disallowed_methods, reason = "the test must not wait for clients that hang")]
    thread::spawn(move || {
        talk(addr);
        done.send(())
    });
    // Tokio does not advance a paused clock while a blocking task runs.
    let waiting = move || is_done.recv_timeout(Duration::from_secs(120));
    tokio::task::spawn_blocking(waiting).await.unwrap().expect("the clients finish");
    node.shutdown().await;

    let mut counts = counts.lock().unwrap();
    counts.sort_unstable();
    counts[counts.len() / 2]
}

#[tokio::test(start_paused = true)]
async fn a_message_to_a_room_of_two_allocates_little() {
    let talk = |addr: SocketAddr| {
        let mut clients = Vec::new();
        for number in 0..MESSAGES {
            if number < 2 {
                let stream = TcpStream::connect(addr).unwrap();
                stream.set_nodelay(true).unwrap();
                clients.push(tungstenite::client(format!("ws://{addr}{ROOM}"), stream).unwrap().0);
            }
            clients.last_mut().unwrap().send("x".repeat(128).into()).unwrap();
            for client in &mut clients {
                while !client.read().unwrap().is_text() {}
            }
        }
    };
    let builder = Node::builder(format!("allocations-{}", std::process::id()));
    let median = allocations(builder, talk).await;
    assert!((1..=8).contains(&median), "a message has {median} allocations");
}

#[tokio::test(start_paused = true)]
async fn a_push_whose_access_is_remembered_allocates_little() {
    let talk = |addr: SocketAddr| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut client =
                Client::builder([format!("ws://{addr}/live")]).connect().await.unwrap();
            let channel = client.subscribe(ROOM).await.unwrap();
            for _ in 0..MESSAGES {
                channel.push("x".repeat(128)).await.unwrap();
                while !matches!(client.next().await.unwrap(), Event::Message(_)) {}
            }
        });
    };
    let builder = Node::builder(format!("push-allocations-{}", std::process::id()))
        .route("/live", async |_: Session, _: Message| Ok(()))
        .authorize(ROOM, async |_| Ok(()))
        .remember_access(Duration::from_secs(600));
    let median = allocations(builder, talk).await;
    assert!((1..=16).contains(&median), "a push has {median} allocations");
}

/// Method: count all allocations of three nodes and of their simulated network.
#[test]
fn a_message_in_a_busy_cluster_allocates_little() {
    simulate_isolated(1, async |dice| {
        let cluster = Cluster::new(3, NetConditions::CALM, dice);
        cluster.start_all().await;
        let topic = cluster.node(0).topic(ROOM).unwrap();
        for number in 0..2 * MESSAGES {
            if number == MESSAGES {
                ALLOCATIONS.set(0);
            }
            topic.publish("x".repeat(128)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let each = ALLOCATIONS.get() / MESSAGES;
        assert!((1..=22).contains(&each), "a message has {each} allocations");
    });
}

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// The system's allocator, with a count for each thread.
struct CountingAllocator;

// SAFETY: each method passes its arguments to the system's allocator, which has the same contract.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.with(|count| count.set(count.get() + 1));
        unsafe { System.alloc(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.with(|count| count.set(count.get() + 1));
        unsafe { System.realloc(memory, layout, size) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        unsafe { System.dealloc(memory, layout) }
    }
}
