//! A chat with rooms and sign-in.

use exosphere::live::*;
use serde::{Deserialize, Serialize};

/// What a page sends.
#[derive(Deserialize, Serialize)]
struct Line {
    text: String,
}

/// What everyone in the room hears.
#[derive(Deserialize, Serialize)]
struct Said {
    user: Principal,
    text: String,
}

const SAID: Event<Said> = Event::new("said");

async fn say(room: Topic, user: Principal, Data(Line { text }): Data<Line>) -> Result {
    if text.len() > 500 {
        return refuse("too_long", "A line has at most 500 bytes.");
    }
    Ok(room.emit(SAID, Said { user, text }).await?)
}

#[derive(Deserialize)]
struct Credentials {
    user: Option<String>,
}

async fn sign_in(Query(Credentials { user }): Query<Credentials>) -> Result<Option<Principal>> {
    match user {
        Some(name) => Ok(Some(Principal::new(&name)?)),
        None => Ok(None),
    }
}

async fn guard(Path(room): Path<String>, user: Option<Principal>) -> Result<Allow> {
    match (room.as_str(), user.as_ref().map(Principal::as_str)) {
        ("staff", Some("ana" | "bob")) => Ok(Allow::write()),
        ("staff", _) => refuse("members_only", "This room is for the staff."),
        (_, Some(_)) => Ok(Allow::write()),
        (_, None) => Ok(Allow::read()),
    }
}

fn app() -> App {
    let room =
        Channel::new(guard).on("say", say).history(History::default()).rate(Rate::per_second(5));
    App::new().sign_in(sign_in).channel("/chat/{room}", room)
}

use std::{env, error::Error};

use axum::{Router, response::Html, routing::get};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_env_filter("info").init();
    let port: u16 = env::args().nth(1).as_deref().unwrap_or("8080").parse()?;

    let node = Node::builder("tutorial").mount(app()).from_env().start().await?;
    let routes = Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .fallback_service(node.service());
    let server = node.listen(("127.0.0.1", port))?.app(routes);
    let token = Control::random_token();
    println!("console: http://127.0.0.1:{}/?token={token}", port + 1000);
    let control = Control::new().token("ops", Role::Admin, token);

    tokio::select! {
        served = server => served?,
        served = node.serve_control(("127.0.0.1", port + 1000), control) => served?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn nothing_is_lost_in_a_partition() -> Result<(), Box<dyn Error>> {
        let cluster = Cluster::builder(1).nodes(2).mount(app()).start()?;
        cluster.run(async {
            let ana = cluster.connect(0, "/live?user=ana").await?;
            let bob = cluster.connect(1, "/live?user=bob").await?;
            let anas_room = ana.subscribe("/chat/lobby").await?;
            let bobs_room = bob.subscribe("/chat/lobby").await?;
            let mut ana_hears = anas_room.on(SAID);
            let mut bob_hears = bobs_room.on(SAID);

            // Each side goes on alone.
            cluster.partition(0, 1);
            anas_room.call::<()>("say", Line { text: "anybody there?".into() }).await?;
            bobs_room.call::<()>("say", Line { text: "hello?".into() }).await?;
            assert_eq!(ana_hears.next().await?.data.text, "anybody there?");
            assert_eq!(bob_hears.next().await?.data.text, "hello?");
            assert!(timeout(Duration::from_secs(30), bob_hears.next()).await.is_err());

            // Then each gets what the other has said.
            cluster.heal();
            assert_eq!(ana_hears.next().await?.data.text, "hello?");
            assert_eq!(bob_hears.next().await?.data.text, "anybody there?");
            assert!(timeout(Duration::from_secs(30), ana_hears.next()).await.is_err());
            assert!(timeout(Duration::from_secs(30), bob_hears.next()).await.is_err());
            Ok(())
        })
    }
}
