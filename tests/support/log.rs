//! A log subscriber that keeps each line of exosphere and of its gossip.

use std::{
    fmt::Debug,
    sync::{Arc, Mutex},
};

use tracing::{
    Event, Id, Metadata, Subscriber,
    field::Field,
    span::{Attributes, Record},
};

#[derive(Clone, Default)]
pub(crate) struct Log {
    lines: Arc<Mutex<Vec<String>>>,
    panics: bool,
}

impl Log {
    /// Returns a log that panics after each line.
    pub(crate) fn broken() -> Self {
        Self { panics: true, ..Self::default() }
    }

    pub(crate) fn has(&self, text: &str) -> bool {
        self.lines.lock().unwrap().iter().any(|line| line.contains(text))
    }

    pub(crate) fn line_with(&self, text: &str) -> String {
        let line = self.lines.lock().unwrap().iter().find(|line| line.contains(text)).cloned();
        line.expect(text)
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_of = |part: &str| metadata.target().starts_with(part);
        is_of("exosphere") || is_of("chitchat")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event
            .record(&mut |field: &Field, value: &dyn Debug| line += &format!("{field}={value:?} "));
        self.lines.lock().unwrap().push(line);
        assert!(!self.panics, "standard error is closed");
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
