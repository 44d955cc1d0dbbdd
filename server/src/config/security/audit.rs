//! The options of the audit log.

use std::path::PathBuf;

use super::security_option;
use crate::config::options::{OptionSpec, ValueKind};
use crate::config::{Config, ConfigError, RawOptions, boolean, path};

const AUDIT: OptionSpec = security_option(
    ValueKind::Text,
    ["audit", "SPRAWL_AUDIT"],
    "true|false",
    "Record administrative actions, logins and denials in the topic _audit [default: true with \
     authentication or --audit-file]",
);
const AUDIT_FILE: OptionSpec = security_option(
    ValueKind::Path,
    ["audit-file", "SPRAWL_AUDIT_FILE"],
    "FILE",
    "Also append this node's audit events to a file, one JSON object per line",
);

pub(super) const OPTIONS: &[OptionSpec] = &[AUDIT, AUDIT_FILE];

/// The validated options of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditConfig {
    /// Whether events are published to the audit topic; `None` follows authentication.
    pub has_topic: Option<bool>,
    /// The file to which events are appended.
    pub file: Option<PathBuf>,
}

impl RawOptions {
    pub(super) fn validate_audit(&self, config: &mut Config) -> Result<(), ConfigError> {
        let has_topic = self.parsed(AUDIT.key, boolean)?;
        let file = self.parsed(AUDIT_FILE.key, path)?;
        config.security.audit = AuditConfig { has_topic, file };
        Ok(())
    }
}
