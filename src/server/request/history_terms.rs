//! Parses and names the history parameters that all transports share.

use crate::proto::Older;

/// Reads how many older messages a client asks for. The error says what is expected.
pub(in crate::server) fn at_most(text: &str) -> Result<usize, &'static str> {
    let number = text.parse().ok().filter(|number| (1..=MAX_MESSAGES).contains(number));
    number.ok_or("X-Exosphere-History must be a number of messages, from 1 to 1000")
}

/// Returns the word that tells a client whether messages before a page exist.
pub(crate) fn name_of(older: Older) -> &'static str {
    match older {
        Older::Kept => "kept",
        Older::Dropped => "dropped",
        Older::None => "none",
    }
}

/// The most messages that one answer has.
pub(crate) const MAX_MESSAGES: usize = 1_000;
