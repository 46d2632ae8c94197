//! [`FailoverCheck`]: warns of settings with which a page works today, and cannot move to another node's public URL.

use std::sync::atomic::{AtomicBool, Ordering};

use http::{Uri, header, request::Parts};

use super::{
    http::responses,
    request::{allowed_origin::AllowedOrigin, cookies::Cookies},
};
use crate::{base::logging::warn, hub::Hub, proto::SmallSet};

/// Gives each warning once. It assumes that the other nodes have the same settings as this one.
#[derive(Debug, Default)]
pub(super) struct FailoverCheck {
    has_warned_of_cookies: AtomicBool,
    has_warned_of_origin: AtomicBool,
}

impl FailoverCheck {
    /// Warns if a browser would not send its cookie to all public URLs.
    pub(super) fn check_cookies(&self, cookies: &Cookies, hub: &Hub) {
        let mut hosts: SmallSet<_> =
            hub.public_urls().read().remote().filter_map(host_of).collect();
        match cookies.domain() {
            None if hosts.len() > 1 && is_first(&self.has_warned_of_cookies) => warn!(
                ?hosts,
                "the cookie of `browser_cookies` reaches only one of these public hosts, so a page that fails over loses its session: name their common domain in `Builder::cookie_domain`"
            ),
            None => {}
            Some(domain) => {
                hosts.retain(|host| !domain.covers(host));
                if !hosts.is_empty() && is_first(&self.has_warned_of_cookies) {
                    warn!(
                        ?hosts,
                        %domain,
                        "the cookie of `browser_cookies` does not reach these public hosts, so a page that fails over loses its session: put all public URLs below `Builder::cookie_domain`"
                    );
                }
            }
        }
    }

    /// Warns if a public URL would refuse the page that connects with this request.
    pub(super) fn check_page(&self, request: &Parts, allowed: &[String], hub: &Hub) {
        if self.has_warned_of_origin.load(Ordering::Relaxed) || responses::allows_all(allowed) {
            return;
        }
        let Some(origin) = origin_of(request) else { return };
        let names_page = |pattern: &String| {
            let pattern = AllowedOrigin::parse(pattern.trim_end_matches('/'));
            pattern.is_some_and(|pattern| pattern.allows(&origin))
        };
        if allowed.iter().any(names_page) || hub.public_urls().read().is_public_origin(&origin) {
            return;
        }
        let url = hub.public_urls().read().remote().next().map(str::to_owned);
        if let Some(url) = url
            && is_first(&self.has_warned_of_origin)
        {
            warn!(
                origin,
                url,
                "a page of this origin cannot fail over, because this public URL would refuse it: name the origin in `EXOSPHERE_ORIGINS` or `Builder::allow_origin` on every node"
            );
        }
    }
}

fn is_first(has_warned: &AtomicBool) -> bool {
    !has_warned.swap(true, Ordering::Relaxed)
}

fn host_of(url: &str) -> Option<String> {
    Some(url.parse::<Uri>().ok()?.host()?.to_ascii_lowercase())
}

/// Returns the origin of the page that has made a request. A `GET` to the page's own origin has only a `Referer`.
fn origin_of(request: &Parts) -> Option<String> {
    let headers = &request.headers;
    let page = headers.get(header::ORIGIN).or_else(|| headers.get(header::REFERER))?;
    let page: Uri = page.to_str().ok()?.parse().ok()?;
    Some(format!("{}://{}", page.scheme_str()?, page.authority()?))
}
