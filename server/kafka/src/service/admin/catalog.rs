//! Kafka's topic configs: their names, types and defaults.

use std::collections::BTreeSet;

use super::error::AdminError;
use super::offset_reset::OffsetReset;

pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
pub(super) const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";
pub(super) const RETENTION_BYTES: &str = "retention.bytes";
pub(super) const RETENTION_MS: &str = "retention.ms";
pub(super) const TOMBSTONE_RETENTION: &str = "delete.retention.ms";
pub(super) const TOMBSTONE_RETENTION_DEFAULT: &str = "86400000";
pub(super) const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";

/// The maximum length of a value in bytes.
const VALUE_BYTES_MAX: usize = 4_096;

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: &str = "9223372036854775807";
const WEEK_MS: &str = "604800000";
const CODECS: &[&str] = &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];

/// The type of a config's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    Boolean,
    /// An integer from the first number to the second.
    Integer(i64, i64),
    /// A number from 0 to 1.
    Ratio,
    /// `latest`, `earliest`, or `by_duration:` and an ISO 8601 duration.
    OffsetReset,
    OneOf(&'static [&'static str]),
    Text,
    /// Items separated by commas.
    List,
    /// A list of `compact` and `delete`. An empty one keeps everything.
    Policies,
}

/// A topic config.
#[derive(Debug)]
pub(super) struct Definition {
    pub(super) name: &'static str,
    pub(super) value_type: ValueType,
    pub(super) default: &'static str,
}

pub(super) const fn define(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
) -> Definition {
    Definition { name, value_type, default }
}

const fn long_from(min: i64) -> ValueType {
    ValueType::Integer(min, i64::MAX)
}

/// The topic configs, ordered by name.
pub(super) static DEFINITIONS: &[Definition] = &[
    define(CLEANUP_POLICY, ValueType::Policies, "delete"),
    define("compression.gzip.level", ValueType::Integer(-1, 9), "-1"),
    define("compression.lz4.level", ValueType::Integer(1, 17), "9"),
    define("compression.type", ValueType::OneOf(CODECS), "producer"),
    define("compression.zstd.level", ValueType::Integer(-131_072, 22), "3"),
    define(TOMBSTONE_RETENTION, long_from(0), TOMBSTONE_RETENTION_DEFAULT),
    define("file.delete.delay.ms", long_from(0), "60000"),
    define("flush.messages", long_from(0), LONG_MAX),
    define("flush.ms", long_from(0), LONG_MAX),
    define("follower.replication.throttled.replicas", ValueType::List, ""),
    define("index.interval.bytes", ValueType::Integer(0, INT_MAX), "4096"),
    define("leader.replication.throttled.replicas", ValueType::List, ""),
    define("local.retention.bytes", long_from(-2), "-2"),
    define("local.retention.ms", long_from(-2), "-2"),
    define("max.compaction.lag.ms", long_from(1), LONG_MAX),
    define(MAX_MESSAGE_BYTES, ValueType::Integer(0, INT_MAX), "1048588"),
    define("message.downconversion.enable", ValueType::Boolean, "true"),
    define("message.format.version", ValueType::Text, "2.5-IV0"),
    define("message.timestamp.after.max.ms", long_from(0), LONG_MAX),
    define("message.timestamp.before.max.ms", long_from(0), LONG_MAX),
    define("message.timestamp.difference.max.ms", long_from(0), LONG_MAX),
    define(
        "message.timestamp.type",
        ValueType::OneOf(&["CreateTime", "LogAppendTime"]),
        "CreateTime",
    ),
    define("min.cleanable.dirty.ratio", ValueType::Ratio, "0.5"),
    define("min.compaction.lag.ms", long_from(0), "0"),
    define(MIN_IN_SYNC, ValueType::Integer(1, INT_MAX), "1"),
    define("preallocate", ValueType::Boolean, "false"),
    define("remote.log.copy.disable", ValueType::Boolean, "false"),
    define("remote.log.delete.on.disable", ValueType::Boolean, "false"),
    define("remote.storage.enable", ValueType::Boolean, "false"),
    define(RETENTION_BYTES, long_from(i64::MIN), "-1"),
    define(RETENTION_MS, long_from(-1), WEEK_MS),
    define("segment.bytes", ValueType::Integer(14, INT_MAX), "1073741824"),
    define("segment.index.bytes", ValueType::Integer(0, INT_MAX), "10485760"),
    define("segment.jitter.ms", long_from(0), "0"),
    define("segment.ms", long_from(1), WEEK_MS),
    define(UNCLEAN_ELECTION, ValueType::Boolean, "false"),
];

/// Finds a topic config by its name.
pub(super) fn find(name: &str) -> Result<&'static Definition, AdminError> {
    let found = DEFINITIONS.iter().find(|definition| definition.name == name);
    found.ok_or_else(|| AdminError::Config(format!("unknown topic config '{name}'")))
}

/// Returns the items of a list.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

impl ValueType {
    /// Returns the type that a value without a definition has.
    pub(super) fn of(value: &str) -> Self {
        match (value.parse::<bool>(), value.parse::<i64>()) {
            (Ok(_), _) => Self::Boolean,
            (_, Ok(_)) => long_from(i64::MIN),
            _ => Self::Text,
        }
    }

    /// Returns the code of the type in the protocol.
    pub(super) fn code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::OffsetReset | Self::OneOf(_) | Self::Text => 2,
            Self::Integer(_, ..=INT_MAX) => 3,
            Self::Integer(..) => 5,
            Self::Ratio => 6,
            Self::List | Self::Policies => 7,
        }
    }
}

impl Definition {
    /// Checks a value against the config's type, and returns its canonical form.
    pub(super) fn parse(&self, value: &str) -> Result<String, AdminError> {
        let value = self.check_length(value)?.trim();
        let parsed = match self.value_type {
            ValueType::Boolean => Some(value.to_ascii_lowercase())
                .filter(|flag| flag == "true" || flag == "false")
                .ok_or_else(|| "true or false".to_owned()),
            ValueType::Integer(min, max) => match value.parse::<i64>() {
                Ok(number) if (min..=max).contains(&number) => Ok(number.to_string()),
                _ => Err(format!("an integer from {min} to {max}")),
            },
            ValueType::Ratio => match value.parse::<f64>() {
                Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(value.to_owned()),
                _ => Err("a number from 0 to 1".to_owned()),
            },
            ValueType::OffsetReset => match OffsetReset::parse(value) {
                Some(_) => Ok(value.to_owned()),
                None => Err("latest, earliest, or an age such as by_duration:P1DT2H".to_owned()),
            },
            ValueType::OneOf(choices) if choices.contains(&value) => Ok(value.to_owned()),
            ValueType::OneOf(choices) => Err(format!("one of {}", choices.join(", "))),
            ValueType::Text => Ok(value.to_owned()),
            ValueType::List => Ok(items(value).collect::<Vec<_>>().join(",")),
            ValueType::Policies => {
                let mut policies: Vec<&str> = items(value).collect();
                let mut seen = BTreeSet::new();
                policies.retain(|policy| seen.insert(*policy));
                match policies.as_slice() {
                    []
                    | ["compact"]
                    | ["delete"]
                    | ["compact", "delete"]
                    | ["delete", "compact"] => Ok(policies.join(",")),
                    _ => Err("compact, delete, or both".to_owned()),
                }
            }
        };
        parsed.map_err(|expected| {
            AdminError::Config(format!("{} must be {expected}, not '{value}'", self.name))
        })
    }

    /// Returns `list` with the items of `given` appended, or else removed.
    pub(super) fn edit_list(
        &self,
        list: &str,
        given: &str,
        appends: bool,
    ) -> Result<String, AdminError> {
        if !matches!(self.value_type, ValueType::List | ValueType::Policies) {
            return Err(AdminError::Config(format!("{} is not a list", self.name)));
        }
        let mut edited: Vec<&str> = items(list).collect();
        for item in items(self.check_length(given)?) {
            if !appends {
                edited.retain(|kept| *kept != item);
            } else if !edited.contains(&item) {
                edited.push(item);
            }
        }
        Ok(edited.join(","))
    }

    fn check_length<'a>(&self, value: &'a str) -> Result<&'a str, AdminError> {
        if value.len() > VALUE_BYTES_MAX {
            let reason = format!("{} must have at most {VALUE_BYTES_MAX} bytes", self.name);
            return Err(AdminError::Config(reason));
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, value: &str) -> Option<String> {
        find(name).and_then(|definition| definition.parse(value)).ok()
    }

    #[test]
    fn defaults_are_canonical_and_names_are_ordered() {
        for Definition { name, default, .. } in DEFINITIONS {
            assert_eq!(parse(name, default).as_deref(), Some(*default), "{name}");
        }
        assert!(DEFINITIONS.windows(2).all(|pair| pair[0].name < pair[1].name));
    }

    #[test]
    fn values_are_checked_by_type() {
        assert_eq!(parse(CLEANUP_POLICY, "delete, compact").as_deref(), Some("delete,compact"));
        assert_eq!(parse("preallocate", " TRUE ").as_deref(), Some("true"));
        for (name, value) in [
            ("segment.mss", "1"),
            ("segment.ms", "0"),
            ("segment.bytes", "2147483648"),
            ("min.cleanable.dirty.ratio", "NaN"),
            ("compression.type", "brotli"),
            (CLEANUP_POLICY, "keep"),
            (RETENTION_MS, "-2"),
        ] {
            assert_eq!(parse(name, value), None, "{name}={value}");
        }
        assert_eq!(parse("message.format.version", &"1".repeat(VALUE_BYTES_MAX + 1)), None);
    }
}
