//! Finds the offset at which an archived partition stood at a given time (rule O13), and the time
//! of the last message that a restore keeps.
//!
//! # O13. A point-in-time restore cuts the manifest, not the objects
//!
//! Times never fall within a log, so a time is an offset in each partition. Each leader cuts its
//! list of segments there, and continues with O6. The restore is refused if a compaction has
//! reached across the cut.
//!
//! *Without it:* a key whose old value was compacted away in favour of a later one has no value at
//! all.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::replication::RestorePoint;
use sprawl_core::cluster::metadata::RestoreCut;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::Offset;
use sprawl_core::time::WallTime;

use super::{ArchiveClient, ArchiveReadError, ArchivedTopic, LOOKUP_CONCURRENCY, SegmentLocation};

impl ArchiveClient {
    /// Finds the first message after `until` in each partition of a topic.
    ///
    /// # Errors
    ///
    /// Fails if a segment cannot be read.
    pub async fn find_cut(
        &self,
        topic: &ArchivedTopic,
        until: WallTime,
    ) -> Result<RestoreCut, ArchiveReadError> {
        let lookups: Vec<_> =
            topic.left.iter().flatten().map(|point| self.end_at(point, until)).collect();
        let ends = stream::iter(lookups).buffered(LOOKUP_CONCURRENCY).try_collect().await?;
        Ok(RestoreCut { until, ends })
    }

    /// Returns the time of the newest message of these partitions.
    ///
    /// If that message cannot be read, the time of its partition's last entry stands in for it.
    pub async fn newest_message(&self, points: &[&RestorePoint]) -> Option<WallTime> {
        let lookups: Vec<_> = points.iter().map(|point| self.last_message_time(point)).collect();
        let results: Vec<_> = stream::iter(lookups).buffered(LOOKUP_CONCURRENCY).collect().await;
        let mut newest: Option<WallTime> = None;
        for (point, result) in points.iter().zip(results) {
            // The time is only reported, so a failed read must not prevent the restore.
            let time = result.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to read the newest restored message");
                point.newest
            });
            newest = newest.max(time);
        }
        newest
    }

    /// A segment's own times do not tell this, because they also cover control records.
    async fn last_message_time(
        &self,
        point: &RestorePoint,
    ) -> Result<Option<WallTime>, ArchiveReadError> {
        let last = point.segments.iter().rfind(|(_, segment)| segment.messages > 0);
        let Some(&(home, segment)) = last else { return Ok(None) };
        let location = SegmentLocation { home, segment };
        let name = location.name();
        let index = self.read_index(&name, &location).await?;
        // A cut ends a segment before the end of its object.
        let kept_blocks = index.rows.partition_point(|row| row.offset < segment.end);
        for number in (0..kept_blocks).rev() {
            let blocks = self.read_blocks(&name, &location, &index, number, 0).await?;
            for record in blocks[0].iter().rev() {
                let header = record.header();
                if header.is_message && header.offset < segment.end {
                    let is_retained = record.end() > point.start;
                    return Ok(is_retained.then_some(header.time));
                }
            }
        }
        Ok(None)
    }

    async fn end_at(
        &self,
        point: &RestorePoint,
        until: WallTime,
    ) -> Result<(RemotePartition, Offset), ArchiveReadError> {
        let end = match point.segments.iter().find(|(_, segment)| segment.to > until) {
            None => point.end,
            Some((_, segment)) if segment.from > until => segment.start,
            Some(&(home, segment)) => {
                let location = SegmentLocation { home, segment };
                let found = self.seek_time(&location, WallTime(until.0 + 1)).await?;
                found.unwrap_or(segment.end)
            }
        };
        Ok((point.origin.home, end.max(point.start)))
    }
}
