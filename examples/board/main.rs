//! A kanban board that is the same for everybody: pages load it, and then follow its changes.
//!
//! ```text
//! cargo run --example board -- [--http ADDR] [--database URL]
//! ```
//!
//! Read `live.rs` and `page/src/Board.tsx` first. `docs/shared-state.md` explains them.
//! To work on the page, also run `npm run dev` in `page`.

mod board;
mod embedded;
mod live;
mod postgres;
mod sign_in;
mod store;

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use axum::{Router, body::Bytes, http::header::CONTENT_TYPE, response::Html, routing::get};
use clap::Parser;
use exosphere::{Node, Security};
use tracing_subscriber::EnvFilter;

use crate::{embedded::Embedded, postgres::Postgres, sign_in::Tokens, store::Store};

/// A kanban board that is the same for everybody.
#[derive(Parser)]
struct Arguments {
    /// Where browsers connect.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080")]
    http: SocketAddr,
    /// PostgreSQL, as postgres://USER:PASSWORD@HOST:PORT/NAME. Nodes with the same database are one cluster.
    #[arg(long, value_name = "URL")]
    database: Option<String>,
    /// The embedded database. Nodes with the same file are one cluster.
    #[arg(long, conflicts_with = "database", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/board.redb"))]
    file: PathBuf,
    /// The folder of the built page.
    #[arg(long, value_name = "DIR", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/page/dist"))]
    page: PathBuf,
    /// How long an access token is valid.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(5..=86_400))]
    token_seconds: u64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).init();

    let page = page(&arguments.page).with_context(|| {
        format!(
            "no page in {}: run `cargo run --example board` to build it, or name its folder with --page",
            arguments.page.display()
        )
    })?;
    let store = match &arguments.database {
        Some(url) => Store::Postgres(
            Postgres::connect(url).await.context("start PostgreSQL, or correct --database")?,
        ),
        None => Store::Embedded(
            Embedded::open(&arguments.file)
                .with_context(|| format!("cannot open --file {}", arguments.file.display()))?,
        ),
    };
    let tokens = Tokens::new(&store.random("tokens").await?, arguments.token_seconds)?;
    let node = Node::builder(format!("board-{:.8}", store.random("cluster").await?))
        .security(Security::secret(store.random("nodes").await?.as_bytes()))
        .mount(live::app(store).merge(tokens.clone().app()))
        .from_env()
        .start()
        .await?;

    let routes = page.merge(tokens.routes()).fallback_service(node.service());
    let server = node.listen(arguments.http).context("name a free address with --http")?;
    println!("listening http://{}", server.local_addr());
    Ok(server.app(routes).await?)
}

/// Serves the scripts and styles that Vite has built.
fn page(folder: &Path) -> io::Result<Router> {
    let mut router = Router::new().route("/", get(Html(fs::read(folder.join("index.html"))?)));
    for file in fs::read_dir(folder.join("assets"))? {
        let file = file?;
        let path = format!("/assets/{}", file.file_name().display());
        let kind = if path.ends_with(".css") { "text/css" } else { "text/javascript" };
        let body = Bytes::from(fs::read(file.path())?);
        router = router.route(&path, get(([(CONTENT_TYPE, kind)], body)));
    }
    Ok(router)
}

#[test]
fn the_pages_types_are_current() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let store = Store::Embedded(Embedded::open(&folder.path().join("board.redb"))?);
    let app = live::app(store).merge(Tokens::new(&"0".repeat(64), 300)?.app());
    Ok(app.update_typescript("page/src/channels.ts")?)
}
