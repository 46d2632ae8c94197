//! Gaps that a bridge reports: messages that never came to this cluster.

use super::*;
use crate::proto::{Reading, Selection, StartAt};

/// Returns what a session reads, batch by batch: `gap`, or the text of a message.
fn read(core: &mut Core, key: AttachmentKey) -> Vec<String> {
    let mut read = Vec::new();
    loop {
        let batch = core.read(key, ALL);
        read.extend(batch.gaps.iter().map(|_| "gap".to_owned()));
        read.extend(
            batch.entries.iter().map(|entry| entry.message().as_text().unwrap().to_owned()),
        );
        if !batch.more {
            return read;
        }
    }
}

/// Goal: sessions and subscriptions on all nodes get a bridge's gap once, at its place among the messages.
///
/// Method: both nodes record the same gap before they hear of each other, as two nodes that run one bridge do.
#[test]
fn a_gap_reported_by_a_bridge_is_delivered_once_and_in_order() {
    let mut nodes = Nodes::new([1, 2]);
    let (now, key) = (nodes.now, nodes.attach(1));
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let subscribed = [1, 2].map(|id| {
        let selection = Selection::Topic(topic());
        (id, nodes.get(id).subscribe(selection, &StartAt::Now).0)
    });
    nodes.publish(1);
    let [first, _] = [1, 2].map(|id| nodes.get(id).publish_gap(&topic(), "in:7", now).unwrap());
    nodes.settle();
    assert_eq!(nodes.get(1).publish_gap(&topic(), "in:7", now), Ok(first));
    nodes.publish(1);

    assert_eq!(read(nodes.get(1), key), ["m", "gap", "m"]);
    let mark = nodes.get(1).mark(key).unwrap();
    nodes.get(1).acknowledge(key, mark);
    for (id, key) in subscribed {
        let read = nodes.get(id).read_subscription(key, ALL).unwrap();
        let read = read.iter().map(|reading| match reading {
            Reading::Message { .. } => "m",
            Reading::Missed { .. } => "missed",
            Reading::Gap { .. } => "gap",
        });
        assert_eq!(read.collect::<Vec<_>>(), ["m", "missed", "m"], "on {id}");
    }
    nodes.pass(Duration::from_secs(10), Duration::from_millis(100));
    for core in nodes.cores.values() {
        let log = &core.replica().topics().get(core.replica().topics().find(&topic()).unwrap()).log;
        assert_eq!((log.len(), log.lost()), (0, &Position::new()), "on {}", core.id());
    }
}

#[test]
fn a_client_reads_older_messages_only_where_the_application_keeps_a_history() {
    use crate::proto::{History, HistoryReader, Older};
    let mut nodes = Nodes::new([1]);
    nodes.publish(1);
    let page = |core: &Core| {
        let page = core.history(&topic(), HistoryReader::Session(session()), None, 10);
        (page.entries.len(), page.older)
    };
    assert_eq!(page(nodes.get(1)), (0, Older::Dropped));
    let now = nodes.now;
    nodes.get(1).set_history(vec![("/a".parse().unwrap(), History::default())], now);
    assert_eq!(page(nodes.get(1)), (1, Older::None));
}

/// Goal: a session that leaves between two messages with one key is told if it gets neither.
///
/// Method: its node keeps the message from after the leave, and empties the one from before.
#[test]
fn a_session_that_leaves_between_two_messages_with_one_key_gets_a_gap() {
    let mut nodes = Nodes::new([1, 2]);
    let (now, key) = (nodes.now, nodes.attach(1));
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    for id in [1, 2] {
        let cause = Some(crate::id::Cause::published("order 17".parse().unwrap()));
        let core = nodes.get(id);
        core.publish_because(&topic(), Recipients::Everyone, "m".into(), cause, now).unwrap();
    }
    nodes.get(2).leave(session(), &topic(), now).unwrap();
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    assert_eq!(read(nodes.get(1), key), ["gap"]);

    let mark = nodes.get(1).mark(key).unwrap();
    nodes.get(1).acknowledge(key, mark);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    assert!(nodes.get(1).replica().membership(session(), &topic()).is_none());
}
