//! The address of a managed service, which a failover moves to another server.

use std::sync::{
    Arc,
    atomic::{AtomicU16, Ordering},
};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

use super::spawn;

/// Passes connections on to a port of loopback.
pub(crate) struct Relay {
    pub(crate) port: u16,
    target: Arc<AtomicU16>,
}

impl Relay {
    pub(crate) async fn to(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay =
            Self { port: listener.local_addr().unwrap().port(), target: Arc::new(target.into()) };
        let target = Arc::clone(&relay.target);
        spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let port = target.load(Ordering::Relaxed);
                spawn(async move {
                    let mut far = TcpStream::connect(("127.0.0.1", port)).await?;
                    near.set_nodelay(true).and_then(|()| far.set_nodelay(true))?;
                    copy_bidirectional(&mut near, &mut far).await
                });
            }
        });
        relay
    }

    /// Leads new connections to another port. Those that are open stay.
    pub(crate) fn switch(&self, target: u16) {
        self.target.store(target, Ordering::Relaxed);
    }
}
