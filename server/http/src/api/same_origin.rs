//! Rejects cross-site browser requests. Without this check, any web page could use every node that
//! the browser can reach, including nodes on localhost.
//!
//! Browsers send Fetch Metadata (`Sec-Fetch-*`) only to HTTPS and loopback addresses. Elsewhere,
//! `Origin` identifies the page, or `Referer` for plain GETs such as that of an image. Other
//! clients send none of these headers.

use axum::extract::Request;
use axum::http::Method;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::clients::{Refusal, is_same_origin};
use sprawl_server_service::origins::AllowedOrigins;

use crate::problem::{Kind, Problem};

/// Checks that a request does not come from a page of another origin.
///
/// # Errors
///
/// 403 for an unknown host name, which may be that of such a page. Otherwise 403, unless the page's
/// origin is allowed or the request is a link to a read-only endpoint.
pub(super) fn check(request: &Request, origins: &AllowedOrigins) -> Result<(), Problem> {
    let permit = super::connection(request.extensions());
    if let Err(error) = permit.check_host(request.uri(), request.headers()) {
        return Err(Problem::new(Kind::Foreign, error.to_string()));
    }
    if !is_foreign(request, origins) {
        return Ok(());
    }
    let detail = "cross-origin browser request rejected; only pages from this address and from the \
         origins in --cors-origins are allowed. A proxy must pass on the browser's host and port, \
         in Host or X-Forwarded-Host";
    permit.connection.refuse(Refusal::Origin, &detail);
    Err(Problem::new(Kind::Foreign, detail))
}

fn is_foreign(request: &Request, origins: &AllowedOrigins) -> bool {
    let text = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or(""));
    let page = text("origin").or_else(|| text("referer").and_then(origin_of));
    let is_cross_origin = match (text("sec-fetch-site"), page) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(page)) => {
            let permit = request.extensions().get::<ConnectionPermit>();
            !is_same_origin(page, request, permit.is_some_and(|one| one.connection.is_from_proxy()))
        }
        (None, None) => false,
    };
    if !is_cross_origin || page.is_some_and(|page| origins.allows(page)) {
        return false;
    }
    // The console's files are public. Behind a misconfigured proxy, it can then show the error.
    if request.method() == Method::GET && request.uri().path().starts_with("/console/") {
        return false;
    }
    let is_navigation = match text("sec-fetch-mode") {
        Some(mode) => mode == "navigate",
        None => text("upgrade-insecure-requests").is_some() && text("origin").is_none(),
    };
    // A frame or a redirect is a navigation too, and needs no click.
    !(is_navigation && request.method() == Method::GET && !may_lease(request.uri().path()))
}

/// Returns the scheme and authority of an absolute URL.
fn origin_of(url: &str) -> Option<&str> {
    let start = url.find("://")? + "://".len();
    Some(url[start..].find(['/', '?', '#']).map_or(url, |end| &url[..start + end]))
}

/// Returns whether a GET of this path may lease messages: any path below a subscription.
fn may_lease(path: &str) -> bool {
    path.strip_prefix("/subscriptions/").is_some_and(|rest| rest.contains('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PULL: &str = "/subscriptions/s/messages";

    fn foreign(method: &str, path: &str, headers: &[(&str, &str)]) -> bool {
        let mut request = Request::builder().method(method).uri(path).header("host", "node:9070");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(axum::body::Body::empty()).expect("a request");
        is_foreign(&request, &AllowedOrigins::parse("http://app.example").expect("an origin"))
    }

    #[test]
    fn only_cross_site_browser_requests_are_rejected() {
        assert!(!foreign("POST", "/", &[]), "not a browser");
        assert!(!foreign("POST", "/", &[("origin", "http://node:9070")]));
        assert!(foreign("POST", "/", &[("origin", "http://evil.example")]));
        assert!(foreign("GET", "/", &[("origin", "null")]), "a file, or a sandbox");
        assert!(!foreign("POST", "/", &[("sec-fetch-site", "same-origin")]));
        let elsewhere = ("sec-fetch-site", "cross-site");
        assert!(foreign("GET", "/", &[elsewhere, ("sec-fetch-mode", "cors")]));
        assert!(!foreign("GET", "/", &[elsewhere, ("sec-fetch-mode", "navigate")]));
        assert!(foreign("POST", "/", &[elsewhere, ("sec-fetch-mode", "navigate")]));
    }

    #[test]
    fn the_referer_identifies_a_page_on_plain_http() {
        assert!(foreign("GET", PULL, &[("referer", "http://other.example/")]));
        assert!(foreign("GET", PULL, &[("referer", "http://other.example/http://node:9070")]));
        assert!(!foreign("GET", PULL, &[("referer", "http://node:9070/?a=b")]));
    }

    #[test]
    fn a_link_may_read_but_not_lease() {
        let plain = [("referer", "http://other.example/"), ("upgrade-insecure-requests", "1")];
        let secure = [("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")];
        for link in [plain, secure] {
            assert!(!foreign("GET", "/subscriptions/s", &link));
            assert!(foreign("GET", PULL, &link));
        }
    }

    #[test]
    fn allowed_origins_are_accepted() {
        let elsewhere = ("sec-fetch-site", "cross-site");
        let referer = ("referer", "http://app.example/page");
        assert!(!foreign("POST", "/publish", &[elsewhere, ("origin", "http://app.example")]));
        assert!(!foreign("GET", PULL, &[referer]));
        assert!(foreign("GET", PULL, &[referer, ("origin", "http://other.example")]));
    }
}
