//! The floor: a plain tokio server that does only what a call needs, and promises nothing.
//!
//! `floor-rooms ADDR` speaks the frames of `exosphere.js`. For a call, it parses the frame and the data, keeps the
//! event in a ring, and writes the event, the acknowledgement and the answer. It has no sessions, guards, marks or journal.

use std::{
    collections::{HashMap, VecDeque},
    error::Error,
    io,
    sync::{Arc, Mutex},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc::{UnboundedSender, unbounded_channel},
};
use tokio_tungstenite::{
    accept_async_with_config,
    tungstenite::{Message, protocol::WebSocketConfig},
};

/// How many events a room keeps.
const KEPT: usize = 16;

const MAGIC: &[u8] = b"\xffexosphere\0";

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
type Rooms = Arc<Mutex<HashMap<String, Room>>>;

#[derive(Default)]
struct Room {
    members: Vec<UnboundedSender<Message>>,
    events: VecDeque<Message>,
    published: u64,
}

#[derive(Deserialize)]
struct Push<'a> {
    id: &'a str,
    binary: &'a str,
}

#[tokio::main]
#[expect(clippy::disallowed_methods, reason = "this server has no shutdown to wait for")]
async fn main() -> io::Result<()> {
    let addr =
        std::env::args().nth(1).ok_or_else(|| io::Error::other("usage: floor-rooms ADDR"))?;
    let listener = TcpListener::bind(addr).await?;
    let rooms = Rooms::default();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(serve(stream, Arc::clone(&rooms)));
    }
}

async fn serve(stream: TcpStream, rooms: Rooms) -> Result<()> {
    // The default buffer is cleared before each read.
    let config = WebSocketConfig::default().read_buffer_size(512);
    let mut socket = accept_async_with_config(stream, Some(config)).await?;
    let (sender, mut outgoing) = unbounded_channel();
    socket.send(Message::text(r#"{"hello":1,"resumed":false}"#)).await?;
    loop {
        tokio::select! {
            incoming = socket.next() => {
                let Message::Text(text) = incoming.ok_or("the client has left")?? else { continue };
                handle(&serde_json::from_str(&text)?, &rooms, &sender)?;
            }
            Some(message) = outgoing.recv() => socket.feed(message).await?,
        }
        while let Ok(message) = outgoing.try_recv() {
            socket.feed(message).await?;
        }
        socket.flush().await?;
    }
}

/// Runs a subscription or a call, and queues what its client gets for it.
fn handle(push: &Push<'_>, rooms: &Rooms, client: &UnboundedSender<Message>) -> Result<()> {
    let Push { id, binary } = push;
    let envelope = BASE64_STANDARD.decode(binary)?;
    let envelope = str::from_utf8(envelope.strip_prefix(MAGIC).ok_or("no envelope")?)?;
    client.send(format!(r#"{{"ack":"{id}","level":"local","nodes":1}}"#).into())?;
    let mut rooms = rooms.lock().map_err(|_| "a task has panicked")?;
    if let Some(request) = envelope.strip_prefix('r') {
        let request: serde_json::Value = serde_json::from_str(request)?;
        let topic = request["subscribe"][0]["topic"].as_str().ok_or("no topic")?;
        rooms.entry(topic.to_owned()).or_default().members.push(client.clone());
        return Ok(client.send(format!(r#"{{"answer":"{id}","message":"position"}}"#).into())?);
    }
    let (topic, call) =
        envelope.strip_prefix('t').and_then(|rest| rest.split_once('\n')).ok_or("no call")?;
    let (_name, text): (&str, String) = serde_json::from_str(call)?;
    let said = format!(r#"["said",{{"by":"ana","text":{}}}]"#, serde_json::to_string(&text)?);
    let said = serde_json::to_string(&said)?;
    let room = rooms.get_mut(topic).ok_or("no such room")?;
    room.published += 1;
    let event = format!(r#"{{"id":"0-{}","topic":"{topic}","message":{said}}}"#, room.published);
    let event = Message::text(event);
    room.members.retain(|member| member.send(event.clone()).is_ok());
    room.events.truncate(KEPT - 1);
    room.events.push_front(event);
    Ok(client.send(format!(r#"{{"answer":"{id}"}}"#).into())?)
}
