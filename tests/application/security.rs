//! Secrets and certificates with which nodes authenticate each other, and all ways of
//! discovery, over real sockets.

use std::{
    error::Error,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use crate::support::{self, Chat, Mark, Place, TIMEOUT, sees, until, within};
use exosphere::{Builder, Discover, Discovery, Node, Security, StartError};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
    date_time_ymd,
};

/// A certificate authority, with a directory for its certificates.
struct Authority<'a> {
    place: &'a Place,
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// The certificate and the key of a node.
struct Files {
    certificate: PathBuf,
    key: PathBuf,
}

impl<'a> Authority<'a> {
    fn new(place: &'a Place) -> Self {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self { place, issuer: Issuer::new(params, key), pem }
    }

    /// Writes a certificate for this role that is valid until the end of the year `until`.
    fn issue(&self, name: &str, role: &str, until: i32) -> Files {
        let mut params = CertificateParams::new(vec!["exosphere".to_owned()]).unwrap();
        let uri = format!("exo://{role}");
        params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = date_time_ymd(until, 12, 31);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        let key = write(self.place.dir(), &format!("{name}.key"), &key.serialize_pem());
        Files { certificate: write(self.place.dir(), &format!("{name}.pem"), &certificate), key }
    }

    fn node(&self, name: &str) -> Files {
        self.issue(name, &format!("{}/node", self.place.cluster()), 4000)
    }
}

fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
    let path = dir.join(name);
    // Replace the file in one step, as a program that renews certificates should.
    let new = dir.join(format!("{name}.new"));
    std::fs::write(&new, text).unwrap();
    std::fs::rename(&new, &path).unwrap();
    path
}

fn with(place: &Place, security: Security) -> Builder {
    Node::builder(place.cluster()).security(security)
}

fn pki(authorities: &Path, files: &Files) -> Security {
    Security::pki(authorities, &files.certificate, &files.key)
}

fn sentence(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {}", sentence(source)),
        None => error.to_string(),
    }
}

#[tokio::test]
async fn nodes_with_certificates_of_one_authority_form_one_cluster() {
    let place = Place::new("pki");
    let (ours, theirs) = (Authority::new(&place), Authority::new(&place));
    let ca = write(place.dir(), "ca.pem", &ours.pem);
    let other_ca = write(place.dir(), "other.pem", &theirs.pem);
    let first = with(&place, pki(&ca, &ours.node("1"))).start().await.unwrap();
    let seed = first.addr().to_string();
    let stranger = with(&place, pki(&other_ca, &theirs.node("2"))).seed(&seed);
    let stranger = stranger.start().await.unwrap();
    let second = with(&place, pki(&ca, &ours.node("3"))).seed(&seed).start().await.unwrap();
    // Nodes that share a certificate are still separate nodes.
    let third = with(&place, pki(&ca, &ours.node("3"))).seed(&seed).start().await.unwrap();
    for node in [&first, &second, &third] {
        sees(node, 3).await;
    }
    assert_eq!(stranger.members().current().members().len(), 1);
}

#[tokio::test]
async fn a_certificate_that_no_peer_would_accept_is_refused_with_its_file_and_the_reason() {
    let place = Place::new("unfit");
    let (ours, theirs) = (Authority::new(&place), Authority::new(&place));
    let ca = write(place.dir(), "ca.pem", &ours.pem);
    let empty = write(place.dir(), "empty.pem", "");
    let node = format!("{}/node", place.cluster());
    let mut mixed = ours.node("mixed");
    mixed.key = ours.node("another").key;
    for (ca, files, reason) in [
        (&ca, ours.issue("old", &node, 2020), "xpired"),
        (&ca, ours.issue("role", &format!("{}/admin", place.cluster()), 4000), "another role"),
        (&ca, ours.issue("cluster", "other/node", 4000), "another cluster"),
        (&ca, ours.issue("nobody", "", 4000), "another cluster"),
        (&ca, theirs.node("theirs"), "BadSignature"),
        (&ca, mixed, "keys"),
        (&empty, ours.node("good"), "empty.pem"),
        (&place.dir().join("none.pem"), ours.node("fine"), "none.pem"),
    ] {
        let error = with(&place, pki(ca, &files)).start().await.unwrap_err();
        let said = sentence(&error);
        assert!(matches!(error, StartError::Security { .. }), "{said}");
        assert!(said.contains("node's certificate") && said.contains(reason), "{reason}: {said}");
    }
}

/// Goal: secrets that differ only by what shells, editors and Windows add are the same secret.
#[tokio::test]
async fn a_secret_file_is_read_the_same_whatever_editors_and_shells_add() {
    let place = Place::new("saved");
    let text = "a secret that somebody has written";
    let utf16 = format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let saved =
        [text.into(), format!("{text}\n").into_bytes(), format!("\u{feff}{text}").into(), utf16];
    let mut nodes = vec![with(&place, Security::secret(text)).start().await.unwrap()];
    for (at, saved) in saved.into_iter().enumerate() {
        let path = place.dir().join(format!("{at}.secret"));
        crate::support::write_private(&path, &saved);
        nodes.push(with(&place, Security::secret_file(path)).start().await.unwrap());
    }
    for node in &nodes {
        sees(node, 5).await;
    }
    let passphrase = |text: &str| with(&place, Security::passphrase(text)).start();
    let (first, second) = (
        passphrase(text).await.unwrap(),
        passphrase("a secret that somebody has written\n").await.unwrap(),
    );
    sees(&first, 2).await;
    sees(&second, 2).await;
}

/// Goal: a node accepts a secret as Kubernetes mounts it: a link to a file that root owns and everybody can
/// read, on a read-only file system.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_world_readable_kubernetes_secret_is_used_with_a_warning() {
    let mounts = std::process::Command::new("unshare").args(["--mount", "true"]).output();
    assert!(mounts.is_ok_and(|output| output.status.success()), "a mount needs root and `unshare`");
    let place = Place::new("mounted");
    let dir = place.dir().join("mounted");
    std::fs::create_dir(&dir).unwrap();
    let mount = "mount -t tmpfs none \"$0\" && cd \"$0\" && mkdir ..1 && ln -s ..1 ..data && \
                 echo 'a secret of the whole deployment' > ..1/key && chmod 644 ..1/key && \
                 ln -s ..data/key key && mount -o remount,ro \"$0\" && exec \"$@\"";
    let launcher = ["unshare", "--mount", "sh", "-c", mount, dir.to_str().unwrap()];
    let secret = dir.join("key");
    let secret = ["--cluster", place.cluster(), "--secret", secret.to_str().unwrap()];
    let arguments = [&["--http", "127.0.0.1:0"], &secret[..]].concat();
    let mut chat = Chat::spawn_by(&launcher.map(str::to_owned), &place, &arguments);
    chat.listening().await;
    chat.logs("others may know the cluster secret: other users can access it", Mark::default())
        .await;
    let given = Security::secret("a secret of the whole deployment");
    let node = with(&place, given).start().await.unwrap();
    sees(&node, 2).await;
}

/// Goal: the certificate authority can also be replaced while nodes run.
///
/// Method: replace all files of one node, and then start a node that accepts only the new authority.
#[tokio::test]
async fn certificates_are_renewed_while_nodes_run() {
    let place = Place::new("renewed");
    let (old, new) = (Authority::new(&place), Authority::new(&place));
    let ca = write(place.dir(), "ca.pem", &old.pem);
    let first = with(&place, pki(&ca, &old.node("first"))).start().await.unwrap();
    let second = with(&place, pki(&ca, &old.node("second"))).seed(first.addr().to_string());
    let second = second.start().await.unwrap();
    support::meet([&first, &second]).await;

    write(place.dir(), "ca.pem", "this is no certificate");
    new.node("first");
    write(place.dir(), "ca.pem", &new.pem);
    let new_ca = write(place.dir(), "new.pem", &new.pem);
    let third = with(&place, pki(&new_ca, &new.node("third"))).seed(first.addr().to_string());
    let third = third.start().await.unwrap();
    // Gossip may bring the second node along with the first, so the count can skip two.
    let sees_first = || third.members().current().members().iter().any(|it| it.id == first.id());
    support::until("the third node sees the first", sees_first).await;
    let knows = |node: &Node| node.members().current().members().len();
    assert!(knows(&first) >= 2 && knows(&second) >= 2, "existing links stay open");
}

#[tokio::test]
async fn a_secret_in_the_environment_does_not_replace_certificates() {
    let place = Place::new("no-downgrade");
    let authority = Authority::new(&place);
    let ca = write(place.dir(), "ca.pem", &authority.pem);
    let variables = [("EXOSPHERE_SECRET".into(), "8fa3c1d97b20e6458fa3c1d97b20e645".into())];
    let builder = with(&place, pki(&ca, &authority.node("own")));
    let error = builder.with_variables(variables.into_iter().collect()).start().await.unwrap_err();
    assert!(sentence(&error).contains("would replace the certificates"), "{error}");
}

#[tokio::test]
async fn a_node_warns_while_its_certificate_files_are_expired() {
    let place = Place::new("expired");
    let authority = Authority::new(&place);
    let ca = write(place.dir(), "ca.pem", &authority.pem);
    let node = with(&place, pki(&ca, &authority.node("own"))).start().await.unwrap();
    authority.issue("own", &format!("{}/node", place.cluster()), 2000);
    let warning = async {
        loop {
            let warnings = node.cluster_report().await.warnings;
            if let Some(found) = warnings.into_iter().find(|one| one.kind == "certificate") {
                return found.message;
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    let warning = support::within(support::TIMEOUT, "the node warns", warning).await;
    assert!(warning.contains("certificate expired"), "{warning}");
}

#[tokio::test]
async fn a_passphrase_is_replaced_by_a_secret_while_nodes_run() {
    let place = Place::new("rotation");
    let (old, new) = (Security::passphrase("correct horse battery"), Security::secret([7; 32]));
    let start = async |security: &Security, seeds: &[&Node]| {
        let builder = with(&place, security.clone());
        let builder = seeds.iter().fold(builder, |it, seed| it.seed(seed.addr().to_string()));
        builder.start().await.unwrap()
    };
    let both = old.clone().accepting(new.clone());
    let (first, second) = (start(&both, &[]).await, start(&both, &[]).await);
    sees(&first, 2).await;
    first.shutdown().await;
    let third = start(&new.clone().accepting(old), &[&second]).await;
    sees(&second, 2).await;
    sees(&third, 2).await;
    second.shutdown().await;
    let fourth = start(&new, &[&third]).await;
    sees(&third, 2).await;
    sees(&fourth, 2).await;
}

#[tokio::test]
async fn a_node_with_cookies_or_multicast_does_not_start_without_a_secret() {
    let place = Place::new("seal");
    let ours = Authority::new(&place);
    let ca = write(place.dir(), "ca.pem", &ours.pem);
    let certified = || pki(&ca, &ours.node("node"));
    let error = with(&place, certified()).browser_cookies(true).start().await.unwrap_err();
    assert!(matches!(error, StartError::NothingToSeal { .. }), "{error}");
    let multicast = || Discovery::multicast_on(["127.0.0.1"]);
    // The user's secret file outlives the test, so a fixed cluster name avoids a new file at each run.
    for (cluster, security) in [(place.cluster(), certified()), ("test-seal", Security::auto())] {
        let builder = Node::builder(cluster).security(security).discover(multicast());
        let error = builder.start().await.unwrap_err();
        assert!(matches!(error, StartError::NoSeal), "{error}");
    }
    let local = with(&place, Security::secret([7; 32])).discover(Discovery::multicast());
    let error = local.start().await.unwrap_err();
    assert!(matches!(error, StartError::Unreachable { .. }), "{error}");

    let sealed = || with(&place, certified().sealing(Security::secret([7; 32])));
    let start = || sealed().browser_cookies(true).discover(multicast()).start();
    let (first, second) = (start().await.unwrap(), start().await.unwrap());
    sees(&first, 2).await;
    sees(&second, 2).await;
}

/// A registry of node addresses, as an application's own discovery would have it.
#[derive(Clone, Default)]
struct Register(Arc<Mutex<Vec<SocketAddr>>>, Arc<AtomicUsize>);

impl Discover for Register {
    async fn addresses(&self) -> Result<Vec<SocketAddr>, Box<dyn Error + Send + Sync>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        let known = self.0.lock().unwrap().clone();
        if known.is_empty() { Err("nobody is registered yet".into()) } else { Ok(known) }
    }
}

#[tokio::test]
async fn nodes_are_found_by_dns_by_seeds_and_by_the_application() {
    let place = Place::new("ways");
    let register = Register::default();
    let start = |discovery| place.node().discover(discovery).start();
    let first = start(Discovery::own(register.clone())).await.unwrap();
    let addr = first.addr();
    let second = start(Discovery::seeds([addr.to_string()])).await.unwrap();
    let third = start(Discovery::dns(format!("localhost:{}", addr.port()))).await.unwrap();
    // This node finds no peers, but they find it once it is in the registry.
    let lonely = start(Discovery::dns("no-such-host.invalid")).await.unwrap();
    for node in [&first, &second, &third] {
        sees(node, 3).await;
    }
    assert_eq!(lonely.members().current().members().len(), 1);
    // Nodes that have peers seldom look for more, and a new one looks at once.
    register.0.lock().unwrap().extend([addr, lonely.addr()]);
    let last = start(Discovery::own(register)).await.unwrap();
    for node in [&lonely, &last] {
        sees(node, 5).await;
    }
}

/// Goal: two sides that have forgotten each other become one cluster again, whatever the kind of discovery.
///
/// Method: add a node to the registry only after several failed lookups.
#[tokio::test]
async fn a_peer_that_appears_after_a_node_started_is_found() {
    let place = Place::new("later");
    let register = Register::default();
    let first = place.node().discover(Discovery::own(register.clone())).start().await.unwrap();
    let away = || place.node().discover(Discovery::own(Register::default())).start();
    let second = away().await.unwrap();
    until("the register is asked again", || register.1.load(Ordering::Relaxed) >= 3).await;
    register.0.lock().unwrap().push(second.addr());
    within(TIMEOUT, "the nodes find each other", sees(&first, 2)).await;
}

#[tokio::test]
async fn a_node_bound_to_all_addresses_advertises_one_that_peers_can_dial() {
    let place = Place::new("advertise");
    let start = |builder: Builder| builder.start();
    let told = place.node().bind(([0, 0, 0, 0], 0)).advertise(([127, 0, 0, 1], 0));
    let first = start(told).await.unwrap();
    assert!(first.addr().ip().is_loopback() && first.addr().port() != 0, "{}", first.addr());
    let second = start(place.node().seed(first.addr().to_string())).await.unwrap();
    sees(&second, 2).await;
    assert!(second.members().current().members().iter().any(|it| it.addr == first.addr()));

    match start(place.node().bind(([0, 0, 0, 0], 0))).await {
        Ok(found) => {
            let ip = found.addr().ip();
            assert!(!ip.is_unspecified() && !ip.is_loopback(), "{ip}");
        }
        // A machine without a network has no address to advertise.
        Err(error) => assert!(matches!(error, StartError::Unspecified { .. }), "{error}"),
    }
    let nowhere = place.node().advertise(([0, 0, 0, 0], 5701));
    let error = start(nowhere).await.unwrap_err();
    assert!(matches!(error, StartError::Unspecified { .. }), "{error}");
    let exposed = with(&place, Security::auto()).advertise(([192, 0, 2, 1], 5701));
    let error = start(exposed).await.unwrap_err();
    assert!(matches!(error, StartError::NoSecret { .. }), "{error}");
    until("the cluster is still one", || second.members().current().members().len() == 2).await;
}
