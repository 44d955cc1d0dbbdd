//! The headers that a webhook sink adds to its requests.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

use crate::error::ConfigError;
use crate::secrets::{SecretName, Secrets};

/// The maximum number of added headers.
const HEADERS_MAX: usize = 32;
/// The headers that frame, route or sign a request. Another `Host` would evade the allow list.
const RESERVED: [&str; 15] = [
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "host",
    "idempotency-key",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
];
/// The headers whose values are always credentials. The API shows plain values.
const CREDENTIALS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];

/// The options `headers` and `secret_headers`.
pub(crate) struct AddedHeaders<'a> {
    pub(crate) plain: &'a BTreeMap<String, String>,
    pub(crate) secret: &'a BTreeMap<String, SecretName>,
}

impl AddedHeaders<'_> {
    pub(crate) fn count(&self) -> usize {
        self.plain.len() + self.secret.len()
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if self.count() > HEADERS_MAX {
            return Err(ConfigError::invalid(format!("a webhook can add {HEADERS_MAX} headers")));
        }
        let mut seen = BTreeSet::new();
        for name in self.plain.keys().chain(self.secret.keys()) {
            if !seen.insert(parse_name(name)?.to_string()) {
                return Err(invalid(name, "is set twice"));
            }
        }
        self.parse_plain().map(drop)
    }

    /// Returns all headers, with the current values of the secrets.
    pub(crate) async fn read(&self, secrets: &Secrets) -> Result<HeaderMap, ConfigError> {
        let mut headers = self.parse_plain()?;
        for (name, secret) in self.secret {
            let mut value = HeaderValue::from_str(secrets.read(secret).await?.expose())
                .map_err(|_| secret.error("has a control character, which no header can carry"))?;
            value.set_sensitive(true);
            headers.insert(parse_name(name)?, value);
        }
        Ok(headers)
    }

    fn parse_plain(&self) -> Result<HeaderMap, ConfigError> {
        let mut headers = HeaderMap::new();
        for (text, value) in self.plain {
            let name = parse_name(text)?;
            if CREDENTIALS.contains(&name.as_str()) {
                return Err(invalid(text, "is a credential; name its file in secret_headers"));
            }
            let value = value.parse().map_err(|_| invalid(text, "has a control character"))?;
            headers.insert(name, value);
        }
        Ok(headers)
    }
}

fn parse_name(text: &str) -> Result<HeaderName, ConfigError> {
    // The text is not repeated: it may be a whole header, with its value.
    let name: HeaderName =
        text.parse().map_err(|_| ConfigError::invalid("the name of a header is invalid"))?;
    if RESERVED.contains(&name.as_str()) {
        return Err(invalid(text, "is set by the connector"));
    }
    Ok(name)
}

fn invalid(name: &str, reason: &str) -> ConfigError {
    ConfigError::invalid(format!("header {name} {reason}"))
}
