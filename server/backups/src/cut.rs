//! Performs the steps of a consistent cut, and reads the state of each partition at it.
//!
//! A leader that is *held* takes the end of its log as the cut, and commits nothing after it (rule
//! BK1). Once all known partitions are held, the metadata is read again, and any new partition is
//! held too (rule BK2). Then all are released. The states are read only after the release, so their
//! size does not lengthen the pause.
//!
//! A hold lapses by itself, so the partitions continue even if this node fails.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::command::{Command, CommandResponse, CutCommand, CutResponse};
use sprawl_core::broker::log::{BadImage, PartitionImage};
use sprawl_core::cluster::backups::{Cut, CutError, CutId, CutPoint, CutStep};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::TopicName;
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;
use sprawl_io::memory::{BACKUPS, Charge};
use sprawl_server_service::groups::commands::{CONCURRENT_COMMANDS_MAX, bad_reply};
use sprawl_server_service::overload::retry_overloaded;
use sprawl_server_service::{Service, ServiceError};
use tokio::time::{Instant, timeout};

use crate::commands::{send, send_once};

/// The commands in flight while partitions are held.
const CONCURRENT_HOLDS_MAX: Limit<usize> = Limit::new(512, "backup-holds", &[16, 32]);
/// The wait for all leaders to drop an earlier cut.
const CLEAR_WAIT: Duration = Duration::from_secs(10);
/// The time for which a command is repeated while a node has no room for it. A cut's own commands
/// can fill that room, and a new attempt at the whole cut would fill it again.
const OVERLOAD_RETRY_TIME: Duration = Duration::from_secs(2);

/// The cluster at one moment.
pub(crate) struct Snapshot {
    pub(crate) view: Arc<View>,
    /// Sorted by id.
    pub(crate) partitions: Vec<(Arc<Partition>, PartitionImage)>,
    /// The cluster time after the release.
    pub(crate) time: WallTime,
    /// The time from the first hold to the last release.
    pub(crate) pause: Duration,
    /// The encoded sizes of the states in `partitions`.
    _charges: Vec<Charge>,
}

/// The reason why an attempt at a cut failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error(transparent)]
    Cut(#[from] CutError),
    #[error(transparent)]
    Image(#[from] BadImage),
    #[error("the partitions were not held and released within {0:?}")]
    HoldLapsed(Duration),
    #[error("a leader does not answer")]
    SilentLeader,
    #[error("partition {topic}/{number}: {cause}")]
    Partition { topic: TopicName, number: u32, cause: Box<SnapshotError> },
}

impl SnapshotError {
    fn in_partition(partition: &Partition, cause: Self) -> Self {
        let topic = partition.topic.clone();
        Self::Partition { topic, number: partition.number, cause: Box::new(cause) }
    }
}

/// Makes one attempt at a cut.
pub(crate) async fn take(service: &Service, id: CutId) -> Result<Snapshot, SnapshotError> {
    service.sync_catalog().await?;
    Cut::default().on_view(&service.view())?;
    // No partition is paused unless all leaders answer.
    clear(service, id).await?;
    let began = Instant::now();
    let hold_time = id.hold_time(service.view().partitions.len());
    let late = |_| SnapshotError::HoldLapsed(hold_time);
    let held = timeout(hold_time, hold_and_release(service, id, hold_time)).await;
    let pause = began.elapsed();
    let (view, held) = match held.map_err(late).flatten() {
        Ok(held) => held,
        Err(reason) => {
            // A hold that this misses lapses by itself.
            clear(service, CutId::new(id.operation, id.attempt + 1)).await.unwrap_or_default();
            return Err(reason);
        }
    };
    let time = service.control_status().await?.time;
    let reads = stream::iter(held).map(|(partition, _)| async move {
        let read = read_state(service, &partition, id).await;
        let (image, charge) =
            read.map_err(|error| SnapshotError::in_partition(&partition, error))?;
        Ok::<_, SnapshotError>(((partition, image), charge))
    });
    let states: Vec<_> = reads.buffered(CONCURRENT_COMMANDS_MAX.normal()).try_collect().await?;
    let (partitions, charges): (Vec<_>, Vec<_>) = states.into_iter().unzip();
    Ok(Snapshot { view, partitions, time, pause, _charges: charges })
}

/// Has all leaders drop the cuts before `id`. Fails if one does not answer.
pub(crate) async fn clear(service: &Service, id: CutId) -> Result<(), SnapshotError> {
    let all: Vec<_> = service.view().partitions.values().cloned().collect();
    let cleared = stream::iter(all)
        .map(|partition| async move { command(service, &partition, CutCommand::Clear(id)).await });
    let cleared = cleared.buffer_unordered(CONCURRENT_HOLDS_MAX.get()).collect::<Vec<_>>();
    let results = timeout(CLEAR_WAIT, cleared).await.map_err(|_| SnapshotError::SilentLeader)?;
    results.into_iter().try_for_each(|result| result.map(drop))
}

async fn hold_and_release(
    service: &Service,
    id: CutId,
    hold_time: Duration,
) -> Result<(Arc<View>, Vec<(Arc<Partition>, CutPoint)>), SnapshotError> {
    let mut cut = Cut::default();
    loop {
        let view = service.view();
        match cut.on_view(&view)? {
            CutStep::Hold(partitions) => {
                let hold = CutCommand::Hold { cut: id, hold_time };
                let holds = stream::iter(partitions)
                    .map(|partition| async move { command(service, &partition, hold).await });
                let mut holds = holds.buffer_unordered(CONCURRENT_HOLDS_MAX.get());
                while let Some(response) = holds.try_next().await? {
                    let CutResponse::Held(point) = response else {
                        return Err(bad_reply().into());
                    };
                    cut.on_held(point);
                }
                service.sync_catalog().await?;
            }
            CutStep::Release(held) => {
                let releases = stream::iter(held.clone()).map(|(partition, point)| async move {
                    command(service, &partition, CutCommand::Release { cut: id, point }).await
                });
                releases
                    .buffer_unordered(CONCURRENT_HOLDS_MAX.get())
                    .try_collect::<Vec<_>>()
                    .await?;
                return Ok((view, held));
            }
        }
    }
}

async fn command(
    service: &Service,
    partition: &Partition,
    command: CutCommand,
) -> Result<CutResponse, SnapshotError> {
    let attempt = || send_once(service, partition, Command::Cut(command));
    let response = retry_overloaded(OVERLOAD_RETRY_TIME, attempt).await;
    let response =
        response.map_err(|error| SnapshotError::in_partition(partition, error.into()))?;
    let CommandResponse::Cut(response) = response else { return Err(bad_reply().into()) };
    Ok(response)
}

async fn read_state(
    service: &Service,
    partition: &Partition,
    cut: CutId,
) -> Result<(PartitionImage, Charge), SnapshotError> {
    let mut state = Vec::new();
    loop {
        let read = Command::Cut(CutCommand::ReadState { cut, at: state.len() as u64 });
        let response = send(service, partition, read).await?;
        let CommandResponse::Cut(CutResponse::State { size, piece }) = response else {
            return Err(bad_reply().into());
        };
        state.extend_from_slice(&piece);
        if state.len() as u64 >= size || piece.is_empty() {
            let image = PartitionImage::open(partition.id, &state)?;
            return Ok((image, BACKUPS.charge(state.len())));
        }
    }
}
