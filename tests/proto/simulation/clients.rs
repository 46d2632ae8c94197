//! Simulated clients. They connect to some node, join and publish, receive messages and mostly confirm
//! them, lose their connections, and come back.

use std::{collections::VecDeque, sync::Arc};

use exosphere::{
    Message,
    id::{MessageId, Principal, PushKey, SessionId, TopicName},
    proto::{
        Act, AttachmentKey, Batch, CloseReason, Detachment, Entry, Holder, Loan, Mark, Position,
        Recipients, Stamp, TopicKey,
    },
};

use super::{
    Checked,
    ground_truth::{GroundTruth, Published},
    links::brief_id,
    push_latency::PendingPushes,
    pushers::ClientRun,
    world::{Micros, Packet, PlannedEvent, World, short},
};

/// A client. It listens to at most one connection.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) session: Option<SessionId>,
    pub(super) connection: Option<usize>,
    pub(super) run: ClientRun,
    away_until: Micros,
    /// True if another client uses the same session.
    shares: bool,
    /// True if it moves to some node whenever it has nothing else to do, as polls behind a balancer do.
    polls: bool,
    pub(super) waiting: PendingPushes,
}

impl Client {
    pub(super) fn new(run: ClientRun, polls: bool) -> Self {
        let waiting = PendingPushes::default();
        Self { session: None, connection: None, run, away_until: 0, shares: false, polls, waiting }
    }
}

/// A connection. Its two ends may disagree on whether it is open.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) node: usize,
    pub(super) key: AttachmentKey,
    pub(super) session: SessionId,
    pub(super) client: usize,
    pub(super) server_open: bool,
    pub(super) client_open: bool,
    /// When the last written message arrives. Later messages cannot overtake it.
    arrives_at: Micros,
    /// True if the server has planned to read for this connection.
    reading: bool,
    pub(super) loan: Option<(TopicKey, Loan)>,
    /// The topic of the last message that was read from the core.
    pub(super) last_topic: Option<TopicKey>,
    /// True if a live topic has woken the connection since its last read.
    pub(super) is_woken: bool,
    pub(super) is_mark_planned: bool,
    /// The last message that was read from a live topic, until the core is seen to know that.
    pub(super) last_lent: Option<Arc<Entry>>,
    /// True if the client does not confirm what it receives.
    deaf: bool,
    /// The mark that the client has not confirmed.
    unsaid: Option<Mark>,
    /// When the client's last push arrives.
    pub(super) pushes_at: Micros,
    /// The pushes that have arrived, but that the server has not taken yet.
    pub(super) unread: VecDeque<PushKey>,
}

/// Returns the identity that every client presents. If a node forgot a session's holder, no client could
/// resume that session there.
fn holder() -> Holder {
    Holder::new(Principal::new("client").ok(), None)
}

/// The actions of a connected client.
#[derive(Clone, Copy, Debug)]
enum Action {
    Publish,
    PublishToSome,
    Send,
    Join,
    Leave,
    Disconnect,
    Reattach,
    Close,
    GoAway,
    Burst,
    Push,
    Share,
    Withdraw,
    PublishOnce,
    Schedule,
    WriteMap,
}

impl Action {
    const ALL: [Self; 16] = [
        Self::Publish,
        Self::PublishToSome,
        Self::Send,
        Self::Join,
        Self::Leave,
        Self::Disconnect,
        Self::Reattach,
        Self::Close,
        Self::GoAway,
        Self::Burst,
        Self::Push,
        Self::Share,
        Self::Withdraw,
        Self::PublishOnce,
        Self::Schedule,
        Self::WriteMap,
    ];
}

impl World {
    /// Makes a client do something, and plans its next action.
    pub(super) fn think(&mut self, client: usize) -> Checked {
        self.plan_within(400, PlannedEvent::Think { client });
        let Some(connection) = self.clients[client].connection else {
            let is_away = self.clients[client].away_until > self.now;
            return match !is_away && self.dice.chance(700) {
                true => self.attach(client),
                false => Ok(()),
            };
        };
        self.push_again_if_due(client, connection);
        if self.clients[client].polls && (self.chaos || self.traffic) && self.dice.chance(700) {
            return self.poll_again(client, connection);
        }
        if self.traffic && self.dice.chance(300) {
            self.push(client, connection);
        }
        let weights = self.faults.action_weights;
        let (true, Some(chosen)) = (self.chaos, self.dice.weighted(&weights)) else {
            return Ok(());
        };
        let Connection { node, session, server_open: true, .. } = self.connections[connection]
        else {
            return Ok(()); // The client has not noticed yet.
        };
        if !self.is_awake(node) {
            return Ok(());
        }
        let topic = self.dice.below(self.topics.len());
        let topic = self.topics[topic].clone();
        let publisher = self.some_publisher(node);
        match Action::ALL[chosen] {
            Action::Publish => self.publish(publisher, &topic, Recipients::Everyone),
            Action::PublishToSome => {
                let to = self.some_recipients(session);
                self.publish(node, &topic, to)
            }
            Action::Send => self.send_to_one(node),
            Action::Join => self.join(node, session, &topic),
            Action::Leave => self.leave(node, session, &topic),
            Action::Disconnect => {
                self.disconnect(connection);
                Ok(())
            }
            Action::Reattach => self.attach(client),
            Action::Close => self.close(node, connection),
            Action::Push => {
                for _ in 0..self.dice.between(1, 4) {
                    self.push(client, connection);
                }
                Ok(())
            }
            Action::Share => self.share(client),
            Action::Withdraw => self.withdraw(node, session, &topic),
            Action::PublishOnce => self.publish_once(node, &topic),
            Action::Schedule => self.schedule(publisher, &topic),
            Action::WriteMap => self.write_map(publisher),
            Action::GoAway => {
                self.go_away(client, connection);
                Ok(())
            }
            Action::Burst => {
                for _ in 0..self.dice.between(5, 40) {
                    self.publish(node, &topic, Recipients::Everyone)?;
                }
                Ok(())
            }
        }
    }

    /// Makes the server write the next messages to a connection.
    pub(super) fn read(&mut self, connection: usize) -> Checked {
        self.connections[connection].reading = false;
        self.take_pushes(connection)?;
        let Connection { node, key, server_open: true, .. } = self.connections[connection] else {
            return Ok(());
        };
        let batch = self.read_batch(connection)?;
        let is_empty = batch.is_empty();
        let session = self.connections[connection].session;
        for entry in &batch.entries {
            self.truth.check_left(session, entry.id(), self.core(node).replica())?;
            self.check_withdrawn(node, session, entry.id())?;
        }
        let mark =
            if self.puts_mark_off(connection) { None } else { self.core_mut(node).mark(key) };
        if !is_empty {
            self.plan_read(connection);
        }
        let acknowledged = self.take_acknowledgements(connection, batch.acknowledged)?;
        if !is_empty || mark.is_some() {
            let packet = Packet { entries: batch.entries, gaps: batch.gaps, mark, acknowledged };
            self.write(connection, packet);
        }
        self.after(node)
    }

    /// Makes the server write the messages that precede the close of a connection.
    pub(super) fn write_last_words(
        &mut self,
        node: usize,
        key: AttachmentKey,
        mut batch: Batch,
    ) -> Checked {
        self.nodes[node].given += batch.entries.len() as u64;
        let is_its = |state: &Connection| state.node == node && state.key == key;
        let Some(connection) = self.connections.iter().rposition(is_its) else { return Ok(()) };
        if let Some((topic, loan)) = self.connections[connection].loan
            && let Some(live) = self.nodes[node].live.get_mut(&topic)
        {
            live.finish(loan, &mut batch);
        }
        let Batch { entries, gaps, .. } = batch;
        self.write(connection, Packet { entries, gaps, mark: None, acknowledged: Vec::new() });
        Ok(())
    }

    /// Makes the server write a mark that it has put off.
    pub(super) fn mark_late(&mut self, connection: usize) -> Checked {
        self.connections[connection].is_mark_planned = false;
        let Connection { node, key, server_open: true, .. } = self.connections[connection] else {
            return Ok(());
        };
        self.take_back(connection);
        if let mark @ Some(_) = self.core_mut(node).mark(key) {
            let (entries, gaps, acknowledged) = Default::default();
            self.write(connection, Packet { entries, gaps, mark, acknowledged });
        }
        self.after(node)
    }

    fn write(&mut self, connection: usize, packet: Packet) {
        let arrives = self.now + self.dice.between(200, 30_000);
        let arrives_at = &mut self.connections[connection].arrives_at;
        *arrives_at = arrives.max(*arrives_at);
        let delay = *arrives_at - self.now;
        self.plan(delay, PlannedEvent::Deliver { connection, packet });
    }

    /// Delivers what a server wrote, if the client still listens to the connection.
    pub(super) fn deliver(&mut self, connection: usize, packet: Packet) -> Checked {
        let Connection { session, client_open: true, deaf, .. } = self.connections[connection]
        else {
            return Ok(());
        };
        self.hear_acknowledged(connection, &packet.acknowledged);
        for gap in packet.gaps {
            self.seen.gaps += 1;
            self.say(|| format!("session {} receives a gap: {gap:?}", short(session)));
            self.truth.told(session, gap);
        }
        for entry in &packet.entries {
            self.seen.received += 1;
            let topic = self.truth.published.get(&entry.id()).map(|it| it.topic.clone());
            let (who, id) = (short(session), brief_id(entry.id()));
            self.say(|| format!("session {who} receives {id} of {topic:?}"));
            self.show(connection, entry)?;
            self.check_received_once(session, entry)?;
            self.truth.receive(session, entry)?;
        }
        let Some(mark) = packet.mark else {
            return Ok(());
        };
        if deaf {
            self.connections[connection].unsaid = Some(mark);
        } else {
            let late = self.faults.late + 1;
            self.plan_within(late, PlannedEvent::Confirm { connection, mark });
        }
        Ok(())
    }

    /// Tells the server that a client has everything before `mark`.
    pub(super) fn confirm(&mut self, connection: usize, mark: Mark) -> Checked {
        let Connection { node, key, client_open, .. } = self.connections[connection];
        if !self.is_alive(node) || !client_open {
            return Ok(()); // The confirmation was lost with the connection.
        }
        if self.dice.chance(20) {
            self.core_mut(node).acknowledge(key, Mark::new(mark.get() + 1));
        }
        self.core_mut(node).acknowledge(key, mark);
        self.plan_read(connection);
        self.after(node)
    }

    /// Makes the server notice that a connection is gone.
    pub(super) fn detach(&mut self, connection: usize) -> Checked {
        let Connection { node, key, .. } = self.connections[connection];
        self.connections[connection].server_open = false;
        if !self.is_alive(node) {
            return Ok(());
        }
        self.say(|| format!("n{node} notices that connection {connection} is gone"));
        let (kept, now) = (self.faults.limits.session_kept, self.instant());
        self.take_back(connection);
        self.core_mut(node).detach(key, Detachment::Lost, kept, now);
        self.after(node)
    }

    /// Makes a client notice that its connection is gone.
    pub(super) fn hang_up(&mut self, connection: usize) {
        let Connection { client, .. } = self.connections[connection];
        self.connections[connection].client_open = false;
        if self.clients[client].connection == Some(connection) {
            self.clients[client].connection = None;
        }
    }

    /// Makes a silent client confirm what it has received. Called when the faults are over.
    pub(super) fn hear_again(&mut self, connection: usize) {
        self.connections[connection].deaf = false;
        if let Some(mark) = self.connections[connection].unsaid.take() {
            self.plan_within(100, PlannedEvent::Confirm { connection, mark });
        }
    }

    pub(super) fn plan_read(&mut self, connection: usize) {
        let state = &mut self.connections[connection];
        if state.server_open && !std::mem::replace(&mut state.reading, true) {
            self.plan_within(20, PlannedEvent::Read { connection });
        }
    }

    fn attach(&mut self, client: usize) -> Checked {
        let mut nodes = self.alive();
        let admits = |node| {
            [Act::Admit, Act::Stay].iter().all(|&act| self.core(node).may(act, self.instant()))
        };
        nodes.retain(|&node| self.is_awake(node) && admits(node));
        let Some(node) = self.dice.pick(&nodes) else {
            return Ok(());
        };
        if let Some(old) = self.clients[client].connection.take() {
            self.abandon(old);
        }
        let (asked, now) = (self.clients[client].session, self.instant());
        let fresh =
            SessionId::from_bits(u128::from(self.dice.roll()) << 64 | u128::from(self.dice.roll()));
        let attached = self.core_mut(node).attach(asked, fresh, "/path", &holder(), now);
        let (key, session) = (attached.key, attached.session);
        let number = self.connections.len();
        self.say(|| {
            let how = if attached.resumed { "again" } else { "first" };
            format!("client {client} attaches {how} to n{node} as {}, #{number}", short(session))
        });
        self.seen.resumed += u64::from(attached.resumed);
        self.connections.push(Connection {
            node,
            key,
            session,
            client,
            server_open: true,
            client_open: true,
            arrives_at: 0,
            reading: false,
            loan: None,
            last_topic: None,
            is_woken: false,
            last_lent: None,
            is_mark_planned: false,
            deaf: self.chaos && self.dice.chance(self.faults.deaf),
            unsaid: None,
            pushes_at: 0,
            unread: VecDeque::new(),
        });
        let mine = &mut self.clients[client];
        if mine.session.replace(session) != Some(session) {
            mine.run.begin_anew();
        }
        mine.connection = Some(number);
        self.push_again(client, number);
        self.plan_read(number);
        self.after(node)?;
        if attached.ready_due {
            for topic in self.topics.clone() {
                if self.dice.chance(700) {
                    self.join(node, session, &topic)?;
                }
            }
            if self.dice.chance(900) {
                self.core_mut(node).set_ready(session, now);
            }
        }
        self.after(node)
    }

    /// Answers a client's poll, unless its session is still moving here. Its next poll reaches some node.
    fn poll_again(&mut self, client: usize, connection: usize) -> Checked {
        let Connection { node, key, session, .. } = self.connections[connection];
        if !self.is_awake(node) || self.core(node).is_asking(session) {
            return Ok(());
        }
        self.core_mut(node).set_away(key, true);
        self.attach(client)?;
        if self.clients[client].connection == Some(connection) {
            self.disconnect(connection); // No node has admitted the poll.
        }
        Ok(())
    }

    fn disconnect(&mut self, connection: usize) {
        self.say(|| format!("connection {connection} breaks"));
        self.hang_up(connection);
        self.abandon(connection);
    }

    /// Makes a client stop listening to a connection. The server notices that soon, or late.
    fn abandon(&mut self, connection: usize) {
        self.connections[connection].client_open = false;
        if !(self.chaos && self.dice.chance(self.faults.never_closed)) {
            let late = self.dice.chance(self.faults.half_open);
            self.plan_within(if late { 6_000 } else { 100 }, PlannedEvent::Detach { connection });
        }
    }

    /// Makes the servers notice the connections that their clients have left.
    pub(super) fn close_abandoned_connections(&mut self) {
        for connection in 0..self.connections.len() {
            if self.connections[connection].server_open && !self.connections[connection].client_open
            {
                self.plan_within(100, PlannedEvent::Detach { connection });
            }
        }
    }

    /// Returns whether two clients compete for a session.
    pub(super) fn is_shared(&self, session: SessionId) -> bool {
        self.clients.iter().filter(|client| client.session == Some(session)).count() > 1
    }

    /// Makes a client stay away for a while. It may return as a new run.
    fn go_away(&mut self, client: usize, connection: usize) {
        self.clients[client].away_until = self.now + self.dice.between(1, 12) * 1_000_000;
        if self.dice.chance(300) {
            self.clients[client].run = ClientRun::new(&mut self.dice, self.faults.has_channels);
        }
        self.disconnect(connection);
    }

    /// Mostly returns the node of a client. But the application also publishes on nodes without clients.
    fn some_publisher(&mut self, node: usize) -> usize {
        let any = self.dice.pick(&self.alive());
        let any = any.filter(|&any| self.is_awake(any) && !self.is_gone(any));
        any.filter(|_| self.dice.chance(200)).unwrap_or(node)
    }

    fn some_recipients(&mut self, publisher: SessionId) -> Recipients {
        let others: Vec<_> = self.clients.iter().filter_map(|client| client.session).collect();
        let (a, b) = (self.dice.pick(&others), self.dice.pick(&others));
        match self.dice.below(4) {
            0 => Recipients::except([publisher]),
            1 => Recipients::except(a.into_iter().chain(b)),
            2 => Recipients::only([publisher]),
            _ => Recipients::only(a.into_iter().chain(b)),
        }
    }

    fn publish(&mut self, node: usize, topic: &TopicName, to: Recipients) -> Checked {
        let known = self.core(node).replica().known().clone();
        let promises = self.truth.promises(topic, &to, &known);
        let message = self.some_message();
        let now = self.instant();
        let published = self.core_mut(node).publish(topic, to.clone(), message.clone(), now);
        let Some(id) = self.unless_stopped(node, published)? else { return Ok(()) };
        self.say(|| format!("n{node} publishes {} in {topic} for {to:?}", brief_id(id)));
        let topic = topic.clone();
        let published = Published { topic, to, message, promises, known, cause: None };
        self.truth.published.insert(id, published);
        self.ask(node, id);
        self.after(node)
    }

    fn send_to_one(&mut self, node: usize) -> Checked {
        let sessions: Vec<_> =
            self.core(node).replica().sessions().map(|s| (s.id, s.claim)).collect();
        let Some((session, claim)) = self.dice.pick(&sessions) else {
            return Ok(());
        };
        let known = self.core(node).replica().known().clone();
        let (message, now) = (self.some_message(), self.instant());
        let sent = self.core_mut(node).send(session, message.clone(), None, now);
        let id = sent.expect("the session exists");
        self.say(|| format!("n{node} sends {} to {}", brief_id(id), short(session)));
        let promises = vec![GroundTruth::private_promise(session, claim)];
        let (topic, to) = (TopicName::private(session), Recipients::Everyone);
        let published = Published { topic, to, message, promises, known, cause: None };
        self.truth.published.insert(id, published);
        self.ask(node, id);
        self.after(node)
    }

    fn some_message(&mut self) -> Message {
        self.seen.published += 1;
        let number = self.seen.published;
        match self.dice.below(8) {
            0 => Message::binary(vec![number as u8; self.dice.below(2_000)]),
            _ => Message::text(format!("message {number}")),
        }
    }

    fn join(&mut self, node: usize, session: SessionId, topic: &TopicName) -> Checked {
        let Some((at, stamp, before)) = self.next_step(node, session) else {
            return Ok(());
        };
        let now = self.instant();
        let joined = self.core_mut(node).join(session, topic, now);
        joined.expect("the session exists, and there are few topics");
        if self.core(node).replica().applied().covers(at) {
            self.say(|| format!("session {} joins {topic} on n{node}", short(session)));
            self.truth.step((session, topic), (at, stamp), true, before);
            let known = self.core(node).replica().known().clone();
            let is_restoring = self.core(node).is_restoring();
            // A node that restores a snapshot already knows more than its position says.
            for other in self.alive().into_iter().filter(|_| !is_restoring) {
                let origin = self.nodes[other].id;
                self.truth.promise_earlier((session, topic), origin, known.get(origin));
            }
        }
        self.after(node)
    }

    fn leave(&mut self, node: usize, session: SessionId, topic: &TopicName) -> Checked {
        let Some((at, stamp, before)) = self.next_step(node, session) else {
            return Ok(());
        };
        let now = self.instant();
        let left = self.core_mut(node).leave(session, topic, now);
        left.expect("the session exists");
        let replica = self.core(node).replica();
        if replica.applied().covers(at) {
            // The leave may stand behind a dependency on its join.
            let left = replica.membership(session, topic).map(|member| member.stamp);
            let seq = left.or_else(|| replica.departed(session, topic)).expect("it has left").seq;
            let at = MessageId::new(at.origin, seq);
            let stamp = Stamp::new(stamp.epoch, at.origin, seq);
            self.say(|| format!("session {} leaves {topic} on n{node}", short(session)));
            self.truth.step((session, topic), (at, stamp), false, before);
        }
        self.after(node)
    }

    /// Closes a session, either from its client, which does not wait for anything, or from the application
    /// on some node.
    fn close(&mut self, node: usize, connection: usize) -> Checked {
        let Connection { session, key, client, .. } = self.connections[connection];
        if self.core(node).replica().session(session).is_none() {
            return Ok(());
        }
        self.truth.closed.insert(session);
        self.truth.closers.entry(session).or_default().insert(node);
        let now = self.instant();
        if self.dice.chance(500) {
            self.say(|| format!("the client of session {} closes it", short(session)));
            self.core_mut(node).close_from(key, now);
            self.clients[client].session = None;
            self.disconnect(connection);
            return self.after(node);
        }
        let mut awake = self.alive();
        let knows = |node: usize| self.core(node).replica().session(session).is_some();
        awake.retain(|&node| self.is_awake(node) && knows(node));
        let node = self.dice.pick(&awake).unwrap_or(node);
        self.say(|| format!("n{node} closes session {}", short(session)));
        self.truth.cut_off.insert(session);
        self.truth.closers.entry(session).or_default().insert(node);
        self.core_mut(node).close(session, CloseReason::Application, now);
        self.after(node)
    }

    /// Makes a client take the session of another, like a duplicated browser tab.
    fn share(&mut self, client: usize) -> Checked {
        let other = self.dice.below(self.clients.len());
        let Some(session) = self.clients[other].session.filter(|_| other != client) else {
            return Ok(());
        };
        self.say(|| format!("client {client} takes session {} of {other}", short(session)));
        let mine = &mut self.clients[client];
        (mine.session, mine.shares) = (Some(session), true);
        mine.run.begin_anew();
        self.attach(client)
    }

    /// Makes a client leave a shared session to the other client. Called when the faults are over.
    pub(super) fn give_back(&mut self, client: usize) {
        if std::mem::take(&mut self.clients[client].shares) {
            self.clients[client].session = None;
            if let Some(connection) = self.clients[client].connection {
                self.disconnect(connection);
            }
        }
    }

    /// Returns the id of the next operation on `node`, its stamp if it is about `session`, and what the
    /// node has applied.
    fn next_step(&self, node: usize, session: SessionId) -> Option<(MessageId, Stamp, Position)> {
        let core = self.core(node);
        let epoch = core.replica().session(session)?.claim.epoch;
        let applied = core.replica().applied();
        let at = MessageId::new(core.id(), applied.get(core.id()));
        Some((at, Stamp::new(epoch, at.origin, at.seq), applied.clone()))
    }
}
