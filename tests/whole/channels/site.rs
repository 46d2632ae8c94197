//! The application of the seeded run, and the record of all that happens to it.
//!
//! `authenticate` takes a user's rights from a database, as claims. A guard reads them for `/project/{id}`, and the
//! handler's `ready` does so for `/vip/{id}`. Half of the seeds add a wide guard, which opens the latter as channels.

use std::{
    collections::BTreeMap,
    panic,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::{
    Access, Close, CloseCode, Handler, History, Message, Principal, Refusal, Session,
    sim::{Builder, Cluster},
};
use tokio::time::{Instant, sleep};

use super::{app, board::BOARD, rules::Record};

pub(super) const USERS: [&str; 3] = ["ana", "bob", "cy"];

/// The topics that users subscribe to, besides `@me`.
pub(super) const TOPICS: [&str; 3] = ["/project/1", "/project/2", "/vip/1"];

/// The application joins the first user to this topic, which its guard refuses to everybody.
pub(super) const STAFF: &str = "/project/staff";

/// A topic with a large history, which only a greedy user reads.
pub(super) const ARCHIVE: &str = "/archive";

/// How long a session waits for its client.
pub(super) const SESSION_KEPT: Duration = Duration::from_secs(8);

/// The limit of all logs. Only the greedy user can reach it.
const LOGS_BYTES: usize = 400 << 10;

/// What a user may do in a topic.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Right {
    None,
    Read,
    Write,
}

/// How the guard of projects behaves.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum GuardHealth {
    #[default]
    Works,
    Slow,
    RefusesForNow,
    Panics,
}

/// The record, as all parts of a run share it.
#[derive(Clone, Default)]
pub(super) struct SharedRecord(Arc<Mutex<Record>>);

impl SharedRecord {
    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }
}

pub(super) fn start(seed: u64, record: &SharedRecord) -> Cluster {
    let history = History { messages: 1_000, ..History::default() };
    let builder = Cluster::builder(seed)
        .route("/live", || ConnectionHandler)
        .authorize(ARCHIVE, async |_| Ok(()))
        .history(BOARD, History { messages: [1, 2, 1_000][seed as usize % 3], ..history })
        .core_limits(|limits| {
            limits.session_kept = SESSION_KEPT;
            limits.logs_bytes = LOGS_BYTES;
        });
    let builder = if seed % 5 < 3 {
        add_raw_routes(builder.history("/*", history).history("@user/*", history), seed, record)
    } else {
        record.lock().count("apps").is_app = true;
        record.lock().remembered = app::REMEMBERED.as_millis() as u64;
        builder.history(ARCHIVE, history).mount(app::app(record, history, seed % 4 < 2))
    };
    let cluster = builder.start().unwrap();
    record.lock().began = Some(cluster.run(async { crate::now() }));
    cluster
}

fn add_raw_routes(builder: Builder, seed: u64, record: &SharedRecord) -> Builder {
    let [signs, guards, projects, vips] = [(); 4].map(|()| record.clone());
    let mut builder = builder
        .authenticate(move |request| {
            let name = request.headers.get("user").map(|name| name.to_str().unwrap());
            std::future::ready(Ok(name.and_then(|name| sign_in(&signs.lock(), name))))
        })
        .route("/project/{id}", move || Room { record: projects.clone(), is_vip: false })
        .route("/vip/{id}", move || Room { record: vips.clone(), is_vip: true })
        .authorize("/project/{id}", move |access| members_only(guards.clone(), access))
        .mount(app::board_app(record, seed % 4 < 2));
    if seed.is_multiple_of(2) {
        let signed_in = async |access: Access| access.claims::<Claims>().map(drop);
        builder = builder.authorize("*", signed_in);
        record.lock().count("wide");
    }
    if seed % 3 == 1 {
        let mut record = record.lock();
        record.remembered = 10_000;
        record.count("remembered");
        builder = builder.remember_access(Duration::from_millis(record.remembered));
    }
    builder
}

/// For each topic that a user may read, whether the user may also write.
type Claims = BTreeMap<String, bool>;

fn sign_in(record: &Record, name: &str) -> Option<Principal> {
    let rights = TOPICS.iter().map(|topic| (topic, record.right(name, topic)));
    let readable = rights.filter(|(_, right)| *right > Right::None);
    let claims: Claims =
        readable.map(|(topic, right)| (topic.to_string(), right == Right::Write)).collect();
    Principal::new(name).unwrap().with_claims(&claims).ok()
}

/// Waits, fails or panics as the guard of projects does now.
pub(super) async fn reach_database(record: &SharedRecord) -> Result<(), Refusal> {
    let health = record.lock().health;
    match health {
        GuardHealth::Works => {}
        GuardHealth::Slow => {
            let until = record.lock().now() + 2_500;
            record.lock().slow_until = until;
            sleep(Duration::from_millis(2_500)).await;
        }
        GuardHealth::RefusesForNow => return Err(Refusal::temporary("the database is away")),
        GuardHealth::Panics => panic::resume_unwind(Box::new("the database is away")),
    }
    Ok(())
}

async fn members_only(record: SharedRecord, access: Access) -> Result<(), Refusal> {
    reach_database(&record).await?;
    // As a guard does that reads a cookie.
    if !access.request().headers.contains_key("user") {
        return Err(Refusal::new("no cookie"));
    }
    match access.claims::<Claims>()?.get(access.topic().as_str()) {
        Some(false) if access.is_write() => Err(Refusal::new("read only")),
        Some(_) => Ok(()),
        None => Err(Refusal::new("members only")),
    }
}

/// Where clients connect. It answers each message with a large one.
struct ConnectionHandler;

impl Handler for ConnectionHandler {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        if session.principal().is_some_and(|user| user.as_str() == USERS[0]) {
            session.join(STAFF).await?;
        }
        Ok(())
    }

    async fn message(&self, session: &Session, _: Message) -> Result<(), Close> {
        session.send("x".repeat(20 << 10)).await?;
        Ok(())
    }
}

/// Publishes what clients push. It fails for some messages, as if its database were away.
struct Room {
    record: SharedRecord,
    is_vip: bool,
}

impl Handler for Room {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        let claims = session.claims::<Claims>()?.unwrap_or_default();
        if self.is_vip && !claims.contains_key(session.path().as_str()) {
            return Err(Close::new(CloseCode::Forbidden, "not for you"));
        }
        Ok(session.join(session.path()).await?)
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let text = message.as_text().unwrap();
        let user = session.principal().unwrap().as_str();
        let place = (session.id(), session.cluster().node());
        if !self.record.lock().handle(text, user, session.path().as_str(), place) {
            return Ok(());
        }
        if text.ends_with('!') {
            message.parse_json::<u8>()?;
        }
        session.topic().publish(message).await?;
        Ok(())
    }
}

/// Returns the milliseconds of virtual time since `began`.
pub(super) fn millis_since(began: Option<Instant>) -> u64 {
    began.map_or(0, |began| (crate::now() - began).as_millis() as u64)
}
