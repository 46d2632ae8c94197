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

use std::collections::BTreeMap;

use super::post::{Post, PostKey, Posted};
use crate::{
    id::NodeId,
    proto::{Lane, StoredPush, replication::peers::Peers, wire::Encoded},
};

/// The sender of a post, which must receive the answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Poster {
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
    pending: usize,
}

/// The posts that are not answered yet.
#[derive(Debug, Default)]
pub(crate) struct Posts {
    last_key: u64,
    /// The posts whose pushes this node is accepting or storing.
    open_posts: BTreeMap<PostKey, OpenPost>,
    /// The results for local clients that the driver has not fetched yet.
    posted: Vec<(PostKey, Posted)>,
}

impl Posts {
    pub(crate) fn make_key(&mut self) -> PostKey {
        self.last_key += 1;
        PostKey(self.last_key)
    }

    /// Returns the results of this node's clients' posts that have not been fetched.
    pub(crate) fn outputs(&mut self) -> &mut Vec<(PostKey, Posted)> {
        &mut self.posted
    }

    /// Answers a local client's post with [`Posted::Later`], so that the client posts again.
    pub(crate) fn defer(&mut self, key: PostKey) {
        self.posted.push((key, Posted::Later));
    }

    /// Forwards a client's post to the owner of its session, if that can be done now.
    ///
    /// If the owner has no link, or too many forwarded posts are waiting, the client is asked to post again later.
    pub(crate) fn forward(&mut self, key: PostKey, owner: NodeId, post: &Post, peers: &mut Peers) {
        match peers.get_mut(owner).filter(|peer| peer.linked && peer.forwarded_posts.has_room()) {
            Some(peer) => {
                peer.forwarded_posts.insert(key, Encoded::post(key.0, post));
                peers.wake(Lane::Journal, Some(owner));
            }
            None => self.defer(key),
        }
    }

    /// Handles a peer's answer to a post that was forwarded to it.
    pub(crate) fn handle_posted(
        &mut self,
        peer: NodeId,
        number: u64,
        posted: Posted,
        peers: &mut Peers,
    ) {
        let key = PostKey(number);
        if peers.get_mut(peer).is_some_and(|peer| peer.forwarded_posts.remove(key)) {
            self.posted.push((key, posted));
        }
    }

    /// Opens a post whose pushes are about to be accepted. It is answered after one more call of
    /// [`finish_pending`](Self::finish_pending) than of [`add_pending`](Self::add_pending).
    pub(crate) fn open(&mut self, poster: Poster) -> PostKey {
        let key = self.make_key();
        self.open_posts.insert(key, OpenPost { poster, stored: Vec::new(), pending: 1 });
        key
    }

    /// Notes that an open post waits for one more push.
    pub(crate) fn add_pending(&mut self, key: PostKey) {
        if let Some(open_post) = self.open_posts.get_mut(&key) {
            open_post.pending += 1;
        }
    }

    /// Counts one pending item of an open post as done: a push, or the acceptance of the post itself. Answers the post
    /// after the last item.
    ///
    /// `stored` is the push's acknowledgement, if it has one. The answer lists all of them.
    pub(crate) fn finish_pending(
        &mut self,
        key: PostKey,
        stored: Option<StoredPush>,
        peers: &mut Peers,
    ) {
        let Some(open_post) = self.open_posts.get_mut(&key) else { return };
        open_post.stored.extend(stored);
        open_post.pending -= 1;
        if open_post.pending == 0
            && let Some(OpenPost { poster, stored, .. }) = self.open_posts.remove(&key)
        {
            self.answer(poster, Posted::Stored(stored), peers);
        }
    }

    /// Answers an open post of which nothing could be accepted.
    pub(crate) fn refuse(&mut self, key: PostKey, peers: &mut Peers) {
        if let Some(open_post) = self.open_posts.remove(&key) {
            self.answer(open_post.poster, Posted::Later, peers);
        }
    }

    /// Sends the result of a post to its sender: a local client, or the peer that forwarded it if that is still linked.
    pub(crate) fn answer(&mut self, poster: Poster, posted: Posted, peers: &mut Peers) {
        match poster {
            Poster::Client(key) => self.posted.push((key, posted)),
            Poster::Peer(node, number) => {
                if let Some(peer) = peers.get_mut(node).filter(|peer| peer.linked) {
                    peer.posted.push_back(Encoded::posted(number, &posted));
                    peers.wake(Lane::Journal, Some(node));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{PushKey, SessionId},
        proto::{Level, TailLimits, testing::node},
    };

    #[test]
    fn a_post_is_answered_once_it_is_accepted_and_all_its_pushes_are_stored() {
        let (mut posts, mut peers) = (Posts::default(), Peers::new(node(1), TailLimits::default()));
        let stored = StoredPush { key: PushKey::Named("a".into()), level: Level::Local, nodes: 1 };
        let asked = posts.make_key();
        let open = posts.open(Poster::Client(asked));
        posts.add_pending(open);
        posts.finish_pending(open, Some(stored.clone()), &mut peers);
        assert_eq!(posts.outputs(), &[]);
        posts.finish_pending(open, None, &mut peers);
        assert_eq!(posts.outputs(), &[(asked, Posted::Stored(vec![stored]))]);
    }

    #[test]
    fn a_post_for_an_owner_without_a_link_must_be_repeated() {
        let (mut posts, mut peers) = (Posts::default(), Peers::new(node(1), TailLimits::default()));
        let key = posts.make_key();
        posts.forward(key, node(2), &Post::done(SessionId::from_bits(1)), &mut peers);
        assert_eq!(posts.outputs(), &[(key, Posted::Later)]);
    }
}
