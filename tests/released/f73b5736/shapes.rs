//! Sign-ins, guards, loads and handlers as applications of `f73b5736` write them. The compiler must infer their types.

use std::{io, time::Duration};

use axum::{
    extract::FromRef,
    http::{HeaderMap, request::Parts},
};
use exosphere::{client::Client, live::*};

const ADDED: Event<String> = Event::new("added");

#[derive(Clone)]
struct Site(Pool);

#[derive(Clone)]
struct Pool;

impl FromRef<Site> for Pool {
    fn from_ref(site: &Site) -> Self {
        site.0.clone()
    }
}

#[derive(Clone)]
struct Role;

fn application() -> App<Site> {
    App::with_state(Site(Pool))
        .sign_in(async |_: Parts| Ok(Principal::new("ana")?))
        .sign_in(async |_: State<Pool>, _: HeaderMap, _: Query<Vec<(String, String)>>| Ok(None))
        .sign_in(async |cookies: Cookies| {
            Ok(cookies.get("user").map(Principal::new).transpose()?)
        })
        .online(signed_in)
        .channel("/project/{id}", project())
        .channel("/{team}/{id}", Channel::new(async |_: Path<(String, u32)>| Ok(Allow::read())))
        .merge(App::new().channel("/news", Channel::new(anyone)))
}

fn project() -> Channel<Site> {
    Channel::new(guard)
        .load(load)
        .load(async || Ok(Versioned::new(0, [1, 2])))
        .version(Duration::MAX, async |_: State<Pool>, _: Path<u32>| Ok(1))
        .on("0", async || Ok(()))
        .on("1", |Data(number): Data<u32>| async move { Ok(number) })
        .on("2", emit)
        .on("3", async |_: Topic, _: Caller, _: Principal| Ok(vec!["answer"]))
        .on("4", async |_: Topic, _: Topic, _: Topic, _: Topic| refuse::<u32>("code", "reason"))
        .on("5", async |_: Topic, _: Topic, _: Topic, _: Topic, _: Topic| Ok(()))
        .on("6", async |_: Topic, _: Topic, _: Topic, _: Topic, _: Topic, _: Topic| Ok(()))
        .on(
            "7",
            async |_: Topic, _: Topic, _: Topic, _: Topic, _: Topic, _: Topic, _: Topic| Ok(()),
        )
        .on("8", change)
        .on_read("read", async |user: Option<Principal>| Ok(user))
}

async fn guard(
    _: State<Site>,
    _: Path<u32>,
    _: Principal,
    _: Option<Principal>,
    _: Claims<String>,
) -> Result<Allow> {
    Ok(Allow::write().with(Role).show("name", "Ana"))
}

async fn load(
    _: State<Pool>,
    _: Path<u32>,
    _: Principal,
    _: Option<Principal>,
    _: Claims<String>,
    _: Granted<Role>,
    _: Rows,
) -> Result<Versioned> {
    Ok(Versioned::new(0, "state"))
}

async fn change(
    Data(text): Data<String>,
    State(_): State<Pool>,
    Path(_): Path<u32>,
    Claims(_): Claims<String>,
    Granted(_): Granted<Role>,
    _: Principal,
    _: Topic,
    _: Caller,
) -> Result<Changed, HandlerError> {
    Ok(Changed::new(1, ADDED, text).answer(7))
}

/// A handler's future must be `Send`, so each of these futures must be.
async fn emit(topic: Topic, caller: Caller) -> Result {
    topic.emit(ADDED, String::new()).await?;
    topic.change(1, ADDED, String::new()).await?;
    caller.emit(ADDED, String::new()).await?;
    caller.emit_to_others(ADDED, String::new()).await?;
    caller.cluster().user("ana").emit(ADDED, String::new()).await?;
    Ok(caller.show("name", "Ana").await?)
}

fn errors(refusal: Refusal, retry: Retry, other: io::Error) -> [HandlerError; 4] {
    [refusal.into(), retry.into(), other.into(), "text".into()]
}

/// A task can use the client, because each of these futures is `Send`.
fn use_client(client: Client) -> impl Future<Output = Result> + Send {
    async move {
        let channel = client.subscribe("/project/7").await?;
        let _: u32 = channel.call("1", 1).await?;
        channel.call_within::<()>("0", (), Duration::MAX).await?;
        channel.on(ADDED).next().await?;

        let mut state = client.shared_state("/project/7").reduce(ADDED, Vec::push).await?;
        state.call::<()>("0", ()).await?;
        state.call_within::<()>("0", (), Duration::MAX).await?;
        state.change::<u32>("8", "text").await?;
        state.change_within::<u32>("8", "text", Duration::MAX).await?;
        state.older(1).await?;
        Ok(state.changed().await?)
    }
}
