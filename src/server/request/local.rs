//! Recognizes pages of other nodes, and clients on the node's own machine. Both may use all nodes without a setting.

use http::{Extensions, HeaderMap, Version, header, request::Parts};

use super::negotiation::name;
use crate::{hub::Hub, proto::ClientLocation, server::Parameters};

/// Headers that show that a request has passed a proxy.
const FORWARDED: [&str; 5] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-real-ip"];

/// Marks a request of a page that another node has served.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct PageOfPeer;

impl PageOfPeer {
    /// Marks the request if its page comes from a member's public URL. A page from a loopback port of a member counts
    /// only if the request has not passed a proxy.
    pub(in crate::server) fn mark(request: &mut Parts, hub: &Hub) {
        let Some(Ok(origin)) = request.headers.get(header::ORIGIN).map(|value| value.to_str())
        else {
            return;
        };
        let urls = hub.public_urls().read();
        if urls.is_public_origin(origin)
            || urls.is_page_of_peer(origin)
                && direct_host(request)
                    .is_some_and(|host| urls.location(host) != ClientLocation::Remote)
        {
            request.extensions.insert(Self);
        }
    }

    pub(in crate::server) fn is_in(extensions: &Extensions) -> bool {
        extensions.get::<Self>().is_some()
    }
}

/// Returns the client's location relative to this node, if the client asks for the list of nodes. The client names the
/// host that it has dialed, because a proxy may replace `Host` without a trace.
pub(in crate::server) fn location_of(request: &Parts, hub: &Hub) -> Option<ClientLocation> {
    let dialed = Parameters::new(&request.uri, &request.headers).get(name::CLUSTER, 300)?;
    let host = direct_host(request).filter(|host| *host == dialed);
    Some(host.map_or(ClientLocation::Remote, |host| hub.public_urls().read().location(host)))
}

pub(in crate::server) fn has_passed_proxy(headers: &HeaderMap) -> bool {
    FORWARDED.iter().any(|name| headers.contains_key(*name))
}

/// Returns whether a request's connection is the client's own, and meant to be used again. A proxy closes its
/// connections at any time.
pub(in crate::server) fn is_kept_by_client(request: &Parts) -> bool {
    // Browsers ask for that in each request of HTTP/1.1, and proxies do not pass it on.
    let connection = request.headers.get(header::CONNECTION);
    let is_kept = match request.version {
        Version::HTTP_10 => false,
        Version::HTTP_11 => {
            connection.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"keep-alive"))
        }
        _ => true,
    };
    is_kept && !has_passed_proxy(&request.headers)
}

/// Returns the host and port that a request names, unless it has passed a proxy.
fn direct_host(request: &Parts) -> Option<&str> {
    if has_passed_proxy(&request.headers) {
        return None;
    }
    match request.headers.get(header::HOST) {
        Some(host) => host.to_str().ok(),
        None => Some(request.uri.authority()?.as_str()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connection_of_a_proxy_is_not_taken_for_the_clients() {
        let is_kept = |headers: &[(&str, &str)]| {
            let add = |request: http::request::Builder, &(name, value): &(&str, &str)| {
                request.header(name, value)
            };
            let request = headers.iter().fold(http::Request::builder(), add);
            is_kept_by_client(&request.body(()).unwrap().into_parts().0)
        };
        assert!(is_kept(&[("connection", "Keep-Alive")]));
        assert!(!is_kept(&[]) && !is_kept(&[("connection", "upgrade")]));
        assert!(!is_kept(&[("connection", "keep-alive"), ("x-forwarded-for", "192.0.2.1")]));
    }
}
