//! [`BareSockets`]: the users' WebSockets that have no session, so that a removal or a sign-out can close them.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::Mutex;

use crate::{
    hub::SocketQueue,
    id::{Principal, SessionId, TopicName},
    proto::{Close, Dismissal, Dismissed},
};

/// The bare WebSockets of this node whose clients have a principal.
#[derive(Default)]
pub(crate) struct BareSockets(Mutex<BTreeMap<(Principal, SessionId), OpenSocket>>);

/// The path of a WebSocket, when it was opened, and its queue.
type OpenSocket = (TopicName, Instant, Arc<SocketQueue>);

impl BareSockets {
    pub(crate) fn insert(&self, user: Principal, id: SessionId, socket: OpenSocket) {
        self.0.lock().insert((user, id), socket);
    }

    pub(crate) fn remove(&self, user: Principal, id: SessionId) {
        self.0.lock().remove(&(user, id));
    }

    /// Closes the WebSockets that were open when a dismissal was made, and that it concerns.
    pub(crate) fn dismiss(&self, dismissal: &Dismissal, at: Instant) {
        let Dismissed::Person { principal, topic } = &dismissal.whom else { return };
        // The map is ordered by user and then by id, so this range has all sockets of the user.
        let [first, last] = [0, u128::MAX].map(|id| (principal.clone(), SessionId::from_bits(id)));
        let sockets: Vec<_> =
            self.0.lock().range(first..=last).map(|(_, socket)| socket.clone()).collect();
        for (path, opened, queue) in sockets {
            if opened <= at && topic.as_ref().is_none_or(|topic| *topic == path) {
                queue.close(dismissal.close.code.get(), dismissal.close.reason.clone());
            }
        }
    }

    /// Asks all clients to connect again, so that they pass the guards.
    pub(crate) fn reconnect_all(&self) {
        let queues: Vec<_> = self.0.lock().values().map(|(.., queue)| Arc::clone(queue)).collect();
        let close = Close::connect_again();
        for queue in queues {
            queue.close(close.code.get(), close.reason.clone());
        }
    }
}
