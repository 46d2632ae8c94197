//! Shows clients who is present in the topic of their path and in their channels, where the application allows it.
//!
//! One task for each topic follows joins and leaves, and encodes one presence update for all
//! clients of this node. A client that watches only specific people has a task of its own, which
//! runs only when they join or leave. A slow client skips to the latest update.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest;
use tokio::time::{sleep, timeout};
use tracing::Span;

use super::{Feed, Negotiation, Purpose, request::presence_selection::PresenceSelection};
use crate::{
    base::clock,
    hub::{
        AccessPermit, Application, Denial, Hub, LISTED, OnlineFeed, PresenceChange, PresenceFeed,
        PresenceSharing, Requester, connection::Transport,
    },
    id::{SessionId, TopicName},
    proto::{
        AttachmentKey, Backoff, Person,
        wire::postman::{FromNode, Present, Shown},
    },
};

/// How often the presence task of a topic checks whether it still has a client.
const CHECK_CLIENTS_EVERY: Duration = Duration::from_secs(60);

/// The answer to a client that may not see who is present.
pub(crate) const NOT_SHARED: &str = "this route does not share presence: see `Channel::presence`, `App::online` or `Builder::share_presence`";

/// The answer to a client whose guard has failed.
const UNDECIDED: &str = "the guard for who is online has failed: the node asks it again";

/// The answer to a client whose parameter is invalid.
const INVALID: &str = "X-Exosphere-Presence is invalid: use 1 for everybody, or a JSON list of at most 100 \
     principals in at most 4,096 characters of ASCII";

/// The answer to a client that asks for all the users that it may see, if those are too many.
const TOO_MANY: &str =
    "this client may see more than 100 users: name those that it wants, with `watch`";

/// How much longer a topic's task waits between two lists, for each person beyond the default limit. So the traffic to
/// one client does not grow with the list.
const PAUSE_PER_PERSON: Duration = Duration::from_millis(2);

/// The pauses before the guard of `App::online` is asked again, after it has failed.
const GUARD_BACKOFF: Backoff = Backoff::from_millis(500, 8_000);

/// The longest frame with a list. Clients get only the count in place of a longer one.
const MAX_LIST_BYTES: usize = 1 << 20;

/// What a client wants to see of who is present.
pub(super) struct View {
    hub: Arc<Hub>,
    key: AttachmentKey,
    topic: TopicName,
    selection: PresenceSelection,
    /// What the client may see, or why it may not see who is present.
    sharing: Result<Arc<PresenceSharing>, String>,
    session: SessionId,
    /// The client's request, while its guard has not decided.
    undecided: Option<Requester>,
}

impl View {
    /// Asks the application whether the client may see presence, and records whose presence the client asks for.
    pub(super) async fn of(
        feed: &Feed,
        application: &dyn Application,
        negotiation: &Negotiation,
        permit: &AccessPermit,
    ) -> Self {
        let can_read = match negotiation.purpose {
            Purpose::Connect(Transport::EventStream | Transport::Grpc) => true,
            _ => negotiation.postman,
        };
        let selection =
            if can_read { negotiation.presence.clone() } else { PresenceSelection::Nobody };
        let sharing = application.presence_sharing(permit.topic());
        let mut view = Self {
            hub: Arc::clone(feed.hub()),
            key: feed.key(),
            topic: permit.topic().clone(),
            selection,
            sharing: sharing.ok_or_else(|| NOT_SHARED.to_owned()),
            session: feed.session(),
            undecided: None,
        };
        // The guard is also asked about a client that requests no presence, because the guard decides what others see
        // of that client.
        if let Err(denial) = view.ask_guard(permit.requester()).await {
            application.refuse(permit.requester(), Some(permit.topic()), denial);
            view.undecided = Some(permit.requester().clone());
        }
        view
    }

    /// Applies the decision of the guard of `App::online`, if there is one.
    ///
    /// # Errors
    ///
    /// The guard has failed, or has refused only for now.
    async fn ask_guard(&mut self, requester: &Requester) -> Result<(), Denial> {
        let guards = &self.hub.gate().channel_guards;
        let Some(asking) = guards.ask_online(requester, &self.topic) else { return Ok(()) };
        let asked_at = clock::now();
        match asking.await {
            Ok(allowed) => {
                if self.selection != PresenceSelection::Nobody {
                    self.hub.grant(self.key, allowed.online_scope(), asked_at);
                }
                allowed.show(&self.hub, self.session, &self.topic);
                if allowed.visible.is_some_and(|visible| !self.selection.try_limit_to(visible)) {
                    self.sharing = Err(TOO_MANY.to_owned());
                }
            }
            Err(denial) if denial.is_final() => self.sharing = Err(denial.reason().to_string()),
            Err(denial) => return Err(denial),
        }
        Ok(())
    }

    /// Tells the client that its guard has failed, and shows presence once that has decided. Ends with the connection.
    async fn show_once_decided(mut self, requester: Requester) {
        if self.selection != PresenceSelection::Nobody {
            let frame = encode(&self.topic, Err(UNDECIDED.to_owned()));
            self.hub.queue_presence_frame(self.key, frame);
        }
        let gone = self.hub.until_gone(self.key);
        let asking = async {
            for pause in GUARD_BACKOFF.pauses() {
                sleep(pause).await;
                if self.ask_guard(&requester).await.is_ok() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            _ = gone => return,
            () = asking => {}
        }
        self.show_decided();
    }

    /// Starts sending presence updates, if the client has asked for them and can read them.
    ///
    /// A client that may not see presence, or whose selection is invalid, gets one frame with the reason instead. All
    /// clients that watch everybody in a topic share one task, which the first of them starts.
    pub(super) fn show(mut self) {
        let Some(requester) = self.undecided.take() else { return self.show_decided() };
        let tasks = self.hub.tasks().clone();
        tasks.clone().spawn(Span::current(), async move {
            tasks.until_cancelled(self.show_once_decided(requester)).await;
        });
    }

    fn show_decided(self) {
        let Self { hub, key, topic, selection, sharing, .. } = self;
        match (selection, sharing) {
            (PresenceSelection::Nobody, _) => {}
            (_, Err(why)) => hub.queue_presence_frame(key, encode(&topic, Err(why))),
            (PresenceSelection::Everybody, Ok(sharing)) => {
                let is_channel = false;
                let is_first_client = hub.subscribe_presence(key, &topic, is_channel);
                if is_first_client {
                    let task = show_to_all(Arc::clone(&hub), topic, sharing);
                    hub.tasks().spawn(Span::current(), task);
                }
            }
            (PresenceSelection::Some(people), Ok(sharing)) => {
                let online = hub.watch_people(Some(&topic), people);
                let task = show_to_one(Arc::clone(&hub), key, topic, sharing, online);
                hub.tasks().spawn(Span::current(), task);
            }
            (PresenceSelection::Invalid, Ok(_)) => {
                hub.queue_presence_frame(key, encode(&topic, Err(INVALID.to_owned())))
            }
        }
    }
}

/// Shows a client who is present in one of its channels, for as long as its session is in that topic.
pub(crate) fn start_channel_presence(
    hub: &Arc<Hub>,
    key: AttachmentKey,
    topic: &TopicName,
    sharing: &Arc<PresenceSharing>,
) {
    let is_channel = true;
    let is_first_client = hub.subscribe_presence(key, topic, is_channel);
    if is_first_client {
        let task = show_to_all(Arc::clone(hub), topic.clone(), Arc::clone(sharing));
        hub.tasks().spawn(Span::current(), task);
    }
}

fn encode(topic: &TopicName, present: Result<Present, String>) -> Arc<str> {
    FromNode::Presence { topic: topic.clone(), present }.encode().into()
}

/// Sends one client the presence of the people that it watches, until the client is gone.
async fn show_to_one(
    hub: Arc<Hub>,
    key: AttachmentKey,
    topic: TopicName,
    sharing: Arc<PresenceSharing>,
    mut online: OnlineFeed,
) {
    let mut gone = hub.until_gone(key);
    let mut last_sent = None;
    loop {
        let people = tokio::select! {
            biased;
            _ = &mut gone => return,
            people = online.next_people() => people,
        };
        let Some(people) = people else { return };
        let people: Vec<_> =
            people.iter().map(|person| shown(person, &sharing.attributes)).collect();
        let text = encode(&topic, Ok(Present { count: people.len(), people: Some(people) }));
        // The text is unchanged if somebody joined and left again, or if an unshared attribute changed.
        if last_sent.as_ref() != Some(&text) {
            hub.queue_presence_frame(key, Arc::clone(&text));
            last_sent = Some(text);
        }
    }
}

/// Sends presence updates to the clients of a topic, until none of them is connected to this node.
///
/// After a list of more than `LISTED` people, pauses in proportion to the excess, to bound the traffic to each client.
async fn show_to_all(hub: Arc<Hub>, topic: TopicName, sharing: Arc<PresenceSharing>) {
    let mut feed = PresenceFeed::new(Arc::new(hub.presence(Some(&topic))), sharing.listed);
    loop {
        let change = match timeout(CHECK_CLIENTS_EVERY, feed.next()).await {
            Ok(Some(change)) => Some(change),
            Ok(None) => return,
            Err(_) => None,
        };
        let text = change.as_ref().map(|change| encode_change(&topic, change, &sharing.attributes));
        if !hub.try_broadcast_presence(&topic, text) {
            return;
        }
        let listed = change.and_then(|change| change.people).map_or(0, |people| people.len());
        if listed > LISTED {
            let pause = PAUSE_PER_PERSON.saturating_mul((listed - LISTED) as u32);
            hub.tasks().until_cancelled(sleep(pause)).await;
        }
    }
}

/// Encodes a presence update. If the frame would exceed `MAX_LIST_BYTES`, it has only the count.
fn encode_change(topic: &TopicName, change: &PresenceChange, attributes: &[String]) -> Arc<str> {
    let count = change.count;
    let people = change.people.as_ref();
    let people =
        people.map(|people| people.iter().map(|person| shown(person, attributes)).collect());
    let text = encode(topic, Ok(Present { count, people }));
    if text.len() > MAX_LIST_BYTES {
        return encode(topic, Ok(Present { count, people: None }));
    }
    text
}

/// Returns a person as other clients may see it.
fn shown(person: &Person, attributes: &[String]) -> Shown {
    let shared = attributes.iter().filter_map(|name| {
        let value = serde_json::from_str(person.attributes.get(&**name)?).ok()?;
        Some((name.clone(), value))
    });
    Shown {
        principal: person.principal.as_ref().map(ToString::to_string),
        guest: match (&person.principal, person.sessions.first()) {
            (None, Some(&session)) => Some(guest_of(session)),
            _ => None,
        },
        attributes: shared.chain(person.shown()).collect::<BTreeMap<_, _>>(),
    }
}

/// Returns a stable pseudonym for a session. It hides the session's id, with which anybody could
/// take over the session.
pub(super) fn guest_of(session: SessionId) -> String {
    let digest = digest::digest(&digest::SHA256, format!("guest {session}").as_bytes());
    URL_SAFE_NO_PAD.encode(&digest.as_ref()[..GUEST_BYTES])
}

/// How many bytes of the digest are used: enough to avoid collisions.
const GUEST_BYTES: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    #[test]
    fn the_presence_parameter_is_parsed_as_everybody_nobody_or_a_list() {
        let some = |names: &[&str]| {
            PresenceSelection::Some(names.iter().map(|name| name.parse().unwrap()).collect())
        };
        for (text, selection) in [
            ("1", PresenceSelection::Everybody),
            ("", PresenceSelection::Everybody),
            ("false", PresenceSelection::Nobody),
            ("[]", some(&[])),
            (r#"["bob","an\u00e4"]"#, some(&["an\u{e4}", "bob"])),
            (r#"["bob""#, PresenceSelection::Invalid),
            (r#"[""]"#, PresenceSelection::Invalid),
            ("[1]", PresenceSelection::Invalid),
        ] {
            assert_eq!(PresenceSelection::read(text), selection, "{text}");
        }
        let of = |people: usize| {
            serde_json::to_string(&(0..people).map(|person| person.to_string()).collect::<Vec<_>>())
        };
        assert!(matches!(PresenceSelection::read(&of(100).unwrap()), PresenceSelection::Some(_)));
        assert_eq!(PresenceSelection::read(&of(101).unwrap()), PresenceSelection::Invalid);
        assert_eq!(
            PresenceSelection::read(&format!("[\"{}\"]", "a".repeat(PresenceSelection::MAX_BYTES))),
            PresenceSelection::Invalid
        );
    }

    #[test]
    fn a_guest_has_the_released_pseudonym() {
        assert_eq!(guest_of(derived::SESSION), derived::text("guest"));
    }
}
