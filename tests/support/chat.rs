//! Processes of the chat example, and of other examples that start in the same way.

use std::{
    fmt,
    net::SocketAddr,
    path::PathBuf,
    process::{ExitStatus, Stdio},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    process::{Child, ChildStdout, Command},
    sync::Notify,
};

use super::{Place, TIMEOUT, example, spawn, within};

/// A process of the chat example. It is killed when this is dropped, and its log is printed if the test has
/// failed.
pub(crate) struct Chat {
    name: String,
    child: Child,
    stdout: Option<BufReader<ChildStdout>>,
    log: Arc<Log>,
    http: Option<SocketAddr>,
}

impl Chat {
    /// Starts a process, and waits until it listens.
    pub(crate) async fn start(place: &Place, args: &[&str]) -> Self {
        let mut chat = Self::spawn(place, args);
        chat.listening().await;
        chat
    }

    /// Starts a process with `--http` on a free port, in the cluster of `place`.
    pub(crate) async fn join(place: &Place) -> Self {
        Self::join_with(place, &[]).await
    }

    /// Starts a process as [`join`](Self::join) does, with further arguments.
    pub(crate) async fn join_with(place: &Place, more: &[&str]) -> Self {
        Self::join_at(place, &super::reserved_addr().to_string(), more).await
    }

    /// Starts a process as [`join`](Self::join) does, which serves clients at `http`.
    pub(crate) async fn join_at(place: &Place, http: &str, more: &[&str]) -> Self {
        let secret = place.secret();
        let secret = secret.to_str().unwrap();
        let args = ["--http", http, "--cluster", place.cluster(), "--secret", secret];
        Self::start(place, &[&args, more].concat()).await
    }

    /// Starts a process. [`Chat::since`] returns its log from the first line on.
    pub(crate) fn spawn(place: &Place, args: &[&str]) -> Self {
        Self::spawn_program(example("chat"), place, args)
    }

    /// Starts a process that logs what `filter` selects, in the syntax of `RUST_LOG`.
    pub(crate) fn spawn_logging(filter: &str, place: &Place, args: &[&str]) -> Self {
        Self::run(Command::new(example("chat")).args(args), place, filter)
    }

    /// Starts a process through a launcher, which must replace itself with the chat.
    #[cfg(unix)]
    pub(crate) fn spawn_by(launcher: &[String], place: &Place, args: &[&str]) -> Self {
        let mut command = Command::new(&launcher[0]);
        command.args(&launcher[1..]).arg(example("chat")).args(args);
        Self::run(&mut command, place, &usual_filter())
    }

    /// Starts another program, which must print its address as the chat does, and waits until it listens.
    pub(crate) async fn start_program(
        path: impl Into<PathBuf>,
        place: &Place,
        args: &[&str],
    ) -> Self {
        let mut other = Self::spawn_program(path, place, args);
        other.listening().await;
        other
    }

    /// Starts another program, and does not wait for it.
    pub(crate) fn spawn_program(path: impl Into<PathBuf>, place: &Place, args: &[&str]) -> Self {
        Self::run(Command::new(path.into()).args(args), place, &usual_filter())
    }

    fn run(command: &mut Command, place: &Place, filter: &str) -> Self {
        let mut child = command
            // The chat stores the user's secret under one of these directories, depending on its version and system.
            .env("HOME", place.dir())
            .env("USERPROFILE", place.dir())
            .env("XDG_RUNTIME_DIR", place.dir())
            .env("RUST_LOG", filter)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let id = child.id().expect("the process has not been waited for");
        let log = Arc::<Log>::default();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let written = Arc::clone(&log);
        spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                written.push(line);
            }
        });
        let stdout = child.stdout.take().map(BufReader::new);
        Self { name: format!("chat {id}"), child, stdout, log, http: None }
    }

    /// Waits until the process prints the address where it listens.
    pub(crate) async fn listening(&mut self) -> SocketAddr {
        let stdout = self.stdout.as_mut().expect("standard output is piped");
        let mut line = String::new();
        within(TIMEOUT, "chat listens", stdout.read_line(&mut line)).await.unwrap();
        let addr = line.trim_end().strip_prefix("listening http://");
        let addr = addr.unwrap_or_else(|| panic!("{} said {line:?}", self.name));
        *self.http.insert(addr.parse().unwrap())
    }

    /// Waits until the process prints the URL of its console, which includes a token.
    pub(crate) async fn control(&mut self) -> String {
        let stdout = self.stdout.as_mut().expect("standard output is piped");
        let mut line = String::new();
        within(TIMEOUT, "chat prints the URL of its console", stdout.read_line(&mut line))
            .await
            .unwrap();
        let url = line.trim_end().strip_prefix("control ");
        url.unwrap_or_else(|| panic!("{} said {line:?}", self.name)).to_owned()
    }

    /// Waits until the process prints this line.
    pub(crate) async fn prints(&mut self, line: &str) {
        let mut lines = self.stdout.as_mut().expect("standard output is piped").lines();
        let printed = async { while lines.next_line().await.unwrap().expect(line) != line {} };
        within(TIMEOUT, line, printed).await;
    }

    /// Returns the rest of its standard output, until the process closes it.
    pub(crate) async fn says(&mut self) -> String {
        let stdout = self.stdout.as_mut().expect("standard output is piped");
        let mut text = String::new();
        within(TIMEOUT, "chat closes standard output", stdout.read_to_string(&mut text))
            .await
            .unwrap();
        text
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id().expect("the process has not been waited for")
    }

    /// Returns the address for clients.
    pub(crate) fn http(&self) -> SocketAddr {
        self.http.expect("the process is listening")
    }

    /// Returns the URL of `path`.
    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.http())
    }

    /// Returns the current end of the log.
    pub(crate) fn mark(&self) -> Mark {
        Mark(self.log.lines.lock().unwrap().len())
    }

    /// Waits until a line with `text` is logged after `mark`. Returns the time in that line.
    pub(crate) async fn logs(&self, text: &str, mark: Mark) -> Stamp {
        self.logs_within(TIMEOUT, text, mark).await
    }

    pub(crate) async fn logs_within(&self, timeout: Duration, text: &str, mark: Mark) -> Stamp {
        let found = async {
            loop {
                let mut grown = std::pin::pin!(self.log.grown.notified());
                grown.as_mut().enable();
                let found = self.since(mark).into_iter().find(|line| line.contains(text));
                if let Some(line) = found {
                    return Stamp::of(&line);
                }
                grown.await;
            }
        };
        within(timeout, &format!("{} logs {text:?}", self.name), found).await
    }

    /// Waits until the process logs that it sees this many nodes.
    pub(crate) async fn sees(&self, members: usize, mark: Mark) -> Stamp {
        self.logs(&format!("Members [{members}]"), mark).await
    }

    /// Returns the log since `mark`.
    pub(crate) fn since(&self, mark: Mark) -> Vec<String> {
        self.log.lines.lock().unwrap()[mark.0..].to_vec()
    }

    /// Returns the address for peers, from the log.
    pub(crate) fn node(&self) -> String {
        let lines = self.since(Mark::default());
        let found = lines.iter().find_map(|line| line.split_once("peers reach this node at "));
        found.expect("the log has the address for peers").1.to_owned()
    }

    /// Returns whether the process has logged that `other` joined.
    pub(crate) fn knows(&self, other: &Self) -> bool {
        let member = format!("Member {} ", other.node());
        let lines = self.since(Mark::default());
        lines.iter().any(|line| line.contains(&member) && line.ends_with(" joined"))
    }

    #[cfg(unix)]
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid().try_into().unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }

    /// Kills the process, as `kill -9` does.
    pub(crate) async fn kill(&mut self) -> Stamp {
        let stamp = Stamp::now();
        self.child.kill().await.unwrap();
        stamp
    }

    /// Waits until the process has ended by itself.
    pub(crate) async fn ended(&mut self) -> ExitStatus {
        within(TIMEOUT, "the process ends", self.child.wait()).await.unwrap()
    }

    /// Returns how many bytes of memory the process uses.
    #[cfg(target_os = "linux")]
    pub(crate) fn resident_bytes(&self) -> u64 {
        let path = format!("/proc/{}/status", self.pid());
        let status = std::fs::read_to_string(path).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
    }
}

fn usual_filter() -> String {
    std::env::var("CHAT_LOG").unwrap_or_else(|_| "info".to_owned())
}

impl Drop for Chat {
    fn drop(&mut self) {
        let _ = self.child.start_kill(); // It may have ended.
        if std::thread::panicking() {
            eprintln!("--- the log of {} ({:?}):", self.name, self.http);
            self.since(Mark::default()).iter().for_each(|line| eprintln!("{line}"));
        }
    }
}

/// The log lines of a process.
#[derive(Default)]
struct Log {
    lines: Mutex<Vec<String>>,
    grown: Notify,
}

impl Log {
    fn push(&self, line: String) {
        self.lines.lock().unwrap().push(line);
        self.grown.notify_waiters();
    }
}

/// A position in a log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark(usize);

/// A time of day in UTC. It is taken from the log, so it does not depend on when the test reads the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp(Duration);

impl Stamp {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    #[expect(clippy::disallowed_methods, reason = "the result is compared with the times of a log")]
    pub(crate) fn now() -> Self {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        Self(since - Self::DAY * u32::try_from(since.as_secs() / Self::DAY.as_secs()).unwrap())
    }

    /// Reads the time of a line such as `2026-01-31T23:59:59.123456Z  INFO ...`.
    fn of(line: &str) -> Self {
        let time = line.get(11..26).unwrap_or_else(|| panic!("no time: {line:?}"));
        let number =
            |at: std::ops::Range<usize>| time[at].parse::<u64>().expect("the time has digits here");
        let seconds = number(0..2) * 3600 + number(3..5) * 60 + number(6..8);
        Self(Duration::from_secs(seconds) + Duration::from_micros(number(9..15)))
    }

    /// Returns how long this is after `earlier`.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        if self.0 >= earlier.0 { self.0 - earlier.0 } else { self.0 + Self::DAY - earlier.0 }
    }
}

impl fmt::Debug for Chat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
