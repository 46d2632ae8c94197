//! A model of atmosphere.js. It resumes with the tracking id of its handshake, and reports no position.

use exosphere::NodeId;
use futures_util::StreamExt;
use http::Request;
use tokio_tungstenite::tungstenite::Message;

use super::{
    device::{ClientKind, Device, Model, next_bytes, take_framed},
    site::PATH,
};

pub(super) struct Atmosphere {
    session: String,
    /// What has arrived of the next message.
    buffer: String,
}

impl Atmosphere {
    pub(super) fn new() -> Self {
        Self { session: "0".to_owned(), buffer: String::new() }
    }

    fn target(&self, transport: &str) -> String {
        format!(
            "{PATH}?X-Atmosphere-tracking-id={}&X-Atmosphere-Framework=5.0.7&X-Atmosphere-Transport={transport}\
             &X-Atmosphere-TrackMessageSize=true&X-atmo-protocol=true",
            self.session
        )
    }

    /// Reads a WebSocket, which answers pings by itself as a browser does.
    async fn read_websocket(&mut self, device: &Device) -> Option<()> {
        let (mut socket, connection) = device.open_websocket(&self.target("websocket")).await?;
        loop {
            if let Message::Text(text) = socket.next().await?.ok()? {
                self.handle(device, &text, connection.node);
            }
        }
    }

    async fn read_response(&mut self, device: &Device) -> Option<()> {
        let request = Request::get(self.target("streaming"));
        let (mut response, connection) = device.request(request, String::new()).await?;
        while response.status() == 200 {
            let bytes = next_bytes(response.body_mut()).await?;
            self.handle(device, str::from_utf8(&bytes).unwrap(), connection.node);
        }
        None
    }

    fn handle(&mut self, device: &Device, arrived: &str, node: NodeId) {
        self.buffer += arrived;
        while let Some(text) = take_framed(&mut self.buffer) {
            if let Some((session, _heartbeat)) = text.split_once('|') {
                device.record().connect(device.number, session, node);
                session.clone_into(&mut self.session);
            } else if text != "X" {
                device.record().receive(device.number, &text, node);
            }
        }
    }
}

impl Model for Atmosphere {
    async fn converse(&mut self, device: &Device) -> Option<()> {
        self.buffer.clear();
        if device.client_kind == ClientKind::AtmosphereWebSocket {
            self.read_websocket(device).await
        } else {
            self.read_response(device).await
        }
    }
}
