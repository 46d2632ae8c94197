//! Goal: the manual's steps rotate the secret and all tokens, with no failed call and no split.
//!
//! Method: the test reads the steps from their table. After each stop and each start, it calls every node with every token.

use std::{fs, net::SocketAddr};

use exosphere::{History, Node, Pace};

use crate::support::{Place, TIMEOUT, repository, request, reserved_addr, sees, within};

/// Each variable with a call that its token allows.
const TOKENS: [[&str; 3]; 3] = [
    ["CONTROL_TOKEN", "GET", "/api/v1/settings"],
    ["METRICS_TOKEN", "GET", "/metrics"],
    ["PUBLISH_TOKEN", "POST", "/api/v1/publish"],
];

/// Replaces `OLD` and `NEW` with the values of a variable.
fn fill(cell: &str, name: &str) -> String {
    cell.replace("OLD", &format!("the-old-one-of-{name}"))
        .replace("NEW", &format!("the-new-one-of-{name}"))
}

/// Starts a node with the values of a step, in variables or in files.
async fn start(place: &Place, step: &[&str], has_files: bool) -> (Node, SocketAddr) {
    let control = reserved_addr();
    let secrets = [("SECRET", fill(step[0], "SECRET")), ("OTHER_SECRET", fill(step[1], "SECRET"))];
    let tokens = TOKENS.map(|[name, ..]| (name, fill(step[2], name)));
    let mut variables = vec![
        ("CONTROL".to_owned(), control.to_string()),
        ("PUBLISH_TOPICS".into(), "/news".into()),
    ];
    for (name, value) in secrets.into_iter().chain(tokens) {
        if has_files && !value.is_empty() {
            let (_, path) = tempfile::NamedTempFile::new_in(place.dir()).unwrap().keep().unwrap();
            fs::write(&path, value.replace(',', "\n") + "\n").unwrap();
            variables.push((format!("{name}_FILE"), path.display().to_string()));
        } else {
            variables.push((name.to_owned(), value));
        }
    }
    let variables = variables
        .into_iter()
        .map(|(name, value)| (format!("EXOSPHERE_{name}").into(), value.into()));
    let builder = place.node().history("/news", History::default());
    (builder.with_variables(variables.collect()).start().await.unwrap(), control)
}

async fn call(control: SocketAddr, token: &str, [name, method, path]: [&str; 3]) -> u16 {
    let token = format!("Authorization: Bearer {}", fill(token, name));
    request(control, method, path, &[&token], br#"{"topic":"/news","message":1}"#).await.status
}

async fn all_answer(nodes: &[(Node, SocketAddr)], token: &str) {
    for (node, _) in nodes {
        sees(node, nodes.len()).await;
    }
    for (_, control) in nodes {
        let scraper = format!("Authorization: Bearer {}", fill(token, "METRICS_TOKEN"));
        let ready = async {
            while !request(*control, "GET", "/metrics", &[&scraper], b"")
                .await
                .body
                .contains("exosphere_ready 1")
            {}
        };
        within(TIMEOUT, "the node is ready", ready).await;
        for allowed in TOKENS {
            assert_eq!(call(*control, token, allowed).await, 200, "{token} {allowed:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_steps_of_the_manual_rotate_the_secret_and_the_tokens() {
    let page = fs::read_to_string(repository().join("docs/settings.md")).unwrap();
    let rows = page.split_once("## Rotate").unwrap().1.lines().filter(|line| line.starts_with('|'));
    let steps: Vec<Vec<_>> =
        rows.skip(2).map(|row| row.split('|').skip(2).map(str::trim).collect()).collect();
    assert_eq!(steps.len(), 3);
    let place = Place::new("rotation");
    let mut nodes = Vec::new();
    for _ in 0..3 {
        nodes.push(start(&place, &["OLD", "", "OLD"], false).await);
    }
    for step in steps {
        for has_files in [false, true, false] {
            all_answer(&nodes, step[3]).await;
            nodes.remove(0).0.drain(Pace::default()).await;
            all_answer(&nodes, step[3]).await;
            nodes.push(start(&place, &step, has_files).await);
        }
    }
    all_answer(&nodes, "NEW").await;
    let (node, control) = &nodes[0];
    for [name, method, path] in TOKENS {
        assert_eq!(call(*control, "OLD", [name, method, path]).await, 401);
        let scraped = call(*control, "NEW", ["METRICS_TOKEN", method, path]).await;
        assert_eq!(scraped, if path == "/metrics" { 200 } else { 403 });
    }
    assert!(node.report().warnings.iter().any(|warning| warning.kind == "token"));
}
