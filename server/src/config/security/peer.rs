//! The options of TLS and keys between nodes.

use crate::config::options::OptionSpec;
use crate::config::{Config, ConfigError, RawOptions};

pub(super) const OPTIONS: &[OptionSpec] = &[];

/// The validated options of TLS and keys between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerSecurityConfig {}

impl RawOptions {
    pub(super) fn validate_peer_security(&self, _config: &mut Config) -> Result<(), ConfigError> {
        Ok(())
    }
}
