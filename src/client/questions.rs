//! Tracks pending questions in both directions: from the client to the handler, and to the client.
//!
//! A question, and an answer to one, is a push with a key of its own. It is sent again on each new connection, until a
//! node has stored it. Unlike other pushes, it can be cancelled. Its [`Order`] says what it may overtake.
//!
//! A handler's answer may arrive before the acknowledgement. The question is still resent in that session, because
//! its node may die with the only copy of the handler's events.
//!
//! A *change* is a call, or a change of a shared state: a question that a new session must not handle again.

mod backlog;
mod withdrawals;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    ops::Range,
    sync::Arc,
    time::Instant,
};

use futures_util::future::BoxFuture;

use self::{backlog::Backlog, withdrawals::Withdrawals};
use super::{deadlines::with_deadline, errors::CallError, outbox::PushSerial};
use crate::{
    id::{PushKey, SessionId},
    message::{AnswerError, Message, Refusal, question::Round},
    proto::{
        Level,
        dice::Dice,
        wire::{
            MAX_MESSAGE_BYTES,
            channels::{Envelope, Request},
            postman::FromClient,
        },
    },
};

/// The result of a question of the client: what the handler has answered, if anything.
pub(super) type Answer = Result<Option<Message>, Unanswered>;

/// Why a question has no answer. `ask` and `call` each report that in their own way.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Unanswered {
    /// An earlier session has accepted the question, and its answer has ended with that session.
    AcceptedEarlier,
    Refused(Refusal),
    SessionOver,
    TooLarge {
        bytes: usize,
        limit: usize,
    },
}

impl Unanswered {
    /// Converts this into the result of `ask`.
    ///
    /// If an earlier session accepted the question, the answer was lost with that session. That counts as a
    /// success without an answer.
    pub(super) fn into_ask_result(self) -> Result<Option<Message>, AnswerError> {
        Err(match self {
            Self::AcceptedEarlier => return Ok(None),
            Self::Refused(refusal) if refusal.is_temporary() => {
                AnswerError::Failed { reason: refusal.reason().to_owned() }
            }
            Self::Refused(refusal) => AnswerError::Refused { reason: refusal.reason().to_owned() },
            Self::SessionOver => AnswerError::SessionOver,
            Self::TooLarge { bytes, limit } => AnswerError::TooLarge { bytes, limit },
        })
    }
}

impl From<Unanswered> for CallError {
    /// Converts the reason why a question got no answer into the error of a call. If an earlier session
    /// accepted the call, the answer was lost with that session.
    fn from(why: Unanswered) -> Self {
        match why {
            Unanswered::AcceptedEarlier | Unanswered::SessionOver => Self::SessionOver,
            Unanswered::Refused(refusal) => Self::Refused(refusal),
            Unanswered::TooLarge { bytes, limit } => Self::TooLarge { bytes, limit },
        }
    }
}

/// A client's outgoing and incoming questions.
#[derive(Debug, Default)]
pub(super) struct ClientQuestions {
    run_id: u64,
    questions_asked: u64,
    /// The questions that wait for an answer. Each has a level once a node has stored it.
    open: BTreeMap<PushKey, Option<Level>>,
    /// The calls and the changes of shared states that were never sent.
    pub(super) changes: BTreeSet<PushKey>,
    /// The questions and answers that no node is known to have stored, except those that wait in the backlog.
    unacknowledged: VecDeque<UnacknowledgedQuestion>,
    /// The unanswered calls that only their node has stored. The backlog limits their number.
    unreplicated: Vec<UnacknowledgedQuestion>,
    backlog: Backlog<UnacknowledgedQuestion>,
    withdrawals: Withdrawals,
    /// The last report of a gap that only this client has seen.
    last_report: Option<PushKey>,
    answered: VecDeque<(PushKey, Answer)>,
    /// The questions to the client that its application has not received, by their ids.
    incoming: VecDeque<(String, Message)>,
    /// The same for the rounds of questions to a device.
    rounds: VecDeque<(String, Round)>,
}

#[derive(Debug)]
struct UnacknowledgedQuestion {
    key: PushKey,
    message: Message,
    order: Order,
    /// When the caller gives up, on the wait clock.
    deadline: Option<Instant>,
    /// The deadline on the node's clock, from when the question is first sent until it is answered.
    until: Option<u64>,
    /// True once it is sent on this connection.
    is_sent: bool,
    first_sent: FirstSent,
}

impl UnacknowledgedQuestion {
    const fn new(key: PushKey, message: Message, order: Order) -> Self {
        let first_sent = FirstSent::Nowhere;
        Self { key, message, order, deadline: None, until: None, is_sent: false, first_sent }
    }

    fn is_unsent_to(&self, channel: &str) -> bool {
        !self.is_sent && Envelope::topic_of(&self.message) == Some(channel)
    }

    /// Returns the frame. A resent change names the session in which it was first sent, so that no node handles it twice.
    fn frame(&self) -> FromClient {
        let push = |message, was| FromClient::Push { key: self.key.clone(), message, was };
        // The node would close the connection for a frame that an addition makes too long.
        let fits = |frame: &FromClient| frame.encode().len() <= MAX_MESSAGE_BYTES;
        let was = match self.first_sent {
            FirstSent::In(earlier) if fits(&push(self.message.clone(), vec![earlier])) => {
                vec![earlier]
            }
            _ => Vec::new(),
        };
        let timed = self.until.and_then(|until| with_deadline(&self.message, until));
        let timed = timed.map(|message| push(message, was.clone())).filter(fits);
        timed.unwrap_or_else(|| push(self.message.clone(), was))
    }
}

/// What a question must not overtake. `after` is the last push that was made before it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Order {
    /// Nothing: answers and requests about channels reach no handler.
    None,
    /// All pushes, and the other questions of this order. Raw routes have it.
    Common { after: PushSerial },
    /// The pushes and questions to its own channel.
    OfChannel { after: PushSerial },
}

/// Where a change was first sent. A node does not accept it again if that session had it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum FirstSent {
    /// It was never sent, or is no change. Another question needs its answer, so it is asked again.
    Nowhere,
    InThisSession,
    In(SessionId),
}

impl ClientQuestions {
    /// How many questions to the client may wait. Further ones are refused.
    const MAX_INCOMING: usize = 64;

    /// The same for rounds. As many more may be in progress.
    pub(super) const MAX_ROUNDS: usize = 4_096;

    /// How many of the application's questions may be sent and not acknowledged, answered or not. Further ones wait.
    /// A node must recognize all that are sent again, and a released one remembers only 64 of an ended session.
    const WINDOW: usize = 32;

    pub(super) fn new(dice: &mut Dice) -> Self {
        Self { run_id: dice.roll(), ..Self::default() }
    }

    /// Queues a question that may overtake pushes, and returns its key.
    pub(super) fn ask(&mut self, message: Message) -> PushKey {
        let key = self.open_next();
        self.queue_unordered(key.clone(), message);
        key
    }

    /// Lets the node warn that two runs of a handler have sent this client different data. One report is open at a time.
    pub(super) fn report_other_data(&mut self, topic: &str) {
        if self.last_report.as_ref().is_none_or(|key| !self.is_open(key)) {
            let request = Request { differs: Some(topic.to_owned()), ..Request::default() };
            self.last_report = Some(self.ask(Envelope::Request(request).encode()));
        }
    }

    /// Queues a question to the handler, between the push with this serial and the next one.
    pub(super) fn ask_after(&mut self, push: PushSerial, message: Message) -> PushKey {
        let key = self.open_next();
        let order = Order::Common { after: push };
        self.unacknowledged.push_back(UnacknowledgedQuestion::new(key.clone(), message, order));
        key
    }

    /// Does the same as [`ask_after`](Self::ask_after) for a channel that has its own order.
    pub(super) fn ask_apart(
        &mut self,
        channel: &str,
        push: PushSerial,
        message: Message,
        deadline: Option<Instant>,
    ) -> PushKey {
        let key = self.open_next();
        let bytes = message.len();
        let order = Order::OfChannel { after: push };
        let mut call = UnacknowledgedQuestion::new(key.clone(), message, order);
        call.deadline = deadline;
        self.backlog.push(channel, key.clone(), call, bytes);
        key
    }

    /// Cancels a question that has no answer yet, so that it is not sent any more.
    pub(super) fn forget(&mut self, key: &PushKey) {
        // A stored question keeps its place until its answer comes.
        if !self.is_stored(key) {
            self.backlog.remove(key);
        }
        self.close(key);
    }

    /// Cancels a call to a channel that has its own order. If the call was sent, asks the node not to begin it.
    pub(super) fn withdraw(&mut self, key: &PushKey) {
        if self.backlog.is_waiting(key) {
            self.backlog.remove(key);
        } else if self.is_open(key) {
            self.withdrawals.calls.push(key.clone());
        }
        self.close(key);
    }

    fn close(&mut self, key: &PushKey) {
        if self.open.remove(key).is_some() {
            self.changes.remove(key);
            self.unreplicated.retain(|call| call.key != *key);
            self.unacknowledged.retain(|unacknowledged| unacknowledged.key != *key);
        }
    }

    /// Queues the client's answer to the question `id` from the node's application, or its reason to refuse.
    pub(super) fn answer(&mut self, id: &str, answer: Result<Message, String>) {
        let key = PushKey::answer(id, answer.is_err());
        let message = answer.unwrap_or_else(Message::text);
        let bytes =
            FromClient::Push { key: key.clone(), message: message.clone(), was: Vec::new() }
                .encode()
                .len();
        if bytes <= MAX_MESSAGE_BYTES {
            self.queue_unordered(key, message);
        } else {
            // Never send an oversized answer: the node would close the connection on every resend.
            let reason = format!("the answer has {bytes} bytes; the limit is 1 MiB");
            let is_refused = true;
            self.queue_unordered(PushKey::answer(id, is_refused), reason.into());
        }
    }

    /// Handles a new connection, or the end of a post: what is not stored is sent again.
    pub(super) fn handle_connected(&mut self) {
        for unacknowledged in &mut self.unacknowledged {
            unacknowledged.is_sent = false;
        }
    }

    /// Handles a session that continues on another node. If the previous node `was_lost`, it would never answer the
    /// calls that only it had. So those are sent again.
    pub(super) fn handle_move(&mut self, was_lost: bool) {
        self.repeat_withdrawals();
        if was_lost {
            self.backlog.retain(|key| self.open.contains_key(key));
            for call in self.unreplicated.drain(..).rev() {
                self.unacknowledged.push_front(UnacknowledgedQuestion { is_sent: false, ..call });
            }
        }
    }

    /// Handles a gap in the session's private topic, which may have held the answer to any stored question.
    pub(super) fn handle_lost_answers(&mut self) {
        self.forget_withdrawal_request();
        self.backlog.retain(|key| self.open.get(key) == Some(&None));
    }

    /// Handles a new session. Questions that were stored in the old session fail, because nobody will answer them.
    /// The others are sent again, unless they were answered.
    pub(super) fn handle_new_session(&mut self, earlier: SessionId) {
        self.fail_open_questions(|is_stored| is_stored, &Unanswered::SessionOver);
        self.unacknowledged.retain(|unacknowledged| {
            unacknowledged.order == Order::None || self.open.contains_key(&unacknowledged.key)
        });
        for unacknowledged in &mut self.unacknowledged {
            if unacknowledged.first_sent == FirstSent::InThisSession {
                unacknowledged.first_sent = FirstSent::In(earlier);
            }
        }
        self.handle_connected();
    }

    /// Fails the questions in the range `numbers`, because they belong to a previous user. The range counts this
    /// client's questions from 0, whereas their keys count from 1.
    ///
    /// A range from 0 discards everything except the later questions. That includes the questions that the node has
    /// asked this client, and the client's unacknowledged answers to them.
    pub(super) fn discard_writes(&mut self, numbers: Range<u64>) {
        let (run_id, others) = (self.run_id, numbers.end..self.questions_asked);
        let later: BTreeSet<_> =
            others.map(|number| PushKey::question(run_id, number + 1)).collect();
        let keys: Vec<_> = if numbers.start == 0 {
            self.incoming.clear();
            self.rounds.clear();
            self.unacknowledged.retain(|unacknowledged| later.contains(&unacknowledged.key));
            self.open.keys().filter(|key| !later.contains(key)).cloned().collect()
        } else {
            numbers.map(|number| PushKey::question(run_id, number + 1)).collect()
        };
        for key in keys {
            self.handle_answer(&key, Err(Unanswered::SessionOver));
        }
    }

    /// Fails each unsent question to a channel for which `refusal_of` returns a refusal.
    pub(super) fn refuse_waiting<'a>(&mut self, refusal_of: impl Fn(&str) -> Option<&'a Refusal>) {
        let waiting = self.unacknowledged.iter().filter(|unacknowledged| !unacknowledged.is_sent);
        let stalled = self.backlog.channels().filter(|channel| refusal_of(channel).is_some());
        let waiting = waiting.chain(stalled.flat_map(|channel| self.backlog.waiting(channel)));
        let refused = waiting.filter_map(|UnacknowledgedQuestion { key, message, .. }| {
            Some((key.clone(), refusal_of(Envelope::topic_of(message)?)?.clone()))
        });
        for (key, refusal) in refused.collect::<Vec<_>>() {
            self.handle_answer(&key, Err(Unanswered::Refused(refusal)));
        }
    }

    /// Returns how many questions were asked.
    pub(super) const fn asked(&self) -> u64 {
        self.questions_asked
    }

    /// Handles an acknowledgement: a node has stored this question or answer.
    pub(super) fn handle_acknowledged(&mut self, key: &PushKey, level: Level) {
        let at = self.unacknowledged.iter().position(|question| question.key == *key);
        let question = at.and_then(|at| self.unacknowledged.remove(at));
        let Some(stored) = self.open.get_mut(key) else { return };
        *stored = Some(level);
        if level != Level::Replicated {
            self.unreplicated.extend(
                question.filter(|question| matches!(question.order, Order::OfChannel { .. })),
            );
        }
    }

    /// Completes the question with this `key`, and queues the answer or refusal for its caller. The key may also name
    /// an answer of this client that the node has refused.
    ///
    /// Stops resending it, with one exception: an application's question that got an answer stays queued until it is
    /// acknowledged.
    pub(super) fn handle_answer(&mut self, key: &PushKey, answer: Answer) {
        self.unacknowledged.retain_mut(|question| {
            if question.key != *key {
                return true;
            }
            question.until = None; // It has begun in time, and another node may have to repeat its events.
            question.order != Order::None && answer.is_ok()
        });
        self.unreplicated.retain(|call| call.key != *key);
        self.backlog.remove(key);
        self.changes.remove(key);
        if self.open.remove(key).is_some() {
            self.answered.push_back((key.clone(), answer));
        }
    }

    /// Handles a question from the application on the node.
    pub(super) fn handle_question(&mut self, id: String, message: Message) {
        match message.parse_json() {
            Ok(round) if self.rounds.len() < Self::MAX_ROUNDS => self.rounds.push_back((id, round)),
            Err(_) if self.incoming.len() < Self::MAX_INCOMING => {
                self.incoming.push_back((id, message))
            }
            _ => self.answer(&id, Err("the client has too many questions".to_owned())),
        }
    }

    /// Returns the next question of the common order, if it was asked before the push with this serial.
    pub(super) fn poll_before(&mut self, push: PushSerial) -> Option<FromClient> {
        if self.is_window_full() {
            return None;
        }
        self.poll_first(
            |question| matches!(question.order, Order::Common { after } if after < push),
        )
    }

    /// Returns the next question to a channel that has its own order.
    ///
    /// `may_send` gets the channel, and the last push before the question. `node_time` converts a deadline.
    pub(super) fn poll_apart(
        &mut self,
        may_send: impl Fn(&str, PushSerial) -> bool,
        node_time: impl FnOnce(Instant) -> Option<u64>,
    ) -> Option<FromClient> {
        if self.is_window_full() {
            return None;
        }
        let unacknowledged = &self.unacknowledged;
        let is_ready = |call: &UnacknowledgedQuestion| {
            let Order::OfChannel { after } = call.order else { return false };
            let channel = Envelope::topic_of(&call.message).unwrap_or_default();
            let mut earlier = unacknowledged.iter().take_while(|other| other.key != call.key);
            may_send(channel, after) && !earlier.any(|other| other.is_unsent_to(channel))
        };
        if let Some(at) = unacknowledged.iter().position(|call| !call.is_sent && is_ready(call)) {
            return Some(self.send(at));
        }
        let mut call = self.backlog.poll_next(is_ready)?;
        call.until = call.deadline.and_then(node_time);
        self.unacknowledged.push_back(call);
        Some(self.send(self.unacknowledged.len() - 1))
    }

    /// Returns the next request about channels, or answer to the node.
    pub(super) fn poll_transmit(&mut self) -> Option<FromClient> {
        self.poll_first(|question| question.order == Order::None)
    }

    /// Returns the next request about channels.
    pub(super) fn poll_request(&mut self) -> Option<FromClient> {
        self.poll_first(|question| question.order == Order::None && question.key.is_question())
    }

    /// Returns the next result of a question.
    pub(super) fn poll_answered(&mut self) -> Option<(PushKey, Answer)> {
        self.answered.pop_front()
    }

    /// Returns the questions of the common order that no node is known to have stored.
    pub(super) fn common_messages(&self) -> impl Iterator<Item = &Message> {
        self.common().map(|(question, _)| &question.message)
    }

    /// Returns whether the push with this serial must wait for an earlier question of the common order.
    pub(super) fn holds_up(&self, push: PushSerial) -> bool {
        self.common().find(|(question, _)| !question.is_sent).is_some_and(|(_, after)| after < push)
    }

    /// Returns whether a push must wait for an earlier question in the own order of its channel.
    pub(super) fn holds_up_in(&self, channel: &str, push: PushSerial) -> bool {
        let unsent = self.unacknowledged.iter().filter(|question| question.is_unsent_to(channel));
        let first = unsent.chain(self.backlog.waiting(channel)).next();
        first.is_some_and(|call| matches!(call.order, Order::OfChannel { after } if after < push))
    }

    /// Returns whether a channel has unanswered questions in an order of its own.
    pub(super) fn has_backlog(&self, channel: &str) -> bool {
        self.backlog.has_channel(channel)
    }

    /// Returns whether any question waits for its answer. Requests about channels are questions too.
    pub(super) fn are_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns whether a question still waits for its answer.
    pub(super) fn is_open(&self, key: &PushKey) -> bool {
        self.open.contains_key(key)
    }

    /// Returns whether a node has stored a question that still waits for its answer.
    pub(super) fn is_stored(&self, key: &PushKey) -> bool {
        self.open.get(key).is_some_and(Option::is_some)
    }

    /// Returns whether an incoming question waits for the client's application.
    pub(super) fn has_incoming(&self) -> bool {
        !self.incoming.is_empty() || !self.rounds.is_empty()
    }

    /// Returns the next incoming question for the client's application.
    pub(super) fn poll_incoming(&mut self) -> Option<(String, Message)> {
        self.incoming.pop_front()
    }

    pub(super) fn poll_round(&mut self) -> Option<(String, Round)> {
        self.rounds.pop_front()
    }

    /// Returns the unacknowledged questions of the common order, each with the last push before it.
    fn common(&self) -> impl Iterator<Item = (&UnacknowledgedQuestion, PushSerial)> {
        self.unacknowledged.iter().filter_map(|question| match question.order {
            Order::Common { after } => Some((question, after)),
            Order::None | Order::OfChannel { .. } => None,
        })
    }

    fn is_window_full(&self) -> bool {
        let sent = self.unacknowledged.iter().filter(|question| question.is_sent);
        sent.filter(|question| question.order != Order::None).nth(Self::WINDOW - 1).is_some()
    }

    fn open_next(&mut self) -> PushKey {
        self.questions_asked += 1;
        let key = PushKey::question(self.run_id, self.questions_asked);
        self.open.insert(key.clone(), None);
        key
    }

    /// Queues a request about channels or an answer. These may overtake pushes.
    fn queue_unordered(&mut self, key: PushKey, message: Message) {
        self.unacknowledged.push_back(UnacknowledgedQuestion::new(key, message, Order::None));
    }

    /// Returns the first unsent question or answer that `is_due` accepts, and marks it as sent.
    fn poll_first(
        &mut self,
        is_due: impl Fn(&UnacknowledgedQuestion) -> bool,
    ) -> Option<FromClient> {
        let mut questions = self.unacknowledged.iter();
        let at = questions.position(|question| !question.is_sent && is_due(question))?;
        Some(self.send(at))
    }

    fn send(&mut self, at: usize) -> FromClient {
        let question = &mut self.unacknowledged[at];
        question.is_sent = true;
        if self.changes.remove(&question.key) {
            question.first_sent = FirstSent::InThisSession;
        }
        question.frame()
    }

    /// Fails the open questions that `is_selected` accepts, and gives up all withdrawals. The argument of `is_selected`
    /// is true if a node has stored the question.
    fn fail_open_questions(&mut self, is_selected: impl Fn(bool) -> bool, error: &Unanswered) {
        self.forget_withdrawal_request();
        self.withdrawals.calls.clear();
        self.unreplicated.clear();
        for (key, _) in self.open.extract_if(.., |_, stored| is_selected(stored.is_some())) {
            self.unacknowledged.retain(|unacknowledged| unacknowledged.key != key);
            self.answered.push_back((key, Err(error.clone())));
        }
        self.backlog.retain(|key| self.open.contains_key(key));
    }
}

/// The application's function that answers questions.
#[derive(Clone)]
pub(super) struct AnswerCallback(pub(super) Arc<dyn Fn(Message) -> AnswerFuture + Send + Sync>);

type AnswerFuture = BoxFuture<'static, Result<Message, String>>;

impl fmt::Debug for AnswerCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Answering")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(questions: &mut ClientQuestions) -> Vec<String> {
        let next = || match questions.poll_transmit()? {
            FromClient::Push { message, .. } => message.as_text().map(str::to_owned),
            _ => None,
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_question_is_sent_on_each_connection_until_it_is_stored_and_answered_once() {
        let mut questions = ClientQuestions::new(&mut Dice::new(7));
        let (first, second) = (questions.ask("a".into()), questions.ask("b".into()));
        assert_eq!(sent(&mut questions), ["a", "b"]);
        questions.handle_acknowledged(&first, Level::Local);
        questions.handle_connected();
        assert_eq!(sent(&mut questions), ["b"]);
        questions.handle_answer(&second, Ok(None));
        questions.handle_answer(&second, Ok(Some("late".into())));
        assert_eq!(questions.poll_answered(), Some((second, Ok(None))));
        questions.handle_new_session(SessionId::from_bits(1));
        assert_eq!(questions.poll_answered(), Some((first, Err(Unanswered::SessionOver))));
        assert_eq!((sent(&mut questions).len(), questions.poll_answered()), (0, None));
    }

    #[test]
    fn an_answered_call_is_resent_in_its_session_until_it_is_acknowledged() {
        let is_resent = |end: fn(&mut ClientQuestions, &PushKey)| {
            let mut questions = ClientQuestions::new(&mut Dice::new(7));
            let key = questions.ask_after(0, "a".into());
            assert!(questions.poll_before(1).is_some());
            questions.handle_answer(&key, Ok(None));
            questions.forget(&key); // As its caller does in the end.
            end(&mut questions, &key);
            questions.handle_connected();
            questions.poll_before(1).is_some()
        };
        assert!(is_resent(|_, _| ()));
        assert!(!is_resent(|questions, key| questions.handle_acknowledged(key, Level::Local)));
        assert!(!is_resent(|questions, _| questions.handle_new_session(SessionId::from_bits(1))));
        assert!(!is_resent(
            |questions, key| questions.handle_answer(key, Err(Unanswered::AcceptedEarlier))
        ));
    }

    #[test]
    fn an_unanswered_call_that_only_a_lost_node_had_is_sent_again_in_its_order() {
        let calls = |questions: &mut ClientQuestions| -> Vec<_> {
            std::iter::from_fn(|| questions.poll_apart(|_, _| true, |_| None)).collect()
        };
        let mut questions = ClientQuestions::new(&mut Dice::new(7));
        let keys = [(); 6].map(|()| questions.ask_apart("/room", 0, "call".into(), None));
        let first = calls(&mut questions);
        questions.handle_acknowledged(&keys[0], Level::Replicated);
        for key in &keys[1..5] {
            questions.handle_acknowledged(key, Level::Local);
        }
        questions.handle_answer(&keys[1], Ok(None));
        questions.withdraw(&keys[2]);
        questions.handle_move(true);
        questions.handle_connected();
        assert_eq!(calls(&mut questions), first[3..]);
    }

    #[test]
    fn only_an_acknowledgement_makes_room_for_a_further_call() {
        let mut questions = ClientQuestions::new(&mut Dice::new(7));
        let keys = [(); 33].map(|()| questions.ask_after(1, "call".into()));
        assert_eq!(std::iter::from_fn(|| questions.poll_before(2)).count(), 32);
        questions.handle_answer(&keys[0], Ok(None));
        assert!(questions.poll_before(2).is_none());
        assert_eq!([1, 2].map(|push| questions.holds_up(push)), [false, true]);
        questions.ask("subscription".into());
        assert_eq!(sent(&mut questions), ["subscription"]);
        questions.handle_acknowledged(&keys[0], Level::Local);
        assert!(questions.poll_before(2).is_some());
        assert!(!questions.holds_up(2));
    }

    #[test]
    fn a_question_that_is_given_up_is_not_sent_any_more() {
        let mut questions = ClientQuestions::new(&mut Dice::new(7));
        let given_up = questions.ask("a".into());
        questions.forget(&given_up);
        assert!(sent(&mut questions).is_empty());
    }

    #[test]
    fn an_answer_that_is_too_long_becomes_a_refusal() {
        let mut questions = ClientQuestions::default();
        questions.answer("1.2", Ok("x".repeat(MAX_MESSAGE_BYTES).into()));
        let Some(FromClient::Push { key, message, .. }) = questions.poll_transmit() else {
            panic!("nothing is sent")
        };
        assert_eq!(key, PushKey::answer("1.2", true));
        assert!(message.as_text().unwrap().ends_with("the limit is 1 MiB"));
    }

    #[test]
    fn a_refused_answer_is_not_sent_again() {
        let mut questions = ClientQuestions::default();
        questions.answer("1.2", Ok("a".into()));
        let refused = Unanswered::Refused(Refusal::new("413"));
        questions.handle_answer(&PushKey::answer("1.2", false), Err(refused));
        questions.handle_connected();
        assert!(sent(&mut questions).is_empty());
    }
}
