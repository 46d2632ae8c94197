//! An `App` that `tests/upgrade.sh` builds with the released library and with the current one.
//!
//! Its arguments are an address and the folder of a store.

use std::{collections::BTreeMap, env, error::Error, fs::OpenOptions, io::Write};

use axum::{Json, Router, routing::get};
use exosphere::{
    History, Node,
    live::{topic_map::TopicMap, *},
};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
struct Login {
    user: String,
}

#[derive(Clone, Serialize)]
struct Counted {
    by: Principal,
    number: u32,
}

const COUNTED: Event<Counted> = Event::new("counted");
const WAVED: Event<Principal> = Event::ephemeral("waved");

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<_> = env::args().collect();
    let [_, addr, store] = &args[..] else { return Err("expected ADDRESS STORE".into()) };

    let room = Channel::new(guard)
        .on("count", count)
        .on("wave", async |room: Topic, by: Principal| Ok(room.emit(WAVED, by).await?))
        .on("refuse", refuse_with_data)
        .history(History { messages: 100_000, ..History::default() });
    let list =
        Channel::new(signed_in).load(async || Ok(Versioned::new(0, [0]))).on("append", append);
    let app =
        App::new().sign_in(sign_in).channel("/room/{name}", room).channel("/list/{name}", list);
    let node = Node::builder("released-app").mount(app).store(store).start().await?;
    node.drain_on_signal();

    let members =
        async |State(node): State<Node>| node.members().current().members().len().to_string();
    let routes = Router::new()
        .route("/members", get(members))
        .route("/map", get(read_map).post(write_map))
        .fallback_service(node.service());
    let server = node.listen(addr.as_str())?;
    println!("listening http://{}", server.local_addr());
    Ok(server.app(routes.with_state(node.clone())).await?)
}

async fn sign_in(Query(login): Query<Login>) -> Result<Principal> {
    Ok(Principal::new(&login.user)?)
}

async fn guard(Path(name): Path<String>, _: Principal) -> Result<Allow> {
    if name == "secret" {
        return refuse("members_only", "Ask for an invitation.");
    }
    Ok(Allow::write())
}

async fn count(room: Topic, by: Principal, Data(number): Data<u32>) -> Result<Counted> {
    // Nodes drop the event of a second run, so only this file shows one.
    let mut runs = OpenOptions::new().create(true).append(true).open("runs")?;
    runs.write_all(format!("{} {number}\n", by.as_str()).as_bytes())?;

    let counted = Counted { by, number };
    room.emit(COUNTED, counted.clone()).await?;
    Ok(counted)
}

async fn refuse_with_data(Data(number): Data<u32>) -> Result {
    Err(Refusal::new("That is taken.").with_code("taken").with_data(number).into())
}

/// Appends a number to a list. The number is also the new version, so the program needs no database.
async fn append(Data(number): Data<u64>) -> Result<Changed> {
    Ok(Changed::new(number, Event::new("append"), number).answer("appended"))
}

fn map(node: &Node) -> TopicMap<u32> {
    node.topic("/map").expect("the name is valid").map()
}

async fn read_map(State(node): State<Node>) -> Json<BTreeMap<String, u32>> {
    Json(map(&node).entries().await.expect("the map has only numbers"))
}

/// Sets keys, and removes those whose value is null.
async fn write_map(State(node): State<Node>, Json(entries): Json<BTreeMap<String, Option<u32>>>) {
    for (key, value) in entries {
        let written = match value {
            Some(value) => map(&node).set(key, &value).await,
            None => map(&node).remove(key).await,
        };
        written.expect("the map has room");
    }
}
