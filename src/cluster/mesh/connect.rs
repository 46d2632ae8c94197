//! Opens a connection to a peer, and reports why that fails.

use std::{net::SocketAddr, time::Duration};

use quinn::{Connection, ConnectionError};
use tracing::debug;

use crate::{
    base::clock,
    cluster::{
        credentials::identity::{SERVER_NAME, explained},
        endpoint::is_unacceptable,
        link::{GreetedConnection, LocalNode, greet},
    },
    hub::Incident,
    proto::wire::Refusal,
};

/// The timeout of a dial. QUIC retransmits handshake packets with a backoff that reaches a second, so a new
/// dial is faster by then.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects to `addr`. Returns the connection if the handshake and the greetings succeed.
pub(super) async fn dial(local: &LocalNode, addr: SocketAddr) -> Option<GreetedConnection> {
    let config = local.endpoint_settings.lock().dialing();
    let connecting = local.endpoint.connect_with(config, addr, SERVER_NAME);
    let connecting =
        connecting.inspect_err(|error| debug!(%addr, %error, "cannot dial peer")).ok()?;
    let dialed = true;
    establish(local, addr, connecting, dialed).await
}

/// Completes a handshake, and exchanges greetings. Returns the connection if the node accepts the peer.
///
/// `dialed` is true if this node opened the connection. After a failure, logs it, records any rejection in the join
/// status, and returns `None`.
///
/// An *offence* is a breach of the protocol by the peer, and a *stranger* is no node of this cluster. An *exclusion*
/// means that the peer has closed the connection because this node exceeds the licensed limit.
pub(super) async fn establish(
    local: &LocalNode,
    addr: SocketAddr,
    handshake: impl Future<Output = Result<Connection, ConnectionError>>,
    dialed: bool,
) -> Option<GreetedConnection> {
    let hub = &local.hub;
    let refused = || {
        hub.join_status().handle_refused(clock::now());
        hub.join_status().reachability().handle_rejected(addr, clock::now());
    };
    let unacceptable = |error: ConnectionError| {
        refused();
        hub.warnings().note(Incident::Handshake, addr, explained(error.to_string()));
    };
    let connected = tokio::time::timeout(DIAL_TIMEOUT, handshake).await;
    match connected.unwrap_or(Err(ConnectionError::TimedOut)) {
        Ok(connection) => match greet(local, connection.clone(), dialed).await {
            Ok(greeted) => return Some(greeted),
            Err(error) if error.is_oneself(&connection) => {
                hub.join_status().reachability().handle_own(addr, clock::now())
            }
            Err(error) if error.is_of_other_database(&connection) => {
                hub.join_status().handle_other_database(addr, clock::now());
                hub.warnings().note(Incident::Greeting, addr, Refusal::OTHER_DATABASE);
            }
            Err(error) if error.is_offence() => {
                if error.is_outdated() {
                    hub.join_status().handle_outdated_peer(addr, clock::now());
                } else if dialed && error.is_stranger() {
                    refused();
                }
                hub.warnings().note(Incident::Greeting, addr, error)
            }
            // In TLS 1.3, the node that dials has finished its handshake before the other one checks its certificate.
            Err(error) => match connection.close_reason().filter(is_unacceptable) {
                Some(reason) => unacceptable(reason),
                None => {
                    local.note_exclusion(&connection, addr);
                    debug!(%error, "greeting failed");
                }
            },
        },
        Err(error) if is_unacceptable(&error) => unacceptable(error),
        Err(error) => debug!(%addr, %error, "cannot connect to peer"),
    }
    None
}
