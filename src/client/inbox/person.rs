//! A person who is present, as a client receives it.

use std::collections::BTreeMap;

use crate::proto::wire::postman::Shown;

/// A person in a topic, as other clients see it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Person {
    /// The principal, if the application has authenticated the person.
    pub principal: Option<String>,
    /// An opaque id for a person without a principal. It is stable within a session.
    pub guest: Option<String>,
    /// The attributes that the application shares, by name, as JSON.
    pub attributes: BTreeMap<String, String>,
}

impl From<Shown> for Person {
    fn from(Shown { principal, guest, attributes }: Shown) -> Self {
        let attributes = attributes.into_iter().map(|(name, value)| (name, value.to_string()));
        Self { principal, guest, attributes: attributes.collect() }
    }
}
