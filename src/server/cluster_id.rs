//! [`ClusterId`]: lets a client distinguish its cluster from another one that now has the same address.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use http::request::Parts;
use ring::hmac;

use super::Parameters;
use crate::proto::wire::postman::CLUSTER_ID;

/// The name of a cluster for its clients: one tag for each accepted secret, with dots between them. Two nodes that can
/// link share a tag, also while their secret is being replaced.
#[derive(Debug, Default)]
pub(crate) struct ClusterId(String);

impl ClusterId {
    const MAX_CHARS: usize = 128;
    const TAG_BYTES: usize = 6;

    /// How many tags fit into an id. Further secrets get none.
    const MAX_TAGS: usize = 14;

    /// Derives the id from the keys of cookies. A cluster without any has only its name.
    pub(crate) fn new(cluster: &str, keys: &[[u8; 32]]) -> Self {
        if keys.is_empty() {
            return Self(Self::tag(cluster.as_bytes()));
        }
        let tags: Vec<_> = keys.iter().take(Self::MAX_TAGS).map(|key| Self::tag(key)).collect();
        Self(tags.join("."))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether a request expects another cluster.
    pub(super) fn is_misdirected(&self, request: &Parts) -> bool {
        let parameters = Parameters::new(&request.uri, &request.headers);
        parameters.has(CLUSTER_ID)
            && !parameters.get(CLUSTER_ID, Self::MAX_CHARS).is_some_and(|id| self.shares_tag(&id))
    }

    fn shares_tag(&self, other: &str) -> bool {
        other.split('.').any(|tag| self.0.split('.').any(|own| own == tag))
    }

    fn tag(key: &[u8]) -> String {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), b"cluster id");
        URL_SAFE_NO_PAD.encode(&tag.as_ref()[..Self::TAG_BYTES])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    #[test]
    fn a_cluster_has_the_released_id() {
        let key = derived::bytes("key cookies").try_into().unwrap();
        assert_eq!(ClusterId::new("chat", &[key]).0, derived::text("cluster id"));
        assert_eq!(ClusterId::new("chat", &[]).0, derived::text("cluster id, with files"));
    }

    #[test]
    fn neighboring_steps_of_a_rotation_share_a_tag() {
        let [old, new] = [[1; 32], [2; 32]];
        let steps = [&[old][..], &[old, new], &[new, old], &[new]];
        let ids = steps.map(|keys| ClusterId::new("chat", keys));
        assert!(ids.windows(2).all(|pair| pair[1].shares_tag(&pair[0].0)));
        assert!(!ids[3].shares_tag(&ids[0].0));
        assert!(ClusterId::new("chat", &[old; 20]).0.len() <= ClusterId::MAX_CHARS);
    }
}
