//! The progress of the probes, and the invariants about it.
//!
//! ResumesWithin: a probe whose partitions kept an ISR member makes progress at least every 5 s.
//!
//! LostCoordinatorIsReported: a probe whose coordinator is lost gets an error.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::invariants::Findings;
use crate::time::elapsed;
use crate::worlds::cluster::mass_failure::survivors::{Damage, Outlook, PartitionName};

/// A feature whose recovery is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Feature {
    Publishes,
    Subscriptions,
    Groups,
    KafkaProducers,
    KafkaGroups,
    Transactions,
    MqttSessions,
    Jobs,
}

impl Feature {
    /// Returns the name in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Publishes => "publishes",
            Self::Subscriptions => "subscriptions",
            Self::Groups => "consumer groups",
            Self::KafkaProducers => "Kafka producers",
            Self::KafkaGroups => "Kafka groups",
            Self::Transactions => "Kafka transactions",
            Self::MqttSessions => "MQTT sessions",
            Self::Jobs => "SQL jobs",
        }
    }
}

/// The effect of the failure on one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// Its partitions failed over, and this was its longest outage.
    FailedOver(Duration),
    /// It needed a machine that restarted, and this was its longest outage.
    AwaitedRestart(Duration),
    /// It needs the metadata quorum, or more nodes than are left.
    Blocked,
    /// It needs a partition that has lost all replicas.
    LostPartition,
    /// Its coordinator has lost all replicas. It got this error so long after the failure.
    LostCoordinator(Option<(Duration, String)>),
}

impl Recovery {
    /// Returns the recovery of a client without a lost coordinator.
    pub(in crate::worlds::cluster::mass_failure) fn of(outlook: Outlook, outage: Duration) -> Self {
        match outlook {
            Outlook::FailsOver => Self::FailedOver(outage),
            Outlook::AwaitsRestart(_) => Self::AwaitedRestart(outage),
            Outlook::Blocked => Self::Blocked,
            Outlook::Lost => Self::LostPartition,
        }
    }
}

/// The progress of a probe, or of a consumer in one of its partitions.
pub(super) struct Track {
    feature: Feature,
    name: String,
    /// The partitions of its messages, and those of its coordinators.
    partitions: Vec<PartitionName>,
    coordinators: Vec<PartitionName>,
    outlook: Outlook,
    has_lost_coordinator: bool,
    last_progress: Option<Duration>,
    /// The longest time without progress since the failure.
    outage: Duration,
    /// The first error since the latest progress, with its time.
    error: Option<(Duration, String)>,
    /// Whether the probe has checked all of its results.
    pub(super) is_verified: bool,
}

impl Track {
    pub(super) fn new(
        feature: Feature,
        name: String,
        partitions: Vec<PartitionName>,
        coordinators: Vec<PartitionName>,
    ) -> Self {
        Self {
            feature,
            name,
            partitions,
            coordinators,
            outlook: Outlook::FailsOver,
            has_lost_coordinator: false,
            last_progress: None,
            outage: Duration::ZERO,
            error: None,
            is_verified: false,
        }
    }

    /// Whether the probe must resume.
    pub(super) fn is_served(&self) -> bool {
        self.outlook.limit().is_some()
    }

    pub(super) fn on_error(&mut self, now: Duration, error: &str) {
        self.error.get_or_insert_with(|| (now, error.to_owned()));
    }

    /// Returns the longest outage since the failure, including an ongoing one.
    fn outage_at(&self, now: Duration, failed_at: Option<Duration>) -> Duration {
        let since = failed_at.map(|at| at.max(self.last_progress.unwrap_or_default()));
        self.outage.max(since.map_or(Duration::ZERO, |since| now - since))
    }

    fn is_too_slow(&self) -> bool {
        self.outlook.limit().is_some_and(|limit| self.outage > limit)
    }

    /// Whether the probe has done all that is required of it.
    fn is_settled(&self) -> bool {
        match self.has_lost_coordinator {
            true => self.error.is_some(),
            false => self.is_verified || !self.is_served() || self.is_too_slow(),
        }
    }

    fn describe(&self) -> String {
        let error = self.error.as_ref().map(|(_, error)| format!(" (error: {error})"));
        format!("{}: the probe {}{}", self.feature.name(), self.name, error.unwrap_or_default())
    }
}

/// The tracks of a run. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Tracks(Arc<Mutex<TracksState>>);

#[derive(Default)]
pub(super) struct TracksState {
    pub(super) all: Vec<Track>,
    pub(super) failed_at: Option<Duration>,
    /// Whether the outages are final, because the writes have stopped.
    is_measured: bool,
}

impl TracksState {
    pub(super) fn on_progress(&mut self, index: usize, now: Duration) {
        let track = &mut self.all[index];
        if !self.is_measured {
            track.outage = track.outage_at(now, self.failed_at);
        }
        track.last_progress = Some(now);
        track.error = None;
    }

    fn end_measurement(&mut self, now: Duration, findings: &Findings) {
        self.is_measured = true;
        for track in &mut self.all {
            track.outage = track.outage_at(now, self.failed_at);
            if let Some(limit) = track.outlook.limit()
                && track.is_too_slow()
            {
                let probe = track.describe();
                let outage = track.outage;
                let detail =
                    format!("{probe} made no progress for {outage:.2?}; the limit is {limit:?}");
                findings.violated("ResumesWithin", detail);
            }
        }
    }
}

impl Tracks {
    pub(super) fn lock(&self) -> MutexGuard<'_, TracksState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Describes a probe that has not made any progress yet.
    pub(crate) fn unstarted(&self) -> Option<String> {
        self.lock().all.iter().find(|track| track.last_progress.is_none()).map(Track::describe)
    }

    pub(super) fn on_failure(&self, damage: &Damage) {
        let mut state = self.lock();
        state.failed_at = Some(elapsed());
        for track in &mut state.all {
            track.outlook = damage.outlook(track.partitions.iter().chain(&track.coordinators));
            track.has_lost_coordinator =
                damage.has_quorum && track.coordinators.iter().any(|name| damage.is_lost(name));
            track.error = None;
        }
    }

    /// Whether every probe that must resume has made progress in the last `span`.
    pub(crate) fn are_active_within(&self, span: Duration) -> bool {
        let since = Some(elapsed().saturating_sub(span));
        self.lock().all.iter().all(|track| !track.is_served() || track.last_progress >= since)
    }

    /// Checks ResumesWithin. Later outages do not count.
    pub(crate) fn end_measurement(&self, findings: &Findings) {
        self.lock().end_measurement(elapsed(), findings);
    }

    pub(crate) fn are_settled(&self) -> bool {
        self.lock().all.iter().all(Track::is_settled)
    }

    /// Checks that each probe has confirmed its results, or was told of its lost coordinator.
    /// Returns the recovery of each.
    pub(crate) fn check_settled(&self, findings: &Findings) -> Vec<(Feature, Recovery)> {
        let state = self.lock();
        let failed_at = state.failed_at.unwrap_or_default();
        for track in state.all.iter().filter(|track| !track.is_settled()) {
            let probe = track.describe();
            if track.has_lost_coordinator {
                let detail = format!("{probe} got no error for its lost coordinator");
                findings.violated("LostCoordinatorIsReported", detail);
            } else {
                let detail = format!("{probe} still lacks acknowledged messages");
                findings.violated("NothingLostOrRepeated", detail);
            }
        }
        let recovery = |track: &Track| match track.has_lost_coordinator {
            true => Recovery::LostCoordinator(
                track.error.clone().map(|(at, error)| (at - failed_at, error)),
            ),
            false => Recovery::of(track.outlook, track.outage),
        };
        state.all.iter().map(|track| (track.feature, recovery(track))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the violations of a probe that makes progress at these seconds. The failure is at
    /// 10 s, and the measurement ends at 20 s.
    fn violations(outlook: Outlook, progress: &[u64]) -> Vec<&'static str> {
        let tracks = Tracks::default();
        let findings = Findings::default();
        let track = Track::new(Feature::Jobs, "job".to_owned(), Vec::new(), Vec::new());
        let mut state = tracks.lock();
        state.all.push(Track { outlook, is_verified: true, ..track });
        state.on_progress(0, Duration::from_secs(1));
        state.failed_at = Some(Duration::from_secs(10));
        progress.iter().for_each(|&at| state.on_progress(0, Duration::from_secs(at)));
        state.end_measurement(Duration::from_secs(20), &findings);
        drop(state);
        tracks.check_settled(&findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn every_outage_after_the_failure_counts() {
        assert!(violations(Outlook::FailsOver, &[14, 18]).is_empty());
        for progress in [&[16, 19][..], &[11, 17], &[11, 14], &[]] {
            assert_eq!(violations(Outlook::FailsOver, progress), ["ResumesWithin"]);
        }
    }

    #[test]
    fn limit_depends_on_the_survivors() {
        assert!(violations(Outlook::AwaitsRestart(Duration::from_secs(8)), &[17]).is_empty());
        assert!(violations(Outlook::Lost, &[]).is_empty());
    }

    #[test]
    fn lost_coordinator_needs_an_error() {
        let track = Track::new(Feature::Jobs, "job".to_owned(), Vec::new(), Vec::new());
        let mut track = Track { outlook: Outlook::Lost, has_lost_coordinator: true, ..track };
        assert!(!track.is_settled());
        track.on_error(Duration::ZERO, "unavailable");
        assert!(track.is_settled());
    }
}
