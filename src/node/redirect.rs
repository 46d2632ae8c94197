//! Chooses where a node sends a client that it no longer serves.

use crate::{
    Member,
    proto::{Close, CloseCode},
};

/// Returns the close frame for client `number`. Its target rotates through the `hosts` that have a public URL. If none
/// has one, the client gets `reason`, and comes back the way it came.
pub(super) fn close_for<'a>(
    number: usize,
    hosts: impl Iterator<Item = &'a Member>,
    reason: &'static str,
) -> Close {
    let urls = Vec::from_iter(hosts.filter_map(Member::url));
    match urls.get(number % urls.len().max(1)) {
        Some(url) => Close::go_to(url),
        None => Close::new(CloseCode::GoingAway, reason),
    }
}
