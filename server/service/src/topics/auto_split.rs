//! Validation of the topic setting `auto_split`, and its defaults.

use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::cluster::topic::PARTITIONS_MAX;
use sprawl_core::ids::NUMBER_MAX;
use sprawl_core::insight::partitions::{
    AutoSplit, BYTE_RATE_DEFAULT, MESSAGE_RATE_DEFAULT, PARTITIONS_DEFAULT, SUSTAIN_DEFAULT,
};

use crate::ServiceError;

/// The allowed times of `sustain` and `merge_after`.
const DELAY: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(7 * 86_400);
/// The default of `merge_after`, as a multiple of `sustain`.
const MERGE_AFTER_FACTOR: u32 = 10;

/// The limits of `auto_split` before validation. `None` selects the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AutoSplitSettings {
    /// Merges stop at this number of partitions.
    pub min_partitions: Option<u32>,
    /// Splits stop at this number of partitions.
    pub max_partitions: Option<u32>,
    /// The message rate at which a partition splits.
    pub split_messages_per_second: Option<u64>,
    /// The byte rate at which a partition splits.
    pub split_bytes_per_second: Option<u64>,
    /// How long that rate must last.
    pub sustain: Option<Duration>,
    /// How long partitions must be quiet before they merge.
    pub merge_after: Option<Duration>,
}

impl AutoSplitSettings {
    /// Checks every value against its range, and fills in the defaults. `floor` is the default of
    /// `min_partitions`.
    pub(crate) fn validate(self, floor: u32) -> Result<AutoSplit, ServiceError> {
        let count = |field, given: Option<u32>| {
            check(field, given.map(u64::from), 1..=u64::from(PARTITIONS_MAX))
        };
        count("min_partitions", self.min_partitions)?;
        count("max_partitions", self.max_partitions)?;
        check("split_messages_per_second", self.split_messages_per_second, 1..=NUMBER_MAX)?;
        check("split_bytes_per_second", self.split_bytes_per_second, 1..=NUMBER_MAX)?;
        let sustain = check_delay("sustain", self.sustain)?.unwrap_or(SUSTAIN_DEFAULT);
        let merge_after = check_delay("merge_after", self.merge_after)?;
        let partitions_min =
            self.min_partitions.unwrap_or(floor.min(self.max_partitions.unwrap_or(floor)));
        let partitions_max = self.max_partitions.unwrap_or(PARTITIONS_DEFAULT.max(partitions_min));
        if partitions_min > partitions_max {
            let reason = format!("must not exceed max_partitions, which is {partitions_max}");
            return Err(ServiceError::invalid("auto_split.min_partitions", reason));
        }
        Ok(AutoSplit {
            partitions_min,
            partitions_max,
            message_rate: self.split_messages_per_second.unwrap_or(MESSAGE_RATE_DEFAULT),
            byte_rate: self.split_bytes_per_second.unwrap_or(BYTE_RATE_DEFAULT),
            sustain,
            merge_after: merge_after.unwrap_or((sustain * MERGE_AFTER_FACTOR).min(*DELAY.end())),
        })
    }
}

fn check(field: &str, given: Option<u64>, range: RangeInclusive<u64>) -> Result<(), ServiceError> {
    if given.is_some_and(|value| !range.contains(&value)) {
        let reason = format!("must be from {} to {}", range.start(), range.end());
        return Err(ServiceError::invalid(&format!("auto_split.{field}"), reason));
    }
    Ok(())
}

fn check_delay(field: &str, given: Option<Duration>) -> Result<Option<Duration>, ServiceError> {
    if given.is_some_and(|delay| !DELAY.contains(&delay)) {
        return Err(ServiceError::invalid(&format!("auto_split.{field}"), "must be from 1s to 7d"));
    }
    Ok(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_partition_limits_never_contradict_the_given_one() {
        let limits = |min_partitions, max_partitions, floor| {
            let given = AutoSplitSettings { min_partitions, max_partitions, ..Default::default() };
            given.validate(floor).ok().map(|one| (one.partitions_min, one.partitions_max))
        };
        assert_eq!(limits(None, None, 4), Some((4, PARTITIONS_DEFAULT)));
        assert_eq!(limits(None, None, 100), Some((100, 100)));
        assert_eq!(limits(None, Some(2), 4), Some((2, 2)));
        assert_eq!(limits(Some(200), None, 4), Some((200, 200)));
        assert_eq!(limits(Some(3), Some(2), 4), None);
    }
}
