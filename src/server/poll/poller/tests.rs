//! Tests of how a session is kept from one poll to the next.

use super::*;
use crate::{
    id::{NodeId, Seq},
    proto::Recipients,
    server::feed::{
        BUDGET,
        tests::{SESSION, connect, path},
    },
};

const POLLED: crate::Connection = crate::Connection {
    transport: crate::Transport::LongPolling,
    evidence: crate::Evidence::NextRequest,
};

fn poller() -> Poller {
    let (feed, _) = connect("X-Atmosphere-Transport=long-polling");
    Poller::new(feed, path(), true, None)
}

fn park(poller: &Poller, number: PollNumber) {
    let cx = Context::from_waker(Waker::noop());
    let polled = poller.poll(number, BUDGET, None, &cx);
    assert!(polled.is_pending());
}

#[tokio::test]
async fn a_client_that_drops_a_poll_is_detached_at_once() {
    let poller = poller();
    let begun = poller.start();
    park(&poller, begun.number);
    poller.leave(begun.number, false, true);
    assert!(poller.is_over());
    assert!(poller.begin(None, None).is_err());
    let session = poller.feed().session();
    assert!(
        poller
            .feed
            .hub()
            .attach(
                Some(session),
                SessionId::random(),
                &crate::hub::AccessPermit::unchecked("/chat"),
                POLLED,
                None
            )
            .was_gone
    );
}

#[tokio::test(start_paused = true)]
async fn the_sweep_removes_absent_clients_in_slices() {
    let polls = Polls::default();
    for _ in 0..SWEEP_SLICE + 1 {
        let poller = poller();
        poller.leave(poller.start().number, true, true);
        polls.insert(SessionId::random(), Arc::new(poller));
    }
    polls.remove_gone().await;
    assert_eq!(polls.by_session.lock().len(), SWEEP_SLICE + 1);
    tokio::time::advance(AWAY_TIMEOUT).await;
    let mut sweep = std::pin::pin!(polls.remove_gone());
    assert!(futures_util::poll!(&mut sweep).is_pending());
    assert_eq!(polls.by_session.lock().len(), 1);
    sweep.await;
    assert!(polls.by_session.lock().is_empty());
}

#[tokio::test]
async fn a_poll_that_replaces_an_open_poll_counts_as_a_reconnect() {
    let poller = poller();
    let first = poller.start();
    assert!(!first.is_reconnect);
    park(&poller, first.number);
    let second = poller.begin(None, None).unwrap();
    assert!(second.is_reconnect);
    poller.leave(first.number, false, true);
    assert!(!poller.is_over(), "the client has a newer poll");
    park(&poller, second.number);
    poller.leave(second.number, true, true);
    assert!(!poller.begin(None, None).unwrap().is_reconnect);
}

#[tokio::test]
async fn a_polling_client_that_is_ahead_of_this_node_must_be_attached_again() {
    for (has_mark, is_ahead) in [(true, true), (true, false), (false, true), (false, false)] {
        let poller = poller();
        let hub = poller.feed.hub();
        hub.with(|core, now| {
            core.join(SESSION, &path(), now).unwrap();
            if has_mark {
                core.publish(&path(), Recipients::Everyone, "m".into(), now).unwrap();
            }
        });
        let number = poller.start().number;
        let polled = poller.poll(number, BUDGET, None, &Context::from_waker(Waker::noop()));
        assert_eq!(polled.is_ready(), has_mark);
        poller.leave(number, true, false);
        let mut at = hub.read(|core| core.given(poller.feed.key(), &path()).unwrap().clone());
        if is_ahead {
            at.advance(NodeId::from_bits(2), Seq::FIRST.next());
        }
        let is_lost = matches!(poller.begin(Some(&at), None), Err(MissedAnswer::Attachment { .. }));
        assert_eq!(is_lost, is_ahead, "the last answer had a mark: {has_mark}");
    }
}

#[tokio::test]
async fn a_position_that_names_an_unknown_node_does_not_cause_repeated_attaching() {
    let at: Position = [(NodeId::from_bits(2), Seq::new(5))].into_iter().collect();
    let poller = Poller { attached_at: Some(at.clone()), ..poller() };
    poller.feed.hub().with(|core, now| core.join(SESSION, &path(), now)).unwrap();
    poller.leave(poller.start().number, true, false);
    assert!(poller.begin(Some(&at), None).is_ok());
}

#[tokio::test]
async fn a_dropped_poll_counts_as_one_lost_connection() {
    let poller = poller();
    let hub = Arc::clone(poller.feed.hub());
    hub.count_statistics(true);
    poller.leave(poller.start().number, false, true);
    drop(poller);
    assert!(hub.statistics().unwrap().detached.contains(&(Detachment::Lost, 1)));
}

#[test]
fn a_series_of_polls_is_parsed_as_an_id_and_a_count() {
    let read = Series::read;
    assert_eq!(read("00000000000000aB.7"), Some(Series { name: 0xab, answers_received: 7 }));
    for text in ["", "ab.7", "00000000000000ab", "00000000000000ab.", "+0000000000000ab.7"] {
        assert_eq!(read(text), None, "{text}");
    }
    assert_eq!(read("00000000000000ab.+7"), None);
}
