//! Serves the files of the client script for browsers, unless the application has a route at their
//! path.
//!
//! The source is the modules in `script/parts`. The files in `script/served` are generated from them and committed, so
//! that a build needs no Node.js. `npm run --prefix tests/clients fix` writes them.

use std::{io::Read, sync::LazyLock};

use bytes::Bytes;
use flate2::{Compression, read::GzEncoder};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use super::{
    Body,
    http::{gzip, responses},
};

/// A file of the client script.
struct File {
    path: &'static str,
    kind: HeaderValue,
    text: Bytes,
    gzipped: Bytes,
    /// The entity tag, which differs for each version of the file.
    tag: HeaderValue,
}

impl File {
    /// Prepares a file that is served at `path` with the content type `kind`: computes its ETag and its gzipped form.
    fn new(path: &'static str, kind: &'static str, text: String) -> Self {
        let tag = responses::entity_tag(&text);
        let mut gzipped = Vec::new();
        let packed = GzEncoder::new(text.as_bytes(), Compression::best()).read_to_end(&mut gzipped);
        packed.expect("memory can be compressed");
        Self {
            path,
            kind: HeaderValue::from_static(kind),
            text: text.into(),
            gzipped: gzipped.into(),
            tag,
        }
    }
}

static FILES: LazyLock<[File; 4]> = LazyLock::new(|| {
    let module = include_str!("script/exosphere.mjs").replace("./parts/api.js", "./exosphere.js");
    [
        File::new("/exosphere.js", JAVASCRIPT, MINIFIED.to_owned()),
        File::new("/exosphere.readable.js", JAVASCRIPT, READABLE.to_owned()),
        File::new("/exosphere.mjs", JAVASCRIPT, module),
        File::new("/exosphere.d.ts", TEXT, include_str!("script/exosphere.d.ts").to_owned()),
    ]
});

/// Answers a request for a file of the script. Returns `None` for any other request.
///
/// Browsers may cache the file, but must ask each time whether it has changed, because a restarted
/// node may have another version.
pub(super) fn answer(method: &Method, path: &str, headers: &HeaderMap) -> Option<Response<Body>> {
    let file = FILES.iter().find(|file| file.path == path)?;
    if !matches!(*method, Method::GET | Method::HEAD) {
        return None;
    }
    let mut response = Response::new(Body::from(file.text.clone()));
    let mut tag = file.tag.clone();
    if gzip::is_accepted(headers) {
        *response.body_mut() = Body::from(file.gzipped.clone());
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        // Weak, because the bytes differ from those of the plain file.
        tag = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat()).unwrap_or(tag);
    }
    if responses::is_known(headers, &file.tag) {
        response = Response::new(Body::default());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    let answer = response.headers_mut();
    responses::common(answer);
    for uncached in [header::EXPIRES, header::PRAGMA] {
        answer.remove(uncached);
    }
    answer.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    answer.insert(header::CONTENT_TYPE, file.kind.clone());
    answer.insert(header::ETAG, tag);
    answer.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    Some(response)
}

const MINIFIED: &str = include_str!("script/served/exosphere.js");
const READABLE: &str = include_str!("script/served/exosphere.readable.js");

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn a_browser_downloads_each_version_of_the_script_once() {
        let ask = |path: &str, tag: Option<&HeaderValue>| {
            let tags = tag.map(|tag| (header::IF_NONE_MATCH, tag.clone()));
            answer(&Method::GET, path, &HeaderMap::from_iter(tags))
        };
        let first = ask("/exosphere.js", None).unwrap();
        let tag = first.headers()[header::ETAG].clone();
        assert_eq!(first.headers()[header::CONTENT_TYPE], JAVASCRIPT);
        assert_eq!(first.headers()[header::CACHE_CONTROL], "no-cache");
        assert_eq!(first.headers()[header::X_CONTENT_TYPE_OPTIONS], "nosniff");
        let script = first.into_body().collect().await.unwrap().to_bytes();
        assert!(script.starts_with(b"// exosphere.js: "));

        let again = ask("/exosphere.js", Some(&tag)).unwrap();
        assert_eq!(again.status(), StatusCode::NOT_MODIFIED);
        assert!(again.into_body().collect().await.unwrap().to_bytes().is_empty());
        let other = ask("/exosphere.mjs", Some(&tag)).unwrap();
        assert_eq!(other.status(), StatusCode::OK);
        let readable = ask("/exosphere.readable.js", Some(&tag)).unwrap();
        let source = readable.into_body().collect().await.unwrap().to_bytes();
        assert!(source.starts_with(b"// exosphere.js: "));
        assert!(source.len() > script.len());

        let accepting = |value| {
            HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(value))])
        };
        assert!(!gzip::is_accepted(&accepting("gzip;Q=0")));
        let mut headers = accepting("gzip");
        headers.insert(header::IF_NONE_MATCH, tag);
        let known = answer(&Method::GET, "/exosphere.js", &headers).unwrap();
        assert!(!known.headers().contains_key(header::CONTENT_ENCODING));

        assert!(ask("/exosphere.css", None).is_none());
        assert!(answer(&Method::POST, "/exosphere.js", &HeaderMap::new()).is_none());
    }
}
