//! The outputs of the core: what its driver must do after each input.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Instant,
};

use super::Core;
use crate::{
    id::{MessageId, NodeId, Principal, PushKey, SessionId, TopicName},
    message::Message,
    proto::{
        AttachmentKey, AudienceKey, Batch, Close, CloseReason, Demand, Dismissal, Entry, Lane,
        NodeEvent, PostKey, Posted, SessionRecord, SmallSet, SubscriptionKey, TopicKey, Verdict,
        WatchKey, membership::events::EventQueue,
    },
};

/// The output queues of a [`Core`]. After each input, the driver empties the queues and clears the flags.
/// What it leaves in a queue stays there.
///
/// Data is not queued here if its consumer takes it at its own speed:
///
/// | consumer | is woken by | then calls |
/// |---|---|---|
/// | a client's connection | `wakes` | [`Core::read_into`] |
/// | a subscription | `subscriptions` | [`Core::read_subscription`] |
/// | a presence watch | `audiences` | [`Core::take_watched`] |
/// | a link | `lanes`, or its own timer, set to [`Core::poll_reports`] | [`Core::poll_transmit`] |
/// | the disk | [`Core::has_work`] | [`Core::poll_work`] |
///
/// The driver sets one more timer to [`Core::poll_timeout`], and then calls [`Core::handle_timeout`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Outputs<'a> {
    /// Connections to close and handlers to call, the oldest first.
    pub events: &'a mut VecDeque<CoreEvent>,
    /// The attachments that were waiting, and can read or push now.
    pub wakes: &'a mut Vec<AttachmentKey>,
    /// The topics that have [lent](Core::lend) readers, and must be [supplied](Core::supply).
    pub lent: &'a mut Vec<TopicKey>,
    /// The subscriptions that were waiting, and may have something to read now.
    pub subscriptions: &'a mut Vec<SubscriptionKey>,
    /// The lanes that may have frames to send, each with the peer, or `None` for all peers.
    pub lanes: &'a mut SmallSet<(Lane, Option<NodeId>)>,
    /// The results of watches, each reported once.
    pub verdicts: &'a mut Vec<(WatchKey, Verdict)>,
    /// The results of posts, each reported once.
    pub posted: &'a mut Vec<(PostKey, Posted)>,
    /// Clients' answers to questions that the application asked on any node. May contain duplicates.
    pub answers: &'a mut Vec<(SessionId, PushKey, Message)>,
    /// The sessions that have ended or [are ending](Core::is_ending). They may repeat. Their questions get
    /// no answers other than those in `answers`.
    pub ended: &'a mut Vec<SessionId>,
    /// The audiences and presence watches in which a person has joined or left.
    pub audiences: &'a mut BTreeSet<AudienceKey>,
    /// The last message that was published here. Only a driver that samples latencies needs to take it.
    pub published: &'a mut Option<MessageId>,
    /// True if a peer, a link, the disk or a snapshot restore has changed state, so callers that wait for such a
    /// change must check again.
    pub has_news: &'a mut bool,
    /// True if a takeover has [asked](Core::asked) a session's previous owner for the client's position since the
    /// flag was cleared.
    pub has_asked: &'a mut bool,
    /// While the driver lends a list here, it gets the messages that logs drop, and can free them outside its lock.
    pub discarded: &'a mut Option<Vec<Arc<Entry>>>,
    node_events: &'a mut EventQueue,
}

impl Outputs<'_> {
    /// Returns whether there are events, results or changes of presence. Most inputs only wake readers and lanes.
    #[inline]
    pub fn has_notices(&self) -> bool {
        let results = self.verdicts.len() + self.posted.len() + self.answers.len();
        results + self.events.len() + self.ended.len() + self.audiences.len() > 0
            || !self.node_events.is_empty()
    }

    /// Takes the events for [followers](Core::set_followed). Dropped messages are reported once a second.
    pub fn node_events(&mut self, now: Instant) -> Vec<NodeEvent> {
        self.node_events.poll(now)
    }
}

/// The outputs that belong to no other part of the core.
#[derive(Debug, Default)]
pub(super) struct Queues {
    events: VecDeque<CoreEvent>,
    published: Option<MessageId>,
    has_news: bool,
}

impl Queues {
    pub(super) fn push(&mut self, event: CoreEvent) {
        self.events.push_back(event);
    }

    pub(super) fn note_published(&mut self, id: MessageId) {
        self.published = Some(id);
    }

    /// See [`Outputs::has_news`].
    pub(super) fn note_news(&mut self) {
        self.has_news = true;
    }
}

impl Core {
    /// Lends the output queues to the driver. Nothing is copied or allocated.
    #[inline]
    pub fn outputs(&mut self) -> Outputs<'_> {
        let (wakes, lent) = self.attachments.outputs();
        let pushes = self.pushes.outputs();
        let ledger = &mut self.replica.topics_mut().ledger;
        Outputs {
            events: &mut self.queues.events,
            wakes,
            lent,
            subscriptions: &mut self.subscriptions.wakes,
            lanes: self.peers.outputs(),
            verdicts: self.watches.outputs(),
            posted: self.posts.outputs(),
            answers: pushes.answers,
            ended: pushes.ended,
            audiences: &mut self.audiences.changed,
            published: &mut self.queues.published,
            has_news: &mut self.queues.has_news,
            has_asked: &mut self.waits.has_asked,
            discarded: &mut ledger.discarded,
            node_events: &mut ledger.events,
        }
    }
}

/// An event that the runtime has to act on.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum CoreEvent {
    /// An attachment has ended, and the runtime must close its connection.
    AttachmentEnded {
        /// The attachment.
        key: AttachmentKey,
        /// The reason.
        why: Ended,
    },
    /// A session's channel has begun or ended, and this node must notify the channel's handler.
    ChannelChanged {
        /// The session.
        session: SessionRecord,
        /// The topic.
        topic: TopicName,
        /// True if it has begun.
        is_open: bool,
    },
    /// This node has ended a channel, and must notify its client.
    ChannelEnded {
        /// The session.
        session: SessionId,
        /// The topic.
        topic: TopicName,
        /// The reason.
        reason: Box<str>,
    },
    /// A connection has got a topic that its client has chosen. It reads nothing of it until the gate has agreed.
    Held {
        /// The session.
        session: SessionId,
        /// The topic.
        topic: TopicName,
    },
    /// A record says that the application has taken access away, which a snapshot does not report otherwise. The
    /// runtime must close the connections that it concerns.
    DismissedBefore {
        /// The decision.
        dismissal: Dismissal,
        /// When it was made. Later connections have passed the guards since.
        at: Instant,
        /// A connection whose session has ended. Its client gets the reason, if it was connected by then.
        attachment: Option<AttachmentKey>,
    },
    /// The application has taken access away. The runtime must close these connections with its code and reason.
    Dismissed {
        /// The decision.
        dismissal: Dismissal,
        /// The attachments whose sessions end.
        attachments: Vec<AttachmentKey>,
    },
    /// The application may have taken access away from anybody. The runtime must ask the clients that have no session to
    /// connect again.
    DismissalsMissed,
    /// The clients of a user must sign in again. The runtime must distrust their earlier requests.
    Rechecked {
        /// The user.
        user: Principal,
        /// The connections that the runtime must close. Their sessions go on.
        attachments: Vec<AttachmentKey>,
    },
    /// A dismissal ends a session, on whichever node. A client that polls may still ask this one.
    Dismissing {
        /// The session.
        session: SessionId,
        /// The code and the reason that its client receives.
        close: Close,
        /// What has become of its pushes and channels, as far as the client has not confirmed that.
        news: Vec<Arc<Entry>>,
    },
    /// An attachment is about to end, and the runtime must write these messages before it closes the connection.
    /// If its reader is lent, they include those that it has [read meanwhile](crate::proto::LiveTopic::finish).
    LastWords {
        /// The attachment.
        key: AttachmentKey,
        /// The messages.
        batch: Box<Batch>,
        /// What must be safe before their answers and acknowledgements are written.
        demand: Option<Demand>,
    },
    /// A push is open, and this node's handler must receive it after the pushes before it: see
    /// [`Core::begin_push`].
    Pushed {
        /// The session that sent it.
        session: SessionRecord,
    },
    /// A push is open in another queue than the session's own: see [`Core::begin_push_in`]. One event stands for all
    /// pushes of that queue.
    Queued {
        /// The session that sent it.
        session: SessionRecord,
        /// Its queue.
        queue: crate::proto::PushQueue,
    },
    /// The node of a client has died, and this node must notify the handler of the client's session.
    NodeDied {
        /// The session.
        session: SessionRecord,
    },
    /// A client has been connected to this node all along, although another node took this one for dead.
    /// This node must notify the handler.
    NeverGone {
        /// The session.
        session: SessionRecord,
    },
    /// A session has ended, and this node must notify its handler.
    SessionEnded {
        /// The session in its last state.
        session: SessionRecord,
        /// The reason.
        reason: CloseReason,
    },
}

/// The reason why an attachment has ended although its connection has not.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Ended {
    /// The session has ended.
    Closed(CloseReason),
    /// The client did not read fast enough: see
    /// [`SlowConsumers::Close`](crate::SlowConsumers::Close). Its session is detached.
    Slow,
    /// The client must connect again: after [`Core::resume`], or because its node may have attached it with an outdated claim.
    Resumed,
    /// The session has a newer attachment, here or on another node.
    Superseded,
}
