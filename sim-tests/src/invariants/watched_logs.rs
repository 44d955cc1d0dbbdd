//! What the clients of a cluster cannot see in its logs: how far each was trimmed, which messages
//! have expired, and which acknowledgements took effect. The checks of the read-back need these
//! facts to tell a loss from a removal.
//!
//! Each trim is checked when the first replica applies it (NothingUnexpiredDeleted). It needs a
//! purge that a client has requested, a limit on size, or messages that are old enough in true
//! time. Only the topics that a workload names are watched, because others have further reasons for
//! a trim, such as create times.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::Shard;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::log::{Body, ControlRecord, Record};
use sprawl_core::broker::request::Request;
use sprawl_core::ids::{Offset, PartitionId, TopicName};

use super::{MessagePosition, Violations};

/// The partitions of each watched topic, by number.
#[derive(Debug, Default)]
pub(crate) struct WatchedLogs(BTreeMap<TopicName, BTreeMap<u32, WatchedLog>>);

#[derive(Debug, Default)]
pub(super) struct WatchedLog {
    /// The highest first offset that any replica has had.
    pub(super) start: Offset,
    /// The highest offset below which a client has asked for a purge.
    purged_below: Offset,
    /// The tightest limits that any replica has known.
    retention: Option<Duration>,
    has_size_limit: bool,
    /// The time at which the messages of each retained range of offsets were first stored.
    stored_at: BTreeMap<(Offset, Offset), Duration>,
    /// The earliest time at which a message that was stored at an offset expires.
    pub(super) expiries: BTreeMap<Offset, Duration>,
    /// The ranges of offsets that a leader has logged as settled, by subscription.
    settled: BTreeMap<String, BTreeSet<(Offset, Offset)>>,
}

impl WatchedLogs {
    /// Starts to watch a topic, which must never be deleted.
    pub(crate) fn watch(&mut self, topic: TopicName) {
        self.0.entry(topic).or_default();
    }

    /// Returns the offset below which a partition was trimmed.
    pub(crate) fn start(&self, topic: &TopicName, number: u32) -> Offset {
        self.get(topic, number).map_or(Offset(0), |log| log.start)
    }

    /// Whether a message was stored at this position whose TTL ends by `time`.
    pub(super) fn expires_by(&self, position: &MessagePosition, time: Duration) -> bool {
        let (topic, number, offset) = position;
        let expiry = self.get(topic, *number).and_then(|log| log.expiries.get(offset));
        expiry.is_some_and(|expiry| *expiry <= time)
    }

    /// Whether a leader has logged that a subscription is done with a message.
    pub(crate) fn is_settled(&self, subscription: &str, position: &MessagePosition) -> bool {
        let (topic, number, offset) = position;
        let ranges = self.get(topic, *number).and_then(|log| log.settled.get(subscription));
        ranges.into_iter().flatten().any(|(from, end)| (from..end).contains(&offset))
    }

    pub(super) fn on_input(&mut self, input: &ShardInput) {
        if let ShardInput::Requested { request, .. } = input
            && let Request::Trim { topic, partition, below, .. } = request
            && let Some(log) = self.get_mut(topic, *partition)
        {
            log.purged_below = log.purged_below.max(*below);
        }
    }

    /// Notes the writes of a step at the time `now`, and checks its trims. Two nodes' clocks differ
    /// by at most `tolerance`.
    pub(super) fn on_step(
        &mut self,
        shard: &Shard,
        effects: &[ShardEffect],
        now: Duration,
        tolerance: Duration,
        violations: &Violations,
    ) {
        for effect in effects {
            if let ShardEffect::Store(store) = effect
                && let Some(log) = self.in_view(shard, store.partition)
            {
                store.records.iter().for_each(|record| log.on_stored(store.partition, record, now));
            }
        }
        for replica in shard.touched() {
            if let Some(log) = self.in_view(shard, replica.id())
                && let Err(detail) = log.trim(replica.manifest().start, now + tolerance)
            {
                let detail = format!("partition {}: {detail}", replica.id());
                violations.record("NothingUnexpiredDeleted", detail);
            }
        }
    }

    fn get(&self, topic: &TopicName, number: u32) -> Option<&WatchedLog> {
        self.0.get(topic)?.get(&number)
    }

    pub(super) fn get_mut(&mut self, topic: &TopicName, number: u32) -> Option<&mut WatchedLog> {
        Some(self.0.get_mut(topic)?.entry(number).or_default())
    }

    /// Returns the log of a watched partition, after noting its limits in the shard's view.
    fn in_view(&mut self, shard: &Shard, id: PartitionId) -> Option<&mut WatchedLog> {
        let partition = shard.view().partitions.get(&id)?;
        let log = self.get_mut(&partition.topic, partition.number)?;
        log.retention = log.retention.into_iter().chain(partition.config.retention).min();
        log.has_size_limit |= partition.config.retention_bytes.is_some();
        Some(log)
    }
}

impl WatchedLog {
    fn on_stored(&mut self, partition: PartitionId, record: &Record, now: Duration) {
        let header = record.header();
        if header.is_message {
            self.stored_at.entry((header.offset, record.end())).or_insert(now);
            // The messages of a pack may differ in their expiry.
            for message in record.expand(partition).unwrap_or_default() {
                let header = message.header();
                let Some(expires) = header.timing.expires else { continue };
                let expiry = now + Duration::from_millis(expires.0.saturating_sub(header.time.0));
                let known = self.expiries.entry(header.offset).or_insert(expiry);
                *known = expiry.min(*known);
            }
        } else if let Ok(Body::Note(ControlRecord::Progress { subscription, acked })) =
            record.body()
        {
            self.settled.entry(subscription.to_string()).or_default().extend(acked);
        }
    }

    /// Moves the start, and fails if nothing allows that by the time `latest`.
    fn trim(&mut self, start: Offset, latest: Duration) -> Result<(), String> {
        if start <= self.start {
            return Ok(());
        }
        self.start = start;
        // The last removed message is the youngest. Several leaders may have used its offset.
        let last = Offset(start.0 - 1);
        let writes = self.stored_at.iter().filter(|((from, end), _)| (*from..*end).contains(&last));
        let stored_at = writes.map(|(_, at)| *at).min();
        self.stored_at.retain(|(_, end), _| *end > start);

        let Some(stored_at) = stored_at else { return Ok(()) };
        let is_old = self.retention.is_some_and(|retention| stored_at + retention <= latest);
        if is_old || self.has_size_limit || start <= self.purged_below {
            return Ok(());
        }
        Err(format!(
            "the log is trimmed below offset {start}, but the message before it was stored at \
             {stored_at:.3?}, and purges reach only {}",
            self.purged_below
        ))
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::Timing;
    use sprawl_core::time::WallTime;

    use super::*;
    use crate::invariants::fixtures::{P, new_message, pack_of_two, sealed};

    /// Trims a log whose messages 0 and 1 were stored at 1 s and 2 s.
    fn may_trim(mut log: WatchedLog, below: u64, second: u64) -> bool {
        for offset in 0..2 {
            let record = sealed(1, offset + 1, offset, new_message("a", None, "x"));
            log.on_stored(P, &record, Duration::from_secs(offset + 1));
        }
        log.trim(Offset(below), Duration::from_secs(second)).is_ok()
    }

    #[test]
    fn each_message_of_a_pack_has_its_expiry() {
        let timing = Timing { expires: Some(WallTime(500)), ..Timing::default() };
        let mut log = WatchedLog::default();
        log.on_stored(P, &pack_of_two(timing), Duration::from_secs(1));
        let expiry = Duration::from_millis(1_500);
        assert_eq!(Vec::from_iter(log.expiries), [(Offset(0), expiry), (Offset(1), expiry)]);
    }

    #[test]
    fn trim_needs_old_messages_a_purge_or_a_size_limit() {
        let retention = Some(Duration::from_secs(5));
        let aging = || WatchedLog { retention, ..WatchedLog::default() };
        assert!(may_trim(aging(), 1, 6) && may_trim(aging(), 2, 7));
        assert!(!may_trim(aging(), 2, 6));
        let purged = || WatchedLog { purged_below: Offset(1), ..WatchedLog::default() };
        assert!(may_trim(purged(), 1, 2) && !may_trim(purged(), 2, 99));
        assert!(may_trim(WatchedLog { has_size_limit: true, ..WatchedLog::default() }, 1, 2));
    }
}
