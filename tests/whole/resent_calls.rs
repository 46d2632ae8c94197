//! Goal: a call runs once, however many are on their way when the line breaks.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use exosphere::{
    client::Client,
    live::{self, App, Channel, Data},
    sim::Cluster,
};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::{entropy, isolated, lines::Uplink};

const CALLS: usize = 3_000;
const MILLI: Duration = Duration::from_millis(1);

#[test]
#[ignore = "full tier: slow"]
fn thousands_of_calls_run_once_although_the_line_loses_frames_and_breaks() {
    isolated(|| {
        entropy::draw_from(1);
        let runs = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&runs);
        let echo = move |Data(number): Data<usize>| {
            counted.fetch_add(1, Ordering::Relaxed);
            async move { live::Result::<usize>::Ok(number) }
        };
        let app = App::new().channel("/room", Channel::new(live::anyone).on("echo", echo));
        let cluster = Cluster::builder(1).nodes(2).mount(app).start().unwrap();
        let uplink = Uplink::new(cluster.entrance(), MILLI, false);
        cluster.run(async {
            let line = uplink.clone();
            let builder = Client::builder(["ws://127.0.0.1:1/live"]);
            let client = builder.dial_with(move |_| line.connect(0)).connect().await.unwrap();
            let room = client.subscribe("/room").await.unwrap();
            let calls = join_all((0..CALLS).map(|number| room.call::<usize>("echo", number)));
            let fault = async {
                while runs.load(Ordering::Relaxed) < CALLS / 3 {
                    sleep(MILLI).await;
                }
                uplink.lose_incoming();
                sleep(1_500 * MILLI).await;
                uplink.cut(false);
            };
            let (answers, ()) = tokio::join!(calls, fault);
            assert!(answers.into_iter().map(Result::unwrap).eq(0..CALLS));
        });
        assert_eq!(runs.load(Ordering::Relaxed), CALLS);
    });
}
