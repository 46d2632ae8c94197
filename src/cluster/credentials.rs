//! How a node proves that it belongs to its cluster: the secret, and the keys and certificates that follow.

pub(crate) mod identity;
pub(crate) mod keys;
pub(crate) mod secret;
pub(crate) mod security;
#[cfg(test)]
mod vectors;
