//! [`with_state`]: a handler from a function and the application's state.

use std::fmt;

use super::{Handler, HandlerError};
use crate::{app::session::Session, message::Message, proto::Close};

/// Makes a handler from a function that gets a clone of `state` with each message.
///
/// As with [`fallible`](crate::fallible), `?` works for any error, also for that of `anyhow`.
///
/// # Examples
///
/// ```
/// use std::sync::{Arc, atomic::{AtomicU64, Ordering}};
///
/// use exosphere::{Message, Node, Session, with_state};
///
/// let count = with_state(Arc::new(AtomicU64::new(0)), async |sum, session: Session, message: Message| {
///     let number: u64 = message.as_text().unwrap_or_default().parse()?;
///     let sum = sum.fetch_add(number, Ordering::Relaxed) + number;
///     session.topic().publish(serde_json::json!({ "sum": sum })).await?;
///     Ok(())
/// });
/// let builder = Node::builder("sums").route("/sum", count);
/// # drop(builder);
/// ```
#[doc(alias = "State")]
pub fn with_state<S, F, Fut>(state: S, handle: F) -> WithState<S, F>
where
    S: Clone + Send + Sync + 'static,
    F: Fn(S, Session, Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), HandlerError>> + Send,
{
    WithState { state, handle }
}

/// A handler with the application's state: see [`with_state`].
pub struct WithState<S, F> {
    state: S,
    handle: F,
}

impl<S, F, Fut> Handler for WithState<S, F>
where
    S: Clone + Send + Sync + 'static,
    F: Fn(S, Session, Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), HandlerError>> + Send,
{
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        Ok((self.handle)(self.state.clone(), session.clone(), message).await?)
    }
}

impl<S, F> fmt::Debug for WithState<S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WithState").finish_non_exhaustive()
    }
}
