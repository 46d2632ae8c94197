//! All readers of a stream get one text and one end, whatever happens between nodes.

use std::time::{Duration, SystemTime};

use exosphere::{
    StreamEnd, StreamError, StreamWriter, TextStream, network::set_calendar, sim::Cluster,
};
use futures_util::future::join_all;
use http::{HeaderMap, StatusCode};
use tokio::time::{advance, sleep};

use super::{rest, text};
use crate::support::seeds;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn start(seed: u64) -> (Cluster, [TextStream; 3]) {
    let cluster = Cluster::builder(seed).start().unwrap();
    cluster.run_for(SECOND);
    let streams = [0, 1, 2].map(|node| cluster.handle(node).stream("a").unwrap());
    (cluster, streams)
}

async fn write(mut writer: StreamWriter) -> Result<(), StreamError> {
    for _ in 0..20 {
        writer.append("x").await?;
        sleep(5 * MILLISECOND).await;
    }
    writer.finish().await
}

async fn read(stream: &TextStream) -> (Vec<String>, StreamEnd) {
    rest(stream.read().await.unwrap()).await
}

#[test]
fn readers_agree_on_a_stream_that_another_node_stops_or_replaces() {
    for seed in 0..seeds(40) {
        let (cluster, streams) = start(seed);
        cluster.run(async {
            let writer = streams[0].start().await.unwrap();
            let from_start = format!("{}.0", writer.id()).parse().unwrap();
            let interrupt = async {
                sleep(Duration::from_millis(4 * seed)).await;
                if seed % 2 == 0 {
                    return Some(streams[1].stop().await.unwrap());
                }
                drop(streams[1].start().await.unwrap());
                None
            };
            let readers = join_all(streams.iter().map(read));
            let (seen, written, stopped) = tokio::join!(readers, write(writer), interrupt);
            assert!(seen.iter().all(|one| *one == seen[0]), "seed {seed}: {seen:?}");
            let (parts, end) = &seen[0];
            assert_eq!(written.is_ok(), *end == StreamEnd::Finished, "seed {seed}");
            assert_ne!(stopped, Some(written.is_ok()), "seed {seed}");

            let headers = HeaderMap::from_iter([("last-event-id".parse().unwrap(), from_start)]);
            let again = text(streams[2].event_source_response(&headers).await).await;
            assert_eq!(again.matches('x').count(), parts.len(), "seed {seed}");
            assert_eq!(again.contains("finished"), written.is_ok(), "seed {seed}");
        });
    }
}

#[test]
fn two_runs_that_begin_at_once_stay_apart_after_a_clock_was_ahead() {
    let (cluster, streams) = start(1);
    let year_2100 = SystemTime::UNIX_EPOCH + 4_102_444_800 * SECOND;
    let [first, second] = cluster.run(async {
        set_calendar(year_2100 + 5 * SECOND);
        streams[0].start().await.unwrap().finish().await.unwrap();
        set_calendar(year_2100);
        <[_; 2]>::from(tokio::join!(streams[1].start(), streams[2].start()))
    });
    assert_ne!(first.unwrap().id(), second.unwrap().id());
}

/// Method: the reader's node is cut off, and a jump of the clock makes that a pause.
#[test]
fn a_node_that_has_just_woken_returns_the_run_that_began_meanwhile() {
    let (cluster, streams) = start(1);
    cluster.run(async { streams[0].start().await.unwrap().finish().await.unwrap() });
    cluster.partition(0, 2);
    cluster.partition(1, 2);
    let writer = cluster.run(streams[0].start()).unwrap();
    cluster.run(advance(2 * SECOND));
    cluster.heal();
    assert_eq!(cluster.run(streams[2].read()).unwrap().id(), writer.id());
}

#[test]
fn a_silent_stream_shows_an_event_source_that_it_is_alive() {
    let (cluster, streams) = start(1);
    let writer = cluster.run(streams[0].start()).unwrap();
    let response = cluster.run(streams[1].event_source_response(&HeaderMap::new()));
    let thinks = async {
        sleep(7 * SECOND).await;
        writer.finish().await.unwrap();
    };
    let (events, ()) = cluster.run(async { tokio::join!(text(response), thinks) });
    assert_eq!(events.matches("event: alive").count(), 2, "{events}");
}

#[test]
fn a_stream_whose_node_was_killed_cannot_be_stopped() {
    for wait in [Duration::ZERO, 9 * SECOND] {
        let (cluster, streams) = start(1);
        let _writer = cluster.run(streams[0].start()).unwrap();
        cluster.crash(0);
        cluster.run_for(wait);
        assert!(!cluster.run(streams[1].stop()).unwrap());
        assert!(!cluster.run(streams[1].is_running()));
        assert!(matches!(cluster.run(read(&streams[2])).1, StreamEnd::Failed(_)));
    }
}

/// Method: the writer's node is cut off, and a jump of the clock makes that a pause.
#[test]
fn a_writer_that_stood_still_or_was_cut_off_fails_if_a_reader_has_given_it_up() {
    for (has_reader, is_paused) in [(true, true), (false, true), (true, false), (false, false)] {
        let (cluster, streams) = start(1);
        let writer = cluster.run(streams[0].start()).unwrap();
        cluster.partition(0, 1);
        cluster.partition(0, 2);
        cluster.run_for(9 * SECOND);
        let seen = has_reader.then(|| cluster.run(read(&streams[1])));
        if is_paused {
            cluster.run(advance(5 * SECOND));
        }
        cluster.heal();
        let written = cluster.run(write(writer));
        assert_eq!(written.is_err(), has_reader);
        cluster.run_for(9 * SECOND);
        if written.is_err() {
            assert_eq!(Some(cluster.run(read(&streams[2]))), seen);
        }
    }
}

#[test]
fn a_node_that_is_cut_off_or_has_just_woken_does_not_deny_a_stream() {
    let (cluster, streams) = start(1);
    let ask = |node: usize| cluster.run(streams[node].event_source_response(&HeaderMap::new()));
    cluster.partition(0, 2);
    cluster.partition(1, 2);
    cluster.run_for(9 * SECOND);
    assert_eq!(ask(1).status(), StatusCode::NO_CONTENT);
    let _writer = cluster.run(streams[0].start()).unwrap();
    assert_eq!(cluster.run(text(ask(2))), "retry: 1000\n\n");
    assert_eq!(cluster.run(streams[2].ai_sdk_response()).status(), 503);
    assert!(cluster.run(streams[2].stop()).is_err());

    let (cluster, streams) = start(1);
    cluster.run(advance(5 * SECOND));
    let arrives = async {
        sleep(2 * SECOND).await;
        streams[0].start().await.unwrap()
    };
    assert!(cluster.run(async { tokio::join!(streams[2].read(), arrives) }).0.is_some());
}
