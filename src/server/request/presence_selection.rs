//! Whose presence a client asks to see.

use std::collections::BTreeSet;

use crate::id::Principal;

/// The people for whom a client requests presence updates, in the topic of its path.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum PresenceSelection {
    #[default]
    Nobody,
    Everybody,
    Some(BTreeSet<Principal>),
    /// The value of the parameter is invalid.
    Invalid,
}

impl PresenceSelection {
    /// The maximum length of the parameter's value. Proxies still accept a URL that contains it.
    pub(crate) const MAX_BYTES: usize = 4_096;

    /// How many people a client can watch.
    const MAX_PEOPLE: usize = 100;

    /// Reads `X-Exosphere-Presence`: `1` for everybody, or a list of principals as JSON.
    pub(crate) fn read(text: &str) -> Self {
        match text {
            "0" | "false" => Self::Nobody,
            _ if text.len() > Self::MAX_BYTES => Self::Invalid,
            _ if text.starts_with('[') => read_people(text).map_or(Self::Invalid, Self::Some),
            _ => Self::Everybody,
        }
    }

    /// Drops the people who are not `visible`. Returns false if too many remain for one client to watch.
    pub(crate) fn try_limit_to(&mut self, visible: BTreeSet<Principal>) -> bool {
        match self {
            Self::Everybody if visible.len() > Self::MAX_PEOPLE => return false,
            Self::Everybody => *self = Self::Some(visible),
            Self::Some(people) => people.retain(|person| visible.contains(person)),
            Self::Nobody | Self::Invalid => {}
        }
        true
    }
}

fn read_people(text: &str) -> Option<BTreeSet<Principal>> {
    let names: Vec<String> = serde_json::from_str(text).ok()?;
    let people = names.iter().map(|name| Principal::new(name).ok());
    if names.len() <= PresenceSelection::MAX_PEOPLE { people.collect() } else { None }
}
