//! The host names under which a node answers HTTP requests (rule W6).
//!
//! A web site can point its own name at 127.0.0.1. A browser then treats a node on loopback as part
//! of that site, and only the `Host` header shows the difference. This is known as DNS rebinding.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use axum::http::header::HOST;
use axum::http::{HeaderMap, Uri};

/// The names that requests may have in `Host`, besides IP addresses and `localhost`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedHosts {
    any: bool,
    /// Whether the operator has listed names, which turns the check on for every node.
    is_explicit: bool,
    names: Arc<[String]>,
}

/// The refusal of a request for a name that the node was not given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the request is for a host name that this node does not know; use localhost or an IP address, \
     or add the name to --allowed-hosts"
)]
pub struct UnknownHost;

impl AllowedHosts {
    /// Parses host names, separated by commas or spaces. `*` allows all.
    ///
    /// # Errors
    ///
    /// The reason, if an entry is not a host name.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
        let mut any = false;
        let mut names = Vec::new();
        for entry in text.split(|c: char| c == ',' || c.is_whitespace()) {
            if entry == "*" {
                any = true;
            } else if !entry.chars().all(is_allowed) {
                return Err("expected host names without a scheme or a port, such as \
                     sprawl.example, or * alone for all");
            } else if !entry.is_empty() {
                names.push(entry.trim_end_matches('.').to_owned());
            }
        }
        Ok(Self { any, is_explicit: !names.is_empty(), names: names.into() })
    }

    /// Also allows the name that the node advertises.
    #[must_use]
    pub fn with_own_name(self, name: &str) -> Self {
        let own = name.trim_end_matches('.').to_owned();
        let names = self.names.iter().cloned().chain([own]).collect();
        Self { names, ..self }
    }

    /// Returns the names to check on a port, or `None` if it accepts all. `is_unguarded` says that
    /// only its loopback address protects the port.
    #[must_use]
    pub fn for_port(&self, is_unguarded: bool) -> Option<Self> {
        let is_checked = !self.any && (is_unguarded || self.is_explicit);
        is_checked.then(|| self.clone())
    }

    /// Checks the host of a request. Browsers always send one, so a request without one passes.
    pub(crate) fn check(&self, uri: &Uri, headers: &HeaderMap) -> Result<(), UnknownHost> {
        // HTTP/2 has the host in the URI.
        let in_uri = uri.authority().map(|authority| Ok(authority.as_str()));
        let in_headers = headers.get_all(HOST).into_iter().map(|value| value.to_str());
        let mut authorities = in_uri.into_iter().chain(in_headers);
        if authorities.all(|authority| authority.is_ok_and(|text| self.allows(text))) {
            Ok(())
        } else {
            Err(UnknownHost)
        }
    }

    fn allows(&self, authority: &str) -> bool {
        if let Some(rest) = authority.strip_prefix('[') {
            return rest.split_once(']').is_some_and(|(ip, _)| ip.parse::<Ipv6Addr>().is_ok());
        }
        let host = authority.split_once(':').map_or(authority, |(host, _port)| host);
        if host.is_empty() || host.parse::<Ipv4Addr>().is_ok() {
            return true;
        }
        let name = host.trim_end_matches('.');
        // Nobody can register a name below `localhost` (RFC 6761).
        let top_level = name.rsplit_once('.').map_or(name, |(_, last)| last);
        top_level.eq_ignore_ascii_case("localhost")
            || self.names.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_known_names_are_allowed() {
        let hosts = AllowedHosts::parse("Proxy.example, inner").expect("two names");
        let hosts = hosts.with_own_name("node-1");
        for allowed in [
            "127.0.0.1:9070",
            "[::1]:9070",
            "localhost",
            "app.LOCALHOST.:80",
            "proxy.example:8080",
            "inner",
            "node-1:9070",
        ] {
            assert!(hosts.allows(allowed), "{allowed}");
        }
        for other in [
            "other.example:9070",
            "localhost.example",
            "127.0.0.1.example",
            "notlocalhost",
            "a.proxy.example",
            "[other.example]",
        ] {
            assert!(!hosts.allows(other), "{other}");
        }
    }

    #[test]
    fn host_in_the_uri_is_checked_too() {
        let hosts = AllowedHosts::default();
        let headers = HeaderMap::new();
        assert_eq!(hosts.check(&Uri::from_static("/topics"), &headers), Ok(()));
        let uri = Uri::from_static("http://other.example/topics");
        assert_eq!(hosts.check(&uri, &headers), Err(UnknownHost));
    }

    #[test]
    fn guarded_port_is_checked_only_on_request() {
        for (text, unguarded, guarded) in
            [("", true, false), ("a", true, true), ("*", false, false)]
        {
            let hosts = AllowedHosts::parse(text).expect("valid").with_own_name("node-1");
            assert_eq!(hosts.for_port(true).is_some(), unguarded, "{text}");
            assert_eq!(hosts.for_port(false).is_some(), guarded, "{text}");
        }
    }

    #[test]
    fn entries_that_could_never_match_are_rejected() {
        for text in ["http://a.example", "a.example:80", "*.example"] {
            assert!(AllowedHosts::parse(text).is_err(), "{text}");
        }
    }
}
