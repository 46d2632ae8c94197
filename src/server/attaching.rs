//! Attaches a session before its client gets an answer.
//!
//! A client that has an answer considers itself connected, and must get everything that others
//! publish from then on. So before the response begins, the session is claimed and its handler has
//! handled `Ready`, in which it usually joins a topic.
//!
//! To *catch up* is to wait until this node has replicated what its peers have, as far as the client needs it. A
//! *series* id names one connection of a Postman client that polls or has an event stream.

use std::{sync::Arc, time::Duration};

use http::{Response, StatusCode};
use parking_lot::Mutex;
use tracing::Span;
use uuid::Uuid;

use super::{Body, Feed, Negotiation, http::responses, presence};
use crate::{
    base::{Tasks, clock, logging::debug},
    hub::{AccessPermit, Application, Call, GuardedConnection, Hub, connection::Transport},
    id::{SessionId, TopicName},
    proto::{Attached, AttachmentKey, Bookmark, Core, Holder, Parting, Position},
};

/// How long a returning client may have to wait for its session. A dead node is noticed sooner than
/// that, and then the other nodes report what they know of the session.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for a session's state to replicate from the node that it was just on.
const NEWS_TIMEOUT: Duration = Duration::from_millis(300);

/// How long an answer waits for the handler of `Ready`. After that the client is answered anyway,
/// and what it sends waits for the handler.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a poll waits for the takeover of its session.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest life of a connection whose credential expires.
const LONGEST_CREDENTIAL: Duration = Duration::from_secs(365 * 86_400);

impl Feed {
    /// Attaches the session that a client asks for, if it belongs to the client, or a new one.
    ///
    /// First waits until this node has replicated that session and the position that the client reports. If the
    /// handler's `ready` is due, waits for it for at most `READY_TIMEOUT`. Presence updates start once `ready` has
    /// accepted the client.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after the session was attached, the session is detached.
    ///
    /// # Panics
    ///
    /// If no handler serves the topic of `permit`.
    pub(super) async fn open(
        hub: &Arc<Hub>,
        application: &dyn Application,
        tasks: &Tasks,
        negotiation: &Negotiation,
        permit: &AccessPermit,
    ) -> Self {
        let arrived = clock::now();
        let requested = negotiation.tracking_id.session();
        if let Some(requested) = requested {
            catch_up(hub, tasks, requested).await;
        }
        let position = negotiation.position.as_ref().map(Bookmark::path_part);
        if let Some(position) = &position {
            catch_up_with_links(hub, tasks, position).await;
        }
        let path = permit.topic();
        let new_id = negotiation.new_session_id.unwrap_or_else(SessionId::random);
        let request = Some(permit.requester().redacted());
        let waited = clock::now() - arrived;
        let connection = negotiation.connection();
        let attached = hub.attach_after(waited, requested, new_id, permit, connection, request);
        if attached.resumed && negotiation.has_series() && negotiation.series.is_none() {
            GuardedConnection::handle_reconnect(hub, attached.session);
        }
        permit.show(hub, attached.session); // Stores the guard's presence attributes.
        let series = negotiation.has_series().then(|| begin_series(hub, attached.key));
        expire(hub, attached.key, permit.holder()); // For when the credential expires.
        let bookmark = negotiation.uses_position_tokens().then(|| bookmark(hub, negotiation, path));
        if let Some(position) = &position {
            hub.with(|core, _| resume(core, attached.session, negotiation, path, position));
        }
        let mailbox =
            application.mailbox(permit, Some(attached.session)).expect("a handler serves the path");
        hub.grant_connection(attached.key, permit); // A renewal needs the request that the mailbox keeps.
        let mut feed = Self::new(Arc::clone(hub), mailbox, attached);
        feed.series = series;
        feed.bookmark = bookmark;
        feed.is_stock = super::stock::is_plain(negotiation);
        if feed.is_stock {
            hub.with(|core, _| core.allow_graceful_disconnect(attached.key));
        }
        if attached.resumed
            && let Some(first_answers) = application.resume_channels(&attached)
        {
            first_answers.await;
        }
        if feed.should_post_resumed(negotiation) {
            feed.mailbox().post(Call::Resumed);
        }
        let presence_view = presence::View::of(&feed, application, negotiation, permit).await;
        if attached.ready_due {
            feed.show_once_ready(presence_view, tasks).await;
        } else {
            presence_view.show();
        }
        feed
    }

    /// Calls the handler's `ready`, and waits for at most `READY_TIMEOUT`. Shows presence only if that accepts the client.
    async fn show_once_ready(&self, presence_view: presence::View, tasks: &Tasks) {
        match tokio::time::timeout(READY_TIMEOUT, self.mailbox().ask(Call::Ready)).await {
            Ok(Ok(())) => presence_view.show(),
            Ok(Err(_)) => {}
            Err(_) => {
                debug!("the handler's `ready` timed out, answering the client anyway");
                let mailbox = self.mailbox().clone();
                tasks.spawn(Span::current(), async move {
                    if mailbox.ask(Call::Ready).await.is_ok() {
                        presence_view.show();
                    }
                });
            }
        }
    }

    /// Applies the credential of a later poll to the session. That credential may have another expiry and other
    /// `Claims`.
    pub(super) fn renew(&self, application: &dyn Application, permit: &AccessPermit) {
        if let Some(principal) = permit.principal() {
            let left = principal.time_left(clock::calendar()).unwrap_or(LONGEST_CREDENTIAL);
            self.hub().expire_at(self.key(), clock::now() + left.min(LONGEST_CREDENTIAL));
        }
        application.mailbox(permit, Some(self.session()));
        self.hub().grant_connection(self.key(), permit);
    }

    /// Returns true if the handler should get a `Resumed` call. A polling client reconnects for
    /// every poll, so it counts as resumed only if its last connection is known to be gone.
    fn should_post_resumed(&self, negotiation: &Negotiation) -> bool {
        let Attached { resumed, ready_due, was_gone, .. } = *self.attached();
        resumed && !ready_due && (was_gone || !negotiation.purpose.is_polled())
    }

    /// Waits until this node has taken the session over from a live one. A polling client in a busy room could
    /// otherwise move on each time before any node may run its pushes.
    pub(super) async fn finish_move(&self) {
        let moved = self.hub().until_reported(|core| !core.is_asking(self.session()));
        let _ = tokio::time::timeout(MOVE_TIMEOUT, moved).await;
    }

    /// Returns how the client left its previous node, if that node reports it within `NEWS_TIMEOUT`.
    pub(super) async fn parting(&self) -> Option<Parting> {
        let has_reported = |core: &Core| !core.is_taking_over(self.session());
        tokio::time::timeout(NEWS_TIMEOUT, self.hub().until_reported(has_reported)).await.ok()?;
        self.hub().with(|core, _| core.parting(self.key()))
    }
}

/// Names the series of an attachment. One that has already ended gets a random name.
fn begin_series(hub: &Hub, key: AttachmentKey) -> u64 {
    hub.with(|core, _| core.begin_series(key)).unwrap_or_else(|| Uuid::new_v4().as_u64_pair().0)
}

/// Resumes a session's delivery in `path` from the position that its client reports.
///
/// For a plain event stream or gRPC, also moves the session back to that position, and reports a gap if messages after
/// it are gone.
fn resume(
    core: &mut Core,
    session: SessionId,
    negotiation: &Negotiation,
    path: &TopicName,
    position: &Position,
) {
    core.resume_at(session, path, position);
    // Event streams and gRPC are acknowledged by a timeout, so the client's own position is more reliable.
    let is_event_stream = negotiation.uses(Transport::EventStream) && !negotiation.postman;
    if (is_event_stream || negotiation.uses(Transport::Grpc))
        && let Some(gap) = core.rewind_reader(session, path, position)
    {
        core.deliver_gap(session, gap);
    }
}

/// Returns the bookmark of a client that connects to `path`.
fn bookmark(hub: &Hub, negotiation: &Negotiation, path: &TopicName) -> Box<Mutex<Bookmark>> {
    let mut token = negotiation.position.clone().unwrap_or_default();
    token.forget(hub.id()); // No client is ahead of this node's own messages.
    let known = hub.read(|core| core.replica().known().clone());
    Box::new(Mutex::new(Bookmark::new(path.clone(), &token, &known, clock::now())))
}

/// Schedules the end of an attachment for when its client's credential expires.
pub(super) fn expire(hub: &Hub, key: AttachmentKey, holder: &Holder) {
    let principal = holder.principal.as_ref();
    if let Some(left) = principal.and_then(|principal| principal.time_left(clock::calendar())) {
        hub.expire_at(key, clock::now() + left.min(LONGEST_CREDENTIAL));
    }
}

/// Waits for a session's state to replicate to this node, because the client may arrive first. A
/// node that has just started, or whose peer has just died, may be far behind.
pub(super) async fn catch_up(hub: &Hub, tasks: &Tasks, asked: SessionId) {
    until_session_replicated(hub, tasks, asked).await;
    // Also wait for a snapshot that is being restored: none of its state counts as applied until it is
    // complete.
    let restored = hub.until_reported(|core| !core.is_restoring());
    wait(tasks, CATCH_UP_TIMEOUT, restored).await;
}

/// Waits until this node knows a session, or is sure that its peers do not know it. Returns false if the node's
/// replication lag is too large to decide that.
pub(super) async fn try_catch_up_for(hub: &Hub, tasks: &Tasks, session: SessionId) -> bool {
    let is_known = |core: &Core| core.replica().session_or_closed(session).is_some();
    // The gate holds the clients of a node that is starting.
    if !hub.has_started() || hub.read(is_known) {
        return true;
    }
    // What the peers have reported as stored. Until this node has that too, it may lack the session.
    let heard_of = hub.read(Core::heard_of);
    let is_decided =
        |core: &Core| is_known(core) || !core.may_lack_sessions(&heard_of, clock::now());
    // Boxed, because each request has this future.
    Box::pin(wait(tasks, CATCH_UP_TIMEOUT, hub.until_reported(is_decided))).await;
    hub.read(is_decided)
}

/// Waits until this node has what the client of `session` has `received`, so that it answers with nothing older.
///
/// # Errors
///
/// The response that lets the client try again, perhaps on another node.
pub(super) async fn catch_up_with_client(
    hub: &Hub,
    session: SessionId,
    received: &Position,
) -> Result<(), Response<Body>> {
    let received = Bookmark::path_part(received);
    let has_reached = |core: &Core| core.has_reached(session, &received);
    wait(hub.tasks(), CATCH_UP_TIMEOUT, hub.until_reported(has_reached)).await;
    if hub.read(has_reached) {
        return Ok(());
    }
    Err(responses::error(StatusCode::SERVICE_UNAVAILABLE, "this node is catching up"))
}

/// Waits until this node has what a connecting client has received from its linked peers. If that takes too long, the
/// session resumes earlier, and the client's duplicate filter or its bookmark drops the repeated messages.
async fn catch_up_with_links(hub: &Hub, tasks: &Tasks, position: &Position) {
    let has_arrived = |core: &Core| {
        let mut coming = position.iter().filter(|&(origin, _)| core.is_linked(origin));
        coming.all(|(origin, next)| core.replica().applied().get(origin) >= next)
    };
    wait(tasks, CATCH_UP_TIMEOUT, hub.until_reported(has_arrived)).await;
}

/// Waits up to `NEWS_TIMEOUT` until this node has applied the operations that it knows to exist.
pub(super) async fn catch_up_with_peers(hub: &Hub, tasks: &Tasks) {
    let heard_of = hub.with(|core, _| core.heard_of());
    let applied = hub.until_reported(|core| core.replica().applied().includes(&heard_of));
    wait(tasks, NEWS_TIMEOUT, applied).await;
}

/// Waits until this node has the claim that has begun a client's `series`. Returns false if that does not arrive soon.
pub(super) async fn try_catch_up_with_series(hub: &Hub, session: SessionId, series: u64) -> bool {
    let is_decided =
        |core: &Core| !core.lacks_series(session, series) || core.is_series_cut_off(series);
    let _ = tokio::time::timeout(NEWS_TIMEOUT, hub.until_reported(is_decided)).await;
    !hub.read(|core| core.lacks_series(session, series))
}

/// Waits until the record of `requested_session` has replicated to this node, or the node has caught up without it.
async fn until_session_replicated(hub: &Hub, tasks: &Tasks, requested_session: SessionId) {
    let is_known = |core: &Core| core.replica().session(requested_session).is_some();
    let is_claimed_here = |core: &Core| {
        core.replica()
            .session(requested_session)
            .is_some_and(|session| session.claim.node == core.id())
    };
    if hub.with(|core, _| core.is_alone() || is_claimed_here(core)) {
        return;
    }
    if hub.read(is_known) {
        // The session may have moved to another node since. Catch up with the peers before claiming
        // it.
        return catch_up_with_peers(hub, tasks).await;
    }
    let unknown_to_peers = async {
        tokio::time::sleep(NEWS_TIMEOUT).await;
        hub.until_reported(Core::is_caught_up).await;
    };
    tokio::select! {
        biased;
        () = wait(tasks, CATCH_UP_TIMEOUT, hub.until_reported(is_known)) => {}
        () = unknown_to_peers => {}
    }
}

/// Waits for `condition`, until `timeout` is over or the node shuts down.
async fn wait(tasks: &Tasks, timeout: Duration, condition: impl Future<Output = ()>) {
    tasks.until_cancelled(tokio::time::timeout(timeout, condition)).await;
}
