//! The same application as an `App`, and the calls and listeners of its devices.
//!
//! Its guard reads the database each time, and nodes remember that answer for 10 s. The raw handler at `/live` stays.

use std::time::Duration;

use exosphere::{
    History, Message,
    client::{self, ListenError},
    http::HeaderMap,
    live::*,
};
use futures_util::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};

use super::{
    board::{self, BOARD, Row},
    site::{self, Right, SharedRecord},
};

pub(super) const SAID: Event<String> = Event::new("said");
pub(super) const WRITTEN: Event<Row> = Event::new("written");

/// How long nodes remember the answer of a guard by default.
pub(super) const REMEMBERED: Duration = Duration::from_secs(10);

pub(super) fn app(record: &SharedRecord, history: History, is_shared: bool) -> App<SharedRecord> {
    board_app(record, is_shared)
        .sign_in(sign_in)
        .channel("/project/{id}", Channel::new(member).on("say", say).history(history))
        .channel("/vip/{id}", Channel::new(vip).on("say", say).history(history))
        .inbox(history)
}

/// Returns an application with only the shared state, which the seeds with raw routes have too.
pub(super) fn board_app(record: &SharedRecord, is_shared: bool) -> App<SharedRecord> {
    let load = move |State(record), rows: Rows| board::load(record, rows, is_shared);
    let board = Channel::new(signed_in).load(load).on("write", write);
    App::with_state(record.clone()).channel(BOARD, board)
}

async fn sign_in(headers: HeaderMap) -> Result<Option<Principal>> {
    Ok(headers.get("user").map(|name| Principal::new(name.to_str().unwrap())).transpose()?)
}

async fn member(
    State(record): State<SharedRecord>,
    user: Principal,
    Path(id): Path<String>,
) -> Result<Allow> {
    site::reach_database(&record).await?;
    allow(&record, &user, &format!("/project/{id}"))
}

async fn vip(
    State(record): State<SharedRecord>,
    user: Principal,
    Path(id): Path<u8>,
) -> Result<Allow> {
    allow(&record, &user, &format!("/vip/{id}"))
}

fn allow(record: &SharedRecord, user: &Principal, topic: &str) -> Result<Allow> {
    match record.lock().right(user.as_str(), topic) {
        Right::None => refuse("members_only", "Only members may enter."),
        Right::Read => Ok(Allow::read()),
        Right::Write => Ok(Allow::write()),
    }
}

/// Emits a text, and answers with it. For some texts it fails or panics.
async fn say(
    State(record): State<SharedRecord>,
    user: Principal,
    room: Topic,
    caller: Caller,
    Data(text): Data<String>,
) -> Result<String> {
    let place = (caller.id(), caller.cluster().node());
    if !record.lock().handle(&text, user.as_str(), room.name().as_str(), place) {
        return Ok(text);
    }
    if text.ends_with("0!") || text.ends_with("5!") {
        std::panic::resume_unwind(Box::new("a bug"));
    }
    if text.ends_with('!') {
        return Err("the database is away".into());
    }
    room.emit(SAID, text.clone()).await?;
    Ok(text)
}

async fn write(State(record): State<SharedRecord>, Data(row): Data<Row>) -> Result<Changed> {
    let (version, row) = board::write(&record, row.item).await?;
    Ok(Changed::new(version, WRITTEN, row))
}

/// Makes a call, and records its result.
pub(super) async fn call(channel: client::Channel, text: String, record: SharedRecord) {
    let mut calling = Box::pin(channel.call::<String>("say", text.clone()));
    match (&mut calling).now_or_never() {
        Some(Err(error)) if error.code() != Some("unavailable") => {
            record.lock().settle_push(&text, false); // The channel has just ended.
        }
        Some(result) => record.lock().settle_call(&text, &result),
        None => {
            let result = calling.await;
            record.lock().settle_call(&text, &result);
        }
    }
}

/// Returns the texts of a channel with its name. `Client::next` reports its gaps and its end too.
pub(super) fn listen(
    name: &'static str,
    channel: &client::Channel,
) -> BoxStream<'static, (&'static str, String)> {
    let texts = stream::unfold(channel.on(SAID), move |mut said| async move {
        loop {
            match said.next().await {
                Ok(heard) => return Some(((name, heard.data), said)),
                Err(ListenError::Gap) => {}
                Err(ListenError::Json(error)) => panic!("{error}"),
                Err(_) => return None,
            }
        }
    });
    texts.boxed()
}

/// Returns the text of a raw message or of an event.
pub(super) fn text_of(message: &Message) -> String {
    match message.parse_json::<(String, String)>() {
        Ok((_, text)) => text,
        Err(_) => message.as_text().unwrap().to_owned(),
    }
}
