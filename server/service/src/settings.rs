//! The settings and limits that a server is started with.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::access::SecretHash;
use sprawl_core::insight::thresholds::Thresholds;
use sprawl_io::certificates::CertificateSource;
use sprawl_io::peer::PeerSecurity;

use crate::auth::external::{PasswordVerifier, TokenVerifier};
use crate::host::Host;
use crate::hosts::AllowedHosts;
use crate::origins::AllowedOrigins;

/// Maximum size of a request head (request line and headers) in bytes.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum number of headers in a request.
pub const HEADERS_MAX: usize = 100;
/// Default limit on the concurrent connections of the MQTT listener.
pub const MQTT_CONNECTIONS_DEFAULT: usize = 50_000;

/// Settings of the HTTP server.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's advertised address, as `host:port`.
    pub address: String,
    /// Random seed for the ids that the server generates when a client gives none.
    pub entropy: [u8; 32],
    /// Source of host statistics for `/metrics` and `/health`; `None` in simulation.
    pub host: Option<Arc<dyn Host>>,
    /// Resource limits and timeouts.
    pub limits: Limits,
    /// Whether the node stores data only in memory, and loses it on exit.
    pub in_memory: bool,
}

/// The optional features of a server. By default, all are off.
#[derive(Clone, Debug, Default)]
pub struct Features {
    /// The web origins whose pages may use the API.
    pub origins: AllowedOrigins,
    /// Settings of prediction and advice, which need `monitor`; `None` turns them off.
    pub insight: Option<InsightSettings>,
    /// Settings of the metrics history; `None` turns it off.
    pub monitor: Option<MonitorSettings>,
    /// Settings of authentication and the audit log.
    pub security: SecuritySettings,
}

/// A host name or IP address, and a port, at which clients reach a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvertisedAddress {
    /// The host name or IP address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl std::fmt::Display for AdvertisedAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl std::str::FromStr for AdvertisedAddress {
    type Err = std::num::ParseIntError;

    /// Parses the output of `Display`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
        Ok(Self { host: host.trim_matches(['[', ']']).to_owned(), port: port.parse()? })
    }
}

/// The security features of a server. By default, all are off.
#[derive(Clone, Debug, Default)]
pub struct SecuritySettings {
    /// TLS for clients.
    #[cfg(not(madsim))]
    pub tls: Option<Arc<crate::tls::ClientTls>>,
    /// The certificates that metrics and health checks report on.
    pub certificates: Vec<Arc<dyn CertificateSource>>,
    /// The keys and TLS between nodes, which metrics report on.
    pub peer: Option<PeerSecurity>,
    /// The hash of the admin token, which turns authentication on.
    pub admin_token: Option<SecretHash>,
    /// The lifetime of a session; `None` means 12 hours.
    pub session_ttl: Option<Duration>,
    /// The verifier of OpenID Connect tokens.
    pub oidc: Option<Arc<dyn TokenVerifier>>,
    /// The verifier of LDAP passwords.
    pub ldap: Option<Arc<dyn PasswordVerifier>>,
    /// The host names under which clients may reach the node.
    pub allowed_hosts: AllowedHosts,
    /// The destinations of the audit log.
    pub audit: AuditSettings,
    /// The destinations and secrets that connectors may use.
    pub connectors: sprawl_connectors::Environment,
}

impl SecuritySettings {
    /// Returns whether clients must authenticate.
    #[must_use]
    pub fn requires_authentication(&self) -> bool {
        self.admin_token.is_some() || self.oidc.is_some() || self.ldap.is_some()
    }

    /// Returns whether clients must use TLS.
    #[must_use]
    pub fn requires_tls(&self) -> bool {
        #[cfg(not(madsim))]
        if let Some(tls) = &self.tls {
            return !tls.allows_plain();
        }
        false
    }
}

/// The destinations of the audit log. Without any, it is off.
#[derive(Clone, Debug, Default)]
pub struct AuditSettings {
    /// Whether events are published to the topic `_audit`.
    pub has_topic: bool,
    /// The file to which events are appended.
    pub file: Option<PathBuf>,
}

#[cfg(not(madsim))]
impl AuditSettings {
    /// Opens an audit file for appending. Only its owner can read a new one.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be created or written.
    pub fn open_file(path: &std::path::Path) -> std::io::Result<std::fs::File> {
        use std::os::unix::fs::OpenOptionsExt as _;
        std::fs::File::options().append(true).create(true).mode(0o600).open(path)
    }
}

/// Settings of the metrics history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MonitorSettings {
    /// Maximum memory of the history in bytes.
    pub history_bytes_max: usize,
    /// The network interfaces to measure; empty for all.
    pub interfaces: Vec<String>,
    /// Maximum number of topics with their own Prometheus series.
    pub topic_series_max: usize,
    /// The directory in which the history is saved; `None` keeps it only in memory.
    pub directory: Option<PathBuf>,
}

impl Default for MonitorSettings {
    fn default() -> Self {
        Self {
            history_bytes_max: 32 << 20,
            interfaces: Vec::new(),
            topic_series_max: 100,
            directory: None,
        }
    }
}

/// Resource limits and timeouts of the HTTP server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of one request body in bytes.
    pub body_bytes_max: usize,
    /// Maximum total size of all buffered request bodies in bytes. One client may use at most half;
    /// further requests are rejected.
    pub bodies_bytes_max: usize,
    /// Time allowed for receiving a request body.
    pub body_wait_max: Duration,
    /// Time allowed for receiving a request head. This is also the idle timeout of a connection.
    pub head_wait_max: Duration,
    /// Time after which a connection is closed if the client does not read its response.
    pub write_wait_max: Duration,
    /// Maximum number of concurrent connections. Further ones wait in the listen backlog.
    pub connections_max: usize,
    /// Time allowed for connections to finish during shutdown.
    pub drain_wait_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 10 << 20,
            bodies_bytes_max: 256 << 20,
            body_wait_max: Duration::from_secs(30),
            head_wait_max: Duration::from_secs(30),
            write_wait_max: Duration::from_secs(30),
            connections_max: 10_000,
            drain_wait_max: Duration::from_secs(20),
        }
    }
}

/// Settings of prediction and advice.
#[derive(Clone, Debug)]
pub struct InsightSettings {
    /// Whether the controller gets load reports. Without them it balances by count.
    pub balances_by_load: bool,
    /// The monthly price of one node.
    pub node_price: Option<f64>,
    /// The URL to which advice is posted.
    pub webhook: Option<WebhookUrl>,
    /// The thresholds from the node's flags, file and variables.
    pub thresholds: Thresholds,
    /// The source of new `thresholds` on a reload.
    pub threshold_source: Option<Arc<dyn ThresholdSource>>,
}

/// Reads a node's thresholds from its configuration.
pub trait ThresholdSource: std::fmt::Debug + Send + Sync {
    /// Returns the current thresholds. It may block on the disk.
    ///
    /// # Errors
    ///
    /// One line that says why the configuration cannot be read, or is invalid.
    fn load(&self) -> Result<Thresholds, String>;
}

/// An HTTP or HTTPS URL. Its `Debug` output is redacted, because it may contain a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct WebhookUrl(pub String);

impl std::fmt::Debug for WebhookUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WebhookUrl")
    }
}
