//! The options of encryption at rest.

use crate::config::options::OptionSpec;
use crate::config::{Config, ConfigError, RawOptions};

pub(super) const OPTIONS: &[OptionSpec] = &[];

/// The validated options of encryption at rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncryptionConfig {}

impl RawOptions {
    pub(super) fn validate_encryption(&self, _config: &mut Config) -> Result<(), ConfigError> {
        Ok(())
    }
}
