//! [`MapState`]: the entries of a map that the application sees.
//!
//! Making an `S` takes as long as the map is large. So that happens only when the application reads the whole state.

use std::mem;

use serde::de::DeserializeOwned;
use tracing::warn;

use super::{loading::parse_entries, map_copy::Entries};
use crate::message::Refusal;

pub(super) struct MapState<S> {
    topic: String,
    entries: Entries,
    is_parsed: bool,
    parse: fn(&Entries) -> (Option<S>, Option<Refusal>),
    /// Why the parsed state lacks some entries.
    unreadable: Option<Refusal>,
}

impl<S> MapState<S> {
    /// Begins with `entries` that the caller has parsed, except the `unreadable` ones.
    pub(super) fn new(topic: &str, entries: Entries, unreadable: Option<Refusal>) -> Self
    where
        S: DeserializeOwned,
    {
        let topic = topic.to_owned();
        let mut state = Self { topic, entries, is_parsed: true, parse, unreadable: None };
        state.handle_unreadable(unreadable);
        state
    }

    pub(super) fn replace(&mut self, entries: Entries) {
        self.entries = entries;
        self.is_parsed = false;
    }

    /// Brings `state` up to date with the entries that can be read. If those make no `S`, it stays as it is.
    pub(super) fn update(&mut self, state: &mut S) {
        if mem::replace(&mut self.is_parsed, true) {
            return;
        }
        let (parsed, unreadable) = (self.parse)(&self.entries);
        if let Some(parsed) = parsed {
            *state = parsed;
        }
        self.handle_unreadable(unreadable);
    }

    pub(super) fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Returns why the last [update](Self::update) has left entries out.
    pub(super) fn unreadable(&self) -> Option<&Refusal> {
        self.unreadable.as_ref()
    }

    /// Records the error, and warns once until it has passed.
    fn handle_unreadable(&mut self, error: Option<Refusal>) {
        if let Some(error) = error.as_ref().filter(|_| self.unreadable.is_none()) {
            warn!(topic = self.topic, reason = error.reason(), "cannot read an entry of a map");
        }
        self.unreadable = error;
    }
}

fn parse<S: DeserializeOwned>(entries: &Entries) -> (Option<S>, Option<Refusal>) {
    let json = serde_json::to_string(entries).expect("keys are strings, and values are JSON");
    match serde_json::from_str(&json) {
        Ok(state) => (Some(state), None),
        Err(_) => parse_entries(&entries.to_value()),
    }
}
