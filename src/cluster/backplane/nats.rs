//! Carries datagrams through NATS, by its plain subjects: JetStream is not needed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_nats::{Client, ConnectOptions, Event, ServerAddr};
use futures_util::StreamExt;
use percent_encoding::percent_decode_str;
use tokio::sync::mpsc;

use super::{Backplane, BackplaneError, Carrier, Datagram, Datagrams, Failure};

/// The servers of one NATS cluster.
pub(crate) struct Nats(Vec<ServerAddr>);

/// A connection to NATS.
pub(crate) struct Connection {
    pub(crate) client: Client,
    /// Why the connection has ended.
    pub(crate) ended: mpsc::Receiver<Event>,
    /// How many messages the client has dropped, because a subscription had too many waiting.
    pub(crate) dropped: Arc<AtomicU64>,
}

impl Nats {
    pub(crate) fn new(urls: &str) -> Result<Self, BackplaneError> {
        let servers = urls.split(',').map(|url| url.trim().parse::<ServerAddr>());
        let servers = servers.map(|server| match server {
            Ok(server) if server.host().is_empty() => Err("it names no host".into()),
            other => other.map_err(Failure::from),
        });
        let invalid =
            |source| BackplaneError::Url { url: Backplane::url(urls).to_string(), source };
        servers.collect::<Result<_, _>>().map(Self).map_err(invalid)
    }

    /// Returns options with the credentials of the first URL that has some. The client ignores those in URLs.
    /// A name without a password is a token, as in all clients of NATS.
    fn credentials(&self) -> ConnectOptions {
        let options = ConnectOptions::new();
        let text = |part| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let mut named = self.0.iter().filter_map(|server| Some((server.username()?, server)));
        match named.next().map(|(user, server)| (text(user), server.password().map(text))) {
            Some((user, Some(password))) => options.user_and_password(user, password),
            Some((token, None)) => options.token(token),
            None => options,
        }
    }

    /// Connects, with further options.
    pub(crate) async fn connect(
        &self,
        limit: impl FnOnce(ConnectOptions) -> ConnectOptions,
    ) -> Result<Connection, Failure> {
        let (events, ended) = mpsc::channel(1);
        let servers = self.0.len();
        let dropped = Arc::<AtomicU64>::default();
        let counted = Arc::clone(&dropped);
        let options = self
            .credentials()
            .name("exosphere")
            .connection_timeout(PATIENCE)
            .ping_interval(PING_EVERY)
            // A disconnected NATS client cannot be stopped until it has reconnected, so slow down its retries.
            .reconnect_delay_callback(
                move |attempts| if attempts <= servers { Duration::ZERO } else { ABANDONED },
            )
            .event_callback(move |event| {
                match event {
                    Event::Connected => {}
                    Event::SlowConsumer(_) => drop(counted.fetch_add(1, Ordering::Relaxed)),
                    event => drop(events.try_send(event)), // The first one matters.
                }
                async {}
            });
        let client = limit(options).connect(&self.0[..]).await?;
        Ok(Connection { client, ended, dropped })
    }
}

impl Carrier for Nats {
    async fn carry(&self, line: &mut Datagrams) -> Result<(), Failure> {
        let limit = |it: ConnectOptions| {
            it.client_capacity(MAX_COMMANDS).subscription_capacity(MAX_WAITING)
        };
        let Connection { client, mut ended, .. } = self.connect(limit).await?;
        let [own, all] = line.channels().clone();
        let mut own = client.subscribe(own).await?;
        let mut all = client.subscribe(all).await?;
        loop {
            tokio::select! {
                Some(event) = ended.recv() => return Err(event.to_string().into()),
                Some(message) = own.next() => line.receive(message.payload),
                Some(message) = all.next() => line.receive(message.payload),
                Datagram { channel, payload } = line.next() => client.publish(channel, payload).await?,
            }
        }
    }
}

/// How long connecting may take.
const PATIENCE: Duration = Duration::from_secs(2);

/// The reconnect delay of an abandoned NATS client, which cannot be stopped while it is disconnected.
const ABANDONED: Duration = Duration::from_secs(60);

/// How often the client checks a silent connection. It gives up after two pings without an answer.
const PING_EVERY: Duration = Duration::from_secs(5);

/// How many datagrams may wait for the socket. At the limit, the others wait in the node's own queue.
const MAX_COMMANDS: usize = 64;

/// How many messages of a subscription may wait. At the limit, the client drops further ones.
const MAX_WAITING: usize = 1024;
