//! Reports on sessions: a page of a list at a time, or one session in detail.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
};

use thiserror::Error;

use super::{MAX_COMPARED, PENDING_WITHIN, SLICE, since_epoch_ms};
use crate::{
    connection::{Connection, Transport},
    id::{NodeId, SessionId, TopicName},
    node::{
        Node,
        question::{MAX_ASKED_SESSIONS, Question, split},
    },
    proto::{Core, Presence, Session},
    report::{
        ConnectionReport, MembershipReport, Page, RequestReport, SessionDetails, SessionFilter,
        SessionReport,
    },
};

/// How many sessions are searched for one page, and how many if their nodes must be asked about them.
const MAX_LOOKED_AT: usize = 200_000;
const MAX_ASKED_ABOUT: usize = 20_000;

/// Replaces [`PENDING_WITHIN`] in the details of one session.
const PENDING_WITHIN_ALONE: usize = 1_024;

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
    pub async fn session_reports(
        &self,
        filter: &SessionFilter,
        after: Option<SessionId>,
        limit: NonZeroUsize,
    ) -> Result<Page<SessionReport>, InvalidSessionFilter> {
        let mut search = Search::new(filter, after)?;
        let limit = limit.get().min(MAX_ASKED_SESSIONS);
        let mut items = Vec::new();
        let mut unanswered = BTreeSet::new();
        while items.len() < limit && search.goes_on() {
            let found = self.find_sessions(&mut search, limit).await;
            let (found, silent) = self.with_connections(found).await;
            unanswered.extend(silent);
            items.extend(found.into_iter().filter(|report| search.matches_connection(report)));
        }
        let next = match items.get(limit - 1).filter(|_| items.len() > limit) {
            Some(last) => Some(last.id.clone()),
            None => search.after.filter(|_| !search.is_over).map(|id| id.to_string()),
        };
        items.truncate(limit);
        let total = self.inner.hub.with(|core, _| core.replica().session_count());
        let unanswered = unanswered.into_iter().collect();
        let total = (*filter == SessionFilter::default()).then_some(total);
        Ok(Page { items, next, total, unanswered })
    }

    /// Returns the next sessions that match, without regard to their transport. There are at most `limit`,
    /// or more if the transport may exclude some of them later.
    async fn find_sessions(
        &self,
        search: &mut Search<'_>,
        limit: usize,
    ) -> Vec<(NodeId, SessionReport)> {
        let limit = if search.filter.transport.is_some() { MAX_ASKED_SESSIONS } else { limit };
        let mut found = Vec::new();
        while found.len() < limit && search.goes_on() {
            let look = |core: &Core| {
                let mut compared = 0;
                for session in core.sessions_after(search.after).take(SLICE) {
                    if found.len() == limit || compared >= MAX_COMPARED {
                        return;
                    }
                    search.looked_at += 1;
                    search.after = Some(session.id);
                    if search.matches(core, session) {
                        found.push((session.claim.node, report(core, session)));
                        compared += to_compare(core, session.id);
                    }
                }
                search.is_over = core.sessions_after(search.after).next().is_none();
            };
            self.inspect(look).await;
        }
        found
    }

    /// Returns everything that is known of a session, or `None` if there is no session with this id.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn session_details(&self, id: SessionId) -> Option<SessionDetails> {
        let (node, mut details) = self.look_at_session(id).await?;
        let (mut reports, _) = self.with_connections(vec![(node, details.session)]).await;
        details.session = reports.pop()?;
        if details.session.connection.is_some() {
            let asked = Question::Request(details.session.id.clone());
            details.request = self.ask(node, &asked).await.ok().flatten();
        }
        Some(details)
    }

    /// Returns reports on the given sessions, in their order, and the ids of the nodes that did not answer. A session that
    /// has ended is reported as `closed`.
    pub(super) async fn reports_on(
        &self,
        sessions: &[SessionId],
    ) -> (Vec<SessionReport>, Vec<String>) {
        let look = |core: &Core| {
            let reports = sessions.iter().map(|&id| match core.replica().session(id) {
                Some(session) => (session.claim.node, report(core, session)),
                None => (core.id(), ended(id)),
            });
            reports.collect::<Vec<_>>()
        };
        self.with_connections(self.inspect(look).await).await
    }

    /// Adds to each report how its client is connected. Also returns the nodes that did not answer.
    async fn with_connections(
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
    pub(crate) async fn look_at_session(&self, id: SessionId) -> Option<(NodeId, SessionDetails)> {
        let look = |core: &Core| {
            let session = core.replica().session(id)?;
            Some((session.claim.node, details(core, session)))
        };
        self.inspect(look).await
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
                since_ms: request.map(|it| since_epoch_ms(it.since())),
                address: request.and_then(|it| it.address()).map(|it| it.to_string()),
                user_agent: request.and_then(|it| it.user_agent()).map(str::to_owned),
            };
            Some((id.clone(), report))
        });
        found.collect()
    }

    /// Returns the request of a session's client, if the client is connected to this node.
    pub(in crate::node) fn request(&self, session: &str) -> Option<RequestReport> {
        let request = self.inner.hub.request_of(session.parse().ok()?)?;
        let headers = request.headers();
        Some(RequestReport {
            query: request.query().to_owned(),
            headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        })
    }

    /// Asks the nodes of sessions how these are connected. Also returns the nodes that did not answer.
    pub(crate) async fn connections_of(
        &self,
        sessions: Vec<(NodeId, String)>,
    ) -> (BTreeMap<String, ConnectionReport>, Vec<String>) {
        let mut by_node = BTreeMap::<NodeId, Vec<String>>::new();
        for (node, session) in sessions {
            by_node.entry(node).or_default().push(session);
        }
        let asked = by_node.into_iter().map(async |(node, sessions)| {
            let question = Question::Connections(sessions);
            (node, self.ask::<Vec<(String, ConnectionReport)>>(node, &question).await)
        });
        let (answers, unanswered) = split(futures_util::future::join_all(asked).await);
        let unanswered = unanswered.iter().map(NodeId::to_string).collect();
        (answers.into_iter().flatten().collect(), unanswered)
    }
}

pub(super) fn state_of(session: &Session) -> &'static str {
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

/// Returns how many messages must be compared for a report on a session.
fn to_compare(core: &Core, session: SessionId) -> usize {
    let topics = core.replica().topics();
    let kept = core.replica().topics_of(session).iter().map(|&key| topics.get(key).log.len());
    kept.map(|kept| kept.min(PENDING_WITHIN)).sum()
}

fn report(core: &Core, session: &Session) -> SessionReport {
    let topics = core.replica().topics_of(session.id);
    let pending = topics.iter().map(|&topic| core.pending_in(topic, session.id, PENDING_WITHIN));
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
        principal: session.holder.principal.as_ref().map(|it| it.as_str().to_owned()),
        topics: topics.len(),
        pending: pending.sum(),
    }
}

fn details(core: &Core, session: &Session) -> SessionDetails {
    let replica = core.replica();
    let memberships = replica.topics_of(session.id).iter().filter_map(|&key| {
        let topic = replica.topics().get(key);
        let member = topic.members.get(&session.id)?;
        Some(MembershipReport {
            topic: topic.name.as_str().to_owned(),
            position: member.acknowledged.token(),
            pending: core.pending_in(key, session.id, PENDING_WITHIN_ALONE),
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

/// A search for the sessions that match a filter, and how far it has come.
struct Search<'a> {
    filter: &'a SessionFilter,
    /// The topic and the node of the filter, parsed once.
    topic: Option<TopicName>,
    node: Option<NodeId>,
    after: Option<SessionId>,
    looked_at: usize,
    is_over: bool,
}

impl<'a> Search<'a> {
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
        Ok(Self { filter, topic, node, after, looked_at: 0, is_over: false })
    }

    fn goes_on(&self) -> bool {
        let most = if self.filter.transport.is_some() { MAX_ASKED_ABOUT } else { MAX_LOOKED_AT };
        !self.is_over && self.looked_at < most
    }

    /// Returns whether a session matches, without regard to its transport.
    fn matches(&self, core: &Core, session: &Session) -> bool {
        let SessionFilter { path, state, transport, principal, prefix, .. } = self.filter;
        let is_in = |topic: &TopicName| {
            let key = core.replica().topics().find(topic);
            key.is_some_and(|key| core.replica().topics_of(session.id).contains(&key))
        };
        let is_of = |user: &String| {
            let principal = session.holder.principal.as_ref();
            principal.is_some_and(|principal| principal.as_str() == user)
        };
        path.as_ref().is_none_or(|path| *session.path == **path)
            && principal.as_ref().is_none_or(is_of)
            && state.as_ref().is_none_or(|state| state_of(session) == state)
            && self.node.is_none_or(|node| session.claim.node == node)
            && prefix.as_ref().is_none_or(|it| session.id.to_string().starts_with(it.as_str()))
            && self.topic.as_ref().is_none_or(is_in)
            && (transport.is_none() || session.presence == Presence::Attached)
    }

    /// Returns whether a session's transport matches.
    fn matches_connection(&self, report: &SessionReport) -> bool {
        let transport = report.connection.as_ref().map(|connection| &connection.transport);
        self.filter.transport.as_ref().is_none_or(|asked| transport == Some(asked))
    }
}

/// A value of a [`SessionFilter`] is invalid, so that no session can match. Another value helps.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[error("invalid session filter: `{name}`: {why}")]
#[non_exhaustive]
pub struct InvalidSessionFilter {
    /// The name of the field.
    pub name: &'static str,
    /// The values that are allowed.
    pub why: String,
}
