//! The options of TLS for clients.

use crate::config::options::OptionSpec;
use crate::config::{Config, ConfigError, RawOptions};

pub(super) const OPTIONS: &[OptionSpec] = &[];

/// The validated options of TLS for clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientTlsConfig {}

impl RawOptions {
    pub(super) fn validate_client_tls(&self, _config: &mut Config) -> Result<(), ConfigError> {
        Ok(())
    }
}
