//! Carries datagrams through Redis or Valkey, by `PUBLISH` and `SUBSCRIBE`.
//!
//! One connection subscribes and another one publishes, because older servers do not allow both on one.

use std::{
    collections::HashMap,
    convert::Infallible,
    future::pending,
    pin::pin,
    sync::{Arc, Once},
    time::Duration,
};

use ::redis::{
    AsyncConnectionConfig, ConnectionAddr, ConnectionInfo, FromRedisValue, IntoConnectionInfo,
    RedisResult, Value,
    aio::{MultiplexedConnection, PubSub},
    cmd, from_redis_value, pipe,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use rustls::pki_types::ServerName;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;
use tracing::warn;

use super::{
    Backplane, BackplaneError, Carrier, Datagram, Datagrams, Failure, with_encoded_password,
};
use crate::base::dial;

/// The beginnings of the URLs of Redis.
pub(crate) const SCHEMES: [&str; 4] = ["redis://", "rediss://", "valkey://", "valkeys://"];

type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// A Redis server.
pub(crate) struct Redis {
    info: ConnectionInfo,
    host: String,
    port: u16,
    has_tls: bool,
    role_warning: Once,
}

impl Redis {
    /// Parses a Redis or Valkey URL, without connecting. The schemes `rediss` and `valkeys` select TLS.
    pub(crate) fn new(url: &str) -> Result<Self, BackplaneError> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let has_tls = matches!(scheme, "rediss" | "valkeys");
        // Set up TLS here: the `redis` crate's TLS panics in programs with two crypto providers.
        let plain = with_encoded_password(&format!("redis://{rest}"));
        let invalid = |source| BackplaneError::Url { url: Backplane::url(url).to_string(), source };
        let info = plain.into_connection_info().map_err(|error| invalid(error.into()))?;
        let ConnectionAddr::Tcp(host, port) = info.addr() else {
            return Err(invalid("it names no host".into()));
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        let port = *port;
        Ok(Self { info, host, port, has_tls, role_warning: Once::new() })
    }

    /// Opens a connection, on which `greet` logs in.
    async fn connect<T>(
        &self,
        greet: impl AsyncFnOnce(Socket) -> RedisResult<T>,
    ) -> Result<T, Failure> {
        let Self { host, port, .. } = self;
        let authority =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let found = dial::look_up(&authority).await?;
        let connecting = async {
            let socket = dial::connect(&found).await?;
            if !self.has_tls {
                return Ok(greet(Either::Left(socket)).await?);
            }
            let tls = TlsConnector::from(Arc::new(dial::tls_with_system_roots("SSL_CERT_FILE")?));
            let socket = tls
                .connect(ServerName::try_from(host.clone())?, socket)
                .await
                .map_err(dial::explained)?;
            Ok(greet(Either::Right(socket)).await?)
        };
        timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| SILENT)?
    }

    /// Connects to send commands. The second value drives the connection.
    pub(crate) async fn client(
        &self,
    ) -> Result<(MultiplexedConnection, impl Future<Output = ()>), Failure> {
        let config = AsyncConnectionConfig::new().set_response_timeout(Some(TIMEOUT));
        let info = self.info.redis_settings();
        self.connect(async |socket| {
            MultiplexedConnection::new_with_config(info, socket, config).await
        })
        .await
    }

    /// Opens a pub/sub connection.
    pub(crate) async fn subscriber(&self) -> Result<PubSub, Failure> {
        self.connect(async |socket| PubSub::new(self.info.redis_settings(), socket).await).await
    }
}

impl Carrier for Redis {
    /// Connects to Redis, and relays datagrams between the broker and `line`. Fails when a connection is lost, or when
    /// the server is no longer a primary.
    async fn carry(&self, line: &mut Datagrams) -> Result<(), Failure> {
        let (mut subscriber, (mut publisher, driver)) =
            tokio::try_join!(self.subscriber(), self.client())?;
        let mut driver = pin!(driver);
        let is_role_known = tokio::select! {
            checked = check_role(&mut publisher) => checked? != Role::Unknown,
            () = &mut driver => return Err(CLOSED.into()),
        };
        if !is_role_known {
            self.role_warning.call_once(|| {
                warn!("Redis answers neither ROLE nor HELLO, so a failover can split the cluster: allow this user one of them");
            });
        }
        with_timeout(async { Ok(subscriber.subscribe(&line.channels()[..]).await?) }).await?;
        let mut received = subscriber.into_on_message();
        let mut pending_batches = FuturesUnordered::new();
        let mut watching = pin!(watch_role(publisher.clone(), is_role_known));
        loop {
            tokio::select! {
                message = received.next() => {
                    line.receive(Bytes::copy_from_slice(message.ok_or(CLOSED)?.get_payload_bytes()));
                }
                first = line.next(), if pending_batches.len() < MAX_UNANSWERED => {
                    pending_batches.push(publish(publisher.clone(), first, line));
                }
                Some(answered) = pending_batches.next() => answered?,
                Err(error) = &mut watching => return Err(error),
                () = &mut driver => return Err(CLOSED.into()),
            }
        }
    }
}

/// The role that a server reports.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Role {
    Primary,
    /// It accepts `PUBLISH` and echoes it, but no node that is connected to the primary hears it.
    Replica,
    /// A replica in cluster mode, where `PUBLISH` reaches all servers.
    ClusterReplica,
    /// The server does not reveal its role to this user.
    Unknown,
}

/// Asks a server for its role. Fails for a Sentinel.
pub(crate) async fn role(redis: &mut MultiplexedConnection) -> Result<Role, Failure> {
    let text = |value: Option<Value>| from_redis_value::<String>(value?).ok();
    let role = text(ask::<Vec<Value>>("ROLE", redis).await?.into_iter().next());
    if role.as_deref() == Some("master") {
        return Ok(Role::Primary);
    }
    // `ROLE` is in `@dangerous`, which many users lack, and does not name the mode. `HELLO` needs Redis 6.2.
    let mut hello: HashMap<String, Value> = ask("HELLO", redis).await?;
    let role = role.or_else(|| text(hello.remove("role")));
    match (role.as_deref(), text(hello.remove("mode")).as_deref()) {
        (Some("sentinel"), _) | (_, Some("sentinel")) => Err(SENTINEL.into()),
        (Some("slave" | "replica"), Some("cluster")) => Ok(Role::ClusterReplica),
        (Some("slave" | "replica"), _) => Ok(Role::Replica),
        (Some(_), _) => Ok(Role::Primary),
        (None, _) => Ok(Role::Unknown),
    }
}

/// Returns the answer to a command, or an empty one if the server refuses it.
async fn ask<T: Default + FromRedisValue>(
    command: &str,
    redis: &mut MultiplexedConnection,
) -> Result<T, Failure> {
    match cmd(command).query_async(redis).await {
        Err(error) if error.is_io_error() => Err(error.into()),
        answer => Ok(answer.unwrap_or_default()),
    }
}

/// Returns the server's role. Fails if other nodes would not receive what is published on this server.
async fn check_role(redis: &mut MultiplexedConnection) -> Result<Role, Failure> {
    match role(redis).await? {
        Role::Replica => Err(REPLICA.into()),
        role => Ok(role),
    }
}

/// Checks the server's role periodically, and fails once it is no longer a primary. Polling is needed because a demoted
/// server keeps its connections. Waits forever if the server does not reveal its role.
async fn watch_role(
    mut redis: MultiplexedConnection,
    is_role_known: bool,
) -> Result<Infallible, Failure> {
    if !is_role_known {
        return pending().await;
    }
    loop {
        sleep(ASK_ROLE_EVERY).await;
        check_role(&mut redis).await?;
    }
}

/// Awaits a Redis operation, and fails if it times out.
pub(crate) async fn with_timeout<T>(
    answering: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    timeout(TIMEOUT, answering).await.map_err(|_| SILENT)?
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

pub(crate) const CLOSED: &str = "the connection was closed";
pub(crate) const REPLICA: &str = "the server is a replica: its address must lead to the primary";
const SENTINEL: &str =
    "this is a Sentinel, which is not supported: use an address that leads to the primary";
const SILENT: &str = "the server does not answer";

/// The timeout for connecting and logging in, which takes five round trips with TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for each response of the server.
const TIMEOUT: Duration = Duration::from_secs(2);

const ASK_ROLE_EVERY: Duration = Duration::from_secs(2);

/// How many datagrams are published at once.
const MAX_BATCH: usize = 64;

/// How many batches may be without an answer. At the limit, datagrams wait in the node's own queue.
const MAX_UNANSWERED: usize = 8;
