//! Accepts the [posts](crate::proto::pushing::posts) of clients, or forwards them to the owners of their sessions.

use std::time::Instant;

use super::{AttachmentKey, Core, Push};
use crate::{
    id::NodeId,
    proto::{Post, PostKey, Posted, PushFacts, pushing::posts::Poster},
};
#[cfg(feature = "node")]
use crate::{id::SessionId, proto::pushing::series_name::SeriesName};

impl Core {
    /// Accepts a post, a request with pushes that a client sends next to its connection, or forwards it to the node
    /// that owns the session. If the session is unknown, the client is asked to post again later. The result appears in
    /// the [outputs](Self::outputs), under the returned key.
    pub fn post(&mut self, post: Post, now: Instant) -> PostKey {
        let key = self.posts.make_key();
        match self.replica.owner(post.session) {
            Some(owner) if owner == self.id => self.accept_post(Poster::Client(key), post, now),
            Some(owner) => self.posts.forward(key, owner, &post, &mut self.peers),
            None => self.posts.defer(key),
        }
        key
    }

    /// Drops a post whose answer nobody waits for any more. Its content may take effect all the same, unless
    /// it still had to be sent to the owner.
    pub fn forget_post(&mut self, key: PostKey) {
        for (_, peer) in self.peers.iter_mut() {
            peer.forwarded_posts.remove(key);
        }
    }

    /// Sets the id that a client's posts must carry to confirm this attachment's marks. No other attachment has
    /// the same id, so a late post cannot confirm the marks of another attachment.
    pub fn set_series(&mut self, key: AttachmentKey, series: u64) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.series = Some(series);
        }
    }

    /// Returns whether an attachment's client has posted anything since the last call.
    #[cfg(feature = "node")]
    pub(crate) fn take_sign_of_life(&mut self, key: AttachmentKey) -> bool {
        self.attachments
            .get_mut(key)
            .is_some_and(|attached| std::mem::take(&mut attached.has_posted))
    }

    /// Names an attachment's series after its session's claim. Returns `None` if the attachment has ended.
    #[cfg(feature = "node")]
    pub(crate) fn begin_series(&mut self, key: AttachmentKey) -> Option<u64> {
        let SeriesName(series) = SeriesName::of(self.replica.session(self.session_of(key)?)?.claim);
        self.set_series(key, series);
        Some(series)
    }

    /// Returns whether this node lacks the claim that has begun a series. It must then take no pushes of that series,
    /// because their answers might not reach the client.
    #[cfg(feature = "node")]
    pub(crate) fn lacks_series(&self, session: SessionId, series: u64) -> bool {
        // A stream can last until the number in its name has wrapped around.
        let current = self.replica.session(session).map(|record| SeriesName::of(record.claim).0);
        current != Some(series) && SeriesName(series).is_ahead_of(self.replica.known())
    }

    /// Returns whether a series has begun at a node that is now dead or cut off.
    #[cfg(feature = "node")]
    pub(crate) fn is_series_cut_off(&self, series: u64) -> bool {
        SeriesName(series).is_from_outside(self.peers.liveness.live().chain([self.id]))
    }

    /// Handles a post that a peer received and forwarded, because it considers this node the session's owner.
    pub(super) fn handle_post(&mut self, peer: NodeId, number: u64, post: Post, now: Instant) {
        let owner = self.replica.owner(post.session);
        if owner == Some(self.id) {
            self.accept_post(Poster::Peer(peer, number), post, now)
        } else {
            self.posts.answer(Poster::Peer(peer, number), Posted::Later, &mut self.peers)
        }
    }

    /// Accepts a post's pushes in order, up to the first one that cannot be accepted now.
    ///
    /// A post is a request that a client sends next to its connection. It may also confirm messages, or end the session
    /// (`is_done`). `poster` gets its answer once the accepted pushes are stored.
    /// If none was accepted, it is asked to post again later.
    fn accept_post(&mut self, poster: Poster, post: Post, now: Instant) {
        if post.is_done {
            // The attachment may be gone already, as it ended with the client's connection.
            if let Some(attachment) = self.attachment_of(post.session) {
                self.apply_post_confirmation(attachment, &post);
            }
            self.close_for_client(post.session, now);
            return self.posts.answer(poster, Posted::Stored(Vec::new()), &mut self.peers);
        }
        let Some(attachment) = self.attachment_of(post.session) else {
            self.accept_last_calls(post.session, &post.pushes, now);
            return self.posts.answer(poster, Posted::Later, &mut self.peers);
        };
        if let Some(attached) = self.attachments.get_mut(attachment) {
            attached.has_posted = true;
        }
        self.apply_post_confirmation(attachment, &post);
        let key = self.posts.open(poster);
        // The answer waits for each push, and for the end of this function.
        let mut is_any_accepted = post.pushes.is_empty();
        for (push_key, message) in &post.pushes {
            self.posts.add_pending(key);
            let mut facts = PushFacts::of_key(push_key);
            facts.has_unique_key |= post.has_unique_keys;
            if self.push_for(attachment, Some(key), push_key, message, facts, now) != Push::Accepted
            {
                let acknowledgement = None;
                self.posts.finish_pending(key, acknowledgement, &mut self.peers);
                break; // Later pushes must not overtake it.
            }
            is_any_accepted = true;
        }
        // The client tests its connection with a push, which waits behind the others. So while there is no room for
        // pushes, send it another sign of life.
        if self
            .replica
            .inbox(post.session)
            .is_some_and(|inbox| !is_any_accepted && !inbox.has_room())
            && let Some(attached) = self.attachments.get_mut(attachment)
        {
            attached.shows_life = true;
            self.attachments.wake(attachment);
        }
        if is_any_accepted {
            let acknowledgement = None; // Only pushes have one.
            self.posts.finish_pending(key, acknowledgement, &mut self.peers)
        } else {
            self.posts.refuse(key, &mut self.peers)
        }
    }

    /// Applies the confirmation in a post, if its series shows that it is meant for this attachment.
    fn apply_post_confirmation(&mut self, key: AttachmentKey, post: &Post) {
        let Some((series, mark)) = post.confirmed else { return };
        if self.attachments.get(key).is_some_and(|attachment| attachment.series == Some(series)) {
            match &post.partial {
                Some(partial) => self.acknowledge_partly(key, partial),
                None => self.acknowledge(key, mark),
            }
            if let Some(had) = post.had {
                self.acknowledge_up_to(key, had);
            }
            self.attachments.wake(key); // It may have another mark to be confirmed.
        }
    }
}
