//! Publishes the effects of commits into the leader's journal, from where they reach clients as all events do.
//!
//! Behind them goes their *mark*, as a record of the journal. A new leader goes on at the highest mark that it knows, and
//! each node filters what it has had, so nothing comes twice. The log keeps the effects until all peers have the mark.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::{sleep, timeout};

use super::{member::Member, signal::Signal};
use crate::{
    hub::{Hub, Incident},
    id::{Principal, TopicName},
    message::Message,
    proto::{
        Core, Impediment, Reach, Refused,
        tables::{Effect, EffectId, GroupId, Machine},
        wire::{channels::USERS, maps::Checksum},
    },
};

/// How often the relay looks whether its member has become the leader, and tries again if its journal takes nothing.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How many messages are published before the lock of the core is released.
const AT_ONCE: usize = 256;

/// How long an answer waits for the events of its commit. If it came first, a page's own change would flicker.
const ANSWER_WAITS_FOR: Duration = Duration::from_secs(2);

/// How far this member has relayed.
pub(super) struct Relayed {
    published: Signal<u64>,
    safe: AtomicU64,
}

impl Default for Relayed {
    fn default() -> Self {
        Self { published: Signal::new(0), safe: 0.into() }
    }
}

impl Relayed {
    /// Returns the mark up to which all peers have the events.
    pub(super) fn safe(&self) -> u64 {
        self.safe.load(Relaxed)
    }

    /// Returns whether the log says that all effects are published.
    pub(super) fn is_logged(&self, member: &Member) -> bool {
        member.copy.read(|machine| machine.effects_after(0).next().is_none())
    }
}

/// Relays whenever the member leads.
pub(super) async fn run(member: Arc<Member>) {
    let Relayed { published, safe } = &member.relayed;
    let publishing = async {
        loop {
            let applied = member.copy.applied();
            if member.raft.is_leader() && try_publish_next(&member).await {
                continue;
            }
            if member.raft.is_leader() {
                let _ = timeout(LOOK_EVERY, member.copy.until_applied(applied + 1)).await;
            } else {
                sleep(LOOK_EVERY).await;
            }
        }
    };
    let securing = async {
        loop {
            let mark = published.until(|&mark| (mark > safe.load(Relaxed)).then_some(mark)).await;
            if member.hub().until_safe(Reach::AllPeers).await.is_ok() {
                safe.store(mark, Relaxed);
            }
            sleep(LOOK_EVERY).await;
        }
    };
    tokio::join!(biased; publishing, securing);
}

/// Publishes the effects of the next commit. Returns false if there is none, or the journal takes nothing now.
async fn try_publish_next(member: &Member) -> bool {
    let hub = member.hub();
    let published = &member.relayed.published;
    let next = member.copy.read(|machine| {
        let (mark, effects) = machine.effects_after(published.get()).next()?.clone();
        Some((machine.ancestry(), mark, effects))
    });
    // Until then, the node may lack the mark of the last leader.
    let lacks_journal = [Impediment::Searching, Impediment::Starting, Impediment::Behind];
    let Some((ancestry, mark, effects)) =
        next.filter(|_| !lacks_journal.iter().any(|&it| hub.impediments().contains(it)))
    else {
        return false;
    };
    if hub.read(|core| core.table_mark(ancestry)) < mark {
        for (number, chunk) in effects.chunks(AT_ONCE).enumerate() {
            let is_last = (number + 1) * AT_ONCE >= effects.len();
            let first =
                EffectId { origin: ancestry.origin, mark, place: (number * AT_ONCE) as u64 };
            if publish(hub, first, chunk, is_last).is_err() {
                return false;
            }
            tokio::task::consume_budget().await;
        }
    }
    published.set(mark);
    true
}

/// Publishes some effects of one mark, beginning with `first`.
fn publish(hub: &Hub, first: EffectId, effects: &[Effect], is_last: bool) -> Result<(), Refused> {
    let warn = |topic: &str, why: &dyn std::fmt::Display| {
        hub.warnings().note(Incident::RelayRefused, topic, why);
    };
    let mut prepared = Vec::new();
    for (effect, place) in effects.iter().zip(first.place..) {
        let id = EffectId { place, ..first };
        match (effect, effect.topic().and_then(TopicName::parse_any)) {
            (_, Some(topic)) => match prepare(hub, &topic, effect) {
                Ok(message) => prepared.push((topic, id, message)),
                Err(why) => warn(&topic, &why),
            },
            (Effect::Recheck { user }, _) => recheck(hub, Principal::new(user).ok())?,
            (Effect::Restored, _) => {
                recheck(hub, connected_users(hub))?;
                prepared.extend(open_channels(hub).into_iter().map(|topic| (topic, id, None)));
            }
            _ => {}
        }
    }
    let mut refused = Vec::new();
    let done = hub.with(|core, now| {
        for (topic, id, message) in prepared {
            match core.relay_from_tables(&topic, id, message, now) {
                Err(Refused::Leaving) => return Err(Refused::Leaving),
                Err(why) => refused.push((topic, why)),
                Ok(()) => {}
            }
        }
        if is_last { core.set_table_mark(first.origin, first.mark, now) } else { Ok(()) }
    });
    for (topic, why) in refused {
        warn(&topic, &why);
    }
    done
}

/// Returns the message of an effect, or `None` for a gap. An event of the application passes the filters.
fn prepare(hub: &Hub, topic: &TopicName, effect: &Effect) -> Result<Option<Message>, String> {
    let (Effect::Event { message, .. } | Effect::Write { message, .. }) = effect else {
        return Ok(None);
    };
    let message = Message::from_utf8(message.clone()).map_err(|error| error.to_string())?;
    match effect {
        Effect::Event { .. } => match hub.filters().publish(&[topic], message) {
            Ok(filtered) => Ok(Some(filtered)),
            Err(refusal) => Err(format!("a filter has refused it: {refusal:?}")),
        },
        _ => Ok(Some(message)),
    }
}

fn recheck(hub: &Hub, users: impl IntoIterator<Item = Principal>) -> Result<(), Refused> {
    users.into_iter().try_for_each(|user| hub.with(|core, now| core.recheck(&user, now)))
}

/// Returns the users who have sessions. Their rights may rest on tables.
fn connected_users(hub: &Hub) -> BTreeSet<Principal> {
    hub.read(|core| {
        core.replica().sessions().filter_map(|it| it.holder.principal.clone()).collect()
    })
}

/// Returns the topics of the channels and users that are in use. Any of them may have had events of transactions.
fn open_channels(hub: &Hub) -> Vec<TopicName> {
    let names =
        |core: &Core| Vec::from_iter(core.replica().topics().iter().map(|(_, it)| it.name.clone()));
    let mut topics = hub.read(names);
    topics.retain(|topic| topic.starts_with(USERS) || hub.gate().channels.covers(topic));
    topics
}

/// Rechecks all users and gives all channels a gap, because commits are undone.
pub(super) fn announce_undoing(hub: &Hub, era: u64) {
    let _ = recheck(hub, connected_users(hub)); // This fails only if the node is ending.
    let id = EffectId { origin: GroupId(era), mark: 0, place: 0 };
    for topic in open_channels(hub) {
        // A topic that takes no gap has no readers.
        let _ = hub.with(|core, now| core.relay_from_tables(&topic, id, None, now));
    }
}

/// Waits until this node's journal has the events up to a mark, but not for long.
pub(super) async fn until_published(member: &Member, mark: u64) {
    let ancestry = member.copy.read(Machine::ancestry);
    let from_here = member.relayed.published.until(|&own| (own >= mark).then_some(()));
    let from_peer = member.hub().until_reported(|core: &Core| core.table_mark(ancestry) >= mark);
    let either = async {
        tokio::select! {
            biased;
            () = from_here => {}
            () = from_peer => {}
        }
    };
    let _ = timeout(ANSWER_WAITS_FOR, either).await;
}

/// Does the work of [`Tables::settled_checksum`](super::Tables::settled_checksum).
pub(super) fn settled_checksum(member: &Member, table: &str) -> Option<Checksum> {
    let ancestry = member.copy.read(Machine::ancestry);
    let in_journal = member.hub().read(|core| core.table_mark(ancestry));
    member.copy.read(|machine| {
        let mut unpublished = machine.effects_after(in_journal).flat_map(|(_, it)| it.iter());
        let is_settled = machine.facts().is_open
            && machine.facts().mark >= in_journal
            && !unpublished.any(|effect| effect.topic() == Some(table));
        is_settled.then(|| machine.rows().table(table).map(|it| it.checksum()).unwrap_or_default())
    })
}
