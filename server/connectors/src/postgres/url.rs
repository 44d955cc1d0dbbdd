//! The URL of a PostgreSQL database.

use percent_encoding::percent_decode_str;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::allow_list::Destination;
use crate::environment::Environment;
use crate::error::ConfigError;
use crate::secrets::SecretName;
use crate::tls::CaPem;

const DEFAULT_PORT: u16 = 5432;
const HOSTS_MAX: usize = 16;
const CA_FILE_BYTES_MAX: u64 = 4 << 20;

/// `postgres://USER@HOST[:PORT][,HOST[:PORT]...]/DATABASE[?PARAMETERS]`. Most of libpq's parameters
/// are refused, because they could name another host, a password or any file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct PostgresUrl {
    text: String,
    /// The first host.
    pub(crate) destination: Destination,
    other_hosts: Vec<Destination>,
    pub(super) user: String,
    pub(super) database: String,
    pub(super) ssl_mode: SslMode,
    /// Whether a primary whose transactions are read-only by default is skipped, like a standby.
    pub(super) needs_writes: bool,
    ca_file: Option<SecretName>,
}

/// The values of libpq's `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SslMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl PostgresUrl {
    /// Checks that this node allows every host, and has the file of certificate authorities.
    pub(crate) async fn check(&self, environment: &Environment) -> Result<(), ConfigError> {
        self.hosts().try_for_each(|host| environment.allow_list.check(host))?;
        self.read_ca_file(environment).await.map(drop)
    }

    /// Checks the URL against the option `ca_pem`.
    pub(super) fn check_trust(&self, ca_pem: Option<&CaPem>) -> Result<(), ConfigError> {
        match (ca_pem, &self.ca_file) {
            (Some(_), Some(_)) => Err(ConfigError::invalid("give either ca_pem or sslrootcert")),
            // Anyone can get a certificate for some name from a public authority.
            (None, None) if self.ssl_mode == SslMode::VerifyCa => {
                Err(ConfigError::invalid("sslmode=verify-ca needs ca_pem or sslrootcert"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &Destination> {
        std::iter::once(&self.destination).chain(&self.other_hosts)
    }

    pub(super) async fn read_ca_file(
        &self,
        environment: &Environment,
    ) -> Result<Option<CaPem>, ConfigError> {
        let Some(name) = &self.ca_file else { return Ok(None) };
        let file = environment.secrets.read_up_to(name, CA_FILE_BYTES_MAX).await?;
        let pem = CaPem::try_from(file.expose().to_owned());
        pem.map(Some).map_err(|_| name.error("must hold PEM certificates, and no private key"))
    }

    fn set_parameter(&mut self, name: &str, value: &str) -> Result<(), ConfigError> {
        match (name, value) {
            ("sslmode", "disable") => self.ssl_mode = SslMode::Disable,
            ("sslmode", "allow") => self.ssl_mode = SslMode::Allow,
            ("sslmode", "prefer") => self.ssl_mode = SslMode::Prefer,
            ("sslmode", "require") => self.ssl_mode = SslMode::Require,
            ("sslmode", "verify-ca") => self.ssl_mode = SslMode::VerifyCa,
            ("sslmode", "verify-full") => self.ssl_mode = SslMode::VerifyFull,
            ("sslrootcert", file) => self.ca_file = Some(SecretName::try_from(file.to_owned())?),
            ("target_session_attrs", "primary") => self.needs_writes = false,
            ("target_session_attrs", "read-write") => self.needs_writes = true,
            _ => {
                return Err(ConfigError::invalid(
                    "the URL's parameters are sslmode (disable, allow, prefer, require, verify-ca \
                     or verify-full), sslrootcert, and target_session_attrs (primary or \
                     read-write)",
                ));
            }
        }
        Ok(())
    }
}

impl TryFrom<String> for PostgresUrl {
    type Error = ConfigError;

    fn try_from(text: String) -> Result<Self, ConfigError> {
        let (start, hosts, end) = split_at_hosts(&text).ok_or_else(malformed)?;
        // The library reads only URLs with one host.
        let urls = hosts.split(',').map(|host| Url::parse(&format!("{start}{host}{end}")));
        let urls = urls.collect::<Result<Vec<Url>, _>>().map_err(|_| malformed())?;
        let (url, others) = urls.split_first().ok_or_else(malformed)?;
        if !matches!(url.scheme(), "postgres" | "postgresql") || url.fragment().is_some() {
            return Err(malformed());
        }
        if url.password().is_some() {
            return Err(ConfigError::invalid(
                "the URL must not hold a password; use password_secret",
            ));
        }
        if urls.len() > HOSTS_MAX {
            return Err(ConfigError::invalid(format!("the URL may have {HOSTS_MAX} hosts")));
        }
        let other_hosts = others.iter().map(|other| Destination::of_url(other, DEFAULT_PORT));
        let mut parsed = Self {
            text: if others.is_empty() { url.to_string() } else { text.clone() },
            destination: Destination::of_url(url, DEFAULT_PORT)?,
            other_hosts: other_hosts.collect::<Result<_, _>>()?,
            user: decode(url.username())?,
            database: decode(url.path().strip_prefix('/').unwrap_or_default())?,
            ssl_mode: SslMode::VerifyFull,
            needs_writes: false,
            ca_file: None,
        };
        for (name, value) in url.query_pairs() {
            parsed.set_parameter(&name, &value)?;
        }
        Ok(parsed)
    }
}

impl From<PostgresUrl> for String {
    fn from(url: PostgresUrl) -> Self {
        url.text
    }
}

/// Returns the text before the hosts, the hosts, and the text after them.
fn split_at_hosts(text: &str) -> Option<(&str, &str, &str)> {
    let authority = text.find("://")? + "://".len();
    let end = authority + text[authority..].find(['/', '?', '#'])?;
    let start = text[..end].rfind('@')? + 1;
    Some((&text[..start], &text[start..end], &text[end..]))
}

fn decode(part: &str) -> Result<String, ConfigError> {
    let part = percent_decode_str(part).decode_utf8().ok();
    let part = part.filter(|part| !part.is_empty() && !part.contains(char::is_control));
    part.map(String::from).ok_or_else(malformed)
}

fn malformed() -> ConfigError {
    ConfigError::invalid("the URL must have the form postgres://USER@HOST:PORT/DATABASE")
}
