//! Goal: one or two faults, at whatever moment, neither repeat a push nor make its client wait.
//!
//! Method: a bounded search of three real `Core`s. A *story* says what one client does, and when. A *schedule* adds
//! *deviations* to it: faults that strike just before a certain frame arrives. The test plays each story with every
//! schedule. A `Core` cannot be copied, so each schedule is played from the start.
//!
//! | file in `search/` | what it lists |
//! |---|---|
//! | `stories.rs` | the stories |
//! | `schedule.rs` | the deviations, and the frames at which they strike |
//! | `rules.rs` | the rules, and when an excuse applies |
//!
//! | variable | effect |
//! |---|---|
//! | `DEVIATIONS=n` | the most deviations of a schedule; 1 by default |
//! | `STORY=name` | plays only this story |
//! | `SCHEDULE=12:crash,30:late` | plays only this schedule, and prints each step. A failure prints its schedule |
//! | `SHOWN=n` | prints this many failures for each story and rule; 3 by default |
//!
//! The search does not cover requests about channels, stores, drains, retirement, or what readers receive.

mod ceilings;
#[path = "search/client.rs"]
mod client;
mod driver;
mod excuses;
mod faults;
#[path = "search/network.rs"]
mod network;
#[path = "search/play.rs"]
mod play;
#[path = "search/rules.rs"]
mod rules;
#[path = "search/schedule.rs"]
mod schedule;
#[expect(dead_code, reason = "the search has no seeds to choose")]
mod seeds;
#[path = "search/stories.rs"]
mod stories;

use std::{collections::BTreeMap, env, panic};

use excuses::{Ceilings, Excuse, ExcuseCounts};
use play::Play;
use rules::Violation;
use schedule::{Candidate, Schedule};
use stories::{STORIES, Story};

/// How many pushes each excuse may cover in 10,000 schedules with one deviation, and with up to two.
const CEILINGS: Ceilings =
    &[(Excuse::NodeDied, 2200), (Excuse::FalseDeath, 2400), (Excuse::SurplusRun, 20)];
const CEILINGS_OF_PAIRS: Ceilings = &[
    (Excuse::AllCopiesCrashed, 2),
    (Excuse::NodeDied, 1500),
    (Excuse::FalseDeath, 3900),
    (Excuse::SurplusRun, 25),
];

#[test]
fn every_schedule_keeps_the_rules() {
    let only = env::var("STORY").ok();
    let is_chosen = |story: &&Story| only.as_ref().is_none_or(|only| only == story.name);
    let deviations = seeds::variable("DEVIATIONS").unwrap_or(1);
    let mut all = Findings::default();
    for story in STORIES.iter().filter(is_chosen) {
        let findings = match env::var("SCHEDULE") {
            Ok(schedule) => replay(story, &Schedule::parse(&schedule)),
            Err(_) => search(story, deviations),
        };
        findings.print(story);
        all.merge(findings);
    }
    println!("{} schedules in all; excused pushes: {:?}", all.schedules, all.excused);
    assert!(all.schedules > 0, "no story has this name");
    if let Some((_, first)) = all.failures.first() {
        panic!("{} of {} schedules failed, first {first}", all.failures.len(), all.schedules);
    }
    if only.is_none() && env::var("SCHEDULE").is_err() {
        let ceilings = if deviations > 1 { CEILINGS_OF_PAIRS } else { CEILINGS };
        all.excused.check(all.schedules as u64 / 100, ceilings);
    }
}

fn replay(story: &Story, schedule: &Schedule) -> Findings {
    let mut findings = Findings::default();
    findings.play(story, schedule, true);
    findings
}

/// Plays a story with every schedule that has at most so many deviations.
fn search(story: &Story, deviations: u64) -> Findings {
    let mut findings = Findings::default();
    let plain = Schedule::default();
    let candidates = findings.play(story, &plain, false);
    if deviations > 0 {
        let branches = seeds::run(0..candidates.len() as u64, |index| {
            let mut branch = Findings::default();
            let Candidate { deviation, is_minor } = candidates[index as usize];
            let more = if is_minor { 0 } else { deviations - 1 };
            branch.explore(story, &plain.with(deviation), more);
            branch
        });
        for branch in branches {
            findings.merge(branch);
        }
    }
    findings.failures.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
    findings
}

/// The results of some schedules.
#[derive(Default)]
struct Findings {
    schedules: usize,
    excused: ExcuseCounts,
    failures: Vec<(Schedule, Violation)>,
}

impl Findings {
    /// Plays a schedule, and all that continue it with up to `more` deviations.
    fn explore(&mut self, story: &Story, schedule: &Schedule, more: u64) {
        let candidates = self.play(story, schedule, false);
        if more > 0 {
            for candidate in candidates.into_iter().filter(|candidate| !candidate.is_minor) {
                self.explore(story, &schedule.with(candidate.deviation), more - 1);
            }
        }
    }

    /// Plays a schedule. Unless it fails, returns the deviations that could follow.
    fn play(&mut self, story: &Story, schedule: &Schedule, is_traced: bool) -> Vec<Candidate> {
        self.schedules += 1;
        let played = panic::catch_unwind(|| Play::new(story, schedule, is_traced).run());
        match played.unwrap_or_else(|_| Err(Violation::new("no panic", "see above".to_owned()))) {
            Ok(outcome) => {
                for (excuse, _) in outcome.excused {
                    self.excused.cover(excuse);
                }
                outcome.candidates
            }
            Err(violation) => {
                self.failures.push((schedule.clone(), violation));
                Vec::new()
            }
        }
    }

    fn merge(&mut self, other: Self) {
        self.schedules += other.schedules;
        self.excused.add(&other.excused);
        self.failures.extend(other.failures);
    }

    fn print(&self, story: &Story) {
        let Self { schedules, excused, failures } = self;
        println!("{}: {schedules} schedules; excused pushes: {excused:?}", story.name);
        let mut by_rule = BTreeMap::<_, Vec<_>>::new();
        for failure in failures {
            by_rule.entry(failure.1.rule).or_default().push(failure);
        }
        let shown = seeds::variable("SHOWN").unwrap_or(3) as usize;
        for (rule, failures) in by_rule {
            println!("  {} break the rule \"{rule}\":", failures.len());
            for (schedule, violation) in failures.into_iter().take(shown) {
                println!("    STORY={} SCHEDULE={schedule}  {violation}", story.name);
            }
        }
    }
}
