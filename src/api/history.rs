//! Pages of the older messages of a topic, and which topics keep them.

use std::time::{Duration, Instant};

use super::{streams::KEPT, subscription::PublishedMessage, topic::Topic};
use crate::proto::{
    Core, History, HistoryReader, Older, Page, Pattern, Position, streams::STREAMS,
    wire::MAX_MESSAGE_BYTES,
};
#[cfg(feature = "live")]
use crate::{base::logging::warn, id::TopicName};

/// How many messages a last-value topic keeps. One is not enough, because the last ones may be withdrawn, or
/// leave out some sessions.
const LAST_VALUES: usize = 4;

/// The maximum number of messages in a page.
const MAX_MESSAGES: usize = 1_000;

/// Some older messages of a topic: see [`Topic::history`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct HistoryPage {
    /// The messages, the oldest first.
    pub messages: Vec<PublishedMessage>,
    /// The position before the first of these messages. The next older page ends here.
    pub start: Position,
    /// The position after the last of these messages. A [subscription](crate::StartAt::Position) that begins
    /// here continues without gaps or duplicates.
    pub end: Position,
    /// Whether there are messages older than this page, and whether they are still kept.
    pub older: Older,
}

impl From<Page> for HistoryPage {
    /// Converts a page of a topic's history from the core. Each message gets the position just after it.
    fn from(page: Page) -> Self {
        let Page { entries, start, end, older, .. } = page;
        let mut position = start.clone();
        let messages = entries.iter().map(|entry| {
            position.pass(entry.place());
            PublishedMessage::new(entry, position.clone())
        });
        Self { messages: messages.collect(), start, end, older }
    }
}

impl Topic {
    /// Returns the last messages before a position, or the last ones of all: at most `at_most`, at most 1,000,
    /// and about a mebibyte of them.
    ///
    /// A topic keeps older messages if [`Builder::history`](crate::Builder::history) is set for it. Otherwise
    /// it has only the messages that some session has yet to receive, and those of the last seconds. Messages
    /// addressed to specific sessions are left out.
    ///
    /// Messages are sorted by publish time, identically on every node. Even with clock skew, a message sorts after
    /// everything that its publishing node had already received. If two nodes publish the same push or key, the
    /// history keeps the first copy.
    ///
    /// # Examples
    ///
    /// Read everything that is kept, and continue with what is published from then on:
    ///
    /// ```no_run
    /// use exosphere::{Older, StartAt};
    ///
    /// # fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// let lobby = node.topic("/chat/lobby")?;
    /// let mut page = lobby.history(None, 50);
    /// let live = lobby.subscribe(StartAt::Position(page.end.clone()));
    /// while page.older == Older::Kept {
    ///     page = lobby.history(Some(&page.start), 50);
    /// }
    /// if page.older == Older::Dropped {
    ///     println!("the first messages are no longer kept");
    /// }
    /// # drop(live);
    /// # Ok(())
    /// # }
    /// ```
    pub fn history(&self, before: Option<&Position>, at_most: usize) -> HistoryPage {
        let reader = HistoryReader::Application;
        let at_most = at_most.min(MAX_MESSAGES);
        self.hub.with(|core, _| core.history(self.name(), reader, before, at_most)).into()
    }
}

impl History {
    /// Describes the history of a pattern for operators.
    pub(crate) fn describe(self, pattern: &str) -> String {
        let Self { messages, bytes, kept_for } = self;
        format!("{pattern}: {messages} messages, {bytes} bytes, for {kept_for:?}")
    }
}

/// The retention rules: which topics keep a history, and which send their last message to each new reader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retention {
    history: Vec<(Pattern, History)>,
    last_value_patterns: Vec<Pattern>,
    state_patterns: Vec<Pattern>,
    /// How long streams are kept, if not for the default time.
    pub(crate) stream_retention: Option<Duration>,
}

impl Retention {
    /// Adds a history for the topics of a pattern. The error says what is invalid.
    pub(crate) fn add_history(&mut self, pattern: &str, history: History) -> Result<(), String> {
        let pattern = pattern.parse::<Pattern>().map_err(|error| error.to_string())?;
        let History { messages, bytes, kept_for } = history;
        if messages == 0 || bytes == 0 || kept_for < Duration::from_secs(1) {
            return Err(
                "it must keep at least one message, one byte, and for one second".to_owned()
            );
        }
        self.history.push((pattern, history));
        Ok(())
    }

    /// Adds what a kind of channel keeps. The error says what is invalid.
    #[cfg(feature = "live")]
    pub(crate) fn add_channel(&mut self, kind: &crate::hub::ChannelKind) -> Result<(), String> {
        if let Some(history) = kind.history {
            let added = self.prefer_history(&kind.pattern, history);
            added.map_err(|why| format!("its history is invalid: {why}"))?;
        }
        if kind.has_last_value {
            self.add_last_value(&kind.pattern)?;
        }
        if kind.load.is_some() {
            self.add_state(&kind.pattern);
        }
        Ok(())
    }

    /// Does the same as [`add_history`](Self::add_history), and lets this history win over the others.
    #[cfg(feature = "live")]
    pub(crate) fn prefer_history(&mut self, pattern: &str, history: History) -> Result<(), String> {
        self.add_history(pattern, history)?;
        let ((own, _), others) = self.history.split_last().expect("it has just been added");
        let covers =
            |other: &Pattern| TopicName::parse(pattern).is_ok_and(|name| other.matches(&name));
        if self.last_value_patterns.iter().any(covers) {
            warn!(pattern, "the history of an `App` has no effect: remove `Builder::last_value`");
        } else if others.iter().any(|(other, kept)| other == own && *kept != history) {
            warn!(pattern, "an `App` replaces `Builder::history`: keep one");
        }
        self.history[self.last_value_patterns.len()..].rotate_right(1);
        Ok(())
    }

    /// Adds topics whose latest message each new reader gets. The error says what is invalid.
    ///
    /// Such topics keep a history of `LAST_VALUES` messages that never expires. Its byte limit fits that many messages
    /// of the largest size, with 4 KiB to spare for each.
    pub(crate) fn add_last_value(&mut self, pattern: &str) -> Result<(), String> {
        let pattern = pattern.parse::<Pattern>().map_err(|error| error.to_string())?;
        let bytes = LAST_VALUES * (MAX_MESSAGE_BYTES + 4_096);
        let history = History { messages: LAST_VALUES, bytes, kept_for: Duration::MAX };
        // Insert before the history rules: the first match wins, and a broader history pattern may keep
        // messages for a shorter time.
        self.history.insert(self.last_value_patterns.len(), (pattern.clone(), history));
        self.last_value_patterns.push(pattern);
        Ok(())
    }

    /// Adds topics with a shared state, whose notices of versions displace nothing. The gate reports an invalid pattern.
    #[cfg(feature = "live")]
    fn add_state(&mut self, pattern: &str) {
        self.state_patterns.extend(pattern.parse::<Pattern>());
    }

    /// Passes these rules to the core of a new node.
    pub(crate) fn apply(mut self, core: &mut Core, now: Instant) {
        let streams = format!("{STREAMS}*").parse().expect("the pattern of streams is valid");
        let kept_for = self.stream_retention.unwrap_or(KEPT.kept_for);
        self.history.insert(0, (streams, History { kept_for, ..KEPT }));
        core.set_states(self.state_patterns);
        core.set_latest(self.last_value_patterns);
        core.set_history(self.history, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_last_value_rule_wins_over_an_earlier_broader_history_rule() {
        let mut retention = Retention::default();
        retention.add_history("*", History::default()).unwrap();
        retention.add_last_value("/prices/{symbol}").unwrap();
        let kept: Vec<_> = retention.history.iter().map(|(_, rule)| rule.kept_for).collect();
        assert_eq!(kept, [Duration::MAX, History::default().kept_for]);
        assert_eq!(retention.last_value_patterns.len(), 1);
    }
}
