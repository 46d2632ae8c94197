//! Carries datagrams through Redis or Valkey, by `PUBLISH` and `SUBSCRIBE`.
//!
//! One connection subscribes and another one publishes, because older servers do not allow both on one.

use std::{sync::Arc, time::Duration};

use ::redis::{
    AsyncConnectionConfig, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisResult,
    aio::{MultiplexedConnection, PubSub},
    pipe,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use rustls::{ClientConfig, RootCertStore, crypto::ring::default_provider, pki_types::ServerName};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;

use super::{Backplane, BackplaneError, Carrier, Datagram, Datagrams, Failure};

/// A Redis server.
pub(crate) struct Redis {
    info: ConnectionInfo,
    host: String,
    port: u16,
    has_tls: bool,
}

impl Redis {
    pub(crate) fn new(url: &str) -> Result<Self, BackplaneError> {
        let has_tls = url.starts_with("rediss://");
        // Set up TLS here: the `redis` crate's TLS panics in programs with two crypto providers.
        let plain = url.replacen("rediss://", "redis://", 1);
        let invalid = |source| BackplaneError::Url { url: Backplane::url(url).to_string(), source };
        let info = plain.into_connection_info().map_err(|error| invalid(error.into()))?;
        let ConnectionAddr::Tcp(host, port) = info.addr() else {
            return Err(invalid("it names no host".into()));
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        let port = *port;
        Ok(Self { info, host, port, has_tls })
    }

    async fn connect(&self) -> Result<Either<TcpStream, TlsStream<TcpStream>>, Failure> {
        let socket = TcpStream::connect((&*self.host, self.port)).await?;
        socket.set_nodelay(true)?;
        if !self.has_tls {
            return Ok(Either::Left(socket));
        }
        let name = ServerName::try_from(self.host.clone())?;
        Ok(Either::Right(TlsConnector::from(trusting_the_system()?).connect(name, socket).await?))
    }

    /// Connects to send commands. The second value drives the connection.
    pub(crate) async fn client(
        &self,
    ) -> Result<(MultiplexedConnection, impl Future<Output = ()>), Failure> {
        let config = AsyncConnectionConfig::new().set_response_timeout(Some(PATIENCE));
        let connecting = async {
            let info = self.info.redis_settings();
            let socket = self.connect().await?;
            Ok(MultiplexedConnection::new_with_config(info, socket, config).await?)
        };
        in_time(connecting).await
    }

    /// Opens a pub/sub connection. The caller must apply a timeout.
    pub(crate) async fn subscriber(&self) -> Result<PubSub, Failure> {
        Ok(PubSub::new(self.info.redis_settings(), self.connect().await?).await?)
    }
}

impl Carrier for Redis {
    async fn carry(&self, line: &mut Datagrams) -> Result<(), Failure> {
        let connecting = async {
            let mut subscriber = self.subscriber().await?;
            subscriber.subscribe(&line.channels()[..]).await?;
            Ok((subscriber, self.client().await?))
        };
        let (subscriber, (publisher, driver)) = in_time(connecting).await?;
        let mut received = subscriber.into_on_message();
        let mut sent = FuturesUnordered::new();
        let mut driver = std::pin::pin!(driver);
        loop {
            tokio::select! {
                message = received.next() => {
                    let message = message.ok_or("the connection was closed")?;
                    line.receive(Bytes::copy_from_slice(message.get_payload_bytes()));
                }
                first = line.next(), if sent.len() < MAX_UNANSWERED => {
                    sent.push(publish(publisher.clone(), first, line));
                }
                Some(answered) = sent.next() => answered?,
                () = &mut driver => return Err("the connection was closed".into()),
            }
        }
    }
}

/// Awaits a Redis operation, and fails if it times out.
pub(crate) async fn in_time<T>(
    answering: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    timeout(PATIENCE, answering).await.map_err(|_| "the server does not answer")?
}

/// Publishes a datagram and those queued after it, as one batch.
fn publish(
    mut publisher: MultiplexedConnection,
    first: Datagram,
    line: &mut Datagrams,
) -> impl Future<Output = RedisResult<()>> + use<> {
    let mut batch = pipe();
    let waiting = std::iter::from_fn(|| line.try_next()).take(MAX_BATCH - 1);
    for Datagram { channel, payload } in std::iter::once(first).chain(waiting) {
        batch.cmd("PUBLISH").arg(channel).arg(&payload[..]).ignore();
    }
    async move { batch.exec_async(&mut publisher).await }
}

/// Returns settings for TLS that trust the authorities of the system.
fn trusting_the_system() -> Result<Arc<ClientConfig>, Failure> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

/// The timeout for connecting, and for each response of the server.
const PATIENCE: Duration = Duration::from_secs(2);

/// How many datagrams are published at once.
const MAX_BATCH: usize = 64;

/// How many batches may be without an answer. At the limit, datagrams wait in the node's own queue.
const MAX_UNANSWERED: usize = 8;
