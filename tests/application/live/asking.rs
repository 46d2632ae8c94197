//! Questions to a user's device. The seeded run `maps` mixes them with faults.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use exosphere::{
    client::{Channel as ClientChannel, Client},
    live::{
        asking::{AskError, Question},
        *,
    },
    network::set_calendar,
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

/// The questions of one run. Before a negative number, the device is not ready at first. It refuses 0.
type Run = &'static [i32];

/// Lets a handler ask the questions of `first`, kills its node, and lets the next run ask those of `second`. Returns what
/// that run has got, and what the device has begun.
fn ask_in_two_runs(first: Run, second: Run) -> (Vec<Result<u32, AskError>>, Vec<u32>) {
    let (ended, mut ends) = tokio::sync::mpsc::unbounded_channel();
    let runs = Arc::new(AtomicU32::new(0));
    let command = move |caller: Caller| {
        let (ended, is_first) = (ended.clone(), runs.fetch_add(1, Relaxed) == 0);
        async move {
            let (press, mut results) = (caller.cluster().user("press"), Vec::new());
            for &number in if is_first { first } else { second } {
                if number < 0 {
                    let result = press.ask(DOUBLE, number.unsigned_abs(), Duration::ZERO).await;
                    assert_eq!(result, Err(AskError::NotBegun));
                }
                results.push(press.ask(DOUBLE, number.unsigned_abs(), WITHIN).await);
            }
            ended.send(results).unwrap();
            pending::<Result>().await
        }
    };
    let app =
        App::new().sign_in(by_query).channel("/hall", Channel::new(anyone).on("command", command));
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let (_device, me) = device(&cluster, 1).await;
        let (begin, mut begun) = tokio::sync::mpsc::unbounded_channel();
        me.answer(DOUBLE, move |number, _| {
            begin.send(number).unwrap();
            async move { if number == 0 { Err("jammed".to_owned()) } else { Ok(2 * number) } }
        });
        let operator = cluster.connect(0, "/live").await.unwrap();
        let hall = operator.subscribe("/hall").await.unwrap();
        let crash = async {
            ends.recv().await;
            cluster.crash(0);
            ends.recv().await.unwrap()
        };
        tokio::select! {
            biased;
            results = crash => (results, std::iter::from_fn(|| begun.try_recv().ok()).collect()),
            answer = hall.call::<()>("command", ()) => panic!("{answer:?}"),
        }
    })
}

#[test]
fn a_second_run_on_another_path_repeats_no_command_and_gets_no_wrong_answer() {
    const UNKNOWN: Result<u32, AskError> = Err(AskError::Unanswered);
    let jammed = Err(AskError::Refused { reason: "jammed".to_owned() });
    assert_eq!(ask_in_two_runs(&[1], &[1, 2]), (vec![Ok(2), Ok(4)], vec![1, 2]));
    assert_eq!(ask_in_two_runs(&[1, 2, 3], &[3, 4]), (vec![UNKNOWN, UNKNOWN], vec![1, 2, 3]));
    assert_eq!(ask_in_two_runs(&[2], &[1, 2]), (vec![UNKNOWN, Ok(4)], vec![2]));
    assert_eq!(ask_in_two_runs(&[-1], &[1]), (vec![Ok(2)], vec![1]));
    assert_eq!(ask_in_two_runs(&[0], &[0]), (vec![jammed], vec![0]));
}

#[test]
fn a_device_answers_a_burst_although_some_of_its_functions_hang() {
    let cluster = Cluster::builder(1).mount(App::new().sign_in(by_query)).start().unwrap();
    cluster.run(async {
        let (_client, me) = device(&cluster, 1).await;
        me.answer(DOUBLE, async |number, _| if number < 20 { pending().await } else { Ok(number) });
        let press = cluster.handle(0).user("press");
        let asks = (0..1_000).map(|number| press.ask(DOUBLE, number, WITHIN));
        let results = futures_util::future::join_all(asks).await;
        assert_eq!(results.iter().flatten().count(), 980);
    });
}

/// Method: a sleep of the machine moves the calendar, and not the monotonic clock.
#[test]
fn no_device_begins_after_the_asking_machine_has_slept_past_the_timeout() {
    let cluster = Cluster::builder(1).mount(App::new().sign_in(by_query)).start().unwrap();
    cluster.run(async {
        let evening = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        set_calendar(evening);
        let runs = Arc::new(AtomicU32::new(0));
        let waking = async {
            sleep(WITHIN / 5).await;
            set_calendar(evening + 4 * WITHIN);
            let (client, me) = device(&cluster, 1).await;
            count_runs(&me, &runs);
            sleep(WITHIN).await;
            client
        };

        let press = cluster.handle(0).user("press");
        let (answer, _client) = tokio::join!(press.ask(DOUBLE, 1, WITHIN), waking);

        assert_eq!((answer, runs.load(Relaxed)), (Err(AskError::NotBegun), 0));
    });
}

#[test]
fn a_device_that_reconnects_while_it_works_still_answers() {
    let cluster = Cluster::builder(1).mount(App::new().sign_in(by_query)).start().unwrap();
    cluster.run(async {
        let (_client, me) = device(&cluster, 1).await;
        me.answer(DOUBLE, async |number, _| {
            sleep(4 * WITHIN).await;
            Ok(2 * number)
        });
        let crash = async {
            sleep(WITHIN).await;
            cluster.crash(1);
        };

        let press = cluster.handle(0).user("press");
        let (answer, ()) = tokio::join!(press.ask(DOUBLE, 1, 8 * WITHIN), crash);

        assert_eq!(answer, Ok(2));
    });
}
