//! Presence: who is in a topic, or in the whole cluster.
//!
//! A person is a principal with all of its sessions, or a session without a principal. People are present
//! while one of their sessions is attached, and for a grace time after that. So a page that is loaded again
//! does not make anybody leave.
//!
//! An audience is an index over the replica. It is built on first use, updated on each change of
//! the replica, and dropped once it is unused. So nodes never ask each other who is present, and a
//! join costs as much in a large audience as in a small one.
//!
//! A principal is a user. An audience lists who is present, and a *watch* observes only some users of one audience.
//!
//! # Invariants
//!
//! 1. A present person has an attached session, or a time at which the person leaves.
//! 2. `deadlines` has exactly these times, and the times at which unused audiences are forgotten.
//! 3. `watchers` lists each watched principal with its audience and its watch.

mod changes;
mod departures;
mod restart;

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    id::{Principal, SessionId, TopicName},
    proto::{Attributes, Presence, Replica, ShownBy},
};

/// How long an unused audience stays cached, in case it is requested again soon.
const UNUSED_FOR: Duration = Duration::from_secs(60);

/// How many sessions of one person keep their attributes through their grace time. Further ones lose them at once.
const MAX_GONE: usize = 64;

/// The node-local key of an audience, or of a watch on selected principals.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct AudienceKey(u64);

/// The identity by which people are counted.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Identity {
    /// A principal, with all of its sessions.
    Principal(Principal),
    /// A session without a principal.
    Session(SessionId),
}

/// A person who is present: a principal with one or more sessions, or a session without a principal.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Person {
    /// The principal, if the application has authenticated the client.
    pub principal: Option<Principal>,
    /// The person's connected sessions. If the last one has just lost its client, it is still listed.
    pub sessions: Vec<SessionId>,
    /// The attributes of the person's sessions, by name, as JSON. Where sessions differ, the value
    /// that was set last wins.
    pub attributes: BTreeMap<Arc<str>, Arc<str>>,
}

#[cfg(feature = "node")]
impl Person {
    /// Returns what the guard and the handlers of a channel show of this person.
    pub(crate) fn shown(&self) -> serde_json::Map<String, serde_json::Value> {
        let objects = ShownBy::ALL.iter().filter_map(|by| self.attributes.get(by.name()));
        let objects =
            objects.filter_map(|json| serde_json::from_str::<serde_json::Map<_, _>>(json).ok());
        objects.flatten().collect()
    }

    pub(crate) fn identity(&self) -> Identity {
        match (&self.principal, &self.sessions[..]) {
            (None, [session, ..]) => Identity::Session(*session),
            (Some(principal), _) => Identity::Principal(principal.clone()),
            (None, []) => Identity::Session(SessionId::from_bits(0)),
        }
    }
}

/// The part of a session's current state in the replica that an audience needs.
#[derive(Clone, Debug)]
pub(in crate::proto) struct SeenSession {
    pub(in crate::proto) session: SessionId,
    pub(in crate::proto) identity: Identity,
    pub(in crate::proto) attributes: Attributes,
    /// True if the session's client is attached.
    pub(in crate::proto) is_attached: bool,
    /// When the person stops counting as present, if this is the person's last session and it is detached.
    pub(in crate::proto) leaves_at: Instant,
}

/// The people who are in a topic, or in the whole cluster.
#[derive(Debug, Default)]
pub struct Audience {
    /// The topic. `None` is the whole cluster.
    topic: Option<TopicName>,
    people: BTreeMap<Identity, PersonSessions>,
    /// How many callers use this audience.
    use_count: usize,
    /// When the audience is dropped. Set only while it has no users.
    forgotten_at: Option<Instant>,
}

#[derive(Debug)]
struct PersonSessions {
    /// The attached sessions, sorted. If none is attached, the session that was attached last.
    sessions: Vec<SessionId>,
    /// When the person leaves, if no session is attached.
    leaves_at: Option<Instant>,
    /// The sessions with attributes that have gone lately, each with the end of its grace time.
    departed_sessions: Vec<(SessionId, Instant)>,
    /// The merged attributes of `sessions`, and of those in `departed_sessions` that may return.
    attributes: Attributes,
}

impl Audience {
    /// Returns how many people are present.
    pub fn len(&self) -> usize {
        self.people.len()
    }

    /// Returns whether nobody is present.
    pub fn is_empty(&self) -> bool {
        self.people.is_empty()
    }

    /// Returns whether a principal is present.
    pub fn has(&self, principal: &Principal) -> bool {
        self.people.contains_key(&Identity::Principal(principal.clone()))
    }

    /// Returns a person's connected sessions. During the grace time, returns the last session and
    /// the end of that time. Returns `None` if the person is absent.
    #[cfg(feature = "node")]
    pub(crate) fn stay(&self, identity: &Identity) -> Option<(&[SessionId], Option<Instant>)> {
        let PersonSessions { sessions, leaves_at, .. } = self.people.get(identity)?;
        Some((sessions, *leaves_at))
    }

    /// Returns who is present: first the principals by name, then the others.
    pub fn people(&self) -> impl Iterator<Item = Person> {
        self.people_with(usize::MAX).map(|(person, _)| person)
    }

    /// Like [`people`](Self::people), but lists at most `at_most` sessions of each person, and adds
    /// the person's total session count.
    pub fn people_with(&self, at_most: usize) -> impl Iterator<Item = (Person, usize)> {
        self.people.iter().map(move |(identity, person_sessions)| {
            (
                person_sessions.describe(identity, self.topic.as_ref(), at_most),
                person_sessions.sessions.len(),
            )
        })
    }
}

impl PersonSessions {
    /// Remembers a session of this person that has gone, so that its attributes still count until its grace time ends
    /// at `leaves_at`. Forgets the sessions whose grace time is over. Remembers at most `MAX_GONE`, and none without
    /// attributes.
    fn record_departure(&mut self, seen: &SeenSession, now: Instant) {
        if seen.attributes.is_empty() {
            return;
        }
        self.departed_sessions.retain(|&(other, until)| other != seen.session && until > now);
        if self.departed_sessions.len() < MAX_GONE {
            self.departed_sessions.push((seen.session, seen.leaves_at));
        }
    }

    /// Builds the public [`Person`], with at most `at_most` sessions and the attributes that `topic` shows.
    fn describe(&self, identity: &Identity, topic: Option<&TopicName>, at_most: usize) -> Person {
        let attributes = self.attributes.iter();
        Person {
            principal: match identity {
                Identity::Principal(principal) => Some(principal.clone()),
                Identity::Session(_) => None,
            },
            sessions: self.sessions.iter().take(at_most).copied().collect(),
            attributes: attributes
                .filter_map(|(name, value)| Some((ShownBy::name_in(topic, name)?, value.clone())))
                .collect(),
        }
    }
}

/// The result of [`Audiences::enter`].
#[derive(Debug)]
pub(in crate::proto) struct EnteredAudience {
    key: AudienceKey,
    /// True if the audience has just been created, so that the caller must fill it.
    is_new: bool,
}

/// The principals that one caller watches in an audience.
#[derive(Debug)]
struct PeopleWatch {
    audience: AudienceKey,
    people: BTreeSet<Principal>,
    /// The principals whose presence may have changed since the last `take_watched`.
    changed: BTreeSet<Principal>,
}

/// The audiences that callers on this node have requested.
#[derive(Debug, Default)]
pub(in crate::proto) struct Audiences {
    last: AudienceKey,
    /// The audiences by topic. `None` is the whole cluster.
    topics: BTreeMap<Option<TopicName>, AudienceKey>,
    audiences: BTreeMap<AudienceKey, Audience>,
    /// The times at which people leave. An entry without an identity expires the audience itself.
    deadlines: BTreeSet<(Instant, AudienceKey, Option<Identity>)>,
    /// The times at which the attributes of a person are merged again, as when the grace time of one session ends.
    attribute_merges: BTreeSet<(Instant, AudienceKey, Identity)>,
    watches: BTreeMap<AudienceKey, PeopleWatch>,
    /// An index of the watches: audience, watched principal, and key of the watch.
    watchers: BTreeSet<(AudienceKey, Principal, AudienceKey)>,
    pub(in crate::proto) changed: BTreeSet<AudienceKey>,
    pub(in crate::proto) departures: departures::RecentDepartures,
}

impl Audiences {
    /// Returns whether there is no audience to keep up to date.
    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.audiences.is_empty()
    }

    /// Registers one more use of the audience, the list of who is present, of a topic or (with `None`) of the whole
    /// cluster. It is kept until it is [left](Self::leave). If the result says that it is new, the caller must fill it.
    pub(in crate::proto) fn enter(&mut self, topic: Option<&TopicName>) -> EnteredAudience {
        let existing_key = self.find(topic);
        let key = existing_key.unwrap_or_else(|| self.fresh_key());
        self.topics.insert(topic.cloned(), key);
        let audience = self.audiences.entry(key).or_default();
        audience.topic = topic.cloned();
        audience.use_count += 1;
        if let Some(at) = audience.forgotten_at.take() {
            self.deadlines.remove(&(at, key, None));
        }
        EnteredAudience { key, is_new: existing_key.is_none() }
    }

    /// Ends one use of an audience, or a watch. Returns whether nobody uses it any more.
    ///
    /// `key` names either a watch on some people, which ends at once, or an audience. An unused audience is kept for
    /// `UNUSED_FOR`.
    pub(in crate::proto) fn leave(&mut self, key: AudienceKey, now: Instant) -> bool {
        if let Some(watch) = self.watches.remove(&key) {
            for principal in watch.people {
                self.watchers.remove(&(watch.audience, principal, key));
            }
            self.leave(watch.audience, now);
            return true;
        }
        let Some(audience) = self.audiences.get_mut(&key) else { return true };
        audience.use_count = audience.use_count.saturating_sub(1);
        if audience.use_count == 0 {
            let at = now + UNUSED_FOR;
            audience.forgotten_at = Some(at);
            self.deadlines.insert((at, key, None));
        }
        audience.use_count == 0
    }

    /// Watches some principals in an audience, which the caller must have [entered](Self::enter).
    /// Ending the watch also leaves the audience.
    pub(in crate::proto) fn watch(
        &mut self,
        audience: AudienceKey,
        people: BTreeSet<Principal>,
    ) -> AudienceKey {
        let key = self.fresh_key();
        self.watchers.extend(people.iter().map(|principal| (audience, principal.clone(), key)));
        self.watches.insert(key, PeopleWatch { audience, changed: people.clone(), people });
        key
    }

    /// Returns the watched principals that may have come or gone since the last call, and whether each is
    /// present. The first call returns them all.
    pub(in crate::proto) fn take_watched(&mut self, key: AudienceKey) -> Vec<(Principal, bool)> {
        let Some(watch) = self.watches.get_mut(&key) else { return Vec::new() };
        let audience = self.audiences.get(&watch.audience);
        let is_here =
            |principal: &Principal| audience.is_some_and(|audience| audience.has(principal));
        let changed = std::mem::take(&mut watch.changed).into_iter();
        changed.map(|principal| (principal.clone(), is_here(&principal))).collect()
    }

    /// Returns the watched principals that are present, without their sessions.
    pub(in crate::proto) fn watched(&self, key: AudienceKey) -> Vec<Person> {
        let Some(watch) = self.watches.get(&key) else { return Vec::new() };
        let Some(audience) = self.audiences.get(&watch.audience) else { return Vec::new() };
        let here = watch.people.iter().filter_map(|principal| {
            let identity = Identity::Principal(principal.clone());
            let listed_sessions = 0;
            let person = audience.people.get(&identity)?;
            Some(person.describe(&identity, audience.topic.as_ref(), listed_sessions))
        });
        here.collect()
    }

    /// Returns the audience at `key`.
    pub(in crate::proto) fn get(&self, key: AudienceKey) -> Option<&Audience> {
        self.audiences.get(&key)
    }

    /// Returns the audience of a topic, or of the whole cluster, if it is known.
    pub(in crate::proto) fn find(&self, topic: Option<&TopicName>) -> Option<AudienceKey> {
        self.topics.get(&topic.cloned()).copied()
    }

    /// Updates an audience after a change of one session. `is_member` is true if the session belongs to the
    /// audience.
    ///
    /// A person appears with their first attached session. When the last one goes, the person stays until `leaves_at`,
    /// the end of the grace time, unless a session attaches before that.
    pub(in crate::proto) fn update(
        &mut self,
        key: AudienceKey,
        seen: &SeenSession,
        is_member: bool,
        now: Instant,
    ) {
        let Some(audience) = self.audiences.get_mut(&key) else { return };
        let SeenSession { session, identity, .. } = seen;
        match (audience.people.entry(identity.clone()), is_member && seen.is_attached) {
            (Entry::Vacant(vacant), true) => {
                let sessions = vec![*session];
                let attributes = seen.attributes.clone();
                let departed_sessions = Vec::new();
                vacant.insert(PersonSessions {
                    sessions,
                    leaves_at: None,
                    departed_sessions,
                    attributes,
                });
                self.report(key, identity);
            }
            (Entry::Occupied(mut person), true) => {
                let person = person.get_mut();
                if let Some(at) = person.leaves_at.take() {
                    self.deadlines.remove(&(at, key, Some(identity.clone())));
                    person.sessions.clear();
                    self.attribute_merges.insert((now, key, identity.clone()));
                }
                if let Err(at) = person.sessions.binary_search(session) {
                    person.sessions.insert(at, *session);
                }
                let have_attributes_changed = person.attributes.merge(&seen.attributes);
                if have_attributes_changed {
                    self.report(key, identity);
                }
            }
            (Entry::Occupied(mut person), false) => {
                let person = person.get_mut();
                let Ok(at) = person.sessions.binary_search(session) else { return };
                person.record_departure(seen, now);
                if person.sessions.len() > 1 {
                    person.sessions.remove(at);
                    return;
                }
                let leaves_at =
                    person.leaves_at.map_or(seen.leaves_at, |at| at.min(seen.leaves_at));
                if let Some(old_deadline) = person.leaves_at.replace(leaves_at) {
                    self.deadlines.remove(&(old_deadline, key, Some(identity.clone())));
                }
                self.deadlines.insert((leaves_at, key, Some(identity.clone())));
                self.expire(now);
            }
            (Entry::Vacant(_), false) => {}
        }
    }

    /// Schedules a rebuild of a person's attributes if the session `seen` no longer counts among their sessions, but
    /// some of the attributes that they show came from it.
    fn schedule_attribute_rebuild(&mut self, key: AudienceKey, seen: &SeenSession, now: Instant) {
        let Some(audience) = self.audiences.get(&key) else { return };
        let Some(person) = audience.people.get(&seen.identity) else { return };
        if person.sessions.binary_search(&seen.session).is_err()
            && person.attributes.overlaps(&seen.attributes)
        {
            self.attribute_merges.insert((now, key, seen.identity.clone()));
        }
    }

    /// Merges the attributes of those people again for whom that is due.
    pub(in crate::proto) fn merge_due_attributes(&mut self, replica: &Replica, now: Instant) {
        while self.attribute_merges.first().is_some_and(|(due, ..)| *due <= now)
            && let Some((_, key, identity)) = self.attribute_merges.pop_first()
        {
            self.merge_attributes_again(key, &identity, replica, now);
        }
    }

    /// Rebuilds a person's attributes from their attached sessions, and from the detached ones that are within their
    /// grace time. A person without an attached session keeps all attributes. Schedules the next rebuild for the end of
    /// the first grace time, and reports the person if anything has changed.
    fn merge_attributes_again(
        &mut self,
        key: AudienceKey,
        person: &Identity,
        replica: &Replica,
        now: Instant,
    ) {
        let Some(audience) = self.audiences.get_mut(&key) else { return };
        let attached =
            audience.people.get_mut(person).filter(|present| present.leaves_at.is_none());
        let Some(present) = attached else { return };
        let old_attributes = std::mem::take(&mut present.attributes);
        let is_detached =
            |id| replica.session(id).is_some_and(|record| record.presence != Presence::Attached);
        present.departed_sessions.retain(|&(id, until)| until > now && is_detached(id));
        let contributors =
            present.sessions.iter().chain(present.departed_sessions.iter().map(|(id, _)| id));
        for attributes in contributors.filter_map(|&id| replica.attributes(id)) {
            present.attributes.merge(attributes);
        }
        if let Some(until) = present.departed_sessions.iter().map(|&(_, until)| until).min() {
            self.attribute_merges.insert((until, key, person.clone()));
        }
        if !old_attributes.iter().eq(present.attributes.iter()) {
            self.report(key, person);
        }
    }

    /// Returns when [`expire`](Self::expire) or [`merge_due_attributes`](Self::merge_due_attributes) is due.
    pub(in crate::proto) fn next_due(&self) -> Option<Instant> {
        let leaving = self.deadlines.first().map(|&(due, ..)| due);
        leaving.into_iter().chain(self.attribute_merges.first().map(|&(due, ..)| due)).min()
    }

    /// Removes the people whose grace time is over, and drops unused audiences.
    pub(in crate::proto) fn expire(&mut self, now: Instant) {
        self.departures.expire(now);
        while let Some((due, ..)) = self.deadlines.first()
            && *due <= now
            && let Some((_, key, identity)) = self.deadlines.pop_first()
        {
            match identity {
                None => self.forget(key),
                Some(identity) => {
                    if let Some(audience) = self.audiences.get_mut(&key) {
                        audience.people.remove(&identity);
                    }
                    self.report(key, &identity);
                }
            }
        }
    }

    fn fresh_key(&mut self) -> AudienceKey {
        self.last.0 += 1;
        self.last
    }

    /// Marks the audience, and each watch on this person, as changed.
    fn report(&mut self, key: AudienceKey, identity: &Identity) {
        self.changed.insert(key);
        if let Identity::Principal(principal) = identity {
            let from = (key, principal.clone(), AudienceKey::default());
            let watchers = self.watchers.range(from..);
            let is_same =
                |(audience, watched, _): &&(_, _, _)| *audience == key && watched == principal;
            for (_, _, watch) in watchers.take_while(is_same) {
                self.changed.insert(*watch);
                if let Some(watch) = self.watches.get_mut(watch) {
                    watch.changed.insert(principal.clone());
                }
            }
        }
    }

    /// Drops an audience, with the deadlines of its people.
    fn forget(&mut self, key: AudienceKey) {
        let Some(audience) = self.audiences.remove(&key) else { return };
        self.topics.remove(&audience.topic);
        for (identity, person_sessions) in audience.people {
            if let Some(at) = person_sessions.leaves_at {
                self.deadlines.remove(&(at, key, Some(identity)));
            }
        }
        self.changed.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(5);

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn seen(session: u128, name: Option<&str>, is_attached: bool, now: Instant) -> SeenSession {
        let session = SessionId::from_bits(session);
        let identity = name.map_or(Identity::Session(session), |name| {
            Identity::Principal(Principal::new(name).unwrap())
        });
        let attributes = Attributes::default();
        SeenSession { session, identity, attributes, is_attached, leaves_at: now + GRACE }
    }

    #[test]
    fn a_person_leaves_when_the_last_session_has_been_away_for_the_grace_time() {
        let (mut audiences, now) = (Audiences::default(), start());
        let EnteredAudience { key, is_new } = audiences.enter(None);
        assert!(is_new && !audiences.enter(None).is_new);
        let mut see = |session, is_attached, now| {
            audiences.update(key, &seen(session, Some("ana"), is_attached, now), true, now);
            audiences.expire(now);
            (audiences.get(key).unwrap().len(), !std::mem::take(&mut audiences.changed).is_empty())
        };
        assert_eq!(see(1, true, now), (1, true));
        assert_eq!(see(2, true, now), (1, false), "a second window changes nothing");
        assert_eq!(see(1, false, now), (1, false));
        assert_eq!(see(2, false, now), (1, false), "the last one may come back");
        assert_eq!(see(3, true, now + GRACE / 2), (1, false), "the page was loaded again");
        assert_eq!(see(3, false, now + GRACE), (1, false));
        assert_eq!(see(9, false, now + 2 * GRACE), (0, true));
        assert_eq!(audiences.deadlines.len(), 0);
    }

    #[test]
    fn a_watch_reports_only_watched_principals_and_leaves_no_state_behind() {
        let (mut audiences, now) = (Audiences::default(), start());
        let key = audiences.enter(None).key;
        let people = ["ana", "bob"].map(|name| Principal::new(name).unwrap());
        let [ana, bob] = people.clone();
        let watch = audiences.watch(key, people.into());
        assert_eq!(audiences.take_watched(watch), [(ana, false), (bob.clone(), false)]);
        let elsewhere = audiences.enter(Some(&TopicName::parse("/chat").unwrap())).key;
        audiences.update(elsewhere, &seen(1, Some("ana"), true, now), true, now);
        assert!(audiences.take_watched(watch).is_empty(), "ana is only in another audience");
        for (session, name) in [(1, Some("bob")), (2, Some("cid")), (3, None)] {
            audiences.update(key, &seen(session, name, true, now), true, now);
        }
        assert_eq!(audiences.take_watched(watch), [(bob.clone(), true)]);
        let here = audiences.watched(watch).into_iter().map(|person| person.principal);
        assert_eq!(here.collect::<Vec<_>>(), [Some(bob)]);
        assert_eq!(std::mem::take(&mut audiences.changed), [key, watch, elsewhere].into());
        audiences.update(key, &seen(2, Some("cid"), false, now), true, now);
        assert!(audiences.leave(watch, now) && audiences.leave(elsewhere, now));
        audiences.expire(now + UNUSED_FOR);
        assert!(
            audiences.is_empty() && audiences.watchers.is_empty() && audiences.deadlines.is_empty()
        );
    }
}
