//! Clients of every kind, from raw bytes on a connection to browsers behind a proxy.
//!
//! Some tests need Node, Chromium, Python or proxies, which `bash tests/all.sh` installs.

mod autobahn;
#[cfg(all(feature = "client", feature = "sim", feature = "socketio"))]
mod backlogs;
mod broadcasts;
mod credentials;
mod endings;
mod events;
mod every;
#[cfg(feature = "client")]
mod fleeting;
#[cfg(feature = "client")]
mod history;
mod hosts;
mod pages;
mod polls;
mod positions;
mod posts;
#[cfg(feature = "client")]
mod presence;
mod probes;
mod proxies;
#[cfg(feature = "client")]
mod questions;
#[cfg(feature = "client")]
mod refusals;
mod requests;
mod resent;
#[cfg(feature = "client")]
mod round_robin;
#[cfg(feature = "client")]
mod rust_client;
#[cfg(feature = "client")]
mod rust_failover;
mod send_offs;
#[cfg(target_os = "linux")]
mod slow;
#[cfg(all(feature = "sim", feature = "socketio"))]
mod socketio;
#[cfg(all(feature = "sim", feature = "socketio"))]
mod socketio_behind_nginx;
#[cfg(all(feature = "sim", feature = "socketio"))]
mod socketio_connections;
mod socketio_conversations;
#[cfg(all(feature = "sim", feature = "socketio"))]
mod socketio_users;
mod stock;
mod surprises;
#[cfg(all(feature = "client", feature = "sim", feature = "socketio"))]
mod switches;
mod table;
mod tls;
mod websocket_handler;
mod websocket_over_http2;
