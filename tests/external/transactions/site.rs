//! A node with shared lists in PostgreSQL: `tx-site HTTP CLUSTER SECRET DATABASE`. SIGUSR1 cuts it off from its peers.

use std::{
    error::Error,
    io,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{Router, routing::get};
use exosphere::{DatagramSocket, Node, live::*, postgres::Tx};
use sqlx::postgres::PgPoolOptions;
use tokio::{
    io::ReadBuf,
    net::UdpSocket,
    signal::unix::{SignalKind, signal},
};

const ADDED: Event<String> = Event::new("added");

static IS_CUT_OFF: AtomicBool = AtomicBool::new(false);

/// No column is unique. The statements are not kept, because Debian's PgBouncer cannot keep them.
async fn add(mut tx: Tx, Path(list): Path<String>, Data(text): Data<String>) -> Result {
    let insert = sqlx::query("INSERT INTO items (list, text) VALUES ($1, $2)").persistent(false);
    insert.bind(list).bind(&text).execute(&mut *tx).await?;
    tx.emit_in("/feed", ADDED, text.clone()).await?;
    tokio::time::sleep(Duration::from_millis(30)).await; // Faults must meet open transactions.
    tx.change(ADDED, text).await
}

/// Reads more than a socket's buffers hold.
async fn read(mut tx: Tx) -> Result {
    let sql = "SELECT repeat('x', 1 << 20) FROM pg_sleep(1), generate_series(1, 64)";
    sqlx::raw_sql(sql).fetch_all(&mut *tx).await?;
    Ok(())
}

async fn load(mut tx: Tx, Path(list): Path<String>) -> Result<Versioned> {
    let select = sqlx::query_scalar("SELECT text FROM items WHERE list = $1 ORDER BY id");
    let items: Vec<String> = select.persistent(false).bind(list).fetch_all(&mut *tx).await?;
    Ok(tx.versioned(items))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(false).init();
    let arguments: Vec<_> = std::env::args().collect();
    let [_, http, cluster, secret, database] = &arguments[..] else {
        return Err("four arguments".into());
    };
    let pool = PgPoolOptions::new().max_connections(3).connect(database).await?;
    exosphere::postgres::install(&pool).await?;
    let app = App::new()
        .postgres(pool)
        .channel("/list/{id}", Channel::new(anyone).load(load).on("add", add).on("read", read))
        .channel("/feed", Channel::new(anyone));
    let cable = Cable(UdpSocket::bind("127.0.0.1:0").await?);
    let builder = Node::builder(cluster).secret_file(secret).own_socket(cable);
    let node = builder.mount(app).from_env().start().await?;

    let status = async |State(node): State<Node>| {
        let is_relay = node.report().member.relay.is_some_and(|relay| relay.is_active);
        axum::Json((is_relay, node.members().current().members().len()))
    };
    let routes = Router::new()
        .route("/status", get(status))
        .with_state(node.clone())
        .fallback_service(node.service());
    let server = node.listen(http.as_str())?.app(routes);
    let mut cut = signal(SignalKind::user_defined1())?;
    println!("listening http://{http}");
    let cutting = async { IS_CUT_OFF.store(cut.recv().await.is_some(), Relaxed) };
    Ok(tokio::join!(server, cutting).0?)
}

#[derive(Debug)]
struct Cable(UdpSocket);

impl DatagramSocket for Cable {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        if IS_CUT_OFF.load(Relaxed) { Ok(()) } else { self.0.try_send_to(datagram, to).map(drop) }
    }

    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        loop {
            let mut buffer = ReadBuf::new(buffer);
            let from = ready!(self.0.poll_recv_from(cx, &mut buffer))?;
            if !IS_CUT_OFF.load(Relaxed) {
                return Poll::Ready(Ok((buffer.filled().len(), from)));
            }
        }
    }
}
