//! Asks a user's device, in [two rounds](crate::message::question).

use std::{
    collections::BTreeSet,
    mem,
    pin::pin,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, Stream, StreamExt, future::Fuse, stream::FuturesUnordered};
use scopeguard::ScopeGuard;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use thiserror::Error;
use tokio::time::{sleep, timeout};

use super::{topic::CANNOT_JOIN, users::User};
use crate::{
    base::clock,
    hub::CurrentCall,
    id::SessionId,
    message::{
        AnswerError, JsonError, Message,
        question::{Begin, Question, Reply, Round, distance},
    },
    proto::Backoff,
};

/// The pauses after which a node looks for further devices.
const LOOK_AGAIN: Backoff = Backoff::from_millis(50, 500);

/// How often a node that waits for an answer reads the calendar, and looks whether the device has connected again.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// How long a node waits for the user's other pages, once one has accepted an offer.
const COMPARE_FOR: Duration = Duration::from_millis(250);

/// How many offers of one question may be open. Further devices wait for their turn.
const MAX_OFFERS: usize = 64;

impl User {
    /// Asks one of this user's devices, and returns its answer. A device is a client that has a function for the
    /// question on its channel `@me`. One that connects within the time is asked too.
    ///
    /// At most one device begins, once, and never later than `within` from now.
    ///
    /// # Errors
    ///
    /// [`AskError`] says whether a device may have begun.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the question, and a page that has begun gets an abort signal. A device that has
    /// just received the question may still begin.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use exosphere::live::asking::{AskError, Question};
    ///
    /// const STOP: Question<u32, bool> = Question::new("stop");
    ///
    /// async fn stop(cluster: exosphere::ClusterHandle) -> Result<bool, AskError> {
    ///     cluster.user("press-7").ask(STOP, 2, Duration::from_secs(5)).await
    /// }
    /// ```
    #[doc(alias = "command", alias = "RPC", alias = "request")]
    pub async fn ask<T: Serialize, A: DeserializeOwned>(
        &self,
        question: Question<T, A>,
        data: T,
        within: Duration,
    ) -> Result<A, AskError> {
        let hub = &self.topic().hub;
        if CurrentCall::is_in_transaction() {
            return Err(AskError::InTransaction);
        }
        let _step = hub.own_work.begin_question();
        let deadline = Deadline::after(within);
        let data = serde_json::value::to_raw_value(&data);
        let data = data.map_err(|error| JsonError::Write { reason: error.to_string() })?;
        let kind = (self.topic().name().clone(), question.name());
        let number = CurrentCall::with_asked(|asked| asked.take_number(kind.clone())).unwrap_or(1);
        let call = CurrentCall::id().unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        let checksum = crc32c::crc32c(data.get().as_bytes());
        let id = format!("{call}.{}.{number}.{checksum:08x}", question.name());

        let reply = self.run_rounds(question.name(), id, data, deadline).await;
        if matches!(reply, Ok(Reply::Late | Reply::OtherData) | Err(AskError::TooLarge { .. })) {
            CurrentCall::with_asked(|asked| asked.give_back(kind, number));
        }
        let is_first_run = !CurrentCall::is_inherited(hub)
            && CurrentCall::with_asked(|asked| asked.has_earlier_run_asked) != Some(true);
        match reply? {
            Reply::Answer(answer) => {
                let answer = serde_json::from_str(answer.get());
                Ok(answer.map_err(|error| JsonError::Read { reason: error.to_string() })?)
            }
            Reply::Late if is_first_run => Err(AskError::NotBegun),
            _ => Err(AskError::Unanswered),
        }
    }

    /// Returns a device's reply to the second round, or `Late` if no device has accepted the offer in time.
    async fn run_rounds(
        &self,
        name: &str,
        id: String,
        data: Box<RawValue>,
        deadline: Deadline,
    ) -> Result<Reply, AskError> {
        let hub = &self.topic().hub;
        let found = timeout(deadline.left(), self.find_device(name, deadline)).await;
        let left = deadline.left();
        let Some((device, ticket)) = found.ok().flatten().filter(|_| !left.is_zero()) else {
            return Ok(Reply::Late);
        };
        let round = |within_ms, data, withdrawn| {
            let (ticket, id) = (ticket.clone(), id.clone());
            Message::json(&Round::Begin(Begin { ticket, id, within_ms, data, withdrawn }))
        };
        let begin = round(u64::try_from(left.as_millis()).unwrap_or(u64::MAX), data, false)?;
        let check = round(0, RawValue::NULL.to_owned(), false)?;
        let withdrawal = round(0, RawValue::NULL.to_owned(), true)?;
        let withdrawal = scopeguard::guard(withdrawal, |message| hub.notify(device, message));
        let abandoned = self.until_abandoned(device, check, deadline);
        let reply = tokio::select! {
            biased;
            reply = hub.ask(device, begin, left) => reply,
            () = abandoned => return Err(AskError::Unanswered),
        };
        if !matches!(reply, Err(AnswerError::TimedOut { .. })) {
            ScopeGuard::into_inner(withdrawal);
        }
        match reply {
            Ok(reply) => reply.parse_json().map_err(|_| AskError::Unanswered),
            Err(AnswerError::Refused { reason }) => Err(AskError::Refused { reason }),
            Err(AnswerError::TooLarge { bytes, .. }) => Err(AskError::TooLarge { bytes }),
            Err(_) => Err(AskError::Unanswered),
        }
    }

    /// Returns once the time is over, or the device has replied to a `check`. It gets one with each new connection,
    /// which may be that of another page load.
    async fn until_abandoned(&self, device: SessionId, check: Message, deadline: Deadline) {
        let hub = &self.topic().hub;
        let claim = || hub.read(|core| Some(core.replica().session(device)?.claim));
        let mut last_claim = claim();
        let mut checking = pin!(Fuse::terminated());
        while !deadline.left().is_zero() {
            tokio::select! {
                biased;
                Ok(_) = &mut checking => return,
                () = sleep(CHECK_EVERY) => {}
            }
            let claim = claim();
            if mem::replace(&mut last_claim, claim) != claim {
                checking.set(hub.ask(device, check.clone(), Duration::MAX).fuse());
            }
        }
    }

    /// Offers a question to the user's devices, and returns one that accepts it, with its ticket. Returns `None`
    /// if the time is over, or this node is shutting down.
    async fn find_device(&self, name: &str, deadline: Deadline) -> Option<(SessionId, String)> {
        let hub = &self.topic().hub;
        let offer = Message::json(&Round::Offer(name.to_owned())).ok()?;
        let mut offered = BTreeSet::new();
        let mut offers = FuturesUnordered::new();
        for pause in LOOK_AGAIN.pauses().take_while(|_| !deadline.left().is_zero()) {
            for device in hub.read(|core| core.connected_subscribers(self.topic().name())) {
                if offers.len() < MAX_OFFERS && offered.insert(device) {
                    let asking = hub.ask(device, offer.clone(), deadline.left());
                    offers.push(asking.map(move |reply| (device, reply)));
                }
            }
            let mut pause = pin!(hub.tasks().until_cancelled(sleep(pause)));
            loop {
                let (device, reply) = tokio::select! {
                    biased;
                    Some(replied) = offers.next() => replied,
                    slept = &mut pause => break slept?,
                };
                match reply.map(|reply| reply.parse_json()) {
                    Ok(Ok(Reply::Ticket(ticket))) => {
                        return Some(nearest((device, ticket), offers, deadline).await);
                    }
                    // The device may get a function for the question, or room for it.
                    Ok(Ok(Reply::Unknown)) | Err(AnswerError::Refused { .. }) => {
                        _ = offered.remove(&device)
                    }
                    Err(AnswerError::NoNode) => return None,
                    _ => {} // The session has ended, or its client has not answered the offer.
                }
            }
        }
        None
    }
}

/// Returns the device that is nearest to its person: the `first` that has accepted, or one that does so soon after.
async fn nearest(
    first: (SessionId, String),
    mut offers: impl Stream<Item = (SessionId, Result<Message, AnswerError>)> + Unpin,
    deadline: Deadline,
) -> (SessionId, String) {
    let mut nearest = first;
    let comparing = async {
        while distance(&nearest.1) > 0
            && let Some((device, reply)) = offers.next().await
        {
            if let Ok(Ok(Reply::Ticket(ticket))) = reply.map(|reply| reply.parse_json())
                && distance(&ticket) < distance(&nearest.1)
            {
                nearest = (device, ticket);
            }
        }
    };
    let _ = timeout(COMPARE_FOR.min(deadline.left() / 10), comparing).await; // A tab may be frozen.
    nearest
}

/// The end of a question's time by both clocks. The monotonic one may stop while the system sleeps, and the calendar
/// may go back.
#[derive(Clone, Copy, Debug)]
struct Deadline {
    within: Duration,
    began: Instant,
    began_unix_millis: u64,
}

impl Deadline {
    fn after(within: Duration) -> Self {
        Self { within, began: clock::now(), began_unix_millis: clock::unix_millis() }
    }

    fn left(self) -> Duration {
        let by_calendar = clock::unix_millis().saturating_sub(self.began_unix_millis);
        self.within
            .saturating_sub(Duration::from_millis(by_calendar).max(clock::now() - self.began))
    }
}

/// Why [`User::ask`] has no answer.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum AskError {
    /// No device has begun, and none will. Asking again is safe, and helps once a device is connected.
    #[error("no device of the user has taken the question in time, so nothing has begun")]
    NotBegun,
    /// A device may have begun, perhaps for an earlier run of the handler, and may still be at work. Or its page was
    /// reloaded or closed. None begins after the timeout.
    #[error("the device has not answered in time or is gone, and may have begun")]
    Unanswered,
    /// The device's function has failed or refused. Whether asking again helps depends on the reason.
    #[error("the device has refused: {reason}")]
    Refused {
        /// What the device has said.
        reason: String,
    },
    /// The running handler takes `Tx`, and a rollback could not undo this. Trying again does not help.
    #[error("{CANNOT_JOIN}: ask in a handler without `Tx`, or in a spawned task")]
    InTransaction,
    /// The data cannot be written, and nothing has begun. Or a device has run, and its answer has another type.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The question is longer than 1 MiB. Nothing has begun, and asking again does not help.
    #[error("the question has {bytes} bytes; the limit is 1 MiB")]
    TooLarge {
        /// The length of the question.
        bytes: usize,
    },
}

debug_as_sentence!(AskError);
