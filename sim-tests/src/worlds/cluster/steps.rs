//! The steps of long operations, at which faults and administration are aimed.
//!
//! A fault at a random time mostly meets the longest step of an operation, or none. So the seed
//! picks a step, each as often as the others, and the fault waits until the operation reaches it.

use std::time::Duration;

use sprawl_core::cluster::backups::Operation;
use sprawl_core::ids::PartitionId;
use tokio::time::sleep;

use super::endpoints::Endpoints;
use super::observer::ClusterObserver;
use crate::env::object_store::{BackupRequest, SimObjectStore};
use crate::plan::SimRng;

/// The interval at which a step is looked for. It is the shortest sleep of the runtime.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The longest time from the first sign of a step to the moment that is picked within it.
const DELAY_MS_MAX: u64 = 20;
/// The most repeats of a step that pass before the picked one, if their number is unknown.
const REPEATS_MAX: u64 = 4;

/// A step of a backup, of its restore or of its deletion.
#[derive(Clone, Copy, Debug)]
pub(super) enum BackupStep {
    /// The catalog has recorded the operation.
    Start,
    /// A partition is held, or its state is read.
    Cut,
    Upload,
    /// The backup looks for the objects that it has uploaded.
    Check,
    /// The summary, which completes the backup, is on its way.
    Summary,
    Download,
    /// The metadata has the restored topics.
    Creation,
    /// Any of the restored partitions has entries, or the one that is loaded last.
    Loading,
    LastLoading,
    Removal,
}

/// The places in which the steps of a cluster's backups show.
#[derive(Clone)]
pub(super) struct BackupSigns {
    pub(super) endpoints: Endpoints,
    pub(super) observer: ClusterObserver,
    pub(super) store: SimObjectStore,
}

impl BackupStep {
    pub(super) const OF_BACKUP: [Self; 5] =
        [Self::Start, Self::Cut, Self::Upload, Self::Check, Self::Summary];
    pub(super) const OF_RESTORE: [Self; 5] =
        [Self::Start, Self::Download, Self::Creation, Self::Loading, Self::LastLoading];
    pub(super) const OF_DELETION: [Self; 2] = [Self::Start, Self::Removal];

    /// Returns the name under which a fault at this step is counted.
    pub(super) fn fault_event(self) -> &'static str {
        match self {
            Self::Start => "faults at the start of an operation",
            Self::Cut => "faults at a cut",
            Self::Upload => "faults at an upload",
            Self::Check => "faults at the check of uploads",
            Self::Summary => "faults at a summary",
            Self::Download => "faults at a download",
            Self::Creation => "faults at the creation of restored topics",
            Self::Loading | Self::LastLoading => "faults at the loading of a partition",
            Self::Removal => "faults at a removal",
        }
    }
}

impl BackupSigns {
    /// Waits until the next operation is within a step. Does not return if it leaves that one out.
    pub(super) async fn await_step(&self, step: BackupStep, rng: &mut SimRng) {
        let repeats = rng.log_range(1, REPEATS_MAX);
        match step {
            BackupStep::Start => {
                let running = || Operation::running(&self.observer.newest_view()).is_some();
                await_true(running).await;
            }
            BackupStep::Cut => {
                let steps = self.observer.cut_steps();
                // A small cluster holds all partitions at one instant, and reads them at another.
                for _ in 0..rng.range(1, 2) {
                    steps.notified().await;
                }
            }
            BackupStep::Upload => self.await_requests(BackupRequest::Upload, repeats).await,
            BackupStep::Check => {
                self.await_requests(BackupRequest::Upload, 1).await;
                self.await_requests(BackupRequest::Download, 1).await;
            }
            BackupStep::Summary => self.await_requests(BackupRequest::Summary, 1).await,
            BackupStep::Download => {
                let count = rng.range(1, self.store.backup_objects().max(1));
                self.await_requests(BackupRequest::Download, count).await;
            }
            BackupStep::Creation => await_true(|| !self.restored_partitions().is_empty()).await,
            BackupStep::Loading | BackupStep::LastLoading => {
                await_true(|| !self.restored_partitions().is_empty()).await;
                let all = self.restored_partitions();
                let is_last = matches!(step, BackupStep::LastLoading);
                let picked = if is_last { all[all.len() - 1] } else { rng.pick(&all) };
                await_true(|| stored_entries(&self.endpoints, [picked]) > 0).await;
            }
            BackupStep::Removal => self.await_requests(BackupRequest::Removal, repeats).await,
        }
        pause_within_step(rng).await;
    }

    async fn await_requests(&self, kind: BackupRequest, count: u64) {
        let wanted = self.store.backup_requests(kind) + count;
        await_true(|| self.store.backup_requests(kind) >= wanted).await;
    }

    /// Returns the partitions that come from a backup, in the order in which they are loaded.
    fn restored_partitions(&self) -> Vec<PartitionId> {
        let view = self.observer.newest_view();
        let all = view.partitions.values();
        let mut all: Vec<_> =
            all.filter(|one| one.origin.is_some_and(|origin| origin.is_in_backup())).collect();
        all.sort_by_key(|one| (one.topic.is_internal(), one.id));
        all.iter().map(|one| one.id).collect()
    }
}

/// Returns a number that grows with each entry of these partitions that any disk has synced.
pub(super) fn stored_entries(
    endpoints: &Endpoints,
    partitions: impl IntoIterator<Item = PartitionId>,
) -> u64 {
    let machines = endpoints.all();
    let ends = |id| machines.iter().filter_map(move |machine| machine.log_end(id));
    partitions.into_iter().flat_map(ends).map(|end| end.0).sum()
}

pub(super) async fn await_true(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn await_change<T: PartialEq>(value: impl Fn() -> T) {
    let before = value();
    while value() == before {
        sleep(POLL_INTERVAL).await;
    }
}

/// Lets a short time pass, or none.
pub(super) async fn pause_within_step(rng: &mut SimRng) {
    let delay_ms = rng.log_range(1, DELAY_MS_MAX) - 1;
    if delay_ms > 0 {
        sleep(Duration::from_millis(delay_ms)).await;
    }
}

/// Waits for a step, and returns whether it came before the end of its operation.
pub(super) async fn is_reached(step: impl Future, operation: impl Future) -> bool {
    tokio::select! {
        biased;
        _ = operation => false,
        _ = step => true,
    }
}

/// Draws a size of at most `max`. Zero and one each get a fifth of the draws.
pub(super) fn draw_size(rng: &mut SimRng, max: u64) -> u64 {
    match rng.range(0, 4) {
        small @ (0 | 1) => small,
        _ => rng.range(2, max),
    }
}
