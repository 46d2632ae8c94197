//! Dismisses a missing member, or an absent voter of the tables.

use std::error::Error;

use serde_json::{Value, json};

use crate::{
    api::{Api, encoded},
    show::{items, text},
};

/// How many characters of an id the log and the console show.
const SHORT_ID: usize = 8;

/// Dismisses the one missing member or absent voter that `name` stands for, and returns its report.
pub(crate) fn dismiss(api: &Api, name: &str) -> Result<Value, Box<dyn Error>> {
    let cluster = api.get("cluster", &[])?;
    let absent = absent_members(&cluster);
    let is_named = |member: &&Value| {
        member["address"] == name || name.len() >= SHORT_ID && text(&member["id"]).starts_with(name)
    };
    let named: Vec<_> = absent.iter().filter(is_named).collect();
    let [member] = named[..] else {
        let all = Vec::from_iter(absent.iter().map(describe)).join(", ");
        let all = if all.is_empty() { "none" } else { &all };
        return Err(format!("{name:?} does not name one missing member; missing are: {all}").into());
    };
    api.post(&format!("nodes/{}/dismiss", encoded(&text(&member["id"]))), &json!({}))?;
    Ok(member.clone())
}

pub(crate) fn dismissed(member: &Value) -> String {
    format!("dismissed {}\n", describe(member))
}

/// Returns the missing members, and then the other absent voters. A voter that has drained is not missing.
fn absent_members(cluster: &Value) -> Vec<Value> {
    let mut absent = Vec::from_iter(items(&cluster["missing"]).cloned());
    for member in items(&cluster["tables"]["members"]) {
        let is_listed = absent.iter().any(|listed| listed["id"] == member["node"]);
        if member["is_voter"] == true && member["lag"].is_null() && !is_listed {
            absent.push(json!({ "id": member["node"], "address": member["address"] }));
        }
    }
    absent
}

fn describe(member: &Value) -> String {
    format!("{} at {}", text(&member["id"]), text(&member["address"]))
}
