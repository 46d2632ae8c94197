//! The tokens of operators and publishers, and the roles of operators.

use std::sync::Arc;

use ring::digest::{Digest, SHA256, digest};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use utoipa::ToSchema;

use super::{publisher::Publisher, request_queue::RequestQueue, scope::Scope};

/// The permissions of an operator. Each role includes those before it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Role {
    /// See everything, including the content of messages and the ids of sessions. Anyone who knows the id
    /// of an unbound session can take that session over as a client. Sessions are bound by
    /// [authentication](crate::Builder::authenticate) or a [cookie](crate::Builder::browser_cookies).
    Read,
    /// Change what users notice: messages, topics and sessions.
    Operate,
    /// Change the nodes: limits, filters, handlers, draining.
    Admin,
}

/// A token of an operator or a publisher. Only its hash is kept.
#[derive(Clone, Debug)]
pub(super) struct Token {
    pub(super) name: String,
    /// `None` for a publisher and for a scraper of metrics, which are no operators.
    pub(super) role: Option<Role>,
    /// Where the token may publish, if the guard lets it reach that route.
    pub(super) publisher: Option<Arc<Publisher>>,
    /// Where a publisher may also remove users.
    pub(super) removals: Option<Arc<Scope>>,
    hash: Digest,
    pub(super) queue: RequestQueue,
}

impl Token {
    pub(super) fn new(name: String, role: Role, token: &str) -> Self {
        Self { role: Some(role), ..Self::of_publisher(name, Publisher::new(Scope::All), token) }
    }

    pub(super) fn of_publisher(name: String, publisher: Publisher, token: &str) -> Self {
        Self { publisher: Some(Arc::new(publisher)), ..Self::of_scraper(name, token) }
    }

    /// Creates the token of a metrics scraper, which may only read `/metrics`.
    pub(super) fn of_scraper(name: String, token: &str) -> Self {
        Self {
            name,
            role: None,
            publisher: None,
            removals: None,
            hash: hash(token),
            queue: RequestQueue::default(),
        }
    }

    pub(super) fn is_backend_token(&self) -> bool {
        self.role.is_none() && self.publisher.is_some()
    }

    /// Returns whether one of `tokens` has the same text as this one.
    pub(super) fn is_among(&self, tokens: &[Self]) -> bool {
        tokens.iter().any(|other| other.hash.as_ref() == self.hash.as_ref())
    }

    /// Finds the token that a request carries. The comparison takes constant time, whichever token
    /// matches.
    pub(super) fn find<'a>(tokens: &'a [Self], presented: &str) -> Option<&'a Self> {
        let presented = hash(presented);
        let is_it = |token: &&Self| bool::from(token.hash.as_ref().ct_eq(presented.as_ref()));
        tokens.iter().filter(is_it).max_by_key(|token| token.role)
    }
}

fn hash(token: &str) -> Digest {
    digest(&SHA256, token.as_bytes())
}
