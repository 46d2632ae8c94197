//! [`PushScope`]: where the key of a push is unique, and the push's id that follows from both.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest;

use crate::id::{Principal, PushKey, SessionId, TopicName};

/// The length of a push id, in digest bytes. It is long enough to rule out collisions.
const ID_BYTES: usize = 16;

/// The pushes among which a key names only one.
#[derive(Clone, Debug)]
pub(crate) enum PushScope {
    /// Those of one session.
    Session(SessionId),
    /// Those of one user's sessions with this path. All guests share a scope, in which their random keys keep them apart:
    /// no client learns the keys of another.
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
