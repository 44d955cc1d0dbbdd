//! The invariants on costs. Each cost stays within a budget that depends only on the live data or
//! the traffic, and its share of that budget does not rise with age.

use std::collections::BTreeMap;
use std::fmt;

use super::Findings;

/// The length of a run from which its second quarter is in a steady state.
const GROWTH_DAYS_MIN: usize = 120;
/// The percentage of its budget that a cost may gain from the second quarter of a run to the last.
/// The time index and the list of segments grow with the logarithm of their age.
const GROWTH_PERCENT_MAX: u64 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cost {
    State,
    Checkpoint,
    Writes,
    Storage,
    Metadata,
    Objects,
    Requests,
}

/// One cost of a topic or a state machine, on one day.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) day: u64,
    pub(crate) cost: Cost,
    pub(crate) subject: String,
    pub(crate) value: u64,
    pub(crate) budget: u64,
}

/// For each cost, the sample that used the largest share of its budget.
#[derive(Default)]
pub(crate) struct Peaks(BTreeMap<Cost, Sample>);

#[derive(Default)]
pub(crate) struct CostChecker {
    /// The daily shares of the budget, in percent.
    history: BTreeMap<(Cost, String), Vec<u64>>,
    pub(crate) peaks: Peaks,
}

impl CostChecker {
    pub(crate) fn on_sample(&mut self, sample: Sample, findings: &Findings) {
        if sample.value > sample.budget {
            sample.cost.report(sample.to_string(), findings);
        }
        self.peaks.add(&sample);
        let percent = sample.percent();
        self.history.entry((sample.cost, sample.subject)).or_default().push(percent);
    }

    /// Finds the costs that rise, but too slowly to exceed their budgets within the run.
    pub(crate) fn check_growth(&self, findings: &Findings) {
        let mean = |days: &[u64]| days.iter().sum::<u64>() / days.len() as u64;
        for ((cost, subject), days) in &self.history {
            if days.len() < GROWTH_DAYS_MIN {
                continue;
            }
            let quarter = days.len() / 4;
            let early = mean(&days[quarter..2 * quarter]);
            let late = mean(&days[3 * quarter..]);
            if late > early + GROWTH_PERCENT_MAX {
                let unit = cost.unit();
                let detail = format!(
                    "{subject}: the {unit} rose from {early}% of their budget in the second \
                     quarter of the run to {late}% in the last"
                );
                cost.report(detail, findings);
            }
        }
    }
}

impl Cost {
    fn report(self, detail: String, findings: &Findings) {
        match self {
            Self::State => findings.violated("StateFollowsLiveData", detail),
            Self::Checkpoint => findings.violated("CheckpointsStaySmall", detail),
            Self::Writes => findings.violated("WritesFollowTraffic", detail),
            Self::Storage => findings.violated("StorageFollowsLiveData", detail),
            Self::Metadata => findings.violated("MetadataFollowsLiveData", detail),
            Self::Objects => findings.violated("ObjectsFollowLiveData", detail),
            Self::Requests => findings.violated("RequestsFollowTraffic", detail),
        }
    }

    fn unit(self) -> &'static str {
        match self {
            Self::State => "bytes of printed state",
            Self::Checkpoint => "bytes in a checkpoint",
            Self::Writes => "bytes written",
            Self::Storage => "bytes stored",
            Self::Metadata => "bytes in a snapshot",
            Self::Objects => "objects",
            Self::Requests => "store operations",
        }
    }
}

impl Sample {
    fn percent(&self) -> u64 {
        100 * self.value / self.budget.max(1)
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { day, cost, subject, value, budget } = self;
        write!(f, "day {day}, {subject}: {value} {}, with a budget of {budget}", cost.unit())
    }
}

impl Peaks {
    pub(crate) fn add(&mut self, sample: &Sample) {
        if self.0.get(&sample.cost).is_none_or(|peak| peak.percent() < sample.percent()) {
            self.0.insert(sample.cost, sample.clone());
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Sample> {
        self.0.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(value_on: impl Fn(u64) -> u64) -> bool {
        let findings = Findings::default();
        let mut checker = CostChecker::default();
        for day in 1..=365 {
            let subject = "orders".to_owned();
            let value = value_on(day);
            let sample = Sample { day, cost: Cost::Objects, subject, value, budget: 1_000 };
            checker.on_sample(sample, &findings);
        }
        checker.check_growth(&findings);
        !findings.has("ObjectsFollowLiveData")
    }

    #[test]
    fn cost_may_level_off_but_neither_exceed_its_budget_nor_keep_rising() {
        assert!(holds(|day| (20 * day).min(1_000)));
        assert!(!holds(|day| if day == 9 { 1_001 } else { 0 }));
        assert!(!holds(|day| day));
    }
}
