//! A node under a limit: its licence, and how it takes, loses and hands on its seat.
//!
//! The enforcer is the part of the node that applies the licence, and decides whether the node has a seat.

mod files;
mod installing;

use std::{
    future::poll_fn,
    path::PathBuf,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_core::Stream;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::{CancellationToken, ReusableBoxFuture};
use tracing::{Span, info, warn};

pub(super) use self::files::{LicenseStore, read_license_file};
use super::{Node, StartError};
use crate::{
    base::Tasks,
    cluster::{SeatDenial, SeatStatus},
    license::{IfFull, License},
    proto::{MemberState, Pace, Roster, licensing::MARGIN},
    report::LicensingReport,
};

/// How long a start waits for a node that looks for its cluster. The first node of a cluster needs three seconds.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(4);

impl Node {
    /// Returns the licence that is in force for this node: see [`Builder::license`](crate::Builder::license). `None`
    /// if there is none, or if the node does not limit the size of the cluster.
    pub fn license(&self) -> Option<License> {
        self.licenses()?.borrow().clone()
    }

    /// Returns the changes of the licence in force, from now on: another one is installed or begins, or it expires.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) {
    /// let mut changes = node.license_changes();
    /// while let Some(license) = changes.next().await {
    ///     let has_sso = license.is_some_and(|license| license.grant().has_feature("sso"));
    ///     println!("single sign-on: {has_sso}");
    /// }
    /// # }
    /// ```
    pub fn license_changes(&self) -> LicenseChanges {
        LicenseChanges(ReusableBoxFuture::new(next_change(
            self.licenses(),
            self.inner.ended.clone(),
        )))
    }

    /// Returns the licence with its state, and the use of its seats. `None` if the node does not limit the size of
    /// the cluster.
    pub fn licensing(&self) -> Option<LicensingReport> {
        Some(self.inner.mesh.enforcer()?.lock().report())
    }

    /// Returns the licence in force, now and after each change. `None` if the node has no limit.
    pub(crate) fn licenses(&self) -> Option<watch::Receiver<Option<License>>> {
        Some(self.inner.mesh.enforcer()?.lock().license())
    }

    /// Starts the tasks that save and audit the cluster's licences, and that watch the node's licence file.
    pub(super) fn start_license_tasks(&self, file: Option<PathBuf>, span: &Span) {
        self.start_saving_licenses(span.clone());
        self.audit_licenses(span.clone());
        if let Some(path) = file {
            self.watch_license_file(path, span.clone());
        }
    }

    /// Waits until the node knows whether it has a seat, and starts the task that follows later changes. If the seat is
    /// denied, shuts the node down and returns the error.
    ///
    /// Also returns for a standby, and for a node that has not found its cluster within `SEARCH_TIMEOUT`.
    pub(super) async fn take_seat(&self) -> Result<(), StartError> {
        let Some(enforcer) = self.inner.mesh.enforcer() else { return Ok(()) };
        let mut seat_statuses = enforcer.lock().seat_status();
        let ends_start = |seat_status: &SeatStatus, has_searched: bool| match seat_status {
            SeatStatus::Pending => false,
            SeatStatus::Searching => has_searched,
            SeatStatus::Standby(_)
            | SeatStatus::Granted
            | SeatStatus::Excluded
            | SeatStatus::Denied(_) => true,
        };
        let ends_during_search = |seat_status: &SeatStatus| ends_start(seat_status, false);
        let ends_after_search = |seat_status: &SeatStatus| ends_start(seat_status, true);
        let _ = timeout(SEARCH_TIMEOUT, seat_statuses.wait_for(ends_during_search)).await;
        let seat_status = seat_statuses.wait_for(ends_after_search).await;
        let seat_status = seat_status.expect("the node holds its licence enforcer").clone();
        if let SeatStatus::Denied(SeatDenial { max, active, reason }) = seat_status {
            self.shutdown().await;
            return Err(match reason {
                Some(reason) => StartError::LicenseNotInForce { active, reason },
                None => StartError::MaxLicenses { max, active },
            });
        }
        self.apply_seat_status(&seat_status).await;
        // Spawned outside the node's task set: this task runs the shutdown, which waits for that set.
        Tasks::guarded().spawn(Span::current(), self.clone().follow_seat_status(seat_statuses));
        Ok(())
    }

    /// Applies each change of the seat status. Drains the node once its seat is denied.
    async fn follow_seat_status(self, mut seat_statuses: watch::Receiver<SeatStatus>) {
        let mut seat_status = seat_statuses.borrow().clone();
        let denied = loop {
            if let SeatStatus::Denied(denied) = seat_status {
                break denied;
            }
            self.apply_seat_status(&seat_status).await;
            tokio::select! {
                biased;
                () = self.inner.hub.tasks().cancelled() => return,
                _ = seat_statuses.changed() => seat_status = seat_statuses.borrow_and_update().clone(),
            }
        };
        let reason = denied.reason.as_ref().map(|reason| format!("; {reason}")).unwrap_or_default();
        warn!("this node leaves the cluster: {}{reason}", too_many(denied.max, denied.active));
        let _ = self.inner.seat_denial.set(denied); // Only this task sets it.
        self.drain(Pace::Within(MARGIN)).await;
    }

    /// Tells the core whether this node has a seat, and announces the member state. Does nothing
    /// during a drain.
    async fn apply_seat_status(&self, seat_status: &SeatStatus) {
        let obstacle = seat_status.obstacle();
        let state = if obstacle.is_some() { MemberState::Joining } else { MemberState::Active };
        if self.inner.mesh.announcement().state == MemberState::Draining {
            return;
        }
        self.inner.hub.set_seat_obstacle(obstacle);
        let announcing = self.inner.mesh.announce(|own| {
            if own.state != MemberState::Draining {
                own.state = state;
            }
        });
        announcing.await;
    }

    /// Waits until another node serves, if one is about to take the seat of this draining node. `patience` is the
    /// timeout.
    ///
    /// A successor is expected if a peer is joining, or if nodes wait for seats (`IfFull::Wait`) and this one has no
    /// store.
    pub(super) async fn await_successor(&self, patience: Duration) {
        let Some(enforcer) = self.inner.mesh.enforcer() else { return };
        let had_seat = *enforcer.lock().seat_status().borrow() == SeatStatus::Granted;
        // A deploy may start the new node only once the old one drains. Without it, all data would end with this node.
        let expects_successor =
            enforcer.lock().if_full() == IfFull::Wait && self.store_state().is_none();
        let is_wait_over = |roster: &Roster| {
            let others = roster.members().iter().filter(|member| !member.this && member.has_told());
            let any_is = |state| others.clone().any(|member| member.state() == state);
            any_is(MemberState::Active) || !(expects_successor || any_is(MemberState::Joining))
        };
        let mut roster = self.inner.mesh.roster();
        if had_seat && !is_wait_over(&roster.borrow()) {
            info!(?patience, "draining: waiting for a node to take over the seat and the data");
            if timeout(patience, roster.wait_for(is_wait_over)).await.is_err() && expects_successor
            {
                warn!(
                    "no successor has come: without a store, the messages and sessions end with this node"
                );
            }
        }
    }
}

/// The changes of the licence in force, one after the other.
///
/// This type is also a [`Stream`], which ends once the node has been shut down.
#[derive(Debug)]
pub struct LicenseChanges(ReusableBoxFuture<'static, Change>);

/// The next change, if there is one, and what is needed to wait for a further one.
type Change =
    (Option<Option<License>>, Option<watch::Receiver<Option<License>>>, CancellationToken);

impl LicenseChanges {
    /// Waits for a change, and returns the licence that is in force then, if one is. Returns `None` once the node
    /// has been shut down. A slow reader gets only the latest change.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub async fn next(&mut self) -> Option<Option<License>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for LicenseChanges {
    type Item = Option<License>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let (change, licenses, ended) = ready!(self.0.poll(cx));
        self.0.set(next_change(licenses, ended));
        Poll::Ready(change)
    }
}

/// Waits until the licence in force changes. Returns the change, or `None` once the node has ended, together with both
/// arguments for the next wait. Without `licenses`, waits only for the node's end.
async fn next_change(
    mut licenses: Option<watch::Receiver<Option<License>>>,
    ended: CancellationToken,
) -> Change {
    let changed = async {
        let Some(licenses) = &mut licenses else { return std::future::pending().await };
        licenses.changed().await.ok()?;
        Some(licenses.borrow_and_update().clone())
    };
    let change = ended.run_until_cancelled(changed).await.flatten();
    (change, licenses, ended)
}

/// Returns the error of a node that gets no seat. The text ends with Atmosphere's wording for this error, which
/// its operators recognize.
pub(super) fn too_many(max: u32, active: u32) -> String {
    let running = match (max, active) {
        (1, 1) => "one node may run, and it is running".to_owned(),
        _ if max == active => format!("all {max} licensed nodes are running"),
        _ => format!("{active} nodes are running, and only {max} may"),
    };
    let one = if active == 1 { "it" } else { "one" };
    let helps = "or install a licence for more";
    format!("{running}: stop {one}, {helps} (Maximum Licenced Satellite {max})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_licence_error_says_how_many_nodes_run_and_what_helps() {
        for (max, active, begin) in [
            (27, 27, "all 27 licensed nodes are running: stop one, or install a licence for more"),
            (1, 1, "one node may run, and it is running: stop it, or "),
            (4, 6, "6 nodes are running, and only 4 may: "),
        ] {
            let said = too_many(max, active);
            assert!(said.starts_with(begin), "{said}");
            assert!(said.ends_with(&format!(" (Maximum Licenced Satellite {max})")), "{said}");
        }
    }
}
