//! The options of authentication.

use crate::config::options::OptionSpec;
use crate::config::{Config, ConfigError, RawOptions};

pub(super) const OPTIONS: &[OptionSpec] = &[];

/// The validated options of authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthenticationConfig {}

impl RawOptions {
    pub(super) fn validate_authentication(&self, _config: &mut Config) -> Result<(), ConfigError> {
        Ok(())
    }
}
