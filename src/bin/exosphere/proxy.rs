//! The choice of the proxy for requests to a node, from environment variables.
//!
//! The rules are those of `curl`, with one exception: a node on this machine is always asked directly. A
//! proxy elsewhere cannot reach it, and would see the operator's token.

use std::{error::Error, fmt, net::IpAddr};

use ureq::{Proxy, http::Uri};

/// A proxy, and the environment variable that names it.
#[derive(Debug)]
pub(crate) struct EnvProxy {
    pub(crate) proxy: Proxy,
    variable: &'static str,
}

impl EnvProxy {
    /// Returns the proxy that the environment sets for `uri`. `variable` looks up an environment variable. Returns
    /// `None` if no proxy is set, if the host is this machine, or if `no_proxy` exempts it.
    pub(crate) fn of(
        uri: &Uri,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, Box<dyn Error>> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let exempt = ["no_proxy", "NO_PROXY"].into_iter().find_map(&variable).unwrap_or_default();
        let mut exempt = exempt.split([',', ' ']).filter(|entry| !entry.is_empty());
        if is_loopback(host) || exempt.any(|entry| is_exempt(host, uri.port_u16(), entry)) {
            return Ok(None);
        }
        let variables = match uri.scheme_str() {
            Some("https") => ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"],
            _ => ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"],
        };
        let named = variables.into_iter().find_map(|name| Some((name, variable(name)?)));
        let Some((variable, url)) = named.filter(|(_, url)| !url.trim().is_empty()) else {
            return Ok(None);
        };
        let proxy = Proxy::new(url.trim());
        let proxy = proxy.map_err(|_| format!("{variable} is not the URL of a proxy"))?;
        Ok(Some(Self { proxy, variable }))
    }
}

/// Shows the proxy without its user name and password.
impl fmt::Display for EnvProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { proxy, variable } = self;
        write!(f, "the proxy {}:{} (from {variable})", proxy.host(), proxy.port())
    }
}

/// Returns whether a host is this machine, by name or address.
fn is_loopback(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => {
            // Short forms such as `127.1` are IP addresses too.
            let is_short =
                host.starts_with("127.") && host.bytes().all(|byte| !byte.is_ascii_alphabetic());
            let names = ["localhost", "localhost.localdomain", "ip6-localhost", "ip6-loopback"];
            is_short || names.contains(&&*host) || host.ends_with(".localhost")
        }
    }
}

/// Returns whether an entry of `no_proxy` matches a host. An entry is `*`, a name with all names below it,
/// an address, or a network such as `10.0.0.0/8`. Names and IPv4 addresses may have a port.
fn is_exempt(host: &str, port: Option<u16>, entry: &str) -> bool {
    let entry = entry.trim_matches(['[', ']']);
    if let Some((network, bits)) = entry.split_once('/') {
        let network = network.parse::<IpAddr>();
        let bits = bits.parse::<u32>();
        return match (network, host.parse::<IpAddr>(), bits) {
            (Ok(IpAddr::V4(network)), Ok(IpAddr::V4(host)), Ok(bits @ 0..=32)) => {
                let differs = network.to_bits() ^ host.to_bits();
                differs.leading_zeros() >= bits
            }
            (Ok(IpAddr::V6(network)), Ok(IpAddr::V6(host)), Ok(bits @ 0..=128)) => {
                let differs = network.to_bits() ^ host.to_bits();
                differs.leading_zeros() >= bits
            }
            _ => false,
        };
    }
    let is_v6 = entry.matches(':').count() > 1;
    let (entry, entry_port) = match entry.split_once(':') {
        Some((entry, digits)) if !is_v6 => (entry, digits.parse().ok()),
        _ => (entry, None),
    };
    let name = entry.trim_start_matches('*').trim_start_matches('.').to_ascii_lowercase();
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let is_below =
        host.strip_suffix(&*name).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    (entry == "*" || !name.is_empty() && is_below) && (entry_port.is_none() || entry_port == port)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the proxy for a URL, with these variables set.
    fn proxy(url: &str, variables: &[(&str, &str)]) -> String {
        let uri = url.parse().unwrap();
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        match EnvProxy::of(&uri, variable) {
            Ok(proxy) => proxy.map_or_else(|| "none".to_owned(), |proxy| proxy.to_string()),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn requests_to_a_node_on_this_machine_bypass_the_proxy() {
        let variables = [
            ("http_proxy", "http://proxy:1"),
            ("https_proxy", "http://proxy:1"),
            ("all_proxy", "proxy:1"),
        ];
        for host in [
            "127.0.0.1:7080",
            "127.1",
            "127.8.8.8",
            "[::1]:7080",
            "[::ffff:127.0.0.1]",
            "0.0.0.0:7080",
            "localhost",
            "LocalHost.",
            "chat.localhost:7080",
        ] {
            for scheme in ["http", "https"] {
                assert_eq!(proxy(&format!("{scheme}://{host}/"), &variables), "none", "{host}");
            }
        }
        for host in ["10.0.0.1", "localhost.example", "127.example", "128.0.0.1"] {
            assert_ne!(proxy(&format!("http://{host}/"), &variables), "none", "{host}");
        }
    }

    #[test]
    fn each_scheme_has_its_own_proxy() {
        let (http, https) = ("http://ops.example:7080/", "https://ops.example/");
        let only_https = [("https_proxy", "http://ada:secret@proxy:3128/")];
        assert_eq!(proxy(http, &only_https), "none");
        assert_eq!(proxy(https, &only_https), "the proxy proxy:3128 (from https_proxy)");
        assert_eq!(
            proxy(http, &[("HTTP_PROXY", "proxy:1")]),
            "the proxy proxy:1 (from HTTP_PROXY)"
        );
        assert_eq!(proxy(https, &[("HTTP_PROXY", "proxy:1")]), "none");
        assert_eq!(
            proxy(https, &[("ALL_PROXY", "proxy:1\n")]),
            "the proxy proxy:1 (from ALL_PROXY)"
        );
        assert_eq!(proxy(http, &[("http_proxy", ""), ("all_proxy", "proxy:1")]), "none");
        assert_eq!(
            proxy(http, &[("http_proxy", "http://ada:se cret@")]),
            "http_proxy is not the URL of a proxy"
        );
    }

    #[test]
    fn no_proxy_exempts_hosts() {
        let is_exempt = |url: &str, list: &str| {
            proxy(url, &[("http_proxy", "proxy:1"), ("no_proxy", list)]) == "none"
        };
        for list in [
            "*",
            "ops.example",
            "example",
            "a, .example,b",
            "*.example",
            "ops.example:7080",
            "OPS.example",
        ] {
            assert!(is_exempt("http://ops.example:7080/", list), "{list}");
        }
        for list in ["", "ps.example", "ops.example:80", "ops.example.com", "."] {
            assert!(!is_exempt("http://ops.example:7080/", list), "{list}");
        }
        assert!(
            is_exempt("http://10.1.2.3/", "10.0.0.0/8")
                && !is_exempt("http://11.1.2.3/", "10.0.0.0/8")
        );
        assert!(is_exempt("http://[2001:db8::1]/", "2001:db8::/32"));
        assert!(is_exempt("http://[2001:db8::1]/", "[2001:db8::1]"));
    }
}
