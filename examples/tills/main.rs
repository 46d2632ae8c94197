//! A restaurant's tills in one binary, without a database. Stock, order numbers, tabs and bills are tables.
//!
//! ```text
//! cargo run --example tills                      # a node, with its page at http://127.0.0.1:8080
//! cargo run --example tills -- 127.0.0.1:8081    # a second node
//! cargo run --example tills -- 127.0.0.1:8082    # a third
//! ```
//!
//! Order the last soup on two pages at once: only one gets it. Kill any one of the three nodes, and the others go on.

mod server;

use std::{env, error::Error, io, time::Duration};

use axum::{Router, response::Html, routing::get};
use exosphere::Node;
use tracing_subscriber::filter::LevelFilter;

const PAGE: &str =
    concat!(include_str!("page.html"), "<style>", include_str!("../theme.css"), "</style>");

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let log = tracing_subscriber::fmt().with_max_level(LevelFilter::WARN);
    log.with_writer(io::stderr).with_ansi(false).init();
    let addr = env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let store = env::temp_dir().join(format!("tills-{}", addr.replace(':', "-")));
    let node = Node::builder("tills").mount(server::app()).store(store).from_env().start().await?;

    let routes = Router::new().route("/", get(Html(PAGE))).fallback_service(node.service());
    let listener = node.listen(addr.as_str())?;
    println!("listening http://{}", listener.local_addr());
    let job = async {
        let collect = async |_| server::collect(&node).await;
        while let Some(ended) = node.run_exclusive("collect", collect).await {
            eprintln!("collecting begins again: {ended:?}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let (served, ()) = tokio::join!(listener.app(routes), job);
    Ok(served?)
}
