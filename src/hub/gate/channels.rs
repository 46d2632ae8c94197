//! The guards of an `App`. Unlike a raw guard, one answers for reading and writing at once, and its answer reaches
//! the channel's handlers.
#![cfg_attr(not(feature = "live"), allow(dead_code, reason = "only an `App` has such guards"))]

use std::{
    any::Any,
    collections::BTreeSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::sync::Notify;

use super::{Access, Denial, Requester, Right, run_guard_within};
use crate::{
    hub::ChannelKinds,
    id::{Principal, TopicName},
    proto::{Close, Scope},
};

/// How long a new connection waits for the guard of who is online.
const ONLINE_TIMEOUT: Duration = Duration::from_secs(3);

/// The guard of a kind of channel.
pub(crate) type ChannelGuard =
    Arc<dyn Fn(Access) -> BoxFuture<'static, Result<Allowed, Close>> + Send + Sync>;

/// What a channel's guard has allowed a client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Allowed {
    pub(crate) may_write: bool,
    /// The guard's value for handlers and loads.
    pub(crate) granted: Option<Arc<dyn Any + Send + Sync>>,
    /// What presence shows of the client, as a JSON object.
    pub(crate) shown: Option<String>,
    /// The only users whom the client may see online. `None` if it may see all.
    pub(crate) visible: Option<BTreeSet<Principal>>,
}

impl Allowed {
    /// Returns the scope of this answer about who is online. Another list of users has another one.
    pub(crate) fn online_scope(&self) -> Scope {
        let visible = BuildHasherDefault::<DefaultHasher>::new().hash_one(&self.visible);
        Scope::Online { visible }
    }
}

/// Runs the guards of all mounted applications.
#[derive(Default)]
pub(crate) struct ChannelGuards {
    /// The path at which pages connect, and the guard of its presence.
    pub(crate) online: Option<(TopicName, ChannelGuard)>,
    interruptions: Notify,
}

impl ChannelGuards {
    /// Asks the guard of a topic. Returns `None` if the topic is no channel of an application.
    ///
    /// # Errors
    ///
    /// The guard refuses, fails, or hangs.
    pub(crate) async fn ask(
        &self,
        channels: &ChannelKinds,
        requester: &Requester,
        topic: &TopicName,
        within: Duration,
    ) -> Result<Option<Allowed>, Denial> {
        let Some(kind) = channels.of(topic) else { return Ok(None) };
        let params = kind.template.params(topic).unwrap_or_default();
        let access = Access::new(requester.clone(), topic.clone(), params, Right::Read);
        let answer = Box::pin(self.decide(&kind.guard, access, within)).await;
        answer.map(Some).map_err(|denial| denial.by_guard_of(topic))
    }

    /// Makes the running guards ask for a retry, because they may wait on a connection that is dead.
    #[cfg(feature = "sqlx-0_9")]
    pub(crate) fn interrupt(&self) {
        self.interruptions.notify_waiters();
    }

    /// Asks whether a client may see who is connected. Returns `None` unless `topic` has such a guard.
    pub(crate) fn ask_online<'a>(
        &'a self,
        requester: &Requester,
        topic: &TopicName,
    ) -> Option<impl Future<Output = Result<Allowed, Denial>> + use<'a>> {
        let (_, guard) = self.online.as_ref().filter(|(path, _)| path == topic)?;
        let access = Access::new(requester.clone(), topic.clone(), Vec::new(), Right::Read);
        Some(self.decide(guard, access, ONLINE_TIMEOUT))
    }

    async fn decide(
        &self,
        guard: &ChannelGuard,
        access: Access,
        within: Duration,
    ) -> Result<Allowed, Denial> {
        tokio::select! {
            biased;
            answer = run_guard_within(within, || guard(access)) => answer?.map_err(Denial::of_error),
            () = self.interruptions.notified() => Err(Denial::interrupted()),
        }
    }
}
