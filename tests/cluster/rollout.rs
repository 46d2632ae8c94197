//! Goal: three processes without stores are replaced as Kubernetes does it, over slow links, and lose nothing.
//!
//! Method: each process delays and drops its own datagrams. The test uses only `/healthz` and SIGTERM.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use exosphere::{
    DatagramSocket, History, Node, Pace, StreamEnd, StreamEvent,
    client::{Client, Event},
    live::App,
};
use rustix::process::Signal;
use tokio::{
    io::ReadBuf,
    net::UdpSocket,
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::{sleep, sleep_until},
};

use crate::{
    cluster::program::{Program, Role, obey},
    support::{Place, TIMEOUT, get, now, publish, serve, spawn, within},
};

/// Each topic has ten messages of 10 kB.
const TOPICS: usize = 1_000;

/// A socket whose links have 50 ms of delay, 1 % loss, 5 MB a second, and a queue of 100 ms.
#[derive(Debug)]
struct SlowSocket {
    socket: Arc<UdpSocket>,
    links: Mutex<BTreeMap<SocketAddr, Link>>,
}

#[derive(Debug)]
struct Link {
    free_at: Instant,
    datagrams: mpsc::UnboundedSender<(Instant, Vec<u8>)>,
}

impl DatagramSocket for SlowSocket {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let mut links = self.links.lock().unwrap();
        let link = links.entry(to).or_insert_with(|| {
            let (datagrams, mut waiting) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
            let socket = Arc::clone(&self.socket);
            spawn(async move {
                while let Some((due, datagram)) = waiting.recv().await {
                    sleep_until(due.into()).await;
                    let _ = socket.send_to(&datagram, to).await;
                }
            });
            Link { free_at: now(), datagrams }
        });
        // The last bytes are encrypted, and so they are random.
        let is_lost = u16::from_le_bytes(*datagram.last_chunk().unwrap()).is_multiple_of(100);
        if !is_lost && link.free_at < now() + Duration::from_millis(100) {
            link.free_at =
                link.free_at.max(now()) + Duration::from_nanos(200) * datagram.len() as u32;
            let _ =
                link.datagrams.send((link.free_at + Duration::from_millis(50), datagram.to_vec()));
        }
        Ok(())
    }

    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut buffer = ReadBuf::new(buffer);
        let from = ready!(self.socket.poll_recv_from(cx, &mut buffer))?;
        Poll::Ready(Ok((buffer.filled().len(), from)))
    }
}

fn topics(node: &Node) -> impl Iterator<Item = exosphere::Topic> {
    (0..TOPICS).map(|at| node.topic(&format!("{}/{at}", ["/room", "@user"][at % 2])).unwrap())
}

async fn application(Role { mut builder, argument }: Role) {
    let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    socket2::SockRef::from(&*socket).set_recv_buffer_size(4 << 20).unwrap();
    if !argument.is_empty() {
        builder = builder.seed(argument);
    }
    let builder = builder.own_socket(SlowSocket { socket, links: Mutex::default() });
    let builder =
        builder.history("/room/*", History::default()).mount(App::new().inbox(History::default()));
    let node = builder.route("/live", publish).start().await.unwrap();
    let http = serve(&node);
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let draining = node.clone();
    spawn(async move {
        terminate.recv().await;
        draining.drain(Pace::default()).await;
        std::process::exit(0);
    });
    obey(async |command| match *command {
        ["addresses"] => format!("{} {http}", node.addr()),
        ["fill"] => {
            for topic in (0..10).flat_map(|_| topics(&node)) {
                topic.publish("x".repeat(10_000)).await.unwrap();
            }
            String::new()
        }
        ["write", name] => {
            let mut writer = node.cluster().stream(name).unwrap().start().await.unwrap();
            spawn(async move {
                for _ in 0..8 {
                    sleep(Duration::from_secs(1)).await;
                    writer.append("x").await.unwrap();
                }
                writer.finish().await.unwrap();
            });
            String::new()
        }
        ["read", name] => {
            let mut reader = node.cluster().stream(name).unwrap().read().await.unwrap();
            let mut text = String::new();
            loop {
                match reader.next().await {
                    Some(StreamEvent::Part(part)) => text += &part,
                    end => {
                        break format!(
                            "{text} {}",
                            end == Some(StreamEvent::End(StreamEnd::Finished))
                        );
                    }
                }
            }
        }
        _ => topics(&node)
            .map(|topic| topic.history(None, 100).messages.len())
            .sum::<usize>()
            .to_string(),
    })
    .await;
}

struct Pod {
    program: Program,
    addr: String,
    http: SocketAddr,
}

async fn start(place: &Place, seed: &str) -> Pod {
    let began = now();
    let mut program = Program::start("a_rollout_over_slow_links", place, seed);
    let addresses = program.ask("addresses").await;
    let (addr, http) = addresses.split_once(' ').unwrap();
    let http = http.parse().unwrap();
    while get(http, "/healthz").await.status != 200 {
        assert!(began.elapsed() < 10 * TIMEOUT, "{}", get(http, "/healthz").await.body);
        sleep(Duration::from_millis(100)).await;
    }
    println!("a node is ready after {:?}", began.elapsed());
    Pod { program, addr: addr.to_owned(), http }
}

/// Connects a client through a balancer that knows the ready nodes.
async fn connect(ready: &Arc<Mutex<Vec<SocketAddr>>>) -> Client {
    let ready = Arc::clone(ready);
    let dial = move |_| {
        let mut ready = ready.lock().unwrap();
        ready.rotate_left(1);
        let http = ready[0];
        let (client, mut near) = tokio::io::duplex(16 << 10);
        spawn(async move {
            tokio::io::copy_bidirectional(
                &mut near,
                &mut tokio::net::TcpStream::connect(http).await?,
            )
            .await
        });
        Ok(client)
    };
    Client::builder(["ws://127.0.0.1:1/live"]).dial_with(dial).connect().await.unwrap()
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "full tier: moves 100 MB five times"]
    async fn a_rollout_over_slow_links_loses_nothing_at_scale() {
        if let Some(role) = Role::of_this_process() {
            return application(role).await;
        }
        let place = Place::new("rollout");
        let mut pods = vec![start(&place, "").await];
        pods[0].program.ask("fill").await;
        for _ in 0..2 {
            pods.push(start(&place, &pods[0].addr).await);
        }
        let ready = Arc::new(Mutex::new(pods.iter().map(|pod| pod.http).collect()));
        let mut clients = Vec::new();
        for _ in 0..6 {
            clients.push(connect(&ready).await);
        }
        for round in 0..3 {
            pods.push(start(&place, &pods[2].addr).await);
            let mut old = pods.remove(0);
            *ready.lock().unwrap() = pods.iter().map(|pod| pod.http).collect();
            old.program.ask(&format!("write {round}")).await;
            old.program.signal(Signal::TERM);
            let talk = async {
                for number in 0..30 {
                    clients[number % 6].push(format!("{round} {number}")).await.unwrap();
                }
            };
            within(Duration::from_secs(30), "the node ends", async {
                tokio::join!(old.program.ended(), talk)
            })
            .await;
            for client in &mut clients {
                let mut heard = BTreeSet::new();
                while heard.len() < 30 {
                    match within(TIMEOUT, "all messages arrive", client.next()).await.unwrap() {
                        Event::Message(got) => {
                            assert!(heard.insert(got.message.as_text().unwrap().to_owned()))
                        }
                        event => assert!(
                            !matches!(event, Event::Gap { .. } | Event::Expired { .. }),
                            "{event:?}"
                        ),
                    }
                }
                client.done();
            }
            assert_eq!(pods[2].program.ask(&format!("read {round}")).await, "xxxxxxxx true");
        }
        for pod in &mut pods {
            assert_eq!(pod.program.ask("count").await, (10 * TOPICS).to_string());
        }
    }
}
