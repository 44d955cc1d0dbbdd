//! The options of OpenID Connect and LDAP.

use crate::config::options::OptionSpec;
use crate::config::{Config, ConfigError, RawOptions};

pub(super) const OPTIONS: &[OptionSpec] = &[];

/// The validated options of OpenID Connect and LDAP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalIdentityConfig {}

impl RawOptions {
    pub(super) fn validate_external_identity(
        &self,
        _config: &mut Config,
    ) -> Result<(), ConfigError> {
        Ok(())
    }
}
