//! Copies the segments that a restored partition has inherited from another cluster (rule O6a).

use sprawl_core::broker::event::ArchiveDone;
use sprawl_core::broker::log::Segment;
use sprawl_core::cluster::remote::{Origin, RemotePartition};

use super::segment::Generation;
use super::{ArchiveClient, ArchiveError, ArchiveReadError};

impl ArchiveClient {
    /// Returns the bytes that the restored partition `home` has yet to copy, or `None` once it
    /// needs nothing of another cluster's archive. Its own archived state decides, because that is
    /// what a later restore would start from.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or if all states are corrupt.
    pub async fn bytes_to_copy(
        &self,
        home: RemotePartition,
        origin: Origin,
    ) -> Result<Option<u64>, ArchiveReadError> {
        let is_foreign = |other: RemotePartition| other.cluster != home.cluster;
        let Some(point) = self.find_restore_point(home, Some(origin)).await? else {
            return Ok(is_foreign(origin.home).then_some(0));
        };
        let foreign = point.segments.iter().filter(|(source, _)| is_foreign(*source));
        let bytes: u64 = foreign.map(|(_, segment)| segment.object_bytes).sum();
        Ok((bytes > 0 || is_foreign(point.origin.home)).then_some(bytes))
    }

    /// Copies segments to `home`, up to the first one that fails.
    pub(super) async fn copy_segments(
        &self,
        home: RemotePartition,
        generation: Generation,
        segments: Vec<(RemotePartition, Segment)>,
    ) -> Result<ArchiveDone, ArchiveError> {
        let mut copies = Vec::new();
        for (source, segment) in segments {
            let copy = segment.copy(generation.epoch, generation.compaction.number);
            let object_bytes = async {
                let object = self.download_segment(source, &segment).await?;
                self.adopt_segment((source.partition, home), &copy, object).await
            };
            match object_bytes.await {
                Ok(object_bytes) => copies.push(Segment { object_bytes, ..copy }),
                Err(error) if copies.is_empty() => return Err(ArchiveError::Copy(error)),
                // The next operation begins with this segment, and reports its error.
                Err(_) => break,
            }
        }
        Ok(ArchiveDone::Copied(copies))
    }
}
