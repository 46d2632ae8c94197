//! The call that a task handles: what it has published, where its key is unique, and where its answer goes.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Instant,
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest;
use tokio_util::sync::CancellationToken;

use super::{CallTally, Hub, Incident, NotSafe, asked_questions::AskedQuestions, joined::Joined};
use crate::{
    id::{MessageId, Principal, PushKey, SessionId, TopicName},
    message::Message,
    proto::{
        AttachmentKey, Core, Demand, Dismissal, HandlerRun, PushFacts, Reach, Recipients, Refused,
    },
};

/// The length of a push id, in digest bytes. It is long enough to rule out collisions.
const ID_BYTES: usize = 16;

/// The set of pushes within which a push key is unique.
#[derive(Clone, Debug)]
pub(crate) enum PushScope {
    /// Those of one session.
    Session(SessionId),
    /// Those of one user's sessions with this path. All guests share a scope, in which their random keys keep them
    /// apart: no client learns the keys of another.
    User { path: TopicName, principal: Option<Principal> },
}

impl PushScope {
    /// Returns the id of a push. Applications store it, so every version must return the same one.
    pub(crate) fn id_of(&self, key: &PushKey) -> String {
        let key = key.lasting();
        let text = match self {
            Self::Session(session) => format!("{session} {key}"),
            // Only the principal can contain a line feed, and it comes last.
            Self::User { path, principal } => {
                format!("{path}\n{key}\n{}", principal.as_ref().map_or("", Principal::as_str))
            }
        };
        let digest = digest::digest(&digest::SHA256, text.as_bytes());
        URL_SAFE_NO_PAD.encode(&digest.as_ref()[..ID_BYTES])
    }
}

tokio::task_local! {
    /// The call that this task handles. The tasks that a handler spawns have none.
    static CALL: CurrentCall;
}

/// A client's message, while its handler runs.
pub(crate) struct CurrentCall {
    session: SessionId,
    /// `None` if the call is not stored.
    push: Option<(PushKey, PushScope)>,
    /// The id that follows from the key that the client has given the call.
    #[cfg_attr(not(feature = "live"), expect(dead_code, reason = "only calls have keys"))]
    keyed_id: OnceCell<String>,
    transaction: TransactionFacts,
    run: RefCell<HandlerRun>,
    /// The route of the running handler, and its name in a channel.
    handler: RefCell<Option<(Arc<str>, Option<&'static str>)>>,
    tally: RefCell<CallTally>,
    asked: RefCell<AskedQuestions>,
    /// True while the client waits for an answer that only its session can carry.
    awaits_answer: Cell<bool>,
    /// Which peers must have what the call has written, if it has written anything.
    written: Cell<Option<Reach>>,
    /// True once a handler of an `App` has begun without a transaction.
    has_plain_run: Cell<bool>,
    /// What this run of an `App`'s handler has read of maps. `None` before it begins, so a guard's reads do not count.
    map_reads: RefCell<Option<MapReads>>,
    /// What the handler of a channel has returned.
    answer: Cell<Option<Message>>,
    /// The dismissals that would have ended that session. They are carried out when this is dropped.
    dismissals: RefCell<Vec<(Arc<Hub>, Dismissal)>>,
    /// The connection that a recheck has left open for the answer. It is closed when this is dropped.
    rechecked: RefCell<Option<(Arc<Hub>, AttachmentKey)>>,
}

/// What matters only if the handler runs in a transaction.
#[derive(Default)]
#[cfg_attr(not(feature = "sqlx-0_9"), allow(dead_code, reason = "there is no database"))]
struct TransactionFacts {
    /// When the client gives the call up, in Unix milliseconds.
    until: Option<u64>,
    local_id: OnceCell<String>,
    is_open: Cell<bool>,
    joined: RefCell<Joined>,
}

/// What one run has read of the map of each topic. It allocates nothing before the first read, and ends with the run.
#[derive(Default)]
#[cfg_attr(not(feature = "live"), expect(dead_code, reason = "only `live` has maps"))]
struct MapReads(BTreeMap<TopicName, ReadKeys>);

#[cfg_attr(not(feature = "live"), expect(dead_code, reason = "only `live` has maps"))]
enum ReadKeys {
    All,
    Only(BTreeSet<String>),
}

#[cfg(feature = "live")]
impl MapReads {
    fn add_key(&mut self, topic: &TopicName, key: String) {
        let read = self.0.entry(topic.clone()).or_insert(ReadKeys::Only(BTreeSet::new()));
        if let ReadKeys::Only(keys) = read {
            keys.insert(key);
        }
    }

    fn add_all_keys(&mut self, topic: &TopicName) {
        self.0.insert(topic.clone(), ReadKeys::All);
    }

    fn contains(&self, topic: &TopicName, key: &str) -> bool {
        self.0.get(topic).is_some_and(|read| match read {
            ReadKeys::All => true,
            ReadKeys::Only(keys) => keys.contains(key),
        })
    }
}

impl CurrentCall {
    /// Describes the runs of a push on this node.
    pub(crate) fn of_push(
        session: SessionId,
        key: &PushKey,
        facts: PushFacts,
        scope: PushScope,
        until: Option<u64>,
    ) -> Self {
        let run = HandlerRun::of_push(session, key.clone(), facts);
        let mut call = Self::new(session, run, key.is_question());
        call.push = Some((key.clone(), scope));
        call.transaction.until = until;
        call
    }

    /// Describes all runs of a call that is not stored.
    pub(crate) fn unstored(session: SessionId, awaits_answer: bool) -> Self {
        Self::new(session, HandlerRun::unstored(), awaits_answer)
    }

    fn new(session: SessionId, run: HandlerRun, awaits_answer: bool) -> Self {
        Self {
            session,
            push: None,
            keyed_id: OnceCell::new(),
            transaction: TransactionFacts::default(),
            run: run.into(),
            awaits_answer: awaits_answer.into(),
            written: Cell::default(),
            has_plain_run: Cell::default(),
            map_reads: RefCell::default(),
            answer: Cell::default(),
            handler: RefCell::default(),
            tally: RefCell::default(),
            asked: RefCell::default(),
            dismissals: RefCell::default(),
            rechecked: RefCell::default(),
        }
    }

    /// Makes this the current call of `handler`, which must also send the answer.
    pub(crate) fn during<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CALL.scope(self, handler)
    }

    /// Begins the next run of the current call.
    pub(crate) fn restart() {
        CALL.with(|call| {
            call.run.borrow_mut().restart();
            call.asked.borrow_mut().restart();
            call.map_reads.take();
            if let Some((key, _)) = &call.push {
                call.awaits_answer.set(key.is_question());
            }
        });
    }

    /// Takes what the handler of a channel has returned for the current call.
    pub(crate) fn take_answer() -> Option<Message> {
        CALL.with(|call| call.answer.take())
    }

    /// Notes that the current call has written something, for which its answer must wait. Returns false outside a call.
    pub(crate) fn try_note_write(reach: Reach) -> bool {
        CALL.try_with(|call| call.written.set(call.written.get().max(Some(reach)))).is_ok()
    }

    /// Notes that the current call has emitted an event or has written to a map, or has repeated either.
    pub(crate) fn note_emit(reach: Reach) {
        Self::with_run(|run| run.has_emitted = true);
        Self::try_note_write(reach);
    }

    /// Returns what an answer that is given now must wait for. Outside a call, anything may have been written for it.
    pub(crate) fn unmet_demand(hub: &Hub) -> Option<Demand> {
        hub.unmet_demand(CALL.try_with(|call| call.written.get()).unwrap_or(Some(Reach::Copies))?)
    }

    /// Returns whether a handler of an `App` has run for the current call, without a transaction, and has emitted nothing.
    pub(crate) fn was_silent() -> bool {
        CALL.with(|call| call.has_plain_run.get() && !call.run.borrow().has_emitted)
    }

    /// Records which handler runs the current call, for warnings.
    pub(crate) fn set_handler(route: &Arc<str>, name: Option<&'static str>) {
        let _ = CALL.try_with(|call| call.handler.replace(Some((Arc::clone(route), name))));
    }

    /// Returns whether the current call has dismissed its own session.
    pub(crate) fn has_dismissed_caller() -> bool {
        CALL.try_with(|call| !call.dismissals.borrow().is_empty()).unwrap_or(false)
    }

    /// Returns the session of the current call, if its client waits for an answer.
    pub(crate) fn waiting_session() -> Option<SessionId> {
        CALL.try_with(|call| call.awaits_answer.get().then_some(call.session)).ok()?
    }

    /// Closes the connection `key` once the current call is answered.
    pub(super) fn close_afterwards(hub: &Arc<Hub>, key: AttachmentKey) {
        CALL.with(|call| call.rechecked.replace(Some((Arc::clone(hub), key))));
    }

    /// Changes the run of the current call, if there is one.
    pub(crate) fn with_run<T>(change: impl FnOnce(&mut HandlerRun) -> T) -> Option<T> {
        CALL.try_with(|call| change(&mut call.run.borrow_mut())).ok()
    }

    /// Changes the tally of the current call, if there is one.
    pub(crate) fn with_tally<T>(change: impl FnOnce(&mut CallTally) -> T) -> Option<T> {
        CALL.try_with(|call| change(&mut call.tally.borrow_mut())).ok()
    }

    /// Returns whether the current call's handler runs in a transaction. An effect that cannot join that must fail.
    pub(crate) fn is_in_transaction() -> bool {
        CALL.try_with(|call| call.transaction.is_open.get()).unwrap_or(false)
    }

    /// Changes what has joined the current call's transaction. Returns `None` outside a call.
    pub(crate) fn with_joined<T>(change: impl FnOnce(&mut Joined) -> T) -> Option<T> {
        CALL.try_with(|call| change(&mut call.transaction.joined.borrow_mut())).ok()
    }

    /// Publishes a message, unless it repeats one that an earlier run of the current call has published.
    pub(crate) fn publish(
        core: &mut Core,
        topic: &TopicName,
        to: Recipients,
        message: Message,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        if CALL.try_with(|_| ()).is_err() {
            return core.publish(topic, to, message, now);
        }
        CALL.with(|call| core.publish_in_run(&mut call.run.borrow_mut(), topic, to, message, now))
    }
}

#[cfg(feature = "live")]
impl CurrentCall {
    pub(crate) fn set_answer(answer: Option<Message>) {
        let _ = CALL.try_with(|call| call.answer.set(answer));
    }

    /// Notes that the current call's handler begins, and takes no transaction.
    pub(crate) fn note_plain_run() {
        let _ = CALL.try_with(|call| {
            call.has_plain_run.set(true);
            call.map_reads.replace(Some(MapReads::default()));
        });
    }

    /// Notes that the running handler of an `App`, if there is one, reads a key of a map.
    pub(crate) fn note_key_read(topic: &TopicName, key: String) {
        Self::with_map_reads(|reads| reads.add_key(topic, key));
    }

    /// Notes that the running handler of an `App`, if there is one, reads all entries of a map.
    pub(crate) fn note_entries_read(topic: &TopicName) {
        Self::with_map_reads(|reads| reads.add_all_keys(topic));
    }

    /// Returns whether a handler of an `App` is running, and has read a key of a map in this run.
    pub(crate) fn has_read_key(topic: &TopicName, key: &str) -> bool {
        Self::with_map_reads(|reads| reads.contains(topic, key)).unwrap_or(false)
    }

    /// Writes to a map, unless that repeats an earlier run of the current call: see [`Core::write_map_in_run`].
    pub(crate) fn write_map(
        core: &mut Core,
        topic: &TopicName,
        key: &str,
        value: Option<&str>,
        now: Instant,
    ) -> Result<Option<MessageId>, crate::proto::MapRefused> {
        Self::with_run(|run| core.write_map_in_run(run, topic, key, value, now))
            .unwrap_or_else(|| core.write_map(topic, key, value, now).map(Some))
    }

    pub(crate) fn set_keyed_id(id: String) {
        let _ = CALL.try_with(|call| call.keyed_id.set(id));
    }

    /// Returns the id that the current call has on all nodes, if it is stored or has a key.
    pub(crate) fn id() -> Option<String> {
        let keyed = CALL.try_with(|call| call.keyed_id.get().cloned()).ok()?;
        keyed.or_else(|| current_push().map(|(key, scope)| scope.id_of(&key)))
    }

    /// Uses the current call's record of its questions to devices. Returns `None` outside a call.
    pub(crate) fn with_asked<T>(act: impl FnOnce(&mut AskedQuestions) -> T) -> Option<T> {
        CALL.try_with(|call| act(&mut call.asked.borrow_mut())).ok()
    }

    /// Returns whether a lost node may have begun the current call.
    pub(crate) fn is_inherited(hub: &Hub) -> bool {
        let push = CALL.try_with(|call| Some((call.session, call.push.as_ref()?.0.clone())));
        push.ok()
            .flatten()
            .is_some_and(|(session, key)| hub.read(|core| core.is_inherited(session, &key)))
    }

    fn with_map_reads<T>(act: impl FnOnce(&mut MapReads) -> T) -> Option<T> {
        CALL.try_with(|call| call.map_reads.borrow_mut().as_mut().map(act)).ok()?
    }
}

#[cfg(any(feature = "sqlx-0_9", feature = "tables"))]
impl CurrentCall {
    /// Returns a random id that all runs of a call share that is not stored.
    pub(crate) fn id_on_this_node() -> String {
        let random = || uuid::Uuid::new_v4().to_string();
        let shared = CALL.try_with(|call| call.transaction.local_id.get_or_init(random).clone());
        shared.unwrap_or_else(|_| random())
    }

    /// Returns whether the current call is stored, and another node has taken over its session.
    #[cfg(feature = "sqlx-0_9")]
    pub(crate) fn has_moved(hub: &Hub) -> bool {
        let has_moved = |call: &Self| {
            let owner = hub.read(|core| core.replica().owner(call.session));
            call.push.is_some() && owner.is_some_and(|owner| owner != hub.id())
        };
        CALL.try_with(has_moved).unwrap_or(false)
    }

    /// Returns whether the current call has expired or was withdrawn since it began.
    pub(crate) fn is_given_up(hub: &Hub) -> bool {
        use crate::base::clock;
        let is_given_up = |call: &Self| {
            let Some((key, _)) = &call.push else { return false };
            let is_late =
                call.transaction.until.is_some_and(|until| clock::steady_millis() >= until);
            hub.read(|core| {
                (is_late || core.is_call_withdrawn(call.session, key, clock::now()))
                    && !core.is_inherited(call.session, key)
            })
        };
        CALL.try_with(is_given_up).unwrap_or(false)
    }

    /// Runs a handler whose transaction is open.
    #[cfg(feature = "sqlx-0_9")]
    pub(crate) async fn in_transaction<T>(handler: impl Future<Output = T>) -> T {
        let set_open =
            |is_open| CALL.try_with(|call| call.transaction.is_open.set(is_open)).unwrap_or(());
        Self::with_joined(|joined| *joined = Joined::default());
        set_open(true);
        let _closing = scopeguard::guard((), |()| set_open(false));
        handler.await
    }
}

impl Drop for CurrentCall {
    fn drop(&mut self) {
        for (hub, dismissal) in self.dismissals.take() {
            // This fails only if the node is stopping. The caller then meets the guards of its next node.
            let _ = hub.try_change(|state, now| state.core.dismiss(dismissal, now));
        }
        if let Some((hub, key)) = self.rechecked.take() {
            hub.close_after_answer(key, self.push.as_ref().map(|(push, _)| push));
        }
    }
}

impl Hub {
    /// Takes access away. If that ends the session of the current call, the session first carries the answer.
    pub(crate) fn dismiss(self: &Arc<Self>, dismissal: Dismissal) -> Result<(), Refused> {
        let caller = CurrentCall::waiting_session();
        self.effect(|core, now| match caller {
            Some(caller) if dismissal.ends(caller, core.replica()) => {
                core.dismiss_all_but(caller, &dismissal, now)?;
                CALL.with(|call| call.dismissals.borrow_mut().push((Arc::clone(self), dismissal)));
                Ok(())
            }
            _ => core.dismiss(dismissal, now),
        })
    }

    /// Warns if the current call has just caused a gap in `topic`, by repeating an event with other data.
    pub(crate) fn warn_of_other_data(&self, topic: &TopicName) {
        if CurrentCall::with_run(|run| std::mem::take(&mut run.has_new_gap)) != Some(true) {
            return;
        }
        let handler = current_handler();
        // The name of a private topic has the session's secret id.
        let topic = topic.private_session().map_or(topic.as_str(), |_| "that of a session");
        self.warnings().note(Incident::SecondRun, handler, format_args!("the topic is {topic}"));
    }
}

/// Describes the handler of the current call.
fn current_handler() -> String {
    match CALL.with(|call| call.handler.borrow().clone()).unwrap_or_default() {
        (route, Some(name)) => format!("{name:?} of {route}"),
        (route, None) => route.to_string(),
    }
}

/// Returns the key of the push that this task handles, if `session` has sent it and waits for an answer.
pub(crate) fn current_question(session: SessionId) -> Option<PushKey> {
    let question = |call: &CurrentCall| {
        let (key, _) = call.push.as_ref()?;
        (call.session == session && call.awaits_answer.get()).then(|| key.clone())
    };
    CALL.try_with(question).ok()?
}

/// Records that the push which this task handles is answered.
pub(crate) fn set_answered() {
    let _ = CALL.try_with(|call| call.awaits_answer.set(false));
}

/// Returns the key of the push that this task handles, and where that key is unique.
pub(crate) fn current_push() -> Option<(PushKey, PushScope)> {
    CALL.try_with(|call| call.push.clone()).ok()?
}

/// Holds the answer to a call that is not a push, and so has no key by which an answer could find its client.
#[derive(Clone, Debug, Default)]
pub(crate) struct AnswerSlot {
    answer: Arc<OnceLock<(Option<Message>, Option<Demand>)>>,
    /// Is cancelled once nobody waits for the answer.
    pub(crate) unwanted: CancellationToken,
}

impl AnswerSlot {
    /// Sets the answer, and what must be safe before it may leave.
    pub(crate) fn set(&self, answer: Option<Message>, demand: Option<Demand>) {
        self.answer.get_or_init(|| (answer, demand));
    }

    /// Returns the answer as JSON, once it is safe. It is `null` if the handler has set none.
    pub(crate) async fn get(&self, hub: &Hub) -> Result<Message, NotSafe> {
        let (answer, demand) = self.answer.get().cloned().unwrap_or_default();
        if let Some(demand) = demand {
            hub.until_met(demand).await?;
        }
        Ok(answer.unwrap_or_else(|| Message::text("null")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    #[test]
    fn a_push_has_the_released_id() {
        let scope = PushScope::Session(derived::SESSION);
        assert_eq!(scope.id_of(&"a".parse().unwrap()), derived::text("push id"));
        assert_eq!(scope.id_of(&PushKey::event(7, 2)), derived::text("push id of an event"));
    }

    #[test]
    fn the_id_of_a_push_with_a_unique_key_depends_on_its_user() {
        let id = |user| {
            let path = TopicName::parse("/chat").unwrap();
            let scope = PushScope::User { path, principal: Principal::new(user).ok() };
            scope.id_of(&"0198c9c401234567.17".parse().unwrap())
        };
        assert_eq!(id("ana"), derived::text("push id of a user"));
        assert_eq!(id(""), derived::text("push id of a guest"));
        assert_ne!(id("ana"), id("bob"));
    }
}
