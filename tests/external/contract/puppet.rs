//! A Rust client that `tests/clients/contract/rust.mjs` moves. Its argument is its options, as JSON.
//!
//! Each line of its input is a call with an `id`. Each line of its output is an `event`, or the `value` or `error` of a
//! call. Calls begin in their order, and run side by side. A channel or state has the id of the call that opened it.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashMap},
    fmt::Debug,
    fs,
    future::poll_fn,
    time::Duration,
};

use exosphere::{
    Older,
    client::{
        CallError, Channel, Client, ConnectError, ConnectionState, Event, Listener, LiveState,
        OlderMessages,
    },
    live,
};
use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

const SAID: live::Event<String> = live::Event::new("said");
const ADD: live::Event<String> = live::Event::new("add");
const ADDED: live::Event<String> = live::Event::new("added");
const SET: live::Event<(String, String)> = live::Event::new("set");
const SHOUT: live::asking::Question<String, String> = live::asking::Question::new("shout");

type Outcome = Result<Value, String>;

#[derive(Default)]
struct Puppet {
    channels: RefCell<HashMap<u64, Channel>>,
    states: RefCell<HashMap<u64, LiveState<Vec<String>>>>,
    listeners: RefCell<HashMap<u64, Listener<String>>>,
    boards: RefCell<HashMap<u64, LiveState<Vec<String>>>>,
    maps: RefCell<HashMap<u64, LiveState<BTreeMap<String, String>>>>,
    /// How often the task has looked for an event.
    wakes: Cell<u64>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let options = serde_json::from_str(&std::env::args().nth(1).unwrap()).unwrap();
    let mut client = loop {
        match connect(&options).await.map_err(describe) {
            Ok(client) => break client,
            // On a busy machine, a node may be slower than the client's first attempt.
            Err(text) if text.contains("does not answer") => {}
            Err(text) => return println!("{}", json!({"event": "error", "text": text})),
        }
    };
    println!("{}", json!({"event": "connected"}));
    let puppet = Puppet::default();
    let mut running = FuturesUnordered::new();
    let mut lines = BufReader::new(stdin()).lines();
    loop {
        let next = poll_fn(|cx| {
            puppet.wakes.set(puppet.wakes.get() + 1);
            client.poll_next_unpin(cx)
        });
        tokio::select! {
            biased;
            Some(()) = running.next() => {}
            Some(event) = next => println!("{}", to_json(event)),
            line = lines.next_line() => {
                let Some(line) = line.unwrap() else { break };
                let call: Value = serde_json::from_str(&line).unwrap();
                let id = call["id"].clone();
                if call["name"] == "history" && call["holder"].is_null() {
                    // This call borrows the client, so the events wait.
                    let page = client.history(call["before"].as_str(), limit(&call)).await;
                    answer(&id, page.map(to_page).map_err(describe));
                } else {
                    running.push(puppet.begin(&client, call).map(move |done| answer(&id, done)));
                }
            }
        }
    }
}

async fn connect(options: &Value) -> Result<Client, ConnectError> {
    let urls = options["urls"].as_array().unwrap().iter().map(|url| url.as_str().unwrap());
    let token_file = options["tokenFile"].as_str().unwrap().to_owned();
    let mut builder = Client::builder(urls)
        .header_with("Authorization", move || fs::read_to_string(&token_file).unwrap_or_default());
    if options["transport"] == "long-polling" {
        builder = builder.long_polling_only();
    }
    if options["discover"] == false {
        builder = builder.without_discovery();
    }
    builder.connect().await
}

impl Puppet {
    fn begin(&self, client: &Client, call: Value) -> LocalBoxFuture<'_, Outcome> {
        let id = call["id"].as_u64().unwrap();
        let text = call["text"].as_str().unwrap_or_default().to_owned();
        if let Some(holder) = call["holder"].as_u64() {
            return Box::pin(self.call_holder(holder, call, text));
        }
        match call["name"].as_str().unwrap() {
            "push" => {
                let pushing = client.push(text);
                Box::pin(async { pushing.await.map(nothing).map_err(describe) })
            }
            "subscribe" => {
                let subscribing = client.subscribe(text).history(limit(&call));
                Box::pin(async move {
                    let channel = subscribing.await.map_err(describe)?;
                    self.channels.borrow_mut().insert(id, channel);
                    Ok(json!(id))
                })
            }
            "follow" => {
                let following = client.shared_state(&text);
                let following = following.reduce(ADD, Vec::push).reduce(ADDED, Vec::push);
                Box::pin(async move {
                    let state = following.await.map_err(describe)?;
                    self.states.borrow_mut().insert(id, state);
                    Ok(json!(id))
                })
            }
            "join" | "board" => self.begin_by_name(client, id, &call),
            "map" => {
                let show =
                    |map: &mut BTreeMap<_, _>, (key, _)| _ = map.insert(key, "pending".to_owned());
                let following = client.shared_state(&text).reduce(SET, show);
                Box::pin(async move {
                    let map = following.await.map_err(describe)?;
                    self.maps.borrow_mut().insert(id, map);
                    Ok(json!(id))
                })
            }
            "answer" => {
                let answering = |me: Channel| me.answer(SHOUT, shout);
                let subscribing = client.subscribe("@me");
                Box::pin(
                    async move { subscribing.await.map(answering).map(nothing).map_err(describe) },
                )
            }
            "renew" => {
                client.renew();
                Box::pin(client.connected().map(nothing).map(Ok))
            }
            "forget" => {
                client.forget();
                Box::pin(async { Ok(Value::Null) })
            }
            "facts" => {
                let facts = json!({
                    "node": client.node().to_string(),
                    "nodes": client.nodes(),
                    "wakes": self.wakes.get(),
                    "user": client.user(),
                    "isConnected": client.state() == ConnectionState::Connected,
                    "session": client.session().to_string(),
                });
                Box::pin(async { Ok(facts) })
            }
            name => panic!("a client has no call {name}"),
        }
    }

    async fn call_holder(&self, holder: u64, call: Value, text: String) -> Outcome {
        let channel = || self.channels.borrow()[&holder].clone();
        let state = || self.states.borrow()[&holder].clone();
        match call["name"].as_str().unwrap() {
            "push" => channel().push(text).await.map(nothing).map_err(describe),
            "history" => {
                let page = channel().history(call["before"].as_str(), limit(&call)).await;
                page.map(to_page).map_err(describe)
            }
            "change" => {
                let answer = match call["timeout"].as_u64() {
                    Some(ms) => {
                        state().change_within::<()>("add", text, Duration::from_millis(ms)).await
                    }
                    None => state().change::<()>("add", text).await,
                };
                answer.map(nothing).map_err(describe)
            }
            "items" if state().current().is_err() && state().state().is_empty() => Ok(Value::Null),
            "items" => Ok(json!(state().state())),
            "end" => {
                if let Some(channel) = self.channels.borrow().get(&holder) {
                    channel.unsubscribe();
                }
                self.states.borrow_mut().remove(&holder);
                Ok(Value::Null)
            }
            _ => self.call_by_name(holder, call, text).await,
        }
    }

    /// Opens a channel or a state of the `App`.
    fn begin_by_name(&self, client: &Client, id: u64, call: &Value) -> LocalBoxFuture<'_, Outcome> {
        let topic = call["text"].as_str().unwrap();
        if call["name"] == "board" {
            let following = client.shared_state(topic).reduce(ADDED, Vec::push);
            return Box::pin(async move {
                let board = following.await.map_err(describe)?;
                self.boards.borrow_mut().insert(id, board);
                Ok(json!(id))
            });
        }
        let subscribing = client.subscribe(topic).history(limit(call));
        Box::pin(async move {
            let channel = match subscribing.await {
                Ok(channel) => channel,
                Err(error) => return Ok(json!({"code": error.code()})),
            };
            self.listeners.borrow_mut().insert(id, channel.on(SAID));
            self.channels.borrow_mut().insert(id, channel);
            Ok(json!({"holder": id}))
        })
    }

    async fn call_by_name(&self, holder: u64, call: Value, name: String) -> Outcome {
        let channel = || self.channels.borrow()[&holder].clone();
        let board = || self.boards.borrow()[&holder].clone();
        let map = || self.maps.borrow()[&holder].clone();
        let data = &call["data"];
        match call["name"].as_str().unwrap() {
            "listen" => {
                let listener = self.listeners.borrow_mut().remove(&holder).unwrap();
                Ok(listen(listener, holder).await)
            }
            "call" => Ok(to_result(match call["timeout"].as_u64() {
                Some(ms) => channel().call_within(&name, data, Duration::from_millis(ms)).await,
                None => channel().call(&name, data).await,
            })),
            "query" => Ok(to_result(channel().query(&name, data).await)),
            "call fleeting" => channel().call_ephemeral(&name, data).map(nothing).map_err(describe),
            "map entries" => Ok(json!(map().state())),
            "map set" => map().change::<()>("set", data).await.map(nothing).map_err(describe),
            "board items" => Ok(json!(board().state())),
            "board change" => {
                let committed = board().change::<Value>(&name, data).await.map_err(describe)?;
                Ok(json!({"version": committed.version, "data": committed.data}))
            }
            name => panic!("a channel or state has no call {name}"),
        }
    }
}

async fn shout(text: String, _id: String) -> Result<String, String> {
    println!("{}", json!({"event": "asked", "text": text}));
    if text == "rude" { Err("not that".to_owned()) } else { Ok(text.to_uppercase()) }
}

/// Prints what a listener hears, and then why it has ended.
async fn listen(mut said: Listener<String>, holder: u64) -> Value {
    let print = |text: String| {
        println!(
            "{}",
            json!({"event": "message", "topic": format!("listener {holder}"), "text": text})
        );
    };
    let error = loop {
        match said.next().await {
            Ok(heard) => print(heard.data),
            Err(error) => break error,
        }
    };
    print(format!("ended: {}", error.code().unwrap_or("without a code")));
    Value::Null
}

fn to_result(result: Result<Value, CallError>) -> Value {
    match result {
        Ok(answer) => json!({"answer": answer}),
        Err(CallError::TimedOut { .. }) => json!({"isLate": true}),
        Err(CallError::Refused(refusal)) => {
            let data = refusal.data::<Value>().unwrap();
            json!({"code": refusal.code(), "data": data, "temporary": refusal.is_temporary()})
        }
        Err(error) => json!({"code": describe(error)}),
    }
}

fn limit(call: &Value) -> usize {
    call["limit"].as_u64().unwrap().try_into().unwrap()
}

fn answer(id: &Value, outcome: Outcome) {
    match outcome {
        Ok(value) => println!("{}", json!({"id": id, "value": value})),
        Err(error) => println!("{}", json!({"id": id, "error": error})),
    }
}

fn to_json(event: Event) -> Value {
    let kind = match &event {
        Event::Message(received) => {
            let text = received.message.as_text();
            return json!({"event": "message", "topic": received.topic.to_string(), "text": text});
        }
        Event::Interrupted { .. } => "interrupted",
        Event::Resumed { .. } | Event::Moved { .. } => "connected",
        Event::UserChanged { .. } => "user",
        Event::Gap { .. } | Event::Expired { .. } => "loss",
        _ => "error",
    };
    json!({"event": kind, "text": describe(event)})
}

fn to_page(page: OlderMessages) -> Value {
    let texts: Vec<_> = page.messages.iter().map(|older| older.message.as_text()).collect();
    json!({"texts": texts, "start": page.start, "hasOlder": page.older == Older::Kept})
}

fn nothing<T>(_: T) -> Value {
    Value::Null
}

fn describe(value: impl Debug) -> String {
    format!("{value:?}")
}
