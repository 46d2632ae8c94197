//! Nodes as real processes whose application is part of a test. The test's program runs itself again for that.

use std::{env, process::Stdio};

use exosphere::{Builder, Node};
#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    sync::mpsc,
};

use crate::support::{Place, TIMEOUT, within};

/// What a line of the application begins with. The other lines are those of the test harness.
const ANSWER: &str = "answer ";

/// A process, which is killed when this is dropped.
pub(crate) struct Program {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    /// Runs the test whose name contains `test` in a new process, in which [`Role::of_this_process`] returns `argument`.
    pub(crate) fn start(test: &str, place: &Place, argument: &str) -> Self {
        let mut child = Command::new(env::current_exe().unwrap())
            .args([test, "--include-ignored", "--nocapture", "--quiet"])
            .env("ROLE_CLUSTER", place.cluster())
            .env("ROLE_SECRET", place.secret())
            .env("ROLE_ARGUMENT", argument)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    /// Sends a command to the application, and returns its answer.
    pub(crate) async fn ask(&mut self, command: &str) -> String {
        let stdin = self.child.stdin.as_mut().unwrap();
        stdin.write_all(format!("{command}\n").as_bytes()).await.unwrap();
        loop {
            let line = within(TIMEOUT, command, self.lines.next_line()).await.unwrap();
            if let Some((_, answer)) = line.expect("the process runs").split_once(ANSWER) {
                return answer.to_owned();
            }
        }
    }

    #[cfg(unix)]
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().unwrap().try_into().unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }

    pub(crate) async fn ended(&mut self) {
        let _commands = self.child.stdin.take(); // Waiting would close them, and so end the process.
        assert!(self.child.wait().await.unwrap().success());
    }

    pub(crate) async fn kill(&mut self) {
        self.child.kill().await.unwrap();
    }
}

/// The other side of a [`Program`].
pub(crate) struct Role {
    pub(crate) builder: Builder,
    pub(crate) argument: String,
}

impl Role {
    pub(crate) fn of_this_process() -> Option<Self> {
        let variable = |name| env::var(name).ok();
        let builder =
            Node::builder(variable("ROLE_CLUSTER")?).secret_file(variable("ROLE_SECRET")?);
        Some(Self { builder, argument: variable("ROLE_ARGUMENT")? })
    }
}

/// Answers the commands of the test, until it has ended.
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
pub(crate) async fn obey(mut answer: impl AsyncFnMut(&[&str]) -> String) {
    let (sender, mut commands) = mpsc::unbounded_channel();
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|line| sender.send(line)));
    while let Some(Ok(command)) = commands.recv().await {
        let words: Vec<_> = command.split(' ').collect();
        println!("{ANSWER}{}", answer(&words).await);
    }
}
