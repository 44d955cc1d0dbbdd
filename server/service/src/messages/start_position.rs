//! The check that a start position does not lie in the future.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::Offset;
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration;

use super::Subscriptions;
use crate::ServiceError;

/// The hint in errors about an offset beyond the end of the log, which is usually a Unix timestamp
/// passed as an offset.
pub const TIME_HINT: &str = "a time is written as RFC 3339, such as \"2026-01-01T00:00:00Z\"";
/// The tolerated clock skew of a client. If a start time is at most this far ahead of cluster time,
/// the request waits for it instead of failing.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);
/// Maximum number of times that a partition's end offset is read before a start offset beyond it is
/// rejected. The end offset can lag behind acknowledged publishes.
const END_READS_MAX: u32 = 5;
/// The interval between reads of a partition's end offset.
const END_READ_INTERVAL: Duration = Duration::from_millis(100);

impl Subscriptions<'_> {
    /// Checks that the start position `from` is not in the future, where a new subscription would
    /// receive messages from before it.
    pub(crate) async fn check_start_position(
        self,
        from: StartFrom,
        topics: &[TopicPattern],
    ) -> Result<(), ServiceError> {
        match from {
            StartFrom::Latest | StartFrom::Earliest | StartFrom::Offset(Offset(0)) => Ok(()),
            StartFrom::Offset(offset) => self.check_start_offset(offset, topics).await,
            StartFrom::Time(at) => self.await_cluster_time("from", at).await,
        }
    }

    /// Waits until cluster time has reached `at`. Rejects `field` as invalid if `at` is more than
    /// `CLOCK_SKEW_MAX` ahead.
    pub(crate) async fn await_cluster_time(
        self,
        field: &str,
        at: WallTime,
    ) -> Result<(), ServiceError> {
        let now = self.service.cluster_time();
        let ahead = Duration::from_millis(at.0.saturating_sub(now.0));
        if ahead > CLOCK_SKEW_MAX {
            let at = duration::rfc3339(at);
            let now = duration::rfc3339(now);
            let reason = format!("{at} is in the future; cluster time is {now}");
            return Err(ServiceError::invalid(field, reason));
        }
        if !ahead.is_zero() {
            tokio::time::sleep(ahead).await;
        }
        Ok(())
    }

    async fn check_start_offset(
        self,
        offset: Offset,
        topics: &[TopicPattern],
    ) -> Result<(), ServiceError> {
        let view = self.service.view();
        let mut unchecked = matching_partitions(&view, offset, topics)?;
        let mut reads = 0;
        loop {
            let stats =
                self.service.partition_stats(unchecked.iter().map(|one| one.id).collect()).await?;
            // Every replica's end is a lower bound of the true end.
            unchecked.retain(|one| stats.get(&one.id).is_none_or(|stats| stats.end < offset));
            let Some(partition) = unchecked.first() else { return Ok(()) };
            reads += 1;
            let name = format!("partition {} of topic '{}'", partition.number, partition.topic);
            // With durability below `fsync`, a publish is acknowledged before the end offset
            // advances.
            let is_final =
                reads == END_READS_MAX || partition.config.durability == Durability::Fsync;
            match stats.get(&partition.id).filter(|stats| stats.serving) {
                Some(leader) if is_final => {
                    let log = format!("{name}, which ends at {}", leader.end);
                    return Err(beyond_end(offset, &log));
                }
                None if reads == END_READS_MAX => {
                    let detail =
                        format!("from: the end of {name} is unknown while it has no leader");
                    return Err(ServiceError::Unavailable(detail));
                }
                Some(_) | None => tokio::time::sleep(END_READ_INTERVAL).await,
            }
        }
    }
}

/// Returns the partitions of the topics that match `topics`. Fails if a pattern matches no topic,
/// because the non-zero start `offset` would be beyond the end.
fn matching_partitions<'a>(
    view: &'a View,
    offset: Offset,
    topics: &[TopicPattern],
) -> Result<Vec<&'a Partition>, ServiceError> {
    let mut names = BTreeSet::new();
    for pattern in topics {
        let matching = view.topics_matching(pattern);
        if matching.is_empty() {
            return Err(beyond_end(offset, &format!("'{pattern}', which matches no topic yet")));
        }
        names.extend(matching);
    }
    let topics = names.iter().filter_map(|name| view.topics.get(name));
    let ranges = topics.flat_map(|topic| &topic.partitions);
    Ok(ranges.filter_map(|range| view.partitions.get(&range.partition)).map(|one| &**one).collect())
}

fn beyond_end(offset: Offset, log: &str) -> ServiceError {
    let reason = format!("offset {offset} is beyond the end of {log}; {TIME_HINT}");
    ServiceError::invalid("from", reason)
}
