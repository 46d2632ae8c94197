//! A vendor's product at a customer's site: its pods, their name service, and a balancer.

use std::{
    error::Error,
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    Builder, Discover, Discovery, History, License, Node, Pace, ServeError, SigningKey, StartError,
    client::Client,
};
use futures_util::FutureExt;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::account::{calendar, shifted};
use crate::{
    cluster::{Cluster, addr},
    deploys::site::{get, serve},
    spawn,
};

/// Each pod has an address of its own.
pub(super) const MACHINES: usize = 100;

pub(super) const TOPIC: &str = "/kept/news";

/// Returns the vendor's key with this number.
pub(super) fn key(number: u8) -> SigningKey {
    SigningKey::from_bytes([number; 32])
}

/// What the customer deploys.
#[derive(Clone, Debug)]
pub(super) struct Template {
    /// The product's version. It trusts the keys up to this number.
    pub(super) version: u8,
    pub(super) license: Option<License>,
    pub(super) waits: bool,
    pub(super) min_nodes: usize,
    /// How long the name service takes to answer.
    pub(super) lookup: Duration,
    /// By how many seconds the pod's clock is ahead while it starts. Its rank among the pods depends on that clock.
    pub(super) clock_error: i64,
}

impl Template {
    fn configure(&self, builder: Builder, listed: PodList) -> Builder {
        let keys: Vec<_> = (1..=self.version).map(|number| key(number).public_key()).collect();
        let mut builder = builder
            .discover(Discovery::own(NameService { listed, delay: self.lookup }))
            .min_nodes(self.min_nodes)
            .authorize("*", async |_| Ok(()))
            .history("/kept/*", History { messages: 1_000, ..History::default() })
            .max_unlicensed_nodes(1, keys.clone())
            .wait_for_seat(self.waits);
        if let Some(license) = &self.license {
            builder = builder.license(License::verify(license.to_string(), &keys).unwrap());
        }
        builder
    }
}

/// The pods that exist, ready or not.
type PodList = Arc<Mutex<Vec<usize>>>;

struct NameService {
    listed: PodList,
    delay: Duration,
}

impl Discover for NameService {
    async fn addresses(&self) -> Result<Vec<SocketAddr>, Box<dyn Error + Send + Sync>> {
        sleep(self.delay).await;
        Ok(self.listed.lock().unwrap().iter().map(|&pod| addr(pod)).collect())
    }
}

#[derive(Clone)]
pub(super) struct Site {
    pub(super) cluster: Arc<Cluster>,
    listed: PodList,
    /// The template of each pod that was ever started.
    templates: Arc<Mutex<Vec<Template>>>,
    /// How many pods have stopped for lack of a seat.
    refused: Arc<Mutex<u64>>,
}

impl Site {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, listed: Arc::default(), templates: Arc::default(), refused: Arc::default() }
    }

    /// Begins to start a pod at a new address, and returns its number.
    pub(super) fn start(&self, template: &Template) -> usize {
        let mut templates = self.templates.lock().unwrap();
        let pod = templates.len();
        templates.push(template.clone());
        self.list(pod);
        spawn(self.clone().supervise(pod, template.clone()));
        pod
    }

    /// Runs a pod, and removes it if it gets no seat.
    async fn supervise(self, pod: usize, template: Template) {
        let listed = Arc::clone(&self.listed);
        let starting = self.cluster.try_start(pod, |builder| template.configure(builder, listed));
        match with_clock_error(template.clock_error, starting).await {
            Err(StartError::MaxLicenses { .. } | StartError::LicenseNotInForce { .. }) => {}
            Err(other) => panic!("pod {pod} does not start: {other}"),
            Ok(()) => {
                let ended = self.cluster.node(pod).ended().await;
                if !matches!(ended, Err(ServeError::MaxLicenses { .. })) || !self.exists(pod) {
                    return;
                }
                self.cluster.crash(pod);
            }
        }
        self.unlist(pod);
        *self.refused.lock().unwrap() += 1;
    }

    /// Stops a pod as Kubernetes does: after a pause, by a drain.
    pub(super) async fn terminate(&self, pod: usize) {
        sleep(Duration::from_secs(5)).await;
        if let Some(node) = self.node(pod) {
            node.drain(Pace::default()).await;
        }
        self.crash(pod);
    }

    pub(super) fn crash(&self, pod: usize) {
        self.unlist(pod);
        if self.node(pod).is_some() {
            self.cluster.crash(pod);
        }
    }

    pub(super) fn list(&self, pod: usize) {
        self.listed.lock().unwrap().push(pod);
    }

    pub(super) fn unlist(&self, pod: usize) {
        self.listed.lock().unwrap().retain(|other| *other != pod);
    }

    pub(super) fn pods(&self) -> Vec<usize> {
        self.listed.lock().unwrap().clone()
    }

    pub(super) fn exists(&self, pod: usize) -> bool {
        self.pods().contains(&pod)
    }

    pub(super) fn template(&self, pod: usize) -> Template {
        self.templates.lock().unwrap()[pod].clone()
    }

    pub(super) fn refused(&self) -> u64 {
        *self.refused.lock().unwrap()
    }

    /// Returns the node of a pod whose start has returned.
    pub(super) fn node(&self, pod: usize) -> Option<Node> {
        Some(self.cluster.machine(pod)?.node)
    }

    /// Returns why a pod fails its readiness probe, if it does.
    pub(super) fn why_unready(&self, pod: usize) -> Option<String> {
        let Some(node) = self.node(pod) else { return Some("nothing listens".to_owned()) };
        let answer = get(&node, "/healthz").now_or_never().expect("a probe never waits");
        (answer.0 != 200).then_some(answer.1)
    }

    pub(super) fn is_ready(&self, pod: usize) -> bool {
        self.why_unready(pod).is_none()
    }

    pub(super) fn ready(&self) -> Vec<usize> {
        self.pods().into_iter().filter(|&pod| self.is_ready(pod)).collect()
    }

    pub(super) fn unready(&self) -> Vec<usize> {
        self.pods().into_iter().filter(|&pod| !self.is_ready(pod)).collect()
    }

    /// Connects a client through a balancer that prefers the newest ready pod.
    pub(super) async fn connect(&self) -> Client {
        let site = self.clone();
        let dial = move |_port: u16| match site.ready().last() {
            Some(&pod) => Ok(serve(site.cluster.machine(pod).unwrap(), CancellationToken::new())),
            None => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        Client::builder(["ws://127.0.0.1:1/live"]).dial_with(dial).connect().await.unwrap()
    }
}

/// Runs a future, which alone sees a calendar that is wrong by so many seconds.
async fn with_clock_error<F: Future>(seconds: i64, future: F) -> F::Output {
    if seconds == 0 {
        return future.await;
    }
    let mut future = Box::pin(future);
    poll_fn(|cx| {
        let time = calendar();
        exosphere::network::set_calendar(shifted(time, seconds));
        let polled = future.as_mut().poll(cx);
        exosphere::network::set_calendar(time);
        polled
    })
    .await
}
