//! The Rust client of a cluster. Each message that it pushes is handled once, and it receives each
//! message once.
//!
//! A `Machine` decides everything, without I/O. It numbers pushes, keeps them and sends them again
//! (`outbox`), and waits for answers to questions (`questions`). It knows what the application has had (`inbox`), and which messages came before (`seen`). It
//! chooses where to connect next, and when (`backoff`). A task gives it the time, and a connection (`connector`):
//! a WebSocket, or else `polls`, which use HTTP `requests`.
//!
//! ```text
//! Client, Pusher -> shared -> machine -> outbox, inbox, backoff
//!                     ^
//!             task <--+    a connection to one node, and then to another
//! ```

mod backoff;
mod connector;
mod handle;
mod history;
mod inbox;
mod machine;
mod outbox;
mod polls;
mod presence;
mod questions;
mod requests;
mod seen;
mod shared;
mod task;

pub use handle::{Client, ClientBuilder, ConnectError, PushError, Pushed, Pusher};
pub use history::{HistoryError, OlderMessages};
pub use inbox::{Event, Received};
pub use outbox::Acknowledgement;
pub use presence::Person;

#[cfg(feature = "node")]
#[doc(hidden)]
pub use crate::server::{TlsError, TlsFiles};
