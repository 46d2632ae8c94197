//! A small cluster, its links and its faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use exosphere::{
    id::{Cause, MessageId, NodeId, PushKey, SessionId, TopicName},
    proto::{
        AttachmentKey, AudienceKey, Budget, Core, CoreEvent, CoreLimits, Detachment, History,
        HistoryReader, Holder, Older, Page, Position, Reading, Recipients, Selection, StartAt,
        SubscriptionKey, dice::Dice,
    },
};

use crate::driver::Driver;

/// The length of one simulation step.
const STEP: Duration = Duration::from_millis(25);

/// How long there are faults, and how long the cluster may take to come to rest.
const CHAOS: Duration = Duration::from_secs(4);
const REST_WITHIN: Duration = Duration::from_secs(60);

/// How long it takes to notice that a node cannot be reached.
const NOTICED_AFTER: Duration = Duration::from_secs(1);

/// How many keys there are. Each is used by several nodes.
const KEYS: usize = 6;

/// The application on a node that is alive.
struct Application {
    audience: AudienceKey,
    /// The position at which the topic's history ended, once the application has read the history.
    end: Option<Position>,
    /// The application's subscription. It is opened some time after the history was read, and starts at `end`.
    reader: Option<SubscriptionKey>,
    read: Vec<String>,
    /// The exclusive subscription, which only one node of the cluster reads at a time.
    worker: SubscriptionKey,
    clients: BTreeMap<AttachmentKey, SessionId>,
}

impl Application {
    fn read_history(&mut self, core: &mut Core, topic: &TopicName) {
        let mut before = None;
        loop {
            let page = core.history(topic, HistoryReader::Application, before.as_ref(), 3);
            let Page { entries, start, end, older, .. } = page;
            let texts = entries.iter().filter_map(|it| it.message().as_text());
            self.read.extend(texts.map(str::to_owned));
            self.end.get_or_insert(end);
            if older != Older::Kept {
                return;
            }
            before = Some(start);
        }
    }
}

/// A planned event.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
enum PlannedEvent {
    /// Two nodes can reach each other again.
    Link { a: NodeId, b: NodeId },
    /// A node takes another one for dead, if there is no link.
    Death { node: NodeId, of: NodeId },
}

/// A cluster. All choices come from its seed.
pub(crate) struct Cluster {
    dice: Dice,
    driver: Driver,
    applications: BTreeMap<NodeId, Application>,
    planned_events: BTreeSet<(Instant, PlannedEvent)>,
    count: u64,
    topic: TopicName,
    /// The text of each scheduled message, and the operation that accepted it.
    later: Vec<(String, MessageId)>,
    /// What the exclusive subscriptions of all nodes have read.
    worked: BTreeSet<String>,
    crashes: usize,
    cuts: usize,
}

impl Cluster {
    pub(crate) fn new(seed: u64) -> Self {
        let topic = TopicName::parse("/a").expect("the name is valid");
        let mut cluster = Self {
            dice: Dice::new(seed),
            driver: Driver::new(),
            applications: BTreeMap::new(),
            planned_events: BTreeSet::new(),
            count: 0,
            topic,
            later: Vec::new(),
            worked: BTreeSet::new(),
            crashes: 0,
            cuts: 0,
        };
        (0..3).for_each(|_| cluster.start());
        cluster
    }

    /// Runs the cluster. Returns how many messages, crashes and cuts there were, or what is wrong in the end.
    pub(crate) fn run(&mut self) -> Result<[usize; 3], String> {
        let calm_from = self.driver.now + CHAOS;
        while self.driver.now < calm_from {
            for _ in 0..self.dice.below(3) {
                self.act();
            }
            if self.dice.chance(25) {
                self.fail();
            }
            self.step();
        }
        let ids = self.driver.nodes();
        for &a in &ids {
            ids.iter().filter(|&&b| a < b).for_each(|&b| self.link(a, b));
        }
        ids.iter().for_each(|&id| self.read(id));
        let latest = self.driver.now + REST_WITHIN;
        loop {
            (0..40).for_each(|_| self.step());
            ids.iter().for_each(|&id| self.read(id));
            match self.check() {
                Ok(published) => return Ok([published, self.crashes, self.cuts]),
                Err(wrong) if self.driver.now >= latest => return Err(wrong),
                Err(_) => {}
            }
        }
    }

    /// Starts a node, which soon has links to all others.
    fn start(&mut self) {
        let id = NodeId::from_bits(self.dice.roll());
        let limits = CoreLimits { session_kept: Duration::from_secs(2), ..CoreLimits::default() };
        let mut core = Core::new(id, limits);
        let all = "*".parse().expect("the pattern is valid");
        core.set_history(vec![(all, History::default())], self.driver.now);
        let audience = core.enter_audience(Some(&self.topic), self.driver.now);
        for other in self.driver.nodes() {
            self.plan(0..200, PlannedEvent::Link { a: id, b: other });
        }
        let topic = Selection::Topic(self.topic.clone());
        let (worker, _) =
            core.subscribe_exclusively("work", topic, &StartAt::Oldest, self.driver.now);
        let (read, clients) = (Vec::new(), BTreeMap::new());
        let application = Application { audience, end: None, reader: None, read, worker, clients };
        self.applications.insert(id, application);
        self.driver.cores.insert(id, core);
    }

    /// Lets the application or a client on some node do something.
    fn act(&mut self) {
        let (id, now, topic) = (self.some_node(), self.driver.now, self.topic.clone());
        self.count += 1;
        let text = format!("message {}", self.count);
        let (choice, key) = (self.dice.below(10), self.dice.below(KEYS));
        let delay = self.dice.millis(0..3_000);
        let clients = &mut self.applications.get_mut(&id).expect("it is alive").clients;
        let core = self.driver.core(id);
        match choice {
            0..=3 => {
                let published =
                    core.publish(&topic, Recipients::Everyone, text.as_str().into(), now);
                published.expect("the message is small");
            }
            4 | 5 => {
                let cause = Cause::published(PushKey::Named(key.to_string().into()));
                let text = format!("key {key}");
                let to = Recipients::Everyone;
                let message = text.as_str().into();
                let published = core.publish_because(&topic, to, message, Some(cause), now);
                published.expect("the message is small");
            }
            6 => {
                let place = (&topic, text.as_str());
                let accepted = core.publish_later(place, &text.as_str().into(), delay, None, now);
                self.later.push((text, accepted.expect("few wait")));
            }
            7 => {
                let session = SessionId::from_bits(self.count.into());
                let key = core.attach(None, session, "/a", &Holder::default(), now).key;
                core.join(session, &topic, now).expect("the session is there");
                clients.insert(key, session);
            }
            8 => {
                if let Some((key, _)) = clients.pop_first() {
                    core.detach(key, Detachment::Lost, Duration::from_secs(2), now);
                }
            }
            _ => self.read(id),
        }
    }

    /// Causes a fault, or starts a node.
    fn fail(&mut self) {
        let (a, b) = (self.some_node(), self.some_node());
        match self.dice.below(4) {
            0 if self.applications.len() > 2 => {
                self.crashes += 1;
                self.applications.remove(&a);
                self.driver.cores.remove(&a);
                for other in self.driver.nodes() {
                    self.cut(a, other);
                }
            }
            1 if self.applications.len() < 4 => self.start(),
            _ if a < b && self.driver.is_linked(a, b) => {
                self.cuts += 1;
                self.cut(a, b);
                self.plan(100..3_000, PlannedEvent::Link { a, b });
            }
            _ => {}
        }
    }

    fn some_node(&mut self) -> NodeId {
        self.dice.pick(&self.driver.nodes()).expect("some node is alive")
    }

    fn plan(&mut self, millis: std::ops::Range<u64>, planned_event: PlannedEvent) {
        self.planned_events.insert((self.driver.now + self.dice.millis(millis), planned_event));
    }

    /// Links two nodes, if both are alive and have no link.
    fn link(&mut self, a: NodeId, b: NodeId) {
        let are_alive = self.applications.contains_key(&a) && self.applications.contains_key(&b);
        if are_alive && !self.driver.is_linked(a, b) {
            self.driver.link(a, b);
        }
    }

    fn cut(&mut self, a: NodeId, b: NodeId) {
        self.driver.cut(a, b);
        let noticed_at = self.driver.now + NOTICED_AFTER;
        for (node, of) in [(a, b), (b, a)] {
            self.planned_events.insert((noticed_at, PlannedEvent::Death { node, of }));
        }
    }

    fn step(&mut self) {
        self.driver.now += STEP;
        let now = self.driver.now;
        let due: Vec<_> = self.planned_events.extract_if(.., |(at, _)| *at <= now).collect();
        for (at, planned_event) in due {
            self.driver.deliver_due(at);
            match planned_event {
                PlannedEvent::Link { a, b } => self.link(a, b),
                PlannedEvent::Death { node, of } => self.driver.declare_dead(node, of),
            }
        }
        self.driver.deliver_due(now);
        for (&id, application) in &mut self.applications {
            self.driver.run_timer(id);
            let budget = Budget { messages: 2, bytes: 1 << 20 };
            let readings = self.driver.core(id).read_subscription(application.worker, budget);
            for read in readings.expect("it has not ended") {
                if let Reading::Message { entry, .. } = read {
                    self.worked.extend(entry.message().as_text().map(str::to_owned));
                }
            }
            for event in self.driver.take_events(id) {
                if let CoreEvent::AttachmentEnded { key, .. } = event {
                    application.clients.remove(&key);
                }
            }
        }
        for wire in self.driver.wires() {
            self.driver.transmit(wire, 64 << 10, |sent| sent.due += self.dice.millis(0..60));
        }
    }

    /// Lets a node's application read: the history on the first call, and new messages on later calls.
    fn read(&mut self, id: NodeId) {
        let Some(application) = self.applications.get_mut(&id) else { return };
        let core = self.driver.core(id);
        let Some(end) = application.end.clone() else {
            application.read_history(core, &self.topic);
            return;
        };
        let topic = Selection::Topic(self.topic.clone());
        let begin = || core.subscribe(topic, &StartAt::Position(end)).0;
        let key = *application.reader.get_or_insert_with(begin);
        let budget = Budget { messages: 3, bytes: 1 << 20 };
        loop {
            let read = core.read_subscription(key, budget).expect("it has not ended");
            if read.is_empty() {
                return;
            }
            application.read.extend(read.into_iter().map(|it| match it {
                Reading::Message { entry, .. } => {
                    entry.message().as_text().unwrap_or("").to_owned()
                }
                gap => format!("{gap:?}"),
            }));
        }
    }

    /// Checks that each application has read everything once, and sees the same people. Returns how many messages
    /// there were.
    fn check(&self) -> Result<usize, String> {
        let texts = |core: &Core| {
            let topics = core.replica().topics();
            let log =
                topics.find(&self.topic).into_iter().flat_map(|key| topics.get(key).log.iter());
            let texts = log.filter(|entry| !matches!(entry.to(), Recipients::Only(_)));
            texts.filter_map(|it| Some(it.message().as_text()?.to_owned())).collect::<Vec<_>>()
        };
        let all: BTreeSet<_> = self.driver.cores.values().flat_map(texts).collect();
        for (text, accepted) in &self.later {
            let is_known = |core: &Core| core.replica().known().covers(*accepted);
            if !all.contains(text) && self.driver.cores.values().any(is_known) {
                return Err(format!("{text:?} is never published"));
            }
        }
        if let Some(text) = all.difference(&self.worked).next() {
            return Err(format!("no exclusive subscription has read {text:?}"));
        }
        let clients = self.applications.values().flat_map(|application| &application.clients);
        let people: BTreeSet<_> = clients.map(|(_, &session)| session).collect();
        for (id, application) in &self.applications {
            let mut read = application.read.clone();
            read.sort_unstable();
            if let Some(pair) = read.windows(2).find(|pair| pair[0] == pair[1]) {
                return Err(format!("{id} reads {:?} twice", pair[0]));
            }
            let read: BTreeSet<_> = read.into_iter().collect();
            if let Some(wrong) = all.symmetric_difference(&read).next() {
                return Err(format!("{id} has read {wrong:?}: {}", read.contains(wrong)));
            }
            let audience =
                self.driver.cores[id].audience(application.audience).expect("it is in use");
            let shown: BTreeSet<_> = audience.people().flat_map(|it| it.sessions).collect();
            if shown != people {
                return Err(format!("{id} shows {shown:?} instead of {people:?}"));
            }
        }
        Ok(all.len())
    }
}
