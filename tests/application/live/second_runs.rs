//! The events of a call that runs again.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use exosphere::{
    Message, Retry, Session,
    client::{self, ListenError},
    sim::Cluster,
};
use tokio::time::{sleep, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const LINE: Event<u32> = Event::new("line");

/// Counts the runs of a handler.
#[derive(Clone, Default)]
struct Runs(Arc<AtomicU32>);

impl Runs {
    fn next(&self) -> u32 {
        self.0.fetch_add(1, SeqCst) + 1
    }
}

fn retry_first(run: u32) -> Result<(), Retry> {
    if run == 1 { Err(Retry::because("the database is away")) } else { Ok(()) }
}

fn cluster_with(room: Channel<Runs>) -> Cluster {
    let app = App::with_state(Runs::default()).channel("/room", room);
    Cluster::builder(1).mount(app).start().unwrap()
}

/// Returns the lines and gaps that come, until none has come for a while.
async fn heard(lines: &mut client::Listener<u32>) -> String {
    let mut heard = Vec::new();
    while let Ok(next) = timeout(10 * SECOND, lines.next()).await {
        heard.push(match next {
            Ok(line) => line.data.to_string(),
            Err(ListenError::Gap) => "gap".to_owned(),
            Err(error) => panic!("{error}"),
        });
    }
    heard.join(" ")
}

/// Calls `go`, and returns what the caller and a client of another node hear.
fn heard_after_call(room: Channel<Runs>) -> [String; 2] {
    let cluster = cluster_with(room);
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let bob = cluster.connect(1, "/live").await.unwrap();
        let room = ana.subscribe("/room").await.unwrap();
        let mut own = room.on(LINE);
        let mut other = bob.subscribe("/room").await.unwrap().on(LINE);
        room.call::<()>("go", ()).await.unwrap();
        [heard(&mut own).await, heard(&mut other).await]
    })
}

async fn skip_finished_lines(State(runs): State<Runs>, room: Topic) -> Result {
    let run = runs.next();
    for line in if run == 1 { 1..=1 } else { 2..=3 } {
        room.emit(LINE, line).await?;
    }
    Ok(retry_first(run)?)
}

#[test]
fn an_event_of_another_name_topic_or_audience_is_no_repeat() {
    async fn go(State(runs): State<Runs>, room: Topic, caller: Caller) -> Result {
        let run = runs.next();
        if run == 1 {
            room.emit(SAID, "first".to_owned()).await?;
            caller.cluster().topic("/other")?.emit(LINE, 0).await?;
            caller.emit(LINE, 1).await?;
        }
        room.emit(LINE, 2).await?;
        retry_first(run)?;
        Ok(room.emit(LINE, 3).await?)
    }
    assert_eq!(heard_after_call(Channel::new(anyone).on("go", go)), ["1 2 3", "2 3"]);
}

#[test]
fn a_repeat_with_other_data_gives_its_readers_a_gap() {
    async fn stamp(State(runs): State<Runs>, caller: Caller) -> Result {
        let run = runs.next();
        caller.emit(LINE, run).await?;
        Ok(retry_first(run)?)
    }
    let room = Channel::new(anyone).on("go", skip_finished_lines);
    assert_eq!(heard_after_call(room), ["1 gap 3"; 2]);
    assert_eq!(heard_after_call(Channel::new(anyone).on("go", stamp)), ["1 gap", ""]);
}

#[test]
fn a_key_names_one_event_of_each_name_and_audience() {
    async fn go(State(runs): State<Runs>, room: Topic, caller: Caller) -> Result {
        let run = runs.next();
        for line in run..=run + 1 {
            room.emit_once(line, SAID, String::new()).await?;
            room.emit_once(line, LINE, 10 * line + run).await?;
        }
        caller.emit_once(1, LINE, run).await?;
        assert!(room.emit_once("", LINE, 0).await.is_err());
        Ok(retry_first(run)?)
    }
    assert_eq!(heard_after_call(Channel::new(anyone).on("go", go)), ["11 21 1 32", "11 21 32"]);
}

#[test]
fn gaps_displace_no_last_value() {
    async fn go(State(runs): State<Runs>, room: Topic, caller: Caller) -> Result {
        let run = runs.next();
        room.emit(LINE, 7).await?;
        for _ in 0..10 {
            caller.emit(LINE, run).await?;
        }
        Ok(retry_first(run)?)
    }
    let cluster = cluster_with(Channel::new(anyone).on("go", go).last_value());
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        ana.subscribe("/room").await.unwrap().call::<()>("go", ()).await.unwrap();
        sleep(20 * SECOND).await;
        let bob = cluster.connect(1, "/live").await.unwrap();
        assert_eq!(heard(&mut bob.subscribe("/room").await.unwrap().on(LINE)).await, "7");
    });
}

#[test]
fn a_node_that_knows_a_dropped_event_from_a_checkpoint_reports_no_false_gap() {
    async fn go(room: Topic) -> Result {
        room.emit(LINE, 1).await?;
        sleep(24 * SECOND).await;
        Ok(room.emit(LINE, 2).await?)
    }
    let app = App::new().channel("/room", Channel::new(anyone).on("go", go));
    let cluster = Cluster::builder(1).nodes(1).stores(true).mount(app).start().unwrap();
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let room = ana.subscribe("/room").await.unwrap();
        let mut lines = room.on(LINE);
        let restarts = async {
            for _ in 0..2 {
                sleep(20 * SECOND).await;
                cluster.restart(0);
            }
        };
        tokio::join!(room.call::<()>("go", ()), restarts).0.unwrap();
        assert_eq!(heard(&mut lines).await, "1 2");
    });
}

#[test]
fn a_latecomer_gets_the_gap_in_its_part_of_a_history() {
    let room = Channel::new(anyone).on("go", skip_finished_lines).history(History::default());
    let cluster = cluster_with(room);
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        ana.subscribe("/room").await.unwrap().call::<()>("go", ()).await.unwrap();
        sleep(20 * SECOND).await;
        for (asked, expected) in [(10, "1 3 gap"), (1, "3")] {
            let bob = cluster.connect(1, "/live").await.unwrap();
            let room = bob.subscribe("/room").history(asked).await.unwrap();
            assert_eq!(heard(&mut room.on(LINE)).await, expected);
        }
    });
}

#[test]
fn a_gap_in_a_history_also_shows_on_a_page_and_to_a_further_subscriber() {
    let room = Channel::new(anyone).on("go", skip_finished_lines).history(History::default());
    let cluster = cluster_with(room);
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let own = ana.subscribe("/room").await.unwrap();
        own.call::<()>("go", ()).await.unwrap();
        heard(&mut own.on(LINE)).await;

        let bob = cluster.connect(1, "/live").await.unwrap();
        let first = bob.subscribe("/room").await.unwrap();
        let further = bob.subscribe("/room").history(10).await.unwrap();

        assert_eq!(heard(&mut further.on(LINE)).await, "gap 1 3");
        assert!(first.history(None, 10).await.unwrap().has_gap);
    });
}

#[tokio::test]
async fn a_post_that_runs_again_repeats_no_event_and_a_warning_names_its_handler() {
    let place = Place::new("live-second-run");
    let room = Channel::new(anyone).on("import", skip_finished_lines);
    let (node, addr) =
        start(&place, App::with_state(Runs::default()).channel("/log/{id}", room)).await;
    let mut page = Page::enter(addr, "ana", "/log/7").await;

    assert_eq!(post(addr, "/log/7", br#"["import"]"#).await.status, 200);

    assert_eq!(page.event("/log/7").await, json!(["line", 1]));
    assert_eq!(page.event("/log/7").await, json!(["line", 3]));
    page.find(|frame| frame["gap"] == "/log/7").await;
    let warnings = format!("{:?}", node.report().warnings);
    for part in ["second_run", "/log/{id}", "import", "emit_once"] {
        assert!(warnings.contains(part), "{warnings}");
    }
}

#[test]
fn a_raw_route_repeats_only_a_message_of_the_same_topic() {
    async fn go(runs: Runs, session: Session, _: Message) -> Result {
        let run = runs.next();
        if run == 1 {
            session.send("private").await?;
        }
        session.topic().publish("one").await?;
        retry_first(run)?;
        session.topic().publish("two").await?;
        Ok(())
    }
    let handler = || exosphere::with_state(Runs::default(), go);
    let cluster = Cluster::builder(1).route("/raw", handler).start().unwrap();
    let [ana, bob] = [0, 1].map(|node| cluster.client(node, "/raw"));
    cluster.run_for(SECOND);
    ana.push("go");
    cluster.run_for(2 * SECOND);
    assert_eq!(bob.received(), [Message::text("one"), Message::text("two")]);
}

/// The first run is on a node that is cut off, so the second knows nothing of it.
#[test]
fn a_client_that_skips_a_copy_with_other_data_reports_a_gap() {
    async fn go(State(runs): State<Runs>, room: Topic) -> Result {
        sleep(SECOND).await;
        room.emit(LINE, runs.next()).await?;
        room.emit(LINE, 9).await?;
        Ok(())
    }
    let room = || Channel::new(anyone).on("go", go);
    for room in [room(), room().history(History::default())] {
        // The client must stay on the node that is cut off.
        let app = App::with_state(Runs::default()).channel("/room", room);
        let cluster = Cluster::builder(1).mount(app).allow_split_brain(true).start().unwrap();
        cluster.run(async {
            let ana = cluster.connect(0, "/live").await.unwrap();
            let room = ana.subscribe("/room").await.unwrap();
            let mut lines = room.on(LINE);
            let cut_off = async {
                sleep(SECOND / 2).await;
                cluster.partition(0, 1);
                cluster.partition(0, 2);
                sleep(10 * SECOND).await;
                cluster.heal();
            };
            tokio::join!(room.call::<()>("go", ()), cut_off).0.unwrap();
            assert_eq!(heard(&mut lines).await, "1 9 gap");
        });
    }
}

#[test]
fn each_run_can_make_pages_load_their_state() {
    async fn go(State(runs): State<Runs>, room: Topic) -> Result {
        let run = runs.next();
        room.invalidate().await?;
        sleep(5 * SECOND).await;
        Ok(retry_first(run)?)
    }
    let load = async |State(runs): State<Runs>| Ok(Versioned::new(1, runs.0.load(SeqCst)));
    let cluster = cluster_with(Channel::new(anyone).on("go", go).load(load));
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let runs = ana.shared_state::<u32>("/room").await.unwrap();
        runs.call::<()>("go", ()).await.unwrap();
        assert_eq!(runs.state(), 2);
    });
}

/// Goal: after a power cut, a call that was answered has its writes, or runs again.
#[tokio::test]
async fn the_disk_has_each_call_before_its_answer() {
    let place = Place::new("calls-on-disk");
    let store = place.dir().join("store");
    let is_on_disk = |text: &str| {
        let files = std::fs::read_dir(&store).unwrap();
        let mut contents = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok());
        contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    };
    let room = Channel::new(anyone).on("note", async |Data(_): Data<String>| Ok(true));
    let node = place.node().mount(App::new().channel("/room", room)).store(&store);
    let node = node.start().await.unwrap();
    let mut page = Page::enter(serve(&node), "ana", "/room").await;

    for text in (0..20).map(|number| format!("call {number}.")) {
        assert_eq!(page.call("/room", "note", json!(text)).await, Ok(json!(true)));
        assert!(is_on_disk(&text), "{text}");
    }
}
