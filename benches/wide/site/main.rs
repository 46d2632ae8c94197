//! The Rust side of the wide benchmark: `wide-site node OPTIONS` is a node, and `wide-site client` has Rust clients.
//!
//! Both take jobs as lines of JSON on their input, answer each with a line, and end with their input. The harness
//! reads their processor time from outside, so nothing here reads a clock.

#![allow(clippy::disallowed_methods, reason = "a benchmark is no node, and its tasks end with it")]

mod app;
mod client;
mod jobs;

use std::{
    error::Error,
    io::{Write, stdout},
    net::TcpListener,
    path::PathBuf,
};

use axum::{
    Json, Router,
    routing::{get, post},
};
use exosphere::{Control, Discovery, Limits, Node, Role, Security, TlsFiles, socketio::SocketIo};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// How a node differs from one with default settings.
#[derive(Deserialize)]
struct Options {
    cluster: String,
    /// The token of the console and of backends.
    token: String,
    /// The address of a node whose cluster this one joins.
    seed: Option<String>,
    /// Raises the limits of maps, which allow 10,000 keys by default.
    #[serde(default)]
    large_maps: bool,
    store: Option<PathBuf>,
    /// The files of the certificate and of its key.
    tls: Option<(PathBuf, PathBuf)>,
    /// The URL of PostgreSQL.
    database: Option<String>,
}

#[tokio::main]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [role, options] if role == "node" => {
            let options = serde_json::from_str(options)?;
            let node = start(&options).await?;
            println!("{}", listen(&node, options).await?);
            answer_jobs(async |job| jobs::run(&node, job).await).await
        }
        [role] if role == "client" => {
            let mut clients = client::Clients::default();
            println!("{{}}");
            answer_jobs(async |job| clients.run(job).await).await
        }
        _ => Err("start the benchmark with `node benches/wide/run.mjs`".into()),
    }
}

async fn start(options: &Options) -> Outcome<Node> {
    let mut limits = Limits::default();
    if options.large_maps {
        limits.map_keys = 1 << 20;
        limits.total_map_keys = 1 << 20;
        limits.map_bytes = 1 << 28;
        limits.total_map_bytes = 1 << 28;
    }
    let app = match &options.database {
        Some(url) => app::with_postgres(url).await?,
        None => app::app(),
    };
    let builder = Node::builder(options.cluster.clone())
        .security(Security::secret(options.token.clone()))
        .bind(LOOPBACK)
        .discover(Discovery::seeds(options.seed.clone()))
        .limits(limits)
        .mount(app)
        .socket_io(SocketIo::new());
    let builder = match &options.store {
        Some(directory) => builder.store(directory),
        None => builder.memory_only(),
    };
    Ok(builder.start().await?)
}

/// Opens each door of the node, and the plain axum server that is its peer. Returns their URLs.
async fn listen(node: &Node, options: Options) -> Outcome<Value> {
    let mut pages = node.listen(LOOPBACK)?;
    let mut scheme = "http";
    if let Some((certificate, key)) = options.tls {
        pages = pages.tls(TlsFiles::new(certificate, key));
        scheme = "https";
    }
    let grpc = node.listen(LOOPBACK)?.grpc();
    let console = TcpListener::bind(LOOPBACK)?;
    let plain = tokio::net::TcpListener::bind(LOOPBACK).await?;
    let urls = json!({
        "url": format!("{scheme}://{}", pages.local_addr()),
        "peers": node.addr(),
        "grpc": format!("http://{}", grpc.local_addr()),
        "console": format!("http://{}", console.local_addr()?),
        "axum": format!("http://{}", plain.local_addr()?),
    });

    let routes = Router::new()
        .route("/echo", post(async |Json(call): Json<(String, String)>| Json(call.1)))
        .route("/rows", get(async || Json(app::plain_rows())))
        .route("/poll", get(app::plain_poll));
    let control = Control::new().token("bench", Role::Admin, options.token);
    let node = node.clone();
    tokio::spawn(pages.into_future());
    tokio::spawn(grpc.into_future());
    tokio::spawn(axum::serve(plain, routes).into_future());
    tokio::spawn(async move { node.serve_control_listener(console, control).await });
    Ok(urls)
}

async fn answer_jobs<J: DeserializeOwned>(mut run: impl AsyncFnMut(J) -> Outcome) -> Outcome {
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let error = run(serde_json::from_str(&line)?).await.err();
        let answer = json!({ "error": error.map(|error| error.to_string()) });
        if writeln!(stdout(), "{answer}").is_err() {
            break; // The harness has ended the row.
        }
    }
    Ok(())
}

const LOOPBACK: &str = "127.0.0.1:0";
