//! Dismisses a missing member.

use std::error::Error;

use serde_json::{Value, json};

use crate::{
    api::{Api, encoded},
    show::{items, text},
};

/// How many characters of an id the log and the console show.
const SHORT_ID: usize = 8;

/// Dismisses the one missing member that `name` stands for, and returns its report.
pub(crate) fn dismiss(api: &Api, name: &str) -> Result<Value, Box<dyn Error>> {
    let cluster = api.get("cluster", &[])?;
    let is_named = |member: &&Value| {
        member["address"] == name || name.len() >= SHORT_ID && text(&member["id"]).starts_with(name)
    };
    let named: Vec<_> = items(&cluster["missing"]).filter(is_named).collect();
    let [member] = named[..] else {
        let all = Vec::from_iter(items(&cluster["missing"]).map(describe)).join(", ");
        let all = if all.is_empty() { "none" } else { &all };
        return Err(format!("{name:?} does not name one missing member; missing are: {all}").into());
    };
    api.post(&format!("nodes/{}/dismiss", encoded(&text(&member["id"]))), &json!({}))?;
    Ok(member.clone())
}

pub(crate) fn dismissed(member: &Value) -> String {
    format!("dismissed {}\n", describe(member))
}

fn describe(member: &Value) -> String {
    format!("{} at {}", text(&member["id"]), text(&member["address"]))
}
