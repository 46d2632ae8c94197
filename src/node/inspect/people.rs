//! Reports on who is present, and why.

use std::{num::NonZeroUsize, time::Duration};

use super::{millis, now_ms};
use crate::{
    hub::clock,
    id::{InvalidPrincipal, Principal, SessionId, TopicName},
    node::Node,
    proto::{Audience, Holder, Identity, Person},
    report::{Page, PersonReport, PresenceReport, SessionFilter, SessionReport},
};

/// The most sessions that are listed of one person.
const MAX_SESSIONS: usize = 100;

impl Node {
    /// Returns who is in a topic, or connected to any node of the cluster: at most `limit` people, the principals first.
    /// The page's `total` is how many there are. At most 100 sessions of each person are listed. See also
    /// [`Presence`](crate::Presence).
    pub fn people_reports(
        &self,
        topic: Option<&TopicName>,
        limit: NonZeroUsize,
    ) -> Page<PersonReport> {
        let look = |audience: &Audience| {
            let people = audience.people_with(MAX_SESSIONS).take(limit.get());
            (audience.len(), people.collect::<Vec<_>>())
        };
        let (total, people) = self.inner.hub.presence(topic).look(look);
        let items = people.into_iter().map(report).collect();
        Page { items, total: Some(total), ..Page::default() }
    }

    /// Explains why somebody counts as present in a topic, or as connected to any node, or does not. `person` is a
    /// principal, or the id of one of the person's sessions.
    ///
    /// This node answers from what it knows, as [`Presence`](crate::Presence) does. It asks the others only since when
    /// clients are connected to them.
    ///
    /// # Errors
    ///
    /// [`InvalidPrincipal`]: nobody can have this name.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn explain_presence(
        &self,
        person: &str,
        topic: Option<&TopicName>,
    ) -> Result<PresenceReport, InvalidPrincipal> {
        let (identity, filter) = self.identify(person).await?;
        let look = |audience: &Audience| {
            let (sessions, leaves_at) = audience.stay(&identity)?;
            let listed = sessions.iter().take(MAX_SESSIONS).copied().collect::<Vec<_>>();
            Some((sessions.len(), listed, leaves_at))
        };
        let stay = self.inner.hub.presence(topic).look(look);
        let present = stay.is_some();
        let (count, sessions, leaves_at) = stay.unwrap_or_default();
        let (counted, mut unanswered) = self.reports_on(&sessions).await;
        let limit = NonZeroUsize::new(MAX_SESSIONS).expect("it is not zero");
        let mut others = self.session_reports(&filter, None, limit).await.unwrap_or_default();
        others.items.retain(|other| counted.iter().all(|it| it.id != other.id));
        unanswered.append(&mut others.unanswered);
        unanswered.sort();
        unanswered.dedup();
        let left = leaves_at.map(|at| at.saturating_duration_since(clock::now()));
        let at_ms = now_ms();
        Ok(PresenceReport {
            at_ms,
            person: filter.principal.or(filter.prefix).unwrap_or_default(),
            topic: topic.map(ToString::to_string),
            present,
            until_ms: left.map(|left| at_ms + millis(left)),
            sentence: sentence(count, left, &others.items, topic.is_some()),
            counted,
            others: others.items,
            unanswered,
        })
    }

    /// Returns the person whom a text names, and a filter for all sessions of that person.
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
}

/// Says why a person counts with `count` sessions, the last of which counts for `left` more if its client is gone.
fn sentence(
    count: usize,
    left: Option<Duration>,
    others: &[SessionReport],
    is_in_topic: bool,
) -> String {
    let place = if is_in_topic { "in the topic" } else { "connected" };
    if let Some(left) = left {
        return format!(
            "no session of this person is {place} any more: the last one still counts for {:.1} s, in case that \
             the person comes back",
            left.as_secs_f64()
        );
    }
    let is_elsewhere = others.iter().any(|it| it.detached.is_none());
    match count {
        0 if is_elsewhere => "none of this person's connected sessions is in the topic".to_owned(),
        0 if others.is_empty() => "there is no session of this person".to_owned(),
        0 => "no client of this person is connected".to_owned(),
        1 => format!("a session of this person is {place}"),
        _ => format!("{count} sessions of this person are {place}"),
    }
}

fn report((person, session_count): (Person, usize)) -> PersonReport {
    let attributes = person
        .attributes
        .iter()
        .filter_map(|(name, value)| Some((name.to_string(), serde_json::from_str(value).ok()?)));
    PersonReport {
        principal: person.principal.as_ref().map(ToString::to_string),
        sessions: person.sessions.iter().map(ToString::to_string).collect(),
        session_count,
        attributes: attributes.collect(),
    }
}
