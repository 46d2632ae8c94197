//! Licences: real nodes never exceed the licensed number, and the vendor's tool and the chat
//! handle licences as documented.
//!
//! The tests in `proto` check the rule itself with many nodes and partitions.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::{Duration, SystemTime},
};

use crate::support::{Chat, Client, Mark, Place, TIMEOUT, example, sees, serve, until, within};
use exosphere::{
    Builder, Close, Grant, License, MemberState, Message, NotInForce, PublicKey, Session,
    SigningKey, StartError,
    live::{App, Channel, anyone},
};
use futures_util::future::join_all;
#[cfg(unix)]
use rustix::process::Signal;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn vendor() -> SigningKey {
    SigningKey::from_bytes([7; 32])
}

fn license(grant: &Grant) -> License {
    let token = vendor().issue(grant).unwrap().to_string();
    License::verify(token, &[vendor().public_key()]).unwrap()
}

fn license_for(nodes: u32) -> License {
    license(&Grant::new("Example Ltd", nodes).unwrap())
}

async fn echo(session: Session, message: Message) -> Result<(), Close> {
    session.send(message).await?;
    Ok(())
}

/// An application that contains the vendor's key. Without a licence, only one node runs.
fn product(place: &Place) -> Builder {
    place.node().route("/echo", echo).max_unlicensed_nodes(1, [vendor().public_key()])
}

#[expect(clippy::disallowed_methods, reason = "a licence has a period of validity")]
fn today() -> SystemTime {
    SystemTime::now()
}

/// Goal: four nodes run although only the first has the four-node licence. The fifth is refused with an
/// error that says so, and does not disturb the others.
#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_node_beyond_the_licence_is_refused() {
    let place = Place::new("four");
    let first = product(&place).license(license_for(4)).start().await.unwrap();
    let mut client = Client::new(serve(&first), "/echo").await;
    let others = join_all((0..3).map(|_| product(&place).start())).await;
    let others: Vec<_> = others.into_iter().map(Result::unwrap).collect();
    for node in others.iter().chain([&first]) {
        sees(node, 4).await;
        assert_eq!(node.license().map(|license| license.max_nodes().get()), Some(4));
    }
    let refused = product(&place).start().await.unwrap_err();
    assert!(matches!(refused, StartError::MaxLicenses { max: 4, active: 4 }), "{refused:?}");
    let said = "all 4 licensed nodes are running: stop one, or install a licence for more \
                (Maximum Licenced Satellite 4)";
    assert_eq!(refused.to_string(), said);
    for node in others.iter().chain([&first]) {
        sees(node, 4).await;
    }
    client.send("still here").await;
    assert_eq!(client.text().await, "still here");
    // A node that leaves frees its licence place at once.
    others[0].shutdown().await;
    assert!(others[0].ended().await.is_ok());
    let next = product(&place).start().await.unwrap();
    sees(&next, 4).await;
    // A licence for more nodes applies to all of them, whichever node has it.
    let fifth = product(&place).license(license_for(5)).start().await.unwrap();
    sees(&fifth, 5).await;
    let refused = product(&place).start().await.unwrap_err();
    assert!(matches!(refused, StartError::MaxLicenses { max: 5, .. }), "{refused:?}");
}

#[tokio::test]
async fn exactly_one_of_two_nodes_gets_the_last_licence_place() {
    let place = Place::new("last");
    let _first = product(&place).license(license_for(2)).start().await.unwrap();
    let both = join_all((0..2).map(|_| product(&place).start())).await;
    let (started, refused): (Vec<_>, Vec<_>) = both.into_iter().partition(Result::is_ok);
    assert_eq!(started.len(), 1, "{refused:?}");
    let refused = refused.into_iter().next().unwrap().unwrap_err();
    assert!(matches!(refused, StartError::MaxLicenses { max: 2, active: 2 }), "{refused:?}");
}

#[tokio::test]
async fn a_standby_node_serves_once_a_licence_place_is_free() {
    let place = Place::new("standby");
    let first = product(&place).start().await.unwrap();
    let second = product(&place).wait_for_seat(true).start().await.unwrap();
    sees(&first, 2).await;
    // A later node without standby is refused. That takes long enough for the standby node to have become active, if it
    // wrongly could.
    let refused = product(&place).start().await.unwrap_err();
    // Only `max` is checked: on a busy machine, the refused node may still count the standby node as active.
    assert!(matches!(refused, StartError::MaxLicenses { max: 1, .. }), "{refused:?}");
    sees(&first, 2).await;
    let states = |node: &exosphere::Node| {
        let roster = node.members().current();
        roster.members().iter().map(|it| (it.this, it.state())).collect::<Vec<_>>()
    };
    let mut seen = states(&first);
    seen.sort_by_key(|&(this, _)| this);
    assert_eq!(seen, [(false, MemberState::Joining), (true, MemberState::Active)]);
    first.shutdown().await;
    until("the node is active", || states(&second) == [(true, MemberState::Active)]).await;
    let mut client = Client::new(serve(&second), "/echo").await;
    client.send("hello").await;
    assert_eq!(client.text().await, "hello");
}

#[tokio::test]
async fn a_standby_node_votes_for_the_tables_and_a_refused_one_does_not() {
    let place = Place::new("votes");
    let app = || App::new().channel("/stock", Channel::new(anyone).table());
    let node = || product(&place).mount(app()).memory_only();
    let first = node().start().await.unwrap();
    let voters = || first.tables_report().unwrap().members.iter().filter(|it| it.is_voter).count();
    let transact = async || first.cluster().transact(|_| Ok(())).await.unwrap();
    transact().await;

    assert!(matches!(node().start().await, Err(StartError::MaxLicenses { .. })));
    transact().await;
    assert_eq!(voters(), 1);

    let _standby = node().wait_for_seat(true).start().await.unwrap();
    until("the standby votes", || voters() == 2).await;
    transact().await;
}

/// Goal: a licence that was installed on one node outlives all nodes, in the store of another.
#[tokio::test]
#[ignore = "full tier: slow"]
async fn an_installed_licence_reaches_a_standby_and_survives_in_its_store() {
    let place = Place::new("installed");
    let stored = || product(&place).store(place.dir().join("store"));
    let first = product(&place).start().await.unwrap();
    let second = stored().wait_for_seat(true).start().await.unwrap();
    assert_eq!(second.report().member.state, "standby");
    let mut changes = second.license_changes();
    let license = first.install_license(format!("{}\r\n", license_for(2))).unwrap();
    let change = within(TIMEOUT, "the licence arrives", changes.next()).await;
    assert_eq!(change, Some(Some(license.clone())));
    until("the standby serves", || second.report().member.state == "active").await;
    first.shutdown().await;
    second.shutdown().await;
    assert_eq!(changes.next().await, None);
    assert_eq!(stored().start().await.unwrap().license(), Some(license));
}

#[tokio::test]
async fn a_node_without_a_vendor_key_is_neither_limited_nor_counted() {
    let place = Place::new("free");
    let plain = || place.node().route("/echo", echo).start();
    let _licensed = product(&place).license(license_for(1)).start().await.unwrap();
    let _free = [plain().await.unwrap(), plain().await.unwrap()];
    let refused = product(&place).start().await.unwrap_err();
    assert!(matches!(refused, StartError::MaxLicenses { max: 1, active: 1 }), "{refused:?}");
}

/// Goal: only one node starts if the licence has expired, is not valid yet, or is for another cluster. The
/// error of every further node gives the reason.
#[tokio::test]
async fn a_licence_that_is_not_in_force_lets_only_one_node_start() {
    let new = || Grant::new("Example Ltd", 4).unwrap();
    let ended = new().for_days(today() - DAY * 100, 10);
    let future = new().for_days(today() + DAY * 10, 10);
    let mut elsewhere = new();
    elsewhere.cluster = Some("elsewhere".to_owned());
    let refused = |grant: Grant| async move {
        let place = Place::new("ended");
        let license = license(&grant);
        let first = place.node().license(license.clone()).start().await.unwrap();
        let refused = place.node().license(license).start().await.unwrap_err();
        sees(&first, 1).await;
        match refused {
            StartError::LicenseNotInForce { active: 1, reason } => reason,
            other => panic!("{other:?}"),
        }
    };
    let (ended, future, elsewhere) =
        tokio::join!(refused(ended), refused(future), refused(elsewhere));
    assert!(matches!(ended, NotInForce::Expired { .. }), "{ended:?}");
    assert!(matches!(future, NotInForce::NotYet { .. }), "{future:?}");
    assert!(matches!(elsewhere, NotInForce::OtherCluster { .. }), "{elsewhere:?}");
}

/// Runs the vendor's tool with these arguments.
fn tool(arguments: &[&str]) -> Output {
    Command::new(example("license")).args(arguments).output().unwrap()
}

/// Makes a vendor's key and a licence for this many nodes with the vendor's tool. Returns the paths of both.
fn issue(place: &Place, nodes: &str) -> (PathBuf, PathBuf) {
    let (dir, token) = (place.dir().join("vendor"), place.dir().join("license"));
    let (dir, out) = (dir.to_str().unwrap(), token.to_str().unwrap());
    assert!(tool(&["keygen", "--out", dir]).status.success());
    let key = format!("{dir}/vendor.key");
    let issue = ["issue", "--key", &key, "--customer", "Example Ltd", "--nodes", nodes];
    assert!(tool(&[&issue[..], &["--days", "365", "--out", out]].concat()).status.success());
    (Path::new(dir).join("vendor.pub"), token)
}

#[test]
fn the_vendors_tool_issues_licences_and_explains_invalid_ones() {
    let place = Place::new("tool");
    let (public, token) = issue(&place, "27");
    let (public, file) = (public.to_str().unwrap(), token.to_str().unwrap());
    let told = |output: &Output| String::from_utf8_lossy(&output.stdout).into_owned();
    for output in [tool(&["inspect", file]), tool(&["verify", "--public", public, file])] {
        assert!(output.status.success());
        let told = told(&output);
        assert!(told.contains("customer  Example Ltd\nnodes     27\n"), "{told}");
    }
    let vendor: PublicKey = fs::read_to_string(public).unwrap().parse().unwrap();
    let license = License::verify(fs::read(file).unwrap(), &[vendor]).unwrap();
    assert_eq!(license.max_nodes().get(), 27);

    let verify = |bytes: &[u8]| {
        fs::write(file, bytes).unwrap();
        let output = tool(&["verify", "--public", public, file]);
        assert_eq!(output.status.code(), Some(1), "{}", told(&output));
        String::from_utf8(output.stderr).unwrap()
    };
    let text = license.to_string();
    let said = verify(text.replacen('.', ".A", 1).as_bytes());
    assert!(said.contains("no key of the vendor has signed it"), "{said}");
    assert!(verify(&vec![b'x'; 1 << 20]).contains("this has 1048576: is it another file?"));
    assert!(verify(&text.as_bytes()[..100]).contains("this is not a licence"));
    assert!(verify(b"\xff\xfe").contains("this is an empty file, not a licence"));
    assert!(verify(&fs::read(public).unwrap()).contains("a vendor's public key, not a licence"));
    // Nothing is overwritten.
    let key = public.replace(".pub", ".key");
    let again = tool(&["keygen", "--out", Path::new(public).parent().unwrap().to_str().unwrap()]);
    assert!(!again.status.success());
    let issue = ["issue", "--key", &key, "--customer", "a", "--nodes", "1", "--out", file];
    assert!(!tool(&issue).status.success());
    let none = ["issue", "--key", &key, "--customer", "a", "--nodes", "0", "--out", "none"];
    assert!(String::from_utf8(tool(&none).stderr).unwrap().contains("at least one node"));
}

#[test]
fn the_vendors_tool_reads_files_that_were_mailed_or_saved_on_windows() {
    let place = Place::new("saved");
    let (public, token) = issue(&place, "27");
    let utf16 = |path: &Path| {
        let text = format!("\u{feff}{}\r\n", fs::read_to_string(path).unwrap());
        fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
            .unwrap();
    };
    let folded: Vec<_> =
        fs::read(&token).unwrap().chunks(76).collect::<Vec<_>>().join(&b"\r\n"[..]);
    fs::write(&token, folded).unwrap();
    let (key, out) = (public.with_extension("key"), place.dir().join("second"));
    utf16(&public);
    utf16(&key);
    let [public, token, key, out] =
        [&public, &token, &key, &out].map(|path| path.to_str().unwrap());
    let issued = tool(&["issue", "--key", key, "--customer", "a", "--nodes", "1", "--out", out]);
    assert!(issued.status.success(), "{}", String::from_utf8_lossy(&issued.stderr));
    for token in [token, out] {
        let verified = tool(&["verify", "--public", public, token]);
        assert!(verified.status.success(), "{}", String::from_utf8_lossy(&verified.stderr));
    }
    let swapped = tool(&["verify", "--public", key, token]);
    let said = String::from_utf8(swapped.stderr).unwrap();
    assert!(said.contains("a vendor's secret key, not a vendor's public key"), "{said}");
}

/// Goal: a chat beyond the licensed number exits, either at its start or when it later finds another node.
///
/// Method: start the second chat while the first is suspended, so that it knows no other node. Half a minute
/// after the first is resumed, the second leaves and disconnects its client.
#[cfg(unix)]
#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_chat_beyond_the_licence_explains_it_and_exits_with_status_3() {
    let place = Place::new("chat");
    let (public, token) = issue(&place, "1");
    let licensed =
        ["--license-key", public.to_str().unwrap(), "--license", token.to_str().unwrap()];
    let secret = place.secret();
    let secret = ["--secret", secret.to_str().unwrap(), "--cluster", place.cluster()];
    let arguments = [&["--http", "127.0.0.1:0"], &secret[..], &licensed].concat();
    let first = Chat::start(&place, &arguments).await;
    let refused = |mut chat: Chat| async move {
        assert_eq!(chat.ended().await.code(), Some(3));
        let said = "chat: one node may run, and it is running: stop it, or ";
        let is_said = || chat.since(Mark::default()).iter().any(|line| line.starts_with(said));
        until("the chat says why", is_said).await;
    };
    refused(Chat::spawn(&place, &arguments)).await;
    first.signal(Signal::STOP);
    let second = Chat::start(&place, &arguments).await;
    let client = Client::new(second.http(), "/chat/room").await;
    first.signal(Signal::CONT);
    second.logs("this node leaves the cluster", Mark::default()).await;
    assert_eq!(client.closed().await, 1001);
    refused(second).await;
    let mut client = Client::new(first.http(), "/chat/room").await;
    client.send("still here").await;
    assert_eq!(client.text().await, "still here");
}
