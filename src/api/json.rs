//! Handlers that take and return typed values instead of messages.

use std::{fmt, future::Future, marker::PhantomData};

use serde::{Serialize, de::DeserializeOwned};

use super::{handler::Handler, session::Session};
use crate::{hub::current_question, message::Message, proto::Close};

/// Makes a handler of typed values. The handler reads each message as JSON, calls `answer` with the value,
/// and sends the result as JSON to the destination that the [`Reply`] names.
///
/// Use an `enum` for several kinds of messages. A message that cannot be read does not reach `answer`: its
/// client alone receives `{"error": "..."}`, or a refusal if it used `ask`, and the session goes on.
///
/// To handle more than messages, implement [`Handler`], and use [`Message::parse_json`] and
/// [`Message::json`] there.
///
/// # Examples
///
/// ```
/// use exosphere::{Close, Node, Reply, Session, json};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Deserialize)]
/// #[serde(tag = "type", rename_all = "lowercase")]
/// enum Command {
///     Say { text: String },
///     Ask,
/// }
///
/// #[derive(Serialize)]
/// struct Line {
///     text: String,
/// }
///
/// async fn answer(session: Session, command: Command) -> Result<Reply<Line>, Close> {
///     Ok(match command {
///         Command::Say { text } => Reply::Topic(Line { text }),
///         Command::Ask => Reply::Session(Line { text: format!("this is {}", session.path()) }),
///     })
/// }
///
/// let builder = Node::builder("chat").route("/chat/{room}", json(answer));
/// # drop(builder);
/// ```
pub fn json<F, Fut, In, Out>(answer: F) -> Json<F, In, Out>
where
    F: Fn(Session, In) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Reply<Out>, Close>> + Send,
    In: DeserializeOwned + Send + 'static,
    Out: Serialize + Send + 'static,
{
    Json { answer, types: PhantomData }
}

/// A handler of typed values: see [`json`].
pub struct Json<F, In, Out> {
    answer: F,
    types: PhantomData<fn(In) -> Out>,
}

impl<F, Fut, In, Out> Handler for Json<F, In, Out>
where
    F: Fn(Session, In) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Reply<Out>, Close>> + Send,
    In: DeserializeOwned + Send + 'static,
    Out: Serialize + Send + 'static,
{
    /// Parses a message as JSON, calls the application's function, and sends its reply to the destination that the
    /// reply names. For invalid JSON, a client that waits for an answer gets a refusal, and any other gets an `error`
    /// message.
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let value = match message.parse_json() {
            Ok(value) => value,
            Err(error) if current_question(session.id()).is_some() => return Err(error.into()),
            Err(error) => {
                session.send(serde_json::json!({ "error": error.to_string() }).to_string()).await?;
                return Ok(());
            }
        };
        match (self.answer)(session.clone(), value).await? {
            Reply::Nothing => {}
            Reply::Session(value) => drop(session.answer(Message::json(&value)?).await?),
            Reply::Topic(value) => drop(session.topic().publish(Message::json(&value)?).await?),
            Reply::Everyone(value) => session.publish_everywhere(Message::json(&value)?).await?,
        }
        Ok(())
    }
}

impl<F, In, Out> fmt::Debug for Json<F, In, Out> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Json").finish_non_exhaustive()
    }
}

/// The answer of a typed handler, and its destination.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(clippy::exhaustive_enums, reason = "an answer goes to one, to some, to all, or nowhere")]
pub enum Reply<T> {
    /// Sends nothing.
    Nothing,
    /// Sends the value to the client whose message is answered: see [`Session::answer`].
    Session(T),
    /// Sends the value to every session in the topic that has the name of the client's path, including the
    /// client.
    Topic(T),
    /// Sends the value to every session in any topic of the cluster, once for each topic.
    Everyone(T),
}
