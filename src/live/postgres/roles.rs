//! [`Roles`]: lets a handler change its role, as for row-level security, although the library needs the node's own.
//!
//! Another role may not even name our functions. Going back and forth costs a round trip for each event, so the node
//! does that only until it has seen that a handler keeps its role.

use std::{collections::HashMap, sync::OnceLock};

use parking_lot::Mutex;

use super::sql::quote;

#[derive(Default)]
pub(super) struct Roles {
    /// The setting `role` of the pool's connections.
    own: OnceLock<String>,
    /// For each name of a handler that has emitted, whether it has ever done so in another role.
    has_changed: Mutex<HashMap<&'static str, bool>>,
}

impl Roles {
    pub(super) fn set_own(&self, role: String) {
        self.own.get_or_init(|| role);
    }

    pub(super) fn handle_event(&self, handler: &'static str, is_in_other_role: bool) {
        *self.has_changed.lock().entry(handler).or_default() |= is_in_other_role;
    }

    pub(super) fn own(&self) -> &str {
        self.own.get().map_or("none", String::as_str)
    }

    pub(super) fn keeps_role(&self, handler: &str) -> bool {
        self.has_changed.lock().get(handler) == Some(&false)
    }

    /// Returns the statement that goes back to the node's role.
    pub(super) fn restore(&self) -> String {
        format!("SET role = {}", quote(self.own()))
    }

    /// Returns SQL that runs a statement in the node's role, and then goes on in the handler's.
    pub(super) fn as_own(&self, statement: &str) -> String {
        format!(
            "SELECT set_config('exosphere.role', current_setting('role'), true); SET LOCAL role = {}; {statement}; \
             SELECT set_config('role', current_setting('exosphere.role'), true)",
            quote(self.own())
        )
    }
}
