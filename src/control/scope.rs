//! [`Scope`]: the topics and users for which a token has one right.

use crate::{
    hub::{InvalidPattern, Pattern},
    id::TopicName,
    proto::wire::channels::USERS,
};

/// The prefixes of the library's own topics. A pattern opens these only if it begins with the same prefix.
const INTERNAL: [&str; 2] = [USERS, "socket.io"];

/// The topics for which a token has one right. A user counts as the user's topic.
#[derive(Clone, Debug)]
pub(super) enum Scope {
    /// An operator needs no pattern.
    All,
    /// Each pattern, with the internal prefix that it names.
    Within(Vec<(Option<&'static str>, Pattern)>),
}

impl Scope {
    /// Parses the topic patterns that a backend's token may use. Fails if there is none, or if one is invalid or
    /// reserved.
    pub(super) fn parse(
        patterns: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Self, InvalidPattern> {
        let mut parsed = Vec::new();
        for pattern in patterns {
            let pattern = pattern.as_ref();
            if pattern.starts_with(['@', '~']) && !pattern.starts_with(USERS) {
                let why = "names that begin with @ or ~ are reserved; `@user/*` allows all users";
                return Err(InvalidPattern { pattern: pattern.to_owned(), why });
            }
            parsed.push((internal_prefix(pattern), pattern.parse()?));
        }
        if parsed.is_empty() {
            let why = "a publisher needs at least one pattern, such as `/orders/*`";
            return Err(InvalidPattern { pattern: String::new(), why });
        }
        Ok(Self::Within(parsed))
    }

    pub(super) fn contains(&self, topic: &TopicName) -> bool {
        let Self::Within(patterns) = self else { return true };
        let prefix = internal_prefix(topic.as_str());
        patterns.iter().any(|(named, pattern)| *named == prefix && pattern.matches(topic))
    }
}

fn internal_prefix(name: &str) -> Option<&'static str> {
    INTERNAL.into_iter().find(|prefix| name.starts_with(prefix))
}
