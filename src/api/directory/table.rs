//! The table of routes: the handlers of a node, by path template and by name.

use std::sync::{Arc, Once, OnceLock};

use parking_lot::RwLock;
use thiserror::Error;

use crate::{
    api::{handler::AnyHandler, websocket::AnyWebSocketHandler},
    base::{CauseLimiter, logging::info},
    hub::{CallTotals, ChannelKind, PresenceSharing, Times},
    proto::SmallMap,
    report::RecentCalls,
};

/// The handlers of a node, by path template and by name.
#[derive(Default)]
pub(crate) struct RouteTable {
    /// The cluster of the node that has these routes.
    pub(crate) cluster: super::LateCluster,
    routes: matchit::Router<Route>,
    templates: SmallMap<String, Route>,
    /// The handlers that a route can be switched to, by name.
    handlers: SmallMap<String, Arc<dyn AnyHandler>>,
}

/// What serves the paths of one route template: a handler of sessions, or of bare WebSockets.
#[derive(Clone)]
pub(crate) enum Route {
    Sessions(Arc<SessionRoute>),
    /// With its template.
    WebSockets(Arc<str>, Arc<dyn AnyWebSocketHandler>),
}

impl Route {
    /// Returns a route whose sessions `handler` serves, until the route is switched to another handler.
    pub(crate) fn sessions(template: &str, handler: Arc<dyn AnyHandler>) -> Self {
        Self::Sessions(Arc::new(SessionRoute::new(template, handler)))
    }

    /// Returns the route of a kind of channel.
    #[cfg(feature = "live")]
    pub(crate) fn channel(kind: Arc<ChannelKind>, handlers: Arc<dyn AnyHandler>) -> Self {
        let route = SessionRoute::new(&kind.pattern, handlers);
        Self::Sessions(Arc::new(SessionRoute { kind: Some(kind), ..route }))
    }
}

/// A route for sessions. Its handler can be replaced while the node runs.
pub(crate) struct SessionRoute {
    pub(crate) template: Arc<str>,
    /// `None` for a raw route.
    pub(crate) kind: Option<Arc<ChannelKind>>,
    current_handler: RwLock<NamedHandler>,
    /// Rate-limits the warning that the handler has ended a session with an error.
    pub(crate) close_warnings: CauseLimiter,
    /// Rate-limits the warning that the handler could not handle a message.
    pub(crate) failure_warnings: CauseLimiter,
    /// Ensures that the hint about sessions that join no topic is logged once per route.
    no_topics_logged: Once,
    /// What a raw route's clients see of each other. Unset if presence is not shared.
    presence_sharing: OnceLock<Arc<PresenceSharing>>,
}

struct NamedHandler {
    name: String,
    handler: Arc<dyn AnyHandler>,
}

impl SessionRoute {
    /// Creates the route for the path pattern `template`. Its handler is named after that pattern.
    pub(crate) fn new(template: &str, handler: Arc<dyn AnyHandler>) -> Self {
        Self {
            template: template.into(),
            kind: None,
            current_handler: RwLock::new(NamedHandler { name: template.to_owned(), handler }),
            close_warnings: CauseLimiter::default(),
            failure_warnings: CauseLimiter::default(),
            no_topics_logged: Once::new(),
            presence_sharing: OnceLock::new(),
        }
    }

    /// Logs once that a session of this route has joined no topic. That is a common mistake: a handler
    /// that overrides `ready` loses the default, which joins the topic of the path.
    pub(crate) fn log_no_topics(&self) {
        self.no_topics_logged.call_once(|| {
            let route = &*self.template;
            info!(route, "`ready` joins no topic, so clients get only what is sent to them alone");
        });
    }

    /// Returns what the route's clients see of each other, if it shares presence.
    pub(crate) fn presence_sharing(&self) -> Option<&Arc<PresenceSharing>> {
        match &self.kind {
            Some(kind) => kind.presence.as_ref(),
            None => self.presence_sharing.get(),
        }
    }

    /// Returns the route's current handler.
    pub(crate) fn handler(&self) -> Arc<dyn AnyHandler> {
        Arc::clone(&self.current_handler.read().handler)
    }
}

impl RouteTable {
    /// Adds the route for the paths of `template`.
    pub(crate) fn insert(&mut self, template: &str, route: Route) -> Result<(), InvalidRoute> {
        let invalid = |why: String| InvalidRoute { template: template.to_owned(), why };
        if !template.starts_with('/') {
            return Err(invalid("it must start with a slash, as \"/chat\"".to_owned()));
        }
        let inserted = self.routes.insert(template, route.clone());
        inserted.map_err(|err| invalid(err.to_string()))?;
        if let Route::Sessions(route) = &route {
            // Registers the handler under the template as its name, by which `swap` finds it.
            self.name(template, route.handler());
        }
        self.templates.insert(template.to_owned(), route);
        Ok(())
    }

    /// Lets the clients of a route see who is present, with these attributes. They get a list of up to `listed` people.
    pub(crate) fn share_presence(
        &self,
        template: &str,
        attributes: Vec<String>,
        listed: usize,
    ) -> Result<(), InvalidRoute> {
        let Some(Route::Sessions(route)) = self.templates.get(template) else {
            let why = "it has no handler of sessions: add the route before its presence is shared";
            return Err(InvalidRoute { template: template.to_owned(), why: why.to_owned() });
        };
        route.presence_sharing.get_or_init(|| Arc::new(PresenceSharing { attributes, listed }));
        Ok(())
    }

    /// Registers a handler under a name, so that routes can be switched to it.
    pub(crate) fn name(&mut self, name: &str, handler: Arc<dyn AnyHandler>) {
        self.handlers.insert(name.to_owned(), handler);
    }

    /// Switches the sessions of a route to another handler.
    pub(crate) fn swap(&self, template: &str, name: &str) -> Result<(), SwapError> {
        let Some(Route::Sessions(route)) = self.templates.get(template) else {
            return Err(SwapError::NoRoute);
        };
        let handler = self.handlers.get(name).ok_or(SwapError::NoHandler)?;
        *route.current_handler.write() =
            NamedHandler { name: name.to_owned(), handler: Arc::clone(handler) };
        Ok(())
    }

    /// Returns the route of a path, and the values of its parameters.
    pub(crate) fn at<'a, 'p>(&'a self, path: &'p str) -> Option<matchit::Match<'a, 'p, &'a Route>> {
        self.routes.at(path).ok()
    }

    /// Returns the route of a path, if it is one for sessions.
    pub(crate) fn sessions_at(&self, path: &str) -> Option<&SessionRoute> {
        match self.at(path)?.value {
            Route::Sessions(route) => Some(route),
            Route::WebSockets(..) => None,
        }
    }

    /// Returns whether the route of a topic is a channel of an `App`.
    pub(crate) fn is_channel(&self, topic: &str) -> bool {
        self.sessions_at(topic).is_some_and(|route| route.kind.is_some())
    }

    /// Returns a function that does the same as [`is_channel`](Self::is_channel), and holds no handler.
    pub(crate) fn channel_topics(&self) -> impl Fn(&str) -> bool + use<> {
        let mut routes = matchit::Router::new();
        for (template, route) in &self.templates {
            let is_channel = matches!(route, Route::Sessions(route) if route.kind.is_some());
            let _ = routes.insert(template, is_channel); // The table has taken the same templates.
        }
        move |topic| routes.at(topic).is_ok_and(|found| *found.value)
    }

    /// Returns whether any route has a guard of its own.
    pub(crate) fn has_guards(&self) -> bool {
        self.handlers.values().any(|handler| handler.has_guard())
    }

    /// Returns the templates of the routes that have a guard of their own now.
    pub(crate) fn guarded(&self) -> impl Iterator<Item = &str> {
        self.templates.values().filter_map(|route| match route {
            Route::Sessions(route) if route.handler().has_guard() => Some(&*route.template),
            _ => None,
        })
    }

    /// Returns the routes, ordered by template.
    pub(crate) fn routes(&self) -> Vec<RouteInfo> {
        let routes = self.templates.iter().map(|(template, route)| {
            let handler = match route {
                Route::Sessions(route) => Some(route.current_handler.read().name.clone()),
                Route::WebSockets(..) => None,
            };
            RouteInfo { template: template.clone(), handler }
        });
        routes.collect()
    }

    /// Returns whether a route has exactly this template.
    #[cfg(feature = "live")]
    pub(crate) fn has_template(&self, template: &str) -> bool {
        self.templates.contains_key(template)
    }

    /// Returns how often each event of each channel was called on this node.
    pub(crate) fn call_counts(&self) -> Vec<CallCount> {
        self.handlers.values().flat_map(|handler| handler.call_counts()).collect()
    }

    /// Returns the names of the handlers that routes can be switched to.
    pub(crate) fn handlers(&self) -> Vec<String> {
        self.handlers.keys().cloned().collect()
    }
}

/// How often an event of a kind of channel was called on this node.
#[derive(Debug)]
#[cfg_attr(not(feature = "control"), allow(dead_code, reason = "only metrics show it"))]
pub(crate) struct CallCount {
    pub(crate) pattern: Arc<str>,
    pub(crate) event: &'static str,
    pub(crate) totals: CallTotals,
    /// The runs that have taken more than a second, whatever their outcome.
    pub(crate) slow: u64,
    pub(crate) times: Times,
    pub(crate) recent: RecentCalls,
}

/// A route of a node.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct RouteInfo {
    /// The route's path template, such as `/chat/{room}`.
    pub template: String,
    /// The name of the handler that serves the route's sessions. It is the template itself, unless the
    /// route was [switched](crate::Node::swap) to another handler. `None` for a route of bare WebSockets.
    pub handler: Option<String>,
}

/// An invalid route: its template is malformed, or matches paths of another one.
#[derive(Clone, Eq, Error, PartialEq)]
#[error("invalid route {template:?}: {why}")]
#[non_exhaustive]
pub struct InvalidRoute {
    /// The template.
    pub template: String,
    /// What is wrong with it.
    pub why: String,
}

debug_as_sentence!(InvalidRoute);

/// Why a route was not switched to another handler. The route keeps the handler that it had.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum SwapError {
    /// No route for sessions has this template. Trying again does not help.
    #[error("no route for sessions has this template")]
    NoRoute,
    /// No handler has this name. Trying again does not help; starting the node with
    /// [one](crate::Builder::handler) does.
    #[error("no handler has this name")]
    NoHandler,
}

debug_as_sentence!(SwapError);
