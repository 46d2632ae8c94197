//! [`Builder::from_env`]: applies the variables, and names the one that keeps a node from starting.

use std::{
    ffi::OsString,
    net::{IpAddr, UdpSocket},
    path::{Path, PathBuf},
};

use super::{
    mistakes,
    variables::{Variables, has_only_comments, invalid},
};
use crate::{
    base::with_causes,
    cluster::{Discovery, MeshConfig, Security, backplane::BackplaneError, seeds::Seed},
    license::{IfFull, License, LicenseSettings},
    node::{Builder, Node, StartError},
    proto::InvalidAnnouncement,
    server::{AllowedOrigin, Hosts},
};

const NEEDS_BIND: &str = "it needs EXOSPHERE_BIND as well, such as 0.0.0.0:5701";

impl Builder {
    /// Takes settings from the environment variables that begin with `EXOSPHERE_`, which `docs/settings.md` lists.
    /// Each replaces what was set before, so call this last. An empty variable counts as unset.
    ///
    /// [`start`](Self::start) returns [`StartError::Variable`] if a variable is unknown, has an invalid value, or needs
    /// another one. These variables are ignored:
    ///
    /// - `EXOSPHERE_URL` and `EXOSPHERE_TOKEN`, which the program `exosphere` reads
    /// - those that Kubernetes adds for a service whose name begins with `exosphere`
    /// - your own `EXOSPHERE_*_SECRET`, `EXOSPHERE_TEST_*` and `EXOSPHERE_TORTURE_*`
    ///
    /// # Tokens
    ///
    /// A node must not mistake a label for a token. So a file or a variable must hold one of these:
    ///
    /// - one token of any shape, with at least 16 ASCII characters;
    /// - a list of random keys;
    /// - a list of tokens that you chose yourself, all of the same length.
    ///
    /// Lines that begin with `#`, `;` or `//` are comments. The node refuses other words next to a key. `name=KEY`
    /// without a space is one token, which includes the name.
    ///
    /// Passwords with symbols count as one token, even if commas separate them. A node refuses to start if a secret
    /// or a token is only a comment.
    ///
    /// A node reads its token files every 5 s:
    ///
    /// - It uses a changed file once that has stayed the same for a quarter of a second. If your tool writes more
    ///   slowly, let it write a new file and rename that.
    /// - Removing a token ends all event streams of the console. Callers with a valid token reconnect.
    /// - To move a key to another file, remove it from its old file first.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), exosphere::Error> {
    /// let node = exosphere::Node::builder("chat").from_env().start().await?;
    /// node.serve("127.0.0.1:8080").await?; // unless EXOSPHERE_HTTP is set
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "environment", alias = "config")]
    pub fn from_env(self) -> Self {
        self.with_variables(std::env::vars_os().collect())
    }

    /// Does the same as [`from_env`](Self::from_env) with these variables, for example those of a test or of a file.
    pub fn with_variables(mut self, environment: Vec<(OsString, OsString)>) -> Self {
        if let Err(mistake) = Variables::read(environment).and_then(|read| self.apply(read)) {
            self.mistake.get_or_insert(mistake);
        }
        self
    }

    /// Copies the values of the environment variables into this builder. Fails at the first invalid one.
    fn apply(&mut self, variables: Variables) -> Result<(), StartError> {
        if cfg!(not(feature = "control")) && variables.text("CONTROL").is_some() {
            return Err(invalid("CONTROL", "enable the cargo feature `control` of exosphere"));
        }
        apply_to_mesh(&variables, &mut self.mesh)?;
        apply_license(&variables, &mut self.mesh.licensing)?;
        self.http = variables.address("HTTP")?;
        let hosts = variables.hosts("HOSTS")?;
        if !hosts.is_empty() {
            self.connect_policy.hosts = Hosts::default();
        }
        for host in hosts {
            self.connect_policy.hosts.allow(host).expect("the host was checked");
        }
        let expected = "`*` or an origin without a path, such as https://chat.example or https://*.chat.example";
        let is_origin = |origin: &str| origin == "*" || AllowedOrigin::parse(origin).is_some();
        let origins = variables.list("ORIGINS", expected, is_origin)?;
        if !origins.is_empty() {
            self.connect_policy.origins = origins;
        }
        if let Some(path) = variables.text("STORE") {
            self.storage.path = Some(path.into());
        }
        if let Some(is_enough) = variables.flag("MEMORY_ONLY")? {
            self.storage.is_memory_enough = is_enough;
        }
        if let Some(file) = variables.text("ACCEPT_LOSS") {
            self.storage.accepted_loss = Some(file.to_owned());
        }
        self.shown.set("from_env", variables.names());
        self.starter = Some(Box::new(|builder| Box::pin(start(builder, variables))));
        Ok(())
    }
}

/// Applies the variables about the cluster: its name, addresses, seeds, backplane and secrets.
fn apply_to_mesh(variables: &Variables, mesh: &mut MeshConfig) -> Result<(), StartError> {
    if let Some(cluster) = variables.text("CLUSTER") {
        mesh.cluster = cluster.to_owned();
    }
    if let Some(addr) = variables.address("BIND")? {
        mesh.bind = Some(addr);
        mesh.socket = None;
    }
    mesh.advertise = variables.address("ADVERTISE")?.or(mesh.advertise);
    let is_exposed = variables.address("ADVERTISE")?.is_some_and(|addr| !addr.ip().is_loopback());
    if is_exposed && mesh.bind.is_none() {
        return Err(invalid("ADVERTISE", NEEDS_BIND));
    }
    if let Some(nodes) = variables.text("MIN_NODES") {
        let nodes = nodes.parse::<u8>().ok().filter(|nodes| *nodes > 0);
        mesh.min_nodes =
            nodes.ok_or_else(|| invalid("MIN_NODES", "expected a number from 1 to 255"))?.into();
    }
    mesh.keeps_min_nodes = variables.flag("KEEP_MIN_NODES")?.unwrap_or(mesh.keeps_min_nodes);
    mesh.allows_split_brain =
        variables.flag("ALLOW_SPLIT_BRAIN")?.unwrap_or(mesh.allows_split_brain);
    let seeds = variables.list("SEEDS", "a host or host:port", is_seed)?;
    let names = variables.list("DNS", "a name or name:port", is_seed)?;
    for (name, peers) in [("SEEDS", &seeds), ("DNS", &names)] {
        if mesh.bind.is_none() && !peers.iter().all(|peer| is_loopback(peer)) {
            return Err(invalid(name, NEEDS_BIND));
        }
        let is_local =
            mesh.bind.into_iter().chain(mesh.advertise).any(|addr| addr.ip().is_loopback());
        if is_local && peers.iter().any(|peer| is_of_another_machine(peer)) {
            let why = "other machines cannot reach a loopback address: write EXOSPHERE_BIND=0.0.0.0:5701, and no \
                       loopback address in EXOSPHERE_ADVERTISE";
            return Err(invalid(name, why));
        }
    }
    if !seeds.is_empty() || !names.is_empty() {
        mesh.seeds_only = names.is_empty();
        mesh.seeds = seeds;
        mesh.discoveries = names.into_iter().map(Discovery::dns).collect();
    }
    if let Some(url) = variables.text("BACKPLANE") {
        mesh.backplane = Some(url.into());
    }
    if let Some(own) = secret(variables, "SECRET")? {
        if mesh.security.name() == "pki" {
            let why = "it would replace the certificates of `Security::pki`, and let in each node that has it: remove the variable";
            return Err(invalid(variables.name_in_use("SECRET").unwrap_or("SECRET"), why));
        }
        mesh.security =
            secret(variables, "OTHER_SECRET")?.into_iter().fold(own, Security::accepting);
    }
    if let Some(url) = variables.text("PUBLIC_URL") {
        if url.contains("//0.0.0.0") || url.contains("//[::]") {
            return Err(invalid(
                "PUBLIC_URL",
                "write a name or an address at which clients reach this node",
            ));
        }
        mesh.announcement.url = Some(url.to_owned());
    }
    Ok(())
}

/// Returns the secret in the variable `name`, or in the file that the variable `<name>_FILE` names. Returns `None` if
/// neither is set.
fn secret(variables: &Variables, name: &str) -> Result<Option<Security>, StartError> {
    let Some(name_in_use) = variables.name_in_use(name) else { return Ok(None) };
    let value = variables.text(name_in_use).unwrap_or_default();
    // `name_in_use` is the variable that is set, so it differs from `name` if the secret is in a file.
    // The node would create the file, and a mistyped path would give it a cluster of its own.
    if name_in_use != name && !Path::new(value).exists() {
        return Err(invalid(name_in_use, "there is no such file"));
    }
    // A secret in a file may be binary. `Security` reports what else is wrong with the file.
    let is_file = name_in_use != name && Path::new(value).is_file();
    if is_file && has_only_comments(value) {
        return Err(invalid(name_in_use, mistakes::ONLY_COMMENTS));
    }
    let security =
        if name_in_use == name { Security::secret(value) } else { Security::secret_file(value) };
    if name != "SECRET" {
        // Later, an error would not say which of the two secrets is wrong.
        security.load("any").map_err(|error| invalid(name_in_use, with_causes(&error)))?;
    }
    Ok(Some(security))
}

/// Applies the licence and `STANDBY`. No variable sets the vendors' keys, or anybody could sign a licence.
fn apply_license(variables: &Variables, settings: &mut LicenseSettings) -> Result<(), StartError> {
    let licenses = variables.token("LICENSE", |token| {
        if settings.vendors.is_empty() {
            return Err("the program trusts no vendor: call `Builder::max_unlicensed_nodes` \
                        before `from_env`"
                .to_owned());
        }
        License::verify_all(token.as_bytes(), &settings.vendors).map_err(|error| error.to_string())
    })?;
    if let Some(licenses) = licenses {
        settings.licenses = licenses;
        settings.file =
            variables.text("LICENSE_FILE").map(PathBuf::from).filter(|path| path.is_file());
    }
    if let Some(waits) = variables.flag("STANDBY")? {
        settings.if_full = if waits { IfFull::Wait } else { IfFull::Fail };
    }
    Ok(())
}

fn is_loopback(seed: &str) -> bool {
    ["127.", "localhost", "[::1]", "::1"].iter().any(|start| seed.starts_with(start))
}

fn is_seed(seed: &str) -> bool {
    let is_host = |host: &str| match host.parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified() && !ip.is_multicast(),
        Err(_) => host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)),
    };
    seed.parse::<Seed>().is_ok_and(|seed| is_host(seed.host()))
}

/// Returns whether a seed is an IP address that this machine cannot bind.
fn is_of_another_machine(seed: &str) -> bool {
    let ip = seed.parse::<Seed>().ok().and_then(|seed| seed.host().parse::<IpAddr>().ok());
    ip.is_some_and(|ip| !ip.is_loopback() && UdpSocket::bind((ip, 0)).is_err())
}

/// Starts the node, and Tower Control if the variables ask for it. An error names the variable that caused it.
async fn start(builder: Builder, variables: Variables) -> Result<Node, StartError> {
    // First, so that most mistakes are found before the node joins its cluster.
    #[cfg(feature = "control")]
    let console = super::console::Console::prepare(&variables)?;
    let node = builder
        .start()
        .await
        .map_err(|error| attribute_to_variable(&error, &variables).unwrap_or(error))?;
    #[cfg(feature = "control")]
    if let Some(console) = console
        && let Err(error) = console.serve(&node)
    {
        node.shutdown().await;
        return Err(error);
    }
    Ok(node)
}

/// Restates an error of the start in terms of the variable that has caused it, if one has.
fn attribute_to_variable(error: &StartError, variables: &Variables) -> Option<StartError> {
    const NO_SECRET: &str = "other machines can reach this address: give every node the same \
                             EXOSPHERE_SECRET or EXOSPHERE_SECRET_FILE";
    let causes = with_causes(error);
    let (suspects, why): (&[&str], &str) = match error {
        StartError::Announcement(InvalidAnnouncement::Url(_)) => {
            (&["PUBLIC_URL"], "expected a URL without a path, such as https://a.example:8443")
        }
        StartError::Backplane(cause) => match cause.downcast_ref() {
            Some(BackplaneError::NoSecret) => (&["BACKPLANE"], NO_SECRET),
            Some(BackplaneError::Scheme { .. } | BackplaneError::Url { .. }) => {
                (&["BACKPLANE"], "expected nats://HOST, tls://HOST, redis://HOST or rediss://HOST")
            }
            _ => (&["BACKPLANE"], &causes),
        },
        StartError::Bind { .. } | StartError::Unreachable { .. } => (&["BIND"], &causes),
        StartError::InvalidCluster { .. } => {
            (&["CLUSTER"], "expected 1 to 64 bytes without control characters")
        }
        StartError::NoSecret { .. } => (&["BIND", "ADVERTISE"], NO_SECRET),
        StartError::Security { .. } => (&["SECRET"], &causes),
        StartError::Store { .. } => (&["STORE"], &causes),
        StartError::Unspecified { .. } => (
            &["ADVERTISE", "BIND"],
            "peers cannot dial it: set EXOSPHERE_ADVERTISE to an address of this machine",
        ),
        _ => return None,
    };
    Some(invalid(suspects.iter().find_map(|name| variables.name_in_use(name))?, why))
}
