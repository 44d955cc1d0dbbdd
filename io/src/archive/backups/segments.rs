//! Whole segment objects, which a backup copies out of the archive and a restore copies back.

use bytes::Bytes;
use sprawl_core::broker::log::{Record, Segment, move_entry};
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::PartitionId;
use tokio::task::yield_now;

use super::{download, request};
use crate::archive::objects::{ObjectError, ObjectFuture, upload_time};
use crate::archive::segment::{
    FOOTER_BYTES, Generation, SegmentBuilder, SegmentError, SegmentIndex, unpack,
};
use crate::archive::{ArchiveClient, ArchiveReadError, TAIL_BYTES};

/// Encodes entries as a segment. Returns `None` if there are none.
pub async fn pack_entries(partition: PartitionId, entries: &[Record]) -> Option<(Segment, Bytes)> {
    let mut builder = SegmentBuilder::new(partition);
    for entry in entries {
        if builder.add(entry) {
            yield_now().await;
        }
    }
    builder.finish(Generation::default()).map(|packed| (packed.segment, packed.object))
}

/// Decodes and verifies all entries of a segment's object.
///
/// # Errors
///
/// Fails if the object is corrupt, or of another partition.
pub async fn unpack_entries(
    partition: PartitionId,
    segment: &Segment,
    object: &[u8],
) -> Result<Vec<Record>, ArchiveReadError> {
    let damaged = |error: SegmentError| ArchiveReadError::Damaged(error.to_string());
    let mut entries = Vec::new();
    for row in index_of(partition, object).map_err(damaged)?.rows {
        let block = &object[row.at as usize..][..row.bytes as usize];
        entries.extend(unpack(partition, &row, segment.is_compacted(), block).map_err(damaged)?);
        yield_now().await;
    }
    Ok(entries)
}

fn index_of(partition: PartitionId, object: &[u8]) -> Result<SegmentIndex, SegmentError> {
    let at = usize::try_from(SegmentIndex::position(partition, object)?).unwrap_or(usize::MAX);
    let tail = object.get(at..).filter(|tail| tail.len() >= FOOTER_BYTES);
    SegmentIndex::open(partition, tail.ok_or(SegmentError::Unrecognized(partition))?)
}

impl ArchiveClient {
    /// Downloads the object of an archived segment, and checks its index and blocks.
    ///
    /// # Errors
    ///
    /// Fails if it is missing or corrupt, or if the store stays unavailable.
    pub async fn download_segment(
        &self,
        home: RemotePartition,
        segment: &Segment,
    ) -> Result<Bytes, ArchiveReadError> {
        let name = segment.name(home.cluster, home.partition);
        let object = download(&*self.objects, &name, segment.object_bytes).await?;
        match index_of(home.partition, &object) {
            Ok(index) if index.rows.iter().all(|row| row.is_intact_in(&object)) => Ok(object),
            Ok(_) | Err(_) => {
                Err(ArchiveReadError::Damaged(format!("the object {name} is corrupt")))
            }
        }
    }

    /// Uploads a copy of a segment of the partition `from` as one of `home`. Returns its size.
    ///
    /// # Errors
    ///
    /// Fails if the object is corrupt, or if the store stays unavailable.
    pub async fn adopt_segment(
        &self,
        (from, home): (PartitionId, RemotePartition),
        segment: &Segment,
        mut object: Bytes,
    ) -> Result<u64, ArchiveReadError> {
        if from != home.partition {
            // The checksum of an entry covers its partition.
            let entries = unpack_entries(from, segment, &object).await?;
            let moved = entries.iter().map(|entry| move_entry(entry, from, home.partition));
            let moved: Result<Vec<_>, _> = moved.collect();
            let moved = moved.map_err(|error| ArchiveReadError::Damaged(error.to_string()))?;
            let empty = || ArchiveReadError::Damaged("a segment has no entries".to_owned());
            (_, object) = pack_entries(home.partition, &moved).await.ok_or_else(empty)?;
        }
        let name = segment.name(home.cluster, home.partition);
        let tail = object.len().saturating_sub(TAIL_BYTES.normal() as usize);
        let upload = || -> ObjectFuture<'_, ()> {
            let upload = self.upload_verified(home.cluster, &name, object.clone(), tail);
            Box::pin(async move { upload.await.map_err(ObjectError::from) })
        };
        request("write", &name, upload_time(object.len()), upload).await?;
        Ok(object.len() as u64)
    }
}
