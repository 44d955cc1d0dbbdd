//! The options of external identity providers.

use reqwest::Url;
use sprawl_server_service::auth::provider_settings::{LdapSettings, OidcProvider};

use crate::config::options::{OptionId, OptionSpec};
use crate::config::{Config, ConfigError, RawOptions};

pub(super) mod ldap;
pub(super) mod oidc;

/// The validated options of OpenID Connect and LDAP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalIdentityConfig {
    /// The OpenID Connect providers.
    pub oidc_providers: Vec<OidcProvider>,
    /// The LDAP directory, if any.
    pub ldap: Option<LdapSettings>,
}

impl RawOptions {
    pub(super) fn validate_external_identity(
        &self,
        config: &mut Config,
    ) -> Result<(), ConfigError> {
        let oidc_providers = oidc::providers(self)?;
        let ldap = ldap::settings(self, &mut config.warnings)?;
        let is_admin_token = |key: &OptionId| {
            matches!(key, OptionId::Security("admin-token" | "admin-token-file", _))
        };
        if !self.0.keys().any(is_admin_token) {
            for provider in [&oidc::ISSUER, &oidc::PROVIDER, &ldap::LDAP_URL] {
                reject(self, provider, "requires --admin-token, with which roles are assigned")?;
            }
        }
        config.security.external = ExternalIdentityConfig { oidc_providers, ldap };
        Ok(())
    }
}

fn check_requirement(
    raw: &RawOptions,
    option: &OptionSpec,
    required: &OptionSpec,
) -> Result<(), ConfigError> {
    if raw.0.contains_key(&required.key) {
        return Ok(());
    }
    reject(raw, option, &format!("requires --{}", required.flag))
}

/// Fails if `option` is set.
fn reject(raw: &RawOptions, option: &OptionSpec, why: &str) -> Result<(), ConfigError> {
    let source = raw.0.get(&option.key).map(|(source, _)| source.clone());
    source.map_or(Ok(()), |source| Err(ConfigError::Value(source, why.to_owned())))
}

fn text(value: &str) -> Result<String, &'static str> {
    if value.is_empty() || value.contains(char::is_control) {
        return Err("must not be empty or have control characters");
    }
    Ok(value.to_owned())
}

/// Parses a URL that has a host, and no credentials, query or fragment.
fn server_url(value: &str) -> Option<Url> {
    let url = Url::parse(value).ok()?;
    let is_bare = url.username().is_empty() && url.password().is_none();
    let is_bare = is_bare && url.query().is_none() && url.fragment().is_none();
    (is_bare && url.host_str().is_some_and(|host| !host.is_empty())).then_some(url)
}
