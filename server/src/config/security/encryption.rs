//! The options of encryption at rest.

use std::path::PathBuf;

use sprawl_io::encryption::KeySource;

use super::security_option;
use crate::config::options::{OptionSpec, ValueKind};
use crate::config::{Config, ConfigError, RawOptions, path};

const KEY_FILE: OptionSpec = security_option(
    ValueKind::Path,
    ["encryption-key-file", "SPRAWL_ENCRYPTION_KEY_FILE"],
    "FILE",
    "Root keys, one per line, which turn on encryption at rest. The first is active; reloaded \
     when it changes",
);
const KEY_COMMAND: OptionSpec = security_option(
    ValueKind::Secret,
    ["encryption-key-command", "SPRAWL_ENCRYPTION_KEY_COMMAND"],
    "COMMAND",
    "Shell command that prints the root keys, instead of --encryption-key-file",
);

pub(super) const OPTIONS: &[OptionSpec] = &[KEY_FILE, KEY_COMMAND];

/// The validated options of encryption at rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncryptionConfig {
    /// The origin of the root keys; `None` if encryption is off.
    pub source: Option<KeySource>,
}

impl RawOptions {
    pub(super) fn validate_encryption(&self, config: &mut Config) -> Result<(), ConfigError> {
        let file = self.parsed(KEY_FILE.key, path)?;
        let command = self.parsed(KEY_COMMAND.key, |text| match &file {
            Some(_) => Err("cannot be combined with --encryption-key-file"),
            None if text.trim().is_empty() => Err("must not be empty"),
            None => Ok(KeySource::Command(text.to_owned())),
        })?;
        let resolved = |path: &Option<PathBuf>| path.as_ref()?.canonicalize().ok();
        if resolved(&file).zip(resolved(&config.data_dir)).is_some_and(|(f, d)| f.starts_with(d)) {
            let warning = "the root key is inside the data directory, so a copy of the directory \
                 can be decrypted; move --encryption-key-file to another disk";
            config.warnings.push(warning.to_owned());
        }
        config.security.encryption.source = command.or(file.map(KeySource::File));
        Ok(())
    }
}
