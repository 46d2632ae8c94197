//! What the functions of an application return: answers, changes of a shared state, and errors.

use std::any::TypeId;

use serde::Serialize;

use crate::{
    api::{
        handler::{ErrorOrigin, HandlerError, NOT_HANDLED},
        session::Session,
        state::checked_version,
    },
    hub::Incident,
    message::{JsonError, Message, Refusal, event::Event},
    proto::{CallError, Close, CloseCode, FailedCall, wire::MAX_MESSAGE_BYTES},
};

/// What sign-ins, guards, loads and handlers return. `?` takes any error: the log shows it, and the client does not see
/// it.
///
/// With two arguments, this is the `Result` of the standard library.
pub type Result<T = (), E = HandlerError> = std::result::Result<T, E>;

/// Refuses a call or a client. A page can switch on `error.code`, and show `error.message`.
///
/// To add data, or to say that trying again may help, return a [`Refusal`].
///
/// # Errors
///
/// Always.
///
/// # Examples
///
/// ```
/// use exosphere::live::*;
///
/// async fn bid(Data(amount): Data<u32>) -> Result {
///     if amount <= 20 {
///         return refuse("too_low", "Bid more than 20.");
///     }
///     Ok(())
/// }
/// ```
pub fn refuse<T>(code: &str, message: impl Into<String>) -> Result<T> {
    Err(Refusal::new(message).with_code(code).into())
}

/// A committed change of a [shared state](super::Channel::load). The node publishes it when a handler returns it, and
/// answers the caller with `{ version, data }`.
///
/// # Examples
///
/// ```
/// use exosphere::live::*;
///
/// const ADDED: Event<String> = Event::new("added");
///
/// # async fn insert(_: &str) -> std::io::Result<(u64, u64)> { Ok((1, 1)) }
/// async fn add(Data(title): Data<String>) -> Result<Changed> {
///     let (version, id) = insert(&title).await?;
///     Ok(Changed::new(version, ADDED, title).answer(id))
/// }
/// ```
#[derive(Debug)]
#[must_use = "return it from the handler"]
pub struct Changed {
    version: u64,
    change: Result<Message, JsonError>,
    answer: Result<Message, JsonError>,
}

impl Changed {
    /// Creates the change that has brought the state to `version`. Pages pass `data` to their reducer for this event.
    pub fn new<T: Serialize>(version: u64, event: Event<T>, data: T) -> Self {
        Self { version, change: event.change(version, data), answer: answer_with(version, ()) }
    }

    /// Sets the `data` of the answer, such as the id of a new row. Only the caller gets it. Defaults to null.
    pub fn answer(self, data: impl Serialize) -> Self {
        Self { answer: answer_with(self.version, data), ..self }
    }
}

/// Encodes a handler's answer with the version of its change, as a JSON object with `version` and `data`.
fn answer_with(version: u64, data: impl Serialize) -> Result<Message, JsonError> {
    #[derive(Serialize)]
    struct Fields<T> {
        version: u64,
        data: T,
    }
    Message::json(&Fields { version, data })
}

/// What a handler may answer with.
#[diagnostic::on_unimplemented(
    message = "a handler cannot answer with `{Self}`",
    label = "this handler returns `{Self}`",
    note = "derive `Serialize` for it, or return `Changed`"
)]
pub trait Answer: 'static {
    #[doc(hidden)]
    fn into_outcome(self) -> Result<Outcome>;
}

/// What the node does for a handler that has succeeded.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Outcome {
    change: Option<Changed>,
    /// JSON, or `None` for `()` and for a change.
    answer: Option<Message>,
}

impl Outcome {
    /// Returns the answer of a handler that takes `Tx`.
    #[cfg(any(feature = "sqlx-0_9", feature = "tables"))]
    pub(super) fn into_answer(self) -> Result<Option<Message>> {
        if self.change.is_some() {
            return Err(
                "it takes `Tx`, so it must call `tx.change` instead of returning `Changed`".into(),
            );
        }
        self.answer
            .map(|answer| checked_size(answer, "the call was rolled back, because"))
            .transpose()
    }

    /// Publishes the change, if there is one, and returns the answer. Nothing fails a committed change: its caller would
    /// make it again.
    pub(super) fn publish(self, session: &Session) -> Result<Option<Message>> {
        let checked = |answer| checked_size(answer, "the handler has run, but");
        let Some(Changed { version, change, answer }) = self.change else {
            return self.answer.map(checked).transpose();
        };
        session.topic().publish_committed(version, change);
        let answer = answer.map_err(HandlerError::from).and_then(checked).or_else(|error| {
            session.hub().warnings().note(Incident::Change, session.path(), error);
            answer_with(version, ())
        });
        Ok(Some(answer?))
    }
}

/// Refuses an answer that is too large, with a reason that begins with what became of the call.
fn checked_size(answer: Message, outcome: &str) -> Result<Message> {
    if answer.len() > MAX_MESSAGE_BYTES {
        let reason = format!("{outcome} its answer has more than {MAX_MESSAGE_BYTES} bytes");
        return Err(Close::from(FailedCall::too_large(reason)).into());
    }
    Ok(answer)
}

#[diagnostic::do_not_recommend]
impl<T: Serialize + 'static> Answer for T {
    fn into_outcome(self) -> Result<Outcome> {
        let is_unit = TypeId::of::<T>() == TypeId::of::<()>();
        let answer = if is_unit { None } else { Some(Message::json(&self)?) };
        Ok(Outcome { change: None, answer })
    }
}

impl Answer for Changed {
    fn into_outcome(self) -> Result<Outcome> {
        checked_version(self.version)?;
        Ok(Outcome { change: Some(self), answer: None })
    }
}

impl HandlerError {
    /// Asks for another run if this is an error of the database that will pass.
    pub(super) fn retry_if_transient(self) -> Self {
        match self.origin {
            #[cfg(feature = "sqlx-0_9")]
            ErrorOrigin::Database(_) => super::Retry::because(self.to_string()).into(),
            _ => self,
        }
    }

    /// Converts the error as an `App` reports it. A JSON error counts as internal and is hidden from the client,
    /// because [`Data`](super::Data) has already refused invalid JSON from the client.
    pub(super) fn into_close(self) -> Close {
        match self.origin {
            ErrorOrigin::Json => {
                FailedCall::new(CloseCode::Internal, NOT_HANDLED, &self.to_string()).into()
            }
            _ => self.close,
        }
    }

    /// Returns the error of a call. If it fails only that call and has no code for its client yet, it gets one.
    pub(super) fn into_call_error(self) -> CallError {
        let failed = match self.into_close().into() {
            CallError::Failed(failed) => failed,
            end @ CallError::EndsSession { .. } => return end,
        };
        let code = failed.answer.general_code();
        failed.or_code(code).into()
    }
}
