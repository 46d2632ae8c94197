//! Guards that take seconds, in the virtual time of simulated nodes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use exosphere::{
    client::{self, SubscribeError},
    sim::Cluster,
};
use futures_util::future::{join_all, try_join_all};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    time::{sleep, timeout},
};

use super::*;
use crate::support::spawn;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Database {
    runs: AtomicUsize,
    is_closed: AtomicBool,
}

async fn slow(State(database): State<Arc<Database>>) -> Result<Allow> {
    database.runs.fetch_add(1, SeqCst);
    let is_refused = database.is_closed.load(SeqCst);
    sleep(4 * SECOND).await;
    if is_refused { refuse("closed", "Not for you.") } else { Ok(Allow::write()) }
}

async fn open_after(State(database): State<Arc<Database>>, Data(seconds): Data<u32>) -> Result {
    sleep(seconds * SECOND).await;
    database.is_closed.store(false, SeqCst);
    Ok(())
}

/// Starts nodes without a sign-in, so that all clients are guests.
fn site() -> (Cluster, Arc<Database>) {
    let database = Arc::default();
    let quick = Channel::new(anyone).on("say", say).on("open", open_after).on("nap", async || {
        sleep(SECOND).await;
        Ok(())
    });
    let app = App::with_state(Arc::clone(&database))
        .channel("/slow/{id}", Channel::new(slow).on("say", say))
        .channel("/hung", Channel::new(std::future::pending::<Result<Allow>>))
        .channel("/quick/{id}", quick);
    let builder = Cluster::builder(1).mount(app).authorize("/slow/door", |access| async move {
        sleep(SECOND / 3).await;
        let is_eve = access.request().uri.to_string().contains("user=eve");
        if is_eve { Err(Refusal::new("not invited")) } else { Ok(()) }
    });
    (builder.start().unwrap(), database)
}

/// Connects a client each of whose polls reaches the next node.
async fn poll_round_robin(cluster: &Cluster) -> client::Client {
    let entrance = cluster.entrance();
    let polls = Arc::new(AtomicUsize::new(0));
    let builder = cluster.connect(0, "/live").long_polling_only().dial_with(move |_| {
        let (entrance, polls) = (entrance.clone(), Arc::clone(&polls));
        let (client, near) = duplex(1 << 16);
        spawn(forward(near, move |is_poll| {
            let (far, served) = duplex(1 << 16);
            entrance.accept(polls.fetch_add(is_poll.into(), SeqCst) % 3, served);
            far
        }));
        Ok(client)
    });
    builder.await.unwrap()
}

/// Forwards each request of a connection to a node that `dial` chooses.
async fn forward(mut near: DuplexStream, dial: impl Fn(bool) -> DuplexStream) -> Option<()> {
    let mut far = dial(false);
    loop {
        let (mut request, mut response) = (Vec::new(), Vec::new());
        tokio::select! {
            biased;
            read = far.read_buf(&mut response) => read.ok().filter(|&bytes| bytes > 0)?,
            read = near.read_buf(&mut request) => read.ok().filter(|&bytes| bytes > 0)?,
        };
        if request.starts_with(b"GET ") {
            sleep(SECOND / 100).await;
            far = dial(true);
        }
        near.write_all(&response).await.ok()?;
        far.write_all(&request).await.ok()?;
    }
}

#[test]
fn slow_guards_run_once_and_delay_no_other_subscription() {
    let (cluster, database) = site();
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let slow = (0..25).map(|id| ana.subscribe(format!("/slow/{id}")).into_future());

        let (slow, ()) = tokio::join!(biased; timeout(5 * SECOND, try_join_all(slow)), async {
            for id in 0..3 {
                timeout(SECOND, ana.subscribe(format!("/quick/{id}"))).await.unwrap().unwrap();
            }
        });

        assert_eq!(slow.unwrap().unwrap().len(), 25);
        assert_eq!(database.runs.load(SeqCst), 25);
    });
}

#[test]
fn the_first_call_uses_the_answer_of_a_slow_guard_and_a_later_one_waits_for_its_own() {
    let (cluster, database) = site();
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let room = ana.subscribe("/slow/1").await.unwrap();
        assert_eq!(room.call_within("say", "a", SECOND).await, Ok(1));

        sleep(7 * SECOND).await;

        assert_eq!(room.call("say", "a").await, Ok(1));
        assert_eq!(database.runs.load(SeqCst), 2);
    });
}

#[test]
fn a_guard_that_hangs_is_reported_as_unavailable() {
    let (cluster, _) = site();
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let error = ana.subscribe("/hung").await.unwrap_err();
        let SubscribeError::Denied(refusal) = error else { panic!("{error:?}") };
        assert_eq!((refusal.code(), refusal.is_temporary()), (Some("unavailable"), true));
    });
}

#[test]
fn each_guest_of_a_crowd_gets_its_own_answer_after_one_run() {
    let (cluster, _) = site();
    let cluster = &cluster;
    let visit = |name: &'static str| async move {
        let guest = cluster.connect(0, &format!("/live?user={name}")).await.unwrap();
        let subscribed = timeout(5 * SECOND, guest.subscribe("/slow/door")).await.unwrap();
        assert_eq!(subscribed.is_ok(), name == "ana");
    };
    cluster.run(join_all(["ana", "eve"].repeat(10).into_iter().map(visit)));
}

#[test]
fn a_refusal_waits_for_all_earlier_calls_and_for_a_run_that_begins_after_them() {
    for seconds in [2, 12] {
        let (cluster, database) = site();
        database.is_closed.store(true, SeqCst);
        cluster.run(async {
            let ana = cluster.connect(0, "/live").await.unwrap();
            let one = ana.subscribe("/quick/1").await.unwrap();
            let other = ana.subscribe("/quick/2").await.unwrap();
            one.push(json!(["open", seconds]).to_string()).await.unwrap();
            other.push(r#"["nap"]"#).await.unwrap();

            ana.subscribe("/slow/1").await.unwrap();
        });
    }
}

#[test]
fn polls_behind_round_robin_get_a_slow_channel_and_do_not_wait_for_it() {
    for pause in [SECOND / 10, 3 * SECOND] {
        let (cluster, _) = site();
        cluster.run(async {
            let ana = poll_round_robin(&cluster).await;
            let quick = ana.subscribe("/quick/1").await.unwrap();
            let chatting = async {
                for _ in 0..200 {
                    assert_eq!(quick.call_within("say", "a", SECOND).await, Ok(1));
                    sleep(pause).await;
                }
            };
            let listening = async {
                let room = timeout(6 * SECOND, ana.subscribe("/slow/1")).await.unwrap().unwrap();
                let mut said = room.on(SAID);
                for text in ["one", "two", "three"] {
                    cluster.topic(0, "/slow/1").unwrap().emit(SAID, text.to_owned()).await.unwrap();
                    assert_eq!(
                        timeout(12 * SECOND, said.next()).await.unwrap().unwrap().data,
                        text
                    );
                }
            };
            tokio::select! {
                biased;
                () = listening => {}
                () = chatting => panic!("the slow channel has starved"),
            }
        });
    }
}

#[test]
fn polls_get_a_slow_refusal_once_although_each_node_has_it() {
    let (cluster, database) = site();
    database.is_closed.store(true, SeqCst);
    cluster.run(async {
        let ana = poll_round_robin(&cluster).await;
        assert!(timeout(6 * SECOND, ana.subscribe("/slow/1")).await.unwrap().is_err());

        database.is_closed.store(false, SeqCst);

        ana.subscribe("/slow/1").await.unwrap();
    });
}

#[test]
fn a_client_that_connects_again_passes_a_new_run_and_does_not_wait_for_it() {
    for is_polling in [false, true] {
        let (cluster, database) = site();
        cluster.run(async {
            let ana = if is_polling {
                poll_round_robin(&cluster).await
            } else {
                cluster.connect(0, "/live").await.unwrap()
            };
            let room = ana.subscribe("/slow/1").await.unwrap();
            let mut said = room.on(SAID);
            let quick = ana.subscribe("/quick/1").await.unwrap();
            quick.call::<usize>("say", "a").await.unwrap();
            database.is_closed.store(true, SeqCst);

            ana.renew();
            sleep(SECOND / 2).await;

            cluster.topic(0, "/slow/1").unwrap().emit(SAID, "secret".to_owned()).await.unwrap();
            for _ in 0..20 {
                assert_eq!(quick.call_within("say", "a", SECOND).await, Ok(1));
            }
            assert_eq!(said.next().await.unwrap_err().code(), Some("closed"));
        });
    }
}
