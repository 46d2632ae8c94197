//! A vendor's year, as `docs/licensing.md` tells it: with the issuing tool, real chats and the program `exosphere`.

use std::{
    collections::VecDeque,
    env, fs,
    net::SocketAddr,
    path::Path,
    process::{Output, Stdio},
    time::{Duration, SystemTime},
};

use rustix::process::Signal;
use serde_json::Value;
use tokio::process::Command;

use crate::support::{
    Answer, Chat, Client, Mark, Place, TIMEOUT, example, get, now, repository, require_program,
    reserved_addr, within,
};

/// The address of the console in the page's commands.
const CONSOLE: &str = "127.0.0.1:7080";

/// What a standby logs, and gives as its reason for not being ready.
const WAITING: &str = "waiting for a free licensed seat";

/// Goal: each shell command of the page works, and has the effect that the page describes.
#[tokio::test]
#[ignore = "full tier: slow, and needs curl"]
async fn the_steps_of_the_manual_take_a_customer_through_a_year() {
    require_program("curl");
    let mut reader = Reader::new();
    reader.follow("Make and embed your keys").await;
    reader.follow("A trial").await;
    assert_eq!(reader.licensing().await["seats"], 10);

    let verified = reader.follow("The paid licence").await;
    assert!(verified.ends_with("signed, and valid now\n"), "{verified}");
    let shown = reader.follow("Install it without a restart").await;
    assert!(shown.contains("Example Ltd"), "{shown}");
    reader.chat().logs("a new licence seats=3 features=[\"sso\"]", Mark::default()).await;
    assert_eq!(reader.licensing().await["spare_seats"], 1);

    reader.follow("More seats, or fewer").await;
    reader.chat().logs("a new licence seats=5", Mark::default()).await;
    reader.chat().logs("a new licence seats=2", Mark::default()).await;

    let current = reader.licensing().await["license"].clone();
    reader.follow("A renewal").await;
    let licensing = reader.licensing().await;
    assert_eq!(licensing["license"], current);
    assert_eq!(licensing["next"]["state"], "not_yet", "{licensing}");
    assert_eq!(licensing["covered_until"], licensing["next"]["expires"], "{licensing}");

    reader.follow("A change of key").await;
    let licensing = reader.licensing().await;
    assert_eq!(licensing["seats"], 4, "{licensing}");
    assert_eq!(licensing["refusals"], 0, "{licensing}");
    assert!(reader.steps.is_empty(), "the test does not follow {:?}", reader.steps);
}

/// Goal: a chat that waits for a seat answers probes, leaves on SIGTERM, and serves after a crash of the active one.
#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_waiting_chat_answers_probes_obeys_sigterm_and_serves_after_a_crash() {
    let place = Place::new("waiting");
    succeeds(&place, "license keygen --out vendor").await;
    let key = place.dir().join("vendor/vendor.pub");
    let arguments = ["--license-key", key.to_str().unwrap(), "--standby"];
    let mut active = Chat::join_with(&place, &arguments).await;
    health(&active, |answer| answer.status == 200).await;

    let (mut leaving, standby) =
        tokio::join!(Chat::join_with(&place, &arguments), Chat::join_with(&place, &arguments));
    for chat in [&leaving, &standby] {
        health(chat, |answer| answer.status == 503 && answer.body.contains(WAITING)).await;
        assert_eq!(get(chat.http(), "/livez").await.status, 200);
        chat.logs(WAITING, Mark::default()).await;
    }
    let mark = active.mark();
    leaving.signal(Signal::TERM);
    assert!(leaving.ended().await.success());
    active.logs(" left", mark).await;
    assert_eq!(get(standby.http(), "/healthz").await.status, 503);

    let killed = now();
    active.kill().await;
    health(&standby, |answer| answer.status == 200).await;
    println!("the standby was ready {:?} after the kill", now() - killed);
    let mut client = Client::new(standby.http(), "/chat/room").await;
    client.send("served").await;
    assert_eq!(client.text().await, "served");
}

#[tokio::test]
async fn the_tool_sets_start_end_grace_and_spare_seats() {
    let place = Place::new("dates");
    succeeds(&place, "license keygen --out vendor").await;
    let cases = [
        ("--start 2400-02-29 --end 2400-12-31", "starts    2400-02-29\nends      2400-12-31\n"),
        ("--start 2100-02-28 --days 1", "starts    2100-02-28\nends      2100-03-01\n"),
        ("--start 2100-01-01 --end 2100-01-01 --grace 3", "ends      2100-01-01\ngrace     3 days"),
        ("--start 9999-12-31", "starts    9999-12-31\nends      never\n"),
        ("--spare 2", "nodes     3\nspare     2\nissued    2"),
        ("", "starts    at once\nends      never\ngrace     14 days\n"),
    ];
    for (file, (options, expected)) in cases.into_iter().enumerate() {
        succeeds(&place, &format!("{ISSUE} {options} --out {file}")).await;
        let shown = succeeds(&place, &format!("license inspect {file}")).await;
        assert!(shown.contains(expected), "{options}: {shown}");
    }
    let verified = succeeds(&place, "license verify --public vendor/vendor.pub 0").await;
    assert!(verified.contains("signed; it begins on 2400-02-29"), "{verified}");

    let ended = run(&place, &format!("{ISSUE} --start 2020-01-01 --days 9 --out ended")).await;
    assert!(String::from_utf8_lossy(&ended.stderr).contains("has already ended"), "{ended:?}");
    let said = fails(&place, "license verify --public vendor/vendor.pub ended").await;
    assert!(said.contains("ended on 2020-01-10"), "{said}");
}

#[tokio::test]
async fn the_tool_explains_impossible_dates() {
    let place = Place::new("no-dates");
    succeeds(&place, "license keygen --out vendor").await;
    for (options, expected) in [
        ("--end 2100-02-29", "the days of 2100-02 are 01 to 28"),
        ("--end 2100-04-00", "the days of 2100-04 are 01 to 30"),
        ("--end 2100-30-06", "the month must be from 01 to 12"),
        ("--start 1969-12-31", "1970 or later"),
        ("--start 30.6.2100", "YYYY-MM-DD"),
        ("--start 27-06-30", "YYYY-MM-DD"),
        ("--start 2100-01-02 --end 2100-01-01", "is before the start, 2100-01-02"),
        ("--end 2020-01-01", "the end, 2020-01-01, is before the start"),
        ("--end 2100-01-01 --days 3", "cannot be used with"),
    ] {
        let said = fails(&place, &format!("{ISSUE} {options} --out never")).await;
        assert!(said.contains(expected), "{options}: {said}");
    }
    assert!(!place.dir().join("never").exists());
}

const ISSUE: &str = "license issue --key vendor/vendor.key --customer a --nodes 3";

/// A reader of the page, who runs its commands in their order.
struct Reader {
    place: Place,
    steps: VecDeque<Step>,
    product: Option<Product>,
}

/// A shell command of the page.
#[derive(Debug)]
struct Step {
    heading: String,
    command: String,
}

/// The chat that was started last.
struct Product {
    chat: Chat,
    console: SocketAddr,
    token: String,
}

impl Reader {
    fn new() -> Self {
        let page = fs::read_to_string(repository().join("docs/licensing.md")).unwrap();
        let page = with_todays_years(&page).replace("\\\n", "");
        let mut steps = VecDeque::new();
        for section in page.split("\n## ") {
            let heading = section.lines().next().unwrap();
            let blocks = section.split("```sh\n").skip(1);
            let lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "```"));
            // The programs are built already, and the test sets the variables.
            for line in
                lines.filter(|line| !line.starts_with("cargo ") && !line.starts_with("export "))
            {
                steps.push_back(Step { heading: heading.to_owned(), command: line.to_owned() });
            }
        }
        Self { place: Place::new("vendor"), steps, product: None }
    }

    /// Runs the commands of the next section that has any. Returns the output of the last one.
    async fn follow(&mut self, heading: &str) -> String {
        assert_eq!(self.steps[0].heading, heading);
        let mut output = String::new();
        while self.steps.front().is_some_and(|step| step.heading == heading) {
            let command = self.steps.pop_front().unwrap().command;
            match command.strip_prefix("chat ") {
                Some(arguments) => self.deploy(arguments).await,
                None => output = self.run(&command).await,
            }
        }
        output
    }

    /// Starts a chat, and stops the one before it once the new one is ready.
    async fn deploy(&mut self, arguments: &str) {
        let console = reserved_addr();
        let arguments = arguments.replace(CONSOLE, &console.to_string());
        let arguments = format!(
            "{arguments} --http {} --cluster {} --secret secret",
            reserved_addr(),
            self.place.cluster()
        );
        let arguments: Vec<_> = arguments.split_whitespace().collect();
        let in_folder = format!("cd '{}' && exec \"$0\" \"$@\"", self.place.dir().display());
        let launcher = ["sh".to_owned(), "-c".to_owned(), in_folder];
        let mut chat = Chat::spawn_by(&launcher, &self.place, &arguments);
        chat.listening().await;
        let token = chat.control().await.split_once("token=").unwrap().1.to_owned();
        health(&chat, |answer| answer.status == 200).await;
        if let Some(mut old) = self.product.replace(Product { chat, console, token }) {
            self.chat().sees(2, Mark::default()).await;
            old.chat.signal(Signal::TERM);
            assert!(old.chat.ended().await.success());
        }
    }

    async fn run(&self, command: &str) -> String {
        let Some(Product { console, token, .. }) = &self.product else {
            return succeeds(&self.place, command).await;
        };
        let command = command.replace(CONSOLE, &console.to_string()).replace("TOKEN", token);
        let link = format!("http://{console}/?token={token}");
        succeeds(&self.place, &format!("EXOSPHERE_URL='{link}' {command}")).await
    }

    /// Returns the licence and the seats, as an operator gets them.
    async fn licensing(&self) -> Value {
        let answer = self.run("exosphere license --json").await;
        serde_json::from_str::<Value>(&answer).unwrap()["licensing"].take()
    }

    fn chat(&self) -> &Chat {
        &self.product.as_ref().expect("a chat was started").chat
    }
}

/// Moves the years of the page, so that the paid licence is valid today and its renewal begins later.
#[expect(clippy::disallowed_methods, reason = "a licence has a period of validity")]
fn with_todays_years(page: &str) -> String {
    const MEAN_YEAR_SECONDS: u64 = 31_556_952;
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let year = 1970 + since.as_secs() / MEAN_YEAR_SECONDS;
    let moved = |word: &str| match word.split_once('-') {
        Some(("2026", day)) => format!("{}-{day}", year - 1),
        Some(("2027", day)) => format!("{}-{day}", year + 1),
        Some(("2028", day)) => format!("{}-{day}", year + 2),
        _ => word.to_owned(),
    };
    page.split(' ').map(moved).collect::<Vec<_>>().join(" ")
}

/// Waits until the answer of `/healthz` is as expected.
async fn health(chat: &Chat, is_expected: impl Fn(&Answer) -> bool) {
    let asking = async {
        while !is_expected(&get(chat.http(), "/healthz").await) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within(TIMEOUT, &format!("{chat:?} answers /healthz as expected"), asking).await;
}

/// Runs a shell command that must succeed, and returns its standard output.
async fn succeeds(place: &Place, command: &str) -> String {
    let output = run(place, command).await;
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a shell command that must fail, and returns its standard error.
async fn fails(place: &Place, command: &str) -> String {
    let output = run(place, command).await;
    assert!(!output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Runs a shell command in the folder of `place`, with the built programs first in its path.
async fn run(place: &Place, command: &str) -> Output {
    let tool = example("license");
    let programs = [tool.as_path(), Path::new(env!("CARGO_BIN_EXE_exosphere"))];
    let mut folders = programs.map(|program| program.parent().unwrap().to_owned()).to_vec();
    folders.extend(env::split_paths(&env::var_os("PATH").unwrap()));
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).current_dir(place.dir()).stdin(Stdio::null()).kill_on_drop(true);
    shell.env("PATH", env::join_paths(folders).unwrap());
    shell.env("no_proxy", "127.0.0.1").env_remove("EXOSPHERE_TOKEN");
    within(TIMEOUT, command, shell.output()).await.unwrap()
}
