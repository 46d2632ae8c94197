//! Decides for which host names a node answers requests, as a protection against DNS rebinding.
//!
//! In that attack, the attacker points the DNS name of a loaded page to 127.0.0.1. The page's
//! requests then reach the local server and pass the same-origin check. Only the host name shows
//! that the server was not meant for the page.
//!
//! So a request on a loopback address must name a host that cannot be rebound: `localhost`, an IP
//! address, or a name that the application has allowed. A server that others can reach anyway
//! accepts any name, unless the application has allowed some.

use std::net::IpAddr;

use http::{HeaderMap, Uri, header, uri::Authority};

/// The hosts that the application has allowed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hosts(Vec<String>);

impl Hosts {
    /// Adds a host: a name, `.name` for the name and its subdomains, or `*` for all.
    ///
    /// # Errors
    ///
    /// Returns the host if it is invalid.
    pub(crate) fn allow(&mut self, host: String) -> Result<(), String> {
        let name = host.strip_prefix('.').unwrap_or(&host);
        let is_name =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if host != "*" && (name.is_empty() || !is_name) {
            return Err(host);
        }
        self.0.push(host.to_ascii_lowercase());
        Ok(())
    }

    /// Returns the hosts that were added.
    pub(crate) fn allowed(&self) -> &[String] {
        &self.0
    }

    /// Checks the host of a request that came in on the address `local`, if that is known.
    ///
    /// Without a list of allowed hosts, only requests to a loopback address are checked, against DNS rebinding.
    ///
    /// # Errors
    ///
    /// Returns the requested host if the node does not serve it.
    pub(crate) fn check(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        local: Option<IpAddr>,
    ) -> Result<(), String> {
        let is_local = local.is_some_and(|local| local.to_canonical().is_loopback());
        if self.0.is_empty() && !is_local {
            return Ok(());
        }
        let named = match headers.get(header::HOST) {
            Some(host) => host.to_str().ok().and_then(|host| host.parse::<Authority>().ok()),
            None => match uri.authority() {
                Some(authority) => Some(authority.clone()),
                None => return Ok(()), // Every browser names the host.
            },
        };
        let named = named.ok_or_else(|| "?".to_owned())?;
        let host = named.host().to_ascii_lowercase();
        if is_safe(&host) || self.0.iter().any(|allowed| matches_pattern(allowed, &host)) {
            Ok(())
        } else {
            Err(host)
        }
    }
}

/// Returns true if this host cannot be rebound. An IP address, for example, involves no DNS.
fn is_safe(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let address = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.ends_with(".localhost") || address.parse::<IpAddr>().is_ok()
}

fn matches_pattern(allowed: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match allowed.strip_prefix('.') {
        Some(name) => host == name || host.ends_with(allowed),
        None => allowed == "*" || host == allowed,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    fn check(allowed: &[&str], local: Option<IpAddr>, host: &str) -> bool {
        let mut hosts = Hosts::default();
        allowed.iter().for_each(|host| hosts.allow((*host).to_owned()).unwrap());
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, host.parse().unwrap());
        hosts.check(&"/chat".parse().unwrap(), &headers, local).is_ok()
    }

    const LOCAL: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));

    #[test]
    fn a_loopback_address_accepts_only_hosts_that_cannot_be_rebound() {
        for host in ["localhost", "localhost:8080", "LOCALHOST.", "a.localhost:1", "127.0.0.1:80"] {
            assert!(check(&[], LOCAL, host), "{host}");
        }
        for host in ["[::1]:8080", "192.0.2.1", "127.1.2.3"] {
            assert!(check(&[], LOCAL, host), "{host}");
        }
        for host in ["evil.example", "evil.example:8080", "localhost.evil.example", "a@b@c", "1"] {
            assert!(!check(&[], LOCAL, host), "{host}");
        }
        let mapped = IpAddr::V6(Ipv4Addr::LOCALHOST.to_ipv6_mapped());
        for local in [IpAddr::V6(Ipv6Addr::LOCALHOST), mapped] {
            assert!(!check(&[], Some(local), "evil.example"), "{local}");
        }
    }

    #[test]
    fn other_addresses_accept_any_host_unless_some_are_allowed() {
        let lan = Some(IpAddr::from([192, 0, 2, 1]));
        for local in [lan, None] {
            assert!(check(&[], local, "any.example"));
            assert!(check(&["chat.example"], local, "Chat.Example:443"));
            assert!(check(&["chat.example"], local, "192.0.2.1"));
            assert!(!check(&["chat.example"], local, "a.chat.example"));
        }
        assert!(check(&[".chat.example"], LOCAL, "a.chat.example"));
        assert!(check(&[".chat.example"], LOCAL, "chat.example."));
        assert!(!check(&[".chat.example"], LOCAL, "evilchat.example"));
        assert!(check(&["*"], LOCAL, "any.example"));
    }

    #[test]
    fn a_request_without_a_host_is_accepted_and_http2_names_it_in_the_uri() {
        let (hosts, none) = (Hosts::default(), HeaderMap::new());
        let check = |uri: &str| hosts.check(&uri.parse().unwrap(), &none, LOCAL);
        assert_eq!(check("/chat"), Ok(()));
        assert_eq!(check("http://localhost:8080/chat"), Ok(()));
        assert_eq!(check("http://evil.example/chat"), Err("evil.example".to_owned()));
    }

    #[test]
    fn the_allow_list_rejects_an_invalid_host_pattern() {
        for host in ["", ".", "http://chat.example", "chat.example:80", "a b", "*.example", "a/b"] {
            assert_eq!(Hosts::default().allow(host.to_owned()), Err(host.to_owned()));
        }
    }
}
