//! Performs the steps of a consistent cut, and reads the state of each partition at it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::command::{Command, CommandResponse, CutCommand, CutResponse};
use sprawl_core::broker::log::PartitionImage;
use sprawl_core::cluster::backups::{Cut, CutId, CutPoint, CutStep};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;
use sprawl_io::memory::{BACKUPS, Charge};
use sprawl_server_service::Service;
use sprawl_server_service::groups::commands::{CONCURRENT_COMMANDS_MAX, bad_reply};
use tokio::time::{Instant, timeout};

use crate::commands::{failure, send, send_once};

/// The commands in flight while partitions are held.
const CONCURRENT_HOLDS_MAX: usize = 512;
/// The wait for all leaders to drop an earlier cut.
const CLEAR_WAIT: Duration = Duration::from_secs(10);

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

/// Makes one attempt at a cut. The error says why it failed.
pub(crate) async fn take(service: &Service, id: CutId) -> Result<Snapshot, String> {
    service.sync_catalog().await.map_err(|error| error.to_string())?;
    Cut::default().on_view(&service.view()).map_err(|error| error.to_string())?;
    // No partition is paused unless all leaders answer.
    clear(service, id).await?;
    let began = Instant::now();
    let lapses = id.hold_time(service.view().partitions.len());
    let late = |_| format!("the partitions were not held and released within {lapses:?}");
    let held = timeout(lapses, hold_and_release(service, id, lapses)).await;
    let pause = began.elapsed();
    let (view, held) = match held.map_err(late).flatten() {
        Ok(held) => held,
        Err(reason) => {
            // A hold that this misses lapses by itself.
            clear(service, CutId::new(id.operation, id.attempt + 1)).await.unwrap_or_default();
            return Err(reason);
        }
    };
    let time = service.control_status().await.map_err(|error| error.to_string())?.time;
    let reads = stream::iter(held).map(|(partition, _)| async move {
        let read = read_state(service, &partition, id).await;
        let (image, charge) = read.map_err(|error| failure(&partition, error))?;
        Ok::<_, String>(((partition, image), charge))
    });
    let states: Vec<_> = reads.buffered(CONCURRENT_COMMANDS_MAX).try_collect().await?;
    let (partitions, charges): (Vec<_>, Vec<_>) = states.into_iter().unzip();
    Ok(Snapshot { view, partitions, time, pause, _charges: charges })
}

/// Has all leaders drop the cuts before `id`. Fails if one does not answer.
pub(crate) async fn clear(service: &Service, id: CutId) -> Result<(), String> {
    let all: Vec<_> = service.view().partitions.values().cloned().collect();
    let cleared = stream::iter(all)
        .map(|partition| async move { command(service, &partition, CutCommand::Clear(id)).await });
    let cleared =
        cleared.buffer_unordered(Limit::BackupHolds.get(CONCURRENT_HOLDS_MAX)).collect::<Vec<_>>();
    let results = timeout(CLEAR_WAIT, cleared).await.map_err(|_| "a leader does not answer")?;
    results.into_iter().try_for_each(|result| result.map(drop))
}

async fn hold_and_release(
    service: &Service,
    id: CutId,
    lapses: Duration,
) -> Result<(Arc<View>, Vec<(Arc<Partition>, CutPoint)>), String> {
    let mut cut = Cut::default();
    loop {
        let view = service.view();
        match cut.on_view(&view).map_err(|error| error.to_string())? {
            CutStep::Hold(partitions) => {
                let hold = CutCommand::Hold { cut: id, lapses };
                let holds = stream::iter(partitions)
                    .map(|partition| async move { command(service, &partition, hold).await });
                let mut holds =
                    holds.buffer_unordered(Limit::BackupHolds.get(CONCURRENT_HOLDS_MAX));
                while let Some(response) = holds.try_next().await? {
                    let CutResponse::Held(point) = response else {
                        return Err(bad_reply().to_string());
                    };
                    cut.on_held(point);
                }
                service.sync_catalog().await.map_err(|error| error.to_string())?;
            }
            CutStep::Release(held) => {
                let releases = stream::iter(held.clone()).map(|(partition, point)| async move {
                    command(service, &partition, CutCommand::Release { cut: id, point }).await
                });
                releases
                    .buffer_unordered(Limit::BackupHolds.get(CONCURRENT_HOLDS_MAX))
                    .try_collect::<Vec<_>>()
                    .await?;
                return Ok((view, held));
            }
            step => return Err(format!("unknown step {step:?}")),
        }
    }
}

async fn command(
    service: &Service,
    partition: &Partition,
    command: CutCommand,
) -> Result<CutResponse, String> {
    let response = send_once(service, partition, Command::Cut(command)).await;
    let response = response.map_err(|error| failure(partition, error))?;
    let CommandResponse::Cut(response) = response else { return Err(bad_reply().to_string()) };
    Ok(response)
}

async fn read_state(
    service: &Service,
    partition: &Partition,
    cut: CutId,
) -> Result<(PartitionImage, Charge), String> {
    let mut state = Vec::new();
    loop {
        let read = Command::Cut(CutCommand::ReadState { cut, at: state.len() as u64 });
        let response = send(service, partition, read).await.map_err(|error| error.to_string())?;
        let CommandResponse::Cut(CutResponse::State { size, piece }) = response else {
            return Err(bad_reply().to_string());
        };
        state.extend_from_slice(&piece);
        if state.len() as u64 >= size || piece.is_empty() {
            let image = PartitionImage::open(partition.id, &state).map_err(|it| it.to_string())?;
            return Ok((image, BACKUPS.charge(state.len())));
        }
    }
}
