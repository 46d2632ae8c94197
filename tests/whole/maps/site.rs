//! The application of the seeded run, its devices, and the record of their questions.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::{
    ClusterHandle,
    client::{Client, LiveState},
    live::{
        self, App, Channel, Data, Principal, Topic,
        asking::{AskError, Question},
    },
};
use tokio::time::{Instant, sleep};

use crate::{lines::Uplink, now, record::StepLog};

pub(super) const MAP: &str = "/map";
const USER: &str = "press";
const WORK: Question<usize, usize> = Question::new("work");

pub(super) type Entries = BTreeMap<String, u64>;

pub(super) fn app() -> App {
    let write = async |topic: Topic, Data((key, value)): Data<(String, Option<u64>)>| {
        write(&topic, key, value).await
    };
    App::new()
        .sign_in(async || Ok(Principal::new(USER)?))
        .channel(MAP, Channel::new(live::signed_in).map().on("write", write))
}

pub(super) async fn write(topic: &Topic, key: String, value: Option<u64>) -> live::Result {
    match value {
        Some(value) => topic.map().set(key, &value).await?,
        None => topic.map::<u64>().remove(key).await?,
    };
    Ok(())
}

/// What has happened in a run.
#[derive(Default)]
pub(super) struct Record {
    pub(super) log: StepLog,
    questions: Vec<Asked>,
}

struct Asked {
    deadline: Instant,
    begun: usize,
    is_said_unbegun: bool,
}

#[derive(Clone, Default)]
pub(super) struct SharedRecord(Arc<Mutex<Record>>);

impl SharedRecord {
    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }

    /// Asks a device, and checks the result against what the devices have done.
    pub(super) async fn ask(self, cluster: ClusterHandle, within: Duration) {
        let number = {
            let questions = &mut self.lock().questions;
            questions.push(Asked { deadline: now() + within, begun: 0, is_said_unbegun: false });
            questions.len() - 1
        };
        let answer = cluster.user(USER).ask(WORK, number, within).await;
        let Record { log, questions } = &mut *self.lock();
        let asked = &mut questions[number];
        asked.is_said_unbegun = answer == Err(AskError::NotBegun);
        let (counted, is_true) = match &answer {
            Ok(echo) => ("answered", *echo == number && asked.begun == 1),
            Err(AskError::NotBegun) => ("unbegun", asked.begun == 0),
            Err(error) => ("unanswered", *error == AskError::Unanswered),
        };
        log.step(counted, format!("question {number}: {answer:?}"));
        log.check(is_true, format!("honest: question {number} has begun {} times", asked.begun));
    }

    fn begin(&self, number: usize) {
        let Record { log, questions } = &mut *self.lock();
        let asked = &mut questions[number];
        asked.begun += 1;
        log.check(asked.begun == 1, format!("once: question {number} begins again"));
        log.check(
            now() <= asked.deadline,
            format!("late: question {number} begins after its timeout"),
        );
        log.check(!asked.is_said_unbegun, format!("honest: question {number} begins after all"));
    }
}

/// A client that follows the map, and answers questions.
pub(super) struct Device {
    _client: Client,
    pub(super) map: LiveState<Entries>,
}

impl Device {
    /// Returns `None` if a fault is in the way.
    pub(super) async fn start(uplink: &Uplink, polls: bool, record: &SharedRecord) -> Option<Self> {
        let uplink = uplink.clone();
        let builder = Client::builder((1..=3).map(|port| format!("ws://127.0.0.1:{port}/live")));
        let builder = builder.dial_with(move |port| uplink.connect(usize::from(port) - 1));
        let client = if polls { builder.long_polling_only() } else { builder }.await.ok()?;
        let record = record.clone();
        client.subscribe("@me").await.ok()?.answer(WORK, move |number, _| {
            record.begin(number);
            async move {
                sleep(Duration::from_millis(number as u64 % 5 * 100)).await;
                Ok(number)
            }
        });
        let map = client.shared_state(MAP).await.ok()?;
        Some(Self { _client: client, map })
    }
}
