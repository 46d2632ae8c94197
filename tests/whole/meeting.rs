//! Goal: what nodes learn of each other when they meet is true, and a node that cannot meet its peer says why.

use std::time::Duration;

use exosphere::{Builder, Discovery, MemberEvent, Node, Roster};
use http::{Request, header};
use tokio::time::{sleep, timeout};
use tower_service::Service;

use crate::{
    cluster::{Cluster, ROOM, addr, until},
    net::NetConditions,
    simulate,
};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_member_has_its_role_from_its_first_event_and_its_first_list() {
    simulate(1, async |dice| {
        let cluster = Cluster::new(2, NetConditions::CALM, dice);
        let edge = |builder: Builder| builder.role("edge");
        cluster.try_start(0, edge).await.unwrap();
        let node = cluster.node(0);
        let (mut events, mut members) = (node.member_events(), node.members());
        cluster.try_start(1, edge).await.unwrap();
        let edges = |roster: Roster| {
            assert!(
                roster.members().iter().all(|member| member.role() == Some("edge")),
                "{roster}"
            );
            roster.members().len()
        };
        let lists_both = |machine| edges(cluster.node(machine).members().current()) == 2;
        until("the nodes meet", 5 * SECOND, || [0, 1].map(lists_both) == [true; 2]).await;
        assert_eq!(edges(members.changed().await.unwrap()), 2);
        let Some(MemberEvent::Joined(joined)) = events.next().await else { panic!("no join") };
        assert_eq!((joined.id, joined.role()), (cluster.node(1).id(), Some("edge")));
        assert!(timeout(SECOND, events.next()).await.is_err(), "it joins once");
    });
}

/// The log has a warning up to 5 s later, and must have it within 30 s.
#[test]
fn a_warning_names_an_mtu_that_is_too_small_for_a_link() {
    for has_seeds in [false, true] {
        simulate(1, async |dice| {
            let cluster = Cluster::new(2, NetConditions::CALM, dice);
            cluster.net.set_mtu(1_227);
            for machine in 0..2 {
                let seeds = Discovery::seeds([addr(1 - machine).to_string()]);
                let build = |node: Builder| if has_seeds { node.discover(seeds) } else { node };
                cluster.try_start(machine, build).await.unwrap();
            }
            sleep(25 * SECOND).await;
            for machine in 0..2 {
                let warnings = cluster.node(machine).report().warnings;
                let names_mtu = warnings.iter().any(|warning| warning.message.contains("MTU"));
                assert!(names_mtu, "seeds: {has_seeds}, {warnings:?}");
            }
            cluster.net.set_mtu(1_228);
            until("the nodes meet", 30 * SECOND, || cluster.see_each_other(&[0, 1])).await;
        });
    }
}

/// Returns whether a page of this origin may post to a node, and read the response with its cookies.
async fn admits(node: &Node, origin: &str) -> bool {
    let request = Request::post(ROOM).header("host", "localhost").header("origin", origin);
    let response = node.service().call(request.body(String::from("m")).unwrap()).await.unwrap();
    let may_read = response.headers().contains_key(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
    assert_eq!(response.status(), if may_read { 200 } else { 403 });
    may_read
}

#[test]
fn a_page_from_the_public_url_of_a_member_is_admitted_also_after_its_death() {
    simulate(1, async |dice| {
        let cluster = Cluster::new(4, NetConditions::CALM, dice);
        let urls = ["https://Till-0.example:443", "http://10.0.0.1:8080", "http://localhost:8002"];
        for (machine, url) in urls.into_iter().enumerate() {
            cluster.try_start(machine, |builder| builder.public_url(url)).await.unwrap();
        }
        until("the nodes meet", 5 * SECOND, || cluster.see_each_other(&[0, 1, 2])).await;
        let check = async |machine| {
            sleep(5 * SECOND).await;
            let node = cluster.node(machine);
            assert!(admits(&node, "https://till-0.example").await);
            assert!(admits(&node, "http://10.0.0.1:8080").await);
            let strangers = "http://till-0.example https://till-0.example:8080 https://a.till-0.example \
                https://till-0.example.evil http://10.0.0.1 http://10.0.0.1:80 http://localhost:8002 null";
            for stranger in strangers.split(' ') {
                assert!(!admits(&node, stranger).await, "{stranger}");
            }
        };
        check(1).await;
        cluster.crash(0);
        check(1).await;
        cluster.start(3).await;
        check(3).await;
    });
}
