//! Asks the sign-in and the guards again about a connection that is open, so that its rights end by themselves. The
//! core decides when: see [`Grant`].

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, sleep_until, timeout};
use tracing::Span;

use super::{ClusterLookup, streams::guarded_topic};
use crate::{
    base::clock,
    hub::{Denial, Incident, Intent, RefusalCause, Requester, Right, RouteGuards},
    id::TopicName,
    proto::{Backoff, Grant, Renewal, Scope},
    server,
};

/// How long a run keeps its turn. With the gate's turns, even guards that hang are asked 320 times a second.
const TURN_FOR: Duration = Duration::from_millis(100);

/// The pauses before a guard is asked again whose last answer is too old to stand.
const LAPSED_BACKOFF: Backoff = Backoff::from_millis(500, 8_000);

/// What the errors of sqlx and other drivers say if a query for one row finds none. A guard that passes such an error
/// on has had its answer, as for a member who was deleted.
const NO_ROWS: &str = "no rows";

/// The result of asking again.
enum Verdict {
    Granted(Grant),
    /// The client has lost the right.
    Refused(Denial),
    /// Only a new request can show what the client may do.
    Reconnect,
    /// The guard has failed, and its last answer does not stand. Delivery waits.
    Failed,
    /// Nobody was asked.
    Undecided,
}

impl ClusterLookup {
    /// Starts a task that renews a grant, or takes its right away.
    pub(super) fn spawn_renewal(self: &Arc<Self>, renewal: Renewal) {
        let directory = Arc::clone(self);
        self.hub.tasks().spawn(Span::none(), async move {
            directory.hub.tasks().until_cancelled(directory.renew(renewal)).await;
        });
    }

    /// Renews the grant of a bare WebSocket again and again. Returns once the socket must be closed.
    pub(super) async fn keep_renewing(
        self: &Arc<Self>,
        requester: &Requester,
        path: &TopicName,
        mut grant: Grant,
    ) {
        loop {
            sleep_until(grant.due().into()).await;
            let asking = Box::pin(self.ask_again(requester, path, grant));
            match self.in_turn(path, asking).await {
                Verdict::Granted(renewed) => grant = renewed,
                _ => return,
            }
        }
    }

    async fn renew(self: &Arc<Self>, mut renewal: Renewal) {
        let topic = &guarded_topic(&renewal.topic);
        for pause in LAPSED_BACKOFF.pauses() {
            let Renewal { key, session, grant, .. } = renewal;
            let is_awaited = || self.hub.read(|core| core.awaits(&renewal));
            let asking = async {
                match self.requesters.latest(session) {
                    _ if !is_awaited() => Verdict::Undecided,
                    // Boxed, because thousands of these tasks may wait for their turn.
                    Some((requester, _)) => {
                        Box::pin(self.ask_again(&requester, topic, grant)).await
                    }
                    None => Verdict::Reconnect,
                }
            };
            match self.in_turn(topic, asking).await {
                _ if !is_awaited() => return,
                Verdict::Granted(grant) => return self.hub.renew(&renewal, grant),
                Verdict::Refused(denial) => return self.revoke(&renewal, &denial),
                Verdict::Failed if !grant.scope.is_eager() => {
                    self.hub.renew(&renewal, grant.unconfirmed());
                    renewal.grant = grant.unconfirmed();
                }
                Verdict::Undecided if !grant.scope.is_eager() => {}
                _ => return self.hub.demand_sign_in(key),
            }
            sleep(pause).await;
        }
    }

    /// Runs `asking` in one of the turns of its kind of channel, so that an event in a crowded room does not fill the
    /// application's pool ahead of calls.
    async fn in_turn(&self, topic: &TopicName, asking: impl Future<Output = Verdict>) -> Verdict {
        let mut asking = std::pin::pin!(asking);
        let turn = self.hub.gate().renewals(topic).turn().await;
        if let Ok(verdict) = timeout(TURN_FOR, &mut asking).await {
            return verdict;
        }
        drop(turn);
        asking.await
    }

    /// Asks once whether a client still has the right of `grant`.
    async fn ask_again(
        self: &Arc<Self>,
        requester: &Requester,
        topic: &TopicName,
        grant: Grant,
    ) -> Verdict {
        let gate = self.hub.gate();
        let asked_at = clock::now();
        let admit = |intent| gate.admit(&self.hub, self, requester, topic, intent);
        let is_unchanged = match grant.scope {
            Scope::SignIn => {
                Ok(gate.is_same_user(requester, server::without_findings(requester.head())).await)
            }
            Scope::Path => admit(Intent::Renew(Right::Read)).await.map(|_| true),
            Scope::RawPath => {
                admit(Intent::Renew(Right::Write)).await.map(|permit| permit.read_only().is_none())
            }
            Scope::Online { .. } => match gate.channel_guards.ask_online(requester, topic) {
                Some(asking) => asking.await.map(|allowed| allowed.online_scope() == grant.scope),
                None => Ok(true),
            },
            Scope::Topic(_) => admit(Intent::Further(Right::Read)).await.map(|_| true),
        };
        let denial = match is_unchanged {
            Ok(true) => {
                if grant.scope != Scope::SignIn {
                    gate.renewals(topic).handle_yes(asked_at);
                }
                return Verdict::Granted(grant.confirmed(asked_at));
            }
            Ok(false) => return Verdict::Reconnect,
            Err(denial) => denial,
        };
        match denial.cause() {
            RefusalCause::Authentication | RefusalCause::Expired if denial.is_final() => {
                Verdict::Reconnect
            }
            _ if denial.is_final() => Verdict::Refused(denial),
            RefusalCause::Unready => Verdict::Undecided, // No guard has been asked.
            _ => {
                let route = self.route_of(topic).map(|route| route.template);
                let who = route.as_deref().unwrap_or("a topic");
                self.hub.warnings().note(Incident::Guard, who, denial.explanation());
                if denial.explanation().contains(NO_ROWS) {
                    return Verdict::Failed;
                }
                let kept = grant.kept(asked_at, gate.renewals(topic).last_yes());
                kept.map_or(Verdict::Failed, Verdict::Granted)
            }
        }
    }

    /// Takes away what a guard has refused.
    fn revoke(&self, renewal: &Renewal, denial: &Denial) {
        let Renewal { key, session, topic, grant } = renewal;
        if matches!(grant.scope, Scope::Topic(_)) {
            let reason = denial.to_refusal().encode();
            // This fails only if the node is leaving. The next one asks again.
            let _ = self
                .hub
                .with(|core, now| core.withdraw_choice(*session, topic, Some(&reason), now));
        } else if denial.lost_channel().is_some() {
            self.hub.end_refused_subscription(*session, denial);
        } else {
            // The guard may have read an old credential. The client learns of a refusal when it connects.
            self.hub.demand_sign_in(*key);
        }
    }
}
