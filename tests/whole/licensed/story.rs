//! What happens in a run: a customer's licences, rollouts and faults, over months.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::client::{Client, Event};
use tokio::time::{sleep, timeout_at};

use super::{
    account::{Account, DAY, calendar},
    rules::Expectations,
    site::{MACHINES, Site, TOPIC, Template},
};
use crate::{cluster::Cluster, dice::Dice, net::NetConditions, now, record::StepLog, spawn};

const STEPS: usize = 4;
const SECOND: Duration = Duration::from_secs(1);

/// A broken rule ends the run.
type Outcome = Result<(), String>;

struct Story {
    dice: Dice,
    site: Site,
    account: Account,
    template: Template,
    steps: StepLog,
    published: usize,
    has_crashed: bool,
    has_lost_pod: bool,
    has_wrong_clock: bool,
    most_ready: Arc<Mutex<usize>>,
    /// What the client of the running cluster has seen.
    seen: Arc<Mutex<Vec<String>>>,
}

pub(super) async fn run(mut dice: Dice) -> StepLog {
    let delay = Duration::from_millis(dice.pick(&[1, 1, 20]));
    let conditions = NetConditions {
        delay: (delay, delay * 2),
        lost: dice.pick(&[0, 10]),
        ..NetConditions::CALM
    };
    let site = Site::new(Cluster::new(MACHINES, conditions, Dice::new(dice.below(1 << 32))));
    let mut account = Account::new();
    let license = dice.happens(850).then(|| account.issue_trial(&mut dice));
    let template = Template {
        version: 1,
        license,
        waits: true,
        min_nodes: 1,
        lookup: Duration::ZERO,
        clock_error: 0,
    };
    let mut story = Story {
        dice,
        site,
        account,
        template,
        steps: StepLog::default(),
        published: 0,
        has_crashed: false,
        has_lost_pod: false,
        has_wrong_clock: false,
        most_ready: Arc::default(),
        seen: Arc::default(),
    };
    spawn(count_ready(story.site.clone(), Arc::clone(&story.most_ready)));
    if let Err(broken) = story.run().await {
        story.steps.check(false, broken);
    }
    story.steps
}

async fn count_ready(site: Site, most: Arc<Mutex<usize>>) {
    loop {
        let ready = site.ready().len();
        let before = *most.lock().unwrap();
        *most.lock().unwrap() = before.max(ready);
        sleep(SECOND / 2).await;
    }
}

async fn watch(mut client: Client, seen: Arc<Mutex<Vec<String>>>) {
    while let Some(event) = client.next().await {
        let text = match &event {
            Event::Message(got) => got.message.as_text().unwrap().to_owned(),
            Event::Gap { .. } | Event::Expired { .. } | Event::Ended { .. } => format!("{event:?}"),
            _ => continue,
        };
        if Arc::strong_count(&seen) == 1 {
            return; // Its cluster has stopped.
        }
        seen.lock().unwrap().push(text);
    }
}

impl Story {
    async fn run(&mut self) -> Outcome {
        self.start_all().await?;
        for _ in 0..STEPS {
            match self.dice.below(21) {
                0..3 => self.install().await?,
                3..5 => {
                    self.buy(false);
                    self.roll_out().await?;
                }
                5 => self.change_key().await?,
                6..9 => self.pass_time(),
                9 => self.roll_out().await?,
                10..12 => self.crash().await?,
                12..14 => self.add_pod().await?,
                14 => self.partition().await?,
                15 => self.join_late().await?,
                16 => self.jump_clocks().await,
                17 => self.start_with_wrong_licence().await?,
                18..20 => self.undo_wrong_licence().await?,
                _ => self.start_all().await?,
            }
            self.settle().await?;
        }
        Ok(())
    }

    /// Checks all rules, and then that the client gets a further message.
    async fn settle(&mut self) -> Outcome {
        self.check_nodes().await?;
        let pod = self.dice.pick(&self.site.ready());
        self.publish(pod).await;
        let all: Vec<_> = (0..self.published).map(|number| number.to_string()).collect();
        let has_all = until(15 * SECOND, || *self.seen.lock().unwrap() == all).await;
        sleep(SECOND).await; // What only one node has would be lost in a crash.
        hold(has_all, || format!("kept: the client has seen {:?}", self.seen.lock().unwrap()))
    }

    async fn check_nodes(&self) -> Outcome {
        sleep(SECOND).await;
        let most_ready = self.site.pods().len().max(*self.most_ready.lock().unwrap());
        let Self {
            ref site,
            ref account,
            published,
            has_crashed,
            has_lost_pod,
            has_wrong_clock,
            ..
        } = *self;
        Expectations {
            site,
            account,
            published,
            most_ready,
            has_crashed,
            has_lost_pod,
            has_wrong_clock,
        }
        .settle()
        .await
    }

    async fn publish(&mut self, pod: usize) {
        let topic = self.site.node(pod).unwrap().topic(TOPIC).unwrap();
        topic.publish(self.published.to_string()).await.unwrap();
        self.published += 1;
    }

    /// Stops all pods, and starts new ones at once. They may be too many, and their name service may be slow.
    async fn start_all(&mut self) -> Outcome {
        self.stop_all();
        let seats = self.account.seats().min(self.dice.pick(&[2, 3]));
        let most = self.account.seats() + self.account.spare();
        let pods = seats + self.dice.pick(&[0, 0, 0, 1, 1, 2]).min(4 - seats);
        let mut template = self.template.clone();
        template.waits = self.dice.happens(500);
        template.min_nodes = self.dice.pick(&[1, seats / 2 + 1]);
        template.lookup = self.dice.pick(&[0, 0, 4]) * SECOND;
        self.steps.step("starts", format!("{pods} pods start on {seats} seats: {template:?}"));
        for _ in 0..pods {
            self.site.start(&template);
            sleep(self.dice.between(Duration::ZERO, SECOND / 2)).await;
        }
        let has_too_many =
            until(template.lookup + 6 * SECOND, || self.site.ready().len() > most).await;
        hold(!has_too_many, || format!("excess: {:?} are ready", self.site.ready()))?;
        self.begin_service().await
    }

    fn stop_all(&mut self) {
        for pod in self.site.pods() {
            self.site.crash(pod);
        }
        self.account.keep_only(self.template.license.as_ref());
    }

    /// Stops all pods, and starts one that finds the next ones only long after they have begun to serve.
    async fn join_late(&mut self) -> Outcome {
        self.stop_all();
        let waits = self.dice.happens(500);
        let early = self.site.start(&Template { waits, min_nodes: 2, ..self.template.clone() });
        self.steps
            .step("late joins", format!("pod {early} starts, and is cut off; it waits: {waits}"));
        self.site.unlist(early);
        self.site.cluster.net.split(&[early], &Vec::from_iter(early + 1..early + 4));
        sleep(self.dice.between(5 * SECOND, 20 * SECOND)).await;
        let serving: Vec<_> =
            (0..self.account.seats().min(3)).map(|_| self.site.start(&self.template)).collect();
        let have_seats = until(20 * SECOND, || self.site.ready() == serving).await;
        hold(have_seats, || format!("served: only {:?} are ready", self.site.ready()))?;
        self.site.list(early);
        self.site.cluster.net.heal();
        self.keep_seats(&serving).await?;
        self.begin_service().await
    }

    /// Checks that these pods serve for longer than one may that is over the limit.
    async fn keep_seats(&self, serving: &[usize]) -> Outcome {
        let has_lost =
            until(45 * SECOND, || !serving.iter().all(|&pod| self.site.is_ready(pod))).await;
        hold(!has_lost, || format!("served: {:?} are ready, not {serving:?}", self.site.ready()))
    }

    /// Sets all clocks months ahead or back, for a moment.
    async fn jump_clocks(&mut self) {
        if !self.site.unready().is_empty() {
            return; // A standby would take a seat of the other time, and keep it.
        }
        let time = calendar();
        let wrong = self.dice.pick(&[time + DAY * 60, time + DAY * 400, time - DAY * 90]);
        self.steps.step("clock jumps", format!("the clocks show {wrong:?} for two seconds"));
        exosphere::network::set_calendar(wrong);
        sleep(2 * SECOND).await;
        exosphere::network::set_calendar(time + 2 * SECOND);
    }

    /// Starts a pod with a newer licence for one node. It gets no seat, and must change nothing.
    async fn start_with_wrong_licence(&mut self) -> Outcome {
        let license = Some(self.account.issue_wrong(self.template.version));
        let waits = self.dice.happens(500);
        let pod = self.site.start(&Template { license, waits, ..self.template.clone() });
        self.steps.step("wrong files", format!("pod {pod} has a wrong licence; it waits: {waits}"));
        let is_ready = until(8 * SECOND, || self.site.is_ready(pod)).await;
        self.site.terminate(pod).await;
        hold(!is_ready, || format!("excess: pod {pod} is ready"))
    }

    /// Installs a newer licence for one node on one pod, and removes it on another.
    async fn undo_wrong_licence(&mut self) -> Outcome {
        let wrong = self.account.issue_wrong(self.template.version);
        let [installer, remover] = [(); 2].map(|()| self.dice.pick(&self.site.pods()));
        self.steps.step(
            "removals",
            format!("pod {installer} gets a wrong licence, and {remover} removes it"),
        );
        self.site.node(installer).unwrap().install_license(wrong.to_string()).unwrap();
        sleep(3 * SECOND).await;
        let removed = self.site.node(remover).unwrap().remove_license(wrong.id());
        hold(removed.is_ok(), || format!("served: removing gives {removed:?}"))
    }

    /// Connects a client to a cluster that has just started.
    async fn begin_service(&mut self) -> Outcome {
        self.published = 0;
        self.has_crashed = false;
        self.seen = Arc::default();
        self.check_nodes().await?;
        let client = self.site.connect().await;
        client.subscribe(TOPIC).await.unwrap();
        spawn(watch(client, Arc::clone(&self.seen)));
        self.settle().await
    }

    /// Gets a new licence, and puts it into the template.
    fn buy(&mut self, may_wait: bool) {
        let license = self.account.issue_paid(&mut self.dice, self.template.version, may_wait);
        self.steps.step("licences", format!("the customer gets {license:?}"));
        self.template.license = Some(license);
    }

    /// Installs a new licence on one running node, and expects an event on each node if it applies now.
    async fn install(&mut self) -> Outcome {
        let nodes = self.site.pods().into_iter().filter_map(|pod| self.site.node(pod));
        let changes: Vec<_> = nodes.map(|node| node.license_changes()).collect();
        self.buy(true);
        let license = self.template.license.clone().unwrap();
        let pod = self.dice.pick(&self.site.pods());
        self.steps.step("installs", format!("it is installed on pod {pod}"));
        let installed = self.site.node(pod).unwrap().install_license(license.to_string());
        hold(installed.is_ok(), || format!("served: installing gives {installed:?}"))?;
        let expected = (self.account.in_force() == Some(&license)).then_some(Some(Some(license)));
        let end = now() + 3 * SECOND;
        for mut changes in changes {
            let event = timeout_at(end, changes.next()).await.ok();
            hold(event == expected, || format!("true: a node has the event {event:?}"))?;
        }
        Ok(())
    }

    fn pass_time(&mut self) {
        let days = self.dice.pick(&[15, 30, 45, 170, 340]);
        self.account.pass(days);
        // In virtual time, a core keeps the calendar of its start. So it differs from that of a later pod.
        self.has_wrong_clock = true;
        let warning = self.account.warning();
        self.steps.step(warning.unwrap_or("days"), format!("{days} days pass: {warning:?}"));
    }

    /// Adds pods of a version with a new key and a larger licence, and replaces the old pods only later.
    async fn change_key(&mut self) -> Outcome {
        let old = self.site.pods();
        if old.len() > 2 {
            return self.crash().await; // Larger clusters take long, and show nothing more.
        }
        let seats = old.len() + 1;
        self.template.version += 1;
        self.template.license = Some(self.account.issue_for(seats as u32, self.template.version));
        let new = self.site.start(&self.template);
        self.steps.step("keys", format!("pod {new} has a new key, and a licence for {seats}"));
        sleep(40 * SECOND).await;
        hold(self.site.is_ready(new), || format!("served: {:?}", self.site.why_unready(new)))?;
        for &pod in &old {
            let node = self.site.node(pod).unwrap();
            let members = node.members().current().members().len();
            hold(members == seats, || format!("kept: pod {pod} has {members} members"))?;
            let warnings = node.report().warnings;
            let has_warned = warnings.iter().any(|warning| warning.kind == "license_unverified");
            hold(has_warned, || format!("true: pod {pod} warns of {warnings:?}"))?;
        }
        for pod in old {
            self.replace_without_surge(pod).await?;
        }
        Ok(())
    }

    /// Replaces each pod as the manual says: with surge if a seat is free or spare, and else without.
    async fn roll_out(&mut self) -> Outcome {
        for pod in self.site.pods() {
            let room = self.account.seats() + self.account.spare();
            if self.site.pods().len() < room {
                self.replace_with_surge(pod).await?;
            } else {
                self.replace_without_surge(pod).await?;
            }
        }
        Ok(())
    }

    async fn replace_with_surge(&mut self, old: usize) -> Outcome {
        let template = Template { waits: self.dice.happens(500), ..self.template.clone() };
        let new = self.site.start(&template);
        self.steps.step("surges", format!("pod {new} starts, and will replace {old}"));
        let is_ready = until(10 * SECOND, || self.site.is_ready(new)).await;
        hold(is_ready, || format!("served: the rollout stops: {:?}", self.site.why_unready(new)))?;
        sleep(self.dice.pick(&[0, 0, 0, 35]) * SECOND).await; // `minReadySeconds`
        hold(self.site.is_ready(new), || "served: a new pod has lost its seat".to_owned())?;
        self.site.terminate(old).await;
        Ok(())
    }

    async fn replace_without_surge(&mut self, old: usize) -> Outcome {
        // Only a pod with this setting waits for its successor.
        let longest_pull = if self.site.template(old).waits { 15 } else { 2 };
        let pull = self.dice.between(Duration::ZERO, longest_pull * SECOND);
        self.steps.step("handovers", format!("pod {old} stops, and another starts in {pull:?}"));
        let serving = self.site.ready().len().min(self.account.seats());
        let starting = async {
            sleep(pull).await;
            self.site.start(&self.template);
        };
        tokio::join!(self.site.terminate(old), starting);
        let is_served = until(10 * SECOND, || self.site.ready().len() >= serving).await;
        sleep(3 * SECOND).await; // A standby is not ready, but must have its copy before the next pod stops.
        hold(is_served, || format!("served: only {:?} are ready", self.site.ready()))
    }

    /// Kills a pod that serves. A standby or a new pod must take its seat.
    async fn crash(&mut self) -> Outcome {
        if self.site.pods().len() == 1 {
            return self.add_pod().await;
        }
        let ready = self.site.ready();
        let pod = self.dice.pick(&ready);
        let has_standby = !self.site.unready().is_empty();
        let serving = ready.len().min(self.account.seats());
        self.site.crash(pod);
        self.has_crashed = true;
        if has_standby {
            self.has_lost_pod = true;
            self.steps.step("takeovers", format!("pod {pod} crashes beside a standby"));
        } else {
            self.steps.step("crashes", format!("pod {pod} crashes, and another starts"));
            self.site.start(&Template { waits: self.dice.happens(500), ..self.template.clone() });
        }
        let is_served = until(10 * SECOND, || self.site.ready().len() >= serving).await;
        hold(is_served, || format!("served: after a crash, {:?} are ready", self.site.ready()))
    }

    /// Adds a pod, which may be one too many.
    async fn add_pod(&mut self) -> Outcome {
        let old = self.site.pods();
        let is_full = self.site.ready().len() >= self.account.seats() + self.account.spare();
        if old.len() >= 4 && !is_full {
            return Ok(());
        }
        let waits = old.len() < 4 && self.dice.happens(600);
        let refusals = |site: &Site| Some(site.node(old[0])?.licensing()?.refusals);
        let before = refusals(&self.site);
        let clock_error = self.dice.pick(&[0, 0, 120, -120, -3_600, -400 * 86_400]);
        self.has_wrong_clock |= clock_error != 0;
        let serving = self.site.ready();
        let new = self.site.start(&Template { waits, clock_error, ..self.template.clone() });
        let how = format!("it waits: {waits}; its clock is off by {clock_error} s");
        self.steps.step("additions", format!("pod {new} is added; {how}"));
        let is_ready = until(8 * SECOND, || self.site.is_ready(new)).await;
        let rule = if is_full { "excess" } else { "served" };
        hold(is_ready != is_full, || format!("{rule}: pod {new} is ready: {is_ready}"))?;
        if is_full && !waits {
            self.steps.step("refusals", format!("pod {new} is refused"));
            hold(!self.site.exists(new), || "excess: a pod without a seat runs".to_owned())?;
            let after = refusals(&self.site);
            hold(after == before.map(|count| count + 1), || format!("true: {after:?} refusals"))?;
        }
        if clock_error < 0 && is_ready {
            self.keep_seats(&serving).await?;
        }
        Ok(())
    }

    /// Splits the pods for a while. Standbys take the seats of the other side, and must give them back.
    async fn partition(&mut self) -> Outcome {
        let pods = self.site.pods();
        let ready = self.site.ready();
        if pods.len() == 1 || ready.len() > self.account.seats() || self.account.spare() > 0 {
            return Ok(());
        }
        let (these, those) = pods.split_at(1 + self.dice.below(pods.len() as u64 - 1) as usize);
        self.steps.step("partitions", format!("{these:?} are cut off from {those:?}"));
        self.site.cluster.net.split(these, those);
        sleep(self.dice.between(2 * SECOND, 20 * SECOND)).await;
        self.site.cluster.net.heal();
        sleep(3 * SECOND).await;
        let is_over = until(35 * SECOND, || self.site.ready() == ready).await;
        hold(is_over, || format!("excess: {:?} are ready, not {ready:?}", self.site.ready()))
    }
}

/// Returns whether a condition becomes true within `timeout`.
async fn until(timeout: Duration, mut is_so: impl FnMut() -> bool) -> bool {
    let began = now();
    while !is_so() {
        if began.elapsed() >= timeout {
            return false;
        }
        sleep(SECOND / 5).await;
    }
    true
}

fn hold(holds: bool, broken: impl FnOnce() -> String) -> Outcome {
    if holds { Ok(()) } else { Err(broken()) }
}
