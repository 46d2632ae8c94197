//! The machines, their disks, and the application that they run.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::{
    Builder, Discover, Discovery, MessageId, Node, NodeId, PublishError, StartAt, StoreState,
    SubscriptionEvent,
    client::Client,
    live::{self, App, Caller, Channel, Data, State, anyone},
};
use futures_util::FutureExt;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{Cluster, addr},
    deploys::site::{get, serve},
    now,
    record::StepLog,
    spawn,
};

/// A machine that is made anew has a new address.
pub(super) const MACHINES: usize = 40;

pub(super) const LINE: &str = "/line/1";
pub(super) const TIMERS: &str = "/timers";

/// A node in a minority gives no receipt for which a test could wait.
const STOPPED_NODE_SYNCS_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Site {
    pub(super) cluster: Arc<Cluster>,
    /// The lasting minimum of nodes. 1 if there is none.
    pub(super) minimum: usize,
    pub(super) allows_split_brain: bool,
    record: Arc<Mutex<Record>>,
    dir: Arc<tempfile::TempDir>,
}

#[derive(Default)]
pub(super) struct Record {
    pub(super) log: StepLog,
    /// True while handlers do not return.
    pub(super) is_slow: bool,
    pub(super) begun: BTreeSet<u32>,
    pub(super) answered: BTreeSet<u32>,
    pub(super) fired: BTreeMap<String, Firing>,
    /// The nodes that run the job.
    pub(super) jobs: BTreeSet<NodeId>,
    /// The nodes that have had the time to notice that they are below the minimum.
    pub(super) below_minimum: BTreeSet<NodeId>,
    /// The directory of each machine's store.
    disks: BTreeMap<usize, PathBuf>,
    disk_count: usize,
}

/// When a timer has fired, and which nodes have heard it.
pub(super) struct Firing {
    at: Instant,
    copies: BTreeSet<MessageId>,
    heard_by: BTreeSet<NodeId>,
}

/// What a disk had at one time.
pub(super) struct Image(PathBuf);

impl Site {
    pub(super) fn new(cluster: Arc<Cluster>, minimum: usize) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        Self { cluster, minimum, allows_split_brain: false, record: Arc::default(), dir }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    /// Starts a machine, with an empty disk unless it has an `image`.
    pub(super) async fn start(&self, machine: usize, image: Option<Image>) {
        let disk = image.map_or_else(|| self.new_disk(), |image| image.0);
        self.lock().disks.insert(machine, disk.clone());
        let app = App::with_state(self.clone());
        let app = app.channel("/line/{id}", Channel::new(anyone).on("record", record));
        let configure = |builder: Builder| {
            let builder = builder.discover(Discovery::own(Running(Arc::clone(&self.cluster))));
            let builder = builder.allow_split_brain(self.allows_split_brain);
            builder.store(disk).min_nodes(self.minimum).keep_min_nodes(true).mount(app)
        };
        self.cluster.try_start(machine, configure).await.unwrap();
        let machine = self.cluster.machine(machine).unwrap();
        let (site, node) = (self.clone(), machine.node);
        spawn(async move {
            let working = async {
                tokio::join!(site.run_job(&node), site.hear_timers(&node), wait_for_disk(&node))
            };
            machine.dead.run_until_cancelled(working).await;
        });
    }

    /// Returns what a machine's disk has, once it has all that its node knows.
    pub(super) async fn image(&self, machine: usize) -> Image {
        let topic = self.cluster.node(machine).topic("/disks").unwrap();
        loop {
            let receipt = match topic.publish("").await {
                Ok(receipt) => Some(receipt),
                Err(PublishError::NotReady) => None,
                Err(error) => panic!("{error}"),
            };
            let syncing = async {
                let Some(receipt) = receipt else {
                    sleep(STOPPED_NODE_SYNCS_WITHIN).await;
                    return true;
                };
                receipt.durable().await.is_ok()
            };
            let slowing_time = async {
                loop {
                    std::thread::sleep(Duration::from_millis(1));
                    sleep(Duration::from_millis(5)).await;
                }
            };
            let is_synced = tokio::select! {
                biased;
                is_synced = syncing => is_synced,
                never = slowing_time => never,
            };
            let disk = self.lock().disks[&machine].clone();
            let image = Image(self.new_disk());
            if is_synced && image.copy_from(&disk).is_ok() {
                return image;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Drains a machine, and returns its disk.
    ///
    /// While the store closes, virtual time is no faster than real time. Otherwise the node would give up a disk that
    /// is not slow, and end after nodes that have outlived it.
    pub(super) async fn drain(&self, machine: usize) -> Image {
        let node = self.cluster.node(machine);
        let mut until_shutdown = node.topic("/disks").unwrap().subscribe(StartAt::Now);
        let closing = async {
            while until_shutdown.next().await.is_some() {}
            while node.store_state() != Some(StoreState::Closed) {
                std::thread::sleep(Duration::from_millis(1));
                sleep(Duration::from_millis(1)).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            _ = self.cluster.drain(machine) => {}
            () = closing => {}
        }
        let disk = self.lock().disks[&machine].clone();
        let image = Image(self.new_disk());
        image.copy_from(&disk).unwrap();
        image
    }

    pub(super) fn is_ready(&self, machine: usize) -> bool {
        is_ready(&self.cluster.node(machine))
    }

    /// Connects a client, which prefers the machine `first`.
    pub(super) async fn connect(&self, first: usize) -> Client {
        let site = self.clone();
        let dial = move |_port: u16| {
            let ready = site.cluster.running().into_iter().filter(|&it| site.is_ready(it));
            let machine = ready.min_by_key(|&it| it != first);
            let machine = machine.ok_or(io::ErrorKind::ConnectionRefused)?;
            Ok(serve(site.cluster.machine(machine).unwrap(), CancellationToken::new()))
        };
        Client::builder(["ws://127.0.0.1:1/live"]).dial_with(dial).connect().await.unwrap()
    }

    fn new_disk(&self) -> PathBuf {
        let mut record = self.lock();
        record.disk_count += 1;
        self.dir.path().join(record.disk_count.to_string())
    }

    async fn run_job(&self, node: &Node) {
        let job = async |_| {
            self.lock().begin(node.id(), "the job");
            self.lock().jobs.insert(node.id());
            let _running = RunningJob(self, node.id());
            std::future::pending::<()>().await;
        };
        node.run_exclusive("alarms", job).await;
    }

    async fn hear_timers(&self, node: &Node) {
        let mut timers = node.topic(TIMERS).unwrap().subscribe(StartAt::Now);
        while let Some(event) = timers.next().await {
            if let SubscriptionEvent::Message(timer) = event {
                self.lock().hear(node.id(), timer.message.as_text().unwrap(), timer.id);
            }
        }
    }
}

impl Record {
    fn begin(&mut self, node: NodeId, what: &str) {
        let is_below = self.below_minimum.contains(&node);
        self.log.check(!is_below, format!("minimum: {node} begins {what}"));
    }

    /// Several nodes may publish an overdue timer at once. Each reader then gets one of the copies.
    fn hear(&mut self, node: NodeId, timer: &str, copy: MessageId) {
        if !self.fired.contains_key(timer) {
            self.begin(copy.origin, timer);
        }
        let firing = self.fired.entry(timer.to_owned()).or_insert_with(|| Firing {
            at: now(),
            copies: BTreeSet::new(),
            heard_by: BTreeSet::new(),
        });
        let is_late = firing.copies.insert(copy) && firing.at.elapsed() > Duration::from_secs(1);
        self.log.check(!is_late, format!("once: {timer} fires again as {copy}"));
        self.log.check(firing.heard_by.insert(node), format!("once: {node} hears {timer} twice"));
    }
}

impl Image {
    fn copy_from(&self, disk: &Path) -> io::Result<()> {
        fs::create_dir(&self.0)?;
        fs::set_permissions(&self.0, fs::metadata(disk)?.permissions())?;
        for file in fs::read_dir(disk)? {
            let file = file?;
            fs::copy(file.path(), self.0.join(file.file_name()))?;
        }
        Ok(())
    }
}

pub(super) fn is_ready(node: &Node) -> bool {
    get(node, "/healthz").now_or_never().expect("a probe never waits").0 == 200
}

async fn record(State(site): State<Site>, caller: Caller, Data(number): Data<u32>) -> live::Result {
    {
        let (mut record, node) = (site.lock(), caller.cluster().node());
        record.begin(node, "a call");
        record.begun.insert(number);
        let is_answered = record.answered.contains(&number);
        record.log.check(!is_answered, format!("once: {node} runs call {number} after its answer"));
    }
    while site.lock().is_slow {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

struct RunningJob<'a>(&'a Site, NodeId);

impl Drop for RunningJob<'_> {
    fn drop(&mut self) {
        self.0.lock().jobs.remove(&self.1);
    }
}

/// A name service that knows the running machines.
struct Running(Arc<Cluster>);

impl Discover for Running {
    async fn addresses(&self) -> Result<Vec<SocketAddr>, Box<dyn Error + Send + Sync>> {
        Ok(self.0.running().into_iter().map(addr).collect())
    }
}

/// Keeps virtual time from outrunning a node's real disk, for which its answers wait.
async fn wait_for_disk(node: &Node) {
    const STEP: Duration = Duration::from_millis(100);
    const POLLS: u32 = 1_000;
    loop {
        for _ in (0..POLLS).take_while(|_| !node.look(|core| core.is_stored())) {
            std::thread::sleep(STEP / POLLS);
        }
        sleep(STEP).await;
    }
}
