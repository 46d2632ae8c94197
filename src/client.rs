//! The Rust client of a cluster. It resends each push until a node has stored it, and drops messages that come twice.
//! A handler can run twice for one push, such as when its node dies: `docs/guarantees.md` lists the cases.
//!
//! [`Client::subscribe`] opens a channel, [`Channel::call`] calls its handlers, and [`Channel::on`] hears its events.
//! [`Client::shared_state`] keeps a copy of a channel's state.
//!
//! A `ClientMachine` decides everything, without I/O. It numbers, keeps and resends pushes (`outbox`), and waits
//! for answers (`questions`). It tracks what the application has consumed (`inbox`), and detects duplicates
//! (`duplicates`). It keeps further topics subscribed (`channels`). It chooses where and when to connect next
//! (`nodes`), and which addresses to probe meanwhile (`nodes::race`). A task supplies the time and a connection
//! (`connector`): a WebSocket, or else `polls`, which use HTTP `requests`.
//!
//! ```text
//! Client -> shared -> machine -> outbox, inbox, nodes
//!             ^
//!     task <--+    a connection to one node, and then to another
//! ```

mod answering;
mod backoff;
mod channels;
mod connector;
mod current_user;
mod deadlines;
mod duplicates;
mod errors;
mod handle;
mod history;
mod inbox;
mod machine;
mod nodes;
mod outbox;
mod permits;
mod polls;
mod progress;
mod queries;
mod questions;
mod requests;
mod shared;
mod state;
mod streams;
mod subscribing;
mod task;

pub use errors::{CallError, ConnectError, ListenError, PushError, SubscribeError};
pub use handle::{Client, ClientBuilder, ConnectionState};
pub use history::{HistoryError, OlderMessages};
pub use inbox::{Event, Person, Received};
pub use outbox::Acknowledgement;
pub use state::{Committed, Follow, LiveState};
pub use streams::{LiveStream, StreamText};
pub use subscribing::{Channel, Heard, Listener, Presence, Subscribe};
