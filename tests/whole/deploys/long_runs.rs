//! What many deploys leave behind: neither delay nor memory.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::client::Event;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::site::{self, MACHINES};
use crate::{cluster::Cluster, dice::Dice, net::NetConditions, now, simulate, spawn};

const SECOND: Duration = Duration::from_secs(1);

async fn start(cluster: &Cluster, machine: usize) {
    site::start(cluster, machine, 600 * SECOND).await;
    site::until_ready(&cluster.node(machine)).await;
}

async fn three(conditions: NetConditions, dice: Dice) -> Arc<Cluster> {
    let cluster = Cluster::new(MACHINES, conditions, dice);
    for machine in 0..3 {
        start(&cluster, machine).await;
    }
    cluster
}

mod long {
    use super::*;

    /// Goal: after 30 restarts on links with 100 ms and 1 % loss, 99 % of the messages reach 180 clients within 2 s.
    #[test]
    #[ignore = "full tier: slow"]
    fn messages_stay_fast_on_lossy_links_after_thirty_restarts_at_scale() {
        simulate(1, async |dice| {
            let delay = SECOND / 10;
            let cluster = three(
                NetConditions { delay: (delay, delay), lost: 10, ..NetConditions::CALM },
                dice,
            )
            .await;
            let began = now();
            let delays = Arc::new(Mutex::new(Vec::new()));
            for number in 0..180 {
                let mut client = site::connect(&cluster, number, CancellationToken::new).await;
                client.subscribe("/kept/room").await.unwrap();
                let delays = Arc::clone(&delays);
                spawn(async move {
                    while let Some(event) = client.next().await {
                        if let Event::Message(got) = event
                            && let Ok(sent) = got.message.parse_json::<u64>()
                        {
                            delays
                                .lock()
                                .unwrap()
                                .push(began.elapsed() - Duration::from_millis(sent));
                            sleep(Duration::from_millis(number as u64 % 45)).await; // Clients confirm at different times.
                        }
                    }
                });
            }
            let publish = async |machine, text: String| {
                cluster.node(machine).topic("/kept/room").unwrap().publish(text).await.unwrap();
            };
            for restart in 0..30 {
                publish(restart % 3, "restart".to_owned()).await;
                cluster.drain(restart % 3).await;
                start(&cluster, restart % 3).await;
            }
            for message in 0..1_200 {
                publish(message % 3, began.elapsed().as_millis().to_string()).await;
                sleep(SECOND / 20).await;
            }
            sleep(60 * SECOND).await;
            let mut delays = delays.lock().unwrap();
            delays.sort();
            assert_eq!(delays.len(), 180 * 1_200);
            let most = delays[delays.len() * 99 / 100];
            println!(
                "half within {:?}, 99 % within {most:?}, all within {:?}",
                delays[delays.len() / 2],
                delays[delays.len() - 1]
            );
            assert!(most < 2 * SECOND);
        });
    }

    /// Goal: with steady load and a restart each hour, memory in the last hour is within 10 % of that in the sixth.
    /// `HOURS=24` plays a whole day, instead of eight hours.
    ///
    /// Method: the heap of the process holds three nodes, of which the first never restarts. Each second has five messages,
    /// and every other second a new user comes with a new topic.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[test]
    #[ignore = "full tier: slow"]
    fn memory_levels_off_within_a_day_of_restarts_at_scale() {
        #[allow(unsafe_code, reason = "only the C library knows the size of the heap")]
        fn heap_kib() -> usize {
            // SAFETY: the function has no preconditions.
            let heap = unsafe { libc::mallinfo2() };
            (heap.uordblks + heap.hblkhd) >> 10
        }
        let day = async |dice| {
            let cluster = three(NetConditions::CALM, dice).await;
            let mut clients = std::collections::VecDeque::new();
            let mut sizes = Vec::new();
            for hour in 0..crate::variable("HOURS").unwrap_or(8) as usize {
                cluster.drain(1 + hour % 2).await;
                start(&cluster, 1 + hour % 2).await;
                for user in hour * 1_800..(hour + 1) * 1_800 {
                    let topic = format!("/brief/{user}");
                    let client = site::connect(&cluster, user, CancellationToken::new).await;
                    client.subscribe(&topic).await.unwrap();
                    clients.push_back(client);
                    for message in 0..10 {
                        cluster
                            .node(message % 3)
                            .topic(&topic)
                            .unwrap()
                            .publish("news")
                            .await
                            .unwrap();
                    }
                    if clients.len() > 20 {
                        clients.pop_front().unwrap().close().await;
                    }
                    sleep(2 * SECOND).await;
                }
                sizes.push(heap_kib());
            }
            println!("KiB after each hour: {sizes:?}");
            assert!(sizes[sizes.len() - 1] <= sizes[5] * 11 / 10);
        };
        crate::isolated(|| simulate(1, day));
    }
}
