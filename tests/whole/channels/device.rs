//! A user's device: the Rust client on an uplink. It records all that its application sees.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use exosphere::{
    Older,
    client::{Channel, Client, ConnectionState, Event, SubscribeError},
    id::SessionId,
};
use futures_util::{
    SinkExt, StreamExt,
    future::BoxFuture,
    stream::{BoxStream, FuturesUnordered, SelectAll},
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
    time::{interval, sleep, timeout},
};
use tokio_tungstenite::{client_async, tungstenite::client::IntoClientRequest};

use super::{
    app::{self, text_of},
    board,
    rules::Paging,
    site::{ARCHIVE, STAFF, SharedRecord, USERS},
};
use crate::{lines::Uplink, soon::TICK};

/// What a user does.
#[derive(Debug)]
pub(super) enum Command {
    /// Subscribes with this much history, unless the device has the channel.
    Subscribe(&'static str, usize),
    Unsubscribe(&'static str),
    /// Pushes a message, for which the handler fails if the flag is set.
    Push(&'static str, bool),
    Fleeting(&'static str),
    /// Reads all older messages, page by page.
    PageBack(&'static str),
    /// Asks for a new connection, as after a credential was renewed.
    Renew,
}

/// The result of a call of `subscribe`.
type Subscribed = (&'static str, Result<Channel, SubscribeError>);

pub(super) struct Device {
    number: usize,
    user: &'static str,
    record: SharedRecord,
    uplink: Uplink,
    client: Client,
    /// The channels, or `None` while the node has not answered.
    channels: BTreeMap<&'static str, Option<Channel>>,
    subscribing: FuturesUnordered<BoxFuture<'static, Subscribed>>,
    is_app: bool,
    /// What the listeners of the channels of an `App` hear.
    said: SelectAll<BoxStream<'static, (&'static str, String)>>,
}

impl Device {
    pub(super) async fn start(
        (number, user): (usize, &'static str),
        polls: bool,
        uplink: &Uplink,
        record: &SharedRecord,
    ) -> mpsc::UnboundedSender<Command> {
        let urls = (0..3).map(|node| format!("ws://127.0.0.1:{}/live", 1 + (number + node) % 3));
        let dialer = uplink.clone();
        let dial = move |port: u16| dialer.connect(usize::from(port) - 1);
        let mut builder = Client::builder(urls).header("user", user).dial_with(dial);
        if polls {
            builder = builder.long_polling_only();
        }
        let client = builder.connect().await.unwrap();
        record.lock().add_device(user, client.session());
        if user == USERS[0] {
            record.lock().begin_reading(number, STAFF, 0);
            record.lock().confirm_reading(number, STAFF);
        }
        let is_app = record.lock().is_app;
        let following = board::follow(&client);
        crate::spawn(board::watch(number, following, record.clone()));
        let (channels, subscribing) = Default::default();
        let device = Self {
            number,
            user,
            record: record.clone(),
            uplink: uplink.clone(),
            client,
            channels,
            subscribing,
            is_app,
            said: SelectAll::new(),
        };
        let (commands, received) = mpsc::unbounded_channel();
        crate::spawn(device.run(received));
        commands
    }

    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        let mut ticks = interval(TICK);
        loop {
            tokio::select! {
                biased;
                Some((name, result)) = self.subscribing.next() => self.handle_subscribed(name, result),
                Some((name, text)) = self.said.next() => self.record.lock().count("heard").receive(self.number, &self.topic(name), &text),
                Some(event) = self.client.next() => self.handle_event(event),
                Some(command) = commands.recv() => self.obey(command),
                _ = ticks.tick() => self.watch(),
            }
        }
    }

    fn watch(&self) {
        let is_connected = self.client.state() == ConnectionState::Connected;
        self.record.lock().watch(self.number, self.uplink.are_nodes_linked(), is_connected);
    }

    fn topic(&self, name: &str) -> String {
        if name == "@me" { format!("@user/{}", self.user) } else { name.to_owned() }
    }

    fn obey(&mut self, command: Command) {
        let open = |name| self.channels.get(name).cloned().flatten();
        match command {
            Command::Subscribe(name, history) if !self.channels.contains_key(name) => {
                self.channels.insert(name, None);
                if name != STAFF {
                    self.record.lock().begin_reading(self.number, &self.topic(name), history);
                }
                let subscribe = self.client.subscribe(name).history(history);
                self.subscribing.push(Box::pin(async move { (name, subscribe.await) }));
            }
            Command::Unsubscribe(name) if let Some(channel) = open(name) => {
                channel.unsubscribe();
                self.end(name);
            }
            Command::Push(name, fails) if let Some(channel) = open(name) => {
                let text = self.record.lock().push(self.number, name, fails);
                let record = self.record.clone();
                if self.is_app {
                    return crate::spawn(app::call(channel, text, record));
                }
                crate::spawn(async move {
                    let pushed = channel.push(text.clone()).await;
                    record.lock().settle_push(&text, pushed.is_ok());
                });
            }
            Command::Fleeting(name) if let Some(channel) = open(name) => {
                let text = self.record.lock().fleeting(self.number, name);
                // The user may only read, or have lost the channel.
                if self.is_app {
                    let _ = channel.call_ephemeral("say", text);
                } else {
                    let _ = channel.push_fleeting(text);
                }
            }
            Command::PageBack(name) if let Some(channel) = open(name) => {
                let paging = self.record.lock().begin_paging(self.number, &self.topic(name));
                crate::spawn(page_back(channel, paging, self.record.clone()));
            }
            Command::Renew => self.client.renew(),
            _ => {}
        }
    }

    fn handle_subscribed(&mut self, name: &'static str, result: Result<Channel, SubscribeError>) {
        let mut record = self.record.lock();
        record.step(format!("device {} subscribes to {name}: {result:?}", self.number));
        match result {
            _ if name == STAFF => {
                record.check(result.is_err(), "rights: a user subscribes to the staff's topic");
                self.channels.remove(name);
            }
            Ok(channel) => {
                record.confirm_reading(self.number, &self.topic(name));
                if self.is_app {
                    self.said.push(app::listen(name, &channel));
                }
                self.channels.insert(name, Some(channel));
            }
            Err(error) => {
                let is_refused = match error {
                    SubscribeError::Denied(refusal) => !refusal.is_temporary(),
                    error => matches!(error, SubscribeError::Refused { .. }),
                };
                record.fail_reading(self.number, &self.topic(name), is_refused);
                self.channels.remove(name);
            }
        }
    }

    fn handle_event(&mut self, event: Event) {
        let mut record = self.record.lock();
        if let Event::Message(got) = &event {
            return record.receive(self.number, &got.topic, &text_of(&got.message));
        }
        record.step(format!("device {} sees {event:?}", self.number));
        match event {
            Event::Gap { topic, .. } => record.gap(self.number, &topic),
            Event::Expired { session, .. } => record.expire(self.number, session),
            Event::PushFailed { topic, message, .. } => {
                record.tell(self.number, &topic, message.unwrap().as_text().unwrap());
            }
            Event::ChannelEnded { channel, .. } => {
                record.check_end(self.number, &self.topic(&channel));
                drop(record);
                self.end(&channel);
            }
            Event::Ended { .. } => record.check(false, "recovery: a client has ended"),
            _ => {}
        }
    }

    fn end(&mut self, name: &str) {
        self.channels.remove(name);
        self.record.lock().end_reading(self.number, &self.topic(name));
    }
}

/// Reads all older messages of a channel, three at a time.
async fn page_back(channel: Channel, paging: Paging, record: SharedRecord) {
    let (mut texts, mut before) = (Vec::new(), None);
    // A page fails if the uplink is down, or the user has lost the channel.
    while let Ok(page) = channel.history(before.as_deref(), 3).await {
        let older = page.messages.iter().map(|older| text_of(&older.message));
        texts.splice(..0, older);
        if page.older != Older::Kept {
            return record.lock().end_paging(paging, texts);
        }
        before = Some(page.start);
    }
}

/// Reads a session's messages for a second by a plain event stream, and returns their texts.
pub(super) async fn read_plainly(uplink: &Uplink, user: &str, session: SessionId) -> Vec<String> {
    let Ok(mut stream) = uplink.connect(0) else { return Vec::new() };
    let request = format!(
        "GET /live HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: text/event-stream\r\nuser: {user}\r\n\
         X-Atmosphere-tracking-id: {session}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut bytes = Vec::new();
    let _ = timeout(Duration::from_secs(1), stream.read_to_end(&mut bytes)).await;
    let text = String::from_utf8_lossy(&bytes);
    text.lines()
        .filter_map(|uplink| Some(text_of(&uplink.strip_prefix("data:")?.trim().to_owned().into())))
        .collect()
}

/// Asks for more than all logs can hold, as pages of history or as answers of the handler, and reads nothing.
pub(super) async fn be_greedy(uplink: &Uplink, wants_pages: bool) {
    let Ok(stream) = uplink.connect(0) else { return };
    let mut request = "ws://127.0.0.1/live".into_client_request().unwrap();
    for (name, value) in [("user", "greedy"), ("x-exosphere-postman", "1")] {
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    let (mut socket, _) = client_async(request, stream).await.unwrap();
    let wanted = json!({ "subscribe": [{ "topic": ARCHIVE, "history": 1_000 }] });
    let envelope = [&b"\xffexosphere\0r"[..], wanted.to_string().as_bytes()].concat();
    let body = STANDARD.encode(if wants_pages { &envelope[..] } else { b"more" });
    for number in 1..=25 {
        let push = json!({ "id": format!("ask:0000000000000001.{number}"), "binary": body });
        socket.send(push.to_string().into()).await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;
}
