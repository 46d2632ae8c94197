//! The policies for clients that do not read: see `SlowConsumers`.

use std::net::SocketAddr;

use crate::support::{Client, Log, Place, Received, TIMEOUT, limits, serve, until, within};
use exosphere::{Close, Gap, Handler, Message, Node, Session, SessionId, SlowConsumers};
use tokio::sync::mpsc;

/// The length of a message, and a number of them that exceeds what a topic keeps (16 MiB).
const LONG_BYTES: usize = 256 << 10;
const MESSAGES: usize = 160;

/// A call to the handler.
enum Told {
    Ready(Session),
    Gap(SessionId),
}

struct Tells(mpsc::UnboundedSender<Told>);

impl Handler for Tells {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        session.join(session.path().as_str()).await?;
        self.0.send(Told::Ready(session.clone())).unwrap();
        Ok(())
    }

    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }

    async fn gap(&self, session: &Session, _: &Gap) {
        self.0.send(Told::Gap(session.id())).unwrap();
    }
}

struct World {
    node: Node,
    http: SocketAddr,
    told: mpsc::UnboundedReceiver<Told>,
    _place: Place,
}

impl World {
    async fn new(name: &str, policy: SlowConsumers) -> Self {
        let (place, (tells, told)) = (Place::new(name), mpsc::unbounded_channel());
        let builder = place.node().slow_consumers(policy).route("/room", Tells(tells));
        let node = builder.start().await.unwrap();
        let http = serve(&node);
        Self { node, http, told, _place: place }
    }

    async fn connect(&mut self) -> (Client, Session) {
        let mut client = Client::new(self.http, "/room").await;
        let told = within(TIMEOUT, "the handler is called", self.told.recv()).await;
        let Some(Told::Ready(session)) = told else { panic!("no session") };
        self.publish("first").await;
        assert_eq!(client.text().await, "first");
        (client, session)
    }

    async fn publish(&self, text: impl Into<Message>) {
        self.node.topic("/room").unwrap().publish(text).await.unwrap();
    }

    /// Publishes more than a topic keeps. Each publish waits until `reading` has the previous message.
    async fn flood(&self, reading: &mut Client) {
        let rest = "x".repeat(LONG_BYTES);
        for number in 0..MESSAGES {
            let text = format!("{number} {rest}");
            self.publish(text.as_str()).await;
            assert!(reading.text().await == text, "message {number}");
        }
    }
}

/// Goal: a client that does not read is closed with a code of its own, and can resume its session. A client
/// that reads misses nothing meanwhile, and waits for nobody.
#[tokio::test]
async fn a_slow_consumer_is_closed_under_the_close_policy() {
    let mut world = World::new("closed", SlowConsumers::Close).await;
    let (mut stopped, session) = world.connect().await;
    let mut reading = Client::bare(world.http, "/room").await;
    let mut received = 0;
    // The node drops a closed socket after 2 s, so the client cannot wait for the end of the flood.
    let read_rest = async {
        until("the slow client is closed", || session.connection().is_none()).await;
        // Messages that were already in the socket buffers arrive first.
        loop {
            match stopped.next().await {
                Received::Text(_) => received += 1,
                other => break other,
            }
        }
    };
    let ((), closed) = tokio::join!(world.flood(&mut reading), read_rest);
    assert!(matches!(closed, Received::Closed(4408, _)), "{closed:?}");
    assert!(received < MESSAGES, "some messages must be lost");
    let mut back = Client::resume(world.http, "/room", &stopped.id).await;
    let next = back.text().await;
    let (number, _) = next.split_once(' ').unwrap();
    assert!(number.parse::<usize>().unwrap() > 0, "{number}");
    let gap = async {
        loop {
            if let Some(Told::Gap(id)) = world.told.recv().await {
                break id;
            }
        }
    };
    assert_eq!(within(TIMEOUT, "the handler gets a gap", gap).await, session.id());
    let counted = world.node.statistics().unwrap();
    assert_eq!((counted.slow, counted.gaps), (1, 1), "the later gap does not count again");
}

#[tokio::test]
async fn a_slow_consumer_stays_connected_under_the_gap_policy() {
    let mut world = World::new("stays", SlowConsumers::Gap).await;
    let (mut stopped, session) = world.connect().await;
    let mut reading = Client::bare(world.http, "/room").await;
    world.flood(&mut reading).await;
    assert!(session.connection().is_some());
    world.publish("last").await;
    let mut received = 0;
    while stopped.text().await != "last" {
        received += 1;
    }
    assert!(received < MESSAGES, "some messages must be lost");
    assert!(world.node.statistics().unwrap().slow >= 1);
}

#[tokio::test]
async fn a_burst_that_overflows_a_topic_raises_a_warning() {
    let log = Log::default();
    let _logging = tracing::subscriber::set_default(log.clone());
    let place = Place::new("overflow");
    let limits = limits(|limits| limits.topic_messages = 100);
    let node = place.node().limits(limits).start().await.unwrap();
    let topic = node.topic("/burst").unwrap();
    let _reader = topic.subscribe(exosphere::StartAt::Now);
    for _ in 0..101 {
        topic.publish("line").await.unwrap();
    }
    until("the node warns", || log.has("topic_overflow")).await;
    let warnings = node.cluster_report().await.warnings;
    let warning = warnings.iter().find(|warning| warning.kind == "topic_overflow").unwrap();
    assert!(warning.message.ends_with("(/burst: `Limits::topic_messages`)"), "{warning:?}");
}
