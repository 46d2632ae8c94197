//! Carries datagrams through NATS, by its plain subjects: JetStream is not needed.

use std::{
    collections::BTreeSet,
    error::Error,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_nats::{
    Client, ConnectError, ConnectErrorKind, ConnectOptions, Event, ServerAddr, ServerError,
};
use futures_util::StreamExt;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::sync::{mpsc, watch};

use super::{Backplane, BackplaneError, Carrier, Datagram, Datagrams, Failure};
use crate::base::dial;

/// The servers of one NATS cluster.
pub(crate) struct Nats {
    /// The servers that the URL names.
    configured_servers: Vec<ServerAddr>,
    /// The servers that the connected servers have advertised, the latest last.
    advertised_servers: Arc<Mutex<Vec<ServerAddr>>>,
    /// True if the next attempt begins with the TLS handshake. Such a server is silent until then.
    is_tls_first: AtomicBool,
}

/// A connection to NATS.
pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) ended: DisconnectSignal,
    /// How many messages the client has dropped, because a subscription had too many waiting.
    pub(crate) dropped: Arc<AtomicU64>,
    /// The subjects for which the server has refused a message. That does not end the connection.
    pub(crate) forbidden: watch::Sender<BTreeSet<String>>,
}

/// Signals when a connection must be abandoned. Dropping it saves the servers that NATS has advertised.
pub(crate) struct DisconnectSignal {
    events: mpsc::Receiver<Event>,
    client: Client,
    scheme: String,
    advertised_servers: Arc<Mutex<Vec<ServerAddr>>>,
}

impl DisconnectSignal {
    /// Waits until the connection is lost, or until its server announces that it will stop ("lame duck mode") and
    /// another server is available. Returns the reason.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn wait(&mut self) -> Failure {
        loop {
            match self.events.recv().await {
                // There is no other server to move to, and this one keeps running for some seconds.
                Some(Event::LameDuckMode) if self.client.server_info().connect_urls.is_empty() => {}
                Some(Event::LameDuckMode) => {
                    return "the server is about to stop; moving to another one".into();
                }
                Some(event) => return event.to_string().into(),
                None => return "the connection was closed".into(),
            }
        }
    }
}

impl Drop for DisconnectSignal {
    /// Saves the servers that NATS has advertised, for the next connection attempt. Keeps the `MAX_ADVERTISED` latest.
    fn drop(&mut self) {
        let mut advertised_servers = self.advertised_servers.lock();
        for place in self.client.server_info().connect_urls {
            if let Ok(server) = format!("{}://{place}", self.scheme).parse() {
                advertised_servers.retain(|known| *known != server);
                advertised_servers.push(server);
            }
        }
        let surplus = advertised_servers.len().saturating_sub(MAX_ADVERTISED);
        advertised_servers.drain(..surplus);
    }
}

impl Nats {
    /// Parses a comma-separated list of NATS URLs, without connecting. Fails if a URL is invalid or has no host.
    pub(crate) fn new(urls: &str) -> Result<Self, BackplaneError> {
        let servers = urls
            .split(',')
            .map(|url| super::with_encoded_password(url.trim()).parse::<ServerAddr>());
        let servers = servers.map(|server| match server {
            Ok(server) if server.host().is_empty() => Err("it names no host".into()),
            other => other.map_err(Failure::from),
        });
        let invalid =
            |source| BackplaneError::Url { url: Backplane::url(urls).to_string(), source };
        let configured_servers = servers.collect::<Result<_, _>>().map_err(invalid)?;
        Ok(Self {
            configured_servers,
            advertised_servers: Arc::default(),
            is_tls_first: false.into(),
        })
    }

    /// Returns options with the credentials of the first URL that has some. The client ignores those in URLs.
    /// A name without a password is a token, as in all clients of NATS.
    fn credentials(&self) -> ConnectOptions {
        let options = ConnectOptions::new();
        let text = |part| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let mut configured_servers =
            self.configured_servers.iter().filter_map(|server| Some((server.username()?, server)));
        match configured_servers
            .next()
            .map(|(user, server)| (text(user), server.password().map(text)))
        {
            Some((user, Some(password))) => options.user_and_password(user, password),
            Some((token, None)) => options.token(token),
            None => options,
        }
    }

    /// Connects to one of the named or advertised servers. `limit` adds the caller's options.
    ///
    /// A server that expects the TLS handshake first stays silent until then. So after a timeout with TLS, the next
    /// attempt switches between TLS first and the server's greeting first.
    pub(crate) async fn connect(
        &self,
        limit: impl FnOnce(ConnectOptions) -> ConnectOptions,
    ) -> Result<Connection, Failure> {
        let servers: Vec<_> = self
            .configured_servers
            .iter()
            .chain(self.advertised_servers.lock().iter().rev())
            .cloned()
            .collect();
        let count = servers.len();
        let (sender, events) = mpsc::channel(4);
        let dropped = Arc::<AtomicU64>::default();
        let forbidden = watch::Sender::<BTreeSet<String>>::default();
        let (dropped_counter, refused) = (Arc::clone(&dropped), forbidden.clone());
        let mut options = self
            .credentials()
            .name("exosphere")
            .connection_timeout(TIMEOUT)
            .ping_interval(PING_EVERY)
            // A disconnected NATS client cannot be stopped until it has reconnected, so slow down its retries.
            .reconnect_delay_callback(move |attempts| {
                if attempts <= count { Duration::ZERO } else { SLOW_RECONNECT_DELAY }
            })
            .event_callback(move |event| {
                match (forbidden_subject(&event), event) {
                    (Some(subject), _) => {
                        refused.send_modify(|subjects| _ = subjects.insert(subject))
                    }
                    (_, Event::Connected) => {}
                    (_, Event::SlowConsumer(_)) => {
                        dropped_counter.fetch_add(1, Ordering::Relaxed);
                    }
                    (_, event) => drop(sender.try_send(event)), // Only the first events matter.
                }
                async {}
            });
        let has_tls = self.configured_servers.iter().any(ServerAddr::tls_required);
        if has_tls {
            options = options.tls_client_config(dial::tls_with_system_roots("SSL_CERT_FILE")?);
        }
        if self.is_tls_first.load(Ordering::Relaxed) {
            options = options.tls_first();
        }
        let client = limit(options).connect(&servers[..]).await.map_err(|error| {
            let was_tls_first = self.is_tls_first.load(Ordering::Relaxed);
            let has_timed_out = error.kind() == ConnectErrorKind::TimedOut;
            self.is_tls_first.store(has_tls && has_timed_out && !was_tls_first, Ordering::Relaxed);
            explained(error)
        })?;
        let scheme = if has_tls { "tls" } else { "nats" }.to_owned();
        let ended = DisconnectSignal {
            events,
            client: client.clone(),
            scheme,
            advertised_servers: Arc::clone(&self.advertised_servers),
        };
        Ok(Connection { client, ended, dropped, forbidden })
    }
}

/// Returns the subject if the server has refused to take one message. Without the subjects of its API, nothing works.
fn forbidden_subject(event: &Event) -> Option<String> {
    let Event::ServerError(ServerError::Other(error)) = event else { return None };
    let (_, rest) = error.split_once("Permissions Violation for Publish to \"")?;
    let (subject, _) = rest.split_once('"')?;
    (!subject.starts_with('$')).then(|| subject.to_owned())
}

/// Adds advice to an error about the server's certificate.
fn explained(error: ConnectError) -> Failure {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    match cause.and_then(dial::advice) {
        Some(advice) => format!("{error}; {advice}").into(),
        None => error.into(),
    }
}

impl Carrier for Nats {
    /// Connects to NATS, and relays datagrams between the broker and `line` until the connection fails. Subscribes to
    /// two subjects: this node's own, and the one that all nodes share.
    async fn carry(&self, line: &mut Datagrams) -> Result<(), Failure> {
        let limit = |options: ConnectOptions| {
            options.client_capacity(MAX_COMMANDS).subscription_capacity(MAX_WAITING)
        };
        let Connection { client, mut ended, forbidden, .. } = self.connect(limit).await?;
        let mut forbidden = forbidden.subscribe();
        let [own, all] = line.channels().clone();
        let mut own = client.subscribe(own).await?;
        let mut all = client.subscribe(all).await?;
        loop {
            tokio::select! {
                error = ended.wait() => return Err(error),
                Ok(()) = forbidden.changed() => {
                    return Err(format!("Permissions Violation: the user may not publish to {:?}", *forbidden.borrow()).into());
                }
                Some(message) = own.next() => line.receive(message.payload),
                Some(message) = all.next() => line.receive(message.payload),
                Datagram { channel, payload } = line.next() => client.publish(channel, payload).await?,
            }
        }
    }
}

/// How many servers are remembered besides those of the URL.
const MAX_ADVERTISED: usize = 8;

/// How long connecting may take.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The reconnect delay of an abandoned NATS client, which cannot be stopped while it is disconnected.
const SLOW_RECONNECT_DELAY: Duration = Duration::from_secs(60);

/// How often the client checks a silent connection. It gives up after two pings without an answer.
const PING_EVERY: Duration = Duration::from_secs(5);

/// How many datagrams may wait for the socket. At the limit, the others wait in the node's own queue.
const MAX_COMMANDS: usize = 64;

/// How many messages of a subscription may wait. At the limit, the client drops further ones.
const MAX_WAITING: usize = 1024;
