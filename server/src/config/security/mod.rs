//! The security options: TLS, authentication, the audit log, encryption at rest and connectors.

use super::options::{OptionId, OptionSpec, ValueKind, option};
use super::{Config, ConfigError, RawOptions};

mod audit;
mod authentication;
mod connectors;
mod encryption;
mod external;
mod peer;
mod tls;

pub use audit::AuditConfig;
pub use authentication::AuthenticationConfig;
pub use connectors::ConnectorAccessConfig;
pub use encryption::EncryptionConfig;
pub use external::ExternalIdentityConfig;
pub use peer::{PeerSecurityConfig, PeerTlsOptions};
pub use tls::ClientTlsConfig;

/// The tables of security options, in the order of `--help`.
pub(super) const TABLES: [&[OptionSpec]; 8] = [
    tls::OPTIONS,
    peer::OPTIONS,
    authentication::OPTIONS,
    external::oidc::OPTIONS,
    external::ldap::OPTIONS,
    audit::OPTIONS,
    encryption::OPTIONS,
    connectors::OPTIONS,
];

/// The validated security options. By default, every feature is off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityConfig {
    /// TLS for clients.
    pub tls: ClientTlsConfig,
    /// TLS and keys between nodes.
    pub peer: PeerSecurityConfig,
    /// The admin token and sessions.
    pub authentication: AuthenticationConfig,
    /// OpenID Connect and LDAP.
    pub external: ExternalIdentityConfig,
    /// The audit log.
    pub audit: AuditConfig,
    /// Encryption at rest.
    pub encryption: EncryptionConfig,
    /// The destinations and secrets of connectors.
    pub connectors: ConnectorAccessConfig,
}

impl RawOptions {
    /// Validates the security options into `config.security`. Each step can read the results of the
    /// earlier ones, and add to `config.warnings`.
    pub(super) fn validate_security(&self, config: &mut Config) -> Result<(), ConfigError> {
        self.validate_authentication(config)?;
        self.validate_external_identity(config)?;
        self.validate_client_tls(config)?;
        self.validate_peer_security(config)?;
        self.validate_audit(config)?;
        self.validate_connectors(config)?;
        self.validate_encryption(config)
    }
}

/// Defines an option by its flag and its environment variable.
const fn security_option(
    kind: ValueKind,
    [flag, variable]: [&'static str; 2],
    value: &'static str,
    help: &'static str,
) -> OptionSpec {
    option(OptionId::Security(flag, kind), flag, variable, value, help)
}
