//! The URL of a webhook or an S3 service.

use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::allow_list::Destination;
use crate::error::ConfigError;

/// An `http` or `https` URL without credentials. Requests use the parsed form, so they go to the
/// destination that was checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct HttpUrl {
    pub(crate) url: Url,
    pub(crate) destination: Destination,
}

impl TryFrom<String> for HttpUrl {
    type Error = ConfigError;

    fn try_from(text: String) -> Result<Self, ConfigError> {
        let url = Url::parse(&text)
            .map_err(|error| ConfigError::invalid(format!("the URL is invalid: {error}")))?;
        let default_port = match url.scheme() {
            "http" => 80,
            "https" => 443,
            _ => return Err(ConfigError::invalid("the URL must start with http:// or https://")),
        };
        if !url.username().is_empty() || url.password().is_some() {
            return Err(ConfigError::invalid("the URL must not hold a user name or a password"));
        }
        Ok(Self { destination: Destination::of_url(&url, default_port)?, url })
    }
}

impl From<HttpUrl> for String {
    fn from(url: HttpUrl) -> Self {
        url.url.into()
    }
}
