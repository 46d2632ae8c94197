//! Reads how far a client has read its topic, from the id of an event or the entity tag of an
//! answer.
//!
//! A client may send back a different value than it was given. Compressing proxies change ETags,
//! caches send lists of them, and a page may come from another server. So all usual forms are
//! accepted. An unreadable value is not treated like a missing one: such a client has read
//! something, and must not miss messages without being notified.

use http::{HeaderMap, header};

use crate::{proto::Position, server::Parameters};

/// The id of the last event of a session that was closed for good. A client that comes back with it
/// should stop reconnecting.
pub(in crate::server) const FINAL_ID: &str = "closed";

/// How far a client reports to have read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(in crate::server) enum ResumePoint {
    /// The client reported nothing.
    Missing,
    /// The client has everything before this position.
    At(Position),
    /// The client's session was closed for good.
    Over,
    /// The client reported a value that no node issued.
    Unreadable,
}

impl ResumePoint {
    /// Reads the headers `If-None-Match` and `Last-Event-ID`. A page cannot set the headers of an
    /// `EventSource`, so there a parameter of the URL may replace `Last-Event-ID`. In the URL of
    /// any other client, such a parameter is the application's own.
    pub(in crate::server) fn read(
        parameters: &Parameters<'_>,
        headers: &HeaderMap,
        is_event_source: bool,
    ) -> Self {
        let mut tags = headers.get_all(header::IF_NONE_MATCH).into_iter().peekable();
        if tags.peek().is_some() {
            let tags = tags.flat_map(|value| value.to_str().unwrap_or("?").split(','));
            return Self::of_tags(tags);
        }
        let name = EVENT_IDS.into_iter().find(|name| {
            if is_event_source { parameters.has(name) } else { headers.contains_key(*name) }
        });
        let Some(name) = name else { return Self::Missing };
        match parameters.get(name, MAX_ID_BYTES).as_deref().map(str::trim) {
            Some("") => Self::Missing,
            Some(FINAL_ID) => Self::Over,
            Some(id) => read_tag(id).map_or(Self::Unreadable, Self::At),
            None => Self::Unreadable,
        }
    }

    /// Merges the positions of several ETags, because a client that names several answers has all
    /// of them.
    fn of_tags<'a>(tags: impl Iterator<Item = &'a str>) -> Self {
        let known = tags.filter_map(read_tag).reduce(|mut all, position| {
            all.merge(&position);
            all
        });
        known.map_or(Self::Unreadable, Self::At)
    }
}

/// Reads an ETag that may be weak, quoted, or changed by a proxy that compresses.
fn read_tag(tag: &str) -> Option<Position> {
    let tag = tag.trim();
    let tag = tag.strip_prefix("W/").or_else(|| tag.strip_prefix("w/")).unwrap_or(tag);
    let tag = tag.replace('"', "");
    if let Ok(position) = Position::parse_token(&tag) {
        return Some(position);
    }
    // The separator before the proxy's suffix may be one dash or two, and a token may itself end in
    // a dash. So try removing one dash first, then two.
    let token = CODINGS.iter().find_map(|coding| tag.strip_suffix(coding))?;
    let token = token.strip_suffix(['-', ';', ':', '.', '+'])?;
    let again = || Position::parse_token(token.strip_suffix('-')?).ok();
    Position::parse_token(token).ok().or_else(again)
}

/// The names that browsers and polyfills use for the id of the last event.
const EVENT_IDS: [&str; 4] = ["last-event-id", "lasteventid", "last_event_id", "evs_last_event_id"];

/// The maximum length of an id, including what a proxy adds. No node issues a longer one.
const MAX_ID_BYTES: usize = Position::MAX_TOKEN_CHARS + 16;

/// The suffixes that proxies append to the ETag of an answer that they compress.
const CODINGS: [&str; 6] = ["gzip", "br", "zstd", "deflate", "gz", "df"];

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;
    use crate::id::{NodeId, Seq};

    fn position(entries: &[(u64, u64)]) -> Position {
        entries.iter().map(|&(node, next)| (NodeId::from_bits(node), Seq::new(next))).collect()
    }

    fn read(target: &str, pairs: &[(&'static str, &str)]) -> ResumePoint {
        let pair = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap())
        };
        let (uri, headers) = (target.parse().unwrap(), pairs.iter().map(pair).collect());
        ResumePoint::read(&Parameters::new(&uri, &headers), &headers, true)
    }

    /// Goal: an ETag is read whatever a proxy appended to it, and whatever its token ends in.
    #[test]
    fn an_etag_that_a_proxy_changed_is_read() {
        for node in 0..200_u64 {
            for next in [1, 62, 63, 127, 128, 1 << 20, u64::MAX] {
                let position = position(&[(node * 0x0123_4567_89ab_cdef, next), (u64::MAX, next)]);
                let tag = position.token();
                for changed in [
                    format!("\"{tag}\""),
                    format!("W/\"{tag}\""),
                    format!("\"{tag}-gzip\""),
                    format!("\"{tag}-br\""),
                    format!("W/\"{tag}--gzip\""),
                    format!("\"{tag}\"-gzip"),
                    format!("\"{tag};zstd\""),
                    format!("\"abc\", W/\"{tag}\" , \"17\""),
                ] {
                    let read = read("/", &[("if-none-match", &changed)]);
                    assert_eq!(read, ResumePoint::At(position.clone()), "{changed}");
                }
            }
        }
    }

    #[test]
    fn several_etags_are_merged_into_one_position() {
        let (a, b) = (position(&[(1, 5)]), position(&[(1, 3), (2, 7)]));
        let tags = format!("\"{}\", \"{}\"", a.token(), b.token());
        let both = ResumePoint::At(position(&[(1, 5), (2, 7)]));
        assert_eq!(read("/", &[("if-none-match", &tags)]), both);
        let apart = [("if-none-match", &*a.token()), ("if-none-match", &b.token())];
        assert_eq!(read("/", &apart), both);
    }

    #[test]
    fn the_last_event_id_is_read_from_a_header_or_a_parameter() {
        let (here, there) = (position(&[(1, 5)]), position(&[(1, 3)]));
        let token = there.token();
        for name in ["lastEventId", "Last-Event-ID", "lastEventID", "evs_last_event_id"] {
            let target = format!("/chat?a=b&{name}={token}");
            assert_eq!(read(&target, &[]), ResumePoint::At(there.clone()), "{name}");
            let header = [("last-event-id", &*here.token())];
            assert_eq!(read(&target, &header), ResumePoint::At(here.clone()), "{name}");
        }
        let uri = "/?lastEventId=42".parse().unwrap();
        let headers = HeaderMap::new();
        let of_a_poll = ResumePoint::read(&Parameters::new(&uri, &headers), &headers, false);
        assert_eq!(of_a_poll, ResumePoint::Missing, "the parameter is the application's own");
        assert_eq!(read("/?lastEventId=", &[]), ResumePoint::Missing);
        assert_eq!(read("/?lastEventId=closed", &[]), ResumePoint::Over);
    }

    #[test]
    fn an_unreadable_resume_point_does_not_count_as_missing() {
        let long = "x".repeat(2000);
        for foreign in ["17", "*", "\"abc\"", "-gzip", "gzip", "\u{e9}", &long] {
            for name in ["last-event-id", "if-none-match"] {
                assert_eq!(read("/", &[(name, foreign)]), ResumePoint::Unreadable, "{foreign}");
            }
        }
        assert_eq!(read("/", &[]), ResumePoint::Missing);
    }
}
