//! Reading a stream.
//!
//! A *piece* is a decoded part, or the end.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use serde_json::Value;

use super::{
    TextStream,
    entry::{Backlog, StreamRun},
    merging::parts_of,
};
use crate::{
    api::{
        members::Members,
        subscription::{Subscription, SubscriptionEvent},
        topic::Topic,
    },
    base::clock,
    id::NodeId,
    message::stream::{EntryKind, StreamEnd, StreamEntry, WriterNotice},
    proto::{Act, Core, StartAt},
};

/// How long a node waits for a stream of which it has not heard.
const NEWS_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a node waits to catch up with its peers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the writer's node must be gone until its stream has failed. Its last parts may come by another node.
const GONE_FOR: Duration = Duration::from_millis(1_500);

/// What a [`StreamReader`] returns.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(clippy::exhaustive_enums, reason = "a stream has parts, and then an end")]
pub enum StreamEvent {
    /// The next part.
    Part(String),
    /// The last event.
    End(StreamEnd),
}

/// What a response gets of a stream.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Piece {
    Event(StreamEvent),
    Json(Value),
}

/// Reads one run of a [`TextStream`].
#[derive(Debug)]
pub struct StreamReader {
    topic: Topic,
    decoder: RunDecoder,
    /// What comes before `entries`.
    backlog: Option<Backlog>,
    entries: Subscription,
    writer: WriterNode,
}

/// Turns the entries of a stream into the events of one run.
#[derive(Debug, Default)]
struct RunDecoder {
    run: u64,
    /// How many parts the reader has, including those in `decoded_pieces`.
    parts: usize,
    decoded_pieces: VecDeque<Piece>,
    has_ended: bool,
    /// True if parts are missing before the last entry.
    has_hole: bool,
    /// See [`StreamEntry::ends_itself`].
    ends_itself: bool,
    /// True if some reader has published [`WriterNotice::Gone`].
    has_gone_notice: bool,
}

/// Watches the node of a stream's writer.
#[derive(Debug)]
struct WriterNode {
    id: Option<NodeId>,
    members: Members,
    gone_since: Option<Instant>,
}

impl TextStream {
    /// Returns a reader of the latest run, from its beginning. Returns `None` if the stream was never started, or
    /// has expired. That takes a moment, because the start may be on its way to this node. Waits while this node is
    /// not ready.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn read(&self) -> Option<StreamReader> {
        let run =
            self.find(|_| true).await.filter(|run| run.writer.is_some() || !run.has_ended())?;
        Some(self.reader(run, None))
    }

    /// Returns a reader that has the first `parts` of a run. It ends at once if only later runs are kept.
    pub(super) async fn continue_at(&self, run: u64, parts: usize) -> Option<StreamReader> {
        let latest = self.find(|latest| latest.number >= run).await?;
        let earlier = if latest.number > run { StreamRun::up_to(run, &self.topic) } else { None };
        let kept = earlier.filter(|earlier| earlier.number == run).unwrap_or(latest);
        Some(self.reader(kept, Some((run, parts))))
    }

    /// Waits for the end of a run. Returns `None` if this node shuts down.
    pub(super) async fn end_of(&self, run: StreamRun) -> Option<StreamEvent> {
        let behind_all_parts = (run.number, usize::MAX);
        self.reader(run, Some(behind_all_parts)).next().await
    }

    /// Returns whether the node that writes this run of the text stream is a member of the cluster, or becomes one
    /// within `GONE_FOR`. Returns true if the writer is unknown.
    pub(super) async fn has_writer(&self, run: &StreamRun) -> bool {
        let Some(writer) = run.writer else { return true }; // Its start is no longer kept.
        self.has_member(writer).await
    }

    /// Publishes a notice if the stream is being written by a node that is gone. Clients cannot see that themselves.
    pub(crate) async fn report_gone_writer(&self) {
        let open_run = || {
            self.topic.hub.read(|core| {
                core.replica().topics().by_name(self.topic.name())?.log.stream.as_ref()?.open_run()
            })
        };
        if let Some((run, writer)) = open_run()
            && !self.has_member(writer).await
            && open_run() == Some((run, writer))
        {
            let notice = StreamEntry::new(run, EntryKind::Notice(WriterNotice::Gone));
            let _ = notice.publish(&self.topic); // The next check tries again.
        }
    }

    /// Returns whether a node is a member of the cluster, or becomes one within `GONE_FOR`.
    async fn has_member(&self, writer: NodeId) -> bool {
        let mut members = self.members.renewed();
        let appears = async {
            while members.current().get(writer).is_none() {
                members.changed().await?;
            }
            Some(())
        };
        tokio::time::timeout(GONE_FOR, appears).await == Ok(Some(()))
    }

    /// Returns false if this node cannot tell the state of the stream, and is not about to.
    pub(super) async fn is_ready(&self) -> bool {
        self.topic.hub.read_current(|_| ()).await.is_ok()
    }

    /// Returns the latest run (one writing, from start to end) of the text stream, if `is_expected` accepts it.
    /// Otherwise waits briefly for such a run to arrive from the peers, and returns `None` if none does.
    pub(super) async fn find(&self, is_expected: impl Fn(&StreamRun) -> bool) -> Option<StreamRun> {
        let hub = &self.topic.hub;
        // A node that is not ready may know no run, or an earlier one.
        let is_ready = hub.until(|| hub.read(|core| core.may(Act::Read, clock::now())));
        hub.tasks().until_cancelled(is_ready).await;
        if let Some(run) = StreamRun::latest(&self.topic).filter(&is_expected) {
            return Some(run);
        }
        let _ =
            tokio::time::timeout(CATCH_UP_TIMEOUT, hub.until_reported(Core::is_caught_up)).await;
        let mut new_entries = self.topic.subscribe(StartAt::Now);
        let now = clock::now();
        // After a pause of this process, the peers' operations may take longer to arrive.
        let until = hub.read(|core| core.view().stale_until(now)).unwrap_or(now) + NEWS_TIMEOUT;
        loop {
            if let Some(run) = StreamRun::latest(&self.topic).filter(&is_expected) {
                return Some(run);
            }
            tokio::time::timeout_at(until.into(), new_entries.next()).await.ok()??;
        }
    }

    /// Creates a reader of `latest`, the latest run (one writing, from start to end) of the text stream. To resume,
    /// `from` gives a run's number and how many of its parts to skip. If `latest` has replaced that run, the reader
    /// ends at once as stopped.
    fn reader(&self, latest: StreamRun, from: Option<(u64, usize)>) -> StreamReader {
        let (run, parts) = from.unwrap_or((latest.number, 0));
        let mut decoder =
            RunDecoder { run, parts, ends_itself: latest.ends_itself, ..RunDecoder::default() };
        if latest.number > run {
            decoder.end(StreamEnd::Stopped);
        }
        let writer =
            WriterNode { id: latest.writer, members: self.members.renewed(), gone_since: None };
        let entries = self.topic.subscribe(StartAt::Position(latest.end.clone()));
        let backlog = Some(latest.into_entries(self.topic.clone()));
        StreamReader { topic: self.topic.clone(), decoder, backlog, entries, writer }
    }
}

impl StreamReader {
    /// Returns the id of the run, as its [writer](super::StreamWriter::id) does.
    pub fn id(&self) -> String {
        self.decoder.run.to_string()
    }

    /// Returns the next event. Returns `None` after the [end](StreamEvent::End), and without one if this node
    /// shuts down.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub async fn next(&mut self) -> Option<StreamEvent> {
        loop {
            if let Piece::Event(event) = self.next_piece().await? {
                return Some(event);
            }
        }
    }

    /// Waits for the next piece of the text stream: a text, a JSON part or the end. Returns `None` after the end, or
    /// once this node has ended. If the writer's node is gone, ends the stream as failed, and publishes a notice of
    /// that.
    pub(super) async fn next_piece(&mut self) -> Option<Piece> {
        while !self.try_decode_piece() && !self.decoder.has_ended {
            tokio::select! {
                biased;
                event = self.entries.next() => {
                    // After a gap, the numbers of the parts show whether one is missing.
                    if let SubscriptionEvent::Message(message) = event?
                        && let Some(entry) = StreamEntry::of(&message)
                    {
                        self.decoder.handle(entry);
                    }
                }
                () = self.writer.until_gone() => {
                    self.decoder.end(StreamEnd::writer_gone());
                    if !self.decoder.has_gone_notice {
                        let notice = StreamEntry::new(self.decoder.run, EntryKind::Notice(WriterNotice::Gone));
                        let _ = notice.publish(&self.topic); // This node may be shutting down.
                    }
                }
            }
        }
        self.decoder.decoded_pieces.pop_front()
    }

    /// Takes the next piece of the text stream if it is a text and available without waiting. Otherwise leaves it
    /// queued.
    pub(super) fn take_text(&mut self) -> Option<String> {
        self.try_decode_piece();
        match self.decoder.decoded_pieces.pop_front()? {
            Piece::Event(StreamEvent::Part(text)) => Some(text),
            other => {
                self.decoder.decoded_pieces.push_front(other);
                None
            }
        }
    }

    /// Decodes entries from the history until a piece of the text stream is available, and returns whether one is. If
    /// the start of the stream is no longer kept, the stream fails at the end of the history.
    pub(super) fn try_decode_piece(&mut self) -> bool {
        while self.decoder.decoded_pieces.is_empty() && !self.decoder.has_ended {
            if self.decoder.has_hole {
                self.turn_to_merged_text();
                continue;
            }
            let Some(backlog) = &mut self.backlog else { break };
            match backlog.next() {
                Some(entry) => self.decoder.handle(entry),
                None if self.writer.id.is_none() || backlog.has_end => self.decoder.has_hole = true,
                None => self.backlog = None,
            }
        }
        !self.decoder.decoded_pieces.is_empty()
    }

    /// Goes on in the run's merged text, because parts have been dropped. Fails the stream if that does not help.
    fn turn_to_merged_text(&mut self) {
        let number = self.decoder.run;
        let has_tried = self.backlog.as_ref().is_some_and(|backlog| backlog.is_merged);
        let run = StreamRun::up_to(number, &self.topic);
        match run.filter(|run| run.number == number && run.is_merged && !has_tried) {
            Some(run) => self.backlog = Some(run.into_entries(self.topic.clone())),
            None => self.decoder.end(StreamEnd::not_kept()),
        }
        self.decoder.has_hole = false;
    }
}

impl RunDecoder {
    /// Turns an entry into ready pieces, or ends the run. Skips other runs' parts and repeated parts.
    fn handle(&mut self, StreamEntry { run, step, json, count, .. }: StreamEntry) {
        match step {
            _ if self.has_ended || run < self.run => {}
            _ if run > self.run && self.ends_itself => {}
            _ if run > self.run => self.end(StreamEnd::Stopped),
            EntryKind::Start(_) | EntryKind::Notice(WriterNotice::Stop) => {}
            EntryKind::Notice(WriterNotice::Gone) => self.has_gone_notice = true,
            EntryKind::Parts(first, parts) => self.handle_parts(first, parts, json),
            EntryKind::End(_) if count > Some(self.parts) => self.has_hole = true,
            EntryKind::End(end) => self.end(end),
            EntryKind::Merged(merged) => {
                self.handle_parts(merged.first, parts_of(&merged, &json), json);
                if let Some(end) = merged.end.filter(|_| !self.has_hole) {
                    self.end(end);
                }
            }
        }
    }

    fn handle_parts(&mut self, first: usize, parts: Vec<String>, json: Vec<(usize, Value)>) {
        let Some(known) = self.parts.checked_sub(first) else {
            self.has_hole = true;
            return;
        };
        let mut json = BTreeMap::from_iter(json);
        for (at, part) in parts.into_iter().enumerate().skip(known) {
            let text = Piece::Event(StreamEvent::Part(part));
            self.decoded_pieces.push_back(json.remove(&at).map_or(text, Piece::Json));
            self.parts += 1;
        }
    }

    fn end(&mut self, end: StreamEnd) {
        if !std::mem::replace(&mut self.has_ended, true) {
            self.decoded_pieces.push_back(Piece::Event(StreamEvent::End(end)));
        }
    }
}

impl WriterNode {
    /// Waits until the writer's node has been absent from the cluster for [`GONE_FOR`]. Each reader decides that by
    /// itself, so a node that is cut off cannot end the text stream for others.
    async fn until_gone(&mut self) {
        loop {
            let is_there = self.id.is_some_and(|id| self.members.current().get(id).is_some());
            self.gone_since = (!is_there).then(|| self.gone_since.unwrap_or_else(clock::now));
            let changed = async {
                if self.members.changed().await.is_none() {
                    std::future::pending().await // This node ends, and so does the subscription.
                }
            };
            match self.gone_since {
                None => changed.await,
                Some(since) => {
                    if tokio::time::timeout_at((since + GONE_FOR).into(), changed).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(had: usize, entries: Vec<(u64, EntryKind)>) -> Vec<StreamEvent> {
        let mut decoder = RunDecoder { run: 5, parts: had, ..RunDecoder::default() };
        for (run, step) in entries {
            decoder.handle(StreamEntry::new(run, step));
        }
        let event = |piece| if let Piece::Event(event) = piece { Some(event) } else { None };
        decoder.decoded_pieces.into_iter().filter_map(event).collect()
    }

    fn parts(first: usize, letters: &str) -> EntryKind {
        EntryKind::Parts(first, letters.chars().map(String::from).collect())
    }

    #[test]
    fn a_reader_gets_each_part_of_its_run_once_and_nothing_after_the_end() {
        let end = || EntryKind::End(StreamEnd::Stopped);
        let entries = vec![
            (5, parts(0, "ab")),
            (4, end()),
            (5, parts(1, "bc")),
            (5, end()),
            (5, parts(3, "d")),
        ];
        let part = |text: &str| StreamEvent::Part(text.to_owned());
        assert_eq!(
            events(1, entries),
            [part("b"), part("c"), StreamEvent::End(StreamEnd::Stopped)]
        );
    }

    #[test]
    fn nothing_follows_a_missing_part_and_a_later_run_ends_the_reader() {
        assert_eq!(events(0, vec![(5, parts(1, "b"))]), []);
        assert_eq!(events(0, vec![(6, parts(0, "a"))]), [StreamEvent::End(StreamEnd::Stopped)]);
    }
}
