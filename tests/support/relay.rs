//! The address of a managed service, which a failover moves to another server.

use std::sync::{
    Arc,
    atomic::{AtomicU16, Ordering},
};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::Notify,
};

use super::spawn;

/// Passes connections on to a port of loopback.
pub(crate) struct Relay {
    pub(crate) port: u16,
    target: Arc<AtomicU16>,
    cuts: Arc<Notify>,
}

impl Relay {
    pub(crate) async fn to(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Self {
            port: listener.local_addr().unwrap().port(),
            target: Arc::new(target.into()),
            cuts: Arc::default(),
        };
        let target = Arc::clone(&relay.target);
        let cuts = Arc::clone(&relay.cuts);
        spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let port = target.load(Ordering::Relaxed);
                let cut = Arc::clone(&cuts).notified_owned();
                spawn(async move {
                    let mut far = TcpStream::connect(("127.0.0.1", port)).await?;
                    near.set_nodelay(true).and_then(|()| far.set_nodelay(true))?;
                    tokio::select! {
                        () = cut => Ok((0, 0)),
                        copied = copy_bidirectional(&mut near, &mut far) => copied,
                    }
                });
            }
        });
        relay
    }

    /// Ends all connections, and all new ones until the next [`switch`](Self::switch).
    pub(crate) fn cut(&self) {
        self.switch(0);
        self.cuts.notify_waiters();
    }

    /// Leads new connections to another port. Those that are open stay.
    pub(crate) fn switch(&self, target: u16) {
        self.target.store(target, Ordering::Relaxed);
    }
}
