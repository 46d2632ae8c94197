//! Sockets and brokers that an application brings itself.

use std::{
    collections::VecDeque,
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use exosphere::{DatagramSocket, Node, StartAt, SubscriptionEvent};
use tokio::{io::ReadBuf, net::UdpSocket};

use crate::support::{Client, Place, TIMEOUT, meet, publish, sees, serve, spawn, until, within};

/// A socket that loses each tenth datagram, with an error.
#[derive(Debug)]
struct Counting {
    socket: UdpSocket,
    sent: Arc<AtomicUsize>,
}

impl DatagramSocket for Counting {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        match self.sent.fetch_add(1, Ordering::Relaxed) % 10 {
            9 => Err(io::ErrorKind::WouldBlock.into()),
            _ => self.socket.try_send_to(datagram, to).map(drop),
        }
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

#[tokio::test]
async fn an_application_can_bring_its_own_socket() {
    let place = Place::new("socket");
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = socket.local_addr().unwrap();
    let first = place.node().socket(socket).start().await.unwrap();
    assert_eq!(first.addr(), addr);
    let second = place.node().seed(addr.to_string()).start().await.unwrap();
    sees(&second, 2).await;
}

/// Goal: nodes reach each other through anything that carries datagrams, even if it loses some.
#[tokio::test]
async fn nodes_communicate_over_a_lossy_custom_socket_implementation() {
    let (place, sent) = (Place::new("datagrams"), Arc::<AtomicUsize>::default());
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr = socket.local_addr().unwrap();
    let builder = || place.node().route("/chat/{room}", publish);
    let own = Counting { socket, sent: Arc::clone(&sent) };
    let first = builder().own_socket(own).start().await.unwrap();
    assert_eq!(first.addr(), addr);
    let second = builder().seed(addr.to_string()).start().await.unwrap();
    meet([&first, &second]).await;
    let mut reader = Client::bare(serve(&second), "/chat/room").await;
    // This message needs several datagrams.
    let long = "x".repeat(100_000);
    let mut writer = Client::bare(serve(&first), "/chat/room").await;
    writer.send(&*long).await;
    assert_eq!(reader.text().await, long);
    assert!(sent.load(Ordering::Relaxed) > 50);
}

/// An in-memory broker. It redelivers its oldest order until a consumer acknowledges it.
#[derive(Default)]
struct Broker {
    orders: Mutex<VecDeque<u64>>,
    received: Mutex<Vec<String>>,
}

/// Publishes the broker's orders to `/orders`, as the manual shows.
async fn follow(broker: Arc<Broker>, node: Node) {
    let orders = node.topic("/orders").unwrap();
    loop {
        let Some(order) = broker.orders.lock().unwrap().front().copied() else {
            tokio::time::sleep(Duration::from_millis(1)).await;
            continue;
        };
        let key = format!("order {order}");
        let receipt = orders.publish_once(&key, order.to_string()).await.unwrap();
        receipt.stored(1).await;
        broker.orders.lock().unwrap().retain(|it| *it != order);
    }
}

/// Forwards the messages of `/chats` to the broker, as the manual shows.
async fn lead(broker: Arc<Broker>, node: Node) {
    let mut chats = node.topic("/chats").unwrap().subscribe_exclusive("broker", StartAt::Oldest);
    while let Some(event) = chats.next().await {
        let SubscriptionEvent::Message(it) = event else { panic!("{event:?}") };
        broker.received.lock().unwrap().push(it.message.as_text().unwrap().to_owned());
    }
}

/// Goal: two nodes connect one broker with the cluster, and each message crosses once.
#[tokio::test]
async fn an_application_can_bring_its_own_broker() {
    let (place, broker) = (Place::new("broker"), Arc::<Broker>::default());
    let nodes = [place.node().start().await.unwrap(), place.node().start().await.unwrap()];
    meet(nodes.each_ref()).await;
    let mut orders = nodes[1].topic("/orders").unwrap().subscribe(StartAt::Now);
    for node in &nodes {
        spawn(follow(Arc::clone(&broker), node.clone()));
        spawn(lead(Arc::clone(&broker), node.clone()));
    }
    // A message may be repeated if the exclusive subscription moves to another node.
    let towers = nodes.clone().map(crate::support::Tower::of);
    let reader =
        async |at: usize| towers[at].get("/api/v1/subscriptions").await["items"][0]["node"].take();
    let agreeing =
        async { while reader(0).await.is_null() || reader(0).await != reader(1).await {} };
    within(TIMEOUT, "the nodes agree on who reads the chats", agreeing).await;
    broker.orders.lock().unwrap().extend(0..20);
    for number in 0..20 {
        let order = within(TIMEOUT, "the order comes", orders.next()).await;
        let Some(SubscriptionEvent::Message(order)) = order else { panic!("{order:?}") };
        assert_eq!(order.message.as_text(), Some(&*number.to_string()));
        nodes[0].topic("/chats").unwrap().publish(number.to_string()).await.unwrap();
    }
    until("the broker has all chats", || broker.received.lock().unwrap().len() == 20).await;
    let expected: Vec<_> = (0..20).map(|number| number.to_string()).collect();
    assert_eq!(*broker.received.lock().unwrap(), expected);
}
