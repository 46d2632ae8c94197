//! Decides what a client is sent first on a new connection, by its [`ClientVersion`].
//!
//! Each client version expects a different greeting, and passes any other one to its application as
//! a message. So the choice must be exact:
//!
//! | the client asks for | client up to 4.x | client from 5.0 on |
//! |---|---|---|
//! | a new session | handshake | handshake |
//! | an earlier session, over a WebSocket | whitespace | handshake |
//! | an earlier session, over an event stream or a streamed response | nothing | handshake |
//! | an earlier session, by polling | nothing | nothing |
//!
//! A client that does not understand handshakes gets nothing. It does not matter whether the earlier session still
//! existed: an old client reads only its first handshake, and so keeps its old id, which then leads to the replacement
//! session. A new client that polls waits for a handshake only after it has lost a connection, which its request does
//! not show. If the node knows of the loss, it sends a [`Greeting::Handshake`] anyway.

use std::time::Duration;

use crate::{
    id::SessionId,
    server::{Framing, Negotiation, Purpose, TrackingId, request::client_version::ClientVersion},
};

/// The first thing that a client is sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Greeting {
    /// The session's id, and how the client should behave.
    Handshake,
    /// Text without meaning. An old client considers a connection open again only once it receives
    /// something.
    Whitespace,
    /// Nothing.
    Nothing,
}

impl Greeting {
    /// Returns what an Atmosphere client expects first on a connection. A new client gets the handshake, which names
    /// its session. A returning modern client gets it again unless it polls, and a returning older one gets whitespace
    /// on a WebSocket. A client that has not asked for the Atmosphere protocol gets nothing.
    pub(crate) fn of(negotiation: &Negotiation) -> Self {
        use crate::hub::connection::Transport::{EventStream, Streaming, WebSocket};
        let modern = negotiation.client == ClientVersion::Modern;
        match (negotiation.tracking_id, negotiation.purpose) {
            _ if !negotiation.protocol => Self::Nothing,
            (_, Purpose::Close) => Self::Nothing,
            (TrackingId::New, _) => Self::Handshake,
            (_, Purpose::Connect(WebSocket)) if !modern => Self::Whitespace,
            (_, Purpose::Connect(WebSocket | EventStream | Streaming)) if modern => Self::Handshake,
            _ => Self::Nothing,
        }
    }

    /// Returns the greeting that a polling client expects. `is_reconnect` is true after a lost connection.
    pub(crate) fn of_poll(negotiation: &Negotiation, is_reconnect: bool) -> Self {
        let modern = negotiation.client == ClientVersion::Modern;
        if negotiation.protocol && modern && is_reconnect {
            Self::Handshake
        } else {
            Self::of(negotiation)
        }
    }
}

/// Returns the text of a handshake, which is framed like any other text.
pub(crate) fn handshake(session: SessionId, client_heartbeat: Duration) -> String {
    format!("{session}|{}|{}|", client_heartbeat.as_millis(), Framing::PADDING)
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    const ID: &str = "2c1f0000-1234-4abc-8def-0123456789ab";

    fn greeting(query: &str) -> Greeting {
        let uri = format!("/chat?{query}").parse().unwrap();
        Greeting::of(&Negotiation::read(&uri, &HeaderMap::new()).unwrap())
    }

    /// Goal: cover every row of the table at the top of the file.
    #[test]
    fn each_client_version_gets_the_greeting_it_expects() {
        use Greeting::{Handshake, Nothing, Whitespace};
        let table = [
            ("websocket", [Handshake, Whitespace, Handshake]),
            ("sse", [Handshake, Nothing, Handshake]),
            ("streaming", [Handshake, Nothing, Handshake]),
            ("long-polling", [Handshake, Nothing, Nothing]),
            ("polling", [Handshake, Nothing, Nothing]),
            ("close", [Nothing, Nothing, Nothing]),
        ];
        for (transport, [new, legacy, modern]) in table {
            let ask = |version: &str, id: &str, protocol: &str| {
                greeting(&format!(
                    "X-Atmosphere-Transport={transport}&X-Atmosphere-Framework={version}\
                     &X-Atmosphere-tracking-id={id}&{protocol}"
                ))
            };
            for id in [ID, "1724300000000"] {
                for version in ["2.3.8-javascript", "3.1.3-javascript", "4.0.1", ""] {
                    assert_eq!(ask(version, id, "X-atmo-protocol=true"), legacy, "{transport}");
                }
                assert_eq!(ask("5.0.7", id, "X-atmo-protocol=true"), modern, "{transport}");
                assert_eq!(ask("5.0.7", id, ""), Nothing, "{transport}");
            }
            for version in ["3.1.3-javascript", "5.0.7"] {
                assert_eq!(ask(version, "0", "X-atmo-protocol"), new, "{transport}");
                assert_eq!(ask(version, "0", ""), Nothing, "{transport}");
            }
        }
    }

    #[test]
    fn a_handshake_has_id_heartbeat_and_padding() {
        let session = ID.parse().unwrap();
        assert_eq!(handshake(session, Duration::ZERO), format!("{ID}|0|X|"));
        assert_eq!(handshake(session, Duration::from_secs(20)), format!("{ID}|20000|X|"));
    }

    #[test]
    fn client_versions_are_classified_as_ancient_legacy_or_modern() {
        use ClientVersion::{Ancient, Legacy, Modern, Unknown};
        let versions = [
            ("2.3.8-javascript", Legacy),
            ("3.1.3-javascript", Legacy),
            ("4.0.1", Legacy),
            ("4.0", Legacy),
            ("2.2.1", Legacy),
            ("2.2.10", Legacy),
            ("2.10.0-javascript", Legacy),
            ("5.0.0-javascript", Legacy),
            ("5.0.7", Modern),
            ("5.0.7.RC1", Modern),
            ("12", Modern),
            ("2.2.0", Ancient),
            ("1.0.13", Ancient),
            ("2", Ancient),
            ("", Unknown),
            ("javascript", Unknown),
            ("5.x", Unknown),
            ("99999999999999.0.0", Unknown),
        ];
        for (text, version) in versions {
            assert_eq!(ClientVersion::read(text), version, "{text:?}");
        }
    }
}
