//! Loads one partition from a backup, by sending its leader whatever it asks for next (rule BK6).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::{Command, CommandResponse, LoadProgress, LoadStep};
use sprawl_core::broker::log::{PartitionImage, Record, TransactionId, move_entry};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::{ChangeIndex, EntryIndex, SubscriptionId};
use sprawl_core::small_limits::Limit;
use sprawl_io::archive::backups::unpack_entries;
use sprawl_server_service::ServiceError;
use sprawl_server_service::groups::commands::bad_reply;
use tokio::time::{Instant, sleep};

use crate::commands::send;
use crate::manifest::{PartitionCopy, StateCopy};
use crate::runner::OperationRunner;

/// The size of a piece of a state, and about that of the entries in one command.
const STEP_BYTES: Limit<usize> = Limit::new(1 << 20, "backup-piece-bytes", &[1_000, 4_000]);
/// The interval at which a leader that writes is asked again, and the longest wait for it.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const STALL_MAX: Duration = Duration::from_secs(120);

/// A partition that awaits its data.
pub(crate) struct PartitionLoad<'a> {
    pub(crate) copy: &'a PartitionCopy,
    pub(crate) target: Arc<Partition>,
    /// If the coordinators are not restored with it, the open transactions that commit.
    pub(crate) committed: Option<&'a BTreeSet<TransactionId>>,
    /// In that case, the subscriptions that keep their positions.
    pub(crate) resumed: Vec<(SubscriptionId, ChangeIndex)>,
}

impl OperationRunner {
    pub(crate) async fn load(&self, load: &PartitionLoad<'_>) -> Result<(), ServiceError> {
        let Some(origin) = load.target.origin.filter(|it| it.is_in_backup()) else { return Ok(()) };
        // One reservation covers all steps, so that a wait for memory never counts as a stall.
        let _room = self.budget.reserve(load.copy.loading_bytes()).await;
        let mut step = LoadStep::Status;
        let mut state = None;
        let mut entries = Vec::new();
        let mut latest = None;
        let mut changed = Instant::now();
        loop {
            let response = send(&self.service, &load.target, Command::Load(origin, step)).await?;
            let CommandResponse::Load(progress) = response else { return Err(bad_reply()) };
            if changed.elapsed() > STALL_MAX && latest == Some(progress) {
                return Err(ServiceError::Unavailable("its leader makes no progress".to_owned()));
            }
            step = match progress {
                LoadProgress::Done => return Ok(()),
                LoadProgress::NeedsState(at) => {
                    if state.is_none() {
                        state = Some(self.prepare_state(load).await?);
                    }
                    state_step(state.clone().unwrap_or_default(), at)
                }
                LoadProgress::NeedsEntries(first) => {
                    self.entries_step(load, first, &mut entries).await?
                }
                LoadProgress::Writing => {
                    sleep(POLL_INTERVAL).await;
                    LoadStep::Status
                }
            };
            if latest.replace(progress) != Some(progress) {
                changed = Instant::now();
            }
        }
    }

    pub(crate) async fn read_image(
        &self,
        copy: &PartitionCopy,
    ) -> Result<PartitionImage, ServiceError> {
        let state = match &copy.state {
            StateCopy::Inline(state) => state.clone(),
            StateCopy::Object(object) => self.repository.read(object).await?,
        };
        PartitionImage::open(copy.id, &state).map_err(|it| ServiceError::Corrupt(it.to_string()))
    }

    /// Reads the entries from `first` to the end of its object; `None` if the backup lacks it.
    pub(crate) async fn read_entries(
        &self,
        copy: &PartitionCopy,
        first: EntryIndex,
    ) -> Result<Option<Vec<Record>>, ServiceError> {
        let Some((segment, object)) = copy.holder_of(first) else { return Ok(None) };
        let mut entries =
            unpack_entries(copy.id, segment, &self.repository.read(object).await?).await?;
        entries.retain(|entry| entry.header().index >= first);
        Ok(Some(entries).filter(|entries| !entries.is_empty()))
    }

    /// Copies the segments into this cluster's archive, and returns the state that refers to them.
    async fn prepare_state(&self, load: &PartitionLoad<'_>) -> Result<Bytes, ServiceError> {
        let mut image = self.read_image(load.copy).await?;
        let mut sizes = Vec::new();
        let cluster = self.service.view().cluster.ok_or_else(ServiceError::timed_out)?;
        let home = RemotePartition { cluster, partition: load.target.id };
        for copy in &load.copy.segments {
            let archive = self.service.archives().client()?;
            let content = self.repository.read(&copy.object).await?;
            sizes.push(
                archive.adopt_segment((copy.home.partition, home), &copy.segment, content).await?,
            );
            self.advance(copy.object.bytes);
        }
        if let Some(committed) = load.committed {
            let resumed = |id: &SubscriptionId| load.resumed.iter().find(|(own, _)| own == id);
            image.isolate(committed, |id| resumed(id).map(|(_, created)| *created));
        }
        image.move_to(load.target.id, &sizes);
        Ok(image.encode())
    }

    /// Returns the entries from `first` on. `read` holds the rest of the object that was read last.
    async fn entries_step(
        &self,
        PartitionLoad { copy, target, .. }: &PartitionLoad<'_>,
        first: EntryIndex,
        read: &mut Vec<Record>,
    ) -> Result<LoadStep, ServiceError> {
        read.drain(..read.partition_point(|entry| entry.header().index < first));
        if read.first().is_none_or(|entry| entry.header().index != first) {
            let missing = || ServiceError::Corrupt(format!("the backup lacks entry {first}"));
            *read = self.read_entries(copy, first).await?.ok_or_else(missing)?;
            let chunk =
                copy.chunks.iter().find(|it| (it.segment.first..=it.segment.last).contains(&first));
            self.advance(chunk.map_or(0, |chunk| chunk.object.bytes));
        }
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in read.iter() {
            let moved = if copy.id == target.id {
                entry.clone()
            } else {
                move_entry(entry, copy.id, target.id)?
            };
            bytes += moved.len();
            entries.push(moved.bytes().clone());
            // A write never ends inside an atomic batch (rule A1).
            if bytes >= STEP_BYTES.get() && !entry.is_continued() {
                break;
            }
        }
        Ok(LoadStep::Entries(entries))
    }
}

fn state_step(state: Bytes, at: u64) -> LoadStep {
    let start = usize::try_from(at).unwrap_or(usize::MAX).min(state.len());
    let piece = state.slice(start..state.len().min(start + STEP_BYTES.get()));
    LoadStep::State { size: state.len() as u64, at, piece }
}
