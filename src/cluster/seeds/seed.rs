//! One seed, as users write it: `host`, `host:port`, `[v6]` or `[v6]:port`.

use std::{fmt, net::Ipv6Addr, ops::RangeInclusive, str::FromStr};

use thiserror::Error;

use crate::{cluster::endpoint::FIRST_PORT, proto::saved_text::is_blank};

/// A host that may run one or several nodes, now or later.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Seed {
    host: String,
    port: Option<u16>,
}

impl Seed {
    /// Returns the name or the address of the host.
    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// Returns this seed with the first port that nodes use, unless it has a port.
    pub(crate) fn or_first_port(mut self) -> Self {
        self.port.get_or_insert(FIRST_PORT);
        self
    }

    /// Returns the ports to dial: the seed's own, or the first three that nodes use.
    pub(crate) fn ports(&self) -> RangeInclusive<u16> {
        match self.port {
            Some(port) => port..=port,
            None => FIRST_PORT..=FIRST_PORT + 2,
        }
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)?
        } else {
            f.write_str(&self.host)?
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl FromStr for Seed {
    type Err = InvalidSeed;

    /// Reads a seed. White space around it is ignored, since a variable that is filled from a file ends with
    /// a line end.
    fn from_str(text: &str) -> Result<Self, InvalidSeed> {
        let text = text.trim_matches(is_blank);
        let invalid = |why| InvalidSeed { seed: text.chars().take(MAX_HOST).collect(), why };
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (host, port) =
                    rest.split_once(']').ok_or_else(|| invalid("a `]` is missing"))?;
                host.parse::<Ipv6Addr>()
                    .map_err(|_| invalid("there is no IPv6 address in the brackets"))?;
                (host, port)
            }
            None => {
                let (host, port) = text.split_at(text.find(':').unwrap_or(text.len()));
                let v6 = text.parse::<Ipv6Addr>().is_ok();
                let fits = (1..=MAX_HOST).contains(&host.len());
                match host.bytes().all(|byte| byte.is_ascii_graphic() && !b"/@?#".contains(&byte)) {
                    _ if v6 => return Err(invalid("an IPv6 address must be in brackets")),
                    true if fits => (host, port),
                    _ => return Err(invalid("the host is neither a name nor an address")),
                }
            }
        };
        let port = match port.strip_prefix(':') {
            None if port.is_empty() => None,
            Some(port) => match port.parse() {
                Ok(number) if number != 0 && !port.starts_with('+') => Some(number),
                _ => return Err(invalid("the port is not one of 1 to 65535")),
            },
            None => return Err(invalid("only a port can follow the `]`")),
        };
        Ok(Self { host: host.to_owned(), port })
    }
}

/// The reason why a text is not a seed. The node was not started, and trying again does not help.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[error("`{seed}` is not `host`, `host:port` or `[address]:port`: {why}")]
pub(crate) struct InvalidSeed {
    seed: String,
    why: &'static str,
}

/// The length limit of a host's name.
const MAX_HOST: usize = 253;

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Seed, InvalidSeed> {
        text.parse()
    }

    #[test]
    fn a_seed_may_have_a_port() {
        for (text, host, ports) in [
            ("chat-0.internal:7946", "chat-0.internal", 7946..=7946),
            ("chat-0.internal", "chat-0.internal", 5701..=5703),
            ("10.0.0.1:1", "10.0.0.1", 1..=1),
            ("10.0.0.1", "10.0.0.1", 5701..=5703),
            ("[::1]:65535", "::1", 65535..=65535),
            ("[2001:db8::7]", "2001:db8::7", 5701..=5703),
        ] {
            let seed = parse(text).unwrap();
            assert_eq!((seed.host(), seed.ports()), (host, ports.clone()), "{text}");
            assert_eq!(seed.to_string(), text);
            assert_eq!(seed.or_first_port().ports(), *ports.start()..=*ports.start());
        }
    }

    #[test]
    fn white_space_around_a_seed_does_not_matter() {
        for text in
            ["chat-0.internal:7946\n", " chat-0.internal:7946\r\n", "\u{feff}chat-0.internal:7946"]
        {
            assert_eq!(parse(text), parse("chat-0.internal:7946"), "{text:?}");
        }
    }

    #[test]
    fn an_invalid_seed_is_refused_with_the_reason() {
        for (text, why) in [
            ("", "neither a name"),
            (":5701", "neither a name"),
            ("a b", "neither a name"),
            ("http://host:80", "the port"),
            ("host/path", "neither a name"),
            ("host:", "the port"),
            ("host:0", "the port"),
            ("host:+1", "the port"),
            ("host:65536", "the port"),
            ("::1", "in brackets"),
            ("[::1", "missing"),
            ("[host]:1", "no IPv6"),
            ("[::1]x", "follow"),
            (&"x".repeat(300), "neither a name"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
