//! The destinations that the operator lets connectors reach.

use std::fmt;
use std::str::FromStr;

use reqwest::Url;

use crate::error::ConfigError;

/// A host and a port, written `HOST:PORT`. An IPv6 address is in brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// The host as a URL has it: in lower case, or an address in its standard form.
    host: String,
    port: u16,
}

impl Destination {
    /// Returns the destination of a URL that has a host.
    pub(crate) fn of_url(url: &Url, default_port: u16) -> Result<Self, ConfigError> {
        let host = url.host_str().unwrap_or_default();
        format!("{host}:{}", url.port().unwrap_or(default_port)).parse()
    }

    /// Returns the name or address to connect to, without brackets.
    pub(crate) fn host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }
}

impl FromStr for Destination {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let invalid = || {
            ConfigError::invalid(
                "a destination is HOST:PORT without wildcards, such as db.example.com:5432",
            )
        };
        let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
        let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(invalid)?;
        let is_address = host.starts_with('[') && host.ends_with(']');
        let extra = if is_address { "[]:." } else { "-_." };
        if !host.chars().all(|c| c.is_ascii_alphanumeric() || extra.contains(c)) {
            return Err(invalid());
        }
        let url = Url::parse(&format!("http://{host}/")).map_err(|_| invalid())?;
        Ok(Self { host: url.host_str().ok_or_else(invalid)?.to_owned(), port })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The allowed destinations. The default allows none.
///
/// Hosts are compared as written, before they are resolved: an entry for a name does not allow its
/// address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList(Vec<Destination>);

impl AllowList {
    /// Creates a list that allows exactly these destinations.
    pub fn new(destinations: impl IntoIterator<Item = Destination>) -> Self {
        Self(destinations.into_iter().collect())
    }

    /// Checks that a destination is on the list.
    ///
    /// # Errors
    ///
    /// [`ConfigError::NotAllowed`] if it is not.
    pub fn check(&self, destination: &Destination) -> Result<(), ConfigError> {
        if self.0.contains(destination) {
            return Ok(());
        }
        Err(ConfigError::NotAllowed(destination.to_string()))
    }
}
