//! The steps of a seeded run, and the rules that it has broken.

use std::{collections::BTreeMap, panic, thread, time::Duration};

use tokio::time::Instant;

use crate::{
    dice::Dice,
    entropy,
    excuses::{Excuse, ExcuseCounts},
    now,
};

/// What has happened in a run.
#[derive(Default)]
pub(crate) struct StepLog {
    began: Option<Instant>,
    steps: Vec<String>,
    counts: BTreeMap<&'static str, u64>,
    broken: Vec<String>,
    pub(crate) excuses: ExcuseCounts,
}

impl StepLog {
    /// Returns the virtual time since the first step.
    pub(crate) fn now(&mut self) -> Duration {
        self.began.get_or_insert_with(now).elapsed()
    }

    pub(crate) fn step(&mut self, counted: &'static str, step: impl AsRef<str>) {
        *self.counts.entry(counted).or_default() += 1;
        let millis = self.now().as_millis();
        self.steps.push(format!("{millis:7} {}", step.as_ref()));
    }

    /// Notes a broken rule, unless `holds` is true. `what` begins with the rule's name and a colon.
    pub(crate) fn check(&mut self, holds: bool, what: impl AsRef<str>) {
        if !holds && self.broken.len() < 5 {
            self.step("broken", format!("!!! {}", what.as_ref()));
            self.broken.push(what.as_ref().to_owned());
        }
    }

    /// Notes that `subject` has broken a rule, and that an excuse covers it.
    pub(crate) fn excuse(&mut self, excuse: Excuse, subject: impl ToString, what: String) {
        let millis = self.now().as_millis();
        self.steps.push(format!("{millis:7} excused as {excuse:?}: {what}"));
        self.excuses.cover(excuse, subject);
    }

    /// Prints the counts, or fails with the steps.
    pub(crate) fn conclude(&self) {
        if !self.broken.is_empty() {
            panic!("\n{}\nbroken: {}", self.steps.join("\n"), self.broken.join("\nbroken: "));
        }
        if crate::variable("STEPS").is_some() {
            println!("\n{}", self.steps.join("\n"));
        }
        let counts = self.counts.iter().map(|(what, count)| format!("{what}={count}"));
        let counts = counts.chain(self.excuses.counts());
        println!("\n{}{}", crate::SUMMARY_PREFIX, counts.collect::<Vec<_>>().join(" "));
    }
}

/// Runs a story that makes its own runtime, with all random choices from `seed`.
#[expect(clippy::disallowed_methods, reason = "a new thread has drawn no random numbers yet")]
pub(crate) fn run_seed<T: Send + 'static>(seed: u64, story: fn(u64, Dice) -> T) -> T {
    crate::start_logging();
    let run = move || {
        entropy::draw_from(seed);
        story(seed, Dice::new(seed))
    };
    thread::spawn(run).join().unwrap_or_else(|panic| panic::resume_unwind(panic))
}
