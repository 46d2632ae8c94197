//! The highest version of a shared state that a topic has published. A database with a lower version was rolled back.

/// The highest version since the last reset. It is not replicated: each node reads it from the messages that it gets.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct HighestVersion(pub(crate) u64);

impl HighestVersion {
    /// Updates the highest version from a message that begins with `{"version": N`. If the message is
    /// `{"version": N, "reset": true}`, N replaces the version even if it is lower. Other messages are ignored.
    ///
    /// White space and colons are skipped. Only 48 further bytes are read, because every message of every topic comes here.
    pub(super) fn note(&mut self, message: &[u8]) {
        let Some(rest) = Self::after_field_name(message) else { return };
        let mut bytes = rest.iter().filter(|byte| !b" \t\r\n:".contains(byte)).take(48).peekable();
        let mut version = 0_u64;
        while let Some(digit) = bytes.next_if(|byte| byte.is_ascii_digit()) {
            version = version.saturating_mul(10).saturating_add(u64::from(digit - b'0'));
        }
        self.0 = if bytes.eq(br#","reset"true}"#) { version } else { self.0.max(version) };
    }

    /// Returns what follows the name `"version"`, if the message is a JSON object that begins with this field.
    pub(crate) fn after_field_name(message: &[u8]) -> Option<&[u8]> {
        let fields = message.trim_ascii_start().strip_prefix(b"{")?;
        fields.trim_ascii_start().strip_prefix(br#""version""#)
    }
}

/// A message about a shared state that is no event. It replaces the earlier notices that are not greater.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(in crate::proto) enum StateNotice {
    /// `{"version":N}`
    Version,
    /// `{"version":N,"reset":true}`
    Reset,
}

impl StateNotice {
    pub(super) fn of(message: &[u8]) -> Option<Self> {
        let rest = HighestVersion::after_field_name(message)?.iter().take(96);
        let rest = rest.filter(|byte| !b" \t\r\n:".contains(byte));
        let rest = rest.skip_while(|byte| byte.is_ascii_digit());
        if rest.clone().eq(b"}") {
            return Some(Self::Version);
        }
        rest.eq(br#","reset"true}"#).then_some(Self::Reset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reset_lowers_the_version() {
        let mut highest = HighestVersion::default();
        for (message, expected) in [
            (r#"{"version":7,"change":1}"#, 7),
            (r#"{"version":6,"change":{"reset":true}}"#, 7),
            (r#"{"version" : 9}"#, 9),
            (r#"{"version":"10"}"#, 9),
            (r#"{"version": 2, "reset": true}"#, 2),
            ("{\n  \"version\": 5,\n  \"change\": 1\n}", 5),
            (" {\r\n\t\"version\": 1,\r\n\t\"reset\": true\r\n}\r\n", 1),
        ] {
            highest.note(message.as_bytes());
            assert_eq!(highest.0, expected, "{message}");
        }
    }
}
