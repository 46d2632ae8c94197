//! [`App`]: a sign-in and the channels of an application.

use std::fmt;

use axum::extract::FromRequestParts;

use super::{
    Allow, MountedApps, Result,
    functions::{Arguments, ChannelFor, Function, Guard, Unbound},
    sign_in,
};
use crate::{id::Principal, proto::History};

/// An application: who its users are, and which [channels](super::Channel) they may subscribe to. Pass it to
/// [`Builder::mount`](crate::Builder::mount). Cheap to clone if its state is.
///
/// Call the methods in any order. The node's `start` reports any mistake. See the [module](super) for an example.
#[derive(Clone)]
#[must_use = "pass it to `Builder::mount`"]
pub struct App<S = ()> {
    state: S,
    pub(crate) apps: MountedApps,
}

impl App {
    /// Creates an application without a state.
    pub fn new() -> Self {
        Self::with_state(())
    }
}

impl<S: Clone + Send + Sync + 'static> App<S> {
    /// Creates an application with a state, such as a pool of connections. Its functions take it as
    /// [`State<S>`](super::State), or a part of it through axum's `FromRef`.
    pub fn with_state(state: S) -> Self {
        Self { state, apps: MountedApps::default() }
    }

    /// Sets the function that says who a client is. It may take any axum extractor that reads no body. It returns a
    /// [`Principal`], or an `Option` of one to let guests in.
    ///
    /// It runs for each HTTP request, and again within 15 minutes while a connection is open. So a revoked cookie ends
    /// its connections by then, or at once with [`User::recheck`](crate::User::recheck).
    /// It also serves the node's raw routes, but not its health checks or the script.
    ///
    /// A refusal, an invalid name, and an extractor that rejects the request give 401. After any other error, the
    /// client gets 503 and tries again.
    /// An extractor's rejection with 429 or a 5xx status counts as such an error.
    ///
    /// Without a sign-in, the user is the `Principal` that your middleware has put into the request's extensions.
    ///
    /// # Examples
    ///
    /// ```
    /// use axum::Extension;
    /// use exosphere::live::*;
    ///
    /// /// What your middleware inserts.
    /// #[derive(Clone)]
    /// struct CurrentUser {
    ///     name: String,
    /// }
    ///
    /// async fn sign_in(user: Option<Extension<CurrentUser>>) -> Result<Principal> {
    ///     let Some(user) = user else { return refuse("unauthorized", "Please sign in.") };
    ///     Ok(Principal::new(&user.name)?)
    /// }
    ///
    /// let app = App::new().sign_in(sign_in);
    /// # drop(app);
    /// ```
    #[doc(alias = "authenticate", alias = "login")]
    pub fn sign_in<A, F, T>(mut self, sign_in: F) -> Self
    where
        A: FromRequestParts<S> + Send + 'static,
        F: Function<A, Output = Result<T>, Future: Send + 'static>,
        T: Into<Option<Principal>>,
    {
        self.apps.sign_ins.push(sign_in::bind(sign_in, self.state.clone()));
        self
    }

    /// Adds a kind of [`Channel`](super::Channel). Each path that matches the pattern is a topic of its own.
    ///
    /// In a pattern, `{name}` stands for any one segment, and `{*name}` at the end for all that follow. No path may
    /// match the patterns of two channels.
    ///
    /// A subscription's name is not percent-decoded. `Path<u32>` refuses `/project/07`, which would be a second topic for
    /// the same row.
    pub fn channel(mut self, pattern: &str, channel: impl ChannelFor<S>) -> Self {
        self.apps.channels.push(channel.into_channel().bind(pattern, &self.state));
        self
    }

    /// Gives each [user](crate::User) an inbox of this size and age, which keeps events while the user is away. A page
    /// reads it as the history of the channel `@me`. Without it, only users with a session get their events.
    pub fn inbox(mut self, history: History) -> Self {
        self.apps.inbox.own = Some(history);
        self
    }

    /// Lets the clients that pass this guard see who is connected, in whichever channels. A client sees only the users
    /// that the guard [names](Allow::see_only), unless the guard says [everybody](Allow::see_everybody).
    ///
    /// It runs for each connection, and again as the guard of a channel does. A client that it refuses stays connected.
    /// Others see what it [shows](Allow::show).
    pub fn online<A, F>(mut self, guard: F) -> Self
    where
        A: Arguments<S, Guard>,
        F: Function<A, Output = Result<Allow>, Future: Send + 'static>,
    {
        self.apps.online.own = Some(Unbound::new(guard, Allow::into_allowed).bind(&self.state));
        self
    }

    /// Adds all of another application, whose functions keep their own state. Only one of the two may have a sign-in,
    /// and only one an [`online`](Self::online) guard. If both set a path or an inbox, those must be equal.
    pub fn merge<T>(mut self, other: App<T>) -> Self {
        self.apps.merge(other.apps);
        self
    }

    /// Sets the path at which pages connect. Defaults to `/live`.
    pub fn at(mut self, path: &str) -> Self {
        self.apps.path.own = Some(path.to_owned());
        self
    }
}

impl Default for App {
    fn default() -> Self {
        Self::new()
    }
}

impl<S> fmt::Debug for App<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let patterns: Vec<_> = self.apps.channels.iter().map(|channel| &channel.pattern).collect();
        f.debug_struct("App").field("channels", &patterns).finish_non_exhaustive()
    }
}
