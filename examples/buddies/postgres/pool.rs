//! [`Pool`]: connections to the database, which survive its failover and work through PgBouncer.
//!
//! In its transaction mode, PgBouncer lends a connection for one transaction. So nothing here lasts longer: no
//! `SET` without `LOCAL`, no `LISTEN`, no lock of a session, and no prepared statement.

use std::{error::Error as _, sync::Arc, time::Duration};

use deadpool_postgres::{Manager, ManagerConfig, Object, PoolError, RecyclingMethod, Runtime};
use rustls::{ClientConfig, RootCertStore, crypto::ring::default_provider};
use tokio_postgres::{
    Config, Error, GenericClient, Row, Transaction,
    config::{SslMode, TargetSessionAttrs},
    error::SqlState,
    types::{ToSql, Type},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::store::StoreError;

const MAX_CONNECTIONS: usize = 8;

/// How long the database may be silent while it should answer: an unreachable host counts as away.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const TLS_ADVICE: &str = "For TLS, add ?sslmode=require. If the system does not trust the server's certificate, \
    name the file of its authority in SSL_CERT_FILE";

/// Connections to one database.
pub(super) struct Pool {
    connections: deadpool_postgres::Pool,
    /// Where the database is, without the password.
    pub(super) place: String,
}

impl Pool {
    pub(super) fn new(url: &str) -> Result<Self, String> {
        // Unlike in `psql`, `require` checks the certificate and the host's name here.
        let url = url.replace("sslmode=verify-full", "sslmode=require");
        let url = url.replace("sslmode=verify-ca", "sslmode=require");
        let mut config = url.parse::<Config>().map_err(|error| {
            format!("--database is invalid: {error}. Write postgres://USER:PASSWORD@HOST:PORT/NAME. {TLS_ADVICE}")
        })?;
        config.application_name("buddies").connect_timeout(TIMEOUT).tcp_user_timeout(TIMEOUT);
        // Only keepalives show that a host has vanished while it works on a statement.
        config.keepalives_idle(TIMEOUT).keepalives_interval(Duration::from_secs(1));
        // During a failover, the address leads to a standby for a while.
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        // Certificates are always checked, and a local server has none that passes. So TLS must be asked for.
        if config.get_ssl_mode() == SslMode::Prefer {
            config.ssl_mode(SslMode::Disable);
        }
        let place = format!("{:?}, ports {:?}", config.get_hosts(), config.get_ports());
        // This fails on a connection that is dead, or whose server has become a standby.
        let recycling_method = RecyclingMethod::Custom("BEGIN READ WRITE; COMMIT".to_owned());
        let manager = Manager::from_config(config, tls()?, ManagerConfig { recycling_method });
        let pool = deadpool_postgres::Pool::builder(manager)
            .max_size(MAX_CONNECTIONS)
            .runtime(Runtime::Tokio1);
        let pool = pool.create_timeout(Some(TIMEOUT)).recycle_timeout(Some(TIMEOUT / 5));
        Ok(Self { connections: pool.build().map_err(|error| error.to_string())?, place })
    }

    /// Returns a connection that nobody else uses.
    pub(super) async fn client(&self) -> Result<Object, StoreError> {
        self.connections.get().await.map_err(|error| match error {
            PoolError::Backend(error) => error.into(),
            other => StoreError::Away(other.to_string()),
        })
    }
}

/// Begins a transaction. The database ends it if this node freezes, so that its locks hold up nobody for long.
///
/// Statements that wait for a lock fail sooner. Otherwise each one of a frozen node would get the lock for another 5 s.
pub(super) async fn begin(client: &mut tokio_postgres::Client) -> Result<Transaction<'_>, Error> {
    let transaction = client.transaction().await?;
    let settings = "SET LOCAL search_path = buddies; SET LOCAL client_min_messages = warning;
        SET LOCAL idle_in_transaction_session_timeout = '5s'; SET LOCAL statement_timeout = '3s'";
    transaction.batch_execute(settings).await?;
    Ok(transaction)
}

/// Runs a statement without preparing it, and returns its rows.
pub(super) async fn run(
    on: &impl GenericClient,
    sql: &str,
    values: &[&dyn Value],
) -> Result<Vec<Row>, Error> {
    let values: Vec<_> = values.iter().map(|value| value.typed()).collect();
    on.query_typed(sql, &values).await
}

/// A parameter of a statement.
pub(super) trait Value: Sync {
    fn typed(&self) -> (&(dyn ToSql + Sync), Type);
}

macro_rules! values {
    ($($rust:ty => $sql:ident),*) => {
        $(impl Value for $rust {
            fn typed(&self) -> (&(dyn ToSql + Sync), Type) {
                (self, Type::$sql)
            }
        })*
    };
}

values!(&str => TEXT, String => TEXT, i64 => INT8, Vec<String> => TEXT_ARRAY, Vec<i64> => INT8_ARRAY);

/// Returns the TLS for `?sslmode=require`. It trusts the authorities of the system, or those in `SSL_CERT_FILE`.
fn tls() -> Result<MakeRustlsConnect, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(MakeRustlsConnect::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

impl From<Error> for StoreError {
    /// Tells what passes, such as a restart, from what does not, such as a missing table.
    fn from(error: Error) -> Self {
        // Lost connections, conflicts of transactions, too many connections, timeouts, restarts and broken disks.
        const PASSING: [&str; 5] = ["08", "40", "53", "57", "58"];
        let passes = |state: &SqlState| {
            PASSING.contains(&&state.code()[..2])
                || [
                    SqlState::READ_ONLY_SQL_TRANSACTION,
                    SqlState::IDLE_IN_TRANSACTION_SESSION_TIMEOUT,
                ]
                .contains(state)
        };
        let why = match error.source() {
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        };
        if error.code().is_none_or(passes) { Self::Away(why) } else { Self::Refused(why) }
    }
}
