//! The command `drain`, which follows a node until it has stopped.

use std::{
    error::Error,
    io::{self, Write},
    thread,
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    api::{Api, Unreachable, encoded},
    show,
};

/// The interval between two checks of the drain's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How many requests in a row may fail before the program gives up.
const MAX_FAILED_POLLS: usize = 4;

/// How much of an id must be given.
const SHORTEST_ID: usize = 4;

/// A node stops answering before it hands its data over, so it cannot report how that ends.
const SEE_ITS_END: &str =
    "its exit status and its log will show whether it has handed everything over";

/// Drains the node whose id starts with `node`, and polls the cluster until that node has stopped. `per_second` limits
/// how fast its clients move. Prints the progress, or with `json` only the answer to the drain request.
///
/// Tolerates `MAX_FAILED_POLLS` failed polls in a row.
pub(crate) fn drain(
    api: &Api,
    node: &str,
    per_second: Option<u32>,
    json: bool,
) -> Result<(), Box<dyn Error>> {
    let nodes = list(&api.get("cluster", &[])?, "nodes");
    // Logs and the console show only the beginning of an id.
    let matching_nodes: Vec<_> =
        nodes.iter().filter(|other| show::text(&other["id"]).starts_with(node)).collect();
    let ([found], true) = (&matching_nodes[..], node.len() >= SHORTEST_ID) else {
        let ids: Vec<_> = nodes.iter().map(|node| show::text(&node["id"])).collect();
        return Err(format!("there is no node {node:?}; there are: {}", ids.join(", ")).into());
    };
    let id = show::text(&found["id"]);
    let node = id.as_str();
    // If the node that we query is the one being drained, it becomes unreachable instead of reporting that it is
    // gone.
    let is_queried_node = found["self"] == true;
    let path = format!("nodes/{}/drain", encoded(node));
    let drain_response = api.post(&path, &json!({ "per_second": per_second }))?;
    let mut out = io::stdout();
    if json {
        write!(out, "{}", crate::show::json(&drain_response))?;
    }
    let mut failed_polls = 0;
    let mut last_progress = String::new();
    loop {
        match api.get("cluster", &[]) {
            Ok(cluster) if list(&cluster, "vanished").iter().any(|id| id == node) => {
                let why = "it has died, hangs or is cut off, and may have data that its peers lack";
                return Err(format!("node {node} has not finished its drain: {why}").into());
            }
            Ok(cluster) => {
                let nodes = list(&cluster, "nodes");
                let Some(found) = find(&nodes, node) else { break };
                let progress_line = progress(found);
                if !json && progress_line != last_progress {
                    writeln!(out, "{progress_line}")?;
                }
                (failed_polls, last_progress) = (0, progress_line);
            }
            Err(_) if failed_polls < MAX_FAILED_POLLS => failed_polls += 1,
            Err(error) if is_queried_node && error.is::<Unreachable>() => {
                if !json {
                    writeln!(out, "node {node} no longer answers: {SEE_ITS_END}")?;
                }
                return Ok(());
            }
            Err(error) => {
                let unknown = format!("cannot tell whether node {node} has stopped: {error}");
                return Err(unknown.into());
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
    if !json {
        writeln!(out, "node {node} has stopped")?;
    }
    Ok(())
}

fn list(cluster: &Value, name: &str) -> Vec<Value> {
    cluster[name].as_array().cloned().unwrap_or_default()
}

fn find<'a>(nodes: &'a [Value], id: &str) -> Option<&'a Value> {
    nodes.iter().find(|node| node["id"] == id)
}

/// Describes how far a node's drain has got.
fn progress(node: &Value) -> String {
    let state = show::text(&node["state"]);
    match node["answered"].as_bool() {
        Some(true) => format!("{state}: {} sessions left", show::text(&node["sessions"])),
        _ => format!("{state}: does not answer"),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader, Read},
        net::TcpListener,
    };

    use super::*;

    /// Serves Tower Control with these answers, one for each request. The last answer repeats.
    #[allow(clippy::disallowed_methods, reason = "a test of a program has no tasks")]
    fn served(answers: &'static [(u16, &str)]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/?token=x", listener.local_addr().unwrap());
        thread::spawn(move || {
            for turn in 0..usize::MAX {
                let (stream, _) = listener.accept().unwrap();
                let (mut reader, mut line, mut length) =
                    (BufReader::new(&stream), String::new(), 0);
                while reader.read_line(&mut line).unwrap() > 2 {
                    if let Some(told) = line.to_lowercase().strip_prefix("content-length:") {
                        length = told.trim().parse().unwrap();
                    }
                    line.clear();
                }
                std::io::copy(&mut reader.take(length), &mut io::sink()).unwrap();
                let (status, body) = answers[turn.min(answers.len() - 1)];
                let length = body.len();
                let head = format!("HTTP/1.1 {status} OK\r\nContent-Length: {length}\r\n");
                write!(&stream, "{head}Connection: close\r\n\r\n{body}").unwrap();
            }
        });
        url
    }

    #[test]
    fn drain_fails_if_the_node_vanishes_without_a_goodbye() {
        const NODE: &str = r#"{"nodes":[{"id":"feed","answered":true}]}"#;
        let answers = &[(200, NODE), (202, "{}"), (200, r#"{"nodes":[],"vanished":["feed"]}"#)];
        let api = Api::new(&served(answers), None, None).unwrap();
        let error = drain(&api, "feed", None, true).unwrap_err().to_string();
        assert!(error.contains("has not finished its drain"), "{error}");
    }

    #[test]
    fn drain_does_not_report_a_node_as_stopped_if_it_answers_with_an_error() {
        const NODE: &str = r#"{"nodes":[{"id":"feed","self":true,"answered":true}]}"#;
        let answers = &[(200, NODE), (202, "{}"), (401, r#"{"detail":"show a token"}"#)];
        let api = Api::new(&served(answers), None, None).unwrap();
        let error = drain(&api, "feed", None, true).unwrap_err().to_string();
        assert!(error.contains("cannot tell whether node") && error.contains("token"), "{error}");
    }
}
