//! Clients without a library: event streams with `Last-Event-ID`, and long polls with `If-None-Match`.

use http::{Request, Response, request};

use super::{
    device::{ClientKind, Device, Model, next_bytes, take_framed},
    site::PATH,
};

const TRACKING_ID: &str = "X-Atmosphere-tracking-id";

/// What a plain client tells the next node.
#[derive(Default)]
struct Resumption {
    session: Option<String>,
    position: Option<String>,
}

impl Resumption {
    /// Returns a request that has the position in the header `name`.
    fn request(&self, name: &str) -> request::Builder {
        let mut request = Request::get(PATH);
        if let Some(session) = &self.session {
            request = request.header(TRACKING_ID, session);
        }
        if let Some(position) = &self.position {
            request = request.header(name, position);
        }
        request
    }
}

fn header<B>(response: &Response<B>, name: &str) -> Option<String> {
    Some(response.headers().get(name)?.to_str().unwrap().to_owned())
}

/// Reads events as an `EventSource` does: an id counts once its event is complete.
#[derive(Default)]
pub(super) struct Events(Resumption);

impl Model for Events {
    async fn converse(&mut self, device: &Device) -> Option<()> {
        let request = self.0.request("Last-Event-ID").header("Accept", "text/event-stream");
        let (mut response, connection) = device.request(request, String::new()).await?;
        let status = response.status();
        let stops = device.client_kind == ClientKind::EventSource && status != 200;
        device.record().steps.check(!stops, format!("session: an EventSource stops at {status}"));
        // A node that takes no client now answers with an empty stream, so that an `EventSource` tries again.
        let session = header(&response, TRACKING_ID).filter(|_| status == 200)?;
        device.record().connect(device.number, &session, connection.node);
        if device.client_kind == ClientKind::EventStream {
            self.0.session = Some(session);
        }
        let mut buffer = String::new();
        loop {
            buffer += str::from_utf8(&next_bytes(response.body_mut()).await?).unwrap();
            while let Some((event, rest)) = buffer.split_once("\r\n\r\n") {
                let field = |name| event.lines().rev().find_map(|line| line.strip_prefix(name));
                if let Some(id) = field("id:") {
                    self.0.position = Some(id.to_owned());
                }
                match (field("event:"), field("data:")) {
                    (None, Some(text)) => {
                        device.record().receive(device.number, text, connection.node)
                    }
                    (Some("gap"), Some(gap)) => {
                        device.record().report_gap(device.number, gap, connection.node)
                    }
                    _ => {}
                }
                buffer = rest.to_owned();
            }
        }
    }
}

/// Polls again and again. A response that is cut short counts as none.
#[derive(Default)]
pub(super) struct Polls(Resumption);

impl Model for Polls {
    async fn converse(&mut self, device: &Device) -> Option<()> {
        let is_framed = device.client_kind == ClientKind::FramedPoll;
        loop {
            // The first poll returns at once, so that the client has a session before the traffic begins.
            let transport = if self.0.session.is_some() { "long-polling" } else { "polling" };
            let request = self.0.request("If-None-Match");
            let request = request
                .header("X-Atmosphere-Transport", transport)
                .header("X-Atmosphere-TrackMessageSize", is_framed.to_string());
            let (response, node) = device.fetch(request, String::new()).await?;
            let session = header(&response, TRACKING_ID).unwrap();
            device.record().connect(device.number, &session, node);
            self.0.session = Some(session);
            if let Some(position) = header(&response, "ETag") {
                self.0.position = Some(position);
            }
            let mut body = response.into_body();
            if is_framed {
                while let Some(text) = take_framed(&mut body) {
                    device.record().receive(device.number, &text, node);
                }
            } else if !body.is_empty() {
                device.record().receive(device.number, &body, node);
            }
        }
    }
}
