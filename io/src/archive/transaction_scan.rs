//! Reads the segments in which the core looks for transactions that a restore cuts short.

use bytes::Bytes;
use sprawl_core::broker::log::TransactionScan;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::PartitionId;

use super::{ArchiveClient, ArchiveError, ArchiveReadError, READ_AHEAD_BYTES, SegmentLocation};

impl ArchiveClient {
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
        let cut = view.restore_cut(&restored.topic).filter(|cut| cut.end_of(source).is_some());
        let until = cut.map(|cut| cut.until);
        let Some(mut scan) = TransactionScan::start(source, &checkpoint, until) else {
            return Ok(checkpoint);
        };
        while let Some((home, segment)) = scan.next_segment() {
            match self.scan_segment(&SegmentLocation { home, segment }, &mut scan).await {
                Ok(()) => {}
                Err(error @ ArchiveReadError::Away(_)) => return Err(error.into()),
                // One corrupt block must not keep the whole partition unavailable.
                Err(ArchiveReadError::Damaged(error)) => {
                    tracing::warn!(%partition, %error, "a restored transaction may be partial");
                    break;
                }
            }
        }
        Ok(scan.finish())
    }

    /// Unlike `SegmentReader`, this also reads the markers after the segment's last message.
    async fn scan_segment(
        &self,
        location: &SegmentLocation,
        scan: &mut TransactionScan,
    ) -> Result<(), ArchiveReadError> {
        let name = location.name();
        let index = self.read_index(&name, location).await?;
        let bytes_max = READ_AHEAD_BYTES as usize;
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
