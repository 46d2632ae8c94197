//! Sessions that only read the inbox of their user, for clients that have no channels.
//!
//! The path of such a session is the user's topic, so it resumes, pages and reports gaps as any other session does. No
//! route of the application serves that path, and nothing else finds this handler.

use std::sync::Arc;

use super::{ClusterLookup, Params, channel::Channel};
use crate::{
    api::{directory::SessionRoute, session::Session, users::topic_of},
    hub::Refusal,
    id::{Principal, SessionId},
    message::{Message, refusal::code},
    proto::{Close, wire::channels::OWN_USER},
};

impl Channel {
    /// Binds the built-in handler to a session, if its path is the topic of its own user.
    pub(super) fn for_user_inbox(
        directory: &Arc<ClusterLookup>,
        id: SessionId,
        path: &str,
        principal: Option<&Principal>,
    ) -> Option<Self> {
        let topic = principal.map(topic_of).filter(|topic| topic.as_str() == path)?;
        let guard_answer = None;
        let session = Session::new(
            id,
            topic,
            Params::default(),
            principal.cloned(),
            guard_answer,
            Arc::clone(directory),
        );
        Some(Self::of_route(session, Arc::new(SessionRoute::new(OWN_USER, Arc::new(refuse)))))
    }
}

/// The handler, whose default `ready` joins the topic of the session's path.
async fn refuse(_: Session, _: Message) -> Result<(), Close> {
    Err(Refusal::own(code::FORBIDDEN, "only the application sends to a user").into())
}
