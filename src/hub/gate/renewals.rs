//! Which of the gate's answers end by themselves, and how the gate is asked again.

use std::{sync::Arc, time::Instant};

use http::request::Parts;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{AccessPermit, Gate, Intent, Requester, WriteAccess};
use crate::{
    id::{Principal, TopicName},
    proto::Scope,
};

/// How many guards of one kind of channel run in the background at once. A call waits for no more than these.
const TURNS: usize = 32;

impl Gate {
    /// Returns the scopes in which the connection of `permit` needs a grant, each with the time of its last "yes".
    pub(crate) fn scopes_of_connection(
        &self,
        permit: &AccessPermit,
    ) -> impl Iterator<Item = (Scope, Instant)> + use<> {
        let has_sign_in = self.authenticate.is_some() || permit.principal().is_some();
        let signed_in_at = permit.requester.arrived().filter(|_| has_sign_in);
        // The guard of a channel sees each call.
        let is_raw = matches!(permit.writing, WriteAccess::Allowed) && permit.allowed.is_none();
        let path = if is_raw { Scope::RawPath } else { Scope::Path };
        [(Scope::SignIn, signed_in_at), (path, permit.reads_since)]
            .into_iter()
            .filter_map(|(scope, asked_at)| Some((scope, asked_at?)))
    }

    /// Runs the sign-in again on `request`. Returns whether that names the user of `requester`, with the same claims.
    pub(crate) async fn is_same_user(&self, requester: &Requester, request: Parts) -> bool {
        if self.authenticate.is_none() {
            return false; // A middleware has named the user.
        }
        let again = Requester::new(Arc::new(request), requester.address(), None);
        let topic = requester.identified_for().filter(|topic| topic.starts_with('/'));
        self.authenticate(&again, topic).await.is_ok_and(|(user, _)| {
            Principal::are_alike(user.as_ref(), requester.holder().principal.as_ref())
        })
    }

    /// Returns what the renewals of a topic share with all of its kind.
    pub(crate) fn renewals(&self, topic: &TopicName) -> &Renewals {
        self.channels.of(topic).map_or(&self.renewals, |kind| &kind.renewals)
    }

    /// Returns whether the guards that are asked for `intent` grant the right to read `topic`, and may answer
    /// otherwise later. `has_guard` is true if the topic's route has a guard of its own.
    pub(super) fn grants_for_a_time(
        &self,
        topic: &TopicName,
        intent: Intent,
        has_guard: bool,
    ) -> bool {
        let kind = self.channels.of(topic);
        let has_own_guard = kind.is_some_and(|kind| !kind.has_constant_guard);
        let has_others = has_guard
            || kind.is_some_and(|kind| kind.load_sees_user)
            || self.guards.iter().any(|(template, _)| template.matches(topic));
        // The guard of a channel answers for reading and writing at once.
        if intent.reads() { has_own_guard || has_others } else { has_own_guard && !has_others }
    }
}

/// What the renewals of one kind of channel share.
pub(crate) struct Renewals {
    turns: Semaphore,
    last_yes: Mutex<Option<Instant>>,
}

impl Renewals {
    /// Waits for a turn to run the guards in the background.
    pub(crate) async fn turn(&self) -> SemaphorePermit<'_> {
        self.turns.acquire().await.expect("the semaphore is never closed")
    }

    /// Records that a renewal which began at `asked_at` has succeeded.
    pub(crate) fn handle_yes(&self, asked_at: Instant) {
        let mut last_yes = self.last_yes.lock();
        *last_yes = Some(asked_at).max(*last_yes);
    }

    /// Returns when the latest renewal began that has succeeded.
    pub(crate) fn last_yes(&self) -> Option<Instant> {
        *self.last_yes.lock()
    }
}

impl Default for Renewals {
    fn default() -> Self {
        Self { turns: Semaphore::new(TURNS), last_yes: Mutex::default() }
    }
}
