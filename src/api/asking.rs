//! Asks a user's device, in [two rounds](crate::message::question).

use std::{
    collections::BTreeSet,
    pin::pin,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use thiserror::Error;
use tokio::time::{sleep, timeout_at};

use super::{topic::CANNOT_JOIN, users::User};
use crate::{
    base::clock,
    hub::CurrentCall,
    id::SessionId,
    message::{
        AnswerError, JsonError, Message,
        question::{Begin, Question, Reply, Round},
    },
    proto::Backoff,
};

/// The pauses after which a node looks for further devices.
const LOOK_AGAIN: Backoff = Backoff::from_millis(50, 500);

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
    /// If the future is dropped, a device may still begin within the time.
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
        let deadline = clock::now().checked_add(within).unwrap_or_else(clock::far_off);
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
        deadline: Instant,
    ) -> Result<Reply, AskError> {
        let found = timeout_at(deadline.into(), self.find_device(name, deadline)).await;
        let Ok(Some((device, ticket))) = found else { return Ok(Reply::Late) };
        let left = deadline.saturating_duration_since(clock::now());
        let within_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        let begin = Message::json(&Round::Begin(Begin { ticket, id, within_ms, data }))?;
        match self.topic().hub.ask(device, begin, left).await {
            Ok(reply) => reply.parse_json().map_err(|_| AskError::Unanswered),
            Err(AnswerError::Refused { reason }) => Err(AskError::Refused { reason }),
            Err(AnswerError::TooLarge { bytes, .. }) => Err(AskError::TooLarge { bytes }),
            Err(_) => Err(AskError::Unanswered),
        }
    }

    /// Offers a question to the user's devices, and returns the first that accepts it, with its ticket. Returns `None`
    /// if this node is shutting down.
    async fn find_device(&self, name: &str, deadline: Instant) -> Option<(SessionId, String)> {
        let hub = &self.topic().hub;
        let offer = Message::json(&Round::Offer(name.to_owned())).ok()?;
        let mut offered = BTreeSet::new();
        let mut offers = FuturesUnordered::new();
        for pause in LOOK_AGAIN.pauses() {
            for device in hub.read(|core| core.connected_subscribers(self.topic().name())) {
                if offers.len() < MAX_OFFERS && offered.insert(device) {
                    let left = deadline.saturating_duration_since(clock::now());
                    offers.push(
                        hub.ask(device, offer.clone(), left).map(move |reply| (device, reply)),
                    );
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
                    Ok(Ok(Reply::Ticket(ticket))) => return Some((device, ticket)),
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

/// Why [`User::ask`] has no answer.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum AskError {
    /// No device has begun, and none will. Asking again is safe, and helps once a device is connected.
    #[error("no device of the user has taken the question in time, so nothing has begun")]
    NotBegun,
    /// A device may have begun, perhaps for an earlier run of the handler, and may still be at work. None begins after the timeout.
    #[error("the device has not answered in time, and may have begun")]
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
