//! A private PostgreSQL server for one test, on loopback.

use std::{
    os::unix::fs::chown,
    path::{Path, PathBuf},
    process::{Output, Stdio},
};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio_postgres::{Client, NoTls};

use crate::support::{PATIENCE, is_ci, spawn, within};

/// A server with an empty database. It ends when this is dropped.
pub(crate) struct Postgres {
    programs: PathBuf,
    dir: TempDir,
    port: u16,
    server: Child,
}

impl Postgres {
    /// Starts a server. If none is installed, prints that, or fails if `CI` is set.
    pub(crate) async fn start() -> Option<Self> {
        let Some(programs) = programs() else {
            assert!(!is_ci(), "tests need PostgreSQL if CI is set");
            eprintln!(
                "\n*** SKIPPED, for want of PostgreSQL; bash tests/all.sh installs it when root\n"
            );
            return None;
        };
        let dir = tempfile::tempdir().unwrap();
        if let Some((user, group)) = user() {
            chown(dir.path(), Some(user), Some(group)).unwrap();
        }
        let mut init = command(&programs, "initdb", dir.path());
        let Output { status, stderr, .. } =
            init.args(["-A", "trust", "-U", "postgres", "--no-sync"]).output().await.unwrap();
        assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let server = serve(&programs, dir.path(), port);
        let postgres = Self { programs, dir, port, server };
        postgres.answers().await;
        Some(postgres)
    }

    /// Returns the URL of its database.
    pub(crate) fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// Ends the server without a warning to its clients, and starts it again.
    pub(crate) async fn restart(&mut self) {
        self.quit();
        within(PATIENCE, "the database ends", self.server.wait()).await.unwrap();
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
                    Err(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
                }
            }
        };
        within(PATIENCE, "the database answers", connected).await
    }

    fn quit(&self) {
        if let Some(pid) = self.server.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process(pid, Signal::QUIT); // It may have ended.
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.quit();
    }
}

fn serve(programs: &Path, dir: &Path, port: u16) -> Child {
    let mut server = command(programs, "postgres", dir);
    server.args(["-p", &port.to_string(), "-c", "listen_addresses=127.0.0.1"]);
    // Without `fsync`, only a crash of the machine loses data.
    server.args(["-c", "unix_socket_directories=", "-c", "fsync=off"]);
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
    folders.filter(|folder| folder.join("postgres").exists()).max()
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
