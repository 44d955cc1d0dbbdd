//! Compares a web origin with the address to which a request was sent, possibly through a proxy.

use http::Request;

/// Returns whether `origin`, a scheme and an authority, is the address that the client used.
///
/// The forwarded host and port count from any sender. The comparison only restrains web pages, and
/// a page of another origin cannot set them without a preflight request, which lacks them. With
/// `checks_scheme`, a plain page differs from an address that the proxy serves with TLS.
pub fn is_same_origin<B>(origin: &str, request: &Request<B>, checks_scheme: bool) -> bool {
    // The proxy that is nearest to the client writes the first entry.
    let first =
        |name: &str| request.headers().get(name)?.to_str().ok()?.split(',').next().map(str::trim);
    let Some((scheme, authority)) = origin.split_once("://") else { return false };
    let is_secure =
        |scheme: &str| ["https", "wss"].iter().any(|one| scheme.eq_ignore_ascii_case(one));
    if checks_scheme && first("x-forwarded-proto").is_some_and(is_secure) && !is_secure(scheme) {
        return false;
    }
    let default_port = if is_secure(scheme) { "443" } else { "80" };
    let (name, port) = split_port(authority, default_port);
    let own = request.uri().authority().map(|host| host.as_str()).or_else(|| first("host"));
    [own, first("x-forwarded-host")].into_iter().flatten().any(|host| {
        let used = split_port(host, first("x-forwarded-port").unwrap_or(default_port));
        host.eq_ignore_ascii_case(authority)
            || (used.0.eq_ignore_ascii_case(name) && used.1 == port)
    })
}

fn split_port<'a>(authority: &'a str, default: &'a str) -> (&'a str, &'a str) {
    // The colons of an IPv6 address in brackets do not start a port.
    if authority.ends_with(']') {
        return (authority, default);
    }
    authority.rsplit_once(':').unwrap_or((authority, default))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_headers_restore_the_address_that_the_browser_used() {
        for (origin, (name, value), is_same) in [
            ("http://a.test:8080", ("for", "192.0.2.1"), false),
            ("http://a.test:8080", ("host", "A.test:8080, inner"), true),
            ("http://a.test:8081", ("host", "a.test:8080"), false),
            ("http://a.test:8080", ("port", "8080"), true),
            ("http://b.test:8080", ("port", "8080"), false),
            ("http://[::1]", ("host", "[::1]:80"), true),
            ("https://a.test", ("proto", "https"), true),
            ("http://a.test", ("proto", "https"), false),
            ("null", ("host", "null"), false),
        ] {
            let request = Request::builder().header("host", "a.test");
            let request = request.header(format!("x-forwarded-{name}"), value).body(());
            assert_eq!(
                is_same_origin(origin, &request.expect("valid"), true),
                is_same,
                "{origin} {name}"
            );
        }
    }
}
