//! The rule "quiet": starts, deploys and scale-downs give no warning, in no node's report and in no node's log.
//!
//! | excuse | for which warning | how long |
//! |---|---|---|
//! | a crash or a cut | that the node has died, or that a push waits for it | until [`NOTICED_WITHIN`] after the fault |
//! | the same | `alone`, `peers` or `missing`, if they name the node's address | until the node is back, and has had that time |
//! | the same | any warning of that node itself | until that time after the fault |
//! | the same | that a leaving node waits for a silent peer, but not that it gives up | until that time after the fault |
//! | a drain over links that lose datagrams | that this node has died or was replaced | until that time after its end |
//! | fewer nodes than `min_nodes` | `alone`, if it advises changing one of the two | while that is so, and not at once |
//!
//! All nodes have one secret and open ports. So no warning may advise checking the secret or UDP, whatever its excuse.
//! An excuse counts once for each node that it covers warnings of, and each fault.

use std::{
    io,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use exosphere::NodeId;
use tokio::time::{Instant, sleep};
use tracing::{Level, Metadata};
use tracing_subscriber::{EnvFilter, filter::filter_fn, fmt, prelude::*};

use super::rules::Record;
use crate::{
    cluster::{Cluster, addr},
    excuses::{Excuse, ExcuseCounts},
    faults::{Fault, FaultKind, FaultLog},
    now, spawn,
};

/// The time in which all nodes notice a fault, or its end.
const NOTICED_WITHIN: Duration = Duration::from_secs(20);

/// How long the warning of an incident stands in a report.
const INCIDENT_STANDS: Duration = Duration::from_secs(60);

/// How long a cluster may be too small without a warning. After a crash, the warning names the node too.
const TOO_SMALL_FOR: Duration = Duration::from_secs(25);

/// The `min_nodes` of the nodes of a cold start.
pub(super) const MIN_NODES: usize = 2;

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The faults of a run, by which its warnings are judged.
#[derive(Default)]
pub(super) struct WarningRule {
    /// A fault ends when the cut heals, or when another node starts on the machine.
    faults: FaultLog<Instant>,
    /// The nodes whose goodbye may have been lost, and when they ended.
    goodbyes: Vec<(NodeId, Instant)>,
    /// From when until when the cluster last had fewer than [`MIN_NODES`].
    too_small: Option<(Instant, Instant)>,
    pub(super) excuses: ExcuseCounts,
}

impl WarningRule {
    pub(super) fn handle_crash(&mut self, machine: usize, node: NodeId) {
        self.faults.begin(FaultKind::Kill, node, machine, now());
    }

    pub(super) fn handle_cut(&mut self, machine: usize, node: NodeId, lasts: Duration) {
        self.faults.begin(FaultKind::CutOff, node, machine, now());
        self.faults.end(FaultKind::CutOff, now() + lasts);
    }

    pub(super) fn handle_lossy_goodbye(&mut self, node: NodeId) {
        self.goodbyes.push((node, now()));
    }

    pub(super) fn handle_start(&mut self, machine: usize) {
        self.faults.end_all_on(machine, now());
    }

    fn handle_size(&mut self, nodes: usize) {
        if nodes < MIN_NODES {
            let current = self.too_small.filter(|(_, until)| until.elapsed() <= 2 * LOOK_EVERY);
            self.too_small = Some((current.map_or_else(now, |(since, _)| since), now()));
        }
    }

    /// Returns what is wrong with a warning, if anything. It has the form of a line of the log.
    fn judge(&mut self, warning: &str) -> Option<&'static str> {
        if self.faults.deaths().any(|death| is_logged_by(death.node, warning)) {
            return None; // The test shuts a crashed node down, but a killed process logs nothing.
        }
        if warning.contains("secret") || warning.contains("UDP") {
            return Some("wrong advice");
        }
        let Some((excuse, cause)) = self.excuse_for(warning) else { return Some("false warning") };
        let warner = warning.split_once("node{id=").and_then(|(_, rest)| rest.split('}').next());
        self.excuses.cover(excuse, format!("{warner:?} {cause:?}"));
        None
    }

    /// Returns the excuse for a warning, and when its cause began.
    fn excuse_for(&self, warning: &str) -> Option<(Excuse, Instant)> {
        if let Some((since, until)) = self.too_small
            && until - since >= TOO_SMALL_FOR
            && until.elapsed() < NOTICED_WITHIN
            && warning.contains("lower `min_nodes`")
        {
            return Some((Excuse::TooFewNodes, since));
        }
        let is_lost = |(node, at): &&(NodeId, Instant)| {
            let says = |what: &str| warning.ends_with(&format!("{} {what}", node.short()));
            (says("died") || says("was replaced")) && at.elapsed() < NOTICED_WITHIN
        };
        if let Some(&(_, at)) = self.goodbyes.iter().find(is_lost) {
            return Some((Excuse::GoodbyeLost, at));
        }
        let fault = self.faults.iter().find(|fault| explains(fault, warning))?;
        let is_death = matches!(fault.kind, FaultKind::Kill);
        Some((if is_death { Excuse::NodeDied } else { Excuse::CutOff }, fault.began_at))
    }
}

fn is_logged_by(node: NodeId, warning: &str) -> bool {
    warning.contains(&format!("node{{id={}}}", node.short()))
}

/// Returns whether a fault is a reason for a warning now.
fn explains(fault: &Fault<Instant>, warning: &str) -> bool {
    let is_kind = |kind: &str| warning.contains(&format!("kind=\"{kind}\""));
    let is_named = warning.contains(&fault.node.short().to_string())
        || warning.contains(&addr(fault.machine).to_string());
    if is_logged_by(fault.node, warning) || warning.contains("no peer answers; waiting") {
        fault.began_at.elapsed() < NOTICED_WITHIN
    } else if !is_named {
        false
    } else if is_kind("alone") || is_kind("peers") || is_kind("missing") {
        fault.ended_at.is_none_or(|ended| ended.elapsed() < NOTICED_WITHIN)
    } else if is_kind("push_wait") {
        fault.began_at.elapsed() < NOTICED_WITHIN + INCIDENT_STANDS
    } else {
        warning.contains("Members [") && fault.began_at.elapsed() < NOTICED_WITHIN
    }
}

/// Holds all nodes to the rule from now on. The caller's thread must run this simulation and nothing else.
pub(super) fn watch(cluster: &Arc<Cluster>, record: &Arc<Mutex<Record>>) {
    let (lines, logged) = mpsc::channel();
    let is_wanted =
        |of: &Metadata<'_>| *of.level() <= if of.is_span() { Level::INFO } else { Level::WARN };
    let warnings = fmt::layer().without_time().with_ansi(false);
    let warnings = warnings.with_writer(move || LogWriter(lines.clone()));
    let log = tracing_subscriber::registry()
        .with(warnings.with_filter(filter_fn(is_wanted)))
        .with(fmt::layer().with_test_writer().with_filter(EnvFilter::from_default_env()));
    let (cluster, record) = (Arc::clone(cluster), Arc::clone(record));
    spawn(async move {
        loop {
            sleep(LOOK_EVERY).await;
            let warnings: Vec<_> = logged.try_iter().chain(standing(&cluster)).collect();
            let mut record = record.lock().unwrap();
            record.quiet.handle_size(cluster.running().len());
            for warning in warnings {
                let wrong = record.quiet.judge(&warning);
                record
                    .check(wrong.is_none(), &format!("quiet: {}: {warning}", wrong.unwrap_or("")));
            }
        }
    });
    // The spans of the nodes end with the runtime, and need their subscriber until then.
    std::mem::forget(tracing::subscriber::set_default(log));
}

/// Returns the warnings in the reports of all nodes, in the form of lines of the log.
fn standing(cluster: &Cluster) -> Vec<String> {
    let mut lines = Vec::new();
    for node in cluster.running().into_iter().map(|machine| cluster.node(machine)) {
        for warning in node.report().warnings {
            let id = node.id().short();
            lines.push(format!("node{{id={id}}}: {} kind={:?}", warning.message, warning.kind));
        }
    }
    lines
}

/// Passes on each line of a log.
struct LogWriter(mpsc::Sender<String>);

impl io::Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = self.0.send(String::from_utf8_lossy(line).trim().to_owned()); // The run may be over.
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
