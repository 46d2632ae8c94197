//! Passes the URLs of nodes between gossip and the clients.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use tracing::Span;

use super::Node;

/// How long a new node is not counted while its URL is missing. A page that shows two nodes should survive one.
const URL_WITHIN: Duration = Duration::from_secs(3);

impl Node {
    /// Starts the task that sends the nodes' public URLs to the clients whenever the membership changes. It first gives
    /// a new node a moment to announce its URL. It also checks that cookies reach all URLs.
    ///
    /// The task also announces `page_ports`: the loopback ports of all nodes that this one has known. Nodes that start
    /// later must learn them, because a page may outlive the node that served it.
    pub(super) fn spawn_url_broadcaster(&self) {
        self.spawn_page_port_collector();
        let hub = Arc::clone(&self.inner.hub);
        let inner = Arc::downgrade(&self.inner);
        let mut rosters = self.inner.mesh.roster();
        hub.public_urls().write().handle_roster(&rosters.borrow_and_update(), false);
        self.inner.server.check_cookie_hosts();
        self.inner.hub.tasks().spawn(Span::current(), async move {
            let follow = async {
                while rosters.changed().await.is_ok() {
                    let has_all_urls = |roster: &_| !hub.public_urls().read().awaits_url(roster);
                    let _ = tokio::time::timeout(URL_WITHIN, rosters.wait_for(has_all_urls)).await;
                    let roster = rosters.borrow_and_update().clone();
                    hub.broadcast_cluster_view(&roster).await;
                    let ports = hub.public_urls().read().page_ports();
                    let Some(inner) = inner.upgrade() else { continue };
                    inner.server.check_cookie_hosts();
                    if inner.mesh.announcement().page_ports != ports {
                        inner.mesh.announce(|own| own.page_ports = ports).await;
                    }
                }
            };
            hub.tasks().until_cancelled(follow).await;
        });
    }

    /// Starts the task that admits the pages of each node, once gossip has brought its URL.
    ///
    /// The rosters are not enough for that. A URL may arrive together with its node's goodbye, or the node may
    /// leave while the broadcaster waits for the URL of another.
    fn spawn_page_port_collector(&self) {
        let hub = Arc::clone(&self.inner.hub);
        let own_addr = self.inner.mesh.addr();
        let mut announcements = self.inner.mesh.announcements();
        announcements.mark_changed();
        self.inner.hub.tasks().spawn(Span::current(), async move {
            let follow = async {
                while announcements.changed().await.is_ok() {
                    let nodes = announcements.borrow_and_update().with_urls.clone();
                    for (addr, announced) in nodes {
                        hub.public_urls().write().handle_announcement(addr, &announced, own_addr);
                    }
                }
            };
            hub.tasks().until_cancelled(follow).await;
        });
    }

    /// Announces the first loopback address on which this node serves clients.
    pub(super) async fn announce_listener(&self, addr: SocketAddr, is_secure: bool) {
        if addr.ip().is_loopback() {
            self.inner.hub.public_urls().write().handle_listener(addr.port());
            let url = format!("{}://{addr}", if is_secure { "https" } else { "http" });
            self.inner
                .mesh
                .announce(|own| own.local_url = own.local_url.take().or(Some(url)))
                .await;
        }
    }
}
