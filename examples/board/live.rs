//! The real-time part: who may see a board, how it is loaded, and how it changes.

use std::time::Duration;

use exosphere::{
    Access, Builder, HandlerError, History, Message, Principal, Refusal, Retry, Session, Versioned,
    with_state,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    board::{Change, Column},
    store::Store,
};

const BOARD: &str = "/board/{id}";

pub(crate) fn routes(builder: Builder, store: Store) -> Builder {
    let [members, boards, versions] = [store.clone(), store.clone(), store.clone()];
    builder
        .route(BOARD, with_state(store, handle))
        .authorize(BOARD, move |access| members_only(members.clone(), access))
        .remember_access(Duration::from_secs(10))
        .state(BOARD, move |access| load(boards.clone(), access))
        .state_version(BOARD, Duration::from_secs(2), move |access| {
            version(versions.clone(), access)
        })
        .share_presence(BOARD, &[])
        .inbox(History { messages: 20, ..History::default() })
}

async fn members_only(store: Store, access: Access) -> Result<(), Refusal> {
    let user = access.principal().map_or("", Principal::as_str);
    match store.load(access.param("id").unwrap_or_default()).await {
        Ok(Some((_, board))) if board.members.iter().any(|member| member == user) => Ok(()),
        Ok(_) => Err(Refusal::new("This board is for its members. Ask one to invite you.")),
        Err(_) => Err(Refusal::temporary("The database does not answer.")),
    }
}

async fn load(store: Store, access: Access) -> Result<Versioned, HandlerError> {
    let found = store.load(access.param("id").unwrap_or_default()).await?;
    let (version, board) = found.ok_or("the board is gone")?;
    Ok(Versioned::new(version, board).same_for_all())
}

async fn version(store: Store, access: Access) -> Result<u64, HandlerError> {
    Ok(store.version(access.param("id").unwrap_or_default()).await?)
}

async fn handle(store: Store, session: Session, message: Message) -> Result<(), HandlerError> {
    if let Ok(cursor) = message.parse_json::<Cursor>() {
        return Ok(session.broadcast_fleeting(Message::json(&cursor)?)?);
    }
    let change: Change = message.parse_json()?;
    let id = session.param("id").unwrap_or_default();
    // If this node dies from here on, another one runs the handler again, and gets the same version.
    let push = session.push_id().ok_or_else(|| Refusal::new("Send changes with `change`."))?;
    let (version, board) = store.commit(id, &push, &change).await.map_err(Retry::because)??;
    session.publish_change(version, &change).await?;

    let from = session.principal().map_or("", Principal::as_str);
    let (to, text) = match &change {
        Change::Assign { id, to: Some(to) } if to != from => {
            let title = board.card(id).map_or("a card", |card| &card.title);
            (to, format!("{from} assigned you: {title}"))
        }
        Change::Invite { name } => (name, format!("{from} invited you")),
        _ => return Ok(()),
    };
    session.cluster().user(to.as_str()).send(json!({ "text": text })).await?;
    Ok(())
}

/// Where somebody points, in fractions of a column's size. It is not part of the state.
#[derive(Deserialize, Serialize)]
struct Cursor {
    column: Column,
    x: f32,
    y: f32,
}
