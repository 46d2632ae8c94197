//! The topics that stand for the rooms of a namespace.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::id::TopicName;

/// The characters that are invalid or special in the name of a topic.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'/').add(b'%');

/// Returns the topic with a room's name, if the name begins with a slash. Such a room lies outside of its namespace.
pub(super) fn shared_topic(room: &str) -> Option<TopicName> {
    TopicName::parse(room).ok().filter(|_| room.starts_with('/'))
}

/// Returns the topic of a room. Returns `None` if the name is too long, so that nobody can be in the room.
///
/// A name that begins with a slash is itself the topic. Any other room is `socket.io{path}#{room}`, where `path` is the
/// namespace and the room's name is escaped.
pub(super) fn topic_of(path: &TopicName, room: &str) -> Option<TopicName> {
    let namespaced = |room: &str| TopicName::parse(&format!("socket.io{path}#{room}")).ok();
    // All versions agree on the escaped name. So letters beyond ASCII stay as they are only if it is too long.
    let keeping_letters = || {
        let letters = room.split_inclusive(|_| true).map(|letter| {
            let is_kept = letter.chars().all(|letter| !letter.is_ascii() && !letter.is_control());
            if is_kept { letter.to_owned() } else { escape(letter) }
        });
        namespaced(&letters.collect::<String>())
    };
    shared_topic(room).or_else(|| namespaced(&escape(room))).or_else(keeping_letters)
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Returns the room of a topic. `None` if the topic is private, or belongs to another namespace.
pub(super) fn room_of(path: &TopicName, topic: &TopicName) -> Option<String> {
    if topic.as_str().starts_with('/') {
        return Some(topic.to_string());
    }
    let room = topic.as_str().strip_prefix("socket.io")?.strip_prefix(path.as_str())?;
    Some(percent_decode_str(room.strip_prefix('#')?).decode_utf8_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_room_has_a_topic_of_its_own() {
        let path = TopicName::parse("/chat").unwrap();
        let japanese = "\u{65e5}%/".repeat(25);
        for room in [
            "lobby", "a/b", "a//", "100%", "a\nb", "#", "~x", "", "/news", "/", "/docs/", &japanese,
        ] {
            let topic = topic_of(&path, room).unwrap();
            assert_eq!(room_of(&path, &topic).as_deref(), Some(room));
        }
        assert_eq!(topic_of(&path, "/news").unwrap().as_str(), "/news");
        assert_eq!(
            topic_of(&path, "\u{e9}").unwrap().as_str(),
            "socket.io/chat#%C3%A9",
            "as released"
        );
        let other = topic_of(&TopicName::parse("/chats").unwrap(), "lobby").unwrap();
        assert_eq!(room_of(&path, &other), None);
        assert_eq!(topic_of(&path, &"x".repeat(300)), None);
    }
}
