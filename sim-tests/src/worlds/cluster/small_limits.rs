//! The part of a plan that `--small-limits` adds: small values for page sizes, batch sizes,
//! capacities and intervals, so that a short run reaches paging, eviction and full tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::IdHash;
use sprawl_core::small_limits::shrink;

use super::plan::ClusterPlan;
use crate::limits::CHOICES;
use crate::limits::Limit::{self, *};
use crate::plan::SimRng;

/// RNG stream that selects the share of limits to shrink.
const STREAM: u64 = 17_500;

/// The tables in which every node keeps long polls, such as its watches of MQTT sessions. Their
/// values are for three nodes, and grow with the cluster, so that other requests find room.
const HOLD_LONG_POLLS: &[Limit] = &[
    ForwardedRequests,
    InboundRequests,
    SiblingRequests,
    TaskCalls,
    PendingPulls,
    WaitingFetches,
    WatchedPositions,
    SubscriptionWatchers,
    PeerCalls,
];
/// The tables that all other nodes may need at once. Their values grow in the same way.
const HOLD_PEERS: &[Limit] = &[
    PendingJoins,
    GossipContacts,
    DiscoveryRound,
    UnregisteredPeers,
    QueuedPeerRequests,
    PeerHandshakes,
    PeerDatagrams,
    LinkReports,
    QueuedJoins,
    MonitorCalls,
];
/// The limits that make publishes take turns that production would serve together. Single publishes
/// that reach a shard together are merged, and so count as a pending batch.
const CAP_CONCURRENCY: &[Limit] = &[
    AppendBytes,
    AppendsInFlight,
    WriteBatchBytes,
    UncommittedBytes,
    ShardInputs,
    ForwardedRequests,
    InboundRequests,
    SiblingRequests,
    PendingBatches,
    AdmissionWindowBytes,
    SmallBacklogBytes,
    SequencedMessages,
    QueuedPeerRequests,
    PeerCalls,
    SubmittedWrites,
];
/// The limits that only a mirror reaches.
const OF_MIRRORS: &[Limit] = &[
    MirrorPage,
    MirrorCommands,
    MirrorRetryBytes,
    MirrorRequests,
    MirrorChangeTopics,
    MirrorDecompressBytes,
];
/// The limits of the Kafka and MQTT front ends, and of their reads, that change no answer but the
/// size of a fetch.
const OF_PROTOCOLS: &[Limit] = &[
    LogReadMessages,
    CreateTimeBlockBytes,
    CreateTimeBlocks,
    KafkaPipeline,
    KafkaFetchBytes,
    KafkaSharedBytes,
    KafkaEagerFrameBytes,
    KafkaSmallFrameBytes,
    KafkaOffsetReads,
    KafkaSearchPageBytes,
    MqttStepRows,
    MqttBacklogPage,
    MqttOutputBytes,
    MqttRequests,
    MqttReadSpan,
    MqttListedBlocks,
    MqttInterestFilters,
    MqttMarkBytes,
    MqttReadBytes,
    MqttAheadMessages,
    MqttBatchBytes,
    MqttOwnFilters,
    RetainedScan,
    RetainedPage,
    RetainedPageBytes,
    RetainedAllowanceBytes,
];
/// Room for the long polls of idle consumers, which could otherwise keep a busy one out for good.
const IDLE_PULLS: u64 = 8;
/// The latency and the loss from which a link makes few round trips per second.
const SLOW_LINK_US: u64 = 5_000;
pub(super) const LOSSY_LINK_PERMILLE: u64 = 20;
/// The same latency for an object store.
const SLOW_STORE_US: u64 = 100_000;
/// The snapshot interval up to which the metadata log is purged every second or two.
const FREQUENT_SNAPSHOT_ENTRIES: u64 = 16;

/// The value of each shrunk limit, by its name. All nodes of a run use the same values.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, u64>", into = "BTreeMap<String, u64>")]
pub(crate) struct SmallLimits(BTreeMap<Limit, u64>);

impl ClusterPlan {
    /// Shrinks a random subset of the limits.
    pub(crate) fn with_small_limits(mut self) -> Self {
        self.limits = SmallLimits::of_seed(self.seed, self.starts_ms.len() as u64);
        let is_slow = self.link.latency_us.1 >= SLOW_LINK_US
            || self.link.loss_permille >= LOSSY_LINK_PERMILLE;
        if self.mqtt.as_ref().is_some_and(|mqtt| mqtt.fleet.is_some()) {
            // The fleet times a will by its arrival. Behind a tiny window, that would measure the
            // subscriber's backlog.
            self.limits.0.remove(&MqttInFlight);
            // A tiny page of the backlog is such a window: each takes a call to the session.
            self.limits.0.remove(&MqttBacklogPage);
            // So is a tiny read-ahead, which limits the deliveries that one commit can record.
            self.limits.0.remove(&MqttReadSpan);
            // With a commit for each step of a session, a slow disk or link would make the
            // fleet's calls queue up, and a will waits for several calls in turn.
            self.limits.0.remove(&TaskBatchRows);
            // A tiny batch is a window too: each waits for a save of the session.
            self.limits.restore(&[MqttAheadMessages, MqttBatchBytes]);
            // A lost connection that one call leaves out, and so its will, waits for a long poll.
            self.limits.0.remove(&MqttGoneConnections);
            if is_slow {
                // A tiny mailbox sends every delivery through the backlog, and its round trips.
                self.limits.0.remove(&MqttMailbox);
            }
        }
        let is_queued = self.limits.has(OpenTransactions);
        if let Some(kafka) = self.kafka.as_mut().filter(|kafka| kafka.is_kafka_4 && is_queued) {
            // With KIP-890, each partition takes a round trip to the coordinator. The timeout must
            // cover those of the transactions that are ahead in the queue too.
            kafka.transaction_timeout_ms *= kafka.transactional_ids;
        }
        if self.bucket.as_ref().is_some_and(|bucket| bucket.answer_us_max >= SLOW_STORE_US) {
            // With several requests for each message, readers would be slower than producers.
            self.limits.0.remove(&ArchiveCacheBytes);
            // A new leader lists its objects before its first upload.
            self.limits.0.remove(&ListedObjects);
        }
        if is_slow || self.limits.has(PartitionChanges) || self.limits.has(IsrChanges) {
            // With a Raft round trip for each change, a failover or a rebalance would take longer
            // than any time limit of the checks allows for.
            self.limits.0.retain(|limit, _| ![RaftAppendBytes, RaftReadBytes].contains(limit));
        }
        if is_slow && self.snapshot_entries <= FREQUENT_SNAPSHOT_ENTRIES {
            // With a round trip for each small chunk, the leader would purge the entries after a
            // snapshot before it arrives, so a follower would need one snapshot after another.
            self.limits.0.remove(&RaftChunkBytes);
        }
        if self.limits.has(PartitionChanges) {
            // A failover proposes all of its batches at once. One that finds the queue full is
            // retried after a second or more, which ServesOnWithin does not allow for.
            self.limits.0.entry(QueuedProposals).and_modify(|value| *value *= 4);
        }
        if self.shares_topics() {
            // SupersededRecordsGo allows for one round, after the wait of a small table. Such a
            // table does not queue behind the large ones.
            self.limits.restore(&[RoundKeys, GrowthKeys, SmallTableBytes, LargeRoundBytes]);
        }
        if self.allows_full_disk() {
            // Each round copies the survivors to the end of the log, where they stay until the
            // backlog is compacted. With a few keys per round, the copies would outgrow the disk.
            self.limits.0.remove(&RoundKeys);
        }
        // The final checks wait for uploads, which a full manifest stops. The partitions world
        // shrinks this limit.
        self.limits.0.remove(&ArchivedSegments);
        if self.backups {
            // A cut sends a command to every partition at once, and retries only briefly.
            self.limits.restore(&[QueuedRequests, QueuedPeerRequests, PeerCalls, PeerOutboxFrames]);
        }
        if is_slow {
            // The first holds would lapse before the last partition is held.
            self.limits.0.remove(&BackupHolds);
        }
        if self.streams.is_some() {
            // A job asks all partitions of a topic at once, and this workload adds partitions.
            self.limits.0.remove(&TaskRequests);
            if self.link.loss_permille >= LOSSY_LINK_PERMILLE {
                // With a commit for each message, a job would be slower than its publishers.
                self.limits.0.entry(JobStepUnits).and_modify(|value| *value = (*value).max(3));
            }
        }
        let has_more_polls = self.mqtt.is_some() || self.lifecycle.is_some();
        let has_job_polls = self.streams.is_some() && self.groups.is_some() && has_more_polls;
        // One node may lead all partitions of the sessions and coordinators. Their followers poll
        // each of them, and every node watches the sessions.
        let has_sessions = self.mqtt.is_some() || self.shares_topics();
        let has_task_polls = has_sessions && (self.kafka.is_some() || self.groups.is_some());
        if has_job_polls || has_task_polls {
            // Either mix keeps about 30 long polls open in one shard, which would leave no
            // room for other requests.
            for limit in [ForwardedRequests, InboundRequests, SiblingRequests, PeerCalls] {
                self.limits.0.entry(limit).and_modify(|value| *value *= 2);
            }
        }
        self
    }
}

impl SmallLimits {
    pub(super) fn of_seed(seed: u64, nodes: u64) -> Self {
        // Small limits can hide each other: a small page never fills a batch.
        let percent = SimRng::new(seed, STREAM).pick(&[15, 30, 60]);
        let choose = |&(limit, values): &(Limit, &[u64])| {
            // The stream follows from the name, so a new limit changes no other limit of a seed.
            let stream = IdHash::of(limit.name().as_bytes()).slot();
            let mut rng = SimRng::new(seed, stream);
            let grows = HOLD_LONG_POLLS.contains(&limit) || HOLD_PEERS.contains(&limit);
            let scale = if grows { nodes.div_ceil(3) } else { 1 };
            let idle = if limit == PendingPulls { IDLE_PULLS } else { 0 };
            rng.percent(percent).then(|| (limit, (rng.pick(values) + idle) * scale))
        };
        Self(CHOICES.iter().filter_map(choose).collect())
    }

    /// Returns those of a seed's limits that only a mirror reaches.
    pub(super) fn of_mirror(seed: u64) -> Self {
        let mut limits = Self::of_seed(seed, super::mirror::NODES as u64);
        limits.0.retain(|limit, _| OF_MIRRORS.contains(limit));
        limits
    }

    /// Returns those of a seed's limits under which the models of the protocols hold.
    pub(super) fn of_protocols(seed: u64) -> Self {
        let mut limits = Self::of_seed(seed, 1);
        limits.0.retain(|limit, _| OF_PROTOCOLS.contains(limit));
        limits
    }

    /// Returns those of a seed's limits that the model of the HTTP API knows.
    pub(super) fn of_http(seed: u64) -> Self {
        let mut limits = Self::of_seed(seed, 1);
        limits.0.retain(|limit, _| *limit == GeneratedIds);
        limits
    }

    /// Gives each of these limits a further chance to be small.
    pub(super) fn favour(&mut self, limits: &[Limit], rng: &mut SimRng) {
        for &(limit, values) in CHOICES {
            if limits.contains(&limit) && rng.percent(35) {
                self.0.insert(limit, rng.pick(values));
            }
        }
    }

    /// Adds to a limit, if it is shrunk.
    pub(super) fn raise(&mut self, limit: Limit, by: u64) {
        self.0.entry(limit).and_modify(|value| *value += by);
    }

    /// Leaves these limits at their values of production.
    pub(super) fn restore(&mut self, limits: &[Limit]) {
        self.0.retain(|limit, _| !limits.contains(limit));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has(&self, limit: Limit) -> bool {
        self.0.contains_key(&limit)
    }

    /// Whether a limit makes publishes take turns that production would serve together.
    pub(super) fn caps_concurrency(&self) -> bool {
        CAP_CONCURRENCY.iter().any(|limit| self.has(*limit))
    }

    /// Applies the values to all nodes that run on this thread.
    pub(super) fn install(&self) {
        shrink(self.0.iter().map(|(limit, value)| (limit.name(), *value)));
    }

    /// Returns the names of the limits that a node has reached since [`Self::install`].
    pub(super) fn reached(&self) -> Vec<String> {
        let reached = self.0.keys().filter(|limit| limit.was_reached());
        reached.map(|limit| limit.name().to_owned()).collect()
    }
}

impl TryFrom<BTreeMap<String, u64>> for SmallLimits {
    type Error = String;

    fn try_from(named: BTreeMap<String, u64>) -> Result<Self, String> {
        let resolve = |(name, value): (String, u64)| {
            let Some((limit, values)) = CHOICES.iter().find(|(limit, _)| limit.name() == name)
            else {
                let known: Vec<_> = CHOICES.iter().map(|(limit, _)| limit.name()).collect();
                return Err(format!("unknown limit \"{name}\"; expected {}", known.join(", ")));
            };
            if value < values[0] {
                return Err(format!("the limit \"{name}\" must be at least {}", values[0]));
            }
            if *limit == CreateTimeBlocks && value % 2 == 1 {
                return Err(format!("the limit \"{name}\" must be even"));
            }
            Ok((*limit, value))
        };
        named.into_iter().map(resolve).collect::<Result<_, _>>().map(Self)
    }
}

impl From<SmallLimits> for BTreeMap<String, u64> {
    fn from(limits: SmallLimits) -> Self {
        limits.0.into_iter().map(|(limit, value)| (limit.name().to_owned(), value)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn parse(json: &str) -> Result<SmallLimits, String> {
        serde_json::from_str(json).map_err(|error| error.to_string())
    }

    #[test]
    fn every_limit_is_small_in_some_seeds_and_normal_in_others() {
        let plans: Vec<_> = (0..100).map(|seed| SmallLimits::of_seed(seed, 3)).collect();
        for (limit, values) in CHOICES {
            assert!(values.is_sorted(), "{limit:?}");
            let small = plans.iter().filter(|plan| plan.has(*limit)).count();
            assert!((10..65).contains(&small), "{limit:?} is small in {small} of 100 seeds");
        }
        for plan in plans {
            assert_eq!(parse(&serde_json::to_string(&plan).expect("a plan serializes")), Ok(plan));
        }
    }

    #[test]
    fn unknown_names_and_unusable_values_are_refused() {
        for (json, reason) in [
            (r#"{"task-load-pages": 3}"#, "unknown limit \"task-load-pages\""),
            (r#"{"task-load-page": 0}"#, "must be at least"),
            (r#"{"create-time-blocks": 3}"#, "must be even"),
        ] {
            assert!(parse(json).is_err_and(|error| error.contains(reason)), "{json}");
        }
    }

    #[test]
    fn installed_values_lower_only_their_own_limits() {
        let limits = parse(r#"{"shard-reads": 4, "compaction-delay-ms": 500}"#).expect("valid");
        limits.install();
        let reads = sprawl_core::small_limits::Limit::new(256_usize, "shard-reads", &[]);
        assert_eq!([reads.get(), reads.resized(3).get(), PullReads.get(16)], [4, 3, 16]);
        assert_eq!(CompactionDelayMs.get(Duration::MAX), Duration::from_millis(500));
        assert!(!reads.is_reached(3) && limits.reached().is_empty());
        assert!(reads.is_reached(4));
        assert_eq!(limits.reached(), ["shard-reads"]);
        SmallLimits::default().install();
        assert_eq!(reads.get(), 256);
    }
}
