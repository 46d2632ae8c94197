//! Reports on sessions: a page of a list at a time, or one session in detail. Also on the people whom these
//! sessions make present, and why.

#[cfg(feature = "control")]
mod users;

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    ops::Bound,
    time::Duration,
};

use thiserror::Error;

use super::{MAX_COMPARED, PENDING_WITHIN, SLICE, millis, now_ms, since_epoch_ms};
use crate::{
    base::clock,
    hub::connection::{Connection, Transport},
    id::{InvalidPrincipal, NodeId, Principal, SessionId, TopicName},
    node::{
        Node,
        operator_requests::{MAX_ASKED_SESSIONS, OperatorRequest, split},
    },
    proto::{Audience, Core, Holder, Identity, Person, Presence, SessionRecord, SmallMap},
    report::{
        ConnectionReport, MembershipReport, Page, PersonReport, PresenceReport, RequestReport,
        SessionDetails, SessionFilter, SessionReport,
    },
};

/// How many sessions are scanned for a page. `MAX_SCANNED_WITH_TRANSPORT` applies instead if the filter needs a request
/// to each session's node.
const MAX_SCANNED: usize = 200_000;
const MAX_SCANNED_WITH_TRANSPORT: usize = 20_000;

/// How many of a topic's newest messages are checked to count pending ones, in the details of a single session.
/// Lists use the lower [`PENDING_WITHIN`].
const PENDING_WITHIN_ALONE: usize = 1_024;

/// The most sessions that are listed of one person.
const MAX_SESSIONS: usize = 100;

/// How the names of the attributes begin that this library sets for itself.
const INTERNAL_ATTRIBUTES: [&str; 2] = ["exosphere.", "atmosphere."];

impl Node {
    /// Returns the sessions that match `filter` and come after `after`, ordered by id. There are at most
    /// `limit`, and only those among the next 200,000 sessions, or 20,000 if the filter names a transport.
    /// The sessions' nodes are asked how the clients are connected.
    ///
    /// # Errors
    ///
    /// [`InvalidSessionFilter`] if no session can match the filter.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn session_reports(
        &self,
        filter: &SessionFilter,
        after: Option<SessionId>,
        limit: NonZeroUsize,
    ) -> Result<Page<SessionReport>, InvalidSessionFilter> {
        let mut search = Search::new(filter, after)?;
        let limit = limit.get().min(MAX_ASKED_SESSIONS);
        let mut items = Vec::new();
        let mut unanswered = BTreeSet::new();
        while items.len() < limit && search.has_more() {
            let found = self.find_sessions(&mut search, limit).await;
            let (found, silent) = self.add_connection_reports(found).await;
            unanswered.extend(silent);
            items.extend(found.into_iter().filter(|report| search.matches_connection(report)));
        }
        // The next page begins after the last item shown if too many were found, or else where the scan has stopped.
        let next = match items.get(limit - 1).filter(|_| items.len() > limit) {
            Some(last) => Some(last.id.clone()),
            None => search.after.filter(|_| !search.is_exhausted).map(|id| id.to_string()),
        };
        items.truncate(limit);
        let total = self.inner.hub.with(|core, _| core.replica().session_count());
        let unanswered = unanswered.into_iter().collect();
        let total = (*filter == SessionFilter::default()).then_some(total);
        Ok(Page { items, next, total, unanswered })
    }

    /// Returns the next sessions that match, without regard to their transport. There are at most `limit`,
    /// or more if the transport may exclude some of them later.
    ///
    /// Scans in slices, so that the core's lock is held only briefly. `compared` counts the messages that a slice has
    /// checked to count the pending ones. Each report comes with the session's node.
    async fn find_sessions(
        &self,
        search: &mut Search<'_>,
        limit: usize,
    ) -> Vec<(NodeId, SessionReport)> {
        let limit = if search.filter.transport.is_some() { MAX_ASKED_SESSIONS } else { limit };
        let mut found = Vec::new();
        while found.len() < limit && search.has_more() {
            let read = |core: &Core| {
                let mut compared = 0;
                for session in search.candidates(core).take(SLICE) {
                    if found.len() == limit || compared >= MAX_COMPARED {
                        return;
                    }
                    search.scanned += 1;
                    search.after = Some(session.id);
                    if search.matches(session) {
                        found.push((session.claim.node, report(core, session)));
                        compared += messages_to_compare(core, session.id);
                    }
                }
                search.is_exhausted = search.candidates(core).next().is_none();
            };
            self.inspect(read).await;
        }
        found
    }

    /// Returns everything that is known of a session, or `None` if there is no session with this id.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn session_details(&self, id: SessionId) -> Option<SessionDetails> {
        let (node, mut details) = self.find_session(id).await?;
        let (mut reports, _unanswered) =
            self.add_connection_reports(vec![(node, details.session)]).await;
        details.session = reports.pop()?;
        if details.session.connection.is_some() {
            let asked = OperatorRequest::Request(details.session.id.clone());
            details.request = self.ask(node, &asked).await.ok().flatten();
        }
        Some(details)
    }

    /// Returns who is in a topic, or connected to any node of the cluster: at most `limit` people, the principals first.
    /// The page's `total` is how many there are. At most 100 sessions of each person are listed. See also
    /// [`Presence`](crate::Presence).
    pub(crate) fn people_reports(
        &self,
        topic: Option<&TopicName>,
        limit: NonZeroUsize,
    ) -> Page<PersonReport> {
        let read = |audience: &Audience| {
            let people = audience.people_with(MAX_SESSIONS).take(limit.get());
            (audience.len(), people.collect::<Vec<_>>())
        };
        let (total, people) = self.inner.hub.presence(topic).read(read);
        let items = people.into_iter().map(person_report).collect();
        Page { items, total: Some(total), ..Page::default() }
    }

    /// Explains why somebody counts as present in a topic, or as connected to any node, or does not. `person` is a
    /// principal, or the id of one of the person's sessions.
    ///
    /// This node answers from what it knows, as [`Presence`](crate::Presence) does. It asks other nodes only for
    /// the times at which their clients connected.
    ///
    /// If all of the person's sessions are disconnected, the result says how much longer the person counts as
    /// present.
    ///
    /// # Errors
    ///
    /// [`InvalidPrincipal`]: nobody can have this name.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn explain_presence(
        &self,
        person: &str,
        topic: Option<&TopicName>,
    ) -> Result<PresenceReport, InvalidPrincipal> {
        let (identity, filter) = self.identify(person).await?;
        // Read the sessions that make the person present. `leaves_at` is set in the grace period after a disconnect.
        let read = |audience: &Audience| {
            let (sessions, leaves_at) = audience.stay(&identity)?;
            let listed = sessions.iter().take(MAX_SESSIONS).copied().collect::<Vec<_>>();
            Some((sessions.len(), listed, leaves_at))
        };
        let stay = self.inner.hub.presence(topic).read(read);
        let present = stay.is_some();
        let (count, sessions, leaves_at) = stay.unwrap_or_default();
        let (counted, mut unanswered) = self.reports_for_sessions(&sessions).await;
        // `others` are the person's sessions that do not count towards this presence.
        let limit = NonZeroUsize::new(MAX_SESSIONS).expect("it is not zero");
        let mut others = self.session_reports(&filter, None, limit).await.unwrap_or_default();
        others.items.retain(|other| counted.iter().all(|session| session.id != other.id));
        unanswered.append(&mut others.unanswered);
        unanswered.sort();
        unanswered.dedup();
        let grace_left = leaves_at.map(|at| at.saturating_duration_since(clock::now()));
        let mut sentence = presence_sentence(count, grace_left, &others.items, topic.is_some());
        // The user's last refusal may explain the absence.
        if !present && let Identity::Principal(principal) = &identity {
            let refusals = self.refusals_of(None, Some(principal.clone())).await;
            let is_here =
                |named: Option<&str>| topic.is_none_or(|topic| named == Some(topic.as_str()));
            if let Some(last) = refusals.iter().rfind(|refusal| is_here(refusal.topic.as_deref())) {
                sentence = format!("{sentence} Recently {}.", last.sentence());
            }
        }
        let at_ms = now_ms();
        Ok(PresenceReport {
            at_ms,
            person: filter.principal.or(filter.prefix).unwrap_or_default(),
            topic: topic.map(ToString::to_string),
            present,
            until_ms: grace_left.map(|grace_left| at_ms + millis(grace_left)),
            sentence,
            counted,
            others: others.items,
            unanswered,
        })
    }

    /// Returns the person whom `text` names, and a filter for all sessions of that person. `text` is a session's id or
    /// a user's name. A guest's session counts as a person of its own.
    async fn identify(&self, text: &str) -> Result<(Identity, SessionFilter), InvalidPrincipal> {
        let session = text.parse::<SessionId>().ok();
        let holder = self.inspect(|core| Some(core.replica().session(session?)?.holder.clone()));
        let holder = holder.await;
        let principal = match (session, holder) {
            (Some(session), Some(Holder { principal: None, .. })) => {
                let prefix = Some(session.to_string());
                let filter = SessionFilter { prefix, ..SessionFilter::default() };
                return Ok((Identity::Session(session), filter));
            }
            (_, Some(Holder { principal: Some(principal), .. })) => principal,
            _ => Principal::new(text)?,
        };
        let filter =
            SessionFilter { principal: Some(principal.to_string()), ..SessionFilter::default() };
        Ok((Identity::Principal(principal), filter))
    }

    /// Returns reports on the given sessions, in their order, and the ids of the nodes that did not answer. A session that
    /// has ended is reported as `closed`.
    pub(super) async fn reports_for_sessions(
        &self,
        sessions: &[SessionId],
    ) -> (Vec<SessionReport>, Vec<String>) {
        let read = |core: &Core| {
            let reports = sessions.iter().map(|&id| match core.replica().session(id) {
                Some(session) => (session.claim.node, report(core, session)),
                None => (core.id(), ended(id)),
            });
            reports.collect::<Vec<_>>()
        };
        self.add_connection_reports(self.inspect(read).await).await
    }

    /// Adds to each report how its client is connected. Also returns the nodes that did not answer.
    async fn add_connection_reports(
        &self,
        found: Vec<(NodeId, SessionReport)>,
    ) -> (Vec<SessionReport>, Vec<String>) {
        let attached = found.iter().filter(|(_, report)| report.detached.is_none());
        let attached = attached.map(|(node, report)| (*node, report.id.clone())).collect();
        let (mut connections, unanswered) = self.connections_of(attached).await;
        let reports = found.into_iter().map(|(_, report)| SessionReport {
            connection: connections.remove(&report.id),
            ..report
        });
        (reports.collect(), unanswered)
    }

    /// Returns what every node knows of a session without asking others: everything except the client's
    /// connection and request. Also returns the node to which the session belongs.
    pub(crate) async fn find_session(&self, id: SessionId) -> Option<(NodeId, SessionDetails)> {
        let read = |core: &Core| {
            let session = core.replica().session(id)?;
            Some((session.claim.node, details(core, session)))
        };
        self.inspect(read).await
    }

    /// Returns how the given sessions are connected, for those that are connected to this node.
    pub(in crate::node) fn connections(
        &self,
        sessions: &[String],
    ) -> Vec<(String, ConnectionReport)> {
        let asked = sessions.iter().take(MAX_ASKED_SESSIONS);
        let found = asked.filter_map(|id| {
            let session = id.parse().ok()?;
            let Connection { transport, evidence, .. } = self.inner.hub.connection_of(session)?;
            let request = self.inner.hub.request_of(session);
            let request = request.as_ref();
            let report = ConnectionReport {
                transport: transport.name().to_owned(),
                evidence: evidence.name().to_owned(),
                since_ms: request.map(|request| since_epoch_ms(request.since())),
                address: request
                    .and_then(|request| request.address())
                    .map(|address| address.to_string()),
                user_agent: request.and_then(|request| request.user_agent()).map(str::to_owned),
            };
            Some((id.clone(), report))
        });
        found.collect()
    }

    /// Returns the request of a session's client, if the client is connected to this node.
    pub(in crate::node) fn request(&self, session: &str) -> Option<RequestReport> {
        let request = self.inner.hub.request_of(session.parse().ok()?)?;
        let headers = request.headers();
        // Any parameter may be a credential, whatever its name.
        let parameters = request.query().split('&').map(|pair| match pair.split_once('=') {
            Some((name, _)) => format!("{name}=***"),
            None => pair.to_owned(),
        });
        Some(RequestReport {
            query: parameters.collect::<Vec<_>>().join("&"),
            headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        })
    }

    /// Asks the nodes of sessions how these are connected. Also returns the nodes that did not answer.
    pub(crate) async fn connections_of(
        &self,
        sessions: Vec<(NodeId, String)>,
    ) -> (BTreeMap<String, ConnectionReport>, Vec<String>) {
        let mut by_node = SmallMap::<NodeId, Vec<String>>::new();
        for (node, session) in sessions {
            by_node.get_or_insert_default(node).push(session);
        }
        let asked = by_node.into_iter().map(async |(node, sessions)| {
            let request = OperatorRequest::Connections(sessions);
            (node, self.ask::<Vec<(String, ConnectionReport)>>(node, &request).await)
        });
        let (answers, unanswered) = split(futures_util::future::join_all(asked).await);
        let unanswered = unanswered.iter().map(NodeId::to_string).collect();
        (answers.into_iter().flatten().collect(), unanswered)
    }
}

pub(super) fn state_of(session: &SessionRecord) -> &'static str {
    match session.presence {
        Presence::Attached => "attached",
        Presence::Detached(_) => "detached",
    }
}

/// Returns a report on a session that has ended.
fn ended(id: SessionId) -> SessionReport {
    let state = "closed".to_owned();
    SessionReport {
        id: id.to_string(),
        state,
        detached: Some("Closed".to_owned()),
        ..SessionReport::default()
    }
}

/// Returns how many messages must be checked to count a session's pending ones for its report.
fn messages_to_compare(core: &Core, session: SessionId) -> usize {
    let topics = core.replica().topics();
    let kept = core.replica().topics_of(session).iter().map(|&key| topics.get(key).log.len());
    kept.map(|kept| kept.min(PENDING_WITHIN)).sum()
}

/// Builds the report on a session, without its connection.
fn report(core: &Core, session: &SessionRecord) -> SessionReport {
    let topics = core.replica().topics_of(session.id);
    let pending =
        topics.iter().map(|&topic| core.view().pending_in(topic, session.id, PENDING_WITHIN));
    SessionReport {
        id: session.id.to_string(),
        path: session.path.to_string(),
        node: session.claim.node.to_string(),
        state: state_of(session).to_owned(),
        detached: match session.presence {
            Presence::Attached => None,
            Presence::Detached(why) => Some(format!("{why:?}")),
        },
        connection: None,
        principal: session.holder.principal.as_ref().map(|principal| principal.as_str().to_owned()),
        topics: topics.len(),
        pending: pending.sum(),
    }
}

/// Builds the details of a session, without its connection and its request.
fn details(core: &Core, session: &SessionRecord) -> SessionDetails {
    let replica = core.replica();
    let memberships = replica.topics_of(session.id).iter().filter_map(|&key| {
        let topic = replica.topics().get(key);
        let member = topic.members.get(&session.id)?;
        Some(MembershipReport {
            topic: topic.name.as_str().to_owned(),
            position: member.acknowledged.token(),
            pending: core.view().pending_in(key, session.id, PENDING_WITHIN_ALONE),
            left: member.until.is_some(),
        })
    });
    SessionDetails {
        session: report(core, session),
        epoch: session.claim.epoch.get(),
        ready: session.ready,
        memberships: memberships.collect(),
        open_pushes: replica.inbox(session.id).map_or(0, |inbox| inbox.open().count()),
        request: None,
        tracked: false,
    }
}

/// A search for the sessions that match a filter, with its progress.
struct Search<'a> {
    filter: &'a SessionFilter,
    /// The topic and the node of the filter, parsed once.
    topic: Option<TopicName>,
    node: Option<NodeId>,
    after: Option<SessionId>,
    scanned: usize,
    is_exhausted: bool,
}

impl<'a> Search<'a> {
    /// Starts a search for the sessions that match `filter` and come after `after`. Fails if a field of the filter is
    /// invalid.
    fn new(
        filter: &'a SessionFilter,
        after: Option<SessionId>,
    ) -> Result<Self, InvalidSessionFilter> {
        let invalid = |name, why: String| InvalidSessionFilter { name, why };
        let topic = filter.topic.as_deref().map(TopicName::parse).transpose();
        let topic = topic.map_err(|error| invalid("topic", error.to_string()))?;
        let node = filter.node.as_deref().map(str::parse).transpose();
        let node = node.map_err(|_| invalid("node", "it has 16 hexadecimal digits".to_owned()))?;
        let one_of = |name, value: Option<&str>, names: &[&str]| match value {
            Some(value) if !names.contains(&value) => {
                Err(invalid(name, format!("it is one of {}", names.join(", "))))
            }
            _ => Ok(()),
        };
        one_of("state", filter.state.as_deref(), &["attached", "detached"])?;
        let transports = Transport::ALL.map(Transport::name);
        one_of("transport", filter.transport.as_deref(), &transports)?;
        Ok(Self { filter, topic, node, after, scanned: 0, is_exhausted: false })
    }

    fn has_more(&self) -> bool {
        let most =
            if self.filter.transport.is_some() { MAX_SCANNED_WITH_TRANSPORT } else { MAX_SCANNED };
        !self.is_exhausted && self.scanned < most
    }

    /// Returns the sessions that are still to be looked at, ordered by id. With a topic, those are only its members.
    fn candidates<'c>(&self, core: &'c Core) -> Box<dyn Iterator<Item = &'c SessionRecord> + 'c> {
        let Some(topic) = &self.topic else {
            return Box::new(core.view().sessions_after(self.after));
        };
        let later = (self.after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let topic = core.replica().topics().by_name(topic);
        let members = topic.into_iter().flat_map(move |topic| topic.members.range(later));
        Box::new(members.filter_map(|(&session, _)| core.replica().session(session)))
    }

    /// Returns whether a candidate matches, without regard to its transport. If the filter names a transport, the session
    /// must be connected.
    fn matches(&self, session: &SessionRecord) -> bool {
        let SessionFilter { path, state, transport, principal, prefix, .. } = self.filter;
        let is_of = |user: &String| {
            let principal = session.holder.principal.as_ref();
            principal.is_some_and(|principal| principal.as_str() == user)
        };
        path.as_ref().is_none_or(|path| *session.path == **path)
            && principal.as_ref().is_none_or(is_of)
            && state.as_ref().is_none_or(|state| state_of(session) == state)
            && self.node.is_none_or(|node| session.claim.node == node)
            && prefix
                .as_ref()
                .is_none_or(|prefix| session.id.to_string().starts_with(prefix.as_str()))
            && (transport.is_none() || session.presence == Presence::Attached)
    }

    /// Returns whether a session's transport matches.
    fn matches_connection(&self, report: &SessionReport) -> bool {
        let transport = report.connection.as_ref().map(|connection| &connection.transport);
        self.filter.transport.as_ref().is_none_or(|asked| transport == Some(asked))
    }
}

/// A value of a [`SessionFilter`] is invalid, so that no session can match. Correct the value and try again.
#[derive(Clone, Eq, Error, PartialEq)]
#[error("invalid session filter: `{name}`: {why}")]
pub(crate) struct InvalidSessionFilter {
    /// The name of the field.
    pub(crate) name: &'static str,
    /// The values that are allowed.
    pub(crate) why: String,
}

debug_as_sentence!(InvalidSessionFilter);

/// Returns a sentence for operators on why a person is present or not. `count` sessions count towards the presence, and
/// `others` are the person's remaining ones. `grace_left` is the grace period left after a disconnect. `is_in_topic`
/// says whether the question is about a topic, rather than the whole cluster.
fn presence_sentence(
    count: usize,
    grace_left: Option<Duration>,
    others: &[SessionReport],
    is_in_topic: bool,
) -> String {
    let place = if is_in_topic { "in the topic" } else { "connected" };
    if let Some(grace_left) = grace_left {
        return format!(
            "no session of this person is {place} any more: the last one still counts for {:.1} s, in case that \
             the person comes back",
            grace_left.as_secs_f64()
        );
    }
    let is_elsewhere = others.iter().any(|other| other.detached.is_none());
    let is_orphaned = others.iter().any(|other| other.detached.as_deref() == Some("NodeDied"));
    match count {
        0 if is_elsewhere => "none of this person's connected sessions is in the topic".to_owned(),
        0 if others.is_empty() => "there is no session of this person".to_owned(),
        0 if is_orphaned => {
            "the node of this person's client has died or is cut off, and the client may still be \
            connected there; the listed node has taken the session over"
                .to_owned()
        }
        0 => "no client of this person is connected".to_owned(),
        1 => format!("a session of this person is {place}"),
        _ => format!("{count} sessions of this person are {place}"),
    }
}

/// Builds the operator's report on a present person: with what the channel shows, and without the library's internal
/// attributes.
fn person_report((person, session_count): (Person, usize)) -> PersonReport {
    let attributes = person
        .attributes
        .iter()
        .filter(|(name, _)| !INTERNAL_ATTRIBUTES.iter().any(|prefix| name.starts_with(prefix)))
        .filter_map(|(name, value)| Some((name.to_string(), serde_json::from_str(value).ok()?)));
    PersonReport {
        principal: person.principal.as_ref().map(ToString::to_string),
        sessions: person.sessions.iter().map(ToString::to_string).collect(),
        session_count,
        attributes: attributes.chain(person.shown()).collect(),
    }
}
