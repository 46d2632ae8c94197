//! Writes a frame as a JSON object. Names and most texts need no escapes, so they are copied as they are.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Serialize;

use super::NamedCause;
use crate::{
    id::{MessageId, PushKey, SortKey},
    message::{Message, Refusal, scratch::Scratch},
};

/// A JSON object with the fields that were written so far, in the order of the calls. It needs at least one.
pub(super) struct Object(Scratch);

impl Object {
    pub(super) fn new() -> Self {
        Self(Scratch::new())
    }

    pub(super) fn field(&mut self, name: &'static str, value: impl Serialize) -> &mut Self {
        self.begin(name);
        serde_json::to_writer(&mut *self.0, &value).expect("every field can be written as JSON");
        self
    }

    /// Writes a field, unless it has no value.
    pub(super) fn optional(
        &mut self,
        name: &'static str,
        value: &Option<impl Serialize>,
    ) -> &mut Self {
        if value.is_some() { self.field(name, value) } else { self }
    }

    /// Writes a field whose value is a JSON string. `text` must be UTF-8, and is escaped where necessary.
    pub(super) fn text(&mut self, name: &'static str, text: impl AsRef<[u8]>) -> &mut Self {
        let mut rest = text.as_ref();
        self.begin(name);
        self.0.push(b'"');
        while let Some(at) = first_to_escape(rest) {
            self.0.extend_from_slice(&rest[..at]);
            self.escape(rest[at]);
            rest = &rest[at + 1..];
        }
        self.0.extend_from_slice(rest);
        self.0.push(b'"');
        self
    }

    /// Appends one byte of a JSON string, escaped if necessary.
    #[inline]
    fn escape(&mut self, byte: u8) {
        match byte {
            b'"' | b'\\' => self.0.extend_from_slice(&[b'\\', byte]),
            b'\n' => self.0.extend_from_slice(b"\\n"),
            _ => self.escape_control(byte),
        }
    }

    #[cold]
    fn escape_control(&mut self, byte: u8) {
        let quoted = serde_json::to_vec(&char::from(byte)).expect("a character is JSON");
        self.0.extend_from_slice(&quoted[1..quoted.len() - 1]);
    }

    /// Writes a text that cannot need escapes, such as digits or base64.
    #[inline]
    pub(super) fn plain(&mut self, name: &'static str, text: impl AsRef<[u8]>) -> &mut Self {
        debug_assert!(first_to_escape(text.as_ref()).is_none());
        self.begin(name);
        self.0.push(b'"');
        self.0.extend_from_slice(text.as_ref());
        self.0.push(b'"');
        self
    }

    /// Writes the body of a message: a text, or bytes as base64.
    pub(super) fn body(&mut self, message: &Message) -> &mut Self {
        if message.is_text() {
            self.text("message", message.as_bytes())
        } else {
            self.plain("binary", STANDARD.encode(message.as_bytes()))
        }
    }

    /// Writes what a handler has answered, and the id of the message that carries it.
    pub(super) fn outcome(
        &mut self,
        said: &Result<Option<Message>, Refusal>,
        at: Option<MessageId>,
    ) -> &mut Self {
        if let Some(id) = at {
            self.plain("at", id.digits());
        }
        match said {
            Ok(None) => self,
            Ok(Some(body)) => self.body(body),
            Err(why) => self.refusal(why),
        }
    }

    pub(super) fn key(&mut self, name: &'static str, key: &PushKey) -> &mut Self {
        match key {
            PushKey::Named(text) => self.text(name, &**text),
            numbers => self.plain(name, numbers.text()),
        }
    }

    /// Writes the fields of a message's cause, if it has one.
    pub(super) fn cause(&mut self, cause: Option<&NamedCause>) -> &mut Self {
        let Some(NamedCause { name, keyed_at }) = cause else { return self };
        self.text("cause", name).optional("keyed", keyed_at)
    }

    /// Writes the fields that place a message among the others of its topic.
    pub(super) fn order(&mut self, order: Option<SortKey>, is_value: bool) -> &mut Self {
        let Some(order) = order else { return self };
        self.plain("order", order.digits()).optional("value", &is_value.then_some(true))
    }

    /// Writes the fields of a refusal.
    pub(super) fn refusal(&mut self, why: &Refusal) -> &mut Self {
        self.field("error", why.reason())
            .optional("temporary", &why.is_temporary().then_some(true))
            .optional("code", &why.details().code)
            .optional("data", &why.details().data)
    }

    /// Ends the object, and lends its text to `read`.
    pub(super) fn end<T>(self, read: impl FnOnce(&[u8]) -> T) -> T {
        let Self(mut json) = self;
        json.push(b'}');
        read(&json)
    }

    #[inline(always)] // A name is a constant, which then needs no call to be copied.
    fn begin(&mut self, name: &'static str) {
        let start = if self.0.is_empty() { b"{\"" } else { b",\"" };
        self.0.extend_from_slice(start);
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
    }
}

/// Returns the place of the first quote, backslash or control character. It checks eight bytes at once, where serde
/// would check each.
#[inline]
fn first_to_escape(text: &[u8]) -> Option<usize> {
    let each = |byte| u64::from_ne_bytes([byte; 8]);
    // This sets the highest bit of the first byte that is below `limit`, and of no earlier one.
    let below = |word: u64, limit| word.wrapping_sub(each(limit)) & !word & each(0x80);
    let (words, rest) = text.as_chunks();
    for (index, word) in words.iter().map(|word| u64::from_le_bytes(*word)).enumerate() {
        let found = below(word, b' ') | below(word ^ each(b'"'), 1) | below(word ^ each(b'\\'), 1);
        if found != 0 {
            return Some(8 * index + found.trailing_zeros() as usize / 8);
        }
    }
    let at = rest.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\'))?;
    Some(8 * words.len() + at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_written_as_serde_writes_it() {
        for character in ('\0'..='\u{100}').chain(['\u{2028}', '\u{1f600}']) {
            for (before, end) in [(0, "y"), (15, "y"), (15, "\""), (16, "y"), (40, "\u{e9}\"")] {
                let text = format!("{}{character}{end}", "x".repeat(before));
                let mut object = Object::new();
                object.text("a", &text).optional("b", &None::<u8>).field("c", 1);
                let expected = serde_json::json!({ "a": text, "c": 1 }).to_string();
                assert_eq!(object.end(<[u8]>::to_vec), expected.as_bytes());
            }
        }
    }
}
