//! Answers HTTP requests with a stream: for an `EventSource`, and for the AI SDK.

use std::{
    fmt, io, mem,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use serde_json::{Value, json};

use super::{StreamEvent, StreamReader, TextStream, reader::Piece};
use crate::{base::clock, message::stream::StreamEnd};

/// How often a silent stream sends something. Proxies then keep it open, and a page can tell it from a dead connection.
const KEEP_ALIVE: Duration = Duration::from_secs(3);

/// The size from which no more events are added to one write, in bytes.
const WRITE_BYTES: usize = 16 << 10;

/// What follows the run in the id of the last event.
const END: &str = "end";

const SHUTTING_DOWN: &str = "the node is shutting down";

/// The body of a response with a [`TextStream`]. It fails if its node shuts down, so that the client knows that it is
/// incomplete.
pub struct StreamBody(BoxStream<'static, io::Result<Bytes>>);

impl TextStream {
    /// Answers the request of an `EventSource`, which has these headers. Each part is an event whose data is the part
    /// as a JSON string. The last event has the type `end`, and data such as `{"end": "failed", "reason": "..."}`.
    /// While no part comes, an event of the type `alive` comes every 3 s.
    ///
    /// An `EventSource` that reconnects continues where it has stopped, on any node. It gets 204, which closes it,
    /// after the end, and if there is no such stream. A node that is not ready tells it to retry instead. So does one
    /// that has lost all its peers within the last minute, if it does not know the stream.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future or the response does not stop the stream.
    #[doc(alias = "sse")]
    pub async fn event_source_response(&self, headers: &HeaderMap) -> Response<StreamBody> {
        // An event's id is the run's number, a dot, and either the count of parts so far or `END`.
        let last = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.split_once('.'));
        let from = last.and_then(|(run, parts)| Some((run.parse().ok()?, parts.parse().ok()?)));
        let reader = match (last, from) {
            (Some((_, END)), _) => return no_content(),
            _ if !self.is_ready().await => return retry_later(),
            (_, Some((run, parts))) => self.continue_at(run, parts).await,
            _ => self.read().await,
        };
        let Some(reader) = reader else {
            if self.topic.hub.read(|core| core.view().may_be_cut_off(clock::now())) {
                return retry_later();
            }
            return no_content();
        };
        let (run, mut parts) = (reader.id(), from.map_or(0, |(_, parts)| parts));
        respond(
            reader,
            ResponseTexts {
                start: format!("retry: 500\nid: {run}.{parts}\n\n"),
                keep_alive: "event: alive\ndata: \"\"\n\n",
                on_shutdown: String::new(),
            },
            move |piece, _| {
                parts += 1;
                match piece {
                    Piece::Event(StreamEvent::Part(part)) => {
                        format!("id: {run}.{parts}\ndata: {}\n\n", json!(part))
                    }
                    Piece::Json(part) => {
                        format!("id: {run}.{parts}\nevent: json\ndata: {part}\n\n")
                    }
                    Piece::Event(StreamEvent::End(end)) => {
                        format!("id: {run}.{END}\nevent: end\ndata: {}\n\n", json!(end))
                    }
                }
            },
        )
    }

    /// Answers a request of the AI SDK's `useChat` with the whole stream, as the text of one message. Use it for the
    /// POST that starts an answer, and for the GET with which a page resumes. If there is no such stream, the status
    /// is 204. A node that is not ready answers 503.
    ///
    /// The message's `metadata.stream` is `open`, until it names the end: `finished`, `stopped` or `failed`. So a page
    /// can tell an answer that was cut off, whatever a proxy makes of that.
    ///
    /// A finished stream is replayed too. If your page loads finished answers from a database, save each one under
    /// [its writer's id](super::StreamWriter::id), so that the replay replaces it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future or the response does not stop the stream.
    #[doc(alias = "useChat", alias = "vercel")]
    pub async fn ai_sdk_response(&self) -> Response<StreamBody> {
        if !self.is_ready().await {
            return empty(StatusCode::SERVICE_UNAVAILABLE);
        }
        let Some(reader) = self.read().await else { return no_content() };
        let metadata = json!({ "stream": "open" });
        let start = chunk(
            &json!({ "type": "start", "messageId": reader.id(), "messageMetadata": metadata }),
        );
        // Behind a proxy that speaks HTTP/1.0, a body that breaks looks like one that ends.
        let on_shutdown = chunk(&json!({ "type": "error", "errorText": SHUTTING_DOWN }));
        let mut message = AiMessage::default();
        let texts = ResponseTexts { start, keep_alive: ":\n\n", on_shutdown };
        let mut response =
            respond(reader, texts, move |piece, reader| message.encode(joined(piece, reader)));
        let version = HeaderName::from_static("x-vercel-ai-ui-message-stream");
        response.headers_mut().insert(version, HeaderValue::from_static("v1"));
        response
    }
}

/// Joins a text with those that are ready behind it. A chunk for each token would make a replay many times as long.
fn joined(piece: Piece, reader: &mut StreamReader) -> Piece {
    let Piece::Event(StreamEvent::Part(mut text)) = piece else { return piece };
    while text.len() < WRITE_BYTES
        && let Some(next) = reader.take_text()
    {
        text += &next;
    }
    Piece::Event(StreamEvent::Part(text))
}

/// Turns a stream into the chunks of one message of the AI SDK.
#[derive(Default)]
struct AiMessage {
    /// How many texts have ended. A part of JSON ends one.
    ended_text_blocks: usize,
    is_text_block_open: bool,
}

impl AiMessage {
    /// Encodes one piece of a text stream as events of the AI SDK's protocol. Adds a `text-start` or `text-end` event
    /// where a series of text parts begins or ends. `self.ended_text_blocks` counts those series, so that each has its
    /// own id.
    fn encode(&mut self, piece: Piece) -> String {
        let id = if self.ended_text_blocks == 0 {
            "text".to_owned()
        } else {
            format!("text-{}", self.ended_text_blocks)
        };
        let is_text = matches!(piece, Piece::Event(StreamEvent::Part(_)));
        let mut text = String::new();
        if mem::replace(&mut self.is_text_block_open, is_text) != is_text {
            self.ended_text_blocks += usize::from(!is_text);
            text = chunk(
                &json!({ "type": if is_text { "text-start" } else { "text-end" }, "id": id }),
            );
        }
        text + &match piece {
            Piece::Event(StreamEvent::Part(part)) => {
                chunk(&json!({ "type": "text-delta", "id": id, "delta": part }))
            }
            Piece::Json(part) => chunk(&part),
            Piece::Event(StreamEvent::End(end)) => {
                let (name, last) = match end {
                    StreamEnd::Finished => ("finished", json!({ "type": "finish" })),
                    StreamEnd::Stopped => ("stopped", json!({ "type": "abort" })),
                    StreamEnd::Failed(reason) => {
                        ("failed", json!({ "type": "error", "errorText": reason }))
                    }
                };
                let named =
                    json!({ "type": "message-metadata", "messageMetadata": { "stream": name } });
                chunk(&named) + &chunk(&last) + "data: [DONE]\n\n"
            }
        }
    }
}

fn chunk(json: &Value) -> String {
    format!("data: {json}\n\n")
}

/// The fixed texts that a response sends in addition to the pieces of its stream.
struct ResponseTexts {
    start: String,
    /// Comes after each silence of [`KEEP_ALIVE`].
    keep_alive: &'static str,
    /// Comes if the node shuts down before the end. The body then fails.
    on_shutdown: String,
}

/// Returns an event stream of each piece as `encode` writes it.
fn respond(
    reader: StreamReader,
    ResponseTexts { start, keep_alive: alive, on_shutdown }: ResponseTexts,
    encode: impl FnMut(Piece, &mut StreamReader) -> String + Send + 'static,
) -> Response<StreamBody> {
    let writes =
        stream::unfold(Some((reader, encode, Some(on_shutdown))), move |state| async move {
            let (mut reader, mut encode, mut on_shutdown) = state?;
            let mut text = String::new();
            while text.is_empty() || text.len() < WRITE_BYTES && reader.try_decode_piece() {
                match tokio::time::timeout(KEEP_ALIVE, reader.next_piece()).await {
                    Err(_) => text += alive,
                    Ok(Some(end @ Piece::Event(StreamEvent::End(_)))) => {
                        return Some((Ok((text + &encode(end, &mut reader)).into()), None));
                    }
                    Ok(Some(part)) => text += &encode(part, &mut reader),
                    Ok(None) => {
                        let Some(on_shutdown) = on_shutdown.take() else {
                            tokio::task::yield_now().await; // The server drops what it has not written when a body fails.
                            return Some((Err(io::Error::other(SHUTTING_DOWN)), None));
                        };
                        text += &on_shutdown;
                    }
                }
            }
            text.shrink_to_fit(); // A reader that takes nothing would hold twice its size.
            Some((Ok(text.into()), Some((reader, encode, on_shutdown))))
        });
    event_stream(stream::iter([Ok(start.into())]).chain(writes).boxed())
}

/// Returns a response of server-sent events, with headers that stop proxies from caching or buffering it.
fn event_stream(writes: BoxStream<'static, io::Result<Bytes>>) -> Response<StreamBody> {
    let mut response = Response::new(StreamBody(writes));
    for (name, value) in [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store, no-transform"),
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Makes an `EventSource` ask again. Any status but 200 would close it.
fn retry_later() -> Response<StreamBody> {
    event_stream(stream::iter([Ok("retry: 1000\n\n".into())]).boxed())
}

fn no_content() -> Response<StreamBody> {
    empty(StatusCode::NO_CONTENT)
}

fn empty(status: StatusCode) -> Response<StreamBody> {
    let mut response = Response::new(StreamBody(stream::empty().boxed()));
    *response.status_mut() = status;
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
