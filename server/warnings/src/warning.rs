//! Warnings and their lists. They are sent between nodes, so their fields must not change.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::wall_now;
use sprawl_server_service::cluster::health_code::HealthCode;

/// The maximum number of warnings of one kind, so that a list fits in a peer frame.
const PER_KIND_MAX: usize = 1_000;

/// The kinds of warning, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// A disk will be full.
    DiskFilling,
    /// Retention will delete unread messages, or does already.
    UnreadExpiring,
    /// A consumer acknowledges nothing although messages wait.
    ConsumerStalled,
    /// A topic receives no messages although some are due.
    TopicSilent,
    /// Writes to a disk take long.
    DiskSlow,
    /// Round trips between two nodes take much longer than usual.
    LinkSlow,
    /// One key makes a partition much busier than the others.
    HotKey,
}

/// One problem. Its text names no other topic or subscription than its fields do, because these
/// decide who sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Warning {
    /// The kind of problem.
    pub kind: Kind,
    /// The affected topic.
    pub topic: Option<TopicName>,
    /// The affected subscription or consumer group.
    pub subscription: Option<SubscriptionId>,
    /// The affected job, connector or mirror, such as `job totals`, or `MQTT sessions`. Only
    /// monitors see these.
    pub reader: Option<String>,
    /// The affected node.
    pub node: Option<String>,
    /// The time at which the warning was raised.
    pub since: WallTime,
    /// The estimated time until the harm.
    pub time_left: Option<Duration>,
    /// A description of the problem.
    pub summary: String,
    /// The cause, as far as the broker can see it.
    pub cause: String,
    /// The recommended action.
    pub remedy: String,
}

/// A list of warnings.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The warnings, ordered by kind and then by the time left.
    pub warnings: Vec<Warning>,
    /// Whether a node did not report, or warnings beyond the limit were left out.
    pub is_partial: bool,
    /// The time for which the list's author has been a watcher.
    pub(crate) watched: Duration,
}

/// Identifies a warning from one list to the next.
pub(crate) type Key =
    (Kind, Option<TopicName>, Option<SubscriptionId>, Option<String>, Option<String>);

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 7] = [
        Self::DiskFilling,
        Self::UnreadExpiring,
        Self::ConsumerStalled,
        Self::TopicSilent,
        Self::DiskSlow,
        Self::LinkSlow,
        Self::HotKey,
    ];

    /// Returns the name that clients see, which is also the code of the health finding.
    pub fn name(self) -> &'static str {
        self.finding().0.as_str()
    }

    pub(crate) fn finding(self) -> (HealthCode, &'static str) {
        match self {
            Self::DiskFilling => (HealthCode::DiskFilling, "disk"),
            Self::UnreadExpiring => (HealthCode::UnreadExpiring, "consumers"),
            Self::ConsumerStalled => (HealthCode::ConsumerStalled, "consumers"),
            Self::TopicSilent => (HealthCode::TopicSilent, "topics"),
            Self::DiskSlow => (HealthCode::DiskSlow, "disk"),
            Self::LinkSlow => (HealthCode::LinkSlow, "cluster"),
            Self::HotKey => (HealthCode::HotKey, "topics"),
        }
    }
}

impl Warning {
    pub(crate) fn new(kind: Kind, summary: String, cause: &str, remedy: &str) -> Self {
        Self {
            kind,
            topic: None,
            subscription: None,
            reader: None,
            node: None,
            since: wall_now(),
            time_left: None,
            summary,
            cause: cause.to_owned(),
            remedy: remedy.to_owned(),
        }
    }

    pub(crate) fn key(&self) -> Key {
        (
            self.kind,
            self.topic.clone(),
            self.subscription.clone(),
            self.reader.clone(),
            self.node.clone(),
        )
    }
}

impl Report {
    /// Keeps the most urgent of equal warnings, with the time at which `earlier` has it raised.
    pub(crate) fn new(mut all: Vec<Warning>, earlier: &Self) -> Self {
        all.sort_by_cached_key(|one| (one.key(), one.time_left));
        all.dedup_by_key(|one| one.key());
        all.sort_by_key(|one| (one.kind, one.time_left));
        let kinds = all.chunk_by(|one, other| one.kind == other.kind);
        let mut warnings: Vec<Warning> =
            kinds.flat_map(|kind| kind.iter().take(PER_KIND_MAX)).cloned().collect();
        let earlier = earlier.by_key();
        for warning in &mut warnings {
            warning.since = earlier.get(&warning.key()).map_or(warning.since, |one| one.since);
        }
        Self { is_partial: warnings.len() < all.len(), warnings, watched: Duration::ZERO }
    }

    /// Returns the warnings that `other` lacks.
    pub(crate) fn without(&self, other: &Self) -> Vec<&Warning> {
        let known = other.by_key();
        self.warnings.iter().filter(|one| !known.contains_key(&one.key())).collect()
    }

    fn by_key(&self) -> BTreeMap<Key, &Warning> {
        self.warnings.iter().map(|one| (one.key(), one)).collect()
    }
}

/// Formats a duration no more precisely than an estimate deserves.
pub(crate) fn roughly(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filling(node: u64, left: u64) -> Warning {
        let warning = Warning::new(Kind::DiskFilling, String::new(), "", "");
        let node = Some(node.to_string());
        let time_left = Some(Duration::from_secs(left));
        Warning { node, time_left, since: WallTime(left), ..warning }
    }

    #[test]
    fn report_keeps_the_most_urgent_and_their_first_time() {
        let earlier = Report::new(vec![filling(7, 99)], &Report::default());
        let all = (0..=PER_KIND_MAX as u64).map(|node| filling(node, 50)).chain([filling(7, 1)]);
        let report = Report::new(all.collect(), &earlier);
        let first = &report.warnings[0];
        assert_eq!((first.time_left, first.since), (Some(Duration::from_secs(1)), WallTime(99)));
        assert!(report.is_partial && !earlier.is_partial);
        assert_eq!(report.without(&earlier).len(), PER_KIND_MAX - 1);
    }
}
