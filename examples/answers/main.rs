//! Streamed answers that survive a reload, and the death of the reader's node. A script stands for the model.
//!
//! ```text
//! cargo run --example answers -- [ADDR]
//! ```

use std::time::Duration;

use axum::{Router, http::StatusCode, http::header, response::Html, routing::get};
use exosphere::{ClusterHandle, StreamWriter, User, live::*};
use serde::Deserialize;

const SCRIPT: &str = "This answer is a stream. One node writes it, and every node has a copy of what was written so far. \
    So you may load this page again while I speak: it begins at the first word, catches up, and goes on. \
    \n\nStart a second node on another port, and open this address with that port. Both pages show the same words. \
    Stop me from either page, and I stop on both. \n\nIf the node that writes is killed, the other page says so \
    within seconds, and keeps what it has. Ask me to count to a number for a longer answer.";

const COUNT: Question<u16, bool> = Question::new("count");

#[derive(Deserialize)]
struct Login {
    user: String,
}

/// Stands for a language model. It counts to the number in a question if its user agrees, or else recites its script.
async fn write(mut writer: StreamWriter, question: String, user: User) -> Result {
    let number = question.split(' ').find_map(|word| word.parse().ok());
    let (tokens, pause): (Vec<_>, _) = match number {
        Some(last) => {
            let is_approved = tokio::select! {
                answer = user.ask(COUNT, last, Duration::from_secs(60)) => answer == Ok(true),
                _ = writer.stopped() => return Ok(()), // This withdraws the question.
            };
            if !is_approved {
                writer.fail("nobody has agreed").await;
                return Ok(());
            }
            ((1..=last).map(|number| format!("{number} ")).collect(), 3)
        }
        None => (SCRIPT.split_inclusive(' ').map(str::to_owned).collect(), 120),
    };
    for token in tokens {
        writer.append(token).await?; // Fails once somebody has stopped the stream.
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
    Ok(writer.finish().await?)
}

/// Begins an answer, which outlasts this call. The error is one that an axum route would return.
#[expect(clippy::disallowed_methods, reason = "the example is no node")]
async fn ask(
    chat: Topic,
    cluster: ClusterHandle,
    user: Principal,
    Data(question): Data<String>,
) -> Result<(), (StatusCode, String)> {
    if question.trim().is_empty() {
        return Err((StatusCode::BAD_REQUEST, "Ask something.".to_owned()));
    }
    let answer = chat.stream("answer").map_err(unavailable)?;
    tokio::spawn(write(answer.start().await.map_err(unavailable)?, question, cluster.user(&user)));
    Ok(())
}

fn unavailable(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

#[tokio::main]
async fn main() -> Result<(), exosphere::Error> {
    // Whoever knows a chat's address may use it. Check your cookie and your chat's owner here.
    let sign_in = async |Query(login): Query<Login>| Ok(Principal::new(&login.user)?);
    let chat = Channel::new(signed_in).stream("answer").on("ask", with_status(ask));
    let app = App::new().sign_in(sign_in).channel("/chat/{id}", chat);
    let node = Node::builder("answers").mount(app).from_env().start().await?;

    let file = |kind, text| get(async move || ([(header::CONTENT_TYPE, kind)], text));
    let routes = Router::new()
        .route("/", get(Html(include_str!("index.html"))))
        .route("/page.js", file("text/javascript", include_str!("page.js")))
        .route("/theme.css", file("text/css", include_str!("../theme.css")))
        .fallback_service(node.service());
    let server =
        node.listen(std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned()))?;
    println!("listening http://{}", server.local_addr());
    Ok(server.app(routes).await?)
}
