//! The names of backups and schedules.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::text_conversions;

/// The maximum length of a name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The name of a backup or a schedule. It is part of object names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct BackupName(String);

/// The error for a text that is not a [`BackupName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "must be 1 to {NAME_BYTES_MAX} lower-case letters, digits and dashes, and not start with a dash"
)]
pub struct InvalidBackupName;

text_conversions!(BackupName);

impl FromStr for BackupName {
    type Err = InvalidBackupName;

    fn from_str(text: &str) -> Result<Self, InvalidBackupName> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let is_valid = (1..=NAME_BYTES_MAX).contains(&text.len())
            && text.bytes().all(is_allowed)
            && !text.starts_with('-');
        if is_valid { Ok(Self(text.to_owned())) } else { Err(InvalidBackupName) }
    }
}
