//! The client's API for presence: subscribing to who is in a topic.

use std::sync::Arc;

use super::ClientBuilder;
use crate::{
    client::{connector::Value, inbox::Event},
    id::TopicName,
    proto::wire::postman::Present,
};

const HEADER: &str = "X-Exosphere-Presence";

impl ClientBuilder {
    /// Asks for [`Event::Presence`]: who is in the topic of the client's path, now and after each change. The
    /// application must share this, with `Builder::share_presence`.
    pub fn presence(self) -> Self {
        self.add(HEADER.to_owned(), Value::Fixed("1".to_owned()))
    }

    /// Asks for the same as [`presence`](Self::presence), but only for some people, by principal: at most 100, with
    /// 4,096 characters as JSON. So a client can follow its user's buddies in a topic of any size.
    ///
    /// The events list those of them who are there. A node of an earlier version lists everybody, or sends no such
    /// event if the JSON has more than 256 characters.
    pub fn watch<P: Into<String>>(self, people: impl IntoIterator<Item = P>) -> Self {
        let people = people.into_iter().map(Into::into).collect();
        self.add(HEADER.to_owned(), Value::Fixed(encode(people)))
    }

    /// Does the same as [`watch`](Self::watch), and calls `people` before each connection. After the list has
    /// changed, call [`Client::renew`](super::Client::renew).
    ///
    /// `people` must not block.
    pub fn watch_with<F>(self, people: F) -> Self
    where
        F: Fn() -> Vec<String> + Send + Sync + 'static,
    {
        self.add(HEADER.to_owned(), Value::Renewed(Arc::new(move || encode(people()))))
    }
}

/// Encodes the names as a JSON array for an HTTP header. Escapes each character that is not printable ASCII.
fn encode(people: Vec<String>) -> String {
    let json = serde_json::Value::from(people).to_string();
    let mut ascii = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(printable @ b' '..=b'~') => ascii.push(printable.into()),
            _ => ascii.push_str(&format!("\\u{unit:04x}")),
        }
    }
    ascii
}

impl Event {
    /// Converts a node's presence frame into an event: the people who are present, or the refusal.
    pub(in crate::client) fn of_presence(
        topic: TopicName,
        present: Result<Present, String>,
    ) -> Self {
        match present {
            Ok(Present { count, people }) => {
                let people = people.map(|people| people.into_iter().map(Into::into).collect());
                Self::Presence { topic, count, people }
            }
            Err(reason) => Self::PresenceRefused { topic, reason },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_people_is_sent_in_ascii() {
        let people = ["o'neil", "an\u{e4}", "\u{1f600}\u{7f}\n\""].map(str::to_owned);
        let sent = encode(people.to_vec());
        assert_eq!(sent, r#"["o'neil","an\u00e4","\ud83d\ude00\u007f\n\""]"#);
        assert_eq!(serde_json::from_str::<[String; 3]>(&sent).unwrap(), people);
    }
}
