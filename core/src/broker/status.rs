//! Status reports and counters.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::dht::Lookups;
use crate::error::ReadFailure;
use crate::ids::{
    ChangeIndex, DiskId, EntryIndex, Epoch, Offset, PartitionId, SubscriptionId, TopicName,
};
use crate::state_machine::DiskSpace;
use crate::time::WallTime;

/// A shard's status and counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ShardStatus {
    /// The version of the shard's metadata view.
    pub view: ChangeIndex,
    /// Whether the disk accepts writes.
    pub disk: DiskSpace,
    /// The status of each partition.
    pub partitions: Vec<PartitionStatus>,
    /// The counters since the shard started.
    pub counters: Counters,
    /// Statistics of route lookups for other nodes' partitions.
    pub lookups: Lookups,
    /// Bytes of entries that are being written to disk.
    pub in_flight_bytes: u64,
    /// The status of admission control.
    pub admission: AdmissionStatus,
    /// Bytes of entries in the read cache.
    pub cached_bytes: u64,
    /// The counters of the adaptive behaviours.
    pub adaptive: AdaptiveCounters,
}

/// The counters of a shard's adaptive behaviours since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AdaptiveCounters {
    /// Bytes of entries backfilled from a follower that was preferred to the leader.
    pub near_backfill_bytes: u64,
    /// Bytes of entries with which replicas caught up from another follower.
    pub near_catch_up_bytes: u64,
    /// Times that the leader took over after a preferred follower refused or did not respond.
    pub source_fallbacks: u64,
    /// Evictions from disk that were postponed because old messages were being read.
    pub late_evictions: u64,
    /// Evictions from disk that came early because the partition had no readers.
    pub early_evictions: u64,
    /// Times that the cache kept an entry because its partition was being read.
    pub cache_spared: u64,
    /// Read-aheads started.
    pub read_aheads: u64,
    /// Reads served from a read-ahead buffer.
    pub read_ahead_hits: u64,
    /// Messages that followers returned to readers in their zone.
    pub follower_fetched: u64,
}

/// A shard's counters of redriven and lost messages, as their partitions' leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounters {
    /// Copies of dead letters that were appended.
    pub redriven: u64,
    /// Messages that retention removed, once for each subscription that had not acknowledged them.
    pub trimmed_unacked: u64,
}

/// A shard's counters of compaction without an object store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CompactionCounters {
    /// Rounds completed.
    pub rounds: u64,
    /// Messages that completed rounds removed.
    pub removed: u64,
    /// Rounds abandoned because a message could not be read.
    pub failures: u64,
}

/// A shard's load, measured by how full its admission queue is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LoadLevel {
    /// The queue is empty.
    #[default]
    Calm,
    /// The queue is less than half full.
    Elevated,
    /// The queue is at least half full, and at least one client is being shed.
    High,
    /// The queue is at least seven eighths full.
    Severe,
}

impl LoadLevel {
    /// The level's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Calm => "calm",
            Self::Elevated => "elevated",
            Self::High => "high",
            Self::Severe => "severe",
        }
    }
}

/// The status of a shard's admission control.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AdmissionStatus {
    /// The load level.
    pub level: LoadLevel,
    /// Bytes of publishes in the admission queue.
    pub waiting_bytes: u64,
    /// The number of clients with queued publishes.
    pub waiting_clients: u64,
    /// The current limit on bytes being written to disk.
    pub window_bytes: u64,
    /// The smoothed commit latency.
    pub commit_latency: Duration,
}

/// A subscription's backlog in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Backlog {
    /// The subscription.
    pub subscription: SubscriptionId,
    /// The number of unacknowledged messages, including those that are not due yet or will be
    /// filtered out.
    pub pending: u64,
    /// The number of pending messages that are leased to consumers.
    pub in_flight: u64,
}

/// The messages of one partition that the consumers of a subscription could work on now.
#[derive(Clone, Debug)]
pub struct CursorLag {
    /// The partition.
    pub partition: PartitionId,
    /// The subscription.
    pub subscription: SubscriptionId,
    /// The number of messages.
    pub messages: u64,
    /// The time for which the first of them has waited.
    pub age: Duration,
    /// Whether `age` comes from the time index, and so may be too high.
    pub is_estimate: bool,
}

/// The status of a partition's replica on this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PartitionStatus {
    /// The partition.
    pub partition: PartitionId,
    /// The partition's topic.
    pub topic: TopicName,
    /// The partition's number within the topic.
    pub number: u32,
    /// The replica's current leader epoch.
    pub epoch: Epoch,
    /// Whether the replica leads and its `Start` entry is committed.
    pub serving: bool,
    /// The last entry that is durable on this node, committed or not.
    pub persisted: EntryIndex,
    /// The last committed entry.
    pub commit: EntryIndex,
    /// The offset of the next message to be committed.
    pub end: Offset,
    /// The first retained offset.
    pub start: Offset,
    /// Approximate usage of committed entries on disk.
    pub disk: TierUsage,
    /// Usage of the read cache.
    pub memory: TierUsage,
    /// Usage of the object store. Set only on a serving leader.
    pub archive: ArchiveStatus,
    /// The number of messages that are not due yet.
    pub delayed: u64,
    /// The backlog of each subscription. Set only on a serving leader.
    pub backlogs: Vec<Backlog>,
    /// The number of ids in the dedup window.
    pub window_ids: u64,
    /// The hash chain over the committed entries.
    pub chain: u64,
    /// The corruption in the log, if any.
    pub damaged: Option<ReadFailure>,
    /// The status of each follower. Set only on the leader.
    pub followers: Vec<FollowerStatus>,
}

impl PartitionStatus {
    /// The number of retained messages across all tiers.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.end.0 - self.start.0 - self.archive.superseded
    }
}

/// A partition's status in the object store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ArchiveStatus {
    /// The retained messages that are archived, including those that are still on disk.
    pub held: TierUsage,
    /// The number of messages removed by compaction.
    pub superseded: u64,
    /// Bytes of committed entries that are not archived yet.
    pub waiting_bytes: u64,
    /// The error of the last archiving attempt, if it failed.
    pub problem: Option<String>,
}

/// The usage of one storage tier by one or more partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TierUsage {
    /// The number of messages.
    pub messages: u64,
    /// Bytes of entries.
    pub bytes: u64,
    /// The approximate time of the first message. It may be that of a slightly earlier entry.
    pub oldest: Option<WallTime>,
    /// The time of the last message.
    pub newest: Option<WallTime>,
}

impl TierUsage {
    /// Combines two usages.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self {
            messages: self.messages + other.messages,
            bytes: self.bytes + other.bytes,
            oldest: self.oldest.into_iter().chain(other.oldest).min(),
            newest: self.newest.max(other.newest),
        }
    }
}

/// A follower's progress, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FollowerStatus {
    /// The node.
    pub disk: DiskId,
    /// The last entry that is durable on the follower.
    pub held: EntryIndex,
    /// Whether the follower receives new entries. False while its log is being reconciled or
    /// replaced, or has diverged.
    pub is_streaming: bool,
}

/// A shard's counters since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counters {
    /// Messages committed for a client.
    pub published: u64,
    /// Payload bytes of the messages committed for clients.
    pub published_bytes: u64,
    /// Atomic batches committed. Their messages count as published.
    pub appended_batches: u64,
    /// Publishes that were detected as duplicates.
    pub duplicates: u64,
    /// Messages returned by fetches, without a subscription.
    pub fetched: u64,
    /// Messages delivered to subscribers, including redeliveries.
    pub delivered: u64,
    /// Redeliveries.
    pub redelivered: u64,
    /// Accepted acknowledgements.
    pub acknowledged: u64,
    /// Nacked messages.
    pub given_back: u64,
    /// Lease extensions.
    pub extended: u64,
    /// Messages not delivered because their TTL expired.
    pub expired: u64,
    /// Messages skipped by a subscription's filter.
    pub filtered: u64,
    /// Pulls after which the subscription was at a limit on unacknowledged messages, and could
    /// receive no more.
    pub pulls_throttled: u64,
    /// Messages that became dead letters.
    pub dead_lettered: u64,
    /// Attempts to store a dead letter that failed and will be repeated.
    pub dead_letter_failures: u64,
    /// Messages removed by retention or by a purge.
    pub trimmed: u64,
    /// Retention passes that stopped at a delayed message, because it could not be copied into the
    /// partition's state.
    pub retention_blocked: u64,
    /// Reads that hit a corrupt entry.
    pub unreadable: u64,
    /// Publishes that waited in the admission queue.
    pub queued: u64,
    /// Publishes shed because of overload, whether or not the client was over its share.
    pub shed: u64,
    /// Client requests that the shard rejected for any reason, including overload.
    pub refused: u64,
    /// Requests that ended with an unknown outcome.
    pub unknown: u64,
    /// Requests forwarded to another shard.
    pub forwarded: u64,
    /// Attempts to forward a request to another node.
    pub calls: u64,
    /// Forwarding attempts that followed a failed one. A node that was not ready has not failed.
    pub call_retries: u64,
    /// Requests received from other nodes.
    pub asked: u64,
    /// Times that the circuit breaker for another node opened.
    pub breakers_opened: u64,
    /// Reads served from the cache.
    pub cache_hits: u64,
    /// Reads that went to the disk.
    pub cache_misses: u64,
    /// The counters of local compaction.
    pub compaction: CompactionCounters,
}
