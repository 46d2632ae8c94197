//! What the core knows of text streams: the names of their topics, and how far each has come.
//!
//! A *run* is one writing of a stream. Its writer publishes the text in many small messages, and at the end once more,
//! *merged*. The history then needs nothing else of that run, or of an earlier one.

use crate::{id::NodeId, proto::Entry};

/// How the names of the topics of streams begin.
pub(crate) const STREAMS: &str = "@stream/";

/// How they begin if the stream belongs to a channel. No other stream's name can give this.
pub(crate) const CHANNEL_STREAMS: &str = "@stream/%";

/// Returns the channel and the name of the stream that has this topic, if it belongs to a channel.
pub(crate) fn channel_and_name(topic: &str) -> Option<(&str, &str)> {
    topic.strip_prefix(CHANNEL_STREAMS).filter(|rest| rest.starts_with('/'))?.rsplit_once('/')
}

/// Returns whom a stream's memory counts against: its channel, or else its name up to the last slash.
pub(crate) fn owner(topic: &str) -> &str {
    let folder = || topic.rsplit_once('/').map_or(topic, |(folder, _)| folder);
    channel_and_name(topic).map_or_else(folder, |(channel, _)| channel)
}

/// The runs in the log of a stream.
#[derive(Debug, Default)]
pub(crate) struct StreamRuns {
    latest: u64,
    phase: Phase,
    /// The highest run that has been merged.
    merged: u64,
}

/// ```text
///            a reader's notice
/// Written <=====================> WriterGone
///    |      the writer's message      |
///    +------------> Ended <-----------+
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Phase {
    Written(NodeId),
    #[default]
    WriterGone,
    Ended,
}

impl StreamRuns {
    pub(super) fn handle_entry(&mut self, entry: &Entry) {
        let Some((run, kind)) = head(entry) else { return };
        if kind == Kind::LastMerged {
            self.merged = self.merged.max(run);
        }
        if run < self.latest || run == self.latest && self.phase == Phase::Ended {
            return;
        }
        self.phase = match kind {
            Kind::Written => Phase::Written(entry.id.origin),
            Kind::Gone => Phase::WriterGone,
            Kind::End | Kind::Merged | Kind::LastMerged => Phase::Ended,
            Kind::Other => return,
        };
        self.latest = run;
    }

    /// Returns the latest run and its writer's node, unless it has ended, or that node was reported as gone.
    #[cfg(feature = "node")]
    pub(crate) fn open_run(&self) -> Option<(u64, NodeId)> {
        if let Phase::Written(writer) = self.phase { Some((self.latest, writer)) } else { None }
    }

    /// Returns the latest run, unless it is being written.
    pub(super) fn idle_run(&self) -> Option<u64> {
        (!matches!(self.phase, Phase::Written(_))).then_some(self.latest)
    }

    /// Returns whether a merged text has made this entry needless for later readers.
    pub(super) fn is_superseded(&self, entry: &Entry) -> bool {
        let (run, kind) = head(entry).unwrap_or((0, Kind::Other));
        let is_merged = matches!(kind, Kind::Merged | Kind::LastMerged);
        self.merged > 0 && (run < self.merged || run == self.merged && !is_merged)
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Kind {
    /// The start, or parts.
    Written,
    End,
    /// The notice that the writer's node is gone.
    Gone,
    Merged,
    LastMerged,
    Other,
}

/// Reads the run and the kind of an entry from its first bytes.
fn head(entry: &Entry) -> Option<(u64, Kind)> {
    const KINDS: [(&str, Kind); 6] = [
        (r#""parts":"#, Kind::Written),
        (r#""start":"#, Kind::Written),
        (r#""end":"#, Kind::End),
        (r#""notice":"gone""#, Kind::Gone),
        (r#""merged":{"end":"#, Kind::LastMerged),
        (r#""merged":"#, Kind::Merged),
    ];
    let fields = entry.message().as_bytes().strip_prefix(br#"{"run":"#)?;
    let (run, rest) = fields.split_at(fields.iter().position(|byte| !byte.is_ascii_digit())?);
    let rest = rest.strip_prefix(b",")?;
    let known = KINDS.iter().find(|(start, _)| rest.starts_with(start.as_bytes()));
    Some((str::from_utf8(run).ok()?.parse().ok()?, known.map_or(Kind::Other, |&(_, kind)| kind)))
}

#[cfg(test)]
#[cfg(feature = "node")]
mod tests {
    use super::*;
    use crate::{
        id::{MessageId, Seq, TopicName},
        proto::{Recipients, testing::node},
    };

    fn entry(run: u64, fields: &str) -> Entry {
        let topic = TopicName::parse("@stream/a").unwrap();
        let message = format!(r#"{{"run":{run},{fields}}}"#).into();
        Entry::new(MessageId::new(node(1), Seq::FIRST), topic, Recipients::Everyone, message)
    }

    #[test]
    fn only_a_complete_merged_text_supersedes_and_spares_a_later_run() {
        let mut runs = StreamRuns::default();
        let [earlier, parts, later] = [4, 5, 6].map(|run| entry(run, r#""parts":[0,["a"]]"#));
        let first = entry(5, r#""merged":{"first":0}"#);
        for entry in [&earlier, &parts, &later, &first] {
            runs.handle_entry(entry);
        }
        assert!(!runs.is_superseded(&parts));

        runs.handle_entry(&entry(5, r#""merged":{"end":{}}"#));

        let superseded = [earlier, parts, later, first].map(|entry| runs.is_superseded(&entry));
        assert_eq!(superseded, [true, true, false, false]);
        assert_eq!(runs.open_run(), Some((6, node(1))));
    }

    #[test]
    fn a_writer_that_was_taken_for_gone_is_back_with_its_next_message() {
        let mut runs = StreamRuns::default();
        for (fields, is_open) in [
            (r#""start":"""#, true),
            (r#""notice":"stop""#, true),
            (r#""notice":"gone""#, false),
            (r#""parts":[0,[]]"#, true),
            (r#""end":{}"#, false),
            (r#""parts":[0,[]]"#, false),
        ] {
            runs.handle_entry(&entry(5, fields));
            assert_eq!(runs.open_run().is_some(), is_open, "{fields}");
        }
    }

    #[test]
    fn only_the_stream_of_a_channel_has_one() {
        assert_eq!(channel_and_name("@stream/%/a/7/draft"), Some(("/a/7", "draft")));
        assert_eq!(channel_and_name("@stream/%2Fa/7/draft"), None);
        assert_eq!(["@stream/%/a/b", "@stream/ana/7"].map(owner), ["/a", "@stream/ana"]);
    }
}
