//! The URL of a PostgreSQL database.

use percent_encoding::percent_decode_str;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::allow_list::Destination;
use crate::error::ConfigError;

const DEFAULT_PORT: u16 = 5432;

/// `postgres://USER@HOST[:PORT]/DATABASE[?sslmode=MODE]`. Other parameters are refused, because
/// they could name another host, a password or a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct PostgresUrl {
    text: String,
    pub(crate) destination: Destination,
    pub(super) user: String,
    pub(super) database: String,
    pub(super) uses_tls: bool,
}

impl TryFrom<String> for PostgresUrl {
    type Error = ConfigError;

    fn try_from(text: String) -> Result<Self, ConfigError> {
        let malformed = || {
            ConfigError::invalid("the URL must have the form postgres://USER@HOST:PORT/DATABASE")
        };
        let decode = |part: &str| {
            let part = percent_decode_str(part).decode_utf8().ok();
            let part = part.filter(|part| !part.is_empty() && !part.contains(char::is_control));
            part.map(String::from).ok_or_else(malformed)
        };
        let url = Url::parse(&text).map_err(|_| malformed())?;
        if !matches!(url.scheme(), "postgres" | "postgresql") || url.fragment().is_some() {
            return Err(malformed());
        }
        if url.password().is_some() {
            return Err(ConfigError::invalid(
                "the URL must not hold a password; use password_secret",
            ));
        }
        let uses_tls = match url.query() {
            None | Some("sslmode=verify-full") => true,
            Some("sslmode=disable") => false,
            Some(_) => {
                return Err(ConfigError::invalid(
                    "the URL's only parameter is sslmode, which is verify-full or disable",
                ));
            }
        };
        Ok(Self {
            destination: Destination::of_url(&url, DEFAULT_PORT)?,
            user: decode(url.username())?,
            database: decode(url.path().strip_prefix('/').unwrap_or_default())?,
            uses_tls,
            text: url.into(),
        })
    }
}

impl From<PostgresUrl> for String {
    fn from(url: PostgresUrl) -> Self {
        url.text
    }
}
