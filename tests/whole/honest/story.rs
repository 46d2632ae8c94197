//! What happens to the machines, and what their nodes must report then.

use std::{collections::BTreeSet, time::Duration};

use exosphere::NodeId;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::site::{Image, LINE, MACHINES, Site, TIMERS};
use crate::{
    cluster::{Cluster, addr, try_until},
    dice::Dice,
    net::NetConditions,
};

const SECOND: Duration = Duration::from_secs(1);
const REPORTED_WITHIN: Duration = Duration::from_secs(30);
const NOTICED_WITHIN: Duration = Duration::from_secs(6);

struct Story {
    site: Site,
    dice: Dice,
    /// How many machines, calls and timers there have been.
    machines: usize,
    numbers: u32,
}

pub(super) async fn run(seed: u64, mut dice: Dice) -> Site {
    let size = 2 + dice.below(4) as usize;
    let minimum = if size > 2 && dice.happens(500) { size / 2 + 1 } else { 1 };
    let cluster = Cluster::new(MACHINES, NetConditions::CALM, Dice::new(dice.below(u64::MAX)));
    let mut story = Story { site: Site::new(cluster, minimum), dice, machines: 0, numbers: 0 };
    story.site.allows_split_brain = seed.is_multiple_of(3);
    let rule = if story.site.allows_split_brain { "goes on" } else { "stops" };
    story
        .step("starts", format!("{size} machines, of which {minimum} must run. A minority {rule}"));
    for _ in 0..size {
        story.add_machine().await;
    }
    story.until_all_is_well().await;
    if minimum > 1 {
        story.split().await;
        story.until_all_is_well().await;
    }
    for _ in 0..3 {
        match story.dice.below(9) {
            0 | 1 => story.crash().await,
            2 => story.deploy().await,
            3 => story.split().await,
            4 => story.outlive().await,
            5 => story.stop_all().await,
            6 => story.stop_in_turn().await,
            _ => story.start_old_disk_first().await,
        }
        story.until_all_is_well().await;
    }
    story.site
}

impl Story {
    /// A machine crashes. Another one may restart meanwhile. Then it returns, is replaced, or is dismissed.
    async fn crash(&mut self) {
        let (lost, mut other) = self.pick_two();
        let old = self.site.image(lost).await;
        sleep(self.dice.between(Duration::ZERO, 5 * SECOND)).await;
        let (id, image) = (self.id(lost), self.power_off(lost).await);
        self.until_missing(&self.running(), &[lost]).await;
        if self.running().len() > self.site.minimum {
            other = self.restart(other).await;
            sleep(NOTICED_WITHIN).await;
            self.until_missing(&self.running(), &[lost]).await;
        }
        match self.dice.below(4) {
            0 => self.start(lost, image).await,
            1 => self.start(lost, old).await,
            2 => _ = self.add_machine().await,
            _ => {
                self.step("dismissals", format!("{other} dismisses {lost}"));
                self.check(
                    self.site.cluster.node(other).dismiss_member(id),
                    "honest: no dismissal",
                );
                self.until_missing(&self.running(), &[]).await;
                self.add_machine().await;
            }
        }
    }

    /// Restarts a machine after a crash or a drain, or replaces it. Returns the machine that runs then.
    async fn restart(&mut self, machine: usize) -> usize {
        let way = self.dice.below(4);
        self.step("restarts", format!("{machine} restarts in way {way}"));
        let image =
            if way == 0 { self.power_off(machine).await } else { self.drain(machine).await };
        sleep(self.dice.between(Duration::ZERO, 4 * SECOND)).await;
        match way {
            0 | 1 => self.start(machine, image).await,
            2 => self.site.start(machine, None).await,
            _ => return self.add_machine().await,
        }
        machine
    }

    /// Replaces each machine by one with a new address and an empty disk.
    async fn deploy(&mut self) {
        let (site, has_surge) = (self.site.clone(), self.dice.happens(500));
        self.step("deploys", format!("a deploy begins, with a surge: {has_surge}"));
        let deploying = async {
            for old in self.running() {
                if !has_surge {
                    self.site.cluster.drain(old).await;
                }
                let new = self.add_machine().await;
                self.until("ready: a new node", |story| story.site.is_ready(new)).await;
                if has_surge {
                    self.site.cluster.drain(old).await;
                }
            }
            sleep(NOTICED_WITHIN).await;
        };
        let watching = try_until(3_600 * SECOND, || {
            let mut nodes = site.cluster.running().into_iter().map(|it| site.cluster.node(it));
            let is_calm = nodes.all(|node| node.missing_members().is_empty());
            site.lock().log.check(is_calm, "honest: a deploy shows a missing member");
            false
        });
        tokio::select! { biased; () = deploying => {}, _ = watching => {} }
    }

    async fn split(&mut self) {
        let all = self.shuffled(self.running());
        let (few, many) = all.split_at(1 + self.dice.below(all.len() as u64 / 2) as usize);
        let device = self.site.connect(few[0]).await;
        let line = device.subscribe(LINE).await.unwrap();
        let has_minority = self.stops_minority(all.len());
        // Otherwise both sides would fire it.
        let timer = if self.site.minimum > 1 || has_minority {
            Some(self.set_timer(few[0]).await)
        } else {
            None
        };
        self.step("splits", format!("{few:?} and {many:?} are split"));
        self.site.cluster.net.split(few, many);
        sleep(NOTICED_WITHIN).await;

        let wins_tie = few.len() == many.len() && self.site.is_ready(few[0]);
        let (minority, majority) = if wins_tie { (many, few) } else { (few, many) };
        let stopped = [(minority, has_minority), (majority, false)].into_iter();
        let stopped = stopped.filter(|(side, stops)| *stops || side.len() < self.site.minimum);
        let below = Vec::from_iter(stopped.flat_map(|(side, _)| side.iter().copied()));
        let kind = if self.site.minimum > 1 { "minimum" } else { "minority" };
        for &machine in &below {
            self.step("minimums", format!("{machine} is below the minimum"));
            let id = self.id(machine);
            self.site.lock().below_minimum.insert(id);
            let is_working = self.site.lock().jobs.contains(&id) || self.site.is_ready(machine);
            self.check(!is_working, format!("minimum: {machine} is ready, or runs the job"));
        }
        let number = self.next_number();
        let calling = line.call_within::<()>("record", number, 120 * SECOND);
        let healing = async {
            self.until_missing(few, many).await;
            self.until_missing(many, few).await;
            let have_warned = |story: &Self| below.iter().all(|&it| story.warns(it, kind));
            self.until("honest: no warning names the minimum", have_warned).await;
            self.site.lock().below_minimum.clear();
            self.site.cluster.net.heal();
        };
        let (answer, ()) = tokio::join!(calling, healing);
        self.check(answer.is_ok(), format!("answer: {answer:?}"));
        if let Some(timer) = timer {
            self.until_fired(&timer).await;
        }
    }

    /// The machines crash one after another, and the last one starts first.
    async fn outlive(&mut self) {
        let (mut stopped, is_outnumbered) = (Vec::new(), self.stops_minority(self.running().len()));
        for machine in self.shuffled(self.running()) {
            stopped.push((machine, self.power_off(machine).await));
            sleep(NOTICED_WITHIN).await;
        }
        let (last, image) = stopped.pop().unwrap();
        self.step("survivors", format!("{last} has outlived the others"));
        self.start(last, image).await;
        if self.site.minimum == 1 {
            let runs = try_until(10 * SECOND, || !self.site.lock().jobs.is_empty()).await;
            let what = format!("held: a last survivor runs the job after {runs:?}");
            self.check(runs.is_none() == is_outnumbered, what);
        }
        self.until_missing(&[last], &Vec::from_iter(stopped.iter().map(|(it, _)| *it))).await;
        self.start_in_any_order(stopped).await;
    }

    /// The machines are drained in turn. All but the last one start again, and those are a majority.
    async fn stop_in_turn(&mut self) {
        self.step("stops", "the machines are drained in turn".to_owned());
        let mut stopped = Vec::new();
        for machine in self.shuffled(self.running()) {
            stopped.push((machine, self.drain(machine).await));
        }
        let (last, image) = stopped.pop().unwrap();
        self.start_in_any_order(stopped).await;
        if self.running().len() > 1 {
            self.until("held: a majority waits", |story| !story.site.lock().jobs.is_empty()).await;
        }
        self.start(last, image).await;
    }

    /// All machines are drained at once, and the one that has ended last starts first. Of three or more, it waits.
    async fn stop_all(&mut self) {
        self.step("stops", "all machines are drained".to_owned());
        let drain = async |machine| (machine, self.drain(machine).await);
        let draining = FuturesUnordered::from_iter(self.running().into_iter().map(drain));
        let mut stopped: Vec<_> = draining.collect().await;
        let (last, image) = stopped.pop().unwrap();
        self.start(last, image).await;
        sleep(NOTICED_WITHIN).await;
        let missing = self.site.cluster.node(last).missing_members();
        let awaited = if self.stops_minority(stopped.len() + 1) { stopped.len() } else { 0 };
        self.check(
            missing.len() == awaited,
            format!("honest: after the drains, {missing:?} are missing"),
        );
        self.check(
            self.site.is_ready(last) == (awaited == 0 && self.site.minimum == 1),
            "minimum: a lone store",
        );
        self.start_in_any_order(stopped).await;
    }

    /// A machine crashes with an open call and a timer, which the others finish. After a power cut, it starts first.
    async fn start_old_disk_first(&mut self) {
        let (stale, other) = self.pick_two();
        let device = self.site.connect(self.dice.pick(&[stale, other])).await;
        let line = device.subscribe(LINE).await.unwrap();
        let (timer, number) = (self.set_timer(other).await, self.next_number());
        self.site.lock().is_slow = true;
        let calling = line.call_within::<()>("record", number, 60 * SECOND);
        let crashing = async {
            self.until("answer: no run", |story| story.site.lock().begun.contains(&number)).await;
            sleep(SECOND / 4).await;
            let image = self.power_off(stale).await;
            self.site.lock().is_slow = false;
            image
        };
        let (answer, old) = tokio::join!(calling, crashing);
        self.check(answer.is_ok(), format!("answer: {answer:?}"));
        self.site.lock().answered.insert(number);
        self.until_fired(&timer).await;
        let _device = self.dice.happens(500).then_some((device, line));
        sleep(SECOND).await;

        let (others, mut stopped) = (self.running(), Vec::new());
        for &machine in &others {
            stopped.push((machine, self.site.image(machine).await));
        }
        others.iter().for_each(|&machine| self.site.cluster.crash(machine));
        self.step("old_disks", format!("after a power cut, {stale} starts first"));
        self.start(stale, old).await;
        let newcomer = if self.dice.happens(400) { Some(self.add_machine().await) } else { None };
        self.until_missing(&self.running(), &others).await;
        let warns = |story: &Self| story.warns(stale, "held") || story.warns(stale, "minority");
        self.until("honest: no warning of held work", warns).await;
        let is_held = self.site.lock().jobs.is_empty();
        self.check(is_held, "held: an old disk runs the job");
        if self.dice.happens(300) {
            self.step("dismissals", format!("{stale} dismisses the others"));
            self.site.lock().fired.remove(&timer); // Nobody knows any more that it has fired.
            let node = self.site.cluster.node(stale);
            for member in node.missing_members() {
                node.dismiss_member(member.id.parse().unwrap());
            }
            if self.running().len() >= self.site.minimum {
                self.until("held: no job", |story| !story.site.lock().jobs.is_empty()).await;
            }
            stopped.clear();
            for _ in others {
                self.add_machine().await;
            }
        }
        self.start_in_any_order(stopped).await;
        if let Some(newcomer) = newcomer {
            self.site.cluster.drain(newcomer).await;
        }
    }

    /// Waits until no node reports anything, and checks that they work.
    async fn until_all_is_well(&mut self) {
        let all = self.running();
        self.until("ready: no cluster", |story| story.site.cluster.see_each_other(&all)).await;
        self.until_missing(&all, &[]).await;
        let is_calm = |story: &Self| all.iter().all(|&it| story.warnings(it).is_empty());
        self.until("honest: a warning remains", is_calm).await;
        self.until("held: not one job", |story| story.site.lock().jobs.len() == 1).await;
        let number = self.next_number();
        let first = self.dice.pick(&all);
        let calling = async {
            let device = self.site.connect(first).await;
            device.subscribe(LINE).await.unwrap().call::<()>("record", number).await
        };
        let answer = timeout(10 * SECOND, calling).await;
        self.check(matches!(answer, Ok(Ok(()))), format!("answer: {answer:?}"));
        self.site.lock().answered.insert(number);
        sleep(2 * SECOND).await;
    }

    /// Waits until each of the `machines` reports exactly those that are `lost`, and warns of them.
    async fn until_missing(&self, machines: &[usize], lost: &[usize]) {
        let addresses = BTreeSet::from_iter(lost.iter().map(|&it| addr(it).to_string()));
        let is_true = |story: &Self, machine| {
            let missing = story.site.cluster.node(machine).missing_members();
            missing.len() == lost.len()
                && missing.iter().all(|member| addresses.contains(&member.address))
                && story.warns(machine, "missing") != lost.is_empty()
        };
        let what = format!("honest: {machines:?} do not report {lost:?} as missing");
        self.until(&what, |story| machines.iter().all(|&it| is_true(story, it))).await;
    }

    async fn until_fired(&self, timer: &str) {
        self.until("held: a timer waits", |story| story.site.lock().fired.contains_key(timer))
            .await;
    }

    async fn until(&self, broken: &str, is_so: impl Fn(&Self) -> bool) {
        for _ in 0..4 * REPORTED_WITHIN.as_secs() {
            if is_so(self) {
                return;
            }
            sleep(SECOND / 4).await;
        }
        let reports = self.running().into_iter().map(|machine| {
            let missing = self.site.cluster.node(machine).missing_members();
            format!("\n{machine}: {missing:?} {:?}", self.warnings(machine))
        });
        self.check(false, format!("{broken}{}", String::from_iter(reports)));
        self.site.lock().log.conclude();
    }

    async fn set_timer(&mut self, machine: usize) -> String {
        let name = format!("timer {}", self.next_number());
        let topic = self.site.cluster.node(machine).topic(TIMERS).unwrap();
        topic.publish_in(&name, 10 * SECOND, name.clone()).await.unwrap();
        name
    }

    async fn add_machine(&mut self) -> usize {
        let machine = self.machines;
        self.machines += 1;
        self.site.start(machine, None).await;
        self.step("newcomers", format!("{machine} is new, as {}", self.id(machine)));
        machine
    }

    async fn start(&self, machine: usize, image: Image) {
        self.site.start(machine, Some(image)).await;
        self.step("starts", format!("{machine} has started as {}", self.id(machine)));
    }

    async fn start_in_any_order(&mut self, stopped: Vec<(usize, Image)>) {
        for (machine, image) in self.shuffled(stopped) {
            sleep(self.dice.between(Duration::ZERO, 5 * SECOND)).await;
            self.start(machine, image).await;
        }
    }

    async fn power_off(&self, machine: usize) -> Image {
        let image = self.site.image(machine).await;
        self.step("crashes", format!("{machine} crashes"));
        self.site.cluster.crash(machine);
        image
    }

    async fn drain(&self, machine: usize) -> Image {
        self.site.drain(machine).await
    }

    /// Returns the kinds and texts of a node's warnings. Virtual time makes a real disk look stalled.
    fn warnings(&self, machine: usize) -> Vec<(String, String)> {
        let all = self.site.cluster.node(machine).report().warnings.into_iter();
        all.filter(|it| it.kind != "store").map(|it| (it.kind, it.message)).collect()
    }

    fn warns(&self, machine: usize, kind: &str) -> bool {
        self.warnings(machine).iter().any(|(known, _)| known == kind)
    }

    fn stops_minority(&self, members: usize) -> bool {
        members > 2 && !self.site.allows_split_brain
    }

    fn pick_two(&mut self) -> (usize, usize) {
        let machines = self.shuffled(self.running());
        (machines[0], machines[1])
    }

    fn shuffled<T>(&mut self, mut items: Vec<T>) -> Vec<T> {
        for last in 1..items.len() {
            items.swap(last, self.dice.below(last as u64 + 1) as usize);
        }
        items
    }

    fn next_number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    fn running(&self) -> Vec<usize> {
        self.site.cluster.running()
    }

    fn id(&self, machine: usize) -> NodeId {
        self.site.cluster.node(machine).id()
    }

    fn step(&self, counted: &'static str, step: String) {
        self.site.lock().log.step(counted, step);
    }

    fn check(&self, holds: bool, what: impl AsRef<str>) {
        self.site.lock().log.check(holds, what);
    }
}
