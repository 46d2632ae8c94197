//! Admits a client to the inbox of its own user, which has no path and no guard.

use std::sync::Arc;

use super::{AccessPermit, Denial, Gate, Intent, Requester, RouteGuards};
use crate::{
    hub::Hub,
    id::{TopicName, path},
};

impl Gate {
    /// Admits a client to read `inbox`, the topic of its user.
    ///
    /// # Errors
    ///
    /// The client is no longer that user, or a limit refuses it.
    pub(crate) async fn admit_to_inbox(
        &self,
        hub: &Arc<Hub>,
        routes: &dyn RouteGuards,
        requester: &Requester,
        inbox: &TopicName,
    ) -> Result<AccessPermit, Denial> {
        // An inbox is no URL path, so `authenticate` is skipped for it. `confirm_user` below calls that with the
        // request's real path, to check that the client is still this user.
        let mut authenticated = requester.clone();
        authenticated.mark_authenticated_for(inbox);
        let permit = if requester.is_stale(hub) {
            None
        } else {
            Some(self.admit(hub, routes, &authenticated, inbox, Intent::Read).await?)
        };
        if let Ok(path) = path::read(requester.head().uri.path()) {
            let mut requester = requester.clone();
            if requester.is_stale(hub) {
                requester.begin_sign_in(hub);
            }
            self.confirm_user(&requester, &path).await?;
        }
        let permit = permit.filter(|_| !requester.is_stale(hub));
        let permit = permit.ok_or_else(Denial::of_stale_request)?;
        if permit.is_outdated(hub) { Err(Denial::of_changing_access()) } else { Ok(permit) }
    }
}
