//! An application with untidy handlers.

use std::{collections::HashSet, time::Duration};

use exosphere::{History, Retry, http::HeaderMap, live::*};
use tokio::time::sleep;

use super::rules::Site;
use crate::dice::Dice;

pub(super) const USERS: [&str; 4] = ["ana", "bob", "cy", "dee"];
pub(super) const ROOMS: [&str; 3] = [UNDECIDABLE, "/first", "/second"];

/// The only room whose handlers may emit other data in a second run, so that its readers get gaps.
pub(super) const UNDECIDABLE: &str = "/undecidable";

/// An event's data is a text that says which event it is, and a time.
pub(super) type Note = Event<(String, u64)>;

pub(super) const CREATED: Note = Event::new("created");
pub(super) const COUNTED: Note = Event::new("counted");
pub(super) const ADDED: Event<u64> = Event::new("added");

/// How many events a history has.
pub(super) const HISTORY: usize = 5;

/// The features of a room.
#[derive(Clone, Copy, Debug)]
pub(super) struct Features {
    pub(super) keeps: Keeps,
    pub(super) has_presence: bool,
    pub(super) has_state: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Keeps {
    Nothing,
    History,
    LastValue,
}

impl Features {
    pub(super) fn draw(dice: &mut Dice) -> Self {
        Self {
            keeps: dice.pick(&[Keeps::Nothing, Keeps::History, Keeps::LastValue]),
            has_presence: dice.happens(500),
            has_state: dice.happens(500),
        }
    }
}

pub(super) fn app(site: &Site) -> App<Site> {
    let mut app = App::with_state(site.clone()).sign_in(sign_in).inbox(History::default());
    for (name, features) in &site.lock().rooms {
        let mut room = Channel::new(signed_in)
            .on("create", create)
            .on("notify", notify)
            .on("import", import)
            .on("import_once", import_once)
            .on("stamp", stamp)
            .on("vote", vote)
            .on("add", add);
        room = match features.keeps {
            Keeps::Nothing => room,
            Keeps::History => room.history(History { messages: HISTORY, ..History::default() }),
            Keeps::LastValue => room.last_value(),
        };
        if features.has_presence {
            room = room.presence();
        }
        if features.has_state {
            let name = *name;
            room = room.load(move |State(site): State<Site>| async move {
                let version = site.lock().version(name);
                Ok(Versioned::new(version, version))
            });
        }
        app = app.channel(name, room);
    }
    app
}

async fn sign_in(headers: HeaderMap) -> Result<Principal> {
    Ok(Principal::new(headers["user"].to_str()?)?)
}

/// One run of a call.
struct Run {
    site: Site,
    caller: Caller,
    call: String,
}

impl Run {
    fn begin(State(site): State<Site>, caller: Caller, Data(call): Data<String>) -> Self {
        site.lock().begin_run(&call, caller.cluster().node());
        Self { site, caller, call }
    }

    /// Waits for the database, which sometimes fails.
    async fn query(&self) -> Result {
        let pause = self.site.lock().dice.between(Duration::ZERO, Duration::from_millis(150));
        sleep(pause).await;
        if self.site.lock().does_query_fail(&self.call) {
            return Err(Retry::because("the database is away").into());
        }
        Ok(())
    }

    /// Inserts a row, and returns whether it is new.
    fn insert(&self, row: &str) -> bool {
        self.site.lock().rows.insert(format!("{} {row}", self.call))
    }

    /// Returns the data of an event that these users must hear in a channel.
    fn note(&self, channel: &str, users: &[&str], what: &str) -> (String, u64) {
        let text = format!("{} {what}", self.call);
        self.site.lock().emit(channel, users, &text, self.caller.cluster().node());
        self.site.lock().attribute(&text, &self.call);
        (text, 0)
    }
}

async fn create(site: State<Site>, room: Topic, caller: Caller, call: Data<String>) -> Result {
    let run = Run::begin(site, caller, call);
    if run.insert("row") {
        room.emit(CREATED, run.note(room.name(), &USERS, "created")).await?;
    }
    for name in HashSet::from(ROOMS) {
        run.query().await?;
        run.caller.cluster().topic(name)?.emit(COUNTED, run.note(name, &USERS, name)).await?;
    }
    Ok(())
}

async fn notify(site: State<Site>, caller: Caller, call: Data<String>) -> Result {
    let run = Run::begin(site, caller, call);
    for user in HashSet::from(USERS) {
        run.caller.cluster().user(user).emit(CREATED, run.note("@me", &[user], user)).await?;
        run.query().await?;
    }
    Ok(())
}

async fn import(site: State<Site>, room: Topic, caller: Caller, call: Data<String>) -> Result {
    let run = Run::begin(site, caller, call);
    for line in ["a", "b", "c", "d"] {
        if run.insert(line) {
            room.emit(CREATED, run.note(room.name(), &USERS, line)).await?;
            run.query().await?;
        }
    }
    Ok(())
}

async fn import_once(site: State<Site>, room: Topic, caller: Caller, call: Data<String>) -> Result {
    let run = Run::begin(site, caller, call);
    for line in ["a", "b", "c", "d"] {
        if run.insert(line) {
            let (text, _) = run.note(room.name(), &USERS, line);
            let time = run.site.lock().log.now().as_millis() as u64;
            room.emit_once(text.clone(), CREATED, (text, time)).await?;
            run.query().await?;
        }
    }
    Ok(())
}

async fn stamp(site: State<Site>, room: Topic, caller: Caller, call: Data<String>) -> Result {
    let run = Run::begin(site, caller, call);
    let (text, _) = run.note(room.name(), &USERS, "stamped");
    let time = run.site.lock().log.now().as_millis() as u64;
    room.emit(CREATED, (text, time)).await?;
    run.query().await
}

async fn vote(
    site: State<Site>,
    room: Topic,
    user: Principal,
    caller: Caller,
    call: Data<String>,
) -> Result {
    let run = Run::begin(site, caller, call);
    for receipt in 0..=HISTORY {
        let note = run.note(room.name(), &[user.as_str()], &format!("receipt {receipt}"));
        run.caller.emit(COUNTED, note).await?;
    }
    run.query().await
}

async fn add(
    site: State<Site>,
    room: Topic,
    caller: Caller,
    call: Data<String>,
) -> Result<Changed> {
    let run = Run::begin(site, caller, call);
    let version = run.site.lock().commit(room.name(), &run.call);
    run.query().await?;
    Ok(Changed::new(version, ADDED, 1))
}
