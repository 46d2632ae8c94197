//! A factory monitor that needs no database. Machines report their temperatures into a map, a job raises alarms, and a
//! page shows both and can stop a machine.
//!
//! ```text
//! cargo run --example plant                        # a node, with its page at http://127.0.0.1:8080
//! cargo run --example plant -- 127.0.0.1:8081      # a second node
//! cargo run --example plant -- machine press-7     # a machine, which connects to either node
//! ```
//!
//! Kill both nodes and start them again: the maps return from their stores. A third node needs a licence.

mod machine;
mod server;

use std::{env, error::Error, io};

use axum::{Router, response::Html, routing::get};
use exosphere::Node;
use tracing_subscriber::filter::LevelFilter;

/// The key that verifies licences. The example `license` makes yours.
const VENDOR: &str = "exosphere-vendor:6kpsY-KcUgq-9VB7Ey7F-ZVHdq6-vnuSQh7qaRRG0iw";

const PAGE: &str =
    concat!(include_str!("page.html"), "<style>", include_str!("../theme.css"), "</style>");

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let log = tracing_subscriber::fmt().with_max_level(LevelFilter::WARN);
    log.with_writer(io::stderr).with_ansi(false).init();
    let args: Vec<_> = env::args().skip(1).collect();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    match args[..] {
        [] => serve("127.0.0.1:8080").await,
        ["machine", name] => machine::run(name, &["127.0.0.1:8080", "127.0.0.1:8081"]).await,
        ["machine", name, ref nodes @ ..] => machine::run(name, nodes).await,
        [addr] if addr.contains(':') => serve(addr).await,
        _ => Err("usage: plant [ADDR], or plant machine NAME [ADDR]...".into()),
    }
}

async fn serve(addr: &str) -> Result<(), Box<dyn Error>> {
    let node = Node::builder("plant")
        .mount(server::app())
        .store(env::temp_dir().join(format!("plant-{}", addr.replace(':', "-"))))
        .max_unlicensed_nodes(2, [VENDOR.parse()?])
        .from_env()
        .start()
        .await?;
    let routes = Router::new().route("/", get(Html(PAGE))).fallback_service(node.service());
    let listener = node.listen(addr)?;
    println!("listening http://{}", listener.local_addr());
    let job = node.run_exclusive("alarms", async |_| {
        if let Err(error) = server::raise_alarms(&node).await {
            eprintln!("the job has failed: {error}");
        }
    });
    let (served, _) = tokio::join!(listener.app(routes), job);
    Ok(served?)
}
