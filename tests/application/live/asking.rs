//! Questions to a user's device. The seeded run `maps` mixes them with faults.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use exosphere::{
    client::{Channel as ClientChannel, Client},
    live::{
        asking::{AskError, Question},
        *,
    },
    sim::Cluster,
};
use tokio::{sync::Notify, time::sleep};

use super::by_query;

const DOUBLE: Question<u32, u32> = Question::new("double");
const WITHIN: Duration = Duration::from_secs(5);

async fn device(cluster: &Cluster, node: usize) -> (Client, ClientChannel) {
    let client = cluster.connect(node, "/live?user=press").await.unwrap();
    let me = client.subscribe("@me").await.unwrap();
    (client, me)
}

/// Lets a device answer, and counts its runs.
fn count_runs(me: &ClientChannel, runs: &Arc<AtomicU32>) {
    let runs = Arc::clone(runs);
    me.answer(DOUBLE, move |number, _| {
        runs.fetch_add(1, Relaxed);
        async move { Ok(2 * number) }
    });
}

#[test]
fn one_of_several_devices_answers_also_if_it_comes_late() {
    let cluster = Cluster::builder(1).mount(App::new().sign_in(by_query)).start().unwrap();
    cluster.run(async {
        let runs = Arc::new(AtomicU32::new(0));
        let press = cluster.handle(0).user("press");
        let _without_function = device(&cluster, 0).await;
        assert_eq!(press.ask(DOUBLE, 1, WITHIN).await, Err(AskError::NotBegun));

        let late = async {
            let devices = [device(&cluster, 1).await, device(&cluster, 2).await];
            sleep(WITHIN / 2).await;
            devices.iter().for_each(|(_, me)| count_runs(me, &runs));
            devices
        };
        let (answer, devices) = tokio::join!(press.ask(DOUBLE, 2, WITHIN), late);
        assert_eq!((answer, runs.load(Relaxed)), (Ok(4), 1));

        devices.iter().for_each(|(_, me)| me.unsubscribe());
        assert_eq!(press.ask(DOUBLE, 3, WITHIN).await, Err(AskError::NotBegun));
        assert_eq!(runs.load(Relaxed), 1);
    });
}

#[test]
fn the_error_says_what_the_device_has_done() {
    let cluster = Cluster::builder(1).mount(App::new().sign_in(by_query)).start().unwrap();
    cluster.run(async {
        let (_client, me) = device(&cluster, 1).await;
        me.answer(DOUBLE, async |number, _| match number {
            0 => Err("not now".to_owned()),
            1 => pending().await,
            _ => Ok(number),
        });
        let press = cluster.handle(0).user("press");
        assert_eq!(
            press.ask(DOUBLE, 0, WITHIN).await,
            Err(AskError::Refused { reason: "not now".to_owned() })
        );
        assert_eq!(press.ask(DOUBLE, 1, WITHIN).await, Err(AskError::Unanswered));
        let other_answer = press.ask(Question::<u32, String>::new("double"), 2, WITHIN).await;
        assert!(matches!(other_answer, Err(AskError::Json(_))), "{other_answer:?}");
        let other_data =
            press.ask(Question::<&str, u32>::new("double"), "two", Duration::MAX).await;
        assert!(matches!(other_data, Err(AskError::Refused { .. })), "{other_data:?}");
    });
}

#[test]
fn a_device_begins_once_although_the_handler_runs_again() {
    let has_asked = Arc::new(Notify::new());
    let command = async |State(has_asked): State<Arc<Notify>>, caller: Caller| {
        let press = caller.cluster().user("press");
        let answers = [press.ask(DOUBLE, 1, WITHIN).await?, press.ask(DOUBLE, 2, WITHIN).await?];
        has_asked.notify_one();
        sleep(WITHIN).await;
        Ok(answers)
    };
    let app = App::with_state(Arc::clone(&has_asked)).sign_in(by_query);
    let app = app.channel("/hall", Channel::new(anyone).on("command", command));
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let runs = Arc::new(AtomicU32::new(0));
        let (_device, me) = device(&cluster, 1).await;
        count_runs(&me, &runs);
        let operator = cluster.connect(0, "/live").await.unwrap();
        let hall = operator.subscribe("/hall").await.unwrap();
        let crash = async {
            has_asked.notified().await;
            cluster.crash(0);
            has_asked.notified().await;
        };
        let (answers, ()) = tokio::join!(hall.call::<[u32; 2]>("command", ()), crash);
        assert_eq!((answers.unwrap(), runs.load(Relaxed)), ([2, 4], 2));
    });
}
