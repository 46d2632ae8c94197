//! [`Cable`]: a node's way to its database, which can be silent or slow.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::support::spawn;

const FATAL: &[u8] = b"E\0\0\0\x22SFATAL\0VFATAL\0CXX000\0Mclosed\0\0";

pub(crate) struct Cable {
    port: u16,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    accepted: AtomicUsize,
    /// The connections with lower numbers pass nothing, not even their end.
    silent_below: AtomicUsize,
    is_cut: AtomicBool,
    connect_delay_ms: AtomicU64,
    delay_ms: AtomicU64,
    /// The next request with this text gets a pooler's error in place of its answer.
    fails_after: std::sync::Mutex<Option<&'static str>>,
    /// What each connection has sent, with one text for each round trip.
    requests: std::sync::Mutex<Vec<Vec<String>>>,
}

impl Cable {
    pub(crate) async fn to(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cable = Self { port: listener.local_addr().unwrap().port(), state: Arc::default() };
        let state = Arc::clone(&cable.state);
        spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                state.requests.lock().unwrap().push(Vec::new());
                let number = state.accepted.fetch_add(1, Relaxed);
                spawn(Arc::clone(&state).carry(near, number, target));
            }
        });
        cable
    }

    pub(crate) fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres?sslmode=disable", self.port)
    }

    /// Lets the open connections swallow everything, as after a failover. New ones work.
    pub(crate) fn silence(&self) {
        self.state.silent_below.store(self.state.accepted.load(Relaxed), Relaxed);
    }

    /// Lets all connections swallow everything, until [`mend`](Self::mend).
    pub(crate) fn cut(&self) {
        self.state.is_cut.store(true, Relaxed);
    }

    /// Lets new connections work again.
    pub(crate) fn mend(&self) {
        self.silence();
        self.state.is_cut.store(false, Relaxed);
    }

    pub(crate) fn delay_connects(&self, delay: Duration) {
        self.state.connect_delay_ms.store(delay.as_millis().try_into().unwrap(), Relaxed);
    }

    /// Lets everything take this long, in each direction.
    pub(crate) fn delay(&self, delay: Duration) {
        self.state.delay_ms.store(delay.as_millis().try_into().unwrap(), Relaxed);
    }

    /// Lets the server run the next request that contains `text`. Then ends its connection as Supavisor does.
    pub(crate) fn fail_after(&self, text: &'static str) {
        *self.state.fails_after.lock().unwrap() = Some(text);
    }

    /// Returns the requests of each connection since the last call.
    pub(crate) fn take_requests(&self) -> Vec<Vec<String>> {
        self.state.requests.lock().unwrap().iter_mut().map(std::mem::take).collect()
    }
}

impl State {
    async fn carry(self: Arc<Self>, mut near: TcpStream, number: usize, target: u16) {
        tokio::time::sleep(Duration::from_millis(self.connect_delay_ms.load(Relaxed))).await;
        let is_silent = || self.is_cut.load(Relaxed) || number < self.silent_below.load(Relaxed);
        if is_silent() {
            let _ = tokio::io::copy(&mut near, &mut tokio::io::sink()).await;
            return;
        }
        let Ok(mut far) = TcpStream::connect(("127.0.0.1", target)).await else { return };
        near.set_nodelay(true).and_then(|()| far.set_nodelay(true)).unwrap();
        let (mut request, mut response) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        let mut is_doomed = false;
        loop {
            let (bytes, to) = tokio::select! {
                read = near.read(&mut request) => {
                    let bytes = &request[..read.unwrap_or(0)];
                    let text = String::from_utf8_lossy(bytes);
                    is_doomed |= self.fails_after.lock().unwrap().take_if(|part| text.contains(*part)).is_some();
                    self.requests.lock().unwrap()[number].push(text.into());
                    (bytes, &mut far)
                }
                read = far.read(&mut response) => {
                    if is_doomed {
                        return drop(near.write_all(FATAL).await);
                    }
                    (&response[..read.unwrap_or(0)], &mut near)
                }
            };
            if let delay @ 1.. = self.delay_ms.load(Relaxed) {
                tokio::time::sleep(Duration::from_millis(delay)).await;
            }
            if is_silent() {
                return std::future::pending().await;
            }
            if bytes.is_empty() || to.write_all(bytes).await.is_err() {
                return;
            }
        }
    }
}
