//! The function that a JSONP client wants its answers to call.

use bytes::Bytes;

/// The name of the function in a page that a JSONP answer calls.
///
/// Any page can load a script from any server, so nothing stops it from reading the answers. So
/// JSONP is off unless the application enables it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Callback(String);

impl Callback {
    /// The maximum length of a name.
    const MAX_BYTES: usize = 64;

    /// Reads a name, which must be one JavaScript identifier, or several with dots between them.
    pub(crate) fn read(name: &str) -> Option<Self> {
        let mut bytes = name.bytes();
        let is_letter = |byte: u8| byte.is_ascii_alphabetic() || matches!(byte, b'_' | b'$');
        let is_name = bytes.next().is_some_and(is_letter)
            && bytes.all(|byte| is_letter(byte) || byte.is_ascii_digit() || byte == b'.');
        (is_name && name.len() <= Self::MAX_BYTES).then(|| Self(name.to_owned()))
    }

    /// Returns a script that passes `text` to the page.
    pub(in crate::server) fn call(&self, text: &[u8]) -> Bytes {
        let text = String::from_utf8_lossy(text);
        let quoted = serde_json::to_string(&text).expect("a string is JSON");
        // U+2028 and U+2029 end a line in JavaScript, which would break the string literal. Old
        // browsers also sniff for markup.
        let quoted = quoted.replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029");
        let quoted = quoted.replace('<', "\\u003c");
        Bytes::from(format!("/**/{}({{\"message\" : {quoted}}});", self.0))
    }
}
