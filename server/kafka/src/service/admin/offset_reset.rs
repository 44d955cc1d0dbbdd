//! The value of `share.auto.offset.reset`.

use std::time::Duration;

use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::time::WallTime;

/// The position at which a share group starts in a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OffsetReset {
    #[default]
    Latest,
    Earliest,
    /// The first message that is at most this old.
    ByDuration(Duration),
}

impl OffsetReset {
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "latest" => Some(Self::Latest),
            "earliest" => Some(Self::Earliest),
            _ => parse_duration(text.strip_prefix("by_duration:")?).map(Self::ByDuration),
        }
    }

    pub(super) fn start(self, now: WallTime) -> StartFrom {
        match self {
            Self::Latest => StartFrom::Latest,
            Self::Earliest => StartFrom::Earliest,
            Self::ByDuration(age) => {
                let millis = age.as_millis().try_into().unwrap_or(u64::MAX);
                StartFrom::Time(WallTime(now.0.saturating_sub(millis)))
            }
        }
    }
}

/// Parses an ISO 8601 duration of the form `PnDTnHnMn.nS`, without signs.
fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let days = sum_of_units(date, &[('D', 86_400.0)])?;
    let rest = sum_of_units(time, &[('H', 3_600.0), ('M', 60.0), ('S', 1.0)])?;
    Duration::try_from_secs_f64(days + rest).ok()
}

/// Adds up the seconds of numbers that are each followed by a unit, in the order of `units`.
fn sum_of_units(mut text: &str, units: &[(char, f64)]) -> Option<f64> {
    let mut sum = 0.0;
    for &(unit, seconds) in units {
        if let Some((number, rest)) = text.split_once(unit) {
            let is_plain = number.chars().all(|it| it.is_ascii_digit() || it == '.' && unit == 'S');
            if !is_plain {
                return None;
            }
            sum += seconds * number.parse::<f64>().ok()?;
            text = rest;
        }
    }
    text.is_empty().then_some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_days_to_seconds_in_order() {
        let start = |text| Some(OffsetReset::parse(text)?.start(WallTime(100_000_000)));
        assert_eq!(start("by_duration:PT1.5S"), Some(StartFrom::Time(WallTime(99_998_500))));
        assert_eq!(start("by_duration:p1dt2h3m"), Some(StartFrom::Time(WallTime(6_220_000))));
        assert_eq!(start("by_duration:P9999999D"), Some(StartFrom::Time(WallTime(0))));
        for duration in ["", "P", "PT", "P1DT", "1H", "PT-1H", "PT1.5H", "PT1S1H", "P1Y", "PT1e3S"]
        {
            assert_eq!(OffsetReset::parse(&format!("by_duration:{duration}")), None, "{duration}");
        }
    }
}
