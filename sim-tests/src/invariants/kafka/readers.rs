//! ProcessedExactlyOnce and JobResultsOnce: a reader that copies committed records to another
//! topic writes each of them once, and nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::FetchedRecord;
use crate::invariants::Findings;

/// The topic to which the processors copy the ids of their input.
pub(crate) const RESULTS: &str = "kafka.results";
/// The name and the output topic of the SQL job, which copies the even ids of the split topic.
pub(crate) const EVEN_IDS: &str = "kafka_even_ids";

/// A consumer of the topics that transactions write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reader {
    Processors,
    Job,
    Subscription,
    Mqtt,
}

impl Reader {
    /// Checks the complete output of a reader that has passed all records in `due`.
    pub(crate) fn check_copies(
        self,
        due: &BTreeSet<u64>,
        output: &[FetchedRecord],
        findings: &Findings,
    ) {
        let report = |detail: String| match self {
            Self::Job => findings.violated("JobResultsOnce", format!("{self} {detail}")),
            _ => findings.violated("ProcessedExactlyOnce", format!("{self} {detail}")),
        };
        let mut offsets = BTreeMap::new();
        for &FetchedRecord { id, offset } in output {
            if let Some(first) = offsets.insert(id, offset) {
                report(format!("wrote record {id} at {first} and at {offset}"));
            } else if !due.contains(&id) {
                report(format!("wrote record {id}, which is no committed input"));
            }
        }
        if let Some(id) = due.iter().find(|id| !offsets.contains_key(*id)) {
            report(format!("passed record {id} without a result"));
        }
    }
}

impl fmt::Display for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Processors => "the group of processors",
            Self::Job => "the SQL job",
            Self::Subscription => "the subscription",
            Self::Mqtt => "the MQTT subscriber",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn output_has_each_due_record_once_in_any_order() {
        let check = |ids: &[u64]| {
            let output = (0..).zip(ids).map(|(offset, &id)| FetchedRecord { id, offset });
            let due = BTreeSet::from([1, 2]);
            let output = Vec::from_iter(output);
            violations_of(|findings| Reader::Processors.check_copies(&due, &output, findings))
        };
        assert_eq!(check(&[2, 1]), HOLDS);
        for wrong in [&[1, 2, 1][..], &[1], &[1, 2, 3]] {
            assert_eq!(check(wrong), ["ProcessedExactlyOnce"]);
        }
    }
}
