//! A model of `socket.io-client` with recovery and `retries`, on a WebSocket or on polls.

use std::{convert::Infallible, time::Duration};

use exosphere::NodeId;
use futures_util::{SinkExt, StreamExt};
use http::Request;
use serde_json::{Value, json};
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::{Instant, sleep_until},
};
use tokio_tungstenite::tungstenite::Message;

use super::{
    device::{ClientKind, Device, Model},
    site::NAMESPACE,
};
use crate::now;

/// The client's option `ackTimeout`.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);

/// What separates the packets of a poll.
const SEPARATOR: char = '\u{1e}';

/// The packets of Engine.IO that have arrived, each with the node that sent it.
type Arrived = UnboundedSender<(String, NodeId)>;

#[derive(Default)]
pub(super) struct SocketIo {
    pid: Option<String>,
    offset: Option<String>,
    is_connected: bool,
    /// The id of the last acknowledgement that the client has asked for.
    last_id: u64,
    /// The keyed send that has that id, and when the client sends it again.
    attempt: Option<(usize, Instant)>,
}

impl Model for SocketIo {
    async fn converse(&mut self, device: &Device) -> Option<()> {
        self.is_connected = false;
        self.attempt = None;
        let (arrived, incoming) = unbounded_channel();
        let (outgoing, unsent) = unbounded_channel();
        let carry = async {
            if device.client_kind == ClientKind::SocketIoWebSocket {
                carry_on_websocket(device, arrived, unsent).await;
            } else {
                carry_on_polls(device, arrived, unsent).await;
            }
            // The client still handles what has arrived.
            std::future::pending().await
        };
        tokio::select! {
            biased;
            ended = self.exchange(device, incoming, outgoing) => ended,
            ended = carry => ended,
        }
    }
}

impl SocketIo {
    async fn exchange(
        &mut self,
        device: &Device,
        mut incoming: UnboundedReceiver<(String, NodeId)>,
        outgoing: UnboundedSender<String>,
    ) -> Option<()> {
        loop {
            if let Some(event) = self.next_event(device) {
                _ = outgoing.send(event);
            }
            let retry_at = self.attempt.map_or_else(|| now() + ACK_TIMEOUT, |(_, due)| due);
            tokio::select! {
                biased;
                packet = incoming.recv() => {
                    let (packet, node) = packet?;
                    match packet.split_at(1) {
                        ("0", _) => _ = outgoing.send(self.connect_packet()),
                        ("1", _) => return None,
                        ("2", _) => _ = outgoing.send("3".to_owned()),
                        ("4", packet) => self.handle(device, packet, node),
                        _ => {}
                    }
                }
                () = device.wrote.notified() => {}
                () = sleep_until(retry_at) => self.attempt = None,
            }
        }
    }

    fn connect_packet(&self) -> String {
        let auth = match (&self.pid, &self.offset) {
            (Some(pid), Some(offset)) => json!({ "pid": pid, "offset": offset }),
            (Some(pid), None) => json!({ "pid": pid }),
            (None, _) => json!({}),
        };
        format!("40{NAMESPACE},{auth}")
    }

    /// Returns the oldest event without an answer, unless it is under way.
    fn next_event(&mut self, device: &Device) -> Option<String> {
        if !self.is_connected || self.attempt.is_some() {
            return None;
        }
        let send = *device.record().unanswered(device.number).first()?;
        self.last_id += 1;
        self.attempt = Some((send, now() + ACK_TIMEOUT));
        Some(format!(
            "42{NAMESPACE},{}{}",
            self.last_id,
            json!(["order", send, format!("key-{send}")])
        ))
    }

    /// Handles a packet of Socket.IO: its type, the namespace, a comma, maybe an id, and JSON.
    fn handle(&mut self, device: &Device, packet: &str, node: NodeId) {
        let (_, rest) = packet.split_once(',').unwrap_or_default();
        let (id, data) = rest.split_at(rest.find(['[', '{']).unwrap_or(0));
        let data: Value = serde_json::from_str(data).unwrap_or_default();
        let mut record = device.record();
        match &packet[..1] {
            "0" => {
                let pid = data["pid"].as_str().unwrap();
                record.connect(device.number, pid, node);
                self.pid = Some(pid.to_owned());
                self.is_connected = true;
            }
            "2" => {
                record.receive(device.number, &json!([data[0], data[1]]).to_string(), node);
                self.offset = Some(data[2].as_str().unwrap().to_owned());
            }
            "3" => {
                if let Some((send, _)) = self.attempt.take_if(|_| id.parse() == Ok(self.last_id)) {
                    record.answer(send, data == json!([send]), &data.to_string());
                }
            }
            _ => record
                .steps
                .check(false, format!("session: {:?} is sent away: {packet}", device.client_kind)),
        }
    }
}

async fn carry_on_websocket(
    device: &Device,
    arrived: Arrived,
    mut unsent: UnboundedReceiver<String>,
) -> Option<Infallible> {
    let target = "/socket.io/?EIO=4&transport=websocket";
    let (mut socket, connection) = device.open_websocket(target).await?;
    loop {
        tokio::select! {
            biased;
            frame = socket.next() => {
                if let Message::Text(packet) = frame?.ok()? {
                    arrived.send((packet.to_string(), connection.node)).ok()?;
                }
            }
            packet = unsent.recv() => socket.send(Message::text(packet?)).await.ok()?,
        }
    }
}

/// Keeps one poll open, and at most one POST. The connection ends when either fails.
async fn carry_on_polls(
    device: &Device,
    arrived: Arrived,
    mut unsent: UnboundedReceiver<String>,
) -> Option<Infallible> {
    let target = "/socket.io/?EIO=4&transport=polling";
    let (opened, node) = device.fetch(Request::get(target), String::new()).await?;
    let handshake: Value = serde_json::from_str(&opened.body()[1..]).unwrap();
    let target = format!("{target}&sid={}", handshake["sid"].as_str().unwrap());
    arrived.send((opened.into_body(), node)).ok()?;
    let poll = async {
        loop {
            let (response, node) = device.fetch(Request::get(&target), String::new()).await?;
            for packet in response.body().split(SEPARATOR) {
                arrived.send((packet.to_owned(), node)).ok()?;
            }
        }
    };
    let post = async {
        loop {
            device.fetch(Request::post(&target), unsent.recv().await?).await?;
        }
    };
    tokio::select! {
        biased;
        ended = poll => ended,
        ended = post => ended,
    }
}
