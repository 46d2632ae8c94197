//! Formats answers of the API as text for people.

use std::fmt;

use comfy_table::presets::NOTHING;
use serde_json::Value;

/// Formats a value as a table cell.
pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => plain(text),
        other => other.to_string(),
    }
}

/// Returns the items of a list. Any other value has none.
pub(crate) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Formats the nodes of a cluster, its missing members, and the warnings.
pub(crate) fn members(cluster: &Value) -> String {
    let mut table =
        Table::new(&["node", "address", "state", "sessions", "up", "version", "url", "host"]);
    for node in items(&cluster["nodes"]) {
        let state = match node["answered"].as_bool() {
            Some(true) => text(&node["state"]),
            _ => "does not answer".to_owned(),
        };
        let up = duration(node["uptime_ms"].as_u64().unwrap_or_default());
        table.row([
            text(&node["id"]),
            text(&node["address"]),
            state,
            text(&node["sessions"]),
            up,
            text(&node["version"]),
            text(&node["url"]),
            text(&node["host"]),
        ]);
    }
    for member in items(&cluster["missing"]) {
        let at_ms = cluster["at_ms"].as_u64().unwrap_or_default();
        let missed = duration(at_ms.saturating_sub(member["since_ms"].as_u64().unwrap_or(at_ms)));
        table.row([text(&member["id"]), text(&member["address"]), format!("missing for {missed}")]);
    }
    table.to_string() + &warnings(items(&cluster["warnings"]))
}

/// Formats each warning once, with the nodes that have it.
pub(crate) fn warnings<'a>(all: impl Iterator<Item = &'a Value>) -> String {
    let mut nodes_of = std::collections::BTreeMap::<_, Vec<_>>::new();
    for warning in all {
        nodes_of.entry(text(&warning["message"])).or_default().push(text(&warning["node"]));
    }
    let mut output = String::new();
    for (message, nodes) in nodes_of {
        let word = if nodes.len() == 1 { "node" } else { "nodes" };
        output += &format!("warning from {word} {}: {message}\n", nodes.join(", "));
    }
    output
}

/// Formats a list of topics.
pub(crate) fn topics(page: &Value) -> String {
    let mut table = Table::new(&["topic", "sessions", "messages", "bytes", "dropped", "expired"]);
    for topic in items(&page["items"]) {
        let accounting = &topic["accounting"];
        table.row([
            text(&topic["name"]),
            text(&topic["sessions"]),
            text(&topic["messages"]),
            text(&topic["bytes"]),
            dropped(accounting).to_string(),
            text(&accounting["expired"]),
        ]);
    }
    table.to_string() + &truncation_hint(page, "give a prefix of their names")
}

/// How much of a message's content a list shows, in characters.
const MAX_SHOWN_CHARS: usize = 60;

/// Formats a list of messages.
pub(crate) fn messages(page: &Value) -> String {
    let mut table = Table::new(&["message", "waiting", "for", "bytes", "says"]);
    for message in items(&page["items"]) {
        let content =
            if message["text"].is_string() { &message["text"] } else { &message["base64"] };
        table.row([
            text(&message["id"]),
            text(&message["waiting"]) + if message["missed"] == true { " (missed)" } else { "" },
            text(&message["to"]),
            text(&message["bytes"]),
            text(content).chars().take(MAX_SHOWN_CHARS).collect(),
        ]);
    }
    table.to_string() + &truncation_hint(page, "--limit shows up to 1000")
}

/// Formats a list of sessions.
pub(crate) fn sessions(page: &Value) -> String {
    let mut table =
        Table::new(&["session", "state", "transport", "node", "path", "topics", "pending", "user"]);
    for session in items(&page["items"]) {
        table.row([
            text(&session["id"]),
            text(&session["state"]),
            text(&session["connection"]["transport"]),
            text(&session["node"]),
            text(&session["path"]),
            text(&session["topics"]),
            text(&session["pending"]),
            text(&session["principal"]),
        ]);
    }
    table.to_string()
        + &truncation_hint(page, "--limit shows up to 1000, and --help lists the filters")
        + &unanswered(page)
}

/// Formats a list of failed calls, and the refusals of their user.
pub(crate) fn failed_calls(list: &Value) -> String {
    let mut calls =
        Table::new(&["time", "user", "session", "topic", "call", "code", "times", "cause"]);
    for call in items(&list["items"]) {
        let session = text(&call["session"]).chars().take(8).collect();
        let rest = ["topic", "name", "code", "times", "cause"].map(|field| text(&call[field]));
        calls
            .row([time(&call["at_ms"]), text(&call["principal"]), session].into_iter().chain(rest));
    }
    let mut output = calls.to_string();
    if items(&list["refusals"]).next().is_some() {
        let mut refusals = Table::new(&["time", "action", "topic", "cause", "times", "reason"]);
        for refusal in items(&list["refusals"]) {
            let rest =
                ["action", "topic", "cause", "times", "reason"].map(|field| text(&refusal[field]));
            refusals.row([time(&refusal["at_ms"])].into_iter().chain(rest));
        }
        output += &format!("\nrefusals of this user:\n{refusals}");
    }
    output + &missing_records(list)
}

/// Formats a list of handlers.
pub(crate) fn handlers(list: &Value) -> String {
    let mut table = Table::new(&[
        "channel",
        "call",
        "calls",
        "calls/s",
        "refused",
        "failed",
        "p50 ms",
        "p99 ms",
        "retries",
        "wait p99 ms",
    ]);
    let millis = |micros: &Value| {
        micros.as_f64().map_or_else(|| "-".to_owned(), |micros| format!("{:.1}", micros / 1e3))
    };
    for handler in items(&list["items"]) {
        table.row([
            text(&handler["channel"]),
            text(&handler["name"]),
            text(&handler["calls"]),
            format!("{:.2}", handler["per_second"].as_f64().unwrap_or_default()),
            text(&handler["refused"]),
            text(&handler["failed"]),
            millis(&handler["p50_us"]),
            millis(&handler["p99_us"]),
            text(&handler["retries"]),
            millis(&handler["wait_p99_us"]),
        ]);
    }
    table.to_string() + &missing_records(list)
}

/// Names each node whose records a list of calls lacks.
fn missing_records(list: &Value) -> String {
    let mut output = unanswered(list);
    for node in items(&list["gone"]) {
        output +=
            &format!("node {} is gone, and its records are missing: see its log\n", text(node));
    }
    output
}

/// Formats Unix milliseconds as a log does.
fn time(millis: &Value) -> String {
    let millis = millis.as_u64().unwrap_or_default();
    crate::day::rfc_3339((millis / 1_000).cast_signed(), (millis % 1_000) as u32)
}

fn truncation_hint(page: &Value, helps: &str) -> String {
    match page["next"].as_str() {
        Some(_) => format!("there are more: {helps}\n"),
        None => String::new(),
    }
}

/// Formats the explanation why a session did or did not receive a message.
pub(crate) fn explanation(answer: &Value) -> String {
    let mut steps = Table::new(&["when", "node", "what", ""]);
    let first = items(&answer["steps"]).find_map(|step| step["at_ms"].as_u64()).unwrap_or_default();
    for step in items(&answer["steps"]) {
        let at = step["at_ms"].as_u64().map_or(0, |at| at.saturating_sub(first));
        let row = [text(&step["node"]), text(&step["what"]), text(&step["detail"])];
        steps.row([format!("+{at} ms")].into_iter().chain(row));
    }
    explained(&text(&answer["verdict"]), &steps, answer)
}

/// Formats the explanation why a user is present or absent, with a table of the user's sessions. Its first column says
/// whether the session counts towards presence.
pub(crate) fn presence(answer: &Value) -> String {
    let verdict = if answer["present"] == true { "present" } else { "absent" };
    let at = answer["at_ms"].as_u64().unwrap_or_default();
    let mut table = Table::new(&["counts", "session", "node", "state", "path", "connected for"]);
    for (counts, list) in [("yes", "counted"), ("no", "others")] {
        for session in items(&answer[list]) {
            let state = if session["detached"].is_null() { "state" } else { "detached" };
            let since = session["connection"]["since_ms"].as_u64();
            table.row([
                counts.to_owned(),
                text(&session["id"]),
                text(&session["node"]),
                text(&session[state]),
                text(&session["path"]),
                since.map_or_else(|| "-".to_owned(), |since| duration(at.saturating_sub(since))),
            ]);
        }
    }
    explained(verdict, &table, answer)
}

/// Formats a verdict with its reason, its evidence, and the nodes that did not answer.
fn explained(verdict: &str, table: &Table, answer: &Value) -> String {
    format!("{verdict}: {}\n\n{table}{}", text(&answer["sentence"]), unanswered(answer))
}

fn unanswered(answer: &Value) -> String {
    let line = |node| format!("node {} did not answer: its information is missing\n", text(node));
    items(&answer["unanswered"]).map(line).collect()
}

/// Formats the receipt of a published message.
pub(crate) fn published(receipt: &Value) -> String {
    format!("published {}\n", text(&receipt["id"]))
}

/// Returns how many messages were dropped, for all causes together.
pub(crate) fn dropped(accounting: &Value) -> u64 {
    let causes = accounting["dropped"].as_object();
    causes.into_iter().flatten().filter_map(|(_, count)| count.as_u64()).sum()
}

/// Formats a duration.
fn duration(millis: u64) -> String {
    let seconds = millis / 1_000;
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7_199 => format!("{} min", seconds / 60),
        7_200..=172_799 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// A table with a heading.
pub(crate) struct Table(comfy_table::Table);

impl Table {
    pub(crate) fn new(heading: &[&str]) -> Self {
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING).set_header(heading);
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        Self(table)
    }

    /// Adds a row. Control characters are replaced.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.0.add_row(cells.into_iter().map(|cell| plain(&cell)));
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.0.trim_fmt())
    }
}

/// Replaces control characters, which a terminal could take for commands. Ids and topic names come from
/// clients.
pub(crate) fn plain(text: &str) -> String {
    text.chars().map(|char| if char.is_control() { '?' } else { char }).collect()
}

/// Returns a value as JSON. All control characters in its strings are escaped, so that no terminal obeys them.
pub(crate) fn json(value: &Value) -> String {
    let escape = |character: char| match character {
        '\u{7f}'..='\u{9f}' => format!("\\u{:04x}", u32::from(character)),
        _ => character.to_string(),
    };
    format!("{value:#}\n").chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_no_control_characters_and_keeps_its_value() {
        let value = Value::from("\u{9b}2J \u{e9}");
        assert_eq!(json(&value), "\"\\u009b2J \u{e9}\"\n");
        assert_eq!(json(&value).parse::<Value>().unwrap(), value);
    }

    #[test]
    fn columns_align_and_control_characters_are_replaced() {
        let mut table = Table::new(&["name", "n"]);
        table.row(["/a\u{1b}[2J".to_owned(), "1".to_owned()]);
        assert_eq!(table.to_string(), "name    n\n/a?[2J  1\n");
    }

    #[test]
    fn a_wide_character_takes_two_columns_and_a_row_may_be_short() {
        let mut table = Table::new(&["name", "n"]);
        table.row(["\u{65e5}\u{672c}\u{8a9e}".to_owned(), "1".to_owned()]);
        table.row(["a".to_owned()]);
        assert_eq!(table.to_string(), "name    n\n\u{65e5}\u{672c}\u{8a9e}  1\na\n");
    }
}
