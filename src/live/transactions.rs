//! [`Transactions`]: what a channel needs from the database of its functions that take `Tx`.

use futures_util::future::BoxFuture;
use serde_json::value::RawValue;

use super::{
    Result,
    answer::Outcome,
    functions::{Bound, CallReason},
};
use crate::{
    api::{session::Session, state::Versioned},
    id::TopicName,
    message::Message,
};

/// The JSON of a call's answer, or `None` for an empty one.
pub(super) type CallAnswer = Option<Message>;

/// Runs functions in transactions. It keeps the optional driver out of the code of channels.
pub(crate) trait Transactions: Send + Sync {
    /// Runs a handler and commits its outcome, unless the call has one already. Returns the first outcome.
    fn run<'a>(&'a self, call: TransactionalCall<'a>) -> BoxFuture<'a, Result<CallAnswer>>;

    /// Returns the outcome of an earlier run of a call, if there is one.
    fn look_up<'a>(
        &'a self,
        call: TransactionalCall<'a>,
    ) -> BoxFuture<'a, Result<Option<CallAnswer>>>;

    /// Runs a query on one snapshot. Dropping the future cancels its statement.
    fn query<'a>(&'a self, query: TransactionalCall<'a>) -> BoxFuture<'a, Result<Outcome>>;

    /// Runs a load on one snapshot.
    fn load<'a>(&'a self, load: TransactionalLoad<'a>) -> BoxFuture<'a, Result<Versioned>>;

    /// Returns the version of a topic's state.
    fn version<'a>(&'a self, topic: &'a TopicName) -> BoxFuture<'a, Result<u64>>;
}

/// The call that the current task handles.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "sqlx-0_9"), expect(dead_code, reason = "there is no database"))]
pub(crate) struct TransactionalCall<'a> {
    pub(super) session: &'a Session,
    pub(super) name: &'static str,
    pub(super) data: &'a RawValue,
    pub(super) handler: &'a Bound<Outcome>,
    /// True if the channel has a shared state, so that the calls of each topic run one at a time.
    pub(super) has_state: bool,
}

#[cfg_attr(not(feature = "sqlx-0_9"), expect(dead_code, reason = "there is no database"))]
pub(crate) struct TransactionalLoad<'a> {
    pub(super) topic: &'a TopicName,
    pub(super) function: &'a Bound<Versioned>,
    pub(super) reason: CallReason<'a>,
}

/// Refuses a call whose key has the outcome of a call with another [digest](digest_of).
#[cfg(any(feature = "sqlx-0_9", feature = "tables"))]
pub(super) fn refuse_reused_key<T>() -> Result<T> {
    super::refuse("key_reused", "a call with other data had this key: give each call its own")
}

/// Returns the same number for the same call in every version, in whichever order its client writes the fields.
#[cfg(any(feature = "sqlx-0_9", feature = "tables"))]
pub(super) fn digest_of(name: &str, data: &str) -> i64 {
    let mut data: serde_json::Value = serde_json::from_str(data).unwrap_or_else(|_| data.into());
    data.sort_all_objects();
    let digest = ring::digest::digest(&ring::digest::SHA256, format!("{name} {data}").as_bytes());
    i64::from_be_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(all(test, feature = "tables"))]
mod tests {
    use super::*;

    #[test]
    fn a_digest_never_changes_and_ignores_the_order_of_fields() {
        assert_eq!(digest_of("add", r#"{"b": 2, "a": 1}"#), 6_928_656_194_524_193_339);
    }
}
