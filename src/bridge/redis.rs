//! Bridges to streams of Redis or Valkey.
//!
//! Redis keeps the cursor of a bridge, at a key of its own. A bridge that writes changes this key
//! together with the stream, so each message is added once, whatever fails, and even if two nodes write.

mod sent_keys;

use std::{
    collections::{HashMap, VecDeque},
    convert::Infallible,
    time::Duration,
};

use ::redis::{
    RedisError, RedisResult, Value, aio::MultiplexedConnection as Connection, cmd,
    from_redis_value, pipe,
};
use serde::{Deserialize, Serialize};
use serde_json::Map;
use tracing::warn;

use self::sent_keys::SentKeys;
use super::{
    BridgeTask, Failure,
    config::Direction,
    inbound::{Incoming, Origin, message_from},
    outbox::{BrokerBatch, Outgoing},
    read_size::{MAX_READ_BYTES, next_count},
};
use crate::{
    base::clock,
    cluster::backplane::redis::{CLOSED, REPLICA, Redis, Role, role},
    message::Message,
    proto::{Position, Selection},
};

/// The reason that the bridge reports when stream entries are lost.
const TRIMMED: &str = "Redis trimmed the stream before the bridge had read them. Keep more entries";

const RECREATED: &str = "the stream was recreated, or restored from an older copy. The bridge goes on with the next entry";

const FORGOTTEN: &str = "Redis has lost the bridge's key, and probably its entries, as in a failover or a restart without persistence";

/// The fields of an entry. Names and values can be any bytes.
type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// Entries with their ids.
type Entries = Vec<(String, Fields)>;

/// The streams that a command has read, each with its entries.
type Streams = Option<Vec<(String, Entries)>>;

/// Carries messages to or from a stream, for as long as the connection lasts.
pub(super) async fn run(task: &BridgeTask, redis: &Redis) -> Result<Infallible, Failure> {
    let (mut client, driver) = redis.client().await?;
    client.set_response_timeout(task.timeout());
    let forwarding = async {
        // A server that becomes a replica later refuses the next write.
        if matches!(role(&mut client).await?, Role::Replica | Role::ClusterReplica) {
            return Err(REPLICA.into());
        }
        match &task.config.direction {
            Direction::Outbound(topics) => append_all(task, topics, &mut client).await,
            _ => import_stream(task, &mut client).await,
        }
    };
    tokio::select! {
        () = driver => Err(CLOSED.into()),
        ended = forwarding => ended,
    }
}

/// The key at which Redis keeps the cursor of a bridge.
fn key(task: &BridgeTask) -> String {
    format!("exosphere:{}:{}", task.cluster, task.name())
}

/// Returns the Redis key that holds an outbound bridge's position. A transaction in Redis Cluster needs all keys in one
/// hash slot, so if `EXISTS` on both keys fails with `CROSSSLOT`, returns a key in the slot of the stream.
async fn position_key(task: &BridgeTask, redis: &mut Connection) -> Result<String, Failure> {
    let (stream, key) = (task.stream(), key(task));
    match cmd("EXISTS").arg(stream).arg(&key).exec_async(redis).await {
        Err(error) if error.code() == Some("CROSSSLOT") => Ok(in_slot_of(stream, &key)),
        Err(error) if error.is_io_error() => Err(error.into()),
        _ => Ok(key),
    }
}

/// Returns a name for `key` that is in the same slot as `stream`.
fn in_slot_of(stream: &str, key: &str) -> String {
    if stream.contains('{') { format!("{stream}:{key}") } else { format!("{{{stream}}}:{key}") }
}

/// Reports that Redis has something other than a cursor at the key of a bridge.
fn handle_unreadable(task: &BridgeTask, key: &str, error: &serde_json::Error) {
    let why = format!("the key {key} has no valid place ({error}), so the bridge begins anew");
    task.handle_uncounted_gap(&why);
}

/// Returns whether Redis has not answered in time.
pub(super) fn is_timeout(error: &Failure) -> bool {
    error.downcast_ref::<RedisError>().is_some_and(RedisError::is_timeout)
}

/// How far a bridge has read a stream.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
struct Cursor {
    /// The id of the last entry that was stored.
    id: String,
    /// How many entries had been added to the stream, up to and including `id`. `None` before Redis 7, which
    /// does not count them.
    count: Option<u64>,
    /// How often the stream was made anew. Writers that choose ids may then use the same ones again.
    #[serde(default)]
    generation: u64,
}

impl Cursor {
    /// Returns the cursor at which the bridge resumes: the one in Redis, or this node's if that is newer. A new bridge
    /// starts at the stream's end or oldest entry. Reports a gap if the cursor is unreadable or the stream is gone.
    async fn load(task: &BridgeTask, redis: &mut Connection) -> Result<Self, Failure> {
        let info = StreamInfo::load(task.stream(), redis).await?;
        let first = match &info {
            None => Self::start(),
            Some(info) if task.config.bridge.starts_at_oldest => {
                Self { count: info.removed(), ..Self::start() }
            }
            Some(info) => Self { id: info.last_id.clone(), count: info.added, generation: 0 },
        };
        // Store the cursor at once, so that a node that takes over starts at the same entry.
        let mut commands = pipe();
        commands.cmd("SETNX").arg(key(task)).arg(serde_json::to_string(&first)?);
        commands.cmd("GET").arg(key(task));
        let (is_new, stored): (bool, Vec<u8>) = commands.query_async(redis).await?;
        let stored = serde_json::from_slice::<Self>(&stored);
        let mut cursor = match &stored {
            Ok(stored) => stored.clone(),
            Err(error) => {
                handle_unreadable(task, &key(task), error);
                task.publish_gap(&first.id);
                first
            }
        };
        // Redis may have lost the cursor, or missed its last update.
        if let Some(remembered_cursor) = task.remembered::<Self>()
            && (is_new
                || (remembered_cursor.generation, remembered_cursor.order())
                    > (cursor.generation, cursor.order()))
        {
            cursor = remembered_cursor;
        }
        // Reload the stream info: another node may have moved the cursor past a newer entry meanwhile.
        let info = StreamInfo::load(task.stream(), redis).await?;
        if info.is_none() && cursor.order() > (0, 0) {
            task.handle_uncounted_gap("the stream has expired or was deleted while the bridge was away, perhaps with unread entries");
            task.publish_gap(&cursor.name(&cursor.id));
        }
        cursor.fit_to_stream(task, info);
        if stored.ok().as_ref() != Some(&cursor) {
            cursor.save(task, redis).await?;
        }
        task.remember(&cursor);
        Ok(cursor)
    }

    /// Returns the cursor before the first entry of a stream.
    fn start() -> Self {
        Self { id: "0-0".into(), count: Some(0), generation: 0 }
    }

    /// Returns a name for an entry that no entry of another generation has.
    fn name(&self, id: &str) -> String {
        if self.generation == 0 { id.to_owned() } else { format!("{id}/{}", self.generation) }
    }

    /// Returns the two numbers of the id, by which entries are ordered.
    fn order(&self) -> (u64, u64) {
        order(&self.id)
    }

    /// Rewinds the cursor if it is past the end of the stream, where it would never read another entry. That
    /// means that the stream was deleted or made anew. Advances it to the end if all unread entries were trimmed.
    fn fit_to_stream(&mut self, task: &BridgeTask, info: Option<StreamInfo>) {
        match info {
            None if self.order() > (0, 0) => {
                warn!(bridge = task.name(), "the stream was deleted; waiting for a new one");
                *self = Self { generation: self.generation + 1, ..Self::start() };
            }
            Some(info) if order(&info.last_id) < self.order() => {
                (self.id, self.count) = (info.last_id, info.added);
                self.generation += 1;
                task.handle_uncounted_gap(RECREATED);
                task.publish_gap(&self.name(&self.id));
            }
            Some(info) if self.is_past_stream_end(&info) => {
                self.count = info
                    .first_id
                    .as_deref()
                    .filter(|first| order(first) > self.order())
                    .and(Some(0));
                task.handle_uncounted_gap(RECREATED);
                task.publish_gap(&self.name(&self.id));
            }
            // Report the gap now: the next entry, which would reveal it, may not come for a long time.
            Some(StreamInfo { length: 0, added, last_id, .. })
                if order(&last_id) > self.order() =>
            {
                let lost =
                    added.zip(self.count).map_or(0, |(added, read)| added.saturating_sub(read));
                (self.id, self.count) = (last_id, added);
                if lost > 0 {
                    task.handle_gap(lost, TRIMMED);
                    task.publish_gap(&self.id);
                }
            }
            _ => {}
        }
    }

    /// Returns whether the cursor counts more entries than the stream has ever had, so the stream was replaced.
    fn is_past_stream_end(&self, info: &StreamInfo) -> bool {
        let unread = u64::from(order(&info.last_id) > self.order());
        info.added.zip(self.count).is_some_and(|(added, read)| added < read + unread)
    }

    async fn save(&self, task: &BridgeTask, redis: &mut Connection) -> Result<(), Failure> {
        task.remember(self);
        cmd("SET").arg(key(task)).arg(serde_json::to_string(self)?).exec_async(redis).await?;
        Ok(())
    }

    /// Returns how many unread entries Redis removed before the entry `id`, which is the next to read.
    fn lost_before(&self, id: &str, info: &StreamInfo) -> u64 {
        let removed = info.removed_before(id).zip(self.count);
        removed.map_or(0, |(removed, count)| removed.saturating_sub(count))
    }

    /// Advances past the entries with these ids. Returns how many entries were lost before them.
    fn advance(&mut self, ids: &[String], info: &StreamInfo) -> u64 {
        let (Some(first), Some(last)) = (ids.first(), ids.last()) else { return 0 };
        let removed = info.removed_before(first);
        let lost = self.lost_before(first, info);
        self.count = removed.or(self.count).map(|count| count + ids.len() as u64);
        self.id.clone_from(last);
        lost
    }
}

/// Returns the two numbers of an entry's id.
fn order(id: &str) -> (u64, u64) {
    let (time, number) = id.split_once('-').unwrap_or((id, "0"));
    (time.parse().unwrap_or_default(), number.parse().unwrap_or_default())
}

/// The answer of Redis to `XINFO STREAM`.
#[derive(Clone, Debug, Default)]
struct StreamInfo {
    /// How many entries were ever added to the stream.
    added: Option<u64>,
    length: u64,
    first_id: Option<String>,
    last_id: String,
}

impl StreamInfo {
    /// Fetches a stream's info. Returns `None` if the stream does not exist yet.
    async fn load(stream: &str, redis: &mut Connection) -> Result<Option<Self>, Failure> {
        let mut ask = cmd("XINFO");
        let values = ask.arg("STREAM").arg(stream).query_async::<HashMap<String, Value>>(redis);
        match values.await {
            Ok(values) => Ok(Some(Self::new(values)?)),
            Err(error) if error.detail().is_some_and(|detail| detail.contains("no such key")) => {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Parses the fields of a reply to `XINFO STREAM`.
    fn new(mut values: HashMap<String, Value>) -> RedisResult<Self> {
        let mut take = |name| values.remove(name).unwrap_or_default();
        let first_id = match take("first-entry") {
            Value::Array(mut entry) if !entry.is_empty() => {
                Some(from_redis_value(entry.remove(0))?)
            }
            _ => None,
        };
        Ok(Self {
            added: from_redis_value(take("entries-added"))?,
            length: from_redis_value(take("length"))?,
            first_id,
            last_id: from_redis_value(take("last-generated-id"))?,
        })
    }

    /// Returns how many entries Redis has removed from the stream.
    fn removed(&self) -> Option<u64> {
        self.added.map(|added| added.saturating_sub(self.length))
    }

    /// Returns how many entries Redis has removed, if `id` is the stream's first entry. In that case all removed
    /// entries preceded `id`.
    fn removed_before(&self, id: &str) -> Option<u64> {
        self.removed().filter(|_| self.first_id.as_deref() == Some(id))
    }
}

/// Publishes a stream's entries to topics, and saves the cursor after each batch. Waits with a blocking read of one
/// entry. After every `CHECK_AFTER` empty reads, checks whether the stream was deleted, replaced or trimmed.
async fn import_stream(task: &BridgeTask, redis: &mut Connection) -> Result<Infallible, Failure> {
    let stream = task.stream();
    let mut cursor = Cursor::load(task, redis).await?;
    task.handle_connected();
    let mut count = 1;
    let mut empty_reads = 0;
    loop {
        let mut wait = cmd("XREAD");
        wait.arg("BLOCK").arg(WAIT.as_millis() as u64).arg("COUNT").arg(1);
        let new_entries: Streams =
            wait.arg("STREAMS").arg(stream).arg(&cursor.id).query_async(redis).await?;
        let new_entries = entries_of(new_entries);
        if new_entries.is_empty() {
            empty_reads += 1;
            if empty_reads % CHECK_AFTER == 0 {
                let before = cursor.clone();
                cursor.fit_to_stream(task, StreamInfo::load(stream, redis).await?);
                if cursor != before {
                    cursor.save(task, redis).await?;
                }
            }
            continue;
        }
        count = count.min(MAX_READ_BYTES / bytes_of(&new_entries).max(1) + 1);
        let since = clock::now();
        let (info, entries) = read(task, &mut cursor, count, redis).await?;
        count = next_count(count, bytes_of(&entries), clock::now() - since);
        let ids: Vec<_> = entries.iter().map(|(id, _)| id.clone()).collect();
        let messages = entries
            .into_iter()
            .map(|(id, fields)| incoming(cursor.name(&id), fields, &task.config.bridge.field));
        let mut messages: VecDeque<_> = messages.collect();
        if let Some(first) = messages.front_mut() {
            first.lost = cursor.lost_before(&ids[0], &info);
        }
        let stored = task.store(&mut messages).await;
        let done = &ids[..ids.len() - messages.len()];
        let lost = cursor.advance(done, &info);
        if lost > 0 {
            task.handle_gap(lost, TRIMMED);
        }
        if !done.is_empty() {
            cursor.save(task, redis).await?;
        }
        stored?;
    }
}

/// Reads the next entries. Also returns the stream's info if entries may be missing before them, else an empty one.
async fn read(
    task: &BridgeTask,
    cursor: &mut Cursor,
    count: usize,
    redis: &mut Connection,
) -> Result<(StreamInfo, Entries), Failure> {
    let stream = task.stream();
    let mut next = cmd("XREAD");
    next.arg("COUNT").arg(count).arg("STREAMS").arg(stream).arg(&cursor.id);
    // Redis trims the oldest entries first, so nothing is missing if the last one that was read is still there. The
    // info would cost more: it has the oldest entry in full. A user may lack the right to `XRANGE`.
    let mut commands = pipe();
    commands.add_command(next.clone()).cmd("XRANGE").arg(stream).arg(&cursor.id).arg(&cursor.id);
    match commands.query_async::<(Streams, Entries)>(redis).await {
        Ok((read, last)) if !last.is_empty() => {
            return Ok((StreamInfo::default(), entries_of(read)));
        }
        Err(error) if error.is_io_error() => return Err(error.into()),
        _ => {}
    }
    let mut commands = pipe();
    commands.atomic().cmd("XINFO").arg("STREAM").arg(stream).add_command(next);
    let (info, read): (HashMap<String, Value>, Streams) = commands.query_async(redis).await?;
    let info = StreamInfo::new(info)?;
    if cursor.is_past_stream_end(&info) {
        cursor.fit_to_stream(task, Some(info.clone()));
    }
    Ok((info, entries_of(read)))
}

fn entries_of(streams: Streams) -> Entries {
    streams.into_iter().flatten().flat_map(|(_, entries)| entries).collect()
}

/// Returns how many bytes the fields of entries have.
fn bytes_of(entries: &Entries) -> usize {
    let fields = entries.iter().flat_map(|(_, fields)| fields);
    fields.map(|(name, value)| name.len() + value.len()).sum()
}

/// Converts a Redis stream entry into a message. The payload is the value of `field`. Without that field, it is a JSON
/// object of all fields except `OWN_FIELDS`, in which a sending bridge describes the message.
fn incoming(id: String, fields: Fields, field: &str) -> Incoming {
    let mut values = HashMap::new();
    let mut others = Vec::new();
    for (name, value) in fields {
        let name = String::from_utf8_lossy(&name).into_owned();
        match OWN_FIELDS.iter().find(|own| **own == name) {
            Some(own) => drop(values.insert(*own, String::from_utf8_lossy(&value).into_owned())),
            None => others.push((name, value)),
        }
    }
    let message = match others.iter().position(|(name, _)| name == field) {
        Some(at) => message_from(others.swap_remove(at).1.into(), values.contains_key(BINARY)),
        None => {
            let text = |value: Vec<u8>| String::from_utf8_lossy(&value).into_owned().into();
            let object = others.into_iter().map(|(name, value)| (name, text(value)));
            Message::text(serde_json::Value::Object(object.collect::<Map<_, _>>()).to_string())
        }
    };
    let origin = values.remove(CLUSTER).zip(values.remove(ID));
    let origin = origin.map(|(cluster, id)| Origin { cluster, id });
    Incoming { id, lost: 0, message, topic: values.remove(TOPIC), origin }
}

/// The position up to which an outbound bridge has sent its topics to a Redis stream.
#[derive(Debug, Deserialize, Serialize)]
struct SentPosition {
    /// The number of batches sent. It grows even if a batch does not advance the position.
    batches: u64,
    position: Position,
}

/// Appends the topics' messages to the stream in batches. Restarts at the stored position if another node writes.
///
/// Redis holds that position at `key`, and `stored` is the value last read there. `WATCH` makes Redis abort the next
/// append if another node changes the key first.
async fn append_all(
    task: &BridgeTask,
    topics: &Selection,
    redis: &mut Connection,
) -> Result<Infallible, Failure> {
    let kind: String = cmd("TYPE").arg(task.stream()).query_async(redis).await?;
    if !["none", "stream"].contains(&&*kind) {
        return Err(format!("the key {} has a {kind}, not a stream", task.stream()).into());
    }
    let key = position_key(task, redis).await?;
    let sent_keys = SentKeys::find(task, redis).await?;
    let mut commands = pipe();
    commands.cmd("WATCH").arg(&key).ignore().cmd("GET").arg(&key);
    let (mut stored,): (Option<Vec<u8>>,) = commands.query_async(redis).await?;
    task.handle_connected();
    loop {
        if stored.is_none() && task.has_forwarded() {
            task.handle_uncounted_gap(FORGOTTEN);
        }
        let sent = stored.as_deref().map(serde_json::from_slice::<SentPosition>).transpose();
        let sent = sent.unwrap_or_else(|error| {
            handle_unreadable(task, &key, &error);
            None
        });
        let mut batches = sent.as_ref().map_or(0, |sent| sent.batches);
        let outbox = task.outbox(topics, sent.map(|sent| sent.position));
        loop {
            // Store the position even if the batch is empty. Otherwise a restarted bridge would resume from
            // an old position, whose messages the topics no longer keep.
            let mut batch = outbox.next(task).await;
            sent_keys.remove_copies(&mut batch.messages, redis).await?;
            batches += 1;
            let sent = SentPosition { batches, position: batch.position.clone() };
            let sent = serde_json::to_vec(&sent)?;
            let appended = match append(task, &batch, &sent_keys, (&key, &sent), redis).await {
                // A transaction continues after a failed command, so the position has moved without the messages.
                Err(error) if error.to_string().contains("WRONGTYPE") => {
                    if let names @ [_, ..] = &sent_keys.names(&batch.messages)[..] {
                        cmd("DEL").arg(names).exec_async(redis).await?;
                    }
                    let mut undo = cmd(if stored.is_some() { "SET" } else { "DEL" });
                    undo.arg(&key).arg(stored).exec_async(redis).await?;
                    return Err(error);
                }
                appended => appended?,
            };
            stored = appended.stored;
            if !appended.is_committed || stored.as_ref() != Some(&sent) {
                break; // Another node has written meanwhile. Resume at its position.
            }
            task.handle_sent(batch.messages.len(), &batch.position);
        }
    }
}

/// The result of [`append`].
struct Appended {
    /// False if Redis has aborted the transaction, because the bridge's key had changed.
    is_committed: bool,
    /// The value at the bridge's key after the transaction.
    stored: Option<Vec<u8>>,
}

/// Appends a batch to the stream, and stores the position `sent` at `key`, in one transaction. Redis aborts it if
/// another node has changed `key`. Returns whether it was committed, and the current value of `key`.
async fn append(
    task: &BridgeTask,
    batch: &BrokerBatch,
    sent_keys: &SentKeys,
    (key, sent): (&str, &[u8]),
    redis: &mut Connection,
) -> Result<Appended, Failure> {
    let mut commands = pipe();
    commands.cmd("MULTI").ignore();
    for outgoing in &batch.messages {
        let Outgoing { id, deduplication_key, topic, message, .. } = outgoing;
        sent_keys.remember(outgoing, &mut commands);
        commands.cmd("XADD").arg(task.stream());
        if let Some(length) = task.config.bridge.max_length {
            commands.arg("MAXLEN").arg("~").arg(length);
        }
        commands.arg("*").arg(&task.config.bridge.field).arg(&message.as_bytes()[..]);
        commands.arg(TOPIC).arg(topic.as_str()).arg(CLUSTER).arg(&task.cluster);
        commands.arg(ID).arg(id.to_string());
        if let Some(deduplication_key) = deduplication_key {
            commands.arg(KEY).arg(&deduplication_key.text);
        }
        if !message.is_text() {
            commands.arg(BINARY).arg(1);
        }
        commands.ignore();
    }
    commands.cmd("SET").arg(key).arg(sent).ignore();
    commands.cmd("EXEC").cmd("WATCH").arg(key).ignore().cmd("GET").arg(key);
    let (done, stored): (Value, Option<Vec<u8>>) = commands.query_async(redis).await?;
    Ok(Appended { is_committed: done != Value::Nil, stored })
}

/// The fields that bridges add to an entry.
const OWN_FIELDS: [&str; 5] = [BINARY, CLUSTER, ID, KEY, TOPIC];
const BINARY: &str = "exosphere-binary";
const CLUSTER: &str = "exosphere-cluster";
const ID: &str = "exosphere-id";
const KEY: &str = "exosphere-key";
const TOPIC: &str = "exosphere-topic";

/// How long a command waits for the next entry. An answer must come within two seconds.
const WAIT: Duration = Duration::from_secs(1);

/// After how many empty reads the bridge checks that its cursor still fits the stream.
const CHECK_AFTER: u32 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(fields: &[(&str, &str)]) -> Fields {
        fields
            .iter()
            .map(|(name, value)| (name.as_bytes().to_vec(), value.as_bytes().to_vec()))
            .collect()
    }

    fn entries(ids: std::ops::RangeInclusive<u64>) -> Vec<String> {
        ids.map(|id| format!("{id}-0")).collect()
    }

    fn info(added: u64, first: u64) -> StreamInfo {
        let (first_id, last_id) = (Some(format!("{first}-0")), format!("{added}-0"));
        StreamInfo { added: Some(added), length: added + 1 - first, first_id, last_id }
    }

    #[test]
    fn only_entries_trimmed_before_they_were_read_count_as_lost() {
        let mut cursor = Cursor { id: "10-0".into(), count: Some(10), generation: 0 };
        assert_eq!(cursor.advance(&entries(11..=20), &info(20, 5)), 0, "some older ones are there");
        assert_eq!(cursor.advance(&entries(21..=25), &info(25, 21)), 0, "all older ones were read");
        assert_eq!(cursor.advance(&entries(31..=40), &info(50, 31)), 5);
        assert_eq!(cursor, Cursor { id: "40-0".into(), count: Some(40), generation: 0 });
        assert_eq!(cursor.advance(&entries(41..=50), &info(50, 41)), 0, "the loss was counted");
        let mut cursor = Cursor { id: "1-0".into(), count: None, generation: 0 };
        let old = StreamInfo { added: None, ..info(9, 9) };
        assert_eq!(cursor.advance(&entries(9..=9), &old), 0, "nobody knows before Redis 7");
    }

    #[test]
    fn an_entry_without_the_message_field_becomes_a_json_object() {
        let own = [("message", "hi"), (TOPIC, "/a"), (CLUSTER, "eu"), (ID, "1-2")];
        let received = incoming("1-0".into(), fields(&own), "message");
        assert_eq!((received.message, received.topic.as_deref()), ("hi".into(), Some("/a")));
        assert_eq!(
            received.origin.map(|origin| (origin.cluster, origin.id)),
            Some(("eu".into(), "1-2".into()))
        );
        let order = [("id", "17"), ("paid", "yes")];
        let received = incoming("1-0".into(), fields(&order), "message");
        assert_eq!(received.message.as_text(), Some(r#"{"id":"17","paid":"yes"}"#));
        assert!(received.origin.is_none());
        let odd = vec![(b"caf\xe9".to_vec(), b"\xff".to_vec())];
        let received = incoming("1-0".into(), odd, "message");
        assert_eq!(received.message.as_text(), Some("{\"caf\u{fffd}\":\"\u{fffd}\"}"));
        let binary = incoming("1-0".into(), fields(&[("m", "hi"), (BINARY, "1")]), "m");
        assert_eq!(binary.message, Message::binary("hi".as_bytes().to_vec()));
    }
}
