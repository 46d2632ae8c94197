//! Which events of a handler's second run repeat those of an earlier run.
//!
//! An event repeats an earlier one if its *kind* is the same, and so is its number among the run's events of that kind.
//! The kind consists of the topic, the recipients and the name. A message that is no named event has the empty name.
//!
//! A write to a map counts as an event whose kind consists of the topic and the key. A run reads the value from before
//! the earlier writes that it has yet to repeat, so that it takes the same path.
//!
//! Kind and number give the index in the event's [`Cause`](crate::id::Cause). So clients recognize a repeat too, if the
//! node of the second run has not heard of the first.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    id::{MessageId, PushKey, SessionId, TopicName},
    message::Message,
    proto::{Maps, PushFacts, Recipients, tools::inline_map::InlineMap, wire::maps::EntryName},
};

/// How many events of a call that is not stored are remembered. A second run sends the later ones again.
const MAX_REMEMBERED: usize = 65_536;

/// How many bytes of a message are searched for its name.
const NAME_WITHIN: usize = 256;

/// What one run of a handler has published so far.
#[derive(Debug)]
pub(crate) struct HandlerRun {
    pub(in crate::proto) call: CallRecord,
    pub(in crate::proto) numbering: Numbering,
    /// True if the data of a repeat has differed, until the node has warned of that.
    pub(crate) has_new_gap: bool,
    /// True once this run has emitted an event or has written to a map, or has repeated either.
    pub(crate) has_emitted: bool,
}

/// Where the events of a call's runs are recorded.
#[derive(Debug)]
pub(in crate::proto) enum CallRecord {
    /// With the open push, on every node.
    Push { session: SessionId, key: PushKey },
    /// Here, because no other node runs the call.
    Local(EarlierEvents),
}

impl HandlerRun {
    /// Begins a run of a push.
    pub(crate) fn of_push(session: SessionId, key: PushKey, facts: PushFacts) -> Self {
        let total = (!facts.numbers_by_kind).then_some(0);
        let numbering = Numbering { total, ..Numbering::default() };
        Self { call: CallRecord::Push { session, key }, numbering, ..Self::unstored() }
    }

    /// Begins the first run of a call that is not stored.
    pub(crate) fn unstored() -> Self {
        let call = CallRecord::Local(EarlierEvents::default());
        Self { call, numbering: Numbering::default(), has_new_gap: false, has_emitted: false }
    }

    /// Begins the call's next run on this node.
    pub(crate) fn restart(&mut self) {
        self.numbering =
            Numbering { total: self.numbering.total.and(Some(0)), ..Numbering::default() };
    }

    /// Counts a message that is never a repeat, because [`Numbering::total`] includes it.
    pub(crate) fn skip(&mut self) {
        self.numbering.next_of_all();
    }

    /// Returns whether the run can tell if a further event is a repeat.
    pub(in crate::proto) fn has_room(&self) -> bool {
        matches!(self.call, CallRecord::Push { .. }) || self.numbering.given < MAX_REMEMBERED
    }
}

/// Gives the events of one run their indices.
#[derive(Debug, Default)]
pub(in crate::proto) struct Numbering {
    counts: InlineMap<EventKind, u32>,
    /// The count of all events, for a push that began on 0.2.0 or earlier. Its stored events have that as their index.
    total: Option<u32>,
    /// How many indices this run has got.
    given: usize,
}

impl Numbering {
    /// Returns whether indices follow from kinds. Otherwise a write would shift those of the later events.
    #[cfg(feature = "live")]
    pub(in crate::proto) fn is_by_kind(&self) -> bool {
        self.total.is_none()
    }

    /// Returns the index of the run's next event. It is that of an earlier event only if this one repeats it.
    pub(in crate::proto) fn next(&mut self, kind: EventKind, earlier: &EarlierEvents) -> u32 {
        let count = self.counts.get_or_insert(kind, 0);
        let number = *count;
        *count = count.wrapping_add(1);
        self.given += 1;
        if let Some(place) = self.next_of_all() {
            if let Some(index) = earlier.indices.get(&(kind, number)) {
                return *index;
            }
            let is_uncounted = earlier.indices.is_empty();
            if earlier.get(place).is_none_or(|event| is_uncounted && event.kind == kind) {
                return place;
            }
        }
        earlier.index_of(kind, number)
    }

    /// Returns what the earlier write to an entry has replaced that this run would repeat next.
    #[cfg(feature = "live")]
    pub(in crate::proto) fn next_replaced<'a>(
        &self,
        name: &EntryName,
        earlier: &'a EarlierEvents,
    ) -> Option<&'a Replaced> {
        let kind = EventKind::of_entry(name.topic(), name.key());
        let number = self.counts.get(&kind).copied().unwrap_or(0);
        earlier.replaced.get(&earlier.index_of(kind, number))
    }

    fn next_of_all(&mut self) -> Option<u32> {
        let total = self.total.as_mut()?;
        *total += 1;
        Some(*total - 1)
    }
}

/// The events that the runs of one call have published. It lacks those from the checkpoint of an old store.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct EarlierEvents {
    by_index: InlineMap<u32, EarlierEvent>,
    /// The index for each kind and number, of a push whose indices do not follow from those.
    indices: BTreeMap<(EventKind, u32), u32>,
    /// What each write to a map has replaced, by its index. A snapshot may lack some.
    pub(in crate::proto) replaced: BTreeMap<u32, Replaced>,
}

/// An entry of a map, as it was before a handler's write.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Replaced {
    pub(crate) name: EntryName,
    pub(crate) value: Option<Bytes>,
}

impl Replaced {
    /// Returns what a write to an entry would replace now.
    pub(in crate::proto) fn of(name: &EntryName, maps: &Maps) -> Self {
        Self { name: name.clone(), value: maps.get(name).cloned() }
    }
}

impl EarlierEvents {
    /// Records an event, unless its index is known.
    pub(in crate::proto) fn insert(&mut self, index: u32, event: EarlierEvent) {
        self.by_index.get_or_insert(index, event);
    }

    /// Records a write, which takes the place of any with its index.
    pub(in crate::proto) fn add_write(
        &mut self,
        index: u32,
        write: EarlierEvent,
        replaced: Replaced,
    ) {
        if self.get(index).is_none() {
            self.replaced.insert(index, replaced);
        }
        *self.by_index.get_or_insert(index, write) = write;
    }

    /// Records that `index` is that of the next event of a kind.
    pub(in crate::proto) fn count(&mut self, index: u32, kind: EventKind) {
        let last = self.indices.range((kind, 0)..=(kind, u32::MAX)).next_back();
        let number = last.map_or(0, |((_, last), _)| last + 1);
        self.indices.insert((kind, number), index);
    }

    pub(in crate::proto) fn get(&self, index: u32) -> Option<&EarlierEvent> {
        self.by_index.get(&index)
    }

    /// Returns how many events were [counted](Self::count).
    pub(in crate::proto) fn counted(&self) -> usize {
        self.indices.len()
    }

    /// Returns the index of the event with this number among those of its kind.
    fn index_of(&self, kind: EventKind, number: u32) -> u32 {
        // Two of some ten thousand kinds are likely to share an index.
        let is_own = |index: &u32| self.get(*index).is_none_or(|event| event.kind == kind);
        (0..).map(|attempt| kind.index(number, attempt)).find(is_own).expect("few indices are used")
    }
}

/// What is remembered of an event, also after its topic has dropped it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::proto) struct EarlierEvent {
    pub(in crate::proto) id: MessageId,
    pub(in crate::proto) kind: EventKind,
    pub(in crate::proto) checksum: u64,
}

impl EarlierEvent {
    /// Describes the operation `id`, which sets an entry to `value` or removes it.
    pub(in crate::proto) fn of_write(
        id: MessageId,
        name: &EntryName,
        value: Option<&[u8]>,
    ) -> Self {
        let checksum = value.map_or(0, |value| EventKind::NONE.with(value).0);
        Self { id, kind: EventKind::of_entry(name.topic(), name.key()), checksum }
    }
}

/// A hash of an event's topic, recipients and name. All versions must derive the same one.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(in crate::proto) struct EventKind(pub(in crate::proto) u64);

impl EventKind {
    /// The hash of no bytes.
    const NONE: Self = Self(0xcbf2_9ce4_8422_2325);

    pub(in crate::proto) fn of(topic: &TopicName, to: &Recipients, message: &Message) -> Self {
        let (form, sessions): (u8, &[SessionId]) = match to {
            Recipients::Everyone => (0, &[]),
            Recipients::Except(sessions) => (1, sessions),
            Recipients::Only(sessions) => (2, sessions),
        };
        let mut kind = Self::NONE.with(topic.as_bytes()).with(&[form]);
        for session in sessions {
            kind = kind.with(&session.to_bits().to_be_bytes());
        }
        kind.with(name_of(message.as_bytes()).unwrap_or_default())
    }

    fn of_entry(topic: &TopicName, key: &str) -> Self {
        const WRITE: u8 = 3; // It follows the forms of recipients.
        Self::NONE.with(topic.as_bytes()).with(&[WRITE]).with(key.as_bytes())
    }

    /// Continues the hash, which is FNV-1a.
    fn with(self, bytes: &[u8]) -> Self {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        Self(bytes.iter().fold(self.0, step))
    }

    /// Returns the index of an event of this kind. It has 31 bits, because the highest indices are those of answers.
    fn index(self, number: u32, attempt: u64) -> u32 {
        let first = self.with(&attempt.to_le_bytes()).0 >> 32;
        (first as u32).wrapping_add(number) & (u32::MAX >> 1)
    }
}

/// Returns the name in a message that begins as `["name"` or `{"version":7,"change":["name"` does.
fn name_of(message: &[u8]) -> Option<&[u8]> {
    let mut rest = &message[..message.len().min(NAME_WITHIN)];
    if let Some(version) = rest.strip_prefix(b"{\"version\":") {
        let digits = version.iter().take_while(|byte| byte.is_ascii_digit()).count();
        rest = version[digits..].strip_prefix(b",\"change\":")?;
    }
    let name = rest.strip_prefix(b"[\"")?;
    let mut end = 0;
    loop {
        match name.get(end)? {
            b'"' => return Some(&name[..end]),
            b'\\' => end += 2,
            _ => end += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{NodeId, Seq},
        proto::derived,
    };

    fn kind(topic: &str, text: &'static str) -> EventKind {
        EventKind::of(&TopicName::parse(topic).unwrap(), &Recipients::Everyone, &text.into())
    }

    /// Runs a handler that emits these kinds, and returns their indices.
    fn run(total: Option<u32>, kinds: &[EventKind], earlier: &mut EarlierEvents) -> Vec<u32> {
        let mut numbering = Numbering { total, ..Numbering::default() };
        let id = MessageId::new(NodeId::from_bits(1), Seq::FIRST);
        let emit = |&kind: &EventKind| {
            let index = numbering.next(kind, earlier);
            if earlier.get(index).is_none() {
                earlier.insert(index, EarlierEvent { id, kind, checksum: 0 });
                earlier.count(index, kind);
            }
            index
        };
        kinds.iter().map(emit).collect()
    }

    #[test]
    fn only_an_event_and_a_change_have_a_name() {
        assert_eq!(name_of(br#"["a\"b",1]"#), Some(&br#"a\"b"#[..]));
        assert_eq!(name_of(br#"{"version":17,"change":["a",1]}"#), Some(&b"a"[..]));
        for other in ["", "hello", "[1]", r#"["open\"#, r#"{"version":17}"#] {
            assert_eq!(name_of(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn an_event_has_the_released_index() {
        let index = kind("/chat", r#"["said","hello"]"#).index(1, 0);
        assert_eq!(index.to_string(), derived::text("event index"));
        let checksum = Message::text("hello, world").checksum();
        assert_eq!(format!("{checksum:016x}"), derived::text("checksum"));
    }

    #[test]
    fn two_kinds_with_one_index_stay_apart_in_any_order() {
        let mut seen = BTreeMap::new();
        let mut kinds = (0..).map(|user| kind(&format!("@user/{user}"), "hello"));
        let [one, other] =
            kinds.find_map(|kind| Some([seen.insert(kind.index(0, 0), kind)?, kind])).unwrap();
        let earlier = &mut EarlierEvents::default();
        let first = run(None, &[one, other], earlier);
        assert_ne!(first[0], first[1]);
        assert_eq!(run(None, &[other, one], earlier), [first[1], first[0]]);
    }

    #[test]
    fn a_push_from_an_old_store_counts_all_events_and_repeats_only_their_kinds() {
        let [a, b, c] = ["/a", "/b", "/c"].map(|topic| kind(topic, "hello"));
        let earlier = &mut EarlierEvents::default();
        assert_eq!(run(Some(0), &[a, b, a], earlier), [0, 1, 2]);
        assert_eq!(run(Some(0), &[b, c, a, a, a], earlier), [1, c.index(0, 0), 0, 2, 4]);
    }
}
