//! The application behind the table in `tests/clients/contract`. A token is a user, a dot and a number.
//!
//! Files in the working directory are the database of all its nodes:
//!
//! | file | meaning |
//! |---|---|
//! | `status-TOKEN` | the HTTP status with which that token is refused |
//! | `rights-ID` | `read` or `none`: what is left of the rights to the topic with that id. `unknown`: the guard fails |
//! | `handled-USER` | the short pushes and the changes of a user, one a line, as the handlers have got them |
//! | `list-ID` | the state of `/list/ID` or `/board/ID`, one item a line |

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::{fs, io::Write, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    routing::post,
};
use bytes::Bytes;
use exosphere::{
    Access, Close, CloseCode, History, Message, Node, Principal, Refusal, Session, Versioned,
    live::{Allow, App, Changed, Channel, Data, Event, Result, Topic, asking::Question, refuse},
};
use http::{Response, header::RETRY_AFTER, request::Parts};

const SAID: Event<String> = Event::new("said");
const ADDED: Event<String> = Event::new("added");
const SHOUT: Question<String, String> = Question::new("shout");

#[tokio::main(worker_threads = 4)]
async fn main() {
    let builder = Node::builder("contract")
        .memory_only()
        .authenticate(async |request: Parts| {
            let token = token_of(&request).unwrap_or_default();
            match fs::read_to_string(format!("status-{token}")) {
                Ok(status) => Err(refusal(&status)),
                Err(_) => Ok(Principal::new(token.split('.').next().unwrap()).ok()),
            }
        })
        .route("/room/{id}", sign)
        .authorize("/room/{id}", guard)
        .history("/room/{id}", History::default())
        .mount(app());
    let node = builder.from_env().start().await.unwrap();
    node.drain_on_signal();
    let app = Router::new()
        .route("/publish/{*topic}", post(publish))
        .route("/remove/{*topic}", post(remove))
        .route("/tell/{user}", post(tell))
        .route("/ask/{user}/{ms}", post(ask))
        .route("/write/{id}", post(write))
        .fallback_service(node.service())
        .with_state(node.clone());
    let server = node.listen("127.0.0.1:0").unwrap();
    println!("{} {}", server.local_addr().port(), node.id());
    if let Err(error) = server.app(app).await {
        eprintln!("{error}");
    }
}

fn app() -> App {
    let chat = Channel::new(member).on("say", say).on("typing", async || Ok(()));
    let chat =
        chat.query("shout", shout).query("never", async || std::future::pending::<Result>().await);
    let load = async |Path(id): Path<String>| {
        let items = items_of(&id);
        Ok(Versioned::new(items.len() as u64, items))
    };
    App::new()
        .inbox(History::default())
        .channel("/list/{id}", Channel::new(list_member).load(load).on("add", append))
        .channel("/chat/{id}", chat.history(History::default()))
        .channel("/board/{id}", Channel::new(member).load(load).on("add", add))
        .channel("/map/{id}", Channel::new(member).map().on("set", set))
}

/// Sets a key to a text. The empty text removes it.
async fn set(topic: Topic, Data((key, text)): Data<(String, String)>) -> Result {
    let receipt = match &*text {
        "rude" => return refuse("rude", "Mind your language."),
        "" => topic.map::<String>().remove(key).await?,
        _ => topic.map().set(key, &text).await?,
    };
    receipt.stored(1).await;
    Ok(())
}

async fn member(Path(id): Path<String>) -> Result<Allow> {
    match fs::read_to_string(format!("rights-{id}")).as_deref() {
        Ok("none") => refuse("members_only", "Only members may enter."),
        Ok("read") => Ok(Allow::read()),
        _ => Ok(Allow::write()),
    }
}

async fn list_member(Path(id): Path<String>) -> Result<Allow> {
    match fs::read_to_string(format!("rights-{id}")).as_deref() {
        Ok("none") => refuse("members_only", "members only"),
        Ok("unknown") => Err(Refusal::temporary("the database is away").into()),
        Ok("read") => Ok(Allow::read()),
        _ => Ok(Allow::write()),
    }
}

/// Emits a text, and answers with its length.
async fn say(chat: Topic, Data(text): Data<String>) -> Result<usize> {
    match &*text {
        "" => return Err(Refusal::new("Say more.").with_code("too_short").with_data(1).into()),
        "fail" => return Err("the database is away".into()),
        _ => chat.emit(SAID, text.clone()).await?,
    }
    Ok(text.len())
}

async fn shout(Data(text): Data<String>) -> Result<String> {
    if text.is_empty() { refuse("too_short", "Say more.") } else { Ok(text.to_uppercase()) }
}

async fn add(Path(id): Path<String>, Data(item): Data<String>) -> Result<Changed> {
    add_line(&format!("list-{id}"), &item);
    let (version, length) = (items_of(&id).len() as u64, item.len());
    Ok(Changed::new(version, ADDED, item).answer(length))
}

fn token_of(request: &Parts) -> Option<&str> {
    match request.headers.get("authorization") {
        Some(header) => header.to_str().ok(),
        None => request.uri.query()?.split('&').find_map(|pair| pair.strip_prefix("token=")),
    }
}

fn refusal(status: &str) -> Response<Bytes> {
    let mut response = Response::builder().status(status);
    if status == "429" {
        response = response.header(RETRY_AFTER, "1");
    }
    response.body("not with this token".into()).unwrap()
}

async fn guard(access: Access) -> Result<(), Refusal> {
    match fs::read_to_string(format!("rights-{}", access.param("id").unwrap())).as_deref() {
        Ok("none") => Err(Refusal::new("members only")),
        Ok("unknown") => Err(Refusal::temporary("the database is away")),
        Ok("read") if access.is_write() => Err(Refusal::new("you may only read")),
        _ => Ok(()),
    }
}

/// Publishes a text with the name of its sender. Of a long text, it publishes the length.
async fn sign(session: Session, message: Message) -> Result<(), Close> {
    let user = session.principal().unwrap();
    let signed = match message.as_text().unwrap() {
        "rude" => return Err(Refusal::new("mind your language").into()),
        text if text.len() > 1000 => format!("{user}: {} bytes", text.len()),
        text => {
            add_line(&format!("handled-{user}"), text);
            format!("{user}: {text}")
        }
    };
    session.topic().publish(signed).await?;
    Ok(())
}

/// Adds an item to a list, unless an earlier run has added it.
async fn append(
    user: Principal,
    Path(id): Path<String>,
    Data(item): Data<String>,
) -> Result<Changed> {
    add_line(&format!("handled-{user}"), &item);
    let items = items_of(&id);
    let index = items.iter().position(|known| *known == item).unwrap_or(items.len());
    if index == items.len() {
        add_line(&format!("list-{id}"), &item);
    }
    Ok(Changed::new(index as u64 + 1, ADDED, item))
}

fn add_line(path: &str, line: &str) {
    let file = fs::File::options().create(true).append(true).open(path);
    file.unwrap().write_all(format!("{line}\n").as_bytes()).unwrap();
}

fn items_of(id: &str) -> Vec<String> {
    let text = fs::read_to_string(format!("list-{id}")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

async fn publish(State(node): State<Node>, Path(topic): Path<String>, text: String) {
    let receipt = node.topic(format!("/{topic}").as_str()).unwrap().publish(text).await.unwrap();
    receipt.stored(1).await;
}

async fn remove(State(node): State<Node>, Path(topic): Path<String>, user: String) {
    let close = Close::new(CloseCode::Forbidden, "you were removed");
    let topic = node.topic(format!("/{topic}").as_str()).unwrap();
    topic.remove_person(&Principal::new(&user).unwrap(), close).await.unwrap();
}

async fn write(State(node): State<Node>, Path(id): Path<String>, entries: String) {
    for entry in serde_json::from_str::<Vec<_>>(&entries).unwrap() {
        set(node.topic(format!("/map/{id}").as_str()).unwrap(), Data(entry)).await.unwrap();
    }
}

async fn ask(
    State(node): State<Node>,
    Path((user, ms)): Path<(String, u64)>,
    text: String,
) -> String {
    let answer = node.cluster().user(user).ask(SHOUT, text, Duration::from_millis(ms)).await;
    answer.unwrap_or_else(|error| error.to_string())
}

async fn tell(State(node): State<Node>, Path(user): Path<String>, text: String) {
    node.cluster().user(user.as_str()).send(text).await.unwrap();
}
