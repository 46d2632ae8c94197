//! A small cluster, its links and its faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use bytes::Bytes;
use exosphere::{
    id::{Cause, MessageId, NodeId, PushKey, SessionId, TopicName},
    proto::{
        AttachmentKey, AudienceKey, Budget, Core, CoreEvent, CoreLimits, Detachment, History,
        HistoryReader, Holder, Lane, Older, Page, Position, Reading, Recipients, Selection,
        StartAt, SubscriptionKey, dice::Dice, wire::Frame,
    },
};

/// The length of one simulation step.
const STEP: Duration = Duration::from_millis(25);

/// How long there are faults, and how long the cluster may take to come to rest.
const CHAOS: Duration = Duration::from_secs(4);
const REST_WITHIN: Duration = Duration::from_secs(60);

/// How long it takes to notice that a node cannot be reached.
const NOTICED_AFTER: Duration = Duration::from_secs(1);

/// How many keys there are. Each is used by several nodes.
const KEYS: usize = 6;

/// A node that is alive, and its application.
struct Node {
    core: Core,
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

impl Node {
    fn read_history(&mut self, topic: &TopicName) {
        let mut before = None;
        loop {
            let page = self.core.history(topic, HistoryReader::Application, before.as_ref(), 3);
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
enum Happening {
    /// A frame arrives, if the link is still the same.
    Frame { from: NodeId, to: NodeId, link: u64, bytes: Bytes },
    /// Two nodes can reach each other again.
    Link { a: NodeId, b: NodeId },
    /// A node takes another one for dead, if there is no link.
    Death { node: NodeId, of: NodeId },
}

/// A cluster. All choices come from its seed.
pub(crate) struct Cluster {
    dice: Dice,
    now: Instant,
    begun: Instant,
    nodes: BTreeMap<NodeId, Node>,
    /// The id of the current link between two nodes, stored under both orders of the pair.
    links: BTreeMap<(NodeId, NodeId), u64>,
    /// When the last frame of a lane arrives.
    arrivals: BTreeMap<(NodeId, NodeId, Lane), Instant>,
    happenings: BTreeMap<(Instant, u64), Happening>,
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
    pub(crate) fn new(seed: u64, begun: Instant) -> Self {
        let topic = TopicName::parse("/a").expect("the name is valid");
        let mut cluster = Self {
            dice: Dice::new(seed),
            now: begun,
            begun,
            nodes: BTreeMap::new(),
            links: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            happenings: BTreeMap::new(),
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
        while self.now < self.begun + CHAOS {
            for _ in 0..self.dice.below(3) {
                self.act();
            }
            if self.dice.chance(25) {
                self.fail();
            }
            self.step();
        }
        let ids: Vec<_> = self.nodes.keys().copied().collect();
        for (&a, &b) in ids.iter().flat_map(|a| ids.iter().map(move |b| (a, b))) {
            if a < b && !self.links.contains_key(&(a, b)) {
                self.link(a, b);
            }
        }
        ids.iter().for_each(|&id| self.read(id));
        let latest = self.now + REST_WITHIN;
        loop {
            (0..40).for_each(|_| self.step());
            ids.iter().for_each(|&id| self.read(id));
            match self.check() {
                Ok(published) => return Ok([published, self.crashes, self.cuts]),
                Err(wrong) if self.now >= latest => return Err(wrong),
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
        core.set_history(vec![(all, History::default())], self.now);
        let audience = core.enter_audience(Some(&self.topic), self.now);
        for other in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.plan(0..200, Happening::Link { a: id.min(other), b: id.max(other) });
        }
        let topic = Selection::Topic(self.topic.clone());
        let (worker, _) = core.subscribe_exclusively("work", topic, &StartAt::Oldest, self.now);
        let (read, clients) = (Vec::new(), BTreeMap::new());
        self.nodes
            .insert(id, Node { core, audience, end: None, reader: None, read, worker, clients });
    }

    /// Lets the application or a client on some node do something.
    fn act(&mut self) {
        let (id, now, topic) = (self.some_node(), self.now, self.topic.clone());
        self.count += 1;
        let text = format!("message {}", self.count);
        let (choice, key) = (self.dice.below(10), self.dice.below(KEYS));
        let delay = self.dice.millis(0..3_000);
        let node = self.nodes.get_mut(&id).expect("it is alive");
        let core = &mut node.core;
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
                node.clients.insert(key, session);
            }
            8 => {
                if let Some((key, _)) = node.clients.pop_first() {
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
            0 if self.nodes.len() > 2 => {
                self.crashes += 1;
                self.nodes.remove(&a);
                for other in self.nodes.keys().copied().collect::<Vec<_>>() {
                    self.cut(a.min(other), a.max(other));
                }
            }
            1 if self.nodes.len() < 4 => self.start(),
            _ if a < b && self.links.contains_key(&(a, b)) => {
                self.cuts += 1;
                self.cut(a, b);
                self.plan(100..3_000, Happening::Link { a, b });
            }
            _ => {}
        }
    }

    fn some_node(&mut self) -> NodeId {
        let ids: Vec<_> = self.nodes.keys().copied().collect();
        self.dice.pick(&ids).expect("some node is alive")
    }

    fn plan(&mut self, millis: std::ops::Range<u64>, happening: Happening) {
        let at = self.now + self.dice.millis(millis);
        self.plan_at(at, happening);
    }

    fn plan_at(&mut self, at: Instant, happening: Happening) {
        self.count += 1;
        self.happenings.insert((at, self.count), happening);
    }

    fn link(&mut self, a: NodeId, b: NodeId) {
        if !self.nodes.contains_key(&a) || !self.nodes.contains_key(&b) {
            return;
        }
        self.count += 1;
        self.links.insert((a, b), self.count);
        for (node, peer) in [(a, b), (b, a)] {
            let have = self.nodes[&peer].core.replica().applied().clone();
            let node = self.nodes.get_mut(&node).expect("it is alive");
            node.core.handle_link_up(peer, have, self.now);
        }
    }

    fn cut(&mut self, a: NodeId, b: NodeId) {
        self.links.remove(&(a, b));
        for (node, of) in [(a, b), (b, a)] {
            if let Some(node) = self.nodes.get_mut(&node) {
                node.core.handle_link_down(of);
            }
            self.plan_at(self.now + NOTICED_AFTER, Happening::Death { node, of });
        }
    }

    fn step(&mut self) {
        self.now += STEP;
        while let Some(next) = self.happenings.first_entry()
            && next.key().0 <= self.now
        {
            match next.remove() {
                Happening::Link { a, b } if !self.links.contains_key(&(a, b)) => self.link(a, b),
                Happening::Link { .. } => {}
                Happening::Death { node, of } => {
                    let is_linked = self.links.contains_key(&(node.min(of), node.max(of)));
                    if let Some(node) = self.nodes.get_mut(&node).filter(|_| !is_linked) {
                        node.core.handle_dead(of, self.now);
                    }
                }
                Happening::Frame { from, to, link, bytes } => {
                    let is_up = self.links.get(&(from.min(to), from.max(to))) == Some(&link);
                    if let Some(node) = self.nodes.get_mut(&to).filter(|_| is_up) {
                        let frame = Frame::decode(&bytes).expect("nodes send valid frames");
                        node.core.handle_frame(from, frame, self.now);
                    }
                }
            }
        }
        for node in self.nodes.values_mut() {
            if node.core.poll_timeout().is_some_and(|due| due <= self.now) {
                node.core.handle_timeout(self.now);
            }
            let budget = Budget { messages: 2, bytes: 1 << 20 };
            for read in node.core.read_subscription(node.worker, budget).expect("it has not ended")
            {
                if let Reading::Message { entry, .. } = read {
                    self.worked.extend(entry.message().as_text().map(str::to_owned));
                }
            }
            while let Some(event) = node.core.outputs().events.pop_front() {
                if let CoreEvent::AttachmentEnded { key, .. } = event {
                    node.clients.remove(&key);
                }
            }
        }
        self.send();
    }

    /// Sends what the nodes have for each other. Frames of one lane keep their order.
    fn send(&mut self) {
        for ((a, b), link) in self.links.clone() {
            for (from, to) in [(a, b), (b, a)] {
                for lane in Lane::ALL {
                    let core = &mut self.nodes.get_mut(&from).expect("it has a link").core;
                    for frame in core.poll_transmit(to, lane, 64 << 10, self.now) {
                        let earliest = self.now + self.dice.millis(0..60);
                        let arrival = self.arrivals.entry((from, to, lane)).or_insert(earliest);
                        *arrival = earliest.max(*arrival);
                        let (at, bytes) = (*arrival, frame.to_bytes());
                        self.plan_at(at, Happening::Frame { from, to, link, bytes });
                    }
                }
            }
        }
    }

    /// Lets a node's application read: the history on the first call, and new messages on later calls.
    fn read(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(end) = node.end.clone() else {
            node.read_history(&self.topic);
            return;
        };
        let topic = Selection::Topic(self.topic.clone());
        let begin = || node.core.subscribe(topic, &StartAt::Position(end)).0;
        let key = *node.reader.get_or_insert_with(begin);
        let budget = Budget { messages: 3, bytes: 1 << 20 };
        loop {
            let read = node.core.read_subscription(key, budget).expect("it has not ended");
            if read.is_empty() {
                return;
            }
            node.read.extend(read.into_iter().map(|it| match it {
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
        let texts = |node: &Node| {
            let topics = node.core.replica().topics();
            let log =
                topics.find(&self.topic).into_iter().flat_map(|key| topics.get(key).log.iter());
            let texts = log.filter(|entry| !matches!(entry.to(), Recipients::Only(_)));
            texts.filter_map(|it| Some(it.message().as_text()?.to_owned())).collect::<Vec<_>>()
        };
        let all: BTreeSet<_> = self.nodes.values().flat_map(texts).collect();
        for (text, accepted) in &self.later {
            let is_known = |node: &Node| node.core.replica().known().covers(*accepted);
            if !all.contains(text) && self.nodes.values().any(is_known) {
                return Err(format!("{text:?} is never published"));
            }
        }
        if let Some(text) = all.difference(&self.worked).next() {
            return Err(format!("no exclusive subscription has read {text:?}"));
        }
        let people: BTreeSet<_> =
            self.nodes.values().flat_map(|node| node.clients.values().copied()).collect();
        for (id, node) in &self.nodes {
            let mut read = node.read.clone();
            read.sort_unstable();
            if let Some(pair) = read.windows(2).find(|pair| pair[0] == pair[1]) {
                return Err(format!("{id} reads {:?} twice", pair[0]));
            }
            let read: BTreeSet<_> = read.into_iter().collect();
            if let Some(wrong) = all.symmetric_difference(&read).next() {
                return Err(format!("{id} has read {wrong:?}: {}", read.contains(wrong)));
            }
            let audience = node.core.audience(node.audience).expect("it is in use");
            let shown: BTreeSet<_> = audience.people().flat_map(|it| it.sessions).collect();
            if shown != people {
                return Err(format!("{id} shows {shown:?} instead of {people:?}"));
            }
        }
        Ok(all.len())
    }
}
