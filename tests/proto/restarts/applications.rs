//! The applications and clients of a cluster, its faults, and what they have seen.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use exosphere::{
    id::{Cause, PushKey, SessionId, TopicName},
    proto::{
        AttachmentKey, Budget, CloseReason, Entry, HistoryReader, Holder, Position, Reading,
        Recipients, Selection, StartAt, SubscriptionKey,
    },
};

use crate::nodes::{Nodes, Plan, STEP};

pub(crate) const ALL: Budget = Budget { messages: usize::MAX, bytes: usize::MAX };

/// The session that lasts for the whole run.
const SESSION: SessionId = SessionId::from_bits(1);

/// The delay of a scheduled message.
const DELAY: Duration = Duration::from_secs(4);

pub(crate) fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("a name")
}

/// Returns the number that is the text of a message.
pub(crate) fn number(entry: &Entry) -> u64 {
    entry.message().as_text().and_then(|text| text.parse().ok()).expect("a number")
}

/// Returns whether the dates of two messages differ by the life of a key.
pub(crate) fn are_far_apart(one: Option<Duration>, other: Option<Duration>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.abs_diff(other).as_secs() > 590)
}

/// What one reader has got.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) numbers: Vec<u64>,
    pub(crate) has_gap: bool,
}

/// The application on one node.
pub(crate) struct Application {
    /// A subscription to `/news`, what it has read, and the first message that it must read.
    news: SubscriptionKey,
    pub(crate) got: Received,
    pub(crate) due_from: Option<u64>,
    /// The exclusive subscription to `/orders`, and when it begins.
    worker: Option<SubscriptionKey>,
    works_from: Instant,
}

pub(crate) struct World {
    pub(crate) nodes: Nodes,
    pub(crate) plan: Plan,
    pub(crate) applications: Vec<Application>,
    count: u64,
    /// When some node last had no link to another.
    split_at: Instant,
    /// The messages of each topic, each with the latest one that its node had.
    pub(crate) published: BTreeMap<&'static str, BTreeMap<u64, Option<u64>>>,
    /// The messages of nodes that had not caught up, and whose clocks may be wrong.
    pub(crate) misdated: BTreeSet<u64>,
    /// The messages that two nodes have published.
    pub(crate) twins: BTreeSet<u64>,
    /// Those that wrong clocks have dated ten minutes apart. They count as two messages.
    pub(crate) misdated_twins: BTreeSet<u64>,
    pub(crate) cancelled: BTreeSet<u64>,
    /// The scheduled messages that may still be cancelled, and when they were scheduled.
    waiting: Vec<(u64, Instant)>,
    pub(crate) worked: Received,
    /// A client that has only a position, such as an `EventSource`.
    token: Position,
    pub(crate) by_token: Received,
    pub(crate) longest_token: usize,
    /// The node and the attachment of the lasting session.
    attached: Option<(usize, AttachmentKey)>,
    pub(crate) by_session: Received,
}

impl World {
    pub(crate) fn new(seed: u64, plan: Plan) -> Self {
        let nodes = Nodes::new(seed, plan);
        let mut world = Self {
            split_at: nodes.now(),
            nodes,
            plan,
            applications: Vec::new(),
            count: 1,
            published: ["/chat", "/price", "/news", "/orders", "/later"]
                .map(|name| (name, BTreeMap::new()))
                .into(),
            misdated: BTreeSet::new(),
            twins: BTreeSet::new(),
            misdated_twins: BTreeSet::new(),
            cancelled: BTreeSet::new(),
            waiting: Vec::new(),
            worked: Received::default(),
            token: Position::new(),
            by_token: Received::default(),
            longest_token: 0,
            attached: None,
            by_session: Received::default(),
        };
        (0..3).for_each(|at| world.start(at));
        world.applications[0].works_from = world.nodes.now();
        let now = world.nodes.now();
        let core = world.nodes.core(0);
        world.attached =
            Some((0, core.attach(None, SESSION, "/chat", &Holder::default(), now).key));
        core.join(SESSION, &topic("/chat"), now).expect("there is room");
        world.rest(Duration::from_secs(4));
        world
    }

    pub(crate) fn start(&mut self, at: usize) {
        self.nodes.start(at);
        self.split_at = self.nodes.now();
        let news = self.nodes.core(at).subscribe(Selection::Topic(topic("/news")), &StartAt::Now).0;
        let works_from = self.nodes.now() + self.nodes.dice.millis(0..2) * 7_000;
        let application = Application {
            news,
            got: Received::default(),
            due_from: None,
            worker: None,
            works_from,
        };
        match self.applications.get_mut(at) {
            Some(earlier) => *earlier = application,
            None => self.applications.push(application),
        }
    }

    /// Kills a node and starts another one, once that loses nothing.
    pub(crate) fn restart(&mut self, at: usize) {
        for _ in 0..600 {
            if self.nodes.is_settled() {
                break;
            }
            self.step(false);
        }
        self.attached.take_if(|(node, _)| *node == at);
        self.start(at);
    }

    pub(crate) fn run(&mut self) {
        if self.plan.has_long_cut {
            self.cut_for_long();
        }
        for _ in 0..=self.plan.restarts {
            let at = self.nodes.dice.below(3);
            let is_alone = self.nodes.is_settled() && self.nodes.dice.chance(300);
            let until = self.nodes.now() + self.nodes.dice.millis(500..8_000);
            if is_alone && self.plan.has_pauses && self.nodes.dice.chance(600) {
                self.nodes.all[at].paused_until = until + DELAY / 2;
            } else if is_alone && self.plan.has_cuts && self.waiting.is_empty() {
                self.nodes.all[at].cut_until = until;
            } else {
                self.restart(at);
            }
            let time = self.nodes.dice.millis(300..3_000);
            self.work_for(time);
        }
    }

    /// Cuts a node off until both sides have forgotten each other. Meanwhile, a node whose journal was empty
    /// publishes, and is restarted. With stores, that may be the node that is cut off.
    fn cut_for_long(&mut self) {
        let fresh = 1 + self.nodes.dice.below(2);
        self.restart(fresh);
        self.applications[fresh].works_from += self.plan.dead_kept * 4; // A worker writes operations.
        self.rest(Duration::from_secs(3));
        let is_cut_itself = self.plan.has_stores && self.nodes.dice.chance(500);
        let cut = if is_cut_itself { fresh } else { 3 - fresh };
        let until = self.nodes.now() + self.plan.dead_kept * 2;
        self.nodes.all[cut].cut_until = until;
        self.step(false);
        self.publish(fresh, "/chat", None);
        self.rest(Duration::from_secs(2));
        self.start(fresh);
        self.nodes.all[cut].cut_until = until; // A restart does not end the cut.
        self.rest(self.plan.dead_kept * 3);
    }

    pub(crate) fn work_for(&mut self, time: Duration) {
        for _ in 0..time.div_duration_f32(STEP) as usize {
            let at = self.nodes.dice.below(3);
            if self.nodes.runs(at) {
                self.act(at);
            }
            self.step(false);
        }
    }

    /// Lets time pass in which nothing is published, and all readers read.
    pub(crate) fn rest(&mut self, time: Duration) {
        (0..time.div_duration_f32(STEP) as usize).for_each(|_| self.step(true));
    }

    fn act(&mut self, at: usize) {
        let now = self.nodes.now();
        match self.nodes.dice.below(12) {
            0..3 => self.publish(at, "/chat", None),
            3 => self.publish(at, "/price", None),
            4 => self.publish(at, "/news", None),
            5 => self.publish(at, "/orders", None),
            6 if self.nodes.runs((at + 1) % 3) => {
                // Two nodes publish one message before they hear of each other.
                let cause = Cause::published(PushKey::Named(self.count.to_string().into()));
                self.publish(at, "/chat", Some(cause.clone()));
                let (to, text) = (Recipients::Everyone, (self.count - 1).to_string());
                let other = self.nodes.core((at + 1) % 3);
                other
                    .publish_because(&topic("/chat"), to, text.into(), Some(cause), now)
                    .expect("room");
                self.published.entry("/chat").or_default().insert(self.count - 1, None);
                self.twins.insert(self.count - 1);
                let [one, other] = [at, (at + 1) % 3].map(|at| {
                    let reader = HistoryReader::Application;
                    self.nodes.core(at).history(&topic("/chat"), reader, None, 1).entries[0]
                        .keyed_at()
                });
                if are_far_apart(one, other) {
                    self.misdated_twins.insert(self.count - 1);
                }
            }
            7 if self.nodes.is_settled() && !self.plan.has_wrong_clocks => {
                let name = self.count.to_string();
                let later = (&topic("/news"), &*name);
                self.nodes
                    .core(at)
                    .publish_later(later, &name.clone().into(), DELAY, None, now)
                    .expect("room");
                self.waiting.push((self.count, now));
                self.count += 1;
            }
            8 if self.plan.has_wrong_clocks => {
                let today = self.nodes.clock();
                self.nodes.core(at).set_calendar(today, now);
            }
            9 => self.come_back_with_token(at),
            10 if self.nodes.dice.chance(200) && self.nodes.is_settled() => self.attached = None,
            _ => {}
        }
    }

    fn publish(&mut self, at: usize, name: &'static str, cause: Option<Cause>) {
        if self.plan.has_wrong_clocks && self.nodes.now() < self.split_at + Duration::from_secs(1) {
            self.misdated.insert(self.count);
        }
        let now = self.nodes.now();
        let core = self.nodes.core(at);
        let page = core.history(&topic(name), HistoryReader::Application, None, 1);
        let text = self.count.to_string();
        core.publish_because(&topic(name), Recipients::Everyone, text.into(), cause, now)
            .expect("room");
        let before = page.entries.first().map(|entry| number(entry));
        self.published.entry(name).or_default().insert(self.count, before);
        self.count += 1;
    }

    fn step(&mut self, is_resting: bool) {
        if !self.nodes.is_whole() {
            self.split_at = self.nodes.now();
        }
        self.nodes.step();
        self.cancel();
        for at in 0..self.applications.len() {
            if self.nodes.runs(at) {
                self.read(at);
            }
        }
        self.read_as_session();
        if is_resting && self.nodes.dice.chance(30) {
            let at = self.nodes.dice.below(3);
            self.come_back_with_token(at);
        }
    }

    /// Cancels the scheduled messages whose delay is half over, on a node that runs.
    fn cancel(&mut self) {
        let now = self.nodes.now();
        for (number, _) in self.waiting.extract_if(.., |(_, since)| now >= *since + DELAY / 2) {
            let at = (0..3).find(|&at| self.nodes.runs(at)).expect("one node stands still at most");
            let is_known =
                self.nodes.core(at).cancel_later(&topic("/news"), &number.to_string(), now);
            // A node that has just started may not reach the others in time.
            if is_known == Ok(true) && (0..3).any(|other| self.nodes.is_linked(at, other)) {
                self.cancelled.insert(number);
            }
        }
    }

    fn read(&mut self, at: usize) {
        let (now, is_whole) = (self.nodes.now(), self.nodes.is_whole());
        let (core, application) = (self.nodes.core(at), &mut self.applications[at]);
        if is_whole {
            application.due_from.get_or_insert(self.count);
        }
        let is_worker = at == 0 || !self.plan.has_one_worker;
        if is_worker && application.worker.is_none() && now >= application.works_from {
            let orders = Selection::Topic(topic("/orders"));
            application.worker =
                Some(core.subscribe_exclusively("a", orders, &StartAt::Now, now).0);
        }
        let readers = [
            (Some(application.news), &mut application.got),
            (application.worker, &mut self.worked),
        ];
        for (key, got) in readers {
            while let Some(read) =
                key.and_then(|key| core.read_subscription(key, ALL)).filter(|read| !read.is_empty())
            {
                for reading in read {
                    match reading {
                        Reading::Message { entry, .. } => got.numbers.push(number(&entry)),
                        _ => got.has_gap = true,
                    }
                }
            }
        }
        let news = application.got.numbers.iter().rev().take(8);
        let later = news
            .filter(|number| !self.published["/news"].contains_key(number))
            .map(|&number| (number, None));
        let later: Vec<_> = later.collect();
        self.published.entry("/later").or_default().extend(later);
    }

    /// Reads as the lasting session. Its client confirms each batch, and moves only when all nodes know that.
    fn read_as_session(&mut self) {
        let now = self.nodes.now();
        if self.attached.is_none() && self.nodes.is_settled() {
            let at = self.nodes.dice.below(3);
            let attached = self.nodes.core(at).attach(
                Some(SESSION),
                SESSION,
                "/chat",
                &Holder::default(),
                now,
            );
            self.by_session.has_gap |= !attached.resumed;
            self.attached = Some((at, attached.key));
        }
        let Some((at, key)) = self.attached.filter(|&(at, _)| self.nodes.runs(at)) else { return };
        let core = self.nodes.core(at);
        let batch = core.read(key, ALL);
        self.by_session.numbers.extend(batch.entries.iter().map(|entry| number(entry)));
        self.by_session.has_gap |= !batch.gaps.is_empty();
        if let Some(mark) = core.mark(key) {
            core.acknowledge(key, mark);
        }
        if core.session_of(key).is_none() {
            self.attached = None;
        }
    }

    /// Reads with a new session from the client's position on.
    pub(crate) fn come_back_with_token(&mut self, at: usize) {
        if !self.nodes.is_settled() {
            return; // A node lets clients in once it has caught up.
        }
        let (now, chat) = (self.nodes.now(), topic("/chat"));
        let session = SessionId::from_bits(u128::from(self.nodes.dice.roll()) << 8);
        let core = self.nodes.core(at);
        let key = core.attach(None, session, "/chat", &Holder::default(), now).key;
        core.resume_at(session, &chat, &self.token);
        core.join(session, &chat, now).expect("there is room");
        let batch = core.read(key, ALL);
        self.by_token.numbers.extend(batch.entries.iter().map(|entry| number(entry)));
        self.by_token.has_gap |= !batch.gaps.is_empty();
        let token = core.given(key, &chat).expect("it has joined").token();
        self.longest_token = self.longest_token.max(token.len());
        // Without a token, the client begins with the next message.
        self.token = token.parse().unwrap_or_else(|_| core.replica().applied().clone());
        core.close(session, CloseReason::Client, now);
    }
}
