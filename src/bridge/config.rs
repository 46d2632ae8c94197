//! Validates the settings of a bridge, and turns them into a `BridgeConfig`.

use thiserror::Error;

#[cfg(feature = "nats")]
use crate::cluster::backplane::nats::Nats;
#[cfg(feature = "redis")]
use crate::cluster::backplane::redis::{Redis, SCHEMES};
use crate::{
    cluster::Backplane,
    id::{InvalidTopicName, TopicName},
    proto::Selection,
    report::BridgeReport,
};

use super::{Bridge, BridgedTopics, Broker, Failure};

/// A bridge whose settings are valid.
pub(crate) struct BridgeConfig {
    pub(crate) name: String,
    pub(super) server: BrokerServers,
    pub(super) direction: Direction,
    pub(super) bridge: Bridge,
    /// The topics, as human-readable text.
    topics: String,
}

/// The servers of a broker.
pub(super) enum BrokerServers {
    #[cfg(feature = "nats")]
    JetStream(Nats),
    #[cfg(feature = "nats")]
    Nats(Nats),
    #[cfg(feature = "redis")]
    Redis(Redis),
}

pub(super) enum Direction {
    /// From the broker to Socket.IO clients.
    #[cfg(all(feature = "redis", feature = "socketio"))]
    Clients,
    /// From the broker into the topic with this name, which may have `{topic}` in it.
    Inbound(String),
    /// From these topics to the broker.
    Outbound(Selection),
}

/// What is wrong with a bridge.
#[derive(Debug, Error)]
pub(crate) enum InvalidBridge {
    #[error("its name is taken: give each bridge its own with `Bridge::name`")]
    Double,
    #[error("{0:?} is not 1 to 48 letters, digits, `-` or `_`: set `Bridge::name`")]
    Name(String),
    #[error("it has no direction: call `Bridge::into_topic` or `Bridge::from_topics`")]
    NoDirection,
    #[error(
        "a Socket.IO emitter bridge has no topics: remove `Bridge::into_topic` and `from_topics`"
    )]
    #[cfg(all(feature = "redis", feature = "socketio"))]
    NoTopics,
    #[error("it names no stream or subject")]
    NoStream,
    #[error("{0:?} is not a subject of NATS that a bridge can publish to")]
    #[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "only NATS has subjects"))]
    Subject(String),
    #[error("{0}")]
    Topic(Failure),
    #[error("{0}{cause}", cause = cause(.0))]
    Url(Failure),
}

/// Returns the cause of an error as text, which may be empty.
fn cause(error: &Failure) -> String {
    error.source().map(|source| format!(": {source}")).unwrap_or_default()
}

impl BridgeConfig {
    /// Validates a bridge's stream, topics, name, subject and URL, and returns its configuration. A bridge without a
    /// name gets one such as `STREAM-into-TOPIC`.
    pub(crate) fn new(bridge: Bridge) -> Result<Self, InvalidBridge> {
        let Bridge { broker, ref stream, .. } = bridge;
        if stream.is_empty() {
            return Err(InvalidBridge::NoStream);
        }
        let (direction, link, topics) = match bridge.topics.clone() {
            #[cfg(all(feature = "redis", feature = "socketio"))]
            BridgedTopics::Unset if broker == Broker::Emitter => {
                (Direction::Clients, "into", "clients of Socket.IO".to_owned())
            }
            #[cfg(all(feature = "redis", feature = "socketio"))]
            _ if broker == Broker::Emitter => return Err(InvalidBridge::NoTopics),
            BridgedTopics::Unset => return Err(InvalidBridge::NoDirection),
            BridgedTopics::Into(topic) => {
                // Any source topic will do to check the template.
                topic_of(&topic, Some("/x")).map_err(|error| InvalidBridge::Topic(error.into()))?;
                (Direction::Inbound(topic.clone()), "into", topic)
            }
            BridgedTopics::From(pattern) => {
                (Direction::Outbound(selection(&pattern)?), "from", pattern)
            }
        };
        let default_name = || format!("{}-{link}-{}", plain(stream), plain(&topics));
        let name = bridge.name.clone().unwrap_or_else(default_name);
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_plain) {
            return Err(InvalidBridge::Name(name));
        }
        #[cfg(feature = "nats")]
        if let Direction::Outbound(_) = direction {
            let subject = if broker == Broker::Nats { stream } else { &bridge.subject };
            if !super::nats::is_publishable(subject) {
                return Err(InvalidBridge::Subject(subject.clone()));
            }
        }
        let server = BrokerServers::new(broker, &bridge.url).map_err(InvalidBridge::Url)?;
        Ok(Self { name, server, direction, bridge, topics })
    }

    /// Returns the part of the bridge's report that never changes.
    pub(super) fn report(&self) -> BridgeReport {
        let direction = match self.direction {
            Direction::Outbound(_) => "out",
            _ => "in",
        };
        BridgeReport {
            name: self.name.clone(),
            direction: direction.to_owned(),
            broker: self.bridge.broker(),
            topics: self.topics.clone(),
            ..BridgeReport::default()
        }
    }
}

impl BrokerServers {
    /// Parses the URL of a broker. Fails if its scheme does not belong to this kind of broker.
    fn new(broker: Broker, url: &str) -> Result<Self, Failure> {
        let expect = |schemes: &[&str]| {
            if schemes.iter().any(|scheme| url.starts_with(scheme)) {
                return Ok(());
            }
            Err(format!(
                "unknown URL {}: expected {}HOST or {}HOST",
                Backplane::url(url),
                schemes[0],
                schemes[1]
            ))
        };
        match broker {
            #[cfg(feature = "nats")]
            Broker::JetStream | Broker::Nats => {
                expect(&["nats://", "tls://"])?;
                let nats = Nats::new(url)?;
                Ok(if broker == Broker::Nats { Self::Nats(nats) } else { Self::JetStream(nats) })
            }
            #[cfg(feature = "redis")]
            _ => {
                expect(&SCHEMES)?;
                Ok(Self::Redis(Redis::new(url)?))
            }
        }
    }
}

/// Returns the target topic of a message: `template`, with `{topic}` replaced by the message's source topic `origin`.
/// If the template needs an origin and there is none, returns the error of an empty topic name.
pub(super) fn topic_of(
    template: &str,
    origin: Option<&str>,
) -> Result<TopicName, InvalidTopicName> {
    match (template.contains(TOPIC), origin) {
        (true, None) => TopicName::parse(""),
        (_, origin) => TopicName::parse(&template.replace(TOPIC, origin.unwrap_or_default())),
    }
}

/// Parses a topic pattern. A pattern without wildcards selects a single topic, because a position in one
/// topic is more precise than a position across several.
fn selection(pattern: &str) -> Result<Selection, InvalidBridge> {
    let invalid = |error: Failure| InvalidBridge::Topic(error);
    if pattern.contains(['*', '{']) {
        pattern.parse().map(Selection::Pattern).map_err(|error| invalid(Box::new(error)))
    } else {
        TopicName::parse(pattern).map(Selection::Topic).map_err(|error| invalid(error.into()))
    }
}

/// Returns the letters and digits of a text, with `-` for everything in between.
fn plain(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}

/// The template placeholder for a message's topic.
pub(super) const TOPIC: &str = "{topic}";

/// The longest name of a bridge. It is part of the keys of its messages.
const MAX_NAME_BYTES: usize = 48;
