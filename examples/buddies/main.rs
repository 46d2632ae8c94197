//! A buddy chat: a whole product in small. Conversations are in a database, and all nodes share them.
//!
//! ```text
//! cargo run --example buddies -- [--http ADDR] [--cluster NAME] [--database URL]
//! ```
//!
//! Without `--database`, messages are kept in a file of this machine, and the process is a node without others.
//! Nodes that are given the same PostgreSQL database find each other and are one chat.
//!
//! Prints `listening http://ADDR` to standard output once it is ready. Logs go to standard error.
//!
//! Read `postgres.rs` first: it has the handlers. `docs/postgres.md` explains their argument `Tx`.
//!
//! A product needs more:
//!
//! - Real sign-in, with a cookie that scripts cannot read. Here a name belongs to the first browser that uses it.
//! - A way to recover an account. Here users lose their name after 30 days away, or with the browser's data.
//! - Requests that a buddy accepts, and blocking. Here anybody can add a buddy, and see when that person is online.
//! - Its own rules in place of the list of rude words in `chat.rs`.

mod chat;
mod conversation;
mod embedded;
mod pages;
mod postgres;
mod presence;
mod sign_in;
mod store;

use std::{
    error::Error,
    io::{self, IsTerminal},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    process::ExitCode,
};

use clap::Parser;
use exosphere::{Node, Security, live::App};
use sign_in::Tokens;
use store::Store;
use tracing_subscriber::EnvFilter;

/// A buddy chat that keeps its conversations in a database.
#[derive(Parser)]
struct Arguments {
    /// Where browsers connect. Defaults to 127.0.0.1:8080, or the next port that is free.
    #[arg(long, value_name = "ADDR")]
    http: Option<SocketAddr>,
    /// The name of the cluster. All nodes with the same database need the same one.
    #[arg(long, value_name = "NAME", default_value = "buddies")]
    cluster: String,
    /// The PostgreSQL database of all nodes, as postgres://USER:PASSWORD@HOST:PORT/NAME. Without it, messages
    /// are kept in a file, and other nodes do not have them.
    #[arg(long, value_name = "URL")]
    database: Option<String>,
}

/// The port that browsers connect to if nothing else is said, and how many are tried.
const HTTP_PORT: u16 = 8080;
const HTTP_PORTS: u16 = 100;

#[tokio::main]
async fn main() -> ExitCode {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    log.with_ansi(io::stderr().is_terminal()).init();
    match run(Arguments::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: Arguments) -> Result<(), Box<dyn Error>> {
    // The public URL needs the address before the node starts. `from_env` reports an invalid one.
    let variable = std::env::var("EXOSPHERE_HTTP").ok().and_then(|addr| addr.parse().ok());
    let listener = listen(variable.or(arguments.http))?;
    let addr = listener.local_addr()?;
    let (store, secret) = Store::open(arguments.database.as_deref(), &arguments.cluster).await?;
    // Half of the secret signs tokens, and half lets nodes in.
    let (tokens, nodes) = secret.split_at(secret.len() / 2);
    let tokens = Tokens::new(tokens);
    let app = App::with_state(tokens.clone()).sign_in(sign_in::sign_in).merge(store.app());
    let node = start(&arguments.cluster, nodes, addr, app).await?;
    println!("listening http://{addr}");
    Ok(node.listen(listener)?.app(pages::pages(node.clone(), store, tokens)).await?)
}

/// Starts a node that meets those with the same database, and no others.
async fn start(
    cluster: &str,
    secret: &[u8],
    http: SocketAddr,
    app: App<Tokens>,
) -> Result<Node, Box<dyn Error>> {
    let digest = ring::digest::digest(&ring::digest::SHA256, secret);
    let database = digest
        .as_ref()
        .iter()
        .take(4)
        .fold(String::new(), |text, byte| format!("{text}{byte:02x}"));
    let mut builder = Node::builder(format!("{cluster}-{database}"))
        .security(Security::secret(secret))
        .mount(app)
        .rate_limit("/live", chat::rates());
    if !http.ip().is_unspecified() {
        builder = builder.public_url(format!("http://{http}"));
    }
    // A page of one node of this machine may go on with another when its own is gone.
    let own = http.to_string();
    let own = own.rsplit_once(':').map(|(host, _)| host);
    for host in ["127.0.0.1", "localhost"].into_iter().chain(own) {
        builder = builder.allow_origin(format!("http://{host}:*"));
    }
    Ok(builder.from_env().start().await?)
}

/// Listens on the given address, or else on the first port that is free.
fn listen(asked: Option<SocketAddr>) -> Result<TcpListener, String> {
    if let Some(addr) = asked {
        return TcpListener::bind(addr)
            .map_err(|error| format!("cannot listen on {addr}: {error}"));
    }
    let ports = HTTP_PORT..HTTP_PORT + HTTP_PORTS;
    let bound = ports.clone().find_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok());
    bound.ok_or_else(|| format!("the ports {ports:?} are taken: name a free one with --http ADDR"))
}
