//! The option `time_path`: folders that are named after the time of a message.

use serde::{Deserialize, Serialize};
use time::{OffsetDateTime, PlainDateTime};

use crate::error::ConfigError;

/// With the longest prefix and topic name, an object's name stays below S3's 1,024 bytes.
const PATTERN_BYTES_MAX: usize = 80;

/// A pattern such as `dt=%Y-%m-%d/hour=%H`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct TimePath(String);

impl TryFrom<String> for TimePath {
    type Error = ConfigError;

    fn try_from(pattern: String) -> Result<Self, ConfigError> {
        let path = Self(pattern.trim_end_matches('/').to_owned());
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "=-_".contains(c);
        let is_name = |name: &str| !name.is_empty() && name.chars().all(is_allowed);
        let has_form = pattern.len() <= PATTERN_BYTES_MAX && pattern.contains('%');
        if has_form && path.folder(0).split_terminator('/').all(is_name) {
            return Ok(path);
        }
        Err(ConfigError::invalid(format!(
            "expected folders such as dt=%Y-%m-%d/hour=%H: at most {PATTERN_BYTES_MAX} letters, \
             digits, '=', '-' and '_', with at least one of %Y, %m, %d, %H and %M"
        )))
    }
}

impl TimePath {
    /// Returns the columns that query engines derive from folders such as `dt=…`, in lower case.
    pub(super) fn columns(&self) -> Vec<String> {
        let pairs = self.0.split('/').filter_map(|folder| folder.split_once('='));
        pairs.map(|(name, _)| name.to_lowercase()).collect()
    }

    /// Returns the folder of a time in UTC, with a final slash. Times beyond the calendar share
    /// its last folder.
    pub(super) fn folder(&self, timestamp_ms: i64) -> String {
        let time = OffsetDateTime::from_unix_timestamp(timestamp_ms.div_euclid(1_000));
        let time = time.unwrap_or(PlainDateTime::MAX.assume_utc());
        let mut folder = self.0.replace("%Y", &format!("{:04}", time.year()));
        let values = [time.month().into(), time.day(), time.hour(), time.minute()];
        for (field, value) in ["%m", "%d", "%H", "%M"].into_iter().zip(values) {
            folder = folder.replace(field, &format!("{value:02}"));
        }
        folder + "/"
    }
}
