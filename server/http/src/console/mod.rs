//! The files of the web console, embedded from `server/console/dist`, and how they are served.
//!
//! The bundle is committed, so that building the broker needs no Node.js. `make console` rebuilds
//! it.

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::LazyLock;

use axum::http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH,
    REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse as _, Response};

/// Allows only the console's own files and requests to its own node. Trusted Types make the
/// browser reject any attempt to parse a string as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
     require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embed {
    ($name:literal, $content_type:literal) => {
        Asset::new($name, $content_type, include_bytes!(concat!("../../../console/dist/", $name)))
    };
}

static PAGE: LazyLock<Asset> = LazyLock::new(|| embed!("index.html", "text/html; charset=utf-8"));

static FILES: LazyLock<[Asset; 4]> = LazyLock::new(|| {
    [
        embed!("console.js", "text/javascript; charset=utf-8"),
        embed!("console.css", "text/css; charset=utf-8"),
        embed!("icon.svg", "image/svg+xml"),
        embed!("licenses.txt", "text/plain; charset=utf-8"),
    ]
});

/// An embedded file.
#[derive(Debug)]
pub(crate) struct Asset {
    name: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
    /// The entity tag, with its quotes.
    tag: String,
}

/// Returns the console's HTML page.
pub(crate) fn page() -> &'static Asset {
    &PAGE
}

/// Returns the file with this name under `/console/`.
pub(crate) fn file(name: &str) -> Option<&'static Asset> {
    FILES.iter().find(|asset| asset.name == name)
}

/// Returns whether `Accept` names HTML, and does not rank JSON as high. Wildcards do not count, so
/// clients such as curl get JSON.
pub(crate) fn prefers_html(request: &HeaderMap) -> bool {
    let weight = |media_type: &str| {
        let weights = list_items(request, ACCEPT).filter_map(|item| {
            let mut parts = item.split(';').map(str::trim);
            parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
            Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
        });
        weights.fold(0.0, f32::max)
    };
    weight("text/html") > weight("application/json")
}

impl Asset {
    fn new(name: &'static str, content_type: &'static str, bytes: &'static [u8]) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(bytes);
        Self { name, content_type, bytes, tag: format!("\"{:016x}\"", hasher.finish()) }
    }

    /// Responds with the file, or with 304 if the client has this version.
    pub(crate) fn respond(&self, request: &HeaderMap) -> Response {
        // The tag is weak because compression changes the bytes. Browsers revalidate on each load,
        // so an upgrade of the node takes effect at once.
        let tag = format!("W/{}", self.tag);
        let headers = [
            (ETAG, tag.as_str()),
            (CACHE_CONTROL, "no-cache"),
            (CONTENT_SECURITY_POLICY, POLICY),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            // On plain HTTP, the API's same-origin check needs `Origin` or `Referer`.
            (REFERRER_POLICY, "same-origin"),
        ];
        let is_cached = list_items(request, IF_NONE_MATCH)
            .any(|cached| cached == "*" || cached.trim_start_matches("W/") == self.tag);
        if is_cached {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        (headers, [(CONTENT_TYPE, self.content_type)], self.bytes).into_response()
    }
}

/// Returns the comma-separated items of all headers with this name.
fn list_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, value.parse().expect("a header value"))])
    }

    #[test]
    fn only_clients_that_prefer_html_get_the_page() {
        for (accept, expected) in [
            ("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", true),
            ("application/json;q=0.5, TEXT/HTML", true),
            ("*/*", false),
            ("text/*", false),
            ("text/html;q=0", false),
            ("application/json, text/html", false),
            (";,q=,text/html;q=NaN", false),
        ] {
            assert_eq!(prefers_html(&header(ACCEPT, accept)), expected, "{accept}");
        }
        assert!(!prefers_html(&HeaderMap::new()));
    }

    #[test]
    fn a_cached_file_is_not_sent_again() {
        let script = file("console.js").expect("the script");
        let first = script.respond(&HeaderMap::new());
        assert_eq!(first.status(), StatusCode::OK);
        assert_eq!(first.headers()[CONTENT_TYPE], "text/javascript; charset=utf-8");
        let tag = first.headers()[ETAG].to_str().expect("an ASCII tag");
        let cached = header(IF_NONE_MATCH, &format!("\"other\", {tag}"));
        assert_eq!(script.respond(&cached).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(page().respond(&cached).status(), StatusCode::OK);
    }

    #[test]
    fn the_page_refers_only_to_embedded_files() {
        let html = std::str::from_utf8(page().bytes).expect("UTF-8");
        let references = html.split(" href=\"").skip(1).chain(html.split(" src=\"").skip(1));
        let paths: Vec<&str> = references.filter_map(|rest| rest.split('"').next()).collect();
        assert_eq!(paths.len(), 3, "{paths:?}");
        for path in paths {
            assert!(path.strip_prefix("console/").and_then(file).is_some(), "{path}");
        }
    }
}
