//! The list of broadcasters: topics, and endpoints that no client has connected to yet.
//!
//! A broadcaster is what Atmosphere's admin API calls a topic. It is destroyed once an operator has removed all its
//! sessions, and is then hidden until a session joins it again.

use std::{collections::BTreeSet, num::NonZeroUsize, time::Duration};

use parking_lot::Mutex;

use crate::{
    api::topic::Topic,
    control::problem::Problem,
    id::TopicName,
    node::{Node, NodeChange, OperatorRequest},
    report::TopicReport,
};

/// Maximum number of destroyed broadcasters that are remembered. At the limit the first by name is
/// forgotten. It is then listed again for as long as its messages are kept.
const MAX_DESTROYED: usize = 1_024;

/// How long to wait until this node knows that all sessions have left a topic.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The broadcasters of a node, without the destroyed ones. A destroyed broadcaster returns once a session
/// joins it.
#[derive(Debug, Default)]
pub(in crate::control) struct Broadcasters {
    destroyed: Mutex<BTreeSet<TopicName>>,
}

impl Broadcasters {
    /// Returns all broadcasters by name: the topics, and the paths of routes without parameters.
    pub(super) async fn list(&self, node: &Node) -> Vec<TopicReport> {
        let mut reports = node.topic_reports("", None, MAX_ITEMS).await.items;
        let endpoints = node.routes().into_iter().filter(|route| route.handler.is_some());
        for route in endpoints.filter(|route| !route.template.contains('{')) {
            if let Ok(name) = TopicName::parse(&route.template)
                && reports.iter().all(|report| report.name != name.as_str())
            {
                reports.push(unused(&name));
            }
        }
        let destroyed = self.destroyed(node);
        reports.retain(|report| destroyed.iter().all(|name| name.as_str() != report.name));
        reports.sort_by(|one, other| one.name.cmp(&other.name));
        reports.truncate(MAX_ITEMS.get());
        reports
    }

    /// Returns the topic of a broadcaster that exists, or that clients can connect to.
    pub(super) fn find(&self, node: &Node, id: &str) -> Result<Topic, Problem> {
        let missing = || Problem::missing("broadcaster");
        let topic = node.topic(id).map_err(|_| missing())?;
        let is_there = node.topic_report(topic.name()).is_some() || is_served(node, id);
        let is_destroyed = self.destroyed(node).contains(topic.name());
        if is_there && !is_destroyed { Ok(topic) } else { Err(missing()) }
    }

    /// Removes all sessions from a topic, on every node. The topic stays open: the next client that
    /// connects to it creates the broadcaster again.
    pub(super) async fn destroy(&self, node: &Node, id: &str) -> Result<(), Problem> {
        let topic = self.find(node, id)?;
        let request = OperatorRequest::Change(NodeChange::EmptyTopic(topic.name().clone()));
        node.ask_all::<()>(&request).await;
        let all_sessions_left = topic.until_unread();
        // Ignore a timeout: it only means that a session has joined again, or that a node does not answer.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, all_sessions_left).await;
        let mut destroyed = self.destroyed.lock();
        destroyed.insert(topic.name().clone());
        if destroyed.len() > MAX_DESTROYED {
            destroyed.pop_first();
        }
        Ok(())
    }

    /// Returns whether a topic was destroyed and no session has joined it since.
    pub(super) fn is_destroyed(&self, topic: &TopicName) -> bool {
        self.destroyed.lock().contains(topic)
    }

    /// Returns the destroyed broadcasters, and forgets those that a session has joined since.
    pub(super) fn destroyed(&self, node: &Node) -> BTreeSet<TopicName> {
        let destroyed = self.destroyed.lock().clone();
        let is_read =
            |name: &TopicName| node.topic(name.as_str()).is_ok_and(|topic| topic.is_read());
        let (joined, destroyed): (BTreeSet<_>, _) = destroyed.into_iter().partition(is_read);
        self.destroyed.lock().retain(|name| !joined.contains(name));
        destroyed
    }
}

/// Returns the report of a topic that has not been used yet.
pub(super) fn unused(name: &TopicName) -> TopicReport {
    TopicReport { name: name.as_str().to_owned(), ..TopicReport::default() }
}

/// Returns whether clients can connect to a path.
fn is_served(node: &Node, path: &str) -> bool {
    let mut served = matchit::Router::new();
    for route in node.routes().into_iter().filter(|route| route.handler.is_some()) {
        served.insert(route.template, ()).expect("the node accepted the same routes");
    }
    served.at(path).is_ok()
}

/// Maximum number of items in a list.
pub(super) const MAX_ITEMS: NonZeroUsize = NonZeroUsize::new(1_000).expect("not zero");
