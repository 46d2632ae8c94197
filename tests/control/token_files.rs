//! Goal: only the tokens in a file open Tower Control, and only for as long as they are in it.

use std::{fs, net::SocketAddr};

use exosphere::{Node, StartError};

use crate::support::{Log, Place, Stream, TIMEOUT, request, reserved_addr, until, within};

const OLD: &str = "5f0c9a1be37d48a2c6f1d09b7e24a853";
const NEW: &str = "Xk3Jd8Qw1Zp-m2pQAb7zzT_9vRn4LcY6hB0sWfE5uGo";
const STAYING: &str = "9d2e7c41-6b0a-4f38-a5d1-3c8e92b7f604";
const SCRAPER: &str = "the token of Prometheus";

async fn start(place: &Place, variables: &[(&str, &str)]) -> Result<Node, StartError> {
    let variables =
        variables.iter().map(|(name, value)| (format!("EXOSPHERE_{name}").into(), value.into()));
    place.node().with_variables(variables.collect()).start().await
}

/// Replaces a file as Kubernetes does, by swapping a link. Returns its path.
///
/// On Windows, only administrators may make symbolic links, so the link is a hard one there.
fn save(place: &Place, name: &str, text: &str) -> String {
    let (_, target) = tempfile::NamedTempFile::new_in(place.dir()).unwrap().keep().unwrap();
    fs::write(&target, text).unwrap();
    #[cfg(unix)]
    std::os::unix::fs::symlink(target, place.dir().join("link")).unwrap();
    #[cfg(windows)]
    fs::hard_link(target, place.dir().join("link")).unwrap();
    fs::rename(place.dir().join("link"), place.dir().join(name)).unwrap();
    place.dir().join(name).display().to_string()
}

async fn call(control: SocketAddr, method: &str, path: &str, token: &str) -> u16 {
    request(control, method, path, &[&format!("Authorization: Bearer {token}")], b"").await.status
}

/// Asks for reloads until a token gets this status.
async fn reload_until(control: SocketAddr, token: &str, status: u16) {
    let reloading = async {
        while call(control, "GET", "/metrics", token).await != status {
            assert_eq!(call(control, "POST", "/api/v1/reload", STAYING).await, 200);
        }
    };
    within(TIMEOUT, "the file takes effect", reloading).await;
}

#[tokio::test]
async fn a_label_beside_a_token_is_refused_and_not_repeated() {
    let place = Place::new("labels");
    for name in ["CONTROL_TOKEN", "PUBLISH_TOKEN", "METRICS_TOKEN"] {
        for form in ["% hush@example.com.", "hush-of-operations: %", "hush-laptop-2026-12-30\n%"] {
            let text = form.replace('%', OLD);
            let path = save(&place, "tokens", &text);
            for given in [(name, &*text), (&format!("{name}_FILE"), &path)] {
                let topics = if name == "PUBLISH_TOKEN" { "/news" } else { "" };
                let variables = [given, ("CONTROL", "127.0.0.1:0"), ("PUBLISH_TOPICS", topics)];
                let error = start(&place, &variables).await.unwrap_err().to_string();
                assert!(error.contains(given.0) && error.contains("label"), "{error}");
                assert!(!error.contains("hush") && !error.contains(OLD), "{error}");
            }
        }
    }
}

#[tokio::test]
async fn a_comment_alone_is_no_secret() {
    let place = Place::new("comment-secret");
    let text = "# paste the secret here\n";
    for given in [("SECRET", text), ("SECRET_FILE", &save(&place, "template", text))] {
        let error = start(&place, &[given]).await.unwrap_err().to_string();
        assert!(error.contains("only a comment"), "{error}");
    }
}

#[tokio::test]
async fn a_label_that_may_be_a_token_is_logged() {
    let place = Place::new("doubtful-labels");
    for text in ["#Ada's-laptop-2026", &format!("{STAYING}\n{OLD}")] {
        let log = Log::default();
        let _logging = tracing::subscriber::set_default(log.clone());
        let path = save(&place, "tokens", text);
        let node = start(&place, &[("CONTROL", "127.0.0.1:0"), ("CONTROL_TOKEN_FILE", &path)])
            .await
            .unwrap();
        assert!(log.line_with("may count as a token").contains("EXOSPHERE_CONTROL_TOKEN_FILE"));
        assert!(!log.has("laptop") && !log.has(OLD));
        node.shutdown().await;
    }
}

#[tokio::test]
async fn utf_16_without_a_byte_order_mark_is_refused_with_advice() {
    let place = Place::new("unmarked");
    let path = save(&place, "file", "");
    fs::write(&path, OLD.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let control = reserved_addr().to_string();
    let token = [("CONTROL", &*control), ("CONTROL_TOKEN_FILE", &path)];
    for variables in [&token[..], &[("SECRET_FILE", &path)]] {
        let error = format!("{:?}", start(&place, variables).await.unwrap_err());
        assert!(error.contains("byte order mark") && error.contains("as UTF-8"), "{error}");
    }
}

#[tokio::test]
async fn a_comment_may_be_in_windows_1252() {
    let place = Place::new("code-page");
    let comment = b"# M\xfcller & S\xf6hne \x96 operations\r\n";
    let path = save(&place, "file", "");
    fs::write(&path, comment).unwrap();
    let error = start(&place, &[("SECRET_FILE", &path)]).await.unwrap_err().to_string();
    assert!(error.contains("only a comment"), "{error}");

    fs::write(&path, [comment, OLD.as_bytes()].concat()).unwrap();
    let control = reserved_addr();
    let variables = [("CONTROL", &*control.to_string()), ("CONTROL_TOKEN_FILE", &path)];
    let _node = start(&place, &variables).await.unwrap();
    assert_eq!(call(control, "GET", "/metrics", OLD).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_token_file_takes_effect_unless_it_is_invalid() {
    let place = Place::new("replaced-tokens");
    let control = reserved_addr();
    let admins = save(&place, "admins", &format!("\u{feff}# Ada\r\n{OLD}\r\n{STAYING}\r\n"));
    let scrapers = save(&place, "scrapers", SCRAPER);
    let variables = [
        ("CONTROL", &*control.to_string()),
        ("CONTROL_TOKEN_FILE", &admins),
        ("METRICS_TOKEN_FILE", &scrapers),
    ];
    let node = start(&place, &variables).await.unwrap();
    let mut streams = Vec::new();
    for path in ["/api/v1/events", "/atmosphere/admin/events"] {
        let target = format!("{path}?token={OLD}");
        let stream = Stream::open(control, &target, &["Accept: text/event-stream"]).await;
        assert_eq!(stream.status, 200);
        streams.push(stream);
    }

    // A half-written file keeps its tokens, and does not hold up the other file.
    fs::write(&scrapers, &SCRAPER[..9]).unwrap();
    save(&place, "admins", &format!("{STAYING}\n{NEW}\n"));
    reload_until(control, NEW, 200).await;
    assert_eq!(call(control, "GET", "/metrics", OLD).await, 401);
    for mut stream in streams {
        within(TIMEOUT, "the stream of a removed token ends", stream.rest()).await;
    }
    let warns = |text: &str| {
        let warnings = node.report().warnings;
        warnings
            .iter()
            .any(|warning| warning.kind == "token_file" && warning.message.contains(text))
    };
    until("the node warns of the file", || warns("METRICS_TOKEN_FILE")).await;
    assert_eq!(call(control, "GET", "/metrics", SCRAPER).await, 200);

    // An admin's token cannot get a second use.
    save(&place, "scrapers", NEW);
    assert_eq!(call(control, "POST", "/api/v1/reload", NEW).await, 200);
    until("the node warns of the shared token", || warns("another use")).await;
    assert!(!warns(NEW));

    // The label of a deleted key may look like a password.
    save(&place, "scrapers", "#Ada's-laptop-2026");
    assert_eq!(call(control, "POST", "/api/v1/reload", NEW).await, 200);
    until("the node warns of the label", || warns("only a comment")).await;
    assert_eq!(call(control, "GET", "/metrics", "#Ada's-laptop-2026").await, 401);

    save(&place, "scrapers", &format!("  # Ada, ticket # 12\n{OLD}"));
    reload_until(control, SCRAPER, 401).await;
    assert_eq!(call(control, "GET", "/metrics", OLD).await, 200);
    assert_eq!(call(control, "GET", "/api/v1/settings", OLD).await, 403);
}
