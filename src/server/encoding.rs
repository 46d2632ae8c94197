//! Encodes messages as each kind of client expects them.

pub(super) mod dialect;
pub(super) mod envelope;
pub(super) mod framing;
pub(super) mod greeting;
