//! Reads what a client asks for at the start of a request: its session, transport and options.

use std::time::Duration;

use http::{HeaderMap, StatusCode, Uri, header};
use thiserror::Error;

use super::{
    callback::Callback, parameters::list, presence_selection::PresenceSelection,
    resume_point::ResumePoint,
};
use crate::{
    hub::connection::{Connection, Evidence, Transport},
    id::{MessageId, SessionId, TopicName},
    proto::{ClientLocation, Holder, Position, wire::postman},
    server::{ClientVersion, Framing, Parameters, poll::poller::Series, websocket::bearer},
};

/// The client's options, as its request names them.
///
/// An invalid value counts as missing if that is harmless. Otherwise it is an error.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Negotiation {
    pub(crate) tracking_id: TrackingId,
    pub(crate) client: ClientVersion,
    pub(crate) purpose: Purpose,
    /// True if the request accepts an event stream by name, as an `EventSource` does.
    pub(crate) accepts_events: bool,
    pub(crate) framing: Framing,
    /// True if the client understands a handshake.
    pub(crate) protocol: bool,
    pub(crate) heartbeat: AskedHeartbeat,
    /// The position up to which the client reports to have everything.
    pub(crate) position: Option<Position>,
    /// True if the client speaks postman.
    pub(crate) postman: bool,
    /// True if a postman client wants a frame before the close of its WebSocket, to know that the node has closed it.
    pub(crate) closes: bool,
    /// True if a postman client answers each heartbeat of its stream with a post.
    pub(crate) answers_heartbeats: bool,
    /// True if a postman client wants long frames of its WebSocket in parts.
    pub(crate) parts: bool,
    /// True if a postman client wants to confirm messages and answers late, so that it gets fewer marks.
    /// Before it leaves, it names the last one that it has.
    pub(crate) is_patient: bool,
    /// That last message, if the client has no WebSocket.
    pub(crate) had: Option<MessageId>,
    /// Where a postman client is, if it wants to know the nodes. The caller sets this.
    pub(crate) location: Option<ClientLocation>,
    /// The people for whom the client requests presence updates, in the topic of its path.
    pub(crate) presence: PresenceSelection,
    /// The series of requests that this one continues, for a postman client without a WebSocket.
    pub(crate) series: Option<Series>,
    /// The topics in which a postman client that polls is behind.
    pub(crate) paused: Box<[TopicName]>,
    /// The name of the function that a JSONP client wants to be called.
    pub(crate) callback: Option<Callback>,
    /// The id for a new session, if it is a replacement session or the simulator chooses it. Otherwise it is random.
    pub(crate) new_session_id: Option<SessionId>,
    /// The identity of the client. The caller sets this after authentication.
    pub(crate) holder: Holder,
}

impl Negotiation {
    /// The maximum length of a parameter's value.
    const MAX_VALUE_BYTES: usize = 256;

    /// Reads a request's headers and query.
    ///
    /// # Errors
    ///
    /// [`NegotiationError`] if the client cannot be served as it asks.
    pub(crate) fn read(uri: &Uri, headers: &HeaderMap) -> Result<Self, NegotiationError> {
        let parameters = Parameters::new(uri, headers);
        let value = |name| parameters.get(name, Self::MAX_VALUE_BYTES);
        let mut negotiation = Self {
            tracking_id: TrackingId::read(&parameters),
            client: value(name::FRAMEWORK)
                .map_or(ClientVersion::Unknown, |text| ClientVersion::read(&text)),
            purpose: if is_upgrade(headers) {
                Purpose::Connect(Transport::WebSocket)
            } else {
                match value(name::TRANSPORT) {
                    Some(text) => Purpose::read(&text),
                    None if accepts_events(headers) => Purpose::Connect(Transport::EventStream),
                    None => Purpose::Undefined,
                }
            },
            accepts_events: accepts_events(headers),
            framing: match value(name::TRACK_MESSAGE_SIZE) {
                Some(text) if text.eq_ignore_ascii_case("true") => Framing::Length,
                _ => Framing::Bare,
            },
            protocol: parameters.has(name::PROTOCOL),
            heartbeat: value(name::HEARTBEAT)
                .map_or(AskedHeartbeat::Default, |text| AskedHeartbeat::read(&text)),
            position: match parameters.get(name::POSITION, Position::MAX_TOKEN_CHARS) {
                None if parameters.has(name::POSITION) => return Err(NegotiationError::Position),
                None => None,
                Some(token) => {
                    let position = Position::parse_token(&token);
                    Some(position.map_err(|_| NegotiationError::Position)?)
                }
            },
            postman: match value(name::POSTMAN) {
                None if parameters.has(name::POSTMAN) => return Err(NegotiationError::Postman),
                None => false,
                Some(version) if version.parse() == Ok(postman::VERSION) => true,
                Some(version) if version == bearer::POSTMAN_VERSION => true,
                Some(_) => return Err(NegotiationError::Postman),
            },
            closes: parameters.has(name::CLOSES),
            answers_heartbeats: parameters.has(name::ALIVE),
            parts: parameters.has(name::PARTS),
            is_patient: parameters.get(name::PATIENT, 1).as_deref() == Some("2"),
            had: parameters.get(name::HAD, 64).and_then(|id| id.parse().ok()),
            location: None,
            presence: match parameters.get(name::PRESENCE, PresenceSelection::MAX_BYTES) {
                None if parameters.has(name::PRESENCE) => PresenceSelection::Invalid,
                text => {
                    text.map_or(PresenceSelection::Nobody, |text| PresenceSelection::read(&text))
                }
            },
            series: match value(name::SERIES).and_then(|text| Series::read(&text)) {
                None if parameters.has(name::SERIES) => return Err(NegotiationError::Series),
                series => series,
            },
            paused: paused_topics(&parameters).unwrap_or_default(),
            callback: value(name::CALLBACK).and_then(|text| Callback::read(&text)),
            new_session_id: None,
            holder: Holder::default(),
        };
        if negotiation.position.is_none() {
            let is_event_source = negotiation.uses(Transport::EventStream) && !negotiation.postman;
            let resume_point = ResumePoint::read(&parameters, headers, is_event_source);
            negotiation.position = negotiation.purpose.start(resume_point)?;
        }
        negotiation.series = negotiation.series.filter(|_| negotiation.postman);
        negotiation.check_version()?;
        negotiation.check_transport()?;
        Ok(negotiation)
    }

    /// Creates the options for one session on a gRPC or Socket.IO connection. Such a connection carries several
    /// sessions, which have no HTTP request of their own.
    #[cfg(any(feature = "grpc", feature = "socketio"))]
    pub(in crate::server) fn for_multiplexed_session(
        transport: Transport,
        tracking_id: &str,
        position: Option<Position>,
    ) -> Self {
        Self {
            tracking_id: TrackingId::parse(tracking_id),
            purpose: Purpose::Connect(transport),
            position,
            ..Self::default()
        }
    }

    /// Returns true if the client asks to be connected by `transport`.
    pub(crate) fn uses(&self, transport: Transport) -> bool {
        self.purpose == Purpose::Connect(transport)
    }

    /// Returns true if the client asks for a connection, and not for more of one that it has.
    pub(crate) fn is_connecting(&self) -> bool {
        matches!(self.purpose, Purpose::Connect(_)) && self.series.is_none()
    }

    /// Returns true if the client waits for its first handshake, which carries its id.
    pub(crate) fn wants_first_handshake(&self) -> bool {
        self.protocol && self.tracking_id == TrackingId::New && self.purpose != Purpose::Close
    }

    /// Returns true if this is a stock Atmosphere client, whose quirks the node must handle.
    pub(crate) fn is_stock(&self) -> bool {
        self.protocol || self.client != ClientVersion::Unknown
    }

    /// Returns true if the client gets position tokens with its messages, or has sent one. Postman and Socket.IO have
    /// their own ways to report what a client has.
    pub(crate) fn uses_position_tokens(&self) -> bool {
        let gets_tokens = match self.purpose {
            Purpose::Connect(Transport::EventStream | Transport::Grpc) => true,
            Purpose::Connect(Transport::SocketIoPolling | Transport::SocketIoWebSocket) => {
                return false;
            }
            purpose => purpose.is_polled(),
        };
        !self.postman && (gets_tokens || self.position.is_some())
    }

    /// Returns true if this client speaks postman, and its connection is a series of requests.
    pub(crate) fn has_series(&self) -> bool {
        self.postman && (self.uses(Transport::EventStream) || self.uses(Transport::LongPolling))
    }

    /// Returns the client's transport, and what counts as evidence that the client has received a message on it.
    pub(crate) fn connection(&self) -> Connection {
        let transport = match self.purpose {
            Purpose::Connect(transport) => transport,
            Purpose::Polling | Purpose::Close | Purpose::Undefined => Transport::LongPolling,
        };
        let evidence = match transport {
            _ if self.postman => Evidence::Client,
            Transport::WebSocket | Transport::SocketIoWebSocket => Evidence::Pong,
            Transport::EventStream | Transport::Streaming | Transport::Grpc => Evidence::Written,
            Transport::LongPolling | Transport::Jsonp | Transport::SocketIoPolling => {
                Evidence::NextRequest
            }
        };
        Connection::new(transport, evidence)
    }

    /// Checks that the transport supports postman, if asked for, and has the parameters that it
    /// needs.
    fn check_transport(&self) -> Result<(), NegotiationError> {
        let supports_postman = match self.purpose {
            Purpose::Connect(Transport::WebSocket) => true,
            // Refuse a stock Atmosphere client here: it does not count the answers that it receives, so
            // the node would resend them endlessly.
            Purpose::Connect(Transport::EventStream | Transport::LongPolling) => !self.is_stock(),
            // These requests only send, so the node has nothing to deliver in their answers.
            Purpose::Close | Purpose::Undefined => true,
            _ => false,
        };
        if self.postman && !supports_postman {
            return Err(NegotiationError::PostmanTransport);
        }
        match (self.purpose, &self.callback) {
            (Purpose::Connect(Transport::Jsonp), None) => Err(NegotiationError::Callback),
            _ => Ok(()),
        }
    }

    /// Checks the client's version. Only a handshake depends on it, so only a client that waits for
    /// one has to name it.
    fn check_version(&self) -> Result<(), NegotiationError> {
        match self.client {
            ClientVersion::Unknown | ClientVersion::Ancient if self.wants_first_handshake() => {
                Err(NegotiationError::Version)
            }
            _ => Ok(()),
        }
    }
}

/// Returns true if a client only wants to know whether the node is ready, or whether WebSockets get through.
pub(crate) fn is_probe(uri: &Uri, headers: &HeaderMap) -> bool {
    let version = Parameters::new(uri, headers).get(name::POSTMAN, 8);
    version.is_some_and(|text| text == "probe")
}

/// Returns true if this is an `EventSource`, which need not name its transport.
fn accepts_events(headers: &HeaderMap) -> bool {
    let mut kinds = list(headers, header::ACCEPT).filter_map(|kind| kind.split(';').next());
    kinds.any(|kind| kind.trim().eq_ignore_ascii_case("text/event-stream"))
}

/// The session that a client asks for.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum TrackingId {
    /// A new session.
    #[default]
    New,
    /// The session that the client had.
    Resume(SessionId),
    /// An id that no node ever issued. The client gets a new session, as if its own had expired. But an
    /// old client then believes that it has had its handshake.
    Foreign,
}

impl TrackingId {
    fn read(parameters: &Parameters<'_>) -> Self {
        match parameters.get(name::TRACKING_ID, Negotiation::MAX_VALUE_BYTES).as_deref() {
            None if parameters.has(name::TRACKING_ID) => Self::Foreign,
            None => Self::New,
            Some(text) => Self::parse(text),
        }
    }

    fn parse(tracking_id: &str) -> Self {
        match tracking_id {
            "" | "0" => Self::New,
            text => text.parse().map_or(Self::Foreign, Self::Resume),
        }
    }

    /// Returns the session that the client had.
    pub(crate) fn session(self) -> Option<SessionId> {
        match self {
            Self::Resume(session) => Some(session),
            Self::New | Self::Foreign => None,
        }
    }
}

/// A client cannot be served as it asks. No session was created or changed.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(crate) enum NegotiationError {
    /// The client is too old, or does not name its version. A retry does not help.
    #[error("Atmosphere Protocol version not supported.")]
    Version,
    /// The client's session was closed for good. A request without the id of the last event begins
    /// a new session.
    #[error("the session is over")]
    Over,
    /// The position is invalid: no node issued it. Retry without it.
    #[error("invalid position: no node issued it; retry without it")]
    Position,
    /// A JSONP request lacks a valid callback. A retry with one helps.
    #[error("`jsonpTransport` must be an identifier of at most 64 characters")]
    Callback,
    /// This transport does not support postman. A retry over another one helps.
    #[error(
        "postman needs a WebSocket, or an event stream or long polls whose answers the client counts: \
         atmosphere.js does not, so use `plug` of the exosphere.js that this node serves"
    )]
    PostmanTransport,
    /// The series is invalid: no node issued it. Retry without it.
    #[error("invalid series: no node issued it; retry without it")]
    Series,
    /// This node does not support the client's version of postman. Only another version helps.
    #[error("unsupported version of postman: this node speaks version {}", postman::VERSION)]
    Postman,
}

impl NegotiationError {
    /// Returns the status of the answer.
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::Postman | Self::PostmanTransport | Self::Version => StatusCode::NOT_IMPLEMENTED,
            Self::Over => StatusCode::NO_CONTENT,
            Self::Callback | Self::Position | Self::Series => StatusCode::BAD_REQUEST,
        }
    }
}

fn paused_topics(parameters: &Parameters<'_>) -> Option<Box<[TopicName]>> {
    serde_json::from_str(&parameters.get(postman::PAUSED, postman::MAX_PAUSED_BYTES)?).ok()
}

/// The names of the parameters, in lower case.
pub(crate) mod name {
    pub(crate) const ALIVE: &str = "x-exosphere-alive";
    pub(crate) const CALLBACK: &str = "jsonptransport";
    pub(crate) const CLOSES: &str = "x-exosphere-closes";
    pub(crate) const CLUSTER: &str = "x-exosphere-cluster";
    pub(crate) const FRAMEWORK: &str = "x-atmosphere-framework";
    pub(crate) const HEARTBEAT: &str = "x-heartbeat-server";
    pub(crate) const HISTORY: &str = "x-exosphere-history";
    pub(crate) const PARTS: &str = "x-exosphere-parts";
    pub(crate) const HAD: &str = "x-exosphere-had";
    pub(crate) const PATIENT: &str = "x-exosphere-patient";
    pub(crate) const POSITION: &str = "x-exosphere-position";
    pub(crate) const POSTMAN: &str = "x-exosphere-postman";
    pub(crate) const PRESENCE: &str = "x-exosphere-presence";
    pub(crate) const PROTOCOL: &str = "x-atmo-protocol";
    pub(crate) const SERIES: &str = "x-exosphere-series";
    pub(crate) const TRACKING_ID: &str = "x-atmosphere-tracking-id";
    pub(crate) const TRACK_MESSAGE_SIZE: &str = "x-atmosphere-trackmessagesize";
    pub(crate) const TRANSPORT: &str = "x-atmosphere-transport";
}

/// The purpose of a request. Clients name it in the parameter `X-Atmosphere-Transport`.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Purpose {
    /// A request that connects the client by this transport.
    Connect(Transport),
    /// A request that is answered at once. Clients also use it to send.
    Polling,
    /// A request by which the client announces that it leaves.
    Close,
    /// An unknown transport, or none was named. The request is never held open.
    #[default]
    Undefined,
}

impl Purpose {
    /// Returns true if the client polls: it must send a new request for each response.
    pub(crate) fn is_polled(self) -> bool {
        use Transport::{Jsonp, LongPolling, SocketIoPolling};
        matches!(self, Self::Polling | Self::Connect(LongPolling | Jsonp | SocketIoPolling))
    }

    /// Returns the start position for a client that reports the resume point `resume_point`.
    ///
    /// A client whose position cannot be read gets everything that is kept, and a gap if its
    /// transport can carry one. A poll cannot, so it is refused.
    fn start(self, resume_point: ResumePoint) -> Result<Option<Position>, NegotiationError> {
        match (resume_point, self) {
            (ResumePoint::Missing, _) => Ok(None),
            (ResumePoint::At(position), _) => Ok(Some(position)),
            // Ignore the value: these requests read no topic, and the ETag may be the application's own.
            (_, Self::Close | Self::Undefined) => Ok(None),
            (ResumePoint::Over, Self::Connect(Transport::EventStream)) => {
                Err(NegotiationError::Over)
            }
            (_, polled) if polled.is_polled() => Err(NegotiationError::Position),
            _ => Ok(Some(Position::new())),
        }
    }

    /// Reads a transport's name, in upper or lower case, with `-` or `_`.
    pub(crate) fn read(name: &str) -> Self {
        match &*name.to_ascii_lowercase() {
            "websocket" => Self::Connect(Transport::WebSocket),
            "sse" => Self::Connect(Transport::EventStream),
            "streaming" => Self::Connect(Transport::Streaming),
            "long-polling" | "long_polling" => Self::Connect(Transport::LongPolling),
            "jsonp" => Self::Connect(Transport::Jsonp),
            "polling" => Self::Polling,
            "close" => Self::Close,
            _ => Self::Undefined,
        }
    }
}

/// Returns true if a request asks for a WebSocket, even if it is invalid.
pub(crate) fn is_upgrade(headers: &HeaderMap) -> bool {
    list(headers, header::CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"))
        && list(headers, header::UPGRADE).any(|token| token.eq_ignore_ascii_case("websocket"))
}

/// How often a client wants a heartbeat when there is nothing else to send.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum AskedHeartbeat {
    /// As often as the node is configured.
    #[default]
    Default,
    /// No heartbeat messages. The node still sends pings.
    Off,
    /// At this interval.
    Every(Duration),
}

impl AskedHeartbeat {
    /// The longest interval that a client can get.
    const MAX_INTERVAL: Duration = Duration::from_secs(300);

    /// The shortest interval that a postman client can ask for. The script takes heartbeats that are less than 3 s
    /// apart for the progress of an upload.
    const MIN_INTERVAL: Duration = Duration::from_secs(5);

    fn read(seconds: &str) -> Self {
        match seconds.parse::<u32>() {
            Ok(0) => Self::Off,
            Ok(seconds) => Self::Every(Duration::from_secs(seconds.into())),
            Err(_) => Self::Default,
        }
    }

    /// Returns the client's heartbeat interval. `configured` is the node's interval, and the
    /// minimum. A client that wants no heartbeats is still pinged, because dead connections must be
    /// detected soon enough.
    pub(crate) fn or(self, configured: Duration) -> Duration {
        match self {
            Self::Default | Self::Off => configured,
            Self::Every(asked) => asked.clamp(configured, configured.max(Self::MAX_INTERVAL)),
        }
    }

    /// Returns the heartbeat interval of a WebSocket or a stream. That of a postman client is never longer than
    /// `configured`. It may be shorter, so that a proxy can soon tell an idle node from a frozen one.
    pub(crate) fn interval(self, configured: Duration, is_postman: bool) -> Duration {
        match self {
            Self::Every(asked) if is_postman => asked.max(Self::MIN_INTERVAL).min(configured),
            _ => self.or(configured),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::HeaderName;

    use super::*;

    const ID: &str = "2c1f0000-1234-4abc-8def-0123456789ab";

    fn read(uri: &str) -> Result<Negotiation, NegotiationError> {
        Negotiation::read(&uri.parse().unwrap(), &HeaderMap::new())
    }

    #[test]
    fn the_url_of_a_stock_client_is_read() {
        let read = read(
            "/chat?X-Atmosphere-tracking-id=0&X-Atmosphere-Framework=3.1.3-javascript\
             &X-Atmosphere-Transport=long-polling&X-Atmosphere-TrackMessageSize=true\
             &Content-Type=application%2Fjson&X-atmo-protocol=true&_=1724300000000",
        );
        let expected = Negotiation {
            paused: Box::default(),
            accepts_events: false,
            answers_heartbeats: false,
            parts: false,
            is_patient: false,
            had: None,
            location: None,
            tracking_id: TrackingId::New,
            client: ClientVersion::Legacy,
            purpose: Purpose::Connect(Transport::LongPolling),
            framing: Framing::Length,
            protocol: true,
            heartbeat: AskedHeartbeat::Default,
            position: None,
            postman: false,
            closes: false,
            presence: PresenceSelection::Nobody,
            series: None,
            callback: None,
            new_session_id: None,
            holder: Holder::default(),
        };
        assert_eq!(read, Ok(expected));
    }

    #[test]
    fn a_request_without_parameters_gets_the_defaults() {
        let plain = read("/chat").unwrap();
        assert_eq!((plain.tracking_id, plain.purpose), (TrackingId::New, Purpose::Undefined));
        assert_eq!((plain.framing, plain.protocol), (Framing::Bare, false));
    }

    #[test]
    fn a_websocket_needs_no_parameters() {
        let mut headers = HeaderMap::new();
        headers.insert("connection", "keep-alive, Upgrade".parse().unwrap());
        headers.insert("upgrade", "WebSocket".parse().unwrap());
        let read = Negotiation::read(&"/chat".parse().unwrap(), &headers).unwrap();
        assert_eq!(read.purpose, Purpose::Connect(Transport::WebSocket));
    }

    #[test]
    fn only_a_tracking_id_that_is_a_uuid_resumes_a_session() {
        let asked =
            |id: &str| read(&format!("/?X-Atmosphere-tracking-id={id}")).unwrap().tracking_id;
        assert_eq!(asked(ID), TrackingId::Resume(ID.parse().unwrap()));
        assert_eq!(asked("0"), TrackingId::New);
        assert_eq!(asked(""), TrackingId::New);
        for foreign in ["1", "1724300000000", "%00", "a", &"x".repeat(300), &ID[1..]] {
            assert_eq!(asked(foreign), TrackingId::Foreign, "{foreign:?}");
        }
    }

    #[test]
    fn the_client_version_is_checked_only_for_a_first_handshake() {
        let first = "/?X-atmo-protocol=true&X-Atmosphere-tracking-id=0&X-Atmosphere-Framework=";
        for refused in ["", "2.2.0-javascript", "1.0", "nonsense"] {
            assert_eq!(read(&format!("{first}{refused}")), Err(NegotiationError::Version));
        }
        for served in ["2.2.1", "4.0", "5.0.7"] {
            assert!(read(&format!("{first}{served}")).is_ok(), "{served}");
        }
        assert!(read("/?X-Atmosphere-Framework=1.0").is_ok());
        assert!(read(&format!("/?X-atmo-protocol&X-Atmosphere-tracking-id={ID}")).is_ok());
        assert!(read("/?X-atmo-protocol&X-Atmosphere-Transport=close").is_ok());
    }

    #[test]
    fn a_heartbeat_is_never_more_frequent_than_configured() {
        let every = Duration::from_secs(25);
        let heartbeat =
            |text: &str| read(&format!("/?X-Heartbeat-Server={text}")).unwrap().heartbeat.or(every);
        assert_eq!(heartbeat("60"), Duration::from_secs(60));
        assert_eq!(heartbeat("86400"), AskedHeartbeat::MAX_INTERVAL);
        assert_eq!(heartbeat("0"), every, "no message is sent, but the client is still pinged");
        for configured in ["25", "10", "-1", "1.5", "", "99999999999"] {
            assert_eq!(heartbeat(configured), every, "{configured:?}");
        }
    }

    #[test]
    fn only_one_version_of_postman_is_supported() {
        let socket = "/?X-Atmosphere-Transport=websocket";
        let postman = |query: &str| read(&format!("{socket}&{query}")).map(|read| read.postman);
        assert_eq!(postman(""), Ok(false));
        let script = "/?X-Atmosphere-Transport=streaming&X-Exosphere-Postman=1";
        assert_eq!(read(script), Err(NegotiationError::PostmanTransport));
        let polled = "/?X-Atmosphere-Transport=long-polling&X-Exosphere-Postman=1";
        assert!(read(polled).is_ok_and(|read| read.postman && read.series.is_none()));
        let series = |series: &str| read(&format!("{polled}&X-Exosphere-Series={series}"));
        assert!(series("00000000000000ab.3").is_ok_and(|read| read.series.is_some()));
        assert_eq!(series("ab.3"), Err(NegotiationError::Series));
        assert_eq!(postman("X-Exosphere-Postman=1"), Ok(true));
        for version in ["2", "0", "", "true", "%00"] {
            let refused = postman(&format!("X-Exosphere-Postman={version}"));
            assert_eq!(refused, Err(NegotiationError::Postman), "{version:?}");
        }
    }

    #[test]
    fn an_invalid_position_is_refused() {
        let position = |text: &str| read(&format!("/?X-Exosphere-Position={text}"));
        assert_eq!(position(&Position::new().token()).unwrap().position, Some(Position::new()));
        assert_eq!(position("0198-17"), Err(NegotiationError::Position));
        assert_eq!(position(&"x".repeat(1025)), Err(NegotiationError::Position));
        assert_eq!(position("%00"), Err(NegotiationError::Position));
    }

    #[test]
    fn an_event_source_is_recognized_and_resumes_at_its_last_event() {
        let position = Position::new();
        let ask = |name: &str, value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, "a/b;q=1, Text/event-stream;q=0.9".parse().unwrap());
            headers.insert(HeaderName::try_from(name).unwrap(), value.parse().unwrap());
            Negotiation::read(&"/chat".parse().unwrap(), &headers)
        };
        assert_eq!(ask("x-a", "b").unwrap().purpose, Purpose::Connect(Transport::EventStream));
        let told = ask("last-event-id", &position.token()).unwrap().position;
        assert_eq!(told, Some(position), "the client resumes at its last event");
        let foreign = ask("last-event-id", "17").unwrap().position;
        assert_eq!(foreign, Some(Position::new()), "the client gets everything that is kept");
        assert_eq!(ask("last-event-id", "closed"), Err(NegotiationError::Over));
    }

    /// Goal: a polling client learns that its position is invalid, and the application's own ETags are
    /// ignored.
    #[test]
    fn a_poll_with_an_etag_that_no_node_issued_is_refused() {
        let position: Position =
            [(crate::id::NodeId::from_bits(1), crate::id::Seq::new(7))].into_iter().collect();
        let ask = |target: &str, tag: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::IF_NONE_MATCH, tag.parse().unwrap());
            Negotiation::read(&target.parse().unwrap(), &headers).map(|read| read.position)
        };
        let poll = "/chat?X-Atmosphere-Transport=long-polling";
        let changed = format!("W/\"{}-gzip\"", position.token());
        assert_eq!(ask(poll, &changed), Ok(Some(position)));
        for foreign in ["\"17\"", "*", ""] {
            assert_eq!(ask(poll, foreign), Err(NegotiationError::Position), "{foreign}");
            assert_eq!(ask("/chat", foreign), Ok(None), "{foreign}");
        }
    }

    #[test]
    fn transport_names_ignore_case_and_accept_underscores() {
        assert_eq!(Purpose::read("long_polling"), Purpose::Connect(Transport::LongPolling));
        assert_eq!(Purpose::read("LONG-POLLING"), Purpose::Connect(Transport::LongPolling));
        assert_eq!(Purpose::read("WebSocket"), Purpose::Connect(Transport::WebSocket));
        for unknown in ["", "AJAX", "webtransport", "web socket", "sse "] {
            assert_eq!(Purpose::read(unknown), Purpose::Undefined, "{unknown:?}");
        }
    }
}
