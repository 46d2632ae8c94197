//! The two dialects of Atmosphere's room protocol. A client's join frame determines its dialect.
//!
//! | | `AtmosphereRooms` of atmosphere.js 5 | Atmosphere's servers and samples |
//! |---|---|---|
//! | join | `member: {id, info}` | `memberId`, `metadata` |
//! | the answer | `join` with `data: [member]` | `join_ack` with `members` |
//! | someone comes or goes | `presence` with `data` and `member` | `presence` with `action` and `memberId` |
//! | a message | `broadcast` or `direct` with `member` | `message` with `from` |
//! | one recipient | `target` | `targetId` |
//!
//! Broadcasts have a number in `id`, which clients can send as `sinceId` when they rejoin.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thiserror::Error;

use crate::message::{Message, surrogates::replace_lone_surrogates};

/// A dialect of the protocol.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum RoomsDialect {
    /// The dialect of `AtmosphereRooms`, in which members are objects.
    Members,
    /// The dialect of Atmosphere's servers, in which members are ids.
    Ids,
}

/// A member of a room, as its session keeps it.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Member {
    pub(super) id: String,
    /// Metadata that the client provides about itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) info: Option<Value>,
    pub(super) dialect: RoomsDialect,
}

/// A frame from a client.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ClientFrame {
    /// The client joins a room, and has the messages up to number `since`.
    Join { room: String, member: Member, since: Option<u64> },
    /// The client does something in a room that it has joined.
    Act { room: String, action: Action },
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Broadcast(Value),
    /// A message to one member.
    Direct(String, Value),
    Leave,
    Typing(bool),
}

/// A frame for clients.
#[derive(Clone, Debug)]
pub(super) enum ServerFrame<'a> {
    /// The client has joined, and these are the members.
    Joined(&'a [Member]),
    /// A member has joined (`true`) or left (`false`).
    Presence(&'a Member, bool),
    /// A message, with its number if it is a broadcast.
    Message(&'a Member, &'a Value, Option<u64>),
    Typing(&'a Member, bool),
    Error(&'a str),
}

/// Why a client's text is not a valid room frame. The text had no effect.
#[derive(Debug, Error)]
pub(super) enum InvalidFrame {
    #[error("expected a JSON object with `type` and `room`")]
    Json(#[from] serde_json::Error),
    #[error("a join needs a `member` with an `id`, or a `memberId`")]
    Member,
    #[error("a direct message needs a `target`, or a `targetId`")]
    Target,
    #[error("unknown type {0:?}: use join, leave, broadcast, direct or typing")]
    Type(String),
}

/// The fields of all frames from clients.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClientFields {
    r#type: String,
    room: String,
    member: Option<MemberFields>,
    member_id: Option<String>,
    metadata: Option<Value>,
    since_id: Option<u64>,
    #[serde(default)]
    data: Value,
    target: Option<String>,
    target_id: Option<String>,
    typing: Option<bool>,
}

#[derive(Deserialize)]
struct MemberFields {
    id: String,
    info: Option<Value>,
}

impl ClientFrame {
    /// Parses a client's JSON frame of Atmosphere's room protocol. The fields of a join show which of the two dialects
    /// the client speaks.
    pub(super) fn decode(text: &str) -> Result<Self, InvalidFrame> {
        let frame: ClientFields = serde_json::from_str(&replace_lone_surrogates(text))?;
        let room = frame.room;
        let action = match &*frame.r#type {
            "join" => {
                let member = match (frame.member, frame.member_id) {
                    (Some(MemberFields { id, info }), _) => {
                        Member { id, info, dialect: RoomsDialect::Members }
                    }
                    (None, Some(id)) => {
                        Member { id, info: frame.metadata, dialect: RoomsDialect::Ids }
                    }
                    (None, None) => return Err(InvalidFrame::Member),
                };
                return Ok(Self::Join { room, member, since: frame.since_id });
            }
            "leave" => Action::Leave,
            "broadcast" => Action::Broadcast(frame.data),
            "direct" => {
                let target = frame.target.or(frame.target_id).ok_or(InvalidFrame::Target)?;
                Action::Direct(target, frame.data)
            }
            "typing" => Action::Typing(frame.typing.unwrap_or(true)),
            other => return Err(InvalidFrame::Type(other.to_owned())),
        };
        Ok(Self::Act { room, action })
    }
}

impl RoomsDialect {
    pub(super) const ALL: [Self; 2] = [Self::Members, Self::Ids];

    /// Returns the dialect's segment in topic names.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Members => "members",
            Self::Ids => "ids",
        }
    }

    /// Encodes a frame for the clients of `room` as JSON, in this dialect of Atmosphere's room protocol. Null fields
    /// are left out, except `data`.
    pub(super) fn encode(self, room: &str, frame: &ServerFrame<'_>) -> String {
        let member = |member: &Member| match &member.info {
            Some(info) => json!({ "id": member.id, "info": info }),
            None => json!({ "id": member.id }),
        };
        let mut frame = match (self, frame) {
            (Self::Members, ServerFrame::Joined(members)) => {
                let members: Vec<_> = members.iter().map(member).collect();
                json!({ "type": "join", "data": members })
            }
            (Self::Members, ServerFrame::Presence(who, is_here)) => {
                let data = if *is_here { "join" } else { "leave" };
                json!({ "type": "presence", "data": data, "member": member(who) })
            }
            (Self::Members, ServerFrame::Message(from, data, number)) => {
                let kind = if number.is_some() { "broadcast" } else { "direct" };
                json!({ "type": kind, "data": data, "member": member(from), "id": number })
            }
            (Self::Ids, ServerFrame::Joined(members)) => {
                let member = |member: &Member| json!({ "id": member.id, "metadata": member.info });
                let members: Vec<_> = members.iter().map(member).collect();
                json!({ "type": "join_ack", "members": members })
            }
            (Self::Ids, ServerFrame::Presence(who, is_here)) => {
                let action = if *is_here { "join" } else { "leave" };
                json!({ "type": "presence", "action": action, "memberId": who.id, "metadata": who.info })
            }
            (Self::Ids, ServerFrame::Message(from, data, number)) => {
                json!({ "type": "message", "from": from.id, "data": data, "id": number })
            }
            (_, ServerFrame::Typing(who, is_typing)) => {
                json!({ "type": "typing", "memberId": who.id, "typing": is_typing })
            }
            (_, ServerFrame::Error(error)) => json!({ "type": "error", "data": error }),
        };
        if let Value::Object(fields) = &mut frame {
            fields.retain(|name, value| name == "data" || !value.is_null());
            fields.insert("room".to_owned(), room.into());
        }
        frame.to_string()
    }
}

/// Parses the number from an encoded broadcast of either dialect.
pub(super) fn number_of(message: &Message) -> Option<u64> {
    #[derive(Deserialize)]
    struct Numbered {
        id: u64,
    }
    serde_json::from_str::<Numbered>(message.as_text()?).ok().map(|numbered| numbered.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_dialect_reads_the_frames_of_its_clients() {
        let joined = |text| match ClientFrame::decode(text) {
            Ok(ClientFrame::Join { room, member, since }) => {
                (room, member.id, member.dialect, since)
            }
            other => panic!("{other:?}"),
        };
        let text = r#"{"type":"join","room":"a","member":{"id":"ana","info":{"x":1}}}"#;
        assert_eq!(joined(text), ("a".into(), "ana".into(), RoomsDialect::Members, None));
        let text = r#"{"type":"join","room":"a","memberId":"bob","sinceId":7}"#;
        assert_eq!(joined(text), ("a".into(), "bob".into(), RoomsDialect::Ids, Some(7)));
        for (text, what_helps) in [
            ("hello", "`type` and `room`"),
            (r#"{"type":"join","room":"a"}"#, "memberId"),
            (r#"{"type":"direct","room":"a","data":1}"#, "targetId"),
            (r#"{"type":"dance","room":"a"}"#, "use join"),
        ] {
            let error = ClientFrame::decode(text).unwrap_err().to_string();
            assert!(error.contains(what_helps), "{text}: {error}");
        }
    }

    #[test]
    fn numbers_stay_exact_and_half_an_emoji_is_replaced() {
        let text = r#"{"type":"broadcast","room":"a","data":[164.04330177662519,"\ud83d"]}"#;
        let action = Action::Broadcast(json!([164.043_301_776_625_19, "\u{fffd}"]));
        assert_eq!(
            ClientFrame::decode(text).unwrap(),
            ClientFrame::Act { room: "a".into(), action }
        );
    }

    #[test]
    fn a_message_has_its_number_in_both_dialects() {
        let member = Member { id: "ana".into(), info: None, dialect: RoomsDialect::Ids };
        for dialect in RoomsDialect::ALL {
            let encode = |number| {
                let frame = ServerFrame::Message(&member, &Value::Null, number);
                Message::text(dialect.encode("lobby", &frame))
            };
            assert_eq!(number_of(&encode(Some(12))), Some(12));
            assert_eq!(number_of(&encode(None)), None, "a message to one has none");
        }
    }
}
