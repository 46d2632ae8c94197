//! Calls the handlers of bare WebSockets, which have no session.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Span;

use super::ClusterLookup;
use crate::{
    api::websocket::{AnyWebSocketHandler, BroadcastReader, WebSocket},
    base::{clock, logging::error},
    hub::{
        AccessPermit, BoundHandler, BucketOwner, HandlerCall, HandlerFault, RefusedClient,
        RequestCopy, SocketCall, SocketQueue,
    },
    id::SessionId,
    proto::{CallError, Close, Grant},
    server,
};

/// A handler of bare WebSockets, bound to the socket whose events it receives.
pub(super) struct BoundSocket {
    broadcasts: BroadcastReader,
    socket: WebSocket,
    handler: Arc<dyn AnyWebSocketHandler>,
    queue: Arc<SocketQueue>,
    directory: Arc<ClusterLookup>,
    /// Stands for the session that a bare WebSocket does not have.
    id: SessionId,
    bucket_owner: BucketOwner,
    subject: RefusedClient,
    /// Ends the tasks that renew the socket's grants.
    _renewals: DropGuard,
}

impl BoundSocket {
    /// Binds a handler to a socket. Lists the socket under its user, so that a dismissal can close it.
    pub(super) fn new(
        directory: &Arc<ClusterLookup>,
        socket: WebSocket,
        handler: &Arc<dyn AnyWebSocketHandler>,
        queue: &Arc<SocketQueue>,
        permit: &AccessPermit,
    ) -> Self {
        let id = SessionId::random();
        if let Some(principal) = permit.principal() {
            let socket = (permit.topic().clone(), clock::now(), Arc::clone(queue));
            directory.bare_sockets.insert(principal.clone(), id, socket);
            if !permit.validity(&directory.hub).is_valid() {
                let close = Close::sign_in_again();
                queue.close(close.code.get(), close.reason);
            }
        }
        let dropped = CancellationToken::new();
        for (scope, asked_at) in directory.hub.gate().scopes_of_connection(permit) {
            let grant = Grant::new(id, scope, asked_at);
            spawn_renewals(directory, permit, grant, Arc::clone(queue), dropped.clone());
        }
        let no_session = None;
        Self {
            broadcasts: BroadcastReader::new(&socket),
            socket,
            handler: Arc::clone(handler),
            queue: Arc::clone(queue),
            directory: Arc::clone(directory),
            id,
            bucket_owner: directory.hub.gate().limiter().buckets_of(
                permit.topic(),
                id,
                permit.principal(),
            ),
            subject: permit.subject(no_session),
            _renewals: dropped.drop_guard(),
        }
    }
}

/// Starts a task that renews a grant of a socket until that is `dropped`, and closes the socket once its right ends.
fn spawn_renewals(
    directory: &Arc<ClusterLookup>,
    permit: &AccessPermit,
    grant: Grant,
    queue: Arc<SocketQueue>,
    dropped: CancellationToken,
) {
    let directory = Arc::clone(directory);
    let requester = server::lasting_copy(permit.requester(), RequestCopy::WithCredentials);
    let path = permit.topic().clone();
    let tasks = directory.hub.tasks().clone();
    tasks.clone().spawn(Span::none(), async move {
        let renewing = async {
            directory.keep_renewing(&requester, &path, grant).await;
            let close = Close::sign_in_again();
            queue.close(close.code.get(), close.reason);
        };
        tasks.until_cancelled(dropped.run_until_cancelled(renewing)).await;
    });
}

impl Drop for BoundSocket {
    fn drop(&mut self) {
        if let Some(principal) = self.subject.principal.take() {
            self.directory.bare_sockets.remove(principal, self.id);
        }
    }
}

impl BoundHandler<SocketCall> for BoundSocket {
    /// Passes an event of a bare WebSocket to its handler. A message first waits for the node's capacity and the
    /// client's rate limits. Once the handler has accepted a new socket, starts forwarding broadcasts to it.
    fn call(&self, call: SocketCall) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(async move {
            if call.is_message() {
                self.directory.hub.load().wait_for_capacity().await;
                self.directory.wait_for_rate_limits(self.bucket_owner, &self.subject).await;
                let limiter = self.directory.hub.gate().limiter();
                limiter.charge_message(self.bucket_owner, call.bytes(), clock::now());
            }
            let is_opening = matches!(call, SocketCall::Opened(_));
            self.directory
                .run_charging_new_topics(self.bucket_owner, self.handler.call(&self.socket, call))
                .await?;
            if is_opening {
                self.broadcasts.start(self.socket.clone(), &self.directory.clients);
            }
            Ok(())
        })
    }

    fn end(&self, close: Close) {
        self.queue.close(close.code.get(), close.reason);
    }

    fn log(&self, fault: HandlerFault<'_>) {
        if let HandlerFault::Panic(panic) = fault {
            let path = self.socket.path().as_str();
            error!(path, panic, "handler panicked, WebSocket closed (1011)");
        }
    }
}
