//! With default settings, a page in Chromium hides no loss, and rounds no integer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use exosphere::{
    Refusal, Retry,
    live::{asking::Question, *},
};

use crate::support::{self, Place};

/// The least and the greatest integers of 64 bits, and an id.
type Ids = (i64, u64, i64);

const IDS: Ids = (i64::MIN, u64::MAX, 1_541_815_603_606_036_481);

const STORED: Event<Ids> = Event::new("stored");
const EPHEMERAL: Event<Ids> = Event::ephemeral("ephemeral");
const LINE: Event<u32> = Event::new("line");
const ECHO: Question<Ids, Ids> = Question::new("echo");

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_page_reports_gaps_asks_before_it_loses_calls_and_keeps_large_integers_exact() {
    let place = Place::new("page-defaults");
    let node = place.node().mount(app()).start().await.unwrap();
    let server = node.listen("127.0.0.1:0").unwrap();
    let port = server.local_addr().port().to_string();
    let chromium = support::chromium();
    let mut page = support::node_js(&["pages/script/defaults.mjs", &port, "--chromium", &chromium]);

    tokio::select! {
        ended = server => panic!("the server has ended: {ended:?}"),
        status = page.status() => assert!(status.unwrap().success()),
    }
}

fn app() -> App {
    let has_run = Arc::new(AtomicBool::new(false));
    let lines = Channel::new(anyone)
        .history(History::default())
        .on("lose", move |room: Topic| lose_a_line(room, has_run.swap(true, SeqCst)));
    let room = Channel::new(async || Ok(Allow::write().show("ids", IDS)))
        .history(History::default())
        .presence()
        .on("emit", emit)
        .on("refuse", async |Data(ids): Data<Ids>| Err::<(), _>(refusal(ids).into()))
        .on("ask", ask)
        .query("echo", async |Data(ids): Data<Ids>| Ok(ids))
        .query("deny", async |Data(ids): Data<Ids>| Err::<(), _>(refusal(ids).into()));
    let state = Channel::new(anyone)
        .load(async || Ok(Versioned::new(1, [IDS])))
        .on("add", async |Data(ids): Data<Ids>| Ok(Changed::new(2, STORED, ids).answer(ids)));
    let closed = Channel::new(async || Err::<Allow, _>(refusal(IDS).into()));
    App::new()
        .sign_in(async || Ok(Principal::new("ana")?))
        .channel("/lines", lines)
        .channel("/room/{id}", room)
        .channel("/state", state)
        .channel("/map", Channel::new(anyone).map().on("set", set))
        .channel("/list", Channel::new(anyone).load(load_list))
        .channel("/closed", closed)
}

/// Loads rows whose ids follow each other, so that rounding would make them equal.
async fn load_list(rows: Rows) -> Result<Versioned> {
    let ids = (IDS.2..IDS.2 + 5).rev().filter(|id| (rows.first..=rows.last).contains(id));
    let list = ids.take(rows.limit.try_into()?).map(|id| serde_json::json!({ "id": id }));
    Ok(Versioned::new(1, list.collect::<Vec<_>>()).list("id"))
}

/// Causes a gap: its second run emits another line in place of the first.
async fn lose_a_line(room: Topic, has_run: bool) -> Result {
    if !has_run {
        room.emit(LINE, 1).await?;
        return Err(Retry::because("the database is away").into());
    }
    room.emit(LINE, 2).await?;
    Ok(room.emit(LINE, 3).await?)
}

async fn emit(room: Topic, Data(ids): Data<Ids>) -> Result<Ids> {
    room.emit(STORED, ids).await?;
    room.emit(EPHEMERAL, ids).await?;
    Ok(ids)
}

async fn ask(caller: Caller, Data(ids): Data<Ids>) -> Result<Ids> {
    Ok(caller.cluster().user("ana").ask(ECHO, ids, Duration::from_secs(20)).await?)
}

async fn set(topic: Topic, Data((key, ids)): Data<(String, Ids)>) -> Result {
    topic.map().set(key, &ids).await?;
    Ok(())
}

fn refusal(ids: Ids) -> Refusal {
    Refusal::new("Not these.").with_code("taken").with_data(ids)
}
