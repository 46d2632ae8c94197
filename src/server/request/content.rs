//! Decodes a posted body as its headers describe it: its compression and its character set.

use std::io::Read;

use bytes::Bytes;
use encoding_rs::Encoding;
use flate2::read::MultiGzDecoder;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use thiserror::Error;

use crate::{
    message::Message,
    server::{Body, http::responses},
};

/// Returns true if a body's headers name a compression.
pub(in crate::server) fn is_compressed(headers: &HeaderMap) -> bool {
    codings(headers).next().is_some()
}

/// Reads a body as a message. It is binary if its type says so or if it is not UTF-8, and otherwise
/// a text.
///
/// # Errors
///
/// [`ContentError`] if the body cannot be decoded. Nothing was published.
pub(in crate::server) fn read(
    headers: &HeaderMap,
    body: Bytes,
    limit_bytes: usize,
) -> Result<Message, ContentError> {
    let body = decompress(headers, body, limit_bytes)?;
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let mut pieces = content_type.unwrap_or_default().split(';').map(str::trim);
    if pieces.next().is_some_and(|kind| kind.eq_ignore_ascii_case("application/octet-stream")) {
        return Ok(Message::binary(body));
    }
    let charset = pieces.find_map(|piece| {
        let (name, value) = piece.split_once('=')?;
        name.trim().eq_ignore_ascii_case("charset").then(|| value.trim().trim_matches('"'))
    });
    match charset.map(str::to_ascii_lowercase).as_deref() {
        // ASCII is a part of UTF-8, although `encoding_rs` takes its labels for Windows-1252.
        None | Some("" | "utf-8" | "utf8" | "us-ascii" | "ascii") => {
            Ok(Message::from_utf8(body.clone()).unwrap_or_else(|_| Message::binary(body)))
        }
        Some(charset) => decode(charset, &body, limit_bytes),
    }
}

/// Decodes a text as browsers do: by its byte order mark, and without one by `charset`.
fn decode(charset: &str, body: &[u8], limit_bytes: usize) -> Result<Message, ContentError> {
    let declared = Encoding::for_label_no_replacement(charset.as_bytes())
        .ok_or_else(|| ContentError::Charset(charset.to_owned()))?;
    let (text, encoding, has_invalid_bytes) = declared.decode(body);
    if has_invalid_bytes {
        Err(ContentError::Damaged(encoding.name()))
    } else if text.len() > limit_bytes {
        Err(ContentError::TooLong(limit_bytes))
    } else {
        Ok(Message::text(text.into_owned()))
    }
}

/// Decompresses a body according to its `Content-Encoding`.
///
/// # Errors
///
/// [`ContentError`] if it cannot be decompressed here.
pub(in crate::server) fn decompress(
    headers: &HeaderMap,
    body: Bytes,
    limit_bytes: usize,
) -> Result<Bytes, ContentError> {
    let mut codings = codings(headers);
    let Some(coding) = codings.next() else { return Ok(body) };
    if codings.next().is_some() {
        return Err(ContentError::Coding("more than one".to_owned()));
    }
    let decompressed = match &*coding.to_ascii_lowercase() {
        "gzip" | "x-gzip" => read_up_to(limit_bytes, "gzip", MultiGzDecoder::new(&body[..]))?,
        "zstd" => {
            let damaged = |_| ContentError::Damaged("zstd");
            let mut decoder = zstd::stream::read::Decoder::new(&body[..]).map_err(damaged)?;
            decoder.window_log_max(MAX_WINDOW_LOG).map_err(damaged)?;
            read_up_to(limit_bytes, "zstd", decoder)?
        }
        _ => return Err(ContentError::Coding(coding.to_owned())),
    };
    Ok(Bytes::from(decompressed))
}

/// Reads a decoder's output up to the limit, which guards against decompression bombs.
fn read_up_to(
    limit_bytes: usize,
    coding: &'static str,
    decoder: impl Read,
) -> Result<Vec<u8>, ContentError> {
    let mut output = Vec::new();
    let read = decoder.take(limit_bytes as u64 + 1).read_to_end(&mut output);
    match read.map_err(|_| ContentError::Damaged(coding))? {
        bytes if bytes > limit_bytes => Err(ContentError::TooLong(limit_bytes)),
        _ => Ok(output),
    }
}

/// Returns the compressions that a body's headers name, in the order in which they were applied.
fn codings(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(header::CONTENT_ENCODING).into_iter();
    let values = values.map(|value| value.to_str().unwrap_or("unreadable"));
    let codings = values.flat_map(|value| value.split(',')).map(str::trim);
    // Some clients put a charset in `Content-Encoding`. Ignore it.
    let is_none = |coding: &str| {
        ["", "identity", "utf-8", "utf8"].iter().any(|none| coding.eq_ignore_ascii_case(none))
    };
    codings.filter(move |coding| !is_none(coding))
}

/// The largest window, as a power of two, that a body compressed with zstd may need: 8 MiB, as in
/// RFC 9659.
const MAX_WINDOW_LOG: u32 = 23;

/// A body cannot be read as its headers describe it. Nothing was done with it.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub(in crate::server) enum ContentError {
    /// The character set is not supported.
    #[error("unsupported charset {0:?}: send the text as UTF-8")]
    Charset(String),
    /// The compression is not supported.
    #[error("unsupported content encoding ({0}): send the body as it is, or with gzip or zstd")]
    Coding(String),
    /// The body is not what its headers claim.
    #[error("the body is not valid {0}, though its headers say so")]
    Damaged(&'static str),
    /// The body is too long once it is decoded.
    #[error("the decoded body is longer than {0} bytes")]
    TooLong(usize),
}

impl ContentError {
    /// Returns the status of the answer.
    pub(in crate::server) fn status(&self) -> StatusCode {
        match self {
            Self::Charset(_) | Self::Coding(_) => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::Damaged(_) => StatusCode::BAD_REQUEST,
            Self::TooLong(_) => StatusCode::PAYLOAD_TOO_LARGE,
        }
    }
}

impl From<ContentError> for Response<Body> {
    fn from(refused: ContentError) -> Self {
        let mut response = responses::error(refused.status(), &refused.to_string());
        if matches!(refused, ContentError::Coding(_)) {
            let known = HeaderValue::from_static("gzip, zstd");
            response.headers_mut().insert(header::ACCEPT_ENCODING, known);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    /// A line as the program gzip compresses it.
    const HELLO: &[u8] =
        b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\xcbH\xcd\xc9\xc9W\xc8@'\xb9\x00\x00\x88Y\
          \x0b\x18\x00\x00\x00";

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&str, &str)| {
            (name.parse::<HeaderName>().unwrap(), HeaderValue::from_str(value).unwrap())
        };
        pairs.iter().map(pair).collect()
    }

    fn read_as(content_type: &str, body: &'static [u8]) -> Result<Message, ContentError> {
        read(&headers(&[("content-type", content_type)]), Bytes::from_static(body), 100)
    }

    #[test]
    fn a_content_type_is_compared_without_case_and_parameters() {
        for binary in ["application/octet-stream", "Application/Octet-Stream ; x=1"] {
            assert_eq!(read_as(binary, b"a"), Ok(Message::binary("a")), "{binary}");
        }
        for text in ["", "text/plain", "application/octet-streams", "application/json; v=1"] {
            assert_eq!(read_as(text, b"a"), Ok(Message::text("a")), "{text}");
            assert_eq!(read_as(text, b"\xff"), Ok(Message::binary(&b"\xff"[..])), "{text}");
        }
    }

    #[test]
    fn a_text_is_decoded_by_its_charset() {
        let read = |charset: &str, body: &'static [u8]| {
            read_as(&format!("text/plain; format=flowed; Charset={charset}"), body)
        };
        assert_eq!(read("ISO-8859-1", b"caf\xe9"), Ok(Message::text("caf\u{e9}")));
        assert_eq!(read("\"windows-1252\"", b"\x80 \x9f"), Ok(Message::text("\u{20ac} \u{178}")));
        assert_eq!(read("UTF-8", b"caf\xc3\xa9"), Ok(Message::text("caf\u{e9}")));
        for (charset, body) in [
            ("utf-16le", &b"\x3d\xd8\x00\xde"[..]),
            ("utf-16be", b"\xd8\x3d\xde\x00"),
            ("utf-16", b"\xfe\xff\xd8\x3d\xde\x00"),
        ] {
            assert_eq!(read(charset, body), Ok(Message::text("\u{1f600}")), "{charset}");
        }
        assert_eq!(read("utf-16", b"\x3d\xd8"), Err(ContentError::Damaged("UTF-16LE")));
        assert_eq!(read("utf-16", b"a"), Err(ContentError::Damaged("UTF-16LE")));
        assert_eq!(read("KOI8-R", b"\xc4\xc1"), Ok(Message::text("\u{434}\u{430}")));
        for unknown in ["UTF-7", "ISO-2022-KR"] {
            let refused = read(unknown, b"a").unwrap_err();
            assert_eq!(refused.status(), StatusCode::UNSUPPORTED_MEDIA_TYPE, "{unknown}");
        }
        let long = [0xe9; 60];
        let latin = headers(&[("content-type", "text/plain;charset=latin1")]);
        let long = super::read(&latin, Bytes::copy_from_slice(&long), 100);
        assert_eq!(long, Err(ContentError::TooLong(100)), "the text is longer as UTF-8");
    }

    #[test]
    fn a_body_in_utf_8_or_ascii_stays_as_it_is() {
        for content_type in ["text/plain", "text/plain;charset=utf-8", "text/plain;charset=ASCII"] {
            let text = "\u{feff}caf\u{e9}";
            assert_eq!(read_as(content_type, text.as_bytes()), Ok(Message::text(text)));
            for other in [&b"caf\xe9"[..], b"\xff\xfea\0"] {
                assert_eq!(read_as(content_type, other), Ok(Message::binary(other)));
            }
        }
    }

    #[test]
    fn a_compressed_body_is_decompressed_up_to_the_limit() {
        let zeros = zstd::bulk::compress(&[b'0'; 1000], 0).unwrap();
        let read = |coding: &str, limit_bytes| {
            let body = Bytes::from(zeros.clone());
            read(&headers(&[("content-encoding", coding)]), body, limit_bytes)
        };
        assert_eq!(read("Zstd", 1000), Ok(Message::text("0".repeat(1000))));
        assert_eq!(read("identity, zstd", 1000), Ok(Message::text("0".repeat(1000))));
        assert_eq!(read("zstd", 999), Err(ContentError::TooLong(999)));
        assert_eq!(read("gzip", 1000), Err(ContentError::Damaged("gzip")));
        let unzip = |body: &'static [u8], limit_bytes| {
            let gzip = headers(&[("content-encoding", "gzip")]);
            super::read(&gzip, Bytes::from_static(body), limit_bytes)
        };
        assert_eq!(unzip(HELLO, 24), Ok(Message::text("hello hello hello hello\n")));
        assert_eq!(unzip(HELLO, 23), Err(ContentError::TooLong(23)));
        assert_eq!(unzip(&HELLO[..HELLO.len() - 1], 24), Err(ContentError::Damaged("gzip")));
        for unknown in ["br", "gzip, zstd", "deflate"] {
            let refused = read(unknown, 1000).unwrap_err();
            assert_eq!(refused.status(), StatusCode::UNSUPPORTED_MEDIA_TYPE, "{unknown}");
        }
        assert!(!is_compressed(&headers(&[("content-encoding", "identity")])));
    }
}
