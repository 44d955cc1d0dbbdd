//! Reads the segments in which the core looks for transactions that a restore cuts short (rules O14
//! and O15).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::log::{
    AbortScan, PartialTransactions, RestoredTransactions, SegmentScan, TransactionScan,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::ids::{ChangeIndex, ClusterId, Offset, PartitionId};
use sprawl_core::time::WallTime;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{
    ArchiveClient, ArchiveError, ArchiveReadError, ArchivedTopic, LOOKUP_CONCURRENCY,
    READ_AHEAD_BYTES, STATE_BYTES_MAX, SegmentLocation,
};

/// The time for which the restores of further topics reuse a comparison of all partitions.
const COMPARISON_LIFETIME: Duration = Duration::from_secs(600);

/// The latest comparison. It reads from every partition of an archive, but topics are restored one
/// request at a time.
#[derive(Debug, Default)]
pub(super) struct PartialTransactionsCache(Mutex<Option<Comparison>>);

/// The partial transactions of an archive, and what they were found in.
#[derive(Debug)]
struct Comparison {
    /// The cluster, the version of its metadata, and the time to restore to.
    subject: (ClusterId, ChangeIndex, Option<WallTime>),
    checkpoints: BTreeMap<PartitionId, Origin>,
    made_at: Instant,
    partial: Arc<PartialTransactions>,
}

impl ArchiveClient {
    /// Adds to a topic's aborts the messages of the transactions that are not whole in the archive,
    /// up to `until`. `source` is the archived metadata.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable.
    pub async fn abort_partial_transactions(
        &self,
        source: &View,
        topic: &mut ArchivedTopic,
        until: Option<WallTime>,
    ) -> Result<(), ArchiveReadError> {
        let Some(cluster) = source.cluster else { return Ok(()) };
        // A partition that has not archived since its own restore keeps the aborts of that one.
        let is_own = |origin: &Origin| {
            origin.home.cluster == cluster && source.partitions.contains_key(&origin.home.partition)
        };
        let points = topic.left.iter().flatten().filter(|point| point.has_transactions);
        let origins: Vec<Origin> = points.map(|point| point.origin).filter(is_own).collect();
        if origins.is_empty() {
            return Ok(());
        }
        let partial = self.partial_transactions(source, cluster, &origins, until).await?;
        let scans: Vec<_> =
            origins.iter().map(|origin| self.find_aborts(*origin, until, &partial)).collect();
        let found: Vec<_> = stream::iter(scans).buffered(LOOKUP_CONCURRENCY).try_collect().await?;
        for (origin, ranges) in origins.iter().zip(found) {
            if !ranges.is_empty() {
                topic.aborts.partitions.push((origin.home, ranges));
            }
        }
        Ok(())
    }

    /// Compares all partitions, unless a recent comparison has seen these checkpoints.
    async fn partial_transactions(
        &self,
        source: &View,
        cluster: ClusterId,
        origins: &[Origin],
        until: Option<WallTime>,
    ) -> Result<Arc<PartialTransactions>, ArchiveReadError> {
        let subject = (cluster, source.version, until);
        let mut latest = self.partial_transactions.0.lock().await;
        if let Some(known) = &*latest
            && known.subject == subject
            && known.made_at.elapsed() < COMPARISON_LIFETIME
            && origins.iter().all(|one| known.checkpoints.get(&one.home.partition) == Some(one))
        {
            return Ok(known.partial.clone());
        }
        let archived = source.partitions.values().filter(|one| !one.topic.is_internal());
        let homes = archived.map(|one| RemotePartition { cluster, partition: one.id });
        let scans: Vec<_> = homes.map(|home| self.restored_transactions(home, until)).collect();
        let found: Vec<_> = stream::iter(scans).buffered(LOOKUP_CONCURRENCY).try_collect().await?;
        let mut checkpoints = BTreeMap::new();
        let mut partitions = BTreeMap::new();
        for (origin, transactions) in found.into_iter().flatten() {
            checkpoints.insert(origin.home.partition, origin);
            partitions.insert(origin.home.partition, transactions);
        }
        let partial = Arc::new(PartialTransactions::find(&partitions, |id| {
            source.partitions.has_deleted(id)
        }));
        let made_at = Instant::now();
        *latest = Some(Comparison { subject, checkpoints, made_at, partial: partial.clone() });
        Ok(partial)
    }

    /// Scans the end of a partition. Returns `None` if it has no valid checkpoint.
    async fn restored_transactions(
        &self,
        home: RemotePartition,
        until: Option<WallTime>,
    ) -> Result<Option<(Origin, RestoredTransactions)>, ArchiveReadError> {
        let start = |origin: Origin, bytes: &[u8]| {
            TransactionScan::start(home, bytes, until).map(|scan| (origin, scan))
        };
        let (origin, mut scan) = match self.newest_state(home, start).await {
            Ok(Some(started)) => started,
            Ok(None) | Err(ArchiveReadError::Damaged(_)) => return Ok(None),
            Err(error @ (ArchiveReadError::Away(_) | ArchiveReadError::MissingKey(_))) => {
                return Err(error);
            }
        };
        self.run_scan(&mut scan).await?;
        Ok(Some((origin, scan.into_transactions())))
    }

    async fn find_aborts(
        &self,
        origin: Origin,
        until: Option<WallTime>,
        partial: &PartialTransactions,
    ) -> Result<Vec<(Offset, Offset)>, ArchiveReadError> {
        let name = origin.name();
        // If a running source has replaced the checkpoint, the next attempt finds the new one.
        let checkpoint = self
            .download(&name, STATE_BYTES_MAX)
            .await
            .map_err(|error| ArchiveReadError::of_request("read the object", &name, &error))?;
        let scan = AbortScan::start(origin.home, &checkpoint, until, partial);
        let mut scan = scan.map_err(ArchiveReadError::Damaged)?;
        self.run_scan(&mut scan).await?;
        Ok(scan.finish())
    }

    /// Returns the checkpoint of `source`, from which `partition` is restored, with the
    /// transactions aborted that are open at the restored end (rule O14).
    pub(super) async fn abort_cut_transactions(
        &self,
        partition: PartitionId,
        source: RemotePartition,
        checkpoint: Bytes,
    ) -> Result<Bytes, ArchiveError> {
        // One change creates the partition and its cut, so a view has both or neither.
        let view = self.view();
        let restored = view.partitions.get(&partition).ok_or(ArchiveError::UnknownPartition)?;
        let cut =
            view.settings.restore_cut(&restored.topic).filter(|cut| cut.end_of(source).is_some());
        let until = cut.map(|cut| cut.until);
        match TransactionScan::start(source, &checkpoint, until) {
            Ok(mut scan) if !scan.is_complete() => {
                self.run_scan(&mut scan).await?;
                Ok(scan.finish())
            }
            // The restore reports an invalid checkpoint.
            Ok(_) | Err(_) => Ok(checkpoint),
        }
    }

    /// Reads the segments that a scan asks for, up to the first corrupt one.
    async fn run_scan(&self, scan: &mut impl SegmentScan) -> Result<(), ArchiveReadError> {
        while let Some((home, segment)) = scan.next_segment() {
            match self.scan_segment(&SegmentLocation { home, segment }, scan).await {
                Ok(()) => {}
                Err(error @ (ArchiveReadError::Away(_) | ArchiveReadError::MissingKey(_))) => {
                    return Err(error);
                }
                // One corrupt block must not keep the whole partition unavailable.
                Err(ArchiveReadError::Damaged(error)) => {
                    tracing::warn!(%error, "a restored transaction may be partial");
                    break;
                }
            }
        }
        Ok(())
    }

    async fn scan_segment(
        &self,
        location: &SegmentLocation,
        scan: &mut impl SegmentScan,
    ) -> Result<(), ArchiveReadError> {
        let name = location.name();
        let index = self.read_index(&name, location).await?;
        let bytes_max = READ_AHEAD_BYTES.normal() as usize;
        let mut number = 0;
        while number < index.rows.len() {
            let blocks = self.read_blocks(&name, location, &index, number, bytes_max).await?;
            number += blocks.len();
            for record in blocks.iter().flatten() {
                scan.see(&location.segment, record).map_err(|error| {
                    ArchiveReadError::Damaged(format!("failed to read the object {name}: {error}"))
                })?;
            }
        }
        Ok(())
    }
}
