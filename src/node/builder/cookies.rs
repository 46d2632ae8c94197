//! The settings for the cookie that binds sessions to a browser.

use std::sync::Arc;

use super::Builder;
use crate::{
    cluster::Mesh,
    node::StartError,
    server::{BrowserCookies, ClusterId, ConnectPolicy, CookieDomain, Cookies},
};

impl Builder {
    /// Sets whether the node gives browsers a cookie that binds their sessions to them. Defaults to false.
    ///
    /// The cookie identifies the browser. It is sealed with a key that every node of the cluster derives
    /// from the cluster's secret. With certificates, you must therefore set a secret to
    /// [seal](crate::Security::sealing) with. A session that began with a request with a cookie is found only by
    /// requests with the same cookie, even if others know its id.
    ///
    /// A client without a cookie gets one with the answer that begins its session. This first session is
    /// not bound, because the client may be a program, or a page, whose requests carry no cookies. If the
    /// client sends the cookie from then on, its next session is bound.
    ///
    /// Scripts cannot read the cookie (`HttpOnly`), and the browser forgets it when its windows are closed.
    /// Pages of the same site send it. Pages of other sites send it only over TLS, and only if
    /// [`allow_origin`](Self::allow_origin) has named an origin. Such pages must then make requests with
    /// credentials on every transport that they use (`withCredentials`, `credentials: "include"`).
    /// Otherwise they lose their sessions when they change the transport.
    ///
    /// The cookie goes to one host only. If the nodes have [public URLs](Self::public_url) on several hosts, set
    /// [`cookie_domain`](Self::cookie_domain).
    ///
    /// If two tabs come without a cookie at the same time, one cookie replaces the other. The tab whose
    /// cookie was replaced begins a new session when it comes back.
    pub fn browser_cookies(mut self, are_given: bool) -> Self {
        self.cookies.issues_cookies = are_given;
        self
    }

    /// Sets the domain of the [browser's cookie](Self::browser_cookies), such as `chat.example` for nodes at
    /// `a.chat.example` and `b.chat.example`. Defaults to none: a page that moves to another host then loses its session.
    ///
    /// The domain must cover each host at which pages connect, or browsers reject the cookie. All hosts below it receive
    /// the cookie. A browser that already has the cookie of one host keeps its id and its sessions.
    pub fn cookie_domain(mut self, domain: impl Into<String>) -> Self {
        let domain = domain.into();
        self.cookies.domain = CookieDomain::parse(&domain);
        if self.cookies.domain.is_none() {
            self.mistake.get_or_insert(StartError::InvalidCookieDomain { domain });
        }
        self
    }
}

#[derive(Debug, Default)]
pub(super) struct CookieSettings {
    pub(super) issues_cookies: bool,
    pub(super) domain: Option<CookieDomain>,
}

impl CookieSettings {
    /// Builds the part of the server that reads and sets the browser's cookie. Fails if this node must set cookies
    /// (`issues_cookies`), but has no key to protect them.
    pub(super) fn into_browser_cookies(
        self,
        mesh: &Mesh,
        connect_policy: &ConnectPolicy,
    ) -> Result<Arc<BrowserCookies>, StartError> {
        let allows_cross_origin = connect_policy.origins.iter().any(|origin| origin != "*");
        // Cookies are read even if this node gives none, because another node may have given them.
        let cookies = Cookies::new(mesh.cookie_keys(), allows_cross_origin);
        if self.issues_cookies && cookies.is_none() {
            return Err(StartError::NothingToSeal { what: "browser cookies" });
        }
        Ok(Arc::new(BrowserCookies {
            cookies: cookies.map(|cookies| cookies.with_domain(self.domain)),
            gives_cookies: self.issues_cookies,
            cluster_id: ClusterId::new(mesh.cluster(), mesh.cookie_keys()),
        }))
    }
}
