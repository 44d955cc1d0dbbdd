//! The web origins that an operator allows with `--cors-origins`.

use std::sync::Arc;

/// The origins whose pages may use the API from a browser. The default allows none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedOrigins {
    any: bool,
    /// The allowed origins, normalized as browsers send them: in lower case, without a default
    /// port.
    listed: Arc<[String]>,
}

impl AllowedOrigins {
    /// Parses origins such as `https://app.example`, separated by commas or spaces. `*` allows all.
    ///
    /// # Errors
    ///
    /// The reason, if an entry is not an origin.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let entries = text.split(|c: char| c == ',' || c.is_whitespace());
        let (any, listed): (Vec<&str>, Vec<&str>) =
            entries.filter(|entry| !entry.is_empty()).partition(|entry| *entry == "*");
        let listed = listed.into_iter().map(normalize).collect::<Result<_, _>>()?;
        Ok(Self { any: !any.is_empty(), listed })
    }

    /// Returns whether pages of `origin` may use the API.
    #[must_use]
    pub fn allows(&self, origin: &str) -> bool {
        self.any || self.lists(origin)
    }

    /// Returns whether `origin` is allowed by name, and not only by `*`.
    #[must_use]
    pub fn lists(&self, origin: &str) -> bool {
        self.listed.iter().any(|listed| listed.eq_ignore_ascii_case(origin))
    }

    /// Returns whether no origin is allowed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.any && self.listed.is_empty()
    }
}

fn normalize(entry: &str) -> Result<String, &'static str> {
    const EXPECTED: &str = "expected a scheme, a host and an optional port, without a path, such \
         as https://app.example or http://localhost:3000";
    if entry.contains('*') {
        return Err("* cannot be part of an origin; list each origin, or give * alone for all");
    }
    let entry = entry.strip_suffix('/').unwrap_or(entry).to_ascii_lowercase();
    let (scheme, authority) = entry.split_once("://").ok_or(EXPECTED)?;
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => {
            (host, Some(port.parse::<u16>().map_err(|_| EXPECTED)?))
        }
        Some(_) | None => (authority, None),
    };
    let consists_of = |part: &str, extra: &str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => consists_of(host, ".-_"),
    };
    if !is_host || !consists_of(scheme, "+-.") {
        return Err(EXPECTED);
    }
    Ok(match (scheme, port) {
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_normalized_like_in_browsers() {
        let text = "HTTPS://App.example:443/, http://localhost:3000 http://[::1]";
        let origins = AllowedOrigins::parse(text).expect("three origins");
        for allowed in ["https://app.example", "http://localhost:3000", "http://[::1]"] {
            assert!(origins.allows(allowed), "{allowed}");
        }
        for other in ["http://app.example", "https://app.example.org", "http://localhost", "null"] {
            assert!(!origins.allows(other), "{other}");
        }
        let all = AllowedOrigins::parse("*").expect("a wildcard");
        assert!(all.allows("https://any.example") && !all.lists("https://any.example"));
    }

    #[test]
    fn entries_that_could_never_match_are_rejected() {
        for text in ["app.example", "https://a/b", "https://*.a", "null", "http://", "http://a:x"] {
            assert!(AllowedOrigins::parse(text).is_err(), "{text}");
        }
    }
}
