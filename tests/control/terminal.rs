//! Tower Control in a terminal: the program `exosphere` as operators run it. It asks one node of a cluster,
//! and the clients are on the others.

use std::{
    net::SocketAddr,
    process::{Output, Stdio},
    time::{Duration, SystemTime},
};

use crate::control::licenses::{full_cluster, grant, licensed, token};
use crate::support::{
    self, Chat, Client, Mark, Place, TIMEOUT, Tower, encoded, publish, reserved_addr, sees, until,
    within,
};
use exosphere::{Builder, Control, Grant, License, Role, SigningKey, TlsFiles};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

/// The path that clients connect to, which is also the name of its topic.
const ROOM: &str = "/chat/lobby";

fn chat(builder: Builder) -> Builder {
    builder.route("/chat/{room}", publish)
}

/// Returns a command that runs the program against the node at `addr`. The token is in
/// the link, as nodes print it.
pub(super) fn exosphere(addr: SocketAddr, token: &str, args: &[&str]) -> Command {
    let link = format!("http://{addr}/?token={}", encoded(token));
    let mut command = Command::new(env!("CARGO_BIN_EXE_exosphere"));
    command.args(args).env("EXOSPHERE_URL", link).env_remove("EXOSPHERE_TOKEN");
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs the program as an admin, and returns its output.
pub(crate) async fn asked(tower: &Tower, args: &[&str]) -> String {
    let output = exosphere(tower.control, "the token of admins", args).output();
    let output = within(TIMEOUT, "the program ends", output).await.unwrap();
    let Output { status, stdout, stderr } = output;
    assert!(status.success(), "{args:?}: {status}: {}", String::from_utf8_lossy(&stderr));
    assert!(stderr.is_empty(), "{args:?}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

/// Returns the cells of the row that begins with `first`.
pub(super) fn row<'a>(table: &'a str, first: &str) -> Vec<&'a str> {
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let mut found = rows.filter(|row| row.first() == Some(&first));
    found.next().unwrap_or_else(|| panic!("there is no row {first:?} in\n{table}"))
}

/// Connects a client to each node, and waits until all nodes know them.
async fn clients(towers: &[Tower; 3]) -> [Client; 3] {
    let client = async |on: usize| Client::new(towers[on].http, ROOM).await;
    let clients = [client(0).await, client(1).await, client(2).await];
    let members = |tower: &Tower| tower.node.topic(ROOM).unwrap().members().len();
    until("all nodes know the clients", || towers.iter().all(|it| members(it) == 3)).await;
    clients
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sees_the_cluster_and_publishes_to_clients_of_other_nodes() {
    let place = Place::new("terminal");
    let towers = Tower::three(&place, chat).await;
    let [_here, mut other, mut third] = clients(&towers).await;
    let ids = towers.each_ref().map(|tower| tower.node.id().to_string());

    let members = asked(&towers[0], &["members"]).await;
    assert_eq!(count_members(&members), 3, "{members}");
    for id in &ids {
        assert_eq!(row(&members, id)[2..4], ["active", "1"], "{members}");
    }
    let topics = asked(&towers[0], &["topics"]).await;
    assert_eq!(row(&topics, ROOM)[1..3], ["3", "0"], "{topics}");
    let none = asked(&towers[0], &["topics", "/news"]).await;
    assert_eq!(none.lines().count(), 1, "{none}");
    let said = asked(&towers[1], &["publish", "/news", "who has this?"]).await;
    let id = said.trim_end().strip_prefix("published ").unwrap();
    let messages = asked(&towers[1], &["messages", "/news"]).await;
    assert_eq!(row(&messages, id)[1..4], ["0", "everyone", "13"], "{messages}");
    assert!(messages.contains("who has this?"), "{messages}");
    let all = asked(&towers[0], &["sessions", "--topic", ROOM]).await;
    assert_eq!(row(&all, &third.id)[1..], ["attached", "websocket", &ids[2], ROOM, "1", "0", "-"]);
    let of_one = asked(&towers[0], &["sessions", "--node", &ids[1], "--state", "attached"]).await;
    assert_eq!((of_one.lines().count(), row(&of_one, &other.id)[3]), (2, &*ids[1]), "{of_one}");
    let first = asked(&towers[0], &["sessions", "--limit", "1"]).await;
    assert!(
        first.ends_with("there are more: --limit shows up to 1000, and --help lists the filters\n")
    );

    let said = asked(&towers[0], &["publish", ROOM, "back in five minutes"]).await;
    assert_eq!(other.text().await, "back in five minutes");
    assert_eq!(third.text().await, "back in five minutes");
    let id = said.trim_end().strip_prefix("published ").unwrap();
    let session = third.id.clone();
    let why = tokio::select! {
        // This client acknowledges messages only while the test reads from it.
        more = third.next() => panic!("expected no more, got {more:?}"),
        why = explained(&towers[0], id, &session, "acknowledged") => why,
    };
    assert!(why.lines().any(|line| line.contains(" confirmed ")), "{why}");
    let said = asked(&towers[0], &["--json", "publish", ROOM, "psst", "--to", &third.id]).await;
    assert_eq!(third.text().await, "psst");
    let said: Value = serde_json::from_str(&said).unwrap();
    explained(&towers[0], said["id"].as_str().unwrap(), &other.id, "not_addressed").await;
    assert_eq!(row(&asked(&towers[0], &["topics"]).await, ROOM)[2], "2");
}

/// Asks why a session has got a message or has not, until the answer has this verdict.
async fn explained(tower: &Tower, message: &str, session: &str, verdict: &str) -> String {
    within(TIMEOUT, verdict, async {
        loop {
            let why = asked(tower, &["explain", message, session]).await;
            if why.starts_with(&format!("{verdict}: ")) {
                return why;
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_top_command_keeps_updating_until_its_output_is_closed() {
    let place = Place::new("top");
    let towers = Tower::three(&place, chat).await;
    let _clients = clients(&towers).await;
    let once = asked(&towers[0], &["top", "--once"]).await;
    let first = once.lines().next().unwrap();
    assert!(
        first.starts_with(&format!("cluster {}   3 sessions   1 topics", place.cluster())),
        "{once}"
    );
    assert_eq!(row(&once, &towers[2].node.id().to_string())[2], "active");
    let json: Value = serde_json::from_str(&asked(&towers[0], &["top", "--json"]).await).unwrap();
    assert_eq!(json["nodes"].as_array().unwrap().len(), 3);

    let mut command = exosphere(towers[0].control, "the token of readers", &["top"]);
    let mut top = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(top.stdout.take().unwrap()).lines();
    let looks = async |lines: &mut tokio::io::Lines<_>, with: &str| {
        within(TIMEOUT, with, async {
            while !lines.next_line().await.unwrap().unwrap().contains(with) {}
        })
        .await;
    };
    looks(&mut lines, "accepted 0 ").await;
    asked(&towers[1], &["publish", ROOM, "hello"]).await;
    looks(&mut lines, "accepted 1 ").await;
    drop(lines);
    let ended = within(TIMEOUT, "top ends without a reader", top.wait()).await.unwrap();
    assert!(ended.success(), "{ended}");
}

/// Counts the lines below the heading of `members`. A node of another test may reuse a port, and cause a warning.
fn count_members(output: &str) -> usize {
    output.lines().skip(1).filter(|line| !line.contains("rejected a peer")).count()
}

/// Goal: the clients move one after the other, and the program shows the progress. It ends once the node is
/// gone, even if it sends its requests to that node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_clients_of_a_drained_node_move_to_another() {
    let place = Place::new("drain");
    let towers = Tower::three(&place, chat).await;
    let leaving = towers[2].node.id().to_string();
    // The program samples the progress, so the drain must outlast a stall of the machine.
    let mut moving = Vec::new();
    for _ in 0..6 {
        moving.push(Client::new(towers[2].http, ROOM).await);
    }
    let knows_all = |tower: &Tower| {
        tower.node.topic(ROOM).unwrap().members().len() == 6 && tower.node.report().links.len() == 2
    };
    until("all nodes know the clients", || towers.iter().all(knows_all)).await;
    let drain = ["drain", &leaving, "--per-second", "1"];
    let mut command = exosphere(towers[0].control, "the token of admins", &drain);
    let drained = support::spawn(command.output());
    // The node sends them away in any order.
    let moves = moving.into_iter().map(async |client: Client| {
        let id = client.id.clone();
        assert_eq!(client.closed().await, 1001);
        let mut back = Client::resume(towers[1].http, ROOM, &id).await;
        assert_eq!(back.id, id, "the session is the same");
        asked(&towers[0], &["publish", ROOM, "here", "--to", &id]).await;
        assert_eq!(back.text().await, "here");
    });
    join_all(moves).await;
    let drained = within(TIMEOUT, "the node is gone", drained).await.unwrap().unwrap();
    let said = String::from_utf8(drained.stdout).unwrap();
    assert!(drained.status.success(), "{said}");
    assert!(
        (1..6).any(|left| said.contains(&format!("draining: {left} sessions left\n"))),
        "{said}"
    );
    assert!(said.ends_with(&format!("node {leaving} has stopped\n")), "{said}");
    sees(&towers[0].node, 2).await;
    sees(&towers[1].node, 2).await;
    let members = asked(&towers[0], &["members"]).await;
    assert_eq!(count_members(&members), 2, "{members}");

    let own = towers[0].node.id().to_string();
    let said = asked(&towers[0], &["drain", &own[..8]]).await;
    assert!(said.contains(&format!("node {own} no longer answers: its exit status")), "{said}");
    sees(&towers[1].node, 1).await;
}

/// Goal: the process also ends if clients were connected to it. Rolling upgrades need this.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_ends_once_its_node_is_drained() {
    let place = Place::new("process");
    let mut leaving = Chat::join_with(&place, &["--control", "127.0.0.1:0"]).await;
    let url = leaving.control().await;
    let other = Chat::join(&place).await;
    leaving.sees(2, Mark::default()).await;
    let stream = support::spawn(support::request(
        leaving.http(),
        "GET",
        ROOM,
        &["Accept: text/event-stream"],
        b"",
    ));
    let client = Client::new(leaving.http(), ROOM).await;
    let program = async |args: &[&str]| {
        let mut program = Command::new(env!("CARGO_BIN_EXE_exosphere"));
        program.args(args).env("EXOSPHERE_URL", &url).kill_on_drop(true);
        let output = within(TIMEOUT, "the program ends", program.output()).await.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let members = program(&["members"]).await;
    let line = members.lines().find(|line| line.contains(&leaving.node())).unwrap();
    program(&["drain", line.split_whitespace().next().unwrap()]).await;
    let ended = within(TIMEOUT, "the process ends", leaving.ended()).await;
    assert!(ended.success(), "{ended}");
    assert_eq!(client.closed().await, 1001);
    drop((stream, other));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_licence_in_force_is_shown() {
    let place = Place::new("license");
    let vendor = SigningKey::from_bytes([7; 32]);
    // The licence is valid from the 21st of November 2026.
    let from = SystemTime::UNIX_EPOCH + Duration::from_secs(1_795_219_200);
    let grant = Grant::new("Example Ltd", 3).unwrap().for_days(from, 40_000);
    let token = vendor.issue(&grant).unwrap().to_string();
    let license = License::verify(token, &[vendor.public_key()]).unwrap();
    let keys = || [vendor.public_key()];
    let plain = Tower::start(place.node().max_unlicensed_nodes(1, keys())).await;
    let said = asked(&plain, &["license"]).await;
    assert!(said.starts_with("no licence is in force"), "{said}");
    let second = place.node().max_unlicensed_nodes(1, keys()).license(license);
    let _second = within(TIMEOUT, "the second node starts", Tower::start(second)).await;
    until("the first node has the licence", || plain.node.license().is_some()).await;
    let said = asked(&plain, &["license"]).await;
    assert_eq!(row(&said, "customer")[1..], ["Example", "Ltd"]);
    assert_eq!(row(&said, "max_nodes")[1..], ["3"]);
    assert_eq!(row(&said, "expires")[1..], ["2136-05-28"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seats_are_shown_and_a_licence_is_installed_from_a_file_or_standard_input() {
    let place = Place::new("install");
    let [tower, _second, standby] = full_cluster(|| place.node()).await;
    let standby = standby.node.id().to_string();
    let said = asked(&tower, &["license"]).await;
    assert_eq!(row(&said, "seats")[1..], ["2", "of", "2", "in", "use"]);
    assert_eq!(row(&said, "standbys")[1..], [&standby]);
    assert_eq!(row(&said, "refusals")[1..], ["1"]);
    let top = asked(&tower, &["top", "--once"]).await;
    assert!(top.contains("licence valid   seats 2 of 2   spare 0   peak 2   standbys 1"), "{top}");
    assert_eq!(row(&top, &standby)[2], "standby");

    let file = place.dir().join("license");
    std::fs::write(&file, token(&grant(3, 0, 365)) + "\n").unwrap();
    let said = asked(&tower, &["license", "install", file.to_str().unwrap()]).await;
    assert!(said.contains("the licence of Example Ltd is in force. It is not saved"), "{said}");
    std::fs::write(&file, token(&grant(4, 365, 730))).unwrap();
    let mut piped = exosphere(tower.control, "the token of admins", &["license", "install", "-"]);
    let output = piped.stdin(std::fs::File::open(&file).unwrap()).output().await.unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("begins on"), "{output:?}");
    assert!(asked(&tower, &["license"]).await.contains("the next licence:"));
    let license: Value = asked(&tower, &["license", "--json"]).await.parse().unwrap();
    assert_eq!(license["max_nodes"], 3);
    assert_eq!(license["licensing"]["next"]["max_nodes"], 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_licence_is_not_confused_with_the_absence_of_a_limit() {
    let places = ["ended", "no-limit"].map(Place::new);
    let expired = Tower::start(licensed(places[0].node(), &grant(3, -400, -35))).await;
    let said = asked(&expired, &["license"]).await;
    assert!(said.starts_with("no licence is in force: the installed one ended on"), "{said}");
    assert_eq!(row(&said, "seats")[1..4], ["1", "of", "1"]);
    assert_eq!(asked(&expired, &["license", "--json"]).await, "null\n");
    let unlimited = Tower::start(places[1].node()).await;
    assert!(asked(&unlimited, &["license"]).await.starts_with("no licence is needed"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_program_speaks_tls_and_trusts_only_its_authorities() {
    let place = Place::new("terminal-tls");
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = place.dir().join("key.pem");
    let certificate = place.dir().join("cert.pem");
    support::write_private(&key, made.signing_key.serialize_pem().as_bytes());
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    let token = Control::random_token();
    let control = Control::new().token("ops", Role::Admin, &token);
    let control = control.tls(TlsFiles::new(&certificate, key));
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let node = place.node().start().await.unwrap();
    support::spawn(async move { node.serve_control_listener(listener, control).await.unwrap() });
    let ask = async |args: &[&str]| {
        let mut command = exosphere(addr, "", args);
        command.env("EXOSPHERE_URL", format!("https://{addr}")).env("EXOSPHERE_TOKEN", &token);
        within(TIMEOUT, "the program ends", command.output()).await.unwrap()
    };

    let trusted = ask(&["--ca", certificate.to_str().unwrap(), "members"]).await;
    let untrusted = ask(&["members"]).await;

    assert!(trusted.status.success(), "{trusted:?}");
    assert!(String::from_utf8_lossy(&untrusted.stderr).contains("certificate"), "{untrusted:?}");
}

/// Goal: requests to a node on this machine bypass the proxy, and an error names the proxy if that fails.
/// Line endings in the variables do not matter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_is_not_used_for_local_nodes_and_is_named_if_it_fails() {
    let place = Place::new("proxy");
    let tower = Tower::start(chat(place.node())).await;
    let proxy = std::net::TcpListener::bind(reserved_addr()).unwrap();
    proxy.set_nonblocking(true).unwrap();
    let url = format!("http://ada:SECRET@{}\n", proxy.local_addr().unwrap());
    let ask = async |link: String, token: &str| {
        let mut command = exosphere(tower.control, "", &["members"]);
        command.env("EXOSPHERE_URL", link).env("EXOSPHERE_TOKEN", token).env_remove("no_proxy");
        for variable in ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"] {
            command.env(variable, &url);
        }
        within(TIMEOUT, "the program ends", command.output()).await.unwrap()
    };
    let local = ask(format!("http://{}/\n", tower.control), "the token of admins\r\n").await;
    assert!(local.status.success(), "{}", String::from_utf8_lossy(&local.stderr));
    assert!(proxy.accept().is_err(), "the proxy must not be asked");

    let addr = proxy.local_addr().unwrap();
    drop(proxy);
    let remote = ask("http://node.invalid:7080".to_owned(), "SECRET").await;
    let said = String::from_utf8(remote.stderr).unwrap();
    let named = format!("http://node.invalid:7080 through the proxy {addr} (from http_proxy)");
    assert!(said.contains(&named) && !said.contains("SECRET"), "{said}");
}

/// Goal: whatever the operator's mistake, the program fails with an error that names the cause and a fix.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_error_says_what_is_wrong_and_what_helps() {
    let place = Place::new("wrong");
    let tower = Tower::start(chat(place.node())).await;
    let id = tower.node.id().to_string();
    let admin = "the token of admins";
    let nobody = SocketAddr::from(([127, 0, 0, 1], 1));
    let missing = format!("there is no node \"feed\"; there are: {id}");
    let cases: [(SocketAddr, &str, &[&str], &str); 9] = [
        (tower.control, "the token of nobody", &["members"], "rejects this token: use one"),
        (nobody, admin, &["top", "--once"], "onnection refused"),
        (nobody, admin, &["members"], "; --url, or EXOSPHERE_URL, must be where a node serves"),
        (tower.http, admin, &["members"], "is not Tower Control: --url, or EXOSPHERE_URL"),
        (tower.control, admin, &["drain", "feed"], &missing),
        (tower.control, admin, &["sessions", "--limit", "0"], "400 Bad Request"),
        (tower.control, admin, &["explain", "m", "s"], "400 Bad Request"),
        (tower.control, "the token of readers", &["publish", ROOM, "m"], "role Operate"),
        (tower.control, admin, &["--ca", "/none", "members"], "/none: No such file"),
    ];
    for (addr, token, args, expected) in cases {
        let output = exosphere(addr, token, args).output();
        let output = within(TIMEOUT, "the program fails", output).await.unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{args:?}: {said}");
        assert!(said.starts_with("exosphere: ") && said.contains(expected), "{args:?}: {said}");
        assert_eq!((said.lines().count(), output.stdout.len()), (1, 0), "{args:?}: {said}");
    }
    let mut tokenless = exosphere(tower.control, "", &["members"]);
    tokenless.env("EXOSPHERE_URL", format!("http://{}", tower.control));
    let output = tokenless.output().await.unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(said, "exosphere: there is no token: give --token, or EXOSPHERE_TOKEN\n");
    // No error shows a token, wherever the operator has put it.
    let broken = format!("http//{}/?token=SECRET", tower.control);
    let mut wrong = exosphere(tower.control, admin, &["members"]);
    let mut misplaced = exosphere(tower.control, admin, &["members", &broken]);
    for (command, status) in [(wrong.env("EXOSPHERE_URL", &broken), 1), (&mut misplaced, 2)] {
        let output = command.output().await.unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{said}");
        assert!(!said.is_empty() && !said.contains("SECRET"), "{said}");
    }
    let unknown = exosphere(tower.control, admin, &["dance"]).output().await.unwrap();
    assert_eq!(unknown.status.code(), Some(2), "there is no such command");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sees_the_warnings_of_another_node() {
    let place = Place::new("warnings");
    let tower = Tower::start(chat(place.node())).await;
    let full = Tower::start(
        chat(place.node()).limits(crate::support::limits(|limits| limits.sessions = 1)),
    )
    .await;
    sees(&tower.node, 2).await;
    let _client = Client::new(full.http, ROOM).await;
    let id = full.node.id().to_string();
    // A busy node may miss the deadline of one report.
    let shown = async |args: &[&str]| loop {
        let output = asked(&tower, args).await;
        if output.contains("raise `Limits::sessions`") {
            return output;
        }
    };
    for args in [&["members"][..], &["top", "--once"]] {
        let output = within(TIMEOUT, "a warning is shown", shown(args)).await;
        let line = format!("warning from node {id}: the cluster has 1 of at most 1 sessions");
        assert!(output.contains(&line), "{output}");
    }
    let report = within(TIMEOUT, "a warning is reported", shown(&["--json", "members"])).await;
    let report: Value = serde_json::from_str(&report).unwrap();
    // A node of another test may dial this port, and cause a warning of its own.
    let mut warnings = report["warnings"].as_array().unwrap().iter();
    assert_eq!(warnings.find(|warning| warning["kind"] == "sessions").unwrap()["node"], id);
}
