//! The clients of every comparison: thousands of WebSockets in one thread, which speak the protocol of the
//! server under test.
//!
//! Each command measures one server, and prints one line of JSON: what the clients received, and what the
//! processes named by `--pid` used. `compare.py` runs it for one system after the other.

mod crowd;
mod driven;
mod frame;
mod issuer;
mod meter;
mod protocol;
mod scenarios;
mod script;

use std::net::SocketAddr;

use clap::{Parser, Subcommand};
use issuer::Issuer;
use protocol::Protocol;

/// Measures one server.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    scenario: Scenario,
}

/// The server, and how clients connect to it.
#[derive(Clone, Debug, clap::Args)]
struct Target {
    /// The protocol of the server.
    #[arg(long, value_enum)]
    protocol: Protocol,
    /// An address of the server. Several are nodes of one chat, among which clients are distributed.
    #[arg(long = "at", value_name = "ADDR", required = true)]
    at: Vec<SocketAddr>,
    /// A process whose processor time and memory are measured. May be given many times.
    #[arg(long = "pid", value_name = "PID")]
    pids: Vec<u32>,
    /// A private key from `token-key`. With it, clients of channels and of Centrifugo sign in with tokens.
    #[arg(long = "signing-key", value_name = "KEY", value_parser = Issuer::parse)]
    issuer: Option<Issuer>,
    /// Length of a message.
    #[arg(long, value_name = "N", default_value_t = 128)]
    bytes: usize,
    /// How many clients connect at the same time.
    #[arg(long, value_name = "N", default_value_t = 64)]
    connecting: usize,
    /// Seconds of messages before `fanout`, `rooms`, `saturate` and `pair` measure.
    #[arg(long, global = true, default_value_t = 0.5)]
    warm_up: f64,
    /// Gives each client of `rooms` and `saturate` a random node, instead of the next one.
    #[arg(long, global = true)]
    random: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum Scenario {
    /// Clients in rooms of two send one message each, and then nothing. Measures memory.
    Idle {
        #[arg(long, default_value_t = 5_000)]
        clients: usize,
        /// Seconds without messages before memory is measured.
        #[arg(long, default_value_t = 8.0)]
        rest: f64,
    },
    /// One client sends to all clients of a room, and again once all have received that.
    Fanout {
        #[arg(long, default_value_t = 1_000)]
        clients: usize,
        /// How many messages are sent at once.
        #[arg(long, default_value_t = 1)]
        burst: usize,
        #[arg(long, default_value_t = 2.0)]
        seconds: f64,
    },
    /// Clients of small rooms send in turn, at a constant rate.
    Rooms {
        #[arg(long, default_value_t = 500)]
        rooms: usize,
        #[arg(long, default_value_t = 2)]
        members: usize,
        /// Messages per second, in all rooms together.
        #[arg(long, default_value_t = 1_000.0)]
        rate: f64,
        #[arg(long, default_value_t = 3.0)]
        seconds: f64,
    },
    /// Two clients in each room answer each other as fast as the server delivers.
    Saturate {
        #[arg(long, default_value_t = 500)]
        rooms: usize,
        #[arg(long, default_value_t = 3.0)]
        seconds: f64,
    },
    /// A client of the first node sends to a client of the last node, at a constant rate.
    Pair {
        #[arg(long, default_value_t = 200.0)]
        rate: f64,
        #[arg(long, default_value_t = 4.0)]
        seconds: f64,
    },
    /// Clients connect and join rooms of two.
    Connect {
        #[arg(long, default_value_t = 5_000)]
        clients: usize,
    },
    /// All clients of a room lose their connections, miss messages, and reconnect at the same time.
    Comeback {
        #[arg(long, default_value_t = 5_000)]
        clients: usize,
        /// How many messages they miss: up to 64.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=64))]
        missed: u64,
        /// Seconds until they reconnect.
        #[arg(long, default_value_t = 1.0)]
        away: f64,
    },
    /// Clients of small rooms do what standard input says.
    Driven {
        /// The number of the first room.
        #[arg(long, default_value_t = 0)]
        first: usize,
        #[arg(long, default_value_t = 500)]
        rooms: usize,
        #[arg(long, default_value_t = 6)]
        members: usize,
    },
}

fn main() -> std::io::Result<()> {
    let Arguments { target, scenario } = Arguments::parse();
    meter::raise_file_limit()?;
    println!("{}", scenarios::run(&target, &scenario)?);
    Ok(())
}
