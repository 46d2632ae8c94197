//! The settings for shared state.

use super::Builder;
use crate::node::StartError;

impl Builder {
    /// Sets how many calls for [states](crate::live::Channel::load) and their versions this node runs at once. Defaults to 16. Keep it
    /// below the size of your pool of connections, so that handlers get some.
    ///
    /// One topic takes three quarters of them at most, and the periodic checks half. A call counts until it returns, even
    /// if its client has given up. After a minute it is dropped, so give your queries a shorter timeout.
    pub fn state_loads(mut self, at_once: usize) -> Self {
        self.shown.set("state_loads", [at_once]);
        if let Err(why) = self.gate.states.set_loads(at_once) {
            self.mistake.get_or_insert(StartError::InvalidState { why });
        }
        self
    }
}
