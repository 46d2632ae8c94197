//! How client and node agree on a heartbeat interval.

use std::time::Duration;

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
    pub(super) const MAX_INTERVAL: Duration = Duration::from_secs(300);

    /// The shortest interval that a postman client can ask for. The script takes heartbeats that are less than 3 s
    /// apart for the progress of an upload.
    const MIN_INTERVAL: Duration = Duration::from_secs(5);

    pub(super) fn read(seconds: &str) -> Self {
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

    /// Returns the heartbeat interval of a WebSocket or a stream. That of a postman client may be shorter than
    /// `configured`, so that a proxy can soon tell an idle node from a frozen one.
    pub(crate) fn interval(self, configured: Duration, is_postman: bool) -> Duration {
        match self {
            Self::Every(asked) if is_postman && asked < configured => {
                asked.max(Self::MIN_INTERVAL).min(configured)
            }
            _ => self.or(configured),
        }
    }
}
