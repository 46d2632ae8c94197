//! Simulated clients that push. They number their pushes, keep them until they are acknowledged, and send
//! them again after a timeout and after each reconnection. Some clients remove duplicates of what they
//! receive.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use exosphere::{
    Message,
    id::{Cause, MessageId, NodeId, PushKey, Seq, TopicName},
    proto::{Entry, Push, PushQueue, StoredPush, dice::Dice},
};

use super::{
    Checked,
    clients::Connection,
    violated,
    world::{Micros, PlannedEvent, SECOND, World, short},
};

/// Maximum number of unacknowledged pushes of a client.
const WINDOW: usize = 8;

/// How long a client waits for an acknowledgement before it sends again.
const SEND_AGAIN: Micros = 2 * SECOND;

/// Maximum number of causes that a client remembers.
const REMEMBERED: usize = 1_024;

/// One run of a client program, from its start to its restart: its pushes, and its data for removing duplicates.
#[derive(Debug)]
pub(super) struct ClientRun {
    name: u64,
    /// True if its pushes are numbered, false if they are calls or have arbitrary names.
    counted: bool,
    /// True if most of its pushes go to channels.
    has_channels: bool,
    next: u64,
    /// The unacknowledged pushes, in the order in which they are sent.
    unacknowledged: VecDeque<(u64, PushKey)>,
    sent_at: Micros,
    /// True if it removes duplicates.
    picky: bool,
    have: BTreeMap<(TopicName, NodeId), Seq>,
    shown: BTreeSet<MessageId>,
    causes: VecDeque<(Cause, MessageId)>,
}

impl ClientRun {
    pub(super) fn new(dice: &mut Dice, has_channels: bool) -> Self {
        Self {
            name: dice.roll(),
            counted: dice.chance(if has_channels { 200 } else { 800 }),
            has_channels,
            next: 1,
            unacknowledged: VecDeque::new(),
            sent_at: 0,
            picky: dice.chance(500),
            have: BTreeMap::new(),
            shown: BTreeSet::new(),
            causes: VecDeque::new(),
        }
    }

    /// Forgets the positions of the last session. Called when the client has a new session.
    pub(super) fn begin_anew(&mut self) {
        self.have.clear();
    }

    fn key(&self, number: u64) -> PushKey {
        if self.counted {
            PushKey::Counted { epoch: self.name, number }
        } else if self.name.is_multiple_of(4) {
            PushKey::Named(format!("{:x} no. {number}", self.name).into())
        } else {
            PushKey::Named(format!("ask:{:016x}.{number}", self.name).into())
        }
    }

    /// Returns a push, and the queue in which it must wait.
    fn message(&self, number: u64) -> (Message, PushQueue) {
        let text = format!("push {}", self.key(number));
        let channel = (self.name >> (number % 32 * 2)) % 4;
        if !self.has_channels || channel == 0 {
            return (Message::text(text), PushQueue::Session);
        }
        let topic = format!("/channel/{channel}");
        let envelope = [b"\xffexosphere\0t", topic.as_bytes(), b"\n", text.as_bytes()].concat();
        (Message::binary(envelope), PushQueue::of_channel(&topic))
    }

    /// Removes an acknowledged push. If pushes are numbered, the acknowledgement covers all earlier ones as
    /// well.
    fn acknowledged(&mut self, key: &PushKey) {
        if let Some(at) = self.unacknowledged.iter().position(|(_, sent)| sent == key) {
            match self.counted {
                true => drop(self.unacknowledged.drain(..=at)),
                false => drop(self.unacknowledged.remove(at)),
            }
        }
    }

    /// Returns whether it is time to send the unacknowledged pushes again.
    fn is_due(&self, now: Micros) -> bool {
        !self.unacknowledged.is_empty() && self.sent_at + SEND_AGAIN <= now
    }

    /// Returns the unacknowledged pushes.
    pub(super) fn unacknowledged(&self) -> impl Iterator<Item = &PushKey> {
        self.unacknowledged.iter().map(|(_, key)| key)
    }
}

impl World {
    /// Sends a new push.
    pub(super) fn push(&mut self, client: usize, connection: usize) {
        let run = &mut self.clients[client].run;
        if run.unacknowledged.len() >= WINDOW {
            return;
        }
        let (number, key) = (run.next, run.key(run.next));
        run.next += 1;
        if run.unacknowledged.is_empty() {
            run.sent_at = self.now;
        }
        run.unacknowledged.push_back((number, key.clone()));
        self.seen.pushed += 1;
        self.send_push(client, connection, number, key);
    }

    /// Sends the unacknowledged pushes again if it is time.
    pub(super) fn push_again_if_due(&mut self, client: usize, connection: usize) {
        if self.clients[client].run.is_due(self.now) {
            self.push_again(client, connection);
        }
    }

    /// Sends the unacknowledged pushes again.
    pub(super) fn push_again(&mut self, client: usize, connection: usize) {
        self.clients[client].run.sent_at = self.now;
        let unacknowledged = self.clients[client].run.unacknowledged.clone();
        for (number, key) in unacknowledged {
            self.send_push(client, connection, number, key);
        }
    }

    fn send_push(&mut self, client: usize, connection: usize, number: u64, key: PushKey) {
        let (session, run) = (self.connections[connection].session, self.clients[client].run.name);
        let message = self.clients[client].run.message(number);
        self.truth.pushes.send(session, &key, (run, number), message);
        let arrives = self.now + self.dice.between(200, 30_000);
        let pushes_at = &mut self.connections[connection].pushes_at;
        *pushes_at = arrives.max(*pushes_at);
        let delay = *pushes_at - self.now;
        self.plan(delay, PlannedEvent::Push { connection, key });
    }

    /// Delivers a push, if the connection is still open for the server.
    pub(super) fn pushed(&mut self, connection: usize, key: PushKey) -> Checked {
        let state = &mut self.connections[connection];
        if !state.server_open {
            return Ok(());
        }
        state.unread.push_back(key);
        self.take_pushes(connection)
    }

    /// Makes the server accept the pushes that have arrived, in order, as far as it can.
    pub(super) fn take_pushes(&mut self, connection: usize) -> Checked {
        let (node, attachment) =
            (self.connections[connection].node, self.connections[connection].key);
        let session = self.connections[connection].session;
        while self.connections[connection].server_open
            && let Some(key) = self.connections[connection].unread.front().cloned()
        {
            let message = self.truth.pushes.all[&(session, key.clone())].message.clone();
            let now = self.instant();
            let core = self.core_mut(node);
            let id = MessageId::new(core.id(), core.replica().applied().get(core.id()));
            let before = core.replica().inbox(session).is_some_and(|inbox| inbox.has(&key, now));
            match core.push(attachment, &key, &message, now) {
                Push::Later => return self.after(node),
                Push::Refused(_) => self.connections[connection].unread.clear(),
                Push::Accepted => {
                    self.connections[connection].unread.pop_front();
                    if !before {
                        self.say(|| format!("n{node} accepts {key} of {}", short(session)));
                        self.check_work(node, true)?;
                        self.check_accepted_in_order(connection, &key)?;
                        let pushed = self.truth.pushes.get_mut(session, &key);
                        pushed.into_iter().for_each(|pushed| pushed.accepted.push(id));
                    }
                }
                other => unreachable!("the simulation does not know {other:?}"),
            }
            self.after(node)?;
        }
        Ok(())
    }

    /// Checks rule S3: a node that takes over a session has the client's earlier pushes.
    fn check_accepted_in_order(&mut self, connection: usize, key: &PushKey) -> Checked {
        let now = self.instant();
        let Connection { session, node, .. } = self.connections[connection];
        let (pushes, inbox) = (&self.truth.pushes, self.core(node).replica().inbox(session));
        let this = &pushes.all[&(session, key.clone())];
        let mut excused = None;
        for (_, earlier) in pushes.runs[&(session, this.run)].range(..this.number) {
            if inbox.is_none_or(|inbox| inbox.has(earlier, now)) {
                continue;
            }
            for &id in &pushes.all[&(session, earlier.clone())].accepted {
                excused = self.excuse_for_lacking(node, session, id);
                if excused.is_none() {
                    let text =
                        format!("n{node} accepts {key} of {}, but lacks {earlier}", short(session));
                    return violated("S3 order", text);
                }
            }
        }
        if let Some(pushed) = self.truth.pushes.get_mut(session, key) {
            pushed.overtook = pushed.overtook.or(excused);
        }
        Ok(())
    }

    /// Takes the acknowledgements that a node has for a connection, and checks that they are true.
    pub(super) fn take_acknowledgements(
        &mut self,
        connection: usize,
        acknowledged: Vec<StoredPush>,
    ) -> Result<Vec<PushKey>, super::Violation> {
        let node = self.connections[connection].node;
        for acknowledgement in &acknowledged {
            self.check_stored(node, connection, acknowledgement)?;
        }
        Ok(acknowledged.into_iter().map(|acknowledgement| acknowledgement.key).collect())
    }

    /// Checks rule S1: an acknowledged push is stored on as many nodes as the acknowledgement says. These
    /// are as many as the durability setting demands, or all if there are fewer. A node that has joined or returned
    /// counts for two seconds, and then from when it has caught up.
    fn check_stored(
        &mut self,
        node: usize,
        connection: usize,
        acknowledged: &StoredPush,
    ) -> Checked {
        let session = self.connections[connection].session;
        let (key, nodes) = (&acknowledged.key, acknowledged.nodes);
        self.seen.acknowledged += 1;
        let now = self.instant();
        let has = |other: &usize| {
            let inbox = self.core(*other).replica().inbox(session);
            inbox.is_some_and(|inbox| inbox.has(key, now))
        };
        let stored = self.alive().iter().filter(|other| has(other)).count();
        self.say(|| format!("n{node} acknowledges {key} of {} on {nodes}", short(session)));
        if !self.truth.closed.contains(&session) {
            self.check_copies(node, &key.to_string(), nodes, stored)?;
        }
        if let Some(pushed) = self.truth.pushes.get_mut(session, key) {
            (pushed.copies, pushed.died) = (Some(nodes), nodes.saturating_sub(stored));
        }
        Ok(())
    }

    /// Tells a client that its pushes are stored.
    pub(super) fn hear_acknowledged(&mut self, connection: usize, keys: &[PushKey]) {
        let client = self.connections[connection].client;
        for key in keys {
            self.clients[client].run.acknowledged(key);
        }
        self.clients[client].run.sent_at = self.now;
    }

    /// Checks rule S2: a client that removes duplicates removes nothing else.
    pub(super) fn show(&mut self, connection: usize, entry: &Entry) -> Checked {
        let (client, session) =
            (self.connections[connection].client, self.connections[connection].session);
        let (id, run) = (entry.id(), &mut self.clients[client].run);
        if !run.picky {
            return Ok(());
        }
        let have = run.have.entry((entry.topic().clone(), id.origin)).or_default();
        if id.seq < *have {
            let promised = self.truth.published[&id].promises.iter();
            let is_due = promised
                .filter(|promise| promise.session == session)
                .any(|promise| self.truth.is_due(id, promise));
            // A message that the session received in an earlier run of the client is not new either.
            let is_new = !run.shown.contains(&id) && !self.truth.has(session, id);
            return match is_new && is_due {
                true => violated("S2 once", format!("{} removes {id}, a new one", short(session))),
                false => Ok(()),
            };
        }
        *have = id.seq.next();
        let Some(cause) = entry.cause() else {
            run.shown.insert(id);
            return Ok(());
        };
        if let Some((_, first)) = run.causes.iter().find(|(known, _)| known == cause) {
            let same = self.truth.published[first].message == *entry.message();
            return match same {
                true => Ok(()),
                false => violated("S2 once", format!("{first} and {id} are different")),
            };
        }
        run.causes.push_back((cause.clone(), id));
        if run.causes.len() > REMEMBERED {
            run.causes.pop_front();
        }
        run.shown.insert(id);
        Ok(())
    }
}
