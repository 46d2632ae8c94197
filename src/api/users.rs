//! [`User`]: all devices of one principal, as a topic.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use ring::digest;

use super::{
    session::ClusterHandle,
    topic::{PublishError, Receipt, Topic},
};
use crate::{
    id::{Principal, TopicName},
    message::Message,
    proto::wire::channels::USERS,
};

/// What is escaped in the name of a user's topic, besides all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'/').add(b'%');

/// All devices of one [principal](Principal), on whichever nodes they are. Cheap to create and to clone.
///
/// A client gets what is sent to its user once it has subscribed to the channel `@me`. With an
/// [inbox](crate::live::App::inbox), it also gets what was sent while it was away. A user without messages and without
/// sessions takes no memory.
///
/// # Examples
///
/// ```
/// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
/// node.cluster().user("ana").send("your export is ready").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[doc(alias = "notification", alias = "inbox")]
pub struct User {
    topic: Topic,
    /// `None` if the name is invalid, so that no client can have it.
    pub(super) principal: Option<Principal>,
}

impl User {
    /// Sends a message to all devices of this user, and to the user's inbox.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was sent.
    pub async fn send(&self, message: impl Into<Message>) -> Result<Receipt, PublishError> {
        self.topic.publish(message).await
    }

    /// Returns the topic behind this user. Use it to read the inbox, to send later or only once, or to
    /// [join](crate::Session::join) it for a client that cannot subscribe.
    pub fn topic(&self) -> &Topic {
        &self.topic
    }
}

impl ClusterHandle {
    /// Returns the user whose [`Principal`] has this name.
    pub fn user(&self, principal: impl AsRef<str>) -> User {
        let name = principal.as_ref();
        let topic = Topic::new(topic_named(name), Arc::clone(&self.directory.hub));
        User { topic, principal: Principal::new(name).ok() }
    }
}

pub(crate) fn topic_of(principal: &Principal) -> TopicName {
    topic_named(principal.as_str())
}

/// Returns the topic of the user `name`, which is percent-encoded in it. All versions must agree on this topic. A name
/// that is too long is replaced by `%%` and its digest. No encoded name begins with `%%`, so the two forms never clash.
fn topic_named(name: &str) -> TopicName {
    TopicName::parse(&format!("{USERS}{}", utf8_percent_encode(name, ESCAPED))).unwrap_or_else(
        |_| {
            let digest = URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, name.as_bytes()));
            TopicName::parse(&format!("{USERS}%%{digest}")).expect("a digest is short and plain")
        },
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_name_has_a_topic_of_its_own() {
        assert_eq!(topic_named("ana@example.org").as_str(), "@user/ana@example.org");
        assert_eq!(topic_named("a/b%\n\u{e9}").as_str(), "@user/a%2Fb%25%0A%C3%A9");
        let (long, longer) = ("x".repeat(255), "x".repeat(256));
        let digest = topic_named(&long).as_str().replace(USERS, "");
        let names = ["", "/", "%2F", "a", "a/", &long, &longer, &digest];
        assert_eq!(BTreeSet::from(names.map(topic_named)).len(), names.len());
    }
}
