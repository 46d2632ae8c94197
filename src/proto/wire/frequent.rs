//! Decodes the three operations of a call by hand, which takes a third of the time that serde needs.
//!
//! This reads only the forms that nodes usually write. It leaves any other to `frame.rs`, valid or not.

use bytes::Bytes;
use rmp::decode::{read_int, read_str_len};

use super::{
    encoded::{ARRAY, BYTES},
    frame::read_message,
    kind,
};
use crate::{
    id::{Answer, Cause, MessageId, NodeId, PushKey, Seq, SessionId, TopicName},
    proto::{CallOutcome, Op, PushFacts, Recipients, Time},
};

const NIL: u8 = 0xc0;

/// Returns the operation of a frame, if it has a usual form.
pub(super) fn read_op(
    kind: u8,
    header: &[u8],
    payload: &Bytes,
    is_text: bool,
) -> Option<(MessageId, Op)> {
    let mut fields = Fields(header);
    let message = || read_message(payload.clone(), is_text).ok();
    fields.skip(&[ARRAY + 2])?;
    let id = MessageId::new(NodeId::from_bits(fields.number()?), Seq::new(fields.number()?));
    let op = match kind {
        kind::ACCEPTED => {
            fields.skip(&[ARRAY + 2])?;
            let (session, key) = fields.push()?;
            fields.skip(&[NIL, ARRAY + 1])?; // It has no trace.
            let facts = PushFacts::from_bits(fields.number()?.try_into().ok()?);
            Op::Accepted { session, key, message: message()?, facts }
        }
        kind::PUBLISHED => {
            fields.skip(&[ARRAY + 3])?;
            let topic = fields.text()?;
            fields.skip(&[ARRAY + 2, 0, ARRAY])?; // It is for everyone.
            let cause = fields.cause()?;
            fields.skip(&[NIL, ARRAY + 1])?;
            let message = Time::from_bits(fields.number()?).stamp(message()?);
            let topic = TopicName::parse_any(topic)?;
            Op::Published { topic, to: Recipients::Everyone, message, cause }
        }
        kind::HANDLED => {
            fields.skip(&[ARRAY + 2])?;
            let (session, key) = fields.push()?;
            fields.skip(&[ARRAY + 1])?;
            let kind = Answer::of_index(fields.number()?.try_into().ok()?)?;
            Op::Handled { session, key, outcome: Some(CallOutcome { kind, message: message()? }) }
        }
        _ => return None,
    };
    fields.0.is_empty().then_some((id, op))
}

/// The rest of a header.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn cause(&mut self) -> Option<Option<Cause>> {
        if let Some(rest) = self.0.strip_prefix(&[NIL]) {
            self.0 = rest;
            return Some(None);
        }
        self.skip(&[ARRAY + 3])?;
        let (session, key) = self.push()?;
        Some(Some(Cause::new(session, key, self.number()?.try_into().ok()?)))
    }

    fn push(&mut self) -> Option<(SessionId, PushKey)> {
        self.skip(&[BYTES, 16])?;
        let session = SessionId::from_bits(u128::from_be_bytes(self.take()?));
        Some((session, self.text()?.parse().ok()?))
    }

    fn text(&mut self) -> Option<&'a str> {
        let len = read_str_len(&mut self.0).ok()?;
        str::from_utf8(self.0.split_off(..len as usize)?).ok()
    }

    fn number(&mut self) -> Option<u64> {
        read_int(&mut self.0).ok()
    }

    /// Skips these bytes. Returns `None` if there are others.
    fn skip<const N: usize>(&mut self, expected: &[u8; N]) -> Option<()> {
        (self.take()? == *expected).then_some(())
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        message::Message,
        proto::wire::{Encoded, Header, PREFIX_BYTES, frame},
    };

    fn operations_of_call(number: u64, topic: &str) -> [Op; 3] {
        let session = SessionId::from_bits(number.into());
        let key = PushKey::question(u64::MAX, number);
        let message = Message::text("text");
        let topic = TopicName::parse(topic).unwrap();
        let cause = (number > 1).then(|| Cause::new(session, key.clone(), number as u32));
        let event = Time::from_bits(number).stamp(message.clone());
        [
            Op::Accepted {
                session,
                key: key.clone(),
                message: message.clone(),
                facts: PushFacts::of_key(&key),
            },
            Op::Published { topic, to: Recipients::Everyone, message: event, cause },
            Op::Handled { session, key, outcome: Some(CallOutcome::answer(Some(message))) },
        ]
    }

    #[test]
    fn what_is_read_by_hand_is_what_serde_reads() {
        let long_topic = "/long".repeat(9);
        for (bits, topic) in [(0, "/a"), (33, "/a"), (49, "/a"), (56, "/a"), (63, &long_topic)] {
            let number = u64::MAX >> bits;
            let id = MessageId::new(NodeId::from_bits(number), Seq::new(number));
            for op in operations_of_call(number, topic) {
                let [head, payload] = Encoded::op(id, &op).into_pieces();
                let (kind, header) = (head[4], &head[PREFIX_BYTES..]);
                assert_eq!(read_op(kind, header, &payload, true), Some((id, op)));
                for changed in with_one_byte_changed(header) {
                    if let Some(by_hand) = read_op(kind, &changed, &payload, true) {
                        let header = Header::new(&changed);
                        let by_serde = frame::read_any_op(kind, header, payload.clone(), true);
                        assert_eq!(Ok(by_hand), by_serde);
                    }
                }
            }
        }
    }

    fn with_one_byte_changed(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let changes =
            (0..bytes.len()).flat_map(|at| (0..=u8::MAX).step_by(5).map(move |new| (at, new)));
        changes.map(|(at, new)| [&bytes[..at], &[new], &bytes[at + 1..]].concat())
    }
}
