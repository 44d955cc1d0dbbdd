//! Secrets, which a configuration names and each node reads from its own files.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use serde::{Deserialize, Serialize};

use crate::error::ConfigError;

const NAME_BYTES_MAX: usize = 100;
const SECRET_BYTES_MAX: u64 = 16 << 10;

/// The name of a file in the secrets directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct SecretName(String);

impl TryFrom<String> for SecretName {
    type Error = ConfigError;

    fn try_from(name: String) -> Result<Self, ConfigError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let has_length = (1..=NAME_BYTES_MAX).contains(&name.len());
        if name.starts_with("whsec_") {
            return Err(ConfigError::invalid(
                "give the name of a file in --connector-secrets-dir, not the signing key itself",
            ));
        }
        if has_length && !name.starts_with('.') && name.chars().all(is_allowed) {
            return Ok(Self(name));
        }
        // The text is not repeated, because it may be the secret itself.
        Err(ConfigError::invalid(format!(
            "a secret is given as the name of a file in --connector-secrets-dir: 1 to \
             {NAME_BYTES_MAX} letters, digits, '-', '_' or '.', not starting with '.'"
        )))
    }
}

impl SecretName {
    pub(crate) fn error(&self, reason: impl Into<String>) -> ConfigError {
        ConfigError::Secret { name: self.0.clone(), reason: reason.into() }
    }
}

/// The value of a secret. Its `Debug` output omits the value.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(String);

impl Secret {
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// A directory with one file per secret. Values are not cached, so a file can be replaced while
/// connectors run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Secrets {
    directory: Option<PathBuf>,
}

impl Secrets {
    /// Uses the files of `directory`. Without one, no secret exists.
    #[must_use]
    pub fn new(directory: Option<PathBuf>) -> Self {
        Self { directory }
    }

    /// Returns the value of a secret, for a client outside this crate. It must never be shown.
    ///
    /// # Errors
    ///
    /// The name is invalid, or its file is unreadable or empty.
    pub async fn reveal(&self, name: &str) -> Result<String, ConfigError> {
        Ok(self.read(&SecretName::try_from(name.to_owned())?).await?.0)
    }

    /// Reads a secret, without the line break at its end.
    pub(crate) async fn read(&self, name: &SecretName) -> Result<Secret, ConfigError> {
        self.read_up_to(name, SECRET_BYTES_MAX).await
    }

    /// Like [`Self::read`], for a file of at most `bytes_max` bytes.
    pub(crate) async fn read_up_to(
        &self,
        name: &SecretName,
        bytes_max: u64,
    ) -> Result<Secret, ConfigError> {
        let Some(directory) = &self.directory else {
            return Err(name.error("cannot be read: start every node with --connector-secrets-dir"));
        };
        let path = directory.join(&name.0);
        let text = tokio::task::spawn_blocking(move || read_file(&path, bytes_max)).await;
        let text = text.map_err(io::Error::other).flatten().map_err(|error| {
            name.error(format!("cannot be read from --connector-secrets-dir: {error}"))
        })?;
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(name.error("is empty")),
            value => Ok(Secret(value.to_owned())),
        }
    }
}

fn read_file(path: &Path, bytes_max: u64) -> io::Result<String> {
    let metadata = path.metadata()?;
    if !metadata.is_file() || metadata.len() > bytes_max {
        return Err(io::Error::other(format!("not a file of at most {bytes_max} bytes")));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    sprawl_io::text::decode(&bytes)
}
