//! Tests of the server over real connections on this machine, and over connections in memory.

use std::future::poll_fn;

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    time::timeout,
};
use tokio_tungstenite::{
    connect_async,
    tungstenite::{self, Message},
};

use super::*;
use crate::{
    base::clock,
    server,
    server::{FrameReader, IDLE_CONNECTION, Socket, websocket},
};

const SOON: Duration = Duration::from_secs(5);

/// Gets a permit for each request with the query `counted` that has reached its handler.
static BEGUN: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(0);

/// Answers a request: an echo for a WebSocket, a slow response for `/slow`, and otherwise a quick
/// one.
async fn answer(
    tasks: Tasks,
    mut request: Request<Incoming>,
) -> Result<Response<server::Body>, Infallible> {
    if request.uri().query() == Some("counted") {
        BEGUN.add_permits(1);
    }
    if request.uri().path() == "/slow" {
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    if !crate::server::request::negotiation::is_upgrade(request.headers()) {
        let version = Bytes::from(format!("{:?}", request.version()));
        let mut response = Response::new(server::Body::from(version));
        if ["/going-on", "/collected", "/last"].contains(&request.uri().path()) {
            response.extensions_mut().insert(LongRunning);
        }
        // Set the headers that an application's middleware may add if it buffers the response.
        match request.uri().path() {
            "/collected" => drop(response.headers_mut().insert("content-length", 8.into())),
            "/last" => drop(response.headers_mut().insert("connection", "close".parse().unwrap())),
            _ => {}
        }
        return Ok(response);
    }
    let upgrade = hyper::upgrade::on(&mut request);
    let (parts, _) = request.into_parts();
    let accepted = websocket::accept(&parts);
    if accepted.is_ok() {
        tasks.spawn(Span::none(), async move {
            let io = TokioIo::new(upgrade.await.unwrap());
            echo(Socket::new(io, Bytes::new(), FrameReader::new(1024))).await;
        });
    }
    Ok(accepted.unwrap_or_else(Response::from))
}

async fn echo(mut socket: Socket<TokioIo<hyper::upgrade::Upgraded>>) {
    while let server::Incoming::Message(message) = poll_fn(|cx| socket.poll_next(cx)).await {
        socket.push(server::websocket::frame::binary(message.as_bytes()));
        poll_fn(|cx| socket.poll_flush(cx)).await.unwrap();
    }
    let _ = timeout(SOON, poll_fn(|cx| socket.poll_shutdown(cx))).await;
}

fn start(limits: HttpLimits) -> (SocketAddr, Tasks) {
    start_with(limits, IDLE_CONNECTION)
}

/// Starts a server with an idle timeout.
fn start_with(limits: HttpLimits, idle: Duration) -> (SocketAddr, Tasks) {
    let connection_limit = ConnectionLimit::new(16, Default::default());
    connection_limit.set_idle_timeout(idle);
    let tasks = Tasks::default();
    let listener = TcpListener::from_std(listen("127.0.0.1:0".parse().unwrap()).unwrap()).unwrap();
    let addr = listener.local_addr().unwrap();
    let (serving, spawned) = (tasks.clone(), tasks.clone());
    tasks.spawn(Span::none(), async move {
        let service = Responder::new(move |request| answer(spawned.clone(), request));
        serve(listener, service, None, &connection_limit, &serving, limits).await;
    });
    (addr, tasks)
}

/// Sends `request` as it is, and returns everything that comes until the connection ends.
async fn raw(addr: SocketAddr, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    let _ = timeout(SOON, stream.read_to_end(&mut answer)).await.expect("the connection ends");
    String::from_utf8_lossy(&answer).into_owned()
}

fn client(http2: bool) -> Client<HttpConnector, Empty<Bytes>> {
    Client::builder(TokioExecutor::new()).http2_only(http2).build_http()
}

#[tokio::test]
async fn one_port_serves_both_versions_of_http() {
    let (addr, tasks) = start(HttpLimits::default());
    for (http2, version) in [(false, "HTTP/1.1"), (true, "HTTP/2.0")] {
        let client = client(http2);
        for _ in 0..3 {
            let response = client.get(format!("http://{addr}/").parse().unwrap()).await.unwrap();
            assert_eq!(response.status(), StatusCode::OK);
            assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), version);
        }
    }
    timeout(SOON, tasks.shutdown(SOON)).await.unwrap();
}

#[tokio::test]
async fn a_websocket_is_served_by_its_own_task() {
    let (addr, tasks) = start(HttpLimits::default());
    let (mut socket, _) = connect_async(format!("ws://{addr}/chat")).await.unwrap();
    use futures_util::{SinkExt, StreamExt};
    socket.send(Message::text("hi")).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::binary("hi"));
    socket.close(None).await.unwrap();
    assert!(matches!(socket.next().await, Some(Ok(Message::Close(_)))));
    assert!(socket.next().await.is_none());
    drop(socket);
    timeout(SOON, tasks.shutdown(SOON)).await.unwrap();
}

#[tokio::test]
async fn an_invalid_upgrade_is_refused_with_the_reason() {
    let (addr, _tasks) = start(HttpLimits::default());
    let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, close\r\n\
                   Upgrade: websocket\r\nSec-WebSocket-Version: 8\r\n\r\n";
    let answer = raw(addr, request.as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 426 "), "{answer}");
    assert!(answer.ends_with("only version 13 of WebSocket is supported\n"), "{answer}");
    let error = connect_async(format!("ws://{addr}")).await.map(drop);
    assert!(!matches!(error, Err(tungstenite::Error::Http(_))));
}

#[tokio::test]
async fn request_heads_that_are_too_large_are_refused() {
    let (addr, _tasks) = start(HttpLimits::default());
    let long = format!("GET / HTTP/1.1\r\nHost: a\r\nA: {}\r\n\r\n", "x".repeat(17 * 1024));
    let many = format!("GET / HTTP/1.1\r\nHost: a\r\n{}\r\n", "a: b\r\n".repeat(65));
    for head in [long, many] {
        let answer = raw(addr, head.as_bytes()).await;
        assert!(answer.starts_with("HTTP/1.1 431 ") || answer.is_empty(), "{answer}");
    }
    let fits = format!(
        "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nA: {}\r\n{}\r\n",
        "x".repeat(15 * 1024),
        "a: b\r\n".repeat(60)
    );
    assert!(raw(addr, fits.as_bytes()).await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn a_client_that_sends_no_full_request_is_disconnected() {
    let limits = HttpLimits { head_timeout: Duration::from_millis(100), ..HttpLimits::default() };
    let (addr, _tasks) = start_with(limits, limits.head_timeout);
    for beginning in ["", "P", "PRI", "GET", "GET / HTTP/1.1\r\nHost:", "POST"] {
        let answer = raw(addr, beginning.as_bytes()).await;
        assert!(!answer.contains("200"), "{beginning:?}: {answer}");
    }
}

#[tokio::test]
async fn an_http2_connection_accepts_requests_after_a_pause() {
    let limits = HttpLimits { head_timeout: Duration::from_millis(100), ..HttpLimits::default() };
    let (addr, tasks) = start(limits);
    let io = TokioIo::new(TcpStream::connect(addr).await.unwrap());
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    tasks.spawn(Span::none(), async move { drop(connection.await) });
    for _ in 0..3 {
        let request = Request::get(format!("http://{addr}/")).body(Empty::<Bytes>::new()).unwrap();
        assert_eq!(client.send_request(request).await.unwrap().status(), StatusCode::OK);
        tokio::time::sleep(limits.head_timeout * 2).await;
    }
}

#[tokio::test]
async fn long_running_and_short_responses_alternate_on_one_connection() {
    let (addr, tasks) = start(HttpLimits::default());
    let ask = |path, more| format!("GET {path} HTTP/1.1\r\nHost: a\r\n{more}\r\n");
    let requests = ["/going-on", "/", "/going-on", "/slow", "/going-on"];
    let mut ahead = requests.map(|path| ask(path, "")).concat();
    ahead += &ask("/going-on", "Connection: close\r\n");
    let answer = raw(addr, ahead.as_bytes()).await;
    let bodies: Vec<_> = answer.split("\r\n\r\nHTTP/1.1 200 OK\r\n").collect();
    assert_eq!(answer.matches("HTTP/1.1 200 OK\r\n").count(), 6, "{answer}");
    assert_eq!(answer.matches("\r\n\r\n8\r\nHTTP/1.1\r\n0\r\n\r\n").count(), 4, "{answer}");
    assert_eq!(answer.matches("\r\n\r\nHTTP/1.1HTTP/1.1 200").count(), 2, "{bodies:?}");
    assert!(answer.ends_with("0\r\n\r\n"), "{answer}");
    timeout(SOON, tasks.shutdown(SOON)).await.unwrap();
}

#[tokio::test]
async fn hyper_writes_responses_that_cannot_be_chunked() {
    let (addr, _tasks) = start(HttpLimits::default());
    let old = "GET /going-on HTTP/1.0\r\nHost: a\r\n\r\n";
    let answer = raw(addr, old.as_bytes()).await;
    assert!(answer.ends_with("\r\n\r\nHTTP/1.0"), "{answer}");
    let posted = "POST /going-on HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\
                  Content-Length: 2\r\n\r\nhi";
    let answer = raw(addr, posted.as_bytes()).await;
    assert!(answer.ends_with("\r\n\r\nHTTP/1.1"), "{answer}");
    let collected = "GET /collected HTTP/1.1\r\nHost: a\r\n\r\n".repeat(2)
        + "GET /collected HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    let answer = raw(addr, collected.as_bytes()).await;
    assert_eq!(answer.matches("content-length: 8\r\n").count(), 3, "{answer}");
    assert_eq!(answer.matches("\r\n\r\nHTTP/1.1HTTP/1.1 200 OK\r\n").count(), 2, "{answer}");
    assert!(answer.ends_with("\r\n\r\nHTTP/1.1"), "{answer}");
}

#[tokio::test]
async fn no_request_is_answered_after_a_response_with_connection_close() {
    let (addr, _tasks) = start(HttpLimits::default());
    let request = "GET /last HTTP/1.1\r\nHost: a\r\n\r\n".repeat(2);
    let answer = raw(addr, request.as_bytes()).await;
    assert_eq!(answer.matches("HTTP/1.1 200 OK\r\n").count(), 1, "{answer}");
    assert!(answer.ends_with("\r\n\r\n8\r\nHTTP/1.1\r\n0\r\n\r\n"), "{answer}");
}

#[tokio::test]
async fn the_server_survives_garbage() {
    let limits = HttpLimits { head_timeout: Duration::from_secs(1), ..HttpLimits::default() };
    let (addr, _tasks) = start_with(limits, limits.head_timeout);
    let garbage: [&[u8]; 7] = [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 a client hello\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\xff\xff\xff\xff\xff\xff\xff",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00",
        b"PRI garbage that is not HTTP/2 at all, not even a little",
        b"\0\0\0\0\0\0\0\0\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
    ];
    for bytes in garbage {
        assert!(!raw(addr, bytes).await.contains("200 OK"));
    }
    let response = client(false).get(format!("http://{addr}/").parse().unwrap()).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
}

#[tokio::test]
async fn open_requests_are_answered_at_shutdown() {
    let (addr, tasks) = start(HttpLimits::default());
    for http2 in [false, true] {
        // Idle connections must not hold the shutdown up.
        let response = client(http2).get(format!("http://{addr}/").parse().unwrap());
        assert!(response.await.is_ok());
    }
    let slow: Vec<_> = [false, true]
        .into_iter()
        .map(|http2| client(http2).get(format!("http://{addr}/slow?counted").parse().unwrap()))
        .collect();
    let slow = futures_util::future::join_all(slow);
    let shutdown = async {
        BEGUN.acquire_many(2).await.unwrap().forget();
        timeout(SOON, tasks.shutdown(SOON)).await.expect("the server ends");
    };
    let (answers, ()) = tokio::join!(slow, shutdown);
    for answer in answers {
        assert_eq!(answer.unwrap().status(), StatusCode::OK);
    }
    assert!(TcpStream::connect(addr).await.is_err());
}

/// Returns the context for connections in memory, which follow the paused time of a test.
fn context() -> Context {
    let (tasks, leaving) = (Tasks::default(), CancellationToken::new());
    Context {
        tasks,
        limits: HttpLimits::default(),
        idle: IDLE_CONNECTION,
        leaving,
        keep_alive_limit: None,
        warnings: Warnings::default(),
    }
}

fn connect(http2: bool, context: &Context) -> DuplexStream {
    let (near, far) = tokio::io::duplex(64 << 10);
    let tasks = context.tasks.clone();
    let service = Responder::new(move |request| answer(tasks.clone(), request));
    let served = serve_connection(near, http2, service, context.clone());
    context.tasks.spawn(Span::none(), served);
    far
}

/// Sends a request for `path` on a connection that stays open, and returns the response.
async fn ask(stream: &mut DuplexStream, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    let ends = ["\r\n\r\nHTTP/1.1", "\r\n0\r\n\r\n"];
    while !ends.iter().any(|end| answer.ends_with(end)) {
        let mut piece = [0; 512];
        let read = stream.read(&mut piece).await.unwrap();
        assert!(read > 0, "cut off after {answer:?}");
        answer += str::from_utf8(&piece[..read]).unwrap();
    }
    answer
}

/// Returns how long it takes until the server closes a connection.
async fn ended(stream: &mut DuplexStream) -> Duration {
    let began = clock::now();
    let _ = stream.read_to_end(&mut Vec::new()).await;
    clock::now() - began
}

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn an_idle_connection_stays_open_longer_than_proxies_keep_it() {
    let context = context();
    let mut stream = connect(false, &context);
    for (idle, path) in [(61, "/"), (0, "/"), (11, "/"), (61, "/going-on"), (74, "/slow"), (2, "/")]
    {
        tokio::time::sleep(SECOND * idle).await;
        assert!(ask(&mut stream, path).await.starts_with("HTTP/1.1 200 OK"), "after {idle} s");
    }
    let kept = ended(&mut stream).await;
    assert!((SECOND * 75..SECOND * 77).contains(&kept), "{kept:?}");
}

#[tokio::test(start_paused = true)]
async fn a_request_head_times_out_ten_seconds_after_its_first_byte() {
    let context = context();
    for requests_before in 0..2 {
        for idle in [SECOND / 2, SECOND * 30] {
            let mut stream = connect(false, &context);
            for _ in 0..requests_before {
                ask(&mut stream, "/").await;
            }
            tokio::time::sleep(idle).await;
            stream.write_all(b"GET / HTTP/1.1\r\nHo").await.unwrap();
            tokio::time::sleep(SECOND * 9).await;
            stream.write_all(b"st").await.unwrap();
            let taken = ended(&mut stream).await + SECOND * 9;
            assert!((SECOND * 10..SECOND * 13).contains(&taken), "after {idle:?}: {taken:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_idle_timeout_applies_before_the_first_http2_request() {
    let context = context();
    for (idle, is_served) in [(61, true), (76, false)] {
        let io = TokioIo::new(connect(true, &context));
        let (mut client, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
        context.tasks.spawn(Span::none(), async move { drop(connection.await) });
        tokio::time::sleep(SECOND * idle).await;
        let request = Request::get("http://a/").body(Empty::<Bytes>::new()).unwrap();
        let served = async {
            client.ready().await?;
            client.send_request(request).await
        };
        assert_eq!(served.await.is_ok(), is_served, "after {idle} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leaving_node_closes_each_connection_after_its_next_answer() {
    let context = context();
    let (mut idle, mut late) = (connect(false, &context), connect(false, &context));
    assert!(!ask(&mut idle, "/").await.contains("connection: close"));
    context.leaving.cancel();
    tokio::time::sleep(SECOND * 30).await;
    for (stream, path) in [(&mut idle, "/"), (&mut late, "/going-on")] {
        let last = ask(stream, path).await;
        assert!(
            last.starts_with("HTTP/1.1 200 OK") && last.contains("connection: close"),
            "{last}"
        );
        assert!(ended(stream).await < SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leaving_node_answers_open_http2_requests_and_then_closes() {
    let context = context();
    let io = TokioIo::new(connect(true, &context));
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    let (tell, ended) = oneshot::channel();
    context.tasks.spawn(Span::none(), async move { tell.send(connection.await).unwrap() });
    let ask =
        |path: &str| Request::get(format!("http://a{path}")).body(Empty::<Bytes>::new()).unwrap();
    assert_eq!(client.send_request(ask("/")).await.unwrap().status(), StatusCode::OK);
    let slow = client.send_request(ask("/slow"));
    tokio::time::sleep(SECOND / 10).await;
    context.leaving.cancel();
    assert_eq!(slow.await.unwrap().status(), StatusCode::OK);
    timeout(SOON, ended).await.expect("the connection ends").unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn requests_sent_during_a_shutdown_are_answered() {
    let context = context();
    let (mut used, mut fresh) = (connect(false, &context), connect(false, &context));
    let mut rested = connect(false, &context);
    ask(&mut rested, "/").await;
    tokio::time::sleep(SECOND * 5).await;
    ask(&mut used, "/").await;
    context.tasks.cancel();
    tokio::time::sleep(LATE / 2).await;
    for stream in [&mut used, &mut fresh, &mut rested] {
        let last = ask(stream, "/").await;
        assert!(
            last.starts_with("HTTP/1.1 200 OK") && last.contains("connection: close"),
            "{last}"
        );
    }
}

/// Goal: a client that is answered before all of its body was read still gets the answer. Closing
/// the connection at once would reset it.
#[tokio::test]
async fn an_answer_arrives_although_the_request_body_was_not_read() {
    let (addr, _tasks) = start(HttpLimits::default());
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let length = 4 << 20;
    let head = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![b'x'; length]).await.expect("the connection is not reset");
    let mut answer = String::new();
    timeout(SOON, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn only_connections_that_arrive_after_the_listener_is_configured_inherit_its_options() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connect = async || TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let _early = connect().await;
    tcp::configure(&SockRef::from(&listener)).unwrap();
    let (early, _) = listener.accept().await.unwrap();
    assert!(!tcp::is_configured(&SockRef::from(&early)));
    let _late = connect().await;
    let (late, _) = listener.accept().await.unwrap();
    let late = SockRef::from(&late);
    assert!(tcp::is_configured(&late) && late.tcp_nodelay().unwrap() && late.keepalive().unwrap());
    assert_eq!(late.tcp_user_timeout().unwrap(), Some(tcp::USER_TIMEOUT));
    assert_eq!(late.tcp_keepalive_time().unwrap(), tcp::KEEPALIVE);
    assert_eq!(late.tcp_keepalive_interval().unwrap(), tcp::KEEPALIVE_INTERVAL);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_request_through_a_proxy_gives_its_connection_more_time() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    tcp::configure(&SockRef::from(&listener)).unwrap();
    for (header, expected) in
        [("X-Other", tcp::USER_TIMEOUT), ("X-Forwarded-For", tcp::PROXY_USER_TIMEOUT)]
    {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let socket = SockRef::from(&stream).try_clone().unwrap();
        let context = Context {
            tasks: Tasks::default(),
            limits: HttpLimits::default(),
            idle: SOON,
            leaving: CancellationToken::new(),
            keep_alive_limit: None,
            warnings: Warnings::default(),
        };
        let service = Responder::new(async |_: Request<Incoming>| Ok(responses::done()));
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\n{header}: 192.0.2.1\r\n\r\n");
        client.write_all(head.as_bytes()).await.unwrap();
        tokio::select! {
            _ = version1::serve(stream, service, &context) => panic!("the connection has ended"),
            first = client.read_u8() => assert_eq!(first.unwrap(), b'H'),
        }
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(expected), "{header}");
    }
}
