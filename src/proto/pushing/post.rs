//! A post as clients and nodes send it, and its result.

use crate::{
    id::{MessageId, PushKey, SessionId},
    message::Message,
    proto::{Mark, PartialConfirmation, StoredPush},
};

/// A client's messages and confirmations in a separate request, because its connection only
/// delivers.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Post {
    /// The client's session.
    pub session: SessionId,
    /// The id of the attachment's series of marks, and the mark up to which the client confirms receipt. See
    /// [`Core::set_series`](crate::proto::Core::set_series).
    pub confirmed: Option<(u64, Mark)>,
    /// A confirmation that leaves topics out. The mark in `confirmed` is 0 then.
    pub(crate) partial: Option<Box<PartialConfirmation>>,
    /// The last message that the client has in the series of `confirmed`. It confirms all, if no other has followed.
    pub had: Option<MessageId>,
    /// Messages that must not be lost, in the order in which the handler receives them.
    pub pushes: Vec<(PushKey, Message)>,
    /// True if the client is done: its session ends once the handler has received all pushes.
    pub is_done: bool,
    /// True if the keys name their pushes in all sessions of the client, although their form does not show that.
    pub has_unique_keys: bool,
}

impl Post {
    /// How many pushes of one post are accepted: as many as can be open. The client must post the
    /// rest again.
    pub const MAX_PUSHES: usize = 64;

    /// Creates a post that does not end its session. It keeps the first [`MAX_PUSHES`](Self::MAX_PUSHES)
    /// pushes.
    ///
    /// `confirmed` says up to where the client confirms messages: the id of its connection's series of marks, and the
    /// mark.
    pub fn new(
        session: SessionId,
        confirmed: Option<(u64, Mark)>,
        mut pushes: Vec<(PushKey, Message)>,
    ) -> Self {
        pushes.truncate(Self::MAX_PUSHES);
        Self {
            session,
            confirmed,
            partial: None,
            had: None,
            pushes,
            is_done: false,
            has_unique_keys: false,
        }
    }

    /// Creates a post that ends `session`.
    pub const fn done(session: SessionId) -> Self {
        Self {
            session,
            confirmed: None,
            partial: None,
            had: None,
            pushes: Vec::new(),
            is_done: true,
            has_unique_keys: false,
        }
    }
}

/// The result of a post.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Posted {
    /// These pushes, the first of the post, are stored. The client must post the others again. The
    /// confirmation was applied, or it was for a connection that is gone.
    Stored(Vec<StoredPush>),
    /// Nothing is known to be stored: no node has the session attached, or its owner accepts no
    /// more posts or cannot be reached. The client must post all of it again, which is harmless.
    Later,
}

/// The key of a post, on one node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct PostKey(pub(in crate::proto) u64);
