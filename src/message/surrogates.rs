//! JavaScript cuts strings between the two halves of an emoji, and JSON can carry such a half. Rust's strings cannot.

use std::borrow::Cow;

/// Returns JSON in which U+FFFD replaces each escaped surrogate that has no partner, as a browser does for text.
///
/// A UTF-16 pair is a high surrogate (D800 to DBFF) followed by a low one (DC00 to DFFF). `escape_end` is the end of
/// the last escape that was read, so that an escaped backslash or the second half of a pair is not read again.
pub(crate) fn replace_lone_surrogates(json: &str) -> Cow<'_, str> {
    const ESCAPE_BYTES: usize = r"\u0000".len();
    let code_unit_at = |at: usize| {
        let digits = json.get(at..at + ESCAPE_BYTES)?.strip_prefix(r"\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let mut mended = Cow::Borrowed(json);
    let mut escape_end = 0;
    for (at, _) in json.match_indices('\\') {
        if at < escape_end {
            continue;
        }
        escape_end = at + 2;
        match code_unit_at(at) {
            Some(0xd800..0xdc00)
                if matches!(code_unit_at(at + ESCAPE_BYTES), Some(0xdc00..0xe000)) =>
            {
                escape_end = at + 2 * ESCAPE_BYTES;
            }
            Some(0xd800..0xe000) => mended.to_mut().replace_range(at..at + ESCAPE_BYTES, r"\ufffd"),
            _ => {}
        }
    }
    mended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_surrogate_without_its_partner_is_replaced() {
        for (json, mended) in [
            (r#""hi \ud83d""#, r#""hi \ufffd""#),
            (r"\ude00\ud83d\ud83d\ude00", r"\ufffd\ufffd\ud83d\ude00"),
            (r"\\ud83d \\\uD83D", r"\\ud83d \\\ufffd"),
            (r"\u00e9\ud8\", r"\u00e9\ud8\"),
        ] {
            assert_eq!(replace_lone_surrogates(json), mended);
        }
    }
}
