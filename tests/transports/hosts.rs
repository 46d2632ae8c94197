//! Nodes with public URLs on several hosts: the browser's cookie, and the warnings of settings that prevent a failover.

use std::net::SocketAddr;

use exosphere::{Builder, Node, StartError};
use serde_json::Value;

use crate::support::{Log, Place, Stream, meet, publish, serve, until};

const CONNECT: &str = "/chat?X-Exosphere-Postman=1&X-Exosphere-Cluster=a.app.test";

/// Starts the nodes of `a.app.test` and `b.app.test`, and waits until the first one names both.
async fn start(place: &Place, configure: impl Fn(Builder) -> Builder) -> ([Node; 2], SocketAddr) {
    let start = |host| {
        let builder = place.node().route("/chat", publish);
        configure(builder.public_url(format!("http://{host}.app.test"))).start()
    };
    let nodes = [start("a").await.unwrap(), start("b").await.unwrap()];
    meet(nodes.each_ref()).await;
    let http = serve(&nodes[0]);
    let mut stream = connect(http, "", &[]).await;
    while !stream.event().await.unwrap().data.contains("b.app.test") {}
    (nodes, http)
}

async fn connect(http: SocketAddr, query: &str, headers: &[&str]) -> Stream {
    let headers = [headers, &["Accept: text/event-stream"]].concat();
    Stream::open(http, &format!("{CONNECT}{query}"), &headers).await
}

fn cookie_of(stream: &Stream) -> String {
    stream.header("set-cookie").unwrap().split(';').next().unwrap().to_owned()
}

#[tokio::test]
async fn a_browser_with_the_cookie_of_one_host_gets_the_same_id_for_the_domain() {
    let place = Place::new("cookie-domain");
    let builder = || place.node().route("/chat", publish).browser_cookies(true);
    let before = builder().start().await.unwrap();
    let http = serve(&before);
    let of_a = cookie_of(&connect(http, "", &[]).await);
    let of_b = cookie_of(&connect(http, "", &[]).await);
    let after = builder().cookie_domain(".App.test").start().await.unwrap();
    let http = serve(&after);

    let mut first = connect(http, "", &[&format!("Cookie: {of_a}")]).await;
    assert_eq!(cookie_of(&first), of_a);
    assert!(first.header("set-cookie").unwrap().contains("; Domain=app.test;"));
    let hello: Value = serde_json::from_str(&first.event().await.unwrap().data).unwrap();
    let session = format!("&X-Atmosphere-tracking-id={}", hello["session"].as_str().unwrap());
    let mut moved = connect(http, &session, &[&format!("Cookie: {of_b}; {of_a}")]).await;
    assert!(moved.event().await.unwrap().data.contains(r#""resumed":true"#));
}

#[tokio::test]
async fn a_cookie_that_cannot_reach_all_public_hosts_is_a_warning() {
    let cases = [
        (None, Some("name their common domain in `Builder::cookie_domain`")),
        (Some("a.app.test"), Some("put all public URLs below `Builder::cookie_domain`")),
        (Some("app.test"), None),
    ];
    for (domain, warning) in cases {
        let log = Log::default();
        let _log = tracing::subscriber::set_default(log.clone());
        let place = Place::new("cookie-hosts");
        let _nodes = start(&place, |builder| match domain {
            Some(domain) => builder.browser_cookies(true).cookie_domain(domain),
            None => builder.browser_cookies(true),
        })
        .await;
        match warning {
            Some(warning) => until("a node warns", || log.has(warning)).await,
            None => assert!(!log.has("cookie_domain")),
        }
    }
}

#[tokio::test]
async fn a_page_that_another_public_url_would_refuse_is_a_warning() {
    let cases = [
        ("www", "http://other.test", true),
        ("www", "http://*.app.test", false),
        ("a", "http://other.test", false),
    ];
    for (page, allowed, warns) in cases {
        let log = Log::default();
        let _log = tracing::subscriber::set_default(log.clone());
        let place = Place::new("page-origin");
        let (_nodes, http) = start(&place, |builder| builder.allow_origin(allowed)).await;
        assert!(!log.has("cannot fail over"), "a program has no origin");
        connect(http, "", &[&format!("Referer: http://{page}.app.test/inbox")]).await;
        assert_eq!(log.has("cannot fail over"), warns, "{page} {allowed}");
    }
}

#[tokio::test]
async fn a_cookie_domain_must_be_a_host_name() {
    let place = Place::new("cookie-domain-invalid");
    for domain in ["", "https://app.test", "app.test:8080", "*.app.test", "app.test; Secure"] {
        let error = place.node().cookie_domain(domain).start().await.unwrap_err();
        assert!(matches!(error, StartError::InvalidCookieDomain { .. }), "{error}");
    }
}
