//! The console: a web page that uses the API, and is part of the crate.
//!
//! There is no build step: browsers receive the files of `page/` as they are. The page loads nothing else,
//! and its security policy forbids it. The files hold no secrets: every request for data needs a token.

use std::{borrow::Cow, sync::LazyLock};

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    response::{IntoResponse, Response},
    routing::get,
};
use http::{HeaderMap, HeaderValue, StatusCode, header};

use super::{problem::Problem, state::SharedState};
use crate::server::http::responses;

/// A file of the console.
pub(super) struct File {
    name: &'static str,
    content_type: HeaderValue,
    text: Cow<'static, str>,
    /// Its `ETag`, which is different for each version.
    etag: HeaderValue,
}

impl File {
    /// Prepares a file of the console for serving: computes its ETag, and picks its content type by the extension.
    fn new(name: &'static str, text: impl Into<Cow<'static, str>>) -> Self {
        let text = text.into();
        let etag = responses::entity_tag(&text);
        let content_type = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            _ => "text/javascript; charset=utf-8",
        };
        Self { name, content_type: HeaderValue::from_static(content_type), text, etag }
    }

    /// Returns the file, or `304 Not Modified` if the client has this version. Browsers may cache the file,
    /// but must check it each time, because a restarted node may serve another version.
    fn answer(&self, headers: &HeaderMap) -> Response {
        let mut response = if responses::is_known(headers, &self.etag) {
            StatusCode::NOT_MODIFIED.into_response()
        } else {
            Body::from(self.text.clone()).into_response()
        };
        let answer = response.headers_mut();
        answer.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        answer.insert(header::CONTENT_TYPE, self.content_type.clone());
        answer.insert(header::ETAG, self.etag.clone());
        response
    }
}

/// The page, which loads the other files.
const PAGE: &str = "index.html";

/// Embeds the named files of the folder `page/` in the binary.
macro_rules! files {
    ($($name:literal)*) => { [$(File::new($name, include_str!(concat!("page/", $name)))),*] };
}

/// The page and the files that it loads.
static FILES: LazyLock<Box<[File]>> = LazyLock::new(|| {
    Box::new(files! {
        "index.html" "console.css" "console.js" "api.js" "chart.js" "dom.js" "events.js" "format.js" "ledger.js"
        "live.js" "motes.js" "parts.js" "picture.js" "search.js" "warnings.js"
        "views/audit.js" "views/bridges.js" "views/calls.js" "views/configuration.js" "views/licence.js"
        "views/maps.js" "views/messages.js" "views/nodes.js" "views/overview.js" "views/refusals.js" "views/relay.js"
        "views/sessions.js" "views/statistics.js" "views/streams.js" "views/tables.js" "views/topics.js"
        "views/users.js"
    })
});

/// Returns `index.html`, with the path prefix `base` added to its links.
pub(super) fn below(base: &str) -> File {
    let page = include_str!("page/index.html");
    File::new(PAGE, page.replace("\"/console/", &format!("\"{base}/console/")))
}

/// Returns the routes `/` and `/console/{*file}`, which need no token.
pub(super) fn routes() -> Router<SharedState> {
    let page =
        async |State(state): State<SharedState>, headers: HeaderMap| state.page.answer(&headers);
    let named = async |Path(name): Path<String>, headers: HeaderMap| answer(&name, &headers);
    Router::new()
        .route("/", get(page))
        .route("/console/index.html", get(page))
        .route("/console/{*file}", get(named))
}

fn answer(name: &str, headers: &HeaderMap) -> Response {
    let file = FILES.iter().find(|file| file.name == name);
    file.map_or_else(|| Problem::missing("file").into_response(), |file| file.answer(headers))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;

    #[test]
    fn a_request_with_the_current_etag_gets_not_modified() {
        let first = answer("console.js", &HeaderMap::new());
        assert_eq!(first.status(), StatusCode::OK);
        assert_eq!(first.headers()[header::CONTENT_TYPE], "text/javascript; charset=utf-8");
        assert_eq!(first.headers()[header::CACHE_CONTROL], "no-cache");
        let etag = first.headers()[header::ETAG].clone();
        let known = HeaderMap::from_iter([(header::IF_NONE_MATCH, etag)]);
        assert_eq!(answer("console.js", &known).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(answer("console.css", &known).status(), StatusCode::OK);
        let any = HeaderMap::from_iter([(header::IF_NONE_MATCH, HeaderValue::from_static("*"))]);
        assert_eq!(answer("console.css", &any).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(answer("Cargo.toml", &known).status(), StatusCode::NOT_FOUND);
    }

    #[test]
    fn every_file_in_the_folder_is_served() {
        let folder = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src/control/page"));
        let mut written = BTreeSet::new();
        for below in ["", "views/"] {
            let entries = fs::read_dir(folder.join(below)).unwrap().map(Result::unwrap);
            let files = entries.filter(|entry| entry.file_name() != "views");
            written.extend(files.map(|file| format!("{below}{}", file.file_name().display())));
        }
        let served: BTreeSet<_> = FILES.iter().map(|file| file.name.to_owned()).collect();
        assert_eq!(served, written);
    }

    /// Searches the files for everything that could insert a value as markup, or load something from
    /// another host.
    #[test]
    fn no_file_inserts_markup_or_names_another_host() {
        let doors = [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "DOMParser",
            "srcdoc",
            "eval(",
            "new Function",
            "createContextualFragment",
            "javascript:",
            " style=",
            "setHTML",
        ];
        for file in FILES.iter() {
            for door in doors {
                assert!(!file.text.contains(door), "{} has {door}", file.name);
            }
            let elsewhere = file.text.replace("http://www.w3.org/2000/svg", "");
            assert!(!elsewhere.contains("://"), "{} names another host", file.name);
        }
    }
}
