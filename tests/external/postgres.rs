//! A private PostgreSQL server for one test, on loopback.

use std::{
    os::unix::fs::chown,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio_postgres::{Client, NoTls};

use crate::certificates::certify;
use crate::support::{Broker, Place, TIMEOUT, missing, reserved_addr, spawn, within};

/// A server with an empty database. It ends when this is dropped.
pub(crate) struct Postgres {
    programs: PathBuf,
    dir: TempDir,
    pub(crate) port: u16,
    server: Child,
}

impl Postgres {
    /// Starts a server.
    pub(crate) async fn start() -> Self {
        let programs = programs().unwrap_or_else(|| missing("PostgreSQL"));
        Self::made_by(programs, "initdb", &["-A", "trust"]).await
    }

    /// Starts a standby of this server.
    pub(crate) async fn standby(&self) -> Self {
        let port = self.port.to_string();
        let arguments = ["-h", "127.0.0.1", "-p", &port, "-R", "--checkpoint", "fast"];
        Self::made_by(self.programs.clone(), "pg_basebackup", &arguments).await
    }

    async fn made_by(programs: PathBuf, program: &str, arguments: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        if let Some((user, group)) = user() {
            chown(dir.path(), Some(user), Some(group)).unwrap();
        }
        let mut init = command(&programs, program, dir.path());
        let Output { status, stderr, .. } =
            init.args(arguments).args(["-U", "postgres", "--no-sync"]).output().await.unwrap();
        assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
        let port = reserved_addr().port();
        let server = serve(&programs, dir.path(), port);
        let postgres = Self { programs, dir, port, server };
        postgres.answers().await;
        postgres
    }

    /// Stops this server once its standby has everything, promotes that, and starts this one again as a standby.
    pub(crate) async fn fail_over(&mut self, standby: &Self) {
        self.signal(Signal::INT);
        within(TIMEOUT, "the database ends", self.server.wait()).await.unwrap();
        standby.answers().await.batch_execute("SELECT pg_promote()").await.unwrap();
        std::fs::write(self.dir.path().join("data/standby.signal"), "").unwrap();
        self.server = serve(&self.programs, self.dir.path(), self.port);
        self.answers().await;
    }

    /// Starts PgBouncer in transaction mode, with TLS for its clients. Returns it with the file of its authority.
    pub(crate) async fn pooler(&self, place: &Place) -> (Broker, String) {
        Self::pooler_for(self.port, 3, place).await
    }

    /// Does the same for the server at any port, with this many connections to it.
    pub(crate) async fn pooler_for(server: u16, size: usize, place: &Place) -> (Broker, String) {
        let program = Path::new("/usr/sbin/pgbouncer");
        if !program.exists() {
            missing("PgBouncer");
        }
        let ([ca, cert, key], port) = (certify(place), reserved_addr().port());
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={server} user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = {size}\n\
             ignore_startup_parameters = extra_float_digits\nserver_login_retry = 1\n\
             client_tls_sslmode = require\nclient_tls_cert_file = {cert}\nclient_tls_key_file = {key}\n"
        );
        let file = place.dir().join("pgbouncer.ini");
        std::fs::write(&file, settings).unwrap();
        let mut arguments = vec![file.to_str().unwrap()];
        if let Some((user, group)) = user() {
            chown(place.dir(), Some(user), Some(group)).unwrap();
            arguments.extend(["-u", "postgres"]);
        }
        (Broker::start_at(port, program.into(), &arguments).await, ca)
    }

    /// Returns the URL of its database.
    pub(crate) fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// Returns the URL of its Unix socket.
    pub(crate) fn socket_url(&self) -> String {
        format!("{}?host={}", self.url(), self.dir.path().display())
    }

    /// Runs `work` while the server's processes stand still for most of the time.
    pub(crate) async fn throttled<T>(&self, work: impl Future<Output = T>) -> T {
        let throttling = async {
            loop {
                let stopped = Stopped::all_of(self.server.id().unwrap());
                tokio::time::sleep(Duration::from_millis(180)).await;
                drop(stopped);
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::select! {
            output = work => output,
            output = throttling => output,
        }
    }

    /// Ends the server without a warning to its clients, and starts it again.
    pub(crate) async fn restart(&mut self) {
        self.quit();
        within(TIMEOUT, "the database ends", self.server.wait()).await.unwrap();
        self.server = serve(&self.programs, self.dir.path(), self.port);
        self.answers().await;
    }

    /// Waits until the server answers, and returns a connection to it.
    pub(crate) async fn answers(&self) -> Client {
        let connected = async {
            loop {
                match tokio_postgres::connect(&self.url(), NoTls).await {
                    Ok((client, connection)) => {
                        spawn(connection);
                        return client;
                    }
                    Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        within(TIMEOUT, "the database answers", connected).await
    }

    fn quit(&self) {
        self.signal(Signal::QUIT);
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.server.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process(pid, signal); // It may have ended.
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.quit();
    }
}

/// Processes that stand still until this is dropped.
struct Stopped(Vec<Pid>);

impl Stopped {
    fn all_of(parent: u32) -> Self {
        let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
        let ids = format!("{parent} {}", children.unwrap());
        let ids = ids.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().unwrap()));
        Self(ids.filter(|&id| kill_process(id, Signal::STOP).is_ok()).collect())
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        for &id in &self.0 {
            let _ = kill_process(id, Signal::CONT); // It may have ended.
        }
    }
}

fn serve(programs: &Path, dir: &Path, port: u16) -> Child {
    let mut server = command(programs, "postgres", dir);
    server.args(["-p", &port.to_string(), "-c", "listen_addresses=127.0.0.1"]);
    // Without `fsync`, only a crash of the machine loses data.
    server.args(["-c", "fsync=off", "-k"]).arg(dir);
    server.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

fn command(programs: &Path, name: &str, dir: &Path) -> Command {
    let mut command = Command::new(programs.join(name));
    command.arg("-D").arg(dir.join("data")).current_dir(dir).stdin(Stdio::null());
    if let Some((user, group)) = user() {
        command.uid(user).gid(group);
    }
    command
}

/// Returns the folder with the newest server, where Debian installs it, or where the `PATH` has it.
fn programs() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian = versions.map(|version| version.path().join("bin"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(debian);
    folders
        .filter(|folder| {
            ["postgres", "pg_basebackup"].iter().all(|name| folder.join(name).exists())
        })
        .max()
}

/// Returns the uid and gid for the server if the test runs as root, because PostgreSQL refuses root.
fn user() -> Option<(u32, u32)> {
    if !geteuid().is_root() {
        return None;
    }
    let users = std::fs::read_to_string("/etc/passwd").unwrap();
    let user = users.lines().find_map(|line| line.strip_prefix("postgres:")).unwrap();
    let mut ids = user.split(':').skip(1).map(|id| id.parse().unwrap());
    Some((ids.next().unwrap(), ids.next().unwrap()))
}
