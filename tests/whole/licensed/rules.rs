//! The rules that a run with licences must keep.
//!
//! | rule | |
//! |---|---|
//! | served | The licence that was issued last applies. Each paid seat is taken if a pod wants it: after a crash within 10 s. A rollout advances. |
//! | kept | All pods form one cluster. The history, the client's session and its messages survive. |
//! | excess | A pod without a seat never becomes ready. An excess from a partition ends, and any other is reported. |
//! | true | Reports, warnings and probes say what is the case, and nothing else. |

use std::{collections::BTreeSet, time::Duration};

use exosphere::{License, Node, report::WarningReport};
use tokio::time::sleep;

use super::{
    account::Account,
    site::{Site, TOPIC},
};
use crate::now;

/// How long the cluster may take to keep all rules again, after a step.
const SETTLES_WITHIN: Duration = Duration::from_secs(20);

/// What a run knows, and the nodes must agree with.
pub(super) struct Expectations<'a> {
    pub(super) site: &'a Site,
    pub(super) account: &'a Account,
    pub(super) published: usize,
    /// The most pods that were ready at once.
    pub(super) most_ready: usize,
    /// True if a pod has crashed. The last node cannot tell that from being cut off.
    pub(super) has_crashed: bool,
    /// True if a pod has crashed, and no other has started for it.
    pub(super) has_lost_pod: bool,
    /// True if a pod with a wrong clock has started.
    pub(super) has_wrong_clock: bool,
}

impl Expectations<'_> {
    /// Waits until all rules hold. Returns one that is still broken after the time for that.
    pub(super) async fn settle(&self) -> Result<(), String> {
        let began = now();
        loop {
            match self.check() {
                Err(_) if began.elapsed() < SETTLES_WITHIN => {
                    sleep(Duration::from_millis(500)).await
                }
                checked => return checked,
            }
        }
    }

    fn check(&self) -> Result<(), String> {
        let pods = self.site.pods();
        let ready = self.site.ready();
        let seats = self.account.seats();
        if ready.len() < seats.min(pods.len()) {
            let why = self.site.why_unready(self.site.unready()[0]);
            return Err(format!(
                "served: {ready:?} of {pods:?} are ready, on {seats} seats: {why:?}"
            ));
        }
        for &pod in &pods {
            let node =
                self.site.node(pod).ok_or_else(|| format!("true: pod {pod} answers no probe"))?;
            let said = |wrong: String| format!("{wrong}, on pod {pod}");
            self.check_service(&node, pods.len()).map_err(said)?;
            self.check_report(&node, ready.len(), pods.len()).map_err(said)?;
            self.check_warnings(&node.report().warnings, ready.len()).map_err(said)?;
            if let Some(why) = self.site.why_unready(pod).filter(|why| !why.contains("seat")) {
                return Err(format!("true: pod {pod} waits for a seat, and says {why:?}"));
            }
        }
        Ok(())
    }

    fn check_service(&self, node: &Node, pods: usize) -> Result<(), String> {
        let license = node.license();
        let paid = self.account.in_force().map(License::id);
        expect("served: the licence in force is", license.as_ref().map(License::id), paid)?;
        expect("kept: the members are", node.members().current().members().len(), pods)?;
        let history = node.topic(TOPIC).unwrap().history(None, 1_000).messages;
        expect("kept: the length of the history is", history.len(), self.published)
    }

    fn check_report(&self, node: &Node, ready: usize, pods: usize) -> Result<(), String> {
        let report = node.licensing().ok_or("true: there is no report")?;
        expect("true: the seats are", report.seats as usize, self.account.seats())?;
        expect("true: the spare seats are", report.spare_seats as usize, self.account.spare())?;
        expect("true: the seats in use are", report.used as usize, ready)?;
        expect("true: the standbys are", report.standbys.len(), pods - ready)?;
        let state = report.license.map(|license| license.state);
        let is_in_force = matches!(state.as_deref(), Some("valid" | "grace"));
        expect("true: being in force is", is_in_force, self.account.in_force().is_some())?;
        let is_possible = (ready..=self.most_ready).contains(&(report.peak as usize));
        expect(&format!("true: a peak of {} is", report.peak), is_possible, true)?;
        let is_possible = report.refusals <= self.site.refused();
        expect(&format!("true: {} refusals are", report.refusals), is_possible, true)
    }

    fn check_warnings(&self, warnings: &[WarningReport], ready: usize) -> Result<(), String> {
        let mut due = BTreeSet::from_iter(self.account.warning());
        if ready > self.account.seats() + self.account.spare() {
            due.insert("license_excess");
        }
        if self.account.has_shortage(ready) {
            due.insert("license_shortage");
        }
        let mut kinds: BTreeSet<_> = warnings.iter().map(|warning| &*warning.kind).collect();
        if self.site.refused() > 0 && ready >= self.account.seats() {
            kinds.remove("license_refusal"); // Only the nodes that have seen the refusal warn.
        }
        if self.has_crashed && self.site.pods().len() == 1 {
            kinds.remove("alone");
        }
        if self.has_lost_pod {
            kinds.remove("missing"); // The run `honest` checks when that ends.
        }
        if self.has_wrong_clock {
            kinds.remove("clock");
        }
        expect("true: the warnings are", kinds, due)
            .map_err(|wrong| format!("{wrong}: {warnings:?}"))
    }
}

fn expect<T: PartialEq + std::fmt::Debug>(what: &str, is: T, should: T) -> Result<(), String> {
    if is == should { Ok(()) } else { Err(format!("{what} {is:?}, not {should:?}")) }
}
