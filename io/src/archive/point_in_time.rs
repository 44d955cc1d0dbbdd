//! Finds the offset at which an archived partition stood at a given time (rule O13).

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
