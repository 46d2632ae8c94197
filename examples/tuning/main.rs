//! Runs a program under load, so that `build.sh` gets a profile of it: first one node alone, and then two.

use std::{
    env,
    error::Error,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{self, ExitCode},
    time::Duration,
};

use clap::Parser;
use exosphere::client::{Channel, Client};
use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    time::{sleep, timeout},
};

type Result<T = (), E = Box<dyn Error>> = std::result::Result<T, E>;

const CLIENTS: usize = 100;

/// Each client makes so many calls, with this pause before each.
const CALLS: usize = 50;
const PAUSE: Duration = Duration::from_millis(250);

/// How long a node may take to start, to answer a call, and to end.
const PATIENCE: Duration = Duration::from_secs(60);

/// Clients in rooms of two call one handler. The program must use `from_env`, and return from `main` after SIGTERM.
/// Its handler really runs, so give it a test database.
#[derive(Parser)]
#[command(name = "build.sh", bin_name = "build.sh")]
struct Load {
    /// Where clients connect. `{number}` is the number of the client.
    #[arg(long, default_value = "/live?user=user{number}")]
    path: String,
    /// A header that signs clients in, as `NAME: VALUE`. `{number}` is the number of the client.
    #[arg(long, value_parser = parse_header)]
    header: Vec<(String, String)>,
    /// The topic to which they subscribe. `{number}` is the number of the room.
    #[arg(long, default_value = "/chat/{number}")]
    topic: String,
    /// The name of the handler.
    #[arg(long, default_value = "say")]
    call: String,
    /// The data of each call, as JSON.
    #[arg(long, default_value = r#""Is anybody there?""#, value_parser = str::parse::<Value>)]
    data: Value,
    #[arg(hide = true)]
    program: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let load = Load::parse();
    let Some(program) = &load.program else { return ExitCode::SUCCESS };
    match load.train(program).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the load has failed: {error}. `--help` shows how to fit it to your program");
            ExitCode::FAILURE
        }
    }
}

impl Load {
    async fn train(&self, program: &Path) -> Result {
        let mut nodes = Vec::new();
        for count in 1..=2 {
            nodes.push(Node::start(program).await?);
            eprintln!("{CLIENTS} clients call {count} of 2 nodes");
            let run = |number| self.run_client(number, nodes[number % count].address);
            try_join_all((0..CLIENTS).map(run)).await?;
        }
        try_join_all(nodes.into_iter().map(Node::stop)).await?;
        Ok(())
    }

    async fn run_client(&self, number: usize, node: SocketAddr) -> Result {
        let fill = |text: &str, number: usize| text.replace("{number}", &number.to_string());
        // So calls come one at a time, and the node wakes up for each.
        sleep(PAUSE * number as u32 / CLIENTS as u32).await;
        let mut builder = Client::builder([format!("ws://{node}{}", fill(&self.path, number))]);
        for (name, value) in &self.header {
            builder = builder.header(name, fill(value, number));
        }
        let client = builder.await?;
        let room = client.subscribe(fill(&self.topic, number / 2)).await?;
        for _ in 0..CALLS {
            sleep(PAUSE).await;
            self.call(&room).await?;
        }
        client.close().await;
        Ok(())
    }

    async fn call(&self, room: &Channel) -> Result {
        match room.call_within::<Value>(&self.call, &self.data, PATIENCE).await {
            Ok(_) => Ok(()),
            Err(error) => Err(format!("the call `{}` got: {error}", self.call).into()),
        }
    }
}

/// A process of the program. Dropping it kills the process.
struct Node {
    process: Child,
    address: SocketAddr,
}

impl Node {
    /// Starts a node in a cluster of this run's own, and waits until it listens.
    async fn start(program: &Path) -> Result<Self> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let mut command = Command::new(program);
        // Other settings could lead the node to a real cluster, or to its store.
        for (name, _) in env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("EXOSPHERE_") && !text.starts_with("EXOSPHERE_LICENSE") {
                command.env_remove(name);
            }
        }
        let mut process = command
            .env("EXOSPHERE_HTTP", address.to_string())
            .env("EXOSPHERE_CLUSTER", format!("tuning-{}", process::id()))
            .env("EXOSPHERE_MEMORY_ONLY", "true")
            .kill_on_drop(true)
            .spawn()?;
        let listening = async {
            while TcpStream::connect(address).await.is_err() {
                sleep(PAUSE).await;
            }
        };
        tokio::select! {
            status = process.wait() => Err(format!("the program has ended with {}", status?).into()),
            listening = timeout(PATIENCE, listening) => match listening {
                Ok(()) => Ok(Self { process, address }),
                Err(_) => Err(format!("the program does not listen on EXOSPHERE_HTTP={address}").into()),
            },
        }
    }

    /// Lets the node drain. It writes its counts when `main` returns.
    async fn stop(mut self) -> Result {
        let id = self.process.id().ok_or("the program has ended early")?;
        Command::new("kill").arg(id.to_string()).status().await?;
        match timeout(PATIENCE, self.process.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            _ => Err("the program has not returned from `main` after SIGTERM".into()),
        }
    }
}

fn parse_header(line: &str) -> Result<(String, String), &'static str> {
    let (name, value) = line.split_once(':').ok_or("write it as `NAME: VALUE`")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}
