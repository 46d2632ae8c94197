//! Reads the paths of requests. A path is also the name of a topic.

use std::borrow::Cow;

use http::{Uri, uri::PathAndQuery};
use percent_encoding::{
    AsciiSet, CONTROLS, PercentEncode, percent_decode_str, utf8_percent_encode,
};
use thiserror::Error;

use super::{InvalidTopicName, TopicName};

/// Why a path is rejected.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub(crate) enum InvalidPath {
    #[error("invalid path: an encoded slash (%2F) is not allowed")]
    Slash,
    #[error("invalid path: a percent sign needs two hexadecimal digits after it")]
    Percent,
    #[error("invalid path: it is not UTF-8")]
    NotText,
    #[error("invalid path: `.` and `..` are not allowed")]
    Dots,
    #[error("nothing is served at the root path `/`")]
    Root,
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
}

/// Decodes the path of a request, and removes one slash at its end.
///
/// # Errors
///
/// [`InvalidPath`] if an access check in front of the node could read the path differently, or if the path is
/// not a valid topic name.
pub(crate) fn read(path: &str) -> Result<TopicName, InvalidPath> {
    // An access check in front of the node would see one segment where the handler sees two.
    if path.to_ascii_lowercase().contains("%2f") {
        return Err(InvalidPath::Slash);
    }
    if !is_escaped_well(path) {
        return Err(InvalidPath::Percent);
    }
    let decoded = percent_decode_str(path).decode_utf8().map_err(|_| InvalidPath::NotText)?;
    let trimmed = match decoded.strip_suffix('/') {
        Some("") | None => &*decoded,
        Some(trimmed) => trimmed,
    };
    // Software that receives the path may resolve these segments to a parent directory.
    if trimmed.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Err(InvalidPath::Dots);
    }
    match trimmed {
        "/" => Err(InvalidPath::Root),
        path => Ok(TopicName::parse(path)?),
    }
}

/// Returns the canonical path of a topic, in which only those characters are escaped that must be.
pub(crate) fn write(topic: &TopicName) -> PercentEncode<'_> {
    utf8_percent_encode(topic.as_str(), ESCAPED)
}

/// Replaces the path of a URI with the canonical path of a topic. The query stays.
pub(crate) fn replace(uri: &mut Uri, topic: &TopicName) {
    let path = Cow::from(write(topic));
    if uri.path() == path {
        return;
    }
    let target = match uri.query() {
        Some(query) => [&path, "?", query].concat(),
        None => path.into_owned(),
    };
    let target =
        PathAndQuery::try_from(target).expect("the path is escaped, and the query was valid");
    if uri.authority().is_none() {
        *uri = Uri::from(target);
        return;
    }
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(target.clone());
    *uri = Uri::from_parts(parts).unwrap_or_else(|_| Uri::from(target));
}

/// The characters that a path cannot have as they are. Bytes beyond ASCII are always escaped.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'`')
    .add(b'{')
    .add(b'}');

/// Returns whether every percent sign begins a valid escape. Two programs may read an invalid one
/// differently.
fn is_escaped_well(path: &str) -> bool {
    let mut pieces = path.as_bytes().split(|&byte| byte == b'%').skip(1);
    pieces
        .all(|piece| matches!(piece, [a, b, ..] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_path_has_the_same_canonical_form() {
        for (spelled, canonical) in [
            ("/%61dmin/x/?t=%31", "/admin/x?t=%31"),
            ("http://a.example/a%20b%3f%25", "http://a.example/a%20b%3F%25"),
            ("/caf%c3%a9", "/caf%C3%A9"),
        ] {
            let mut uri: Uri = spelled.parse().unwrap();
            let topic = read(uri.path()).unwrap();
            replace(&mut uri, &topic);
            assert_eq!(uri.to_string(), canonical);
        }
        for byte in b' '..=b'~' {
            let topic = TopicName::parse(&format!("/a{}b", char::from(byte))).unwrap();
            let mut uri = Uri::from_static("/");
            replace(&mut uri, &topic);
            assert_eq!(read(uri.path()), Ok(topic));
        }
    }

    #[test]
    fn ambiguous_paths_are_rejected() {
        for (path, name) in [("/a", "/a"), ("/a/", "/a"), ("/a%20b/c", "/a b/c")] {
            assert_eq!(read(path).unwrap().as_str(), name);
        }
        for (path, invalid) in [
            ("/a%2Fb", InvalidPath::Slash),
            ("/a%2", InvalidPath::Percent),
            ("/a%zz", InvalidPath::Percent),
            ("/%ff", InvalidPath::NotText),
            ("/a/../b", InvalidPath::Dots),
            ("/a/%2e%2E/b", InvalidPath::Dots),
            ("/", InvalidPath::Root),
        ] {
            assert_eq!(read(path), Err(invalid), "{path}");
        }
    }
}
