//! Posts: pushes and confirmations that clients send in requests of their own, to any node.
//!
//! ```text
//!            a post       POST: another node owns it
//!   client --------> node ------------------------------> its owner: takes what it can, in order
//!          <--------      <------------------------------
//!           the answer    POSTED: all that it took is stored
//! ```
//!
//! The pushes and confirmations of a client belong to the attachment that the client reads from, where their
//! order is kept. So a node that receives a post does not claim the session. It forwards the post to the
//! owner, which treats it as if all of it had come on the client's connection. If the owner dies, loses the
//! session, or has no attachment for it at the moment, the client posts again. Pushes that were accepted
//! before are recognized by their keys.

use std::{collections::BTreeMap, time::Instant};

use super::{AttachmentKey, Core, Lane, Push, StoredPush};
use crate::{
    id::{NodeId, PushKey, SessionId},
    message::Message,
    proto::{CloseReason, Mark, wire::Encoded},
};

/// A client's messages and confirmations in a separate request, because its connection only
/// delivers.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Post {
    /// The client's session.
    pub session: SessionId,
    /// The id of the attachment's series of marks, and the mark up to which the client confirms receipt. See
    /// [`Core::set_series`].
    pub confirmed: Option<(u64, Mark)>,
    /// Messages that must not be lost, in the order in which the handler receives them.
    pub pushes: Vec<(PushKey, Message)>,
    /// True if the client is done: its session ends once the handler has received all pushes.
    pub is_done: bool,
}

impl Post {
    /// How many pushes of one post are accepted: as many as can be open. The client must post the
    /// rest again.
    pub const MAX_PUSHES: usize = 64;

    /// Creates a post that does not end its session. It keeps the first [`MAX_PUSHES`](Self::MAX_PUSHES)
    /// pushes.
    pub fn new(
        session: SessionId,
        confirmed: Option<(u64, Mark)>,
        mut pushes: Vec<(PushKey, Message)>,
    ) -> Self {
        pushes.truncate(Self::MAX_PUSHES);
        Self { session, confirmed, pushes, is_done: false }
    }

    /// Creates a post that ends `session`.
    pub const fn done(session: SessionId) -> Self {
        Self { session, confirmed: None, pushes: Vec::new(), is_done: true }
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
pub struct PostKey(u64);

/// The sender of a post, which must receive the answer.
#[derive(Clone, Copy, Debug)]
enum Poster {
    /// A client of this node.
    Client(PostKey),
    /// A peer, and its number for the post.
    Peer(NodeId, u64),
}

/// A post with pushes that are not stored yet.
#[derive(Debug)]
struct OpenPost {
    poster: Poster,
    stored: Vec<StoredPush>,
    /// The number of pushes that are not stored yet, plus one while the post is being accepted.
    left: usize,
}

/// The posts that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct Posts {
    made: u64,
    taken: BTreeMap<PostKey, OpenPost>,
    pub(super) posted: Vec<(PostKey, Posted)>,
}

impl Posts {
    fn make(&mut self) -> PostKey {
        self.made += 1;
        PostKey(self.made)
    }
}

impl Core {
    /// Accepts a client's post. Its result appears in the [outputs](Self::outputs).
    pub fn post(&mut self, post: Post, now: Instant) -> PostKey {
        let key = self.posts.make();
        match self.replica.owner(post.session) {
            Some(owner) if owner == self.id => self.take_post(Poster::Client(key), post, now),
            Some(owner) => self.hand_on(key, owner, &post),
            None => self.posts.posted.push((key, Posted::Later)),
        }
        key
    }

    /// Drops a post whose answer nobody waits for any more. Its content may take effect all the same, unless
    /// it still had to be sent to the owner.
    pub fn forget_post(&mut self, key: PostKey) {
        for peer in self.peers.values_mut() {
            peer.handed_on.remove(key);
        }
    }

    /// Sets the id that a client's posts must carry to confirm this attachment's marks. No other attachment has
    /// the same id, so a late post cannot confirm the marks of another attachment.
    pub fn set_series(&mut self, key: AttachmentKey, series: u64) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.series = Some(series);
        }
    }

    /// Handles a post that a peer received and forwarded, because it considers this node the session's owner.
    pub(super) fn handle_post(&mut self, peer: NodeId, number: u64, post: Post, now: Instant) {
        let owner = self.replica.owner(post.session);
        if owner == Some(self.id) {
            self.take_post(Poster::Peer(peer, number), post, now)
        } else {
            self.answer_post(Poster::Peer(peer, number), Posted::Later)
        }
    }

    /// Handles a peer's answer to a post that was forwarded to it.
    pub(super) fn handle_posted(&mut self, peer: NodeId, number: u64, posted: Posted) {
        let key = PostKey(number);
        if self.peers.get_mut(&peer).is_some_and(|peer| peer.handed_on.remove(key)) {
            self.posts.posted.push((key, posted));
        }
    }

    /// Records that a push of a post is stored.
    pub(super) fn note_stored(&mut self, key: PostKey, acknowledgement: StoredPush) {
        if let Some(taken) = self.posts.taken.get_mut(&key) {
            taken.stored.push(acknowledgement);
            self.finish_one(key);
        }
    }

    fn hand_on(&mut self, key: PostKey, owner: NodeId, post: &Post) {
        let peer = self.peers.get_mut(&owner).filter(|peer| peer.linked);
        match peer.filter(|peer| peer.handed_on.has_room()) {
            Some(peer) => {
                peer.handed_on.insert(key, Encoded::post(key.0, post));
                self.lanes_due.insert((Lane::Journal, Some(owner)));
            }
            None => self.posts.posted.push((key, Posted::Later)),
        }
    }

    /// Accepts a post's pushes in order, up to the first one that cannot be accepted now.
    fn take_post(&mut self, poster: Poster, post: Post, now: Instant) {
        if post.is_done {
            // The attachment may be gone already, as it ended with the client's connection.
            self.close_when_idle(post.session, CloseReason::Client, now);
            return self.answer_post(poster, Posted::Stored(Vec::new()));
        }
        let Some(attachment) = self.attachment_of(post.session) else {
            return self.answer_post(poster, Posted::Later);
        };
        if let Some((series, mark)) = post.confirmed {
            self.confirm_posted(attachment, series, mark);
        }
        let key = self.posts.make();
        self.posts.taken.insert(key, OpenPost { poster, stored: Vec::new(), left: 1 });
        let mut is_taken = post.pushes.is_empty();
        for (name, message) in &post.pushes {
            self.begin_one(key);
            if self.push_for(attachment, Some(key), name, message, now) != Push::Accepted {
                self.finish_one(key);
                break; // Later pushes must not overtake it.
            }
            is_taken = true;
        }
        if is_taken {
            self.finish_one(key)
        } else {
            self.posts.taken.remove(&key);
            self.answer_post(poster, Posted::Later);
        }
    }

    fn confirm_posted(&mut self, key: AttachmentKey, series: u64, mark: Mark) {
        if self.attachments.get(key).is_some_and(|it| it.series == Some(series)) {
            self.acknowledge(key, mark);
            self.wake(key); // It may have another mark to be confirmed.
        }
    }

    fn begin_one(&mut self, key: PostKey) {
        if let Some(taken) = self.posts.taken.get_mut(&key) {
            taken.left += 1;
        }
    }

    /// Decrements a post's pending count, and answers the post when it reaches zero.
    pub(super) fn finish_one(&mut self, key: PostKey) {
        let Some(taken) = self.posts.taken.get_mut(&key) else {
            return;
        };
        taken.left -= 1;
        if taken.left == 0
            && let Some(OpenPost { poster, stored, .. }) = self.posts.taken.remove(&key)
        {
            self.answer_post(poster, Posted::Stored(stored));
        }
    }

    fn answer_post(&mut self, poster: Poster, posted: Posted) {
        match poster {
            Poster::Client(key) => self.posts.posted.push((key, posted)),
            Poster::Peer(node, number) => {
                if let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.linked) {
                    peer.posted.push_back(Encoded::posted(number, &posted));
                    self.lanes_due.insert((Lane::Journal, Some(node)));
                }
            }
        }
    }
}
