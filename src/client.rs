//! The Rust client of a cluster. Each message that it pushes is handled once, and it receives each
//! message once.
//!
//! A `Machine` decides everything, without I/O. It numbers, keeps and resends pushes (`outbox`), and waits
//! for answers (`questions`). It tracks what the application has consumed (`inbox`), and detects duplicates
//! (`seen`). It chooses where and when to connect next (`backoff`). A task supplies the time and a connection
//! (`connector`): a WebSocket, or else `polls`, which use HTTP `requests`.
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
