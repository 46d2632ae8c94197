//! The settings for shared state.

use std::time::Duration;

use super::Builder;
use crate::{
    api::{
        handler::HandlerError,
        state::{Versioned, state_loader, version_loader},
    },
    hub::Access,
    node::StartError,
};

impl Builder {
    /// Gives the topics of a pattern a state, which clients load and then follow. The pattern is written as for
    /// [`authorize`](Self::authorize), which must cover these topics. The first matching pattern counts.
    ///
    /// The application numbers the changes of each topic 1, 2, 3, and publishes them with
    /// [`Session::publish_change`](crate::Session::publish_change) or [`Message::change`](crate::Message::change).
    /// Clients apply them in that order, and load again if one is missing.
    ///
    /// The node calls `load` for clients that have passed the guards. It also does so every 10 s while a topic has
    /// clients, to find changes that nobody has published: [`state_version`](Self::state_version) makes that cheaper.
    /// A [`Refusal`](crate::Refusal) reaches the client. After any other error, or after 10 s, the client tries again.
    ///
    /// Clients load again if the version decreases, or if one is published a second time with another change. Clients that
    /// use a plain `subscribe` on such a topic also receive version announcements, such as `{"version":7}`.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Node, Versioned};
    ///
    /// let builder = Node::builder("lists")
    ///     .authorize("/list/{id}", async |_| Ok(()))
    ///     .state("/list/{id}", async |_access| Ok(Versioned::new(2, ["milk", "eggs"]).same_for_all()));
    /// # drop(builder);
    /// ```
    #[doc(alias = "snapshot", alias = "sync")]
    pub fn state<F, Fut>(mut self, pattern: &str, load: F) -> Self
    where
        F: Fn(Access) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Versioned, HandlerError>> + Send + 'static,
    {
        self.shown.add("state", pattern);
        self.retention.add_state(pattern);
        let added = self.gate.states.add(pattern, state_loader(load));
        self.check_state(pattern, added)
    }

    /// Adds a cheap way to get only the version of a [`state`](Self::state). The node calls it at this interval while a
    /// topic has clients, and for clients that return and may have missed something.
    pub fn state_version<F, Fut>(mut self, pattern: &str, every: Duration, version: F) -> Self
    where
        F: Fn(Access) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<u64, HandlerError>> + Send + 'static,
    {
        self.shown.add("state_version", format!("{pattern}: every {every:?}"));
        let added = self.gate.states.add_version(pattern, every, version_loader(version));
        self.check_state(pattern, added)
    }

    /// Sets how many calls for [states](Self::state) and their versions this node runs at once. Defaults to 16. Keep it
    /// below the size of your pool of connections, so that handlers get some.
    ///
    /// One topic takes three quarters of them at most, and the periodic checks half. A call counts until it returns, even
    /// if its client has given up. After a minute it is dropped, so give your queries a shorter timeout.
    pub fn state_loads(mut self, at_once: usize) -> Self {
        self.shown.set("state_loads", [at_once]);
        let set = self.gate.states.set_loads(at_once);
        self.check_state("*", set)
    }

    /// Keeps the error from adding a shared state, if it is the builder's first error, so that `start` returns it.
    fn check_state(mut self, pattern: &str, added: Result<(), String>) -> Self {
        if let Err(why) = added {
            self.mistake.get_or_insert_with(|| StartError::InvalidState {
                pattern: pattern.to_owned(),
                why,
            });
        }
        self
    }
}
