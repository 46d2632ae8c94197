//! The routes that serve a text stream to the AI SDK's `useChat`, as `Chat.jsx` uses it. They have no page.
//!
//! ```text
//! cargo run --example ai_sdk -- [ADDR]
//! ```

use std::time::Duration;

use axum::{
    Json, Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, header},
    response::IntoResponse,
    routing::{get, post},
};
use exosphere::{Node, StreamError, StreamWriter, TextStream};
use serde_json::Value;

type Failure = (StatusCode, String);

/// Stands for a language model. It counts to the number in a question.
async fn write(question: String, mut writer: StreamWriter) -> Result<(), StreamError> {
    let last: u16 = question.split(' ').find_map(|word| word.parse().ok()).unwrap_or(100);
    for number in 1..=last {
        writer.append(format!("{number} ")).await?; // Fails once somebody has stopped the stream.
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    writer.finish().await
}

/// Stands for your sign-in, and trusts the cookie `user`. All who have none are one guest.
fn user_of(headers: &HeaderMap) -> &str {
    let cookies = headers.get(header::COOKIE).and_then(|cookies| cookies.to_str().ok());
    let user = cookies.unwrap_or_default().split("; ").find_map(|it| it.strip_prefix("user="));
    user.filter(|user| !user.contains('/')).unwrap_or("guest")
}

/// Returns the stream of a chat. Its name begins with its owner, so no id leads to the chat of another user.
fn stream(node: &Node, headers: &HeaderMap, chat: &str) -> Result<TextStream, Failure> {
    let stream = node.cluster().stream(&format!("{}/{chat}", user_of(headers)));
    stream.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))
}

fn unavailable(error: impl ToString) -> Failure {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

/// Begins to answer the last message of a chat. The writer outlasts this request.
#[expect(clippy::disallowed_methods, reason = "the example is no node")]
async fn ask(
    State(node): State<Node>,
    headers: HeaderMap,
    Json(chat): Json<Value>,
) -> Result<impl IntoResponse, Failure> {
    let last = chat["messages"].as_array().and_then(|messages| messages.last());
    // A page may send only its last message, and files come before the text.
    let parts = last.unwrap_or_else(|| &chat["message"])["parts"].as_array().into_iter().flatten();
    let question = parts
        .filter(|part| part["type"] != "reasoning")
        .find_map(|part| part["text"].as_str())
        .unwrap_or_default();
    let stream = stream(&node, &headers, chat["id"].as_str().unwrap_or_default())?;
    tokio::spawn(write(question.to_owned(), stream.start().await.map_err(unavailable)?));
    Ok(stream.ai_sdk_response().await)
}

async fn resume(
    State(node): State<Node>,
    Path(chat): Path<String>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, Failure> {
    Ok(stream(&node, &headers, &chat)?.ai_sdk_response().await)
}

/// Stops the answer whose id is the body, or else the latest one.
async fn stop(
    State(node): State<Node>,
    Path(chat): Path<String>,
    headers: HeaderMap,
    run: String,
) -> Result<(), Failure> {
    let stream = stream(&node, &headers, &chat)?;
    let stopped = if run.is_empty() { stream.stop().await } else { stream.stop_run(&run).await };
    stopped.map(drop).map_err(unavailable)
}

#[tokio::main]
async fn main() -> Result<(), exosphere::Error> {
    let node = Node::builder("ai-sdk").from_env().start().await?;
    let app = Router::new()
        .route("/api/chat", post(ask))
        .route("/api/chat/{id}/stream", get(resume))
        .route("/api/chat/{id}/stop", post(stop))
        .with_state(node.clone())
        .fallback_service(node.service()); // for `/healthz`
    let server =
        node.listen(std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned()))?;
    println!("listening http://{}", server.local_addr());
    Ok(server.app(app).await?)
}
