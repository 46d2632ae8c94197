//! Answers HTTP requests with a stream: for an `EventSource`, and for the AI SDK.

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use serde_json::json;

use super::{StreamEnd, StreamEvent, StreamReader, TextStream};

/// How often a silent stream sends a comment, so that proxies keep it open.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The size from which no more events are added to one write, in bytes.
const WRITE_BYTES: usize = 16 << 10;

/// What follows the run in the id of the last event.
const END: &str = "end";

/// The body of a response with a [`TextStream`]. It fails if its node shuts down, so that the client knows that it is
/// incomplete.
pub struct StreamBody(BoxStream<'static, io::Result<Bytes>>);

impl TextStream {
    /// Answers the request of an `EventSource`, which has these headers. Each part is an event whose data is the part
    /// as a JSON string. The last event has the type `end`, and data such as `{"end": "failed", "reason": "..."}`.
    ///
    /// An `EventSource` that reconnects continues where it has stopped, on any node. It gets 204, which closes it,
    /// after the end, and if there is no such stream.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future or the response does not stop the stream.
    #[doc(alias = "sse")]
    pub async fn event_source_response(&self, headers: &HeaderMap) -> Response<StreamBody> {
        let last = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.split_once('.'));
        let from = last.and_then(|(run, parts)| Some((run.parse().ok()?, parts.parse().ok()?)));
        let reader = match (last, from) {
            (Some((_, END)), _) => None,
            (_, Some((run, parts))) => self.continue_at(run, parts).await,
            _ => self.read().await,
        };
        let Some(reader) = reader else { return no_content() };
        let (run, mut parts) = (reader.id(), from.map_or(0, |(_, parts)| parts));
        respond(reader, format!("retry: 500\nid: {run}.{parts}\n\n"), move |event| match event {
            StreamEvent::Part(part) => {
                parts += 1;
                format!("id: {run}.{parts}\ndata: {}\n\n", json!(part))
            }
            StreamEvent::End(end) => {
                format!("id: {run}.{END}\nevent: end\ndata: {}\n\n", json!(end))
            }
        })
    }

    /// Answers a request of the AI SDK's `useChat` with the whole stream, as the text of one message. Use it for the
    /// POST that starts an answer, and for the GET with which a page resumes. If there is no such stream, the status
    /// is 204.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future or the response does not stop the stream.
    #[doc(alias = "useChat", alias = "vercel")]
    pub async fn ai_sdk_response(&self) -> Response<StreamBody> {
        let Some(reader) = self.read().await else { return no_content() };
        let data = |chunk: serde_json::Value| format!("data: {chunk}\n\n");
        let start = data(json!({ "type": "start", "messageId": reader.id() }))
            + &data(json!({ "type": "text-start", "id": "text" }));
        let mut response = respond(reader, start, move |event| match event {
            StreamEvent::Part(part) => {
                data(json!({ "type": "text-delta", "id": "text", "delta": part }))
            }
            StreamEvent::End(end) => {
                let last = match end {
                    StreamEnd::Finished => json!({ "type": "finish" }),
                    StreamEnd::Stopped => json!({ "type": "abort" }),
                    StreamEnd::Failed(reason) => json!({ "type": "error", "errorText": reason }),
                };
                data(json!({ "type": "text-end", "id": "text" })) + &data(last) + "data: [DONE]\n\n"
            }
        });
        let version = HeaderName::from_static("x-vercel-ai-ui-message-stream");
        response.headers_mut().insert(version, HeaderValue::from_static("v1"));
        response
    }
}

/// Returns an event stream of `start`, and then of each event as `encode` writes it.
fn respond(
    reader: StreamReader,
    start: String,
    encode: impl FnMut(StreamEvent) -> String + Send + 'static,
) -> Response<StreamBody> {
    let writes = stream::unfold(Some((reader, encode)), async |state| {
        let (mut reader, mut encode) = state?;
        let mut text = String::new();
        while text.is_empty() || reader.is_ready() && text.len() < WRITE_BYTES {
            match tokio::time::timeout(KEEP_ALIVE, reader.next()).await {
                Err(_) => text += ":\n\n",
                Ok(Some(part @ StreamEvent::Part(_))) => text += &encode(part),
                Ok(Some(end)) => return Some((Ok((text + &encode(end)).into()), None)),
                Ok(None) => {
                    return Some((Err(io::Error::other("the node is shutting down")), None));
                }
            }
        }
        Some((Ok(text.into()), Some((reader, encode))))
    });
    let mut response =
        Response::new(StreamBody(stream::iter([Ok(start.into())]).chain(writes).boxed()));
    for (name, value) in [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store, no-transform"),
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn no_content() -> Response<StreamBody> {
    let mut response = Response::new(StreamBody(stream::empty().boxed()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

impl http_body::Body for StreamBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_next_unpin(cx).map_ok(Frame::data)
    }
}

impl fmt::Debug for StreamBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamBody").finish_non_exhaustive()
    }
}
