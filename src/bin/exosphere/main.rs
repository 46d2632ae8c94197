//! The program `exosphere`: Tower Control in a terminal.
//!
//! ```text
//! exosphere --url http://127.0.0.1:7080 --token TOKEN top
//! exosphere explain MESSAGE SESSION
//! exosphere presence PERSON TOPIC
//! ```
//!
//! `--url` accepts a link that includes the token, as a node prints it. `EXOSPHERE_URL` and
//! `EXOSPHERE_TOKEN` replace the options. Any node answers for the whole cluster. The exit code is 0 on
//! success, 1 on failure and 2 for invalid arguments. Errors go to standard error, with how to fix them.
//!
//! `http_proxy`, `https_proxy`, `all_proxy` and `no_proxy` work as in `curl`, but never apply to a node on
//! this machine.

mod api;
#[path = "../../base/crypto.rs"]
mod crypto;
#[path = "../../base/day.rs"]
mod day;
mod dismiss;
mod drain;
#[allow(dead_code, reason = "the program writes backups only")]
#[path = "../../base/system/files.rs"]
mod files;
mod license;
mod proxy;
mod show;
mod tables;
#[allow(dead_code, reason = "the program reads certificates only")]
#[path = "../../base/text_encoding.rs"]
mod text_encoding;
mod top;

use std::{
    error::Error,
    io::{self, Write},
    path::PathBuf,
    process::{ExitCode, exit},
};

use api::Api;
use clap::{Parser, Subcommand};
use serde_json::{Value, json};

/// Monitor and control a cluster.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// The URL of Tower Control on any node: http://ADDR, or a link that includes the token.
    #[arg(long, env = "EXOSPHERE_URL", hide_env_values = true, value_name = "URL")]
    url: String,
    /// The token, unless the link includes it.
    #[arg(long, env = "EXOSPHERE_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
    /// A PEM file with the certificates to trust, instead of the public certificate authorities.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Prints the node's answer as JSON, for programs.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Shows the state of the cluster until interrupted.
    Top {
        /// Prints the state once.
        #[arg(long)]
        once: bool,
    },
    /// Explains why a session did or did not receive a message.
    Explain {
        /// The message's id, from a receipt or the console.
        message: String,
        /// The session's id, or its first eight characters.
        session: String,
    },
    /// Explains why somebody counts as present, or does not.
    Presence {
        /// The user, as the application has authenticated it, or the id of one of the person's sessions.
        person: String,
        /// The topic. Without it, the question is whether the person is connected at all.
        topic: Option<String>,
    },
    /// Lists the latest failed calls, and why each has failed.
    Calls {
        /// Only calls of this user. Also lists the user's refused requests.
        #[arg(long)]
        principal: Option<String>,
        /// Only calls of the session whose id begins with this.
        #[arg(long)]
        session: Option<String>,
        /// Only calls to topics whose names begin with this.
        #[arg(long)]
        topic: Option<String>,
        /// Only calls with this name.
        #[arg(long)]
        name: Option<String>,
        /// Only calls that have failed with this code, such as `internal`.
        #[arg(long)]
        code: Option<String>,
        /// Only failed calls. This is the default, because nodes record no others.
        #[arg(long)]
        failed: bool,
    },
    /// Lists the rate, the failures and the latency of each handler in the last five minutes, slowest first.
    Handlers,
    /// Lists the nodes, and the members that are missing.
    Members,
    /// Lists the topics.
    Topics {
        /// Only topics whose names begin with this prefix.
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Lists the kept messages of a topic, newest first, and how many sessions wait for each.
    Messages {
        /// The topic.
        topic: String,
        /// Maximum number of messages.
        #[arg(long, default_value_t = 20)]
        limit: usize,
    },
    /// Lists the sessions.
    Sessions {
        /// Only sessions that read this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Only sessions of the node with this id.
        #[arg(long)]
        node: Option<String>,
        /// Only sessions in this state: `attached` or `detached`.
        #[arg(long)]
        state: Option<String>,
        /// Only sessions connected by this transport, such as `websocket` or `long_polling`.
        #[arg(long)]
        transport: Option<String>,
        /// Only sessions of this user, as the application has authenticated them.
        #[arg(long)]
        principal: Option<String>,
        /// Maximum number of sessions.
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// Publishes a message.
    Publish {
        /// The topic.
        topic: String,
        /// The message.
        message: String,
        /// Delivers the message only to these sessions of the topic.
        #[arg(long)]
        to: Vec<String>,
    },
    /// Drains a node, and waits until it has stopped.
    Drain {
        /// The node's id.
        node: String,
        /// How many clients to move to other nodes each second.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        per_second: Option<u32>,
    },
    /// Dismisses a missing member, or an absent voter of the tables, that has stopped for good. If it is only cut off, both sides may then work.
    Dismiss {
        /// The member's id, its first eight characters, or its address.
        member: String,
    },
    /// Shows the leader of the tables, each member's vote and lag, and their sizes.
    Tables,
    /// Lets the tables go on after a majority of their voters is gone for good. First shows what that means.
    Recover {
        /// Does not ask before it recovers.
        #[arg(long)]
        yes: bool,
    },
    /// Writes all tables and maps into a file, while the cluster runs.
    Backup {
        /// The file. An earlier one is replaced only once the backup is complete.
        file: PathBuf,
    },
    /// Replaces all tables and maps by those of a backup, while the cluster runs.
    Restore {
        /// The file of the backup.
        file: PathBuf,
        /// Does not ask before it restores.
        #[arg(long)]
        yes: bool,
    },
    /// Shows the licence with its state, and the use of its seats.
    License {
        #[command(subcommand)]
        action: Option<LicenseAction>,
    },
}

#[derive(Subcommand)]
enum LicenseAction {
    /// Installs a licence on all nodes, without a restart.
    Install {
        /// The file with the licence, or `-` for standard input.
        file: PathBuf,
        /// Does not ask before it installs a licence with fewer seats or features, or of another customer.
        #[arg(long)]
        yes: bool,
    },
    /// Removes a wrong licence from all nodes. The one that it had replaced applies again.
    Remove {
        /// The licence's id.
        id: String,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::try_parse().unwrap_or_else(|error| refuse(&error));
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if is_broken_pipe(&*error) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("exosphere: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Prints what is wrong with the arguments, and exits. The error quotes the argument, which may be a link
/// with a token, so the token is removed.
fn refuse(error: &clap::Error) -> ! {
    let error_text = error.to_string();
    match error_text.split_once("token=") {
        Some((before, _)) if error.use_stderr() => {
            eprintln!("{before}token=***'\n\nFor more information, try '--help'.");
            exit(error.exit_code())
        }
        _ => error.exit(),
    }
}

/// Returns whether the error only means that standard output was closed, as when it is piped into `head`.
fn is_broken_pipe(error: &(dyn Error + 'static)) -> bool {
    let broken = error.downcast_ref::<io::Error>().map(io::Error::kind);
    broken == Some(io::ErrorKind::BrokenPipe)
}

/// Runs the command against the node's API, and prints the answer as text or JSON.
fn run(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let Arguments { url, token, ca, json, command } = arguments;
    let api = Api::new(url, token.as_deref(), ca.as_deref())?;
    let (answer, show): (_, fn(&Value) -> String) = match command {
        Command::Top { once } => return top::run(&api, *once || *json, *json),
        Command::Drain { node, per_second } => return drain::drain(&api, node, *per_second, *json),
        Command::Explain { message, session } => {
            (api.get("explain", &[("message", message), ("session", session)])?, show::explanation)
        }
        Command::Presence { person, topic } => {
            let topic = topic.as_deref().map(|topic| ("topic", topic));
            let query = [("person", &**person)].into_iter().chain(topic);
            (api.get("explain/presence", &query.collect::<Vec<_>>())?, show::presence)
        }
        Command::Calls { principal, session, topic, name, code, failed: _ } => {
            let filters = [
                ("principal", principal),
                ("session", session),
                ("topic", topic),
                ("name", name),
                ("code", code),
            ];
            (api.get("calls/failed", &given(&filters))?, show::failed_calls)
        }
        Command::Handlers => (api.get("calls/handlers", &[])?, show::handlers),
        Command::Members => (api.get("cluster", &[])?, show::members),
        Command::Dismiss { member } => (dismiss::dismiss(&api, member)?, dismiss::dismissed),
        Command::Topics { prefix } => (api.get("topics", &[("prefix", prefix)])?, show::topics),
        Command::Messages { topic, limit } => {
            let path = format!("topics/{}/messages", api::encoded(topic));
            (api.get(&path, &[("limit", &limit.to_string())])?, show::messages)
        }
        Command::Sessions { topic, node, state, transport, principal, limit } => {
            let limit = Some(limit.to_string());
            let filters = [
                ("topic", topic),
                ("node", node),
                ("state", state),
                ("transport", transport),
                ("principal", principal),
                ("limit", &limit),
            ];
            (api.get("sessions", &given(&filters))?, show::sessions)
        }
        Command::Publish { topic, message, to } => {
            let path = format!("topics/{}/publish", api::encoded(topic));
            let to = (!to.is_empty()).then_some(to);
            (api.post(&path, &json!({ "message": message, "to": to }))?, show::published)
        }
        Command::Tables => (api.get("tables", &[])?, tables::report),
        Command::Recover { yes } => (tables::recover(&api, *yes)?, tables::recovered),
        Command::Backup { file } => (tables::backup(&api, file)?, tables::saved),
        Command::Restore { file, yes } => (tables::restore(&api, file, *yes)?, tables::restored),
        Command::License { action: None } => return print(&license::describe(&api, *json)?),
        Command::License { action: Some(LicenseAction::Install { file, yes }) } => {
            (license::install(&api, file, *yes)?, license::installed)
        }
        Command::License { action: Some(LicenseAction::Remove { id }) } => {
            (api.delete(&format!("licenses/{}", api::encoded(id)))?, license::removed)
        }
    };
    print(&if *json { show::json(&answer) } else { show(&answer) })
}

/// Returns the options that have a value, as a query.
fn given<'a>(options: &[(&'a str, &'a Option<String>)]) -> Vec<(&'a str, &'a str)> {
    options.iter().filter_map(|&(name, option)| Some((name, option.as_deref()?))).collect()
}

/// Asks a question on standard error, and returns whether standard input says yes.
fn is_confirmed(question: &str) -> io::Result<bool> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&&*answer.trim().to_lowercase()))
}

fn print(output: &str) -> Result<(), Box<dyn Error>> {
    Ok(io::stdout().write_all(output.as_bytes())?)
}
