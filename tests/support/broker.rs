//! Servers of NATS and Redis on loopback.

use std::{path::PathBuf, time::Duration};

#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use super::{TIMEOUT, reserved_addr, within};

/// A broker that can be killed and started again.
pub(crate) struct Broker {
    command: Vec<String>,
    pub(crate) port: u16,
    dir: tempfile::TempDir,
    server: Child,
}

impl Broker {
    /// Starts a server, whose arguments may have `PORT` in them.
    pub(crate) async fn start(program: PathBuf, arguments: &[&str]) -> Self {
        Self::start_at(reserved_addr().port(), program, arguments).await
    }

    pub(crate) async fn start_at(port: u16, program: PathBuf, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(|it| it.replace("PORT", &port.to_string()));
        let command: Vec<_> =
            [program.to_str().unwrap().to_owned()].into_iter().chain(arguments).collect();
        let dir = tempfile::tempdir().unwrap();
        let server = run(&command, &dir);
        let broker = Self { command, port, dir, server };
        broker.listens().await;
        broker
    }

    pub(crate) fn nats_url(&self) -> String {
        format!("nats://127.0.0.1:{}", self.port)
    }

    pub(crate) async fn kill(&mut self) {
        self.server.kill().await.unwrap();
    }

    /// Sends a signal, to suspend the server with its connections open or to resume it.
    #[cfg(unix)]
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = self.server.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        kill_process(pid.unwrap(), signal).unwrap();
    }

    pub(crate) async fn restart(&mut self) {
        self.server = run(&self.command, &self.dir);
        self.listens().await;
    }

    async fn listens(&self) {
        let connected = async {
            while TcpStream::connect(("127.0.0.1", self.port)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        within(TIMEOUT, "the broker listens", connected).await;
    }
}

fn run(command: &[String], dir: &tempfile::TempDir) -> Child {
    let mut server = Command::new(&command[0]);
    server.args(&command[1..]).current_dir(dir.path()).kill_on_drop(true);
    server.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null()).spawn().unwrap()
}
