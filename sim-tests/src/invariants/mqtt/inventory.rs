//! SessionSurvives, SessionExpires and RetainedConverges, checked on the lists that an operator
//! reads at the end of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::invariants::{Findings, wording};

/// The expected state of a retained message that is written once.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ExpectedRetained {
    Kept,
    /// It has expired or was deleted by this time.
    GoneBy(Duration),
}

/// The sessions and the retained messages of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// The time of the first request.
    pub(crate) began: Duration,
    /// The client ids, in the order of their pages.
    pub(crate) sessions: Vec<String>,
    /// The MQTT topic names, in the order of their pages.
    pub(crate) retained: Vec<String>,
    /// The numbers of both, according to the statistics behind the metrics.
    pub(crate) counted: (u64, u64),
}

impl Inventory {
    /// Checks that the `lasting` sessions are listed, and none of the `ended` ones.
    pub(crate) fn check_sessions(
        &self,
        lasting: &BTreeSet<String>,
        ended: &BTreeSet<String>,
        findings: &Findings,
    ) {
        if let Some(id) = lasting.iter().find(|id| !self.sessions.contains(id)) {
            findings.violated("SessionSurvives", format!("the session of {id} is not listed"));
        }
        if let Some(id) = self.sessions.iter().find(|id| ended.contains(*id)) {
            findings.violated("SessionExpires", format!("the session of {id} has not ended"));
        }
        if let Some(detail) = mismatch(&self.sessions, self.counted.0) {
            findings.violated("SessionExpires", detail);
        }
    }

    pub(crate) fn check_retained(
        &self,
        notes: &BTreeMap<String, ExpectedRetained>,
        findings: &Findings,
    ) {
        let wrong =
            notes.iter().find_map(|(name, note)| match (note, self.retained.contains(name)) {
                (ExpectedRetained::Kept, false) => Some(format!("{name} is not retained")),
                (ExpectedRetained::GoneBy(time), true) if *time < self.began => {
                    Some(format!("{name} is still retained after {time:?}"))
                }
                (ExpectedRetained::Kept | ExpectedRetained::GoneBy(_), _) => None,
            });
        if let Some(detail) = wrong.or_else(|| mismatch(&self.retained, self.counted.1)) {
            findings.violated("RetainedConverges", detail);
        }
    }
}

/// Describes a list that is out of order, repeats an item, or differs from its count.
fn mismatch(list: &[String], count: u64) -> Option<String> {
    let is_right = list.is_sorted_by(|one, next| one < next) && list.len() as u64 == count;
    (!is_right).then(|| format!("{count} are counted, but the pages have {}", wording::list(list)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    /// Returns an inventory of second 5, with an item of both kinds for each letter.
    fn listed(names: &str, count: u64) -> Inventory {
        let names: Vec<String> = names.chars().map(String::from).collect();
        let counted = (count, count);
        Inventory {
            began: Duration::from_secs(5),
            sessions: names.clone(),
            retained: names,
            counted,
        }
    }

    #[test]
    fn lasting_sessions_are_listed_once_and_ended_ones_are_not() {
        let lasting = ["a".to_owned()].into();
        let ended = ["b".to_owned()].into();
        let check = |names, count| {
            violations_of(|all| listed(names, count).check_sessions(&lasting, &ended, all))
        };
        assert_eq!(check("ac", 2), HOLDS);
        assert_eq!(check("c", 1), ["SessionSurvives"]);
        assert_eq!([check("ab", 2), check("aa", 2), check("a", 2)], [["SessionExpires"]; 3]);
    }

    #[test]
    fn retained_message_is_listed_until_it_is_gone() {
        let gone_by = |secs| ExpectedRetained::GoneBy(Duration::from_secs(secs));
        let notes = [("a", ExpectedRetained::Kept), ("b", gone_by(4)), ("c", gone_by(6))];
        let notes = notes.into_iter().map(|(name, note)| (name.to_owned(), note)).collect();
        let check =
            |names, count| violations_of(|all| listed(names, count).check_retained(&notes, all));
        assert_eq!([check("a", 1), check("ac", 2)], [HOLDS; 2]);
        assert_eq!([check("c", 1), check("ab", 2)], [["RetainedConverges"]; 2]);
    }
}
