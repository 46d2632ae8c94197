//! The registry of a node's warnings, which come in two forms:
//!
//! - An [`Incident`] is something that the node has given up, dropped or refused. Each kind is counted, logged at most
//!   once a minute, and shown as a warning until a minute has passed without one. Others can cause most of these as often
//!   as they like. That must not fill the log, but an operator must see it.
//! - A condition, such as a limit that is nearly reached, is a warning for as long as it holds: see [`ActiveWarnings`].
//!
//! The gate has its own record, of clients that it refuses for a route. All of them use a [`LogThrottle`].

mod active;

use std::{
    fmt::Display,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{
    base::{
        LogThrottle, clock,
        logging::{debug, warn},
    },
    proto::SmallMap,
};

pub(crate) use active::ActiveWarnings;

/// The least time between two log lines of one kind, and how long a warning outlasts its last incident.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The target in the log of the incidents that concern peers. Those come first in [`Incident`].
const PEER_LOG_TARGET: &str = "exosphere::cluster::warnings";

/// How much of an incident's subject and cause is kept.
const MAX_DETAIL_CHARS: usize = 256;

/// How often each incident has happened. Cheap to clone: clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Warnings(Arc<Mutex<SmallMap<CountKey, Count>>>);

/// What is counted together. Each of a node's own files and handlers has its own count, so that none hides another.
#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
struct CountKey {
    incident: Incident,
    subject: Option<String>,
}

impl CountKey {
    /// Returns the key under which an incident is counted. For an incident about a file or a handler, `who` names it.
    fn new(incident: Incident, who: impl Display) -> Self {
        let is_separate = matches!(
            incident,
            Incident::CertificateExpiry
                | Incident::Damage
                | Incident::Database
                | Incident::LicenseFile
                | Incident::SecondRun
                | Incident::TlsFile
                | Incident::TokenFile
        );
        Self { incident, subject: is_separate.then(|| who.to_string()) }
    }
}

#[derive(Debug, Default)]
struct Count {
    throttle: LogThrottle,
    /// The time and the details of the last incident, until its cause is fixed.
    last_incident: Option<(Instant, String)>,
}

impl Warnings {
    /// Counts an incident, and logs a warning unless there was one within the last minute.
    ///
    /// `who` is what the incident concerns, and `why` is its cause. Repetitions are logged at debug level. The
    /// incidents up to `Gossip` concern peers, and have their own log target.
    pub(crate) fn note(&self, incident: Incident, who: impl Display, why: impl Display) {
        self.count_and_log(incident, &who, &why);
    }

    /// Does the work of [`note`](Self::note). It is not generic, so it is compiled once.
    fn count_and_log(&self, incident: Incident, who: &dyn Display, why: &dyn Display) {
        let (kind, sentence) = incident.texts();
        let detail = format!("{who}: {why}").chars().take(MAX_DETAIL_CHARS).collect();
        match self.count(CountKey::new(incident, who), detail, clock::now()) {
            Some(times) if incident <= Incident::Gossip => {
                warn!(target: PEER_LOG_TARGET, kind, %who, %why, times, "{sentence}")
            }
            None if incident <= Incident::Gossip => {
                debug!(target: PEER_LOG_TARGET, kind, %who, %why, "{sentence}")
            }
            Some(times) => warn!(kind, %who, %why, times, "{sentence}"),
            None => debug!(kind, %who, %why, "{sentence}"),
        }
    }

    /// Notes the result of checking one of the node's files. A good result ends the file's warning.
    pub(crate) fn note_file(&self, incident: Incident, path: &Path, problem: Option<impl Display>) {
        self.set(incident, path.display(), problem);
    }

    /// Notes an incident if there is a `problem`, and otherwise ends its warning.
    pub(crate) fn set(&self, incident: Incident, who: impl Display, problem: Option<impl Display>) {
        match problem {
            Some(why) => self.note(incident, who, why),
            None => self.end(incident, who),
        }
    }

    /// Ends a warning whose cause is fixed.
    pub(crate) fn end(&self, incident: Incident, who: impl Display) {
        if let Some(count) = self.0.lock().get_mut(&CountKey::new(incident, who)) {
            count.last_incident = None;
        }
    }

    /// Returns the kind and the text of each current warning.
    pub(crate) fn current(&self, now: Instant) -> Vec<(&'static str, String)> {
        let counts = self.0.lock();
        let current = counts.iter().filter_map(|(CountKey { incident, .. }, count)| {
            let (kind, sentence) = incident.texts();
            let (at, detail) = count.last_incident.as_ref()?;
            // Other clusters may share a machine or a network, and an application may want such a topic.
            let is_harmless = matches!(
                incident,
                Incident::Beacon
                    | Incident::Neighbor
                    | Incident::TopicName
                    | Incident::UnservedTopic
            );
            (now < *at + WARN_EVERY && !is_harmless)
                .then(|| (kind, format!("{sentence} ({detail})")))
        });
        current.collect()
    }

    /// Returns each kind with its count.
    #[cfg(feature = "control")]
    pub(crate) fn totals(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let total = |incident: &Incident| {
            let counts = self.0.lock();
            let of_kind = counts.iter().filter(|(key, _)| key.incident == *incident);
            of_kind.map(|(_, count)| count.throttle.total()).sum()
        };
        Incident::ALL.iter().map(move |incident| (incident.texts().0, total(incident)))
    }

    /// Counts an incident. If a warning is due, returns the number of such incidents since the last warning.
    fn count(&self, key: CountKey, detail: String, now: Instant) -> Option<u64> {
        let mut counts = self.0.lock();
        let count = counts.get_or_insert_default(key);
        count.last_incident = Some((now, detail));
        count.throttle.count(WARN_EVERY, now)
    }
}

macro_rules! incidents {
    ($($variant:ident, $kind:literal: $sentence:literal;)*) => {
        /// Something that a node has given up, dropped or refused.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        #[cfg_attr(not(all(feature = "control", feature = "sqlx-0_9")), allow(dead_code, reason = "some need a feature"))]
        pub(crate) enum Incident {
            $($variant,)*
        }

        impl Incident {
            #[cfg(feature = "control")]
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name in metrics, and the sentence with cause and remedy.
            pub(crate) fn texts(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$variant => ($kind, $sentence),)*
                }
            }
        }
    };
}

incidents! {
    Beacon, "beacon": "ignored a forged or damaged beacon";
    Neighbor, "neighbor": "this node is alone, and another node on this machine has a different cluster name or \
        secret. If they belong together, give both the same `Builder::secret_file`";
    Multicast, "multicast": "cannot send beacons, so other nodes may not find this one: check the interfaces, or use seeds";
    Lookup, "lookup": "cannot look up other nodes: check the name and the name servers";
    Handshake, "handshake": "rejected a peer: its secret, cluster name or certificate authority differs from this \
        node's, or a certificate has expired. Check `EXOSPHERE_SECRET` or `Builder::security` on both";
    Certificate, "certificate": "this node's certificate files are expired or unusable. It keeps the certificate that it \
        has, and cannot open links once that has expired: replace the files";
    Handshakes, "handshakes": "too many handshakes at once, so peers may not get through: open the UDP port only to nodes";
    Greeting, "greeting": "rejected a peer";
    SameAddress, "same_address": "a node was rejected, because it claims another node's address: give each its own \
        `EXOSPHERE_ADVERTISE` or `Builder::advertise`";
    Frame, "frame": "closed the link to a peer that sent an invalid frame";
    Gossip, "gossip": "ignored an invalid gossip message";
    CatchingUp, "catching_up": "the only peers that had some operations have died, so this node starts \
        without them. Replace one node at a time";
    PushWait, "push_wait": "pushes have waited for over 5 s for a node that may have had their session: look at the load \
        of that node, and at the link to it";
    AccessWait, "access_wait": "a node has not confirmed a removal, sign-out or recheck, so the user may still have \
        access there: look for a node that is overloaded or cut off";
    Guard, "guard": "a guard cannot say whether its readers may go on. Its last answer stands for ten minutes at most, and \
        then their events wait: look at the error here, and at the database";
    CertificateExpiry, "certificate_expiry": "a certificate expires soon, or has expired: replace its file, or remove \
        it from the list of authorities";
    TlsFile, "tls_file": "cannot use the new TLS certificate, the old one stays in use: correct its files";
    Accept, "accept": "cannot accept connections, retrying after a pause: raise the limit of open files";
    Connections, "connections": "refused a connection: raise `Limits::connections`, or add a node";
    Head, "head": "refused a request with more than 16 KiB of headers, or more than 64: look for large cookies";
    Polls, "polls": "a poll could not wait for a message: raise `Limits::parked_polls`";
    Host, "host": "refused a request for an unknown host: if it is yours, add it to `EXOSPHERE_HOSTS` or \
        `EXOSPHERE_CONTROL_HOSTS`, or call `allow_host`";
    ControlConnections, "control_connections": "Tower Control has too many connections: let backends keep fewer than \
        4,096, and than a quarter of the limit of open files";
    ControlRequests, "control_requests": "Tower Control did not answer a request: ask less often, or for less";
    Token, "token": "refused an unknown token: give all nodes a new token before its callers use it";
    TokenFile, "token_file": "cannot use a token file, so its old tokens stay in force: correct the file";
    LicenseFile, "license_file": "cannot use the licence file, so the known licences stay in force: correct the file";
    Damage, "damage": "a file of the store is damaged, and is kept with the ending `.damaged`: check the disk, and then \
        delete that file";
    Publish, "publish": "a backend must repeat its call: let it send batches, and look at the load of the nodes";
    PublishRefused, "publish_refused": "refused a backend's message: correct the call, or `EXOSPHERE_PUBLISH_TOPICS`";
    TopicOverflow, "topic_overflow": "a full topic has dropped messages, so readers that lacked them get a gap: publish \
        more slowly, combine small messages, or raise the limit";
    Streams, "streams": "text streams were dropped before their time, to make room: raise `Limits::logs_bytes` or \
        `Limits::topics`, or shorten `Builder::streams_kept_for`";
    TopicName, "topic_name": "no page hears this topic, because its name lacks the leading slash of the channel";
    UnservedTopic, "unserved_topic": "a backend has published to a path that no channel or route serves: compare it with \
        the patterns of the `App`";
    Deploy, "deploy": "clients ask for a channel or a handler that only other nodes have: finish the deploy, so that all \
        nodes have the same `App`";
    SecondRun, "second_run": "a handler ran again and emitted other data in place of an earlier event, so its readers got \
        a gap: give such events keys, with `emit_once` or `publish_once`";
    Database, "database": "work waits for PostgreSQL";
    Schema, "schema": "the database has an old schema, which lets roles emit that may only read: \
        call `postgres::install` as its owner, or run `postgres::SCHEMA` as a migration";
    Relay, "relay": "the relay is behind, so committed events wait in PostgreSQL: look for a bulk, at the warnings \
        `database` and `overload`, and at the error here";
    RelayRefused, "relay_refused": "a topic does not take a committed event. The relay drops it, unless only the limit \
        of topics is in the way";
    Change, "change": "a committed change or its answer could not be sent, so clients got only its version: correct the \
        handler";
    State, "state": "loading a state failed";
    StateLoads, "state_loads": "clients wait too long for their states: first look at the warning `state` and at the \
        database. If loads are fast, raise `Builder::state_loads`, or share loads with `Versioned::same_for_all`";
    StateChecks, "state_checks": "the checks of states fall behind, so unpublished changes show late: first look at the \
        warning `state` and at the database. If that is healthy, give the checks a cheap query and a longer interval with \
        `Channel::version`, or raise `Builder::state_loads`";
    Events, "events": "dropped events for operators, because too many came at once: use the metrics for counts";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_late_checks_names_the_setting_of_a_channel() {
        assert!(Incident::StateChecks.texts().1.contains("`Channel::version`"));
    }

    #[test]
    fn the_advice_for_late_loads_names_the_database_before_the_limit() {
        for incident in [Incident::StateLoads, Incident::StateChecks] {
            let (before, _) = incident.texts().1.split_once("`Builder::state_loads`").unwrap();
            assert!(before.contains("the warning `state` and at the database"), "{before}");
        }
    }

    #[test]
    fn each_incident_is_logged_at_once_and_then_once_a_minute_with_its_count() {
        let warnings = Warnings::default();
        let start = clock::now();
        let count = |incident, at| warnings.count(CountKey::new(incident, ""), String::new(), at);
        assert_eq!(count(Incident::Beacon, start), Some(1));
        assert_eq!(count(Incident::Gossip, start), Some(1));
        for _ in 0..1000 {
            assert_eq!(count(Incident::Beacon, start + WARN_EVERY / 2), None);
        }
        assert_eq!(count(Incident::Beacon, start + WARN_EVERY), Some(1001));
        assert_eq!(count(Incident::Beacon, start + WARN_EVERY), None);
    }

    #[test]
    fn a_warning_stands_for_a_minute_after_its_last_incident() {
        let warnings = Warnings::default();
        let start = clock::now();
        for (who, at) in [("node1", start), ("node2", start + WARN_EVERY / 2)] {
            warnings.count(CountKey::new(Incident::Lookup, who), who.to_owned(), at);
        }
        assert!(warnings.current(start + WARN_EVERY)[0].1.ends_with("(node2)"));
        assert_eq!(warnings.current(start + 2 * WARN_EVERY), []);
    }

    #[test]
    fn each_file_has_its_own_warning_until_it_is_mended() {
        let warnings = Warnings::default();
        for file in ["site.pem", "node.pem", "site.pem"] {
            warnings.note(Incident::CertificateExpiry, file, "expires soon");
        }
        assert_eq!(warnings.current(clock::now()).len(), 2);
        warnings.note_file(Incident::CertificateExpiry, Path::new("site.pem"), None::<&str>);
        assert_eq!(warnings.current(clock::now()).len(), 1);
    }
}
