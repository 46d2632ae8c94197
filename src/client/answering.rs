//! Answers the [questions to a device](crate::message::question). The script's `answering.js` has the same rules.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};

use super::{channels::Hold, subscribing::Channel};
use crate::{
    base::clock,
    message::{
        Message,
        question::{Begin, Question, Reply, Round},
    },
    proto::wire::channels::OWN_USER,
};

/// How many tickets and how many answers are remembered. At the limit, the oldest is forgotten.
const MAX_REMEMBERED: usize = 4_096;

impl Channel {
    /// Answers a question that the server asks this client's user, with `User::ask`. Only the channel `@me` gets
    /// questions. A later function for the question replaces this one, and the end of the channel removes it.
    ///
    /// `answer` gets the question's data and its id, and returns an error to refuse. The id is the same if a handler
    /// runs again, and the client then repeats its answer or its refusal by itself.
    ///
    /// `answer` runs on the client's task, so it must not block.
    ///
    /// # Panics
    ///
    /// If this channel is not `@me`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::{client::Client, live::asking::Question};
    ///
    /// const STOP: Question<u32, bool> = Question::new("stop");
    ///
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.subscribe("@me").await?.answer(STOP, async |line, _id| match line {
    ///     1 | 2 => Ok(true),
    ///     _ => Err(format!("there is no line {line}")),
    /// });
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn answer<T, A, F, Fut>(&self, question: Question<T, A>, answer: F)
    where
        T: DeserializeOwned,
        A: Serialize,
        F: Fn(T, String) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<A, String>> + Send + 'static,
    {
        assert!(
            self.name == OWN_USER,
            "only the channel `@me` gets questions, not {:?}",
            self.name
        );
        let run = move |data: &RawValue, id: String| {
            let data = serde_json::from_str(data.get())
                .map_err(|error| format!("the data has another type: {error}"));
            let running = data.map(|data| answer(data, id));
            async { to_raw_value(&running?.await?).map_err(|error| error.to_string()) }.boxed()
        };
        let function = Function { hold: self.hold.clone(), run: Arc::new(run) };
        self.shared.answering.0.lock().functions.insert(question.name(), function);
    }
}

/// A client's functions for questions, and what it has promised and answered.
#[derive(Default)]
pub(super) struct Answering(Mutex<State>);

#[derive(Default)]
struct State {
    functions: BTreeMap<&'static str, Function>,
    tickets: VecDeque<Ticket>,
    /// The questions that have begun, by their ids.
    begun: VecDeque<(String, Shared<Answer>)>,
}

#[derive(Clone)]
struct Function {
    hold: Hold,
    run: Arc<Run>,
}

type Run = dyn Fn(&RawValue, String) -> Answer + Send + Sync;

type Answer = BoxFuture<'static, Result<Box<RawValue>, String>>;

/// An offer that the client has accepted.
struct Ticket {
    text: String,
    function: Function,
    at: Instant,
    at_unix_millis: u64,
}

impl Ticket {
    /// The monotonic clock may stop while the system sleeps, and the calendar may go back.
    fn age(&self) -> Duration {
        let by_calendar =
            Duration::from_millis(clock::unix_millis().saturating_sub(self.at_unix_millis));
        by_calendar.max(clock::now() - self.at)
    }
}

impl Answering {
    /// Handles one round of a question. Returns the reply, the reason to refuse, or `None` if the client stays silent.
    pub(super) async fn reply(&self, round: Round) -> Option<Result<Message, String>> {
        let reply = match round {
            Round::Offer(name) => Ok(self.accept(&name)),
            Round::Begin(begin) => self.begin(begin).await?,
        };
        Some(reply.and_then(|reply| Message::json(&reply).map_err(|error| error.to_string())))
    }

    fn accept(&self, name: &str) -> Reply {
        let mut state = self.0.lock();
        let function = state.functions.get(name).filter(|function| function.hold.is_active());
        let Some(function) = function.cloned() else { return Reply::Unknown };
        let text = uuid::Uuid::new_v4().to_string();
        let ticket = Ticket {
            text: text.clone(),
            function,
            at: clock::now(),
            at_unix_millis: clock::unix_millis(),
        };
        remember(&mut state.tickets, ticket);
        Reply::Ticket(text)
    }

    /// Runs the function if it is still in time. Returns `None` for an unknown ticket, which may have been used.
    async fn begin(
        &self,
        Begin { ticket, id, within_ms, data, .. }: Begin,
    ) -> Option<Result<Reply, String>> {
        let (ticket, earlier) = {
            let mut state = self.0.lock();
            let at = state.tickets.iter().position(|known| known.text == ticket)?;
            let earlier = state
                .begun
                .iter()
                .rfind(|(begun, _)| without_checksum(begun) == without_checksum(&id))
                .cloned();
            (state.tickets.remove(at)?, earlier)
        };
        match earlier {
            Some((begun, answer)) if begun == id => return Some(answer.await.map(Reply::Answer)),
            Some(_) => return Some(Ok(Reply::OtherData)),
            None => {}
        }
        if ticket.age() >= Duration::from_millis(within_ms) {
            return Some(Ok(Reply::Late));
        }
        let own_id = id.clone();
        let running = AssertUnwindSafe(async move { (ticket.function.run)(&data, own_id).await })
            .catch_unwind();
        let answer =
            running.map(|answer| answer.unwrap_or_else(|_| Err("the client failed".to_owned())));
        let answer = answer.boxed().shared();
        remember(&mut self.0.lock().begun, (id, answer.clone()));
        Some(answer.await.map(Reply::Answer))
    }
}

impl fmt::Debug for Answering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.lock().functions.keys()).finish()
    }
}

fn without_checksum(id: &str) -> &str {
    id.rsplit_once('.').map_or(id, |(place, _)| place)
}

fn remember<T>(latest: &mut VecDeque<T>, item: T) {
    if latest.len() == MAX_REMEMBERED {
        latest.pop_front();
    }
    latest.push_back(item);
}
