//! Limits that a simulation may shrink, so that a small workload fills pages, caches and tables.
//!
//! Each limit stays a constant beside the code that it bounds, which passes it through a [`Limit`].
//! Without `--cfg madsim` that returns the constant. A simulation keeps its values in a
//! thread-local, so all its nodes agree, and parallel simulations do not affect each other.

use std::time::Duration;

/// A page size, batch size, capacity or interval that a simulation may shrink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Limit {
    /// Disk and object store reads in flight per shard.
    ShardReads,
    /// Bytes in one delivery or read.
    DeliveryBytes,
    /// Disk reads per round of a pull.
    PullReads,
    /// Messages in one read for a Kafka client.
    LogReadMessages,
    /// Attempts or acknowledged ranges in one control record.
    ProgressItems,
    /// Unacknowledged messages of a subscription in one partition.
    WindowMessages,
    /// Waiting retries of a subscription in one partition.
    WaitingRetries,
    /// Messages of a group that wait for earlier ones of their key.
    HeldMessages,
    /// Due messages that are queued ahead of the backlog.
    ReadyMessages,
    /// Subscriptions in one poll of a donor.
    BarrierPoll,
    /// Message ids in one step of a key range move.
    InheritedIds,
    /// Producers in one step of a key range move.
    InheritedProducers,
    /// Size of the uncompacted log from which a compaction starts at once.
    UncompactedBytes,
    /// Shortest time for which a new message waits for a compaction.
    CompactionDelayMs,
    /// Longest time for which compaction waits for a consumer.
    CompactionWaitMs,
    /// Messages in one read of a compaction.
    CompactionPage,
    /// Size of a block of messages that survived a compaction.
    SurvivorBlockBytes,
    /// Uncommitted blocks at which a compaction stops reading.
    UncommittedBlocks,
    /// Bytes of entries between two checkpoints of a partition.
    CheckpointBytes,
    /// Messages from which a batch is stored as a pack.
    PackMessages,
    /// Size of a block of the time index.
    TimeBlockBytes,
    /// Initial size of a block of the index of create times.
    CreateTimeBlockBytes,
    /// Blocks in the index of create times. It must be even.
    CreateTimeBlocks,
    /// Archived segments from which they are merged.
    MergedSegments,
    /// Bytes of entries in one replication message.
    AppendBytes,
    /// Replication messages in flight to one follower.
    AppendsInFlight,
    /// Size of a chunk of the snapshot of a partition.
    SnapshotChunkBytes,
    /// Backfill requests in flight per shard.
    Backfills,
    /// Snapshots that a shard receives at a time.
    SnapshotReceives,
    /// Slots for the snapshots that a shard sends at a time.
    SnapshotSends,
    /// Partitions with a replication message that arrived before their metadata.
    EarlyMessages,
    /// Size of a group of publishes that waited for earlier ones of their key.
    PublishGroupBytes,
    /// Readers that a shard tracks for reading ahead.
    ReadAheadStreams,
    /// Message times that a leader remembers for reports of lag.
    OldestTimes,
    /// Stale items that the eviction queue may gain.
    EvictionSlack,
    /// Topics of a subscription up to which its sources are computed exactly.
    ExactSourceTopics,
    /// Watched subscriptions from which those of idle members are removed.
    MemberSweep,
    /// Messages per fetch while a task loads its table.
    TaskLoadPage,
    /// Bytes in one page of a task's table.
    TaskPageBytes,
    /// Bytes of a task's pages that are in memory.
    TaskCacheBytes,
    /// Messages per fetch from an input of a task.
    TaskInputPage,
    /// Rows in one append to the log of a task.
    TaskBatchRows,
    /// Waiting appends from which a task gets no timers and no input.
    TaskBacklog,
    /// Steps of a task before other tasks get their turn.
    TaskRounds,
    /// Messages in one append from the outbox of a task.
    OutboxChunk,
    /// Size of a row of the outbox of a job.
    OutboxRowBytes,
    /// Messages and closed windows in one step of a job.
    JobStepUnits,
    /// Consecutive messages that a job takes from one input.
    JobRunMessages,
    /// Size of the outbox at which a job waits.
    JobOutboxBytes,
    /// Size of a page of the table of a job.
    JobTablePageBytes,
    /// Timers in one step of the transaction coordinator.
    TransactionTimers,
    /// Markers in one step of the transaction coordinator.
    TransactionMarkers,
    /// Timers in one step of the group coordinator.
    SessionTimers,
    /// Interval at which a member's partitions are checked against the assignment.
    AssignmentAuditMs,
    /// Possible owners that the transfer of a partition tracks.
    OwnerCandidates,
    /// Committed offsets that the group coordinator writes to partitions at a time.
    OffsetWrites,
    /// Interval at which the offsets of ended transactions are deleted.
    OffsetSweepMs,
    /// Rows that a fan-out or the end of an MQTT session writes in one step.
    MqttStepRows,
    /// Notices that wait for a node before it gets a complete list instead.
    MqttNotices,
    /// Offsets of one partition in one page of an MQTT session's backlog.
    MqttBacklogPage,
    /// Interval at which the marks that no MQTT session needs are deleted.
    MqttSweepMs,
    /// Messages that wait for one MQTT connection.
    MqttMailbox,
    /// Rows that one page of retained messages scans.
    RetainedScan,
    /// Nodes, topics or other items in one chunk of a metadata snapshot.
    MetadataChunk,
    /// Partitions in one query for the start offsets of a subscription.
    StartQuery,
    /// Partitions in one query for log ends.
    LogEndsQuery,
    /// Elections and other changes to partitions in one metadata change.
    PartitionChanges,
    /// ISR changes in one metadata change.
    IsrChanges,
    /// Members in one message of a gossip exchange.
    GossipPage,
    /// Routes that a shard caches.
    CachedRoutes,
    /// Size of a chunk of a metadata snapshot in transit.
    RaftChunkBytes,
    /// Bytes of metadata entries in one request.
    RaftAppendBytes,
    /// Bytes in one read of the metadata log.
    RaftReadBytes,
    /// Bytes in one read of the recovery of a partition.
    RecoveryReadBytes,
    /// Bytes in each further read that looks for the end of a batch.
    ScanBytes,
    /// Inputs that a shard takes from one queue before it performs their effects.
    ShardInputs,
    /// Size of a batch of disk writes.
    WriteBatchBytes,
    /// Size of a block of an archived segment.
    ArchiveBlockBytes,
    /// Bytes in one read of the log for an upload.
    ArchiveScanBytes,
    /// Size of the first read from the end of an archived segment.
    ArchiveTailBytes,
    /// Bytes that a read from the object store reads ahead.
    ArchiveReadAheadBytes,
    /// Capacity of the cache of archived blocks.
    ArchiveCacheBytes,
    /// Cached indexes of archived segments.
    ArchiveIndexes,
    /// Responses that wait to be written to a Kafka client.
    KafkaPipeline,
    /// Bytes of entries in one Kafka fetch.
    KafkaFetchBytes,
    /// Unsent bytes from which an MQTT connection produces no more output.
    MqttOutputBytes,
    /// Waiting requests from which an MQTT connection is not read.
    MqttRequests,
    /// Unacknowledged deliveries to an MQTT client.
    MqttInFlight,
    /// Retained messages that one call asks for.
    RetainedPage,

    // A full table refuses requests. The limits above only divide or delay work.
    /// Uncommitted bytes of a partition from which publishes are refused.
    UncommittedBytes,
    /// Cursor commands in progress per partition.
    CursorCommands,
    /// Responses per partition that wait for proof of leadership.
    FencedResponses,
    /// Transaction markers per partition that wait for their commit.
    WaitingMarkers,
    /// Open transactions per partition.
    OpenTransactions,
    /// Pending requests from a shard to other nodes, per request class.
    ForwardedRequests,
    /// Requests from other nodes in progress in a shard, per request class.
    InboundRequests,
    /// Pending requests from a shard to the other shards, per request class.
    SiblingRequests,
    /// Pending pulls per shard.
    PendingPulls,
    /// Pending publish batches per shard.
    PendingBatches,
    /// Pending settle requests per shard.
    PendingSettlements,
    /// Messages per shard that wait for the creation of their topic.
    AwaitingTopic,
    /// Calls per shard that wait for a task.
    TaskCalls,
    /// Requests that wait for a metadata change to commit.
    PendingChanges,
    /// Pending subscribe requests.
    PendingSubscribes,
    /// Requests that wait for the registration of a node.
    DeferredRequests,
    /// Transactional ids of one namespace per coordinator.
    TransactionalIds,
    /// Keys that one scan of archived segments follows.
    CompactionKeys,
    /// Bytes of delayed messages that one trim carries.
    CarriedBytes,
    /// Delayed messages in one read for a trim.
    CarryReadMessages,
    /// Cached entries that are searched for the oldest message.
    OldestScan,
    /// Size of a run of published messages that become one pack.
    PackRunBytes,
    /// Size from which a pack is compressed.
    CompressedPackBytes,
    /// Unlisted message ids from which a list of them is due.
    IdListIds,
    /// New archived segments from which they are compacted.
    UncompactedSegments,
    /// Size from which a compaction needs the permit of a large one.
    LargeRoundBytes,
    /// Messages from which an archived table is compacted as a large one.
    LargeTableMessages,
    /// Size of the second request of a repair.
    RepairRequestBytes,
    /// Purges per partition that wait for their commit.
    WaitingTrims,
    /// Bytes in one read of a backup, or in one write of a restore.
    BackupPieceBytes,
    /// Size of a chunk of a backup.
    BackupChunkBytes,
    /// Size from which the next backup keeps the last chunk.
    BackupKeptChunkBytes,
    /// Size up to which a partition's state is in the manifest of a backup.
    BackupInlineBytes,
    /// Messages in one read of a mirror or a failback.
    MirrorPage,
    /// Bytes of keys that the sweep of a source collects at a time.
    SweptKeyBytes,
    /// Bytes of keys in one commit of the sweep of a source.
    TombstoneBytes,
    /// Imports of committed offsets in flight.
    OffsetImports,
    /// Rows in one step of a sweep of offsets, transactional ids or MQTT state.
    SweepRows,
    /// Rows in one step of the replacement of a job.
    ReplacementRows,
    /// Rows in one step of the search for the earliest open window.
    WindowScanRows,
    /// Offsets in one read of an MQTT session's backlog.
    MqttReadSpan,
    /// Blocks of marks in one page of an MQTT session's backlog.
    MqttListedBlocks,
    /// Filters of a node's MQTT clients from which they are merged.
    MqttInterestFilters,
    /// Size of a page of retained messages.
    RetainedPageBytes,
    /// Uses of subscriptions in one metadata change.
    ExpiryUses,
    /// Bytes in one read of the scrubber.
    ScrubBytes,
    /// Size from which a frame for a peer is written without a copy.
    PeerLargeFrameBytes,
    /// Size from which a frame for a peer is compressed.
    PeerCompressedBytes,
    /// Index rows in one round of the segment store's cleaner.
    CleanerRows,
    /// Frames of the segment store from which its index is flushed.
    UnflushedFrames,
    /// Index rows that the segment store removes at a time.
    RemovedRows,
    /// Extents that a read of the segment store plans at a time.
    PlannedExtents,
    /// Bytes of neighbouring extents that are read together.
    ReadSpanBytes,
    /// Size up to which neighbouring entries share an extent.
    ExtentBytes,
    /// Extents in one row of the segment store's index.
    RowExtents,
    /// Stored rows that a job joins with one row at once.
    JobJoinCandidates,
    /// Steps of key range moves per partition that wait for their commit.
    CommittingMoves,
    /// Bytes of frames in one write to a peer.
    PeerWriteBytes,
    /// Size of the segment store's buffer for appends.
    AppendBufferBytes,
    /// Bytes in one step of the segment store's rewrite after a crash.
    RewriteBytes,
    /// Bytes that a backup hashes before other tasks get their turn.
    BackupHashBytes,
    /// Initial and smallest size of the admission window.
    AdmissionWindowBytes,
    /// Offsets that one read may mark as superseded, if it asked for fewer.
    SupersededOffsets,
    /// Consecutive messages that overtake those of low priority.
    NormalRun,
    /// Acknowledged ranges from which a subscription is served in log order.
    CursorRuns,
    /// Bytes of delayed messages that a partition carries outside its log.
    CarriedTotalBytes,
    /// Delayed messages that one trim carries.
    CarriedMessages,
    /// Excess over the retained size from which delayed messages are carried.
    CarrySlackBytes,
    /// Keys that one compaction takes from the uncompacted log.
    RoundKeys,
    /// Keys from which a compaction can show that its table grows.
    GrowthKeys,
    /// Size of the survivors that does not delay the next compaction.
    SmallTableBytes,
    /// Message ids in one list.
    ListedIds,
    /// Size of a checkpoint that does not delay the next one.
    SmallStateBytes,
    /// Segments of a partition in the object store.
    ArchivedSegments,
    /// Archived segments from which small neighbours are merged in pairs.
    PairedSegments,
    /// Delayed messages of a partition from which further ones are refused.
    DelayedMessages,
    /// Producers, or blocks of the time index, that add nothing to the cost of a trim.
    FreeTrimItems,
    /// Blocks of the time index above which neighbours are merged.
    TimeBlocks,
    /// Bytes exempt from retention from which a checkpoint records them.
    ExemptBytes,
    /// Blocks that a thinning of the time index must save.
    ThinnedBlocks,
    /// Delayed messages that a donor skips for one poll.
    BarrierSkips,
    /// Dead letters in flight per shard.
    DeadLetters,
    /// Duplicates per partition that wait for their original to commit.
    WaitingDuplicates,
    /// Fetches per partition that wait for a message.
    WaitingFetches,
    /// Positions per shard at which readers wait for a message.
    WatchedPositions,
    /// Watchers of one subscription per shard.
    SubscriptionWatchers,
    /// Messages that a leader searches for the key of a redriven one.
    RedriveSearch,
    /// Spans of delayed messages in the checkpoint of a sink.
    SinkDelaySpans,
    /// Uncommitted bytes below which a partition may use its shard's reserve.
    SmallBacklogBytes,
    /// Bytes in one read ahead of a reader.
    ReadAheadBytes,
    /// Substitutes for lost entries in one write.
    Substitutes,
    /// Route hints that a shard takes from one response.
    RouteHints,
    /// Messages per shard that wait for earlier ones of their key or producer.
    SequencedMessages,
    /// Pending topics from which a publish waits longer for its own.
    ManyTopics,
    /// Entries that one pass of eviction skips.
    EvictionSkips,
    /// Pending automatic creations of topics.
    TopicCreations,
    /// Queries of other nodes that wait for start offsets.
    StartWaiters,
    /// Moves of replicas that the controller plans in one step.
    StepMoves,
    /// Cost of the copies that a node sends or receives at a time.
    NodeCopyBytes,
    /// Pending registrations at the controller.
    PendingJoins,
    /// Entries by which a learner may lag to become a voter.
    LearnerLag,
    /// Contact addresses that gossip keeps.
    GossipContacts,
    /// Indirect probes that a node runs for others.
    RelayedProbes,
    /// Names in one page of a listing of the object store.
    ListedObjects,
    /// Cached archive keys of other clusters.
    ForeignKeys,
    /// Addresses in one round of discovery.
    DiscoveryRound,
    /// Unregistered nodes to which a node can respond.
    UnregisteredPeers,
    /// Retained events of members.
    MemberEvents,
    /// Requests of other nodes in the inbox of a shard.
    QueuedPeerRequests,
    /// Local requests in the inbox of a state machine.
    QueuedRequests,
    /// Outstanding requests per peer connection.
    PeerCalls,
    /// Peers from which the byte counts of unconnected ones are dropped.
    CountedPeers,
    /// Inbound peer connections that are in their handshake.
    PeerHandshakes,
    /// Received messages that wait in one lane.
    PeerInboxFrames,
    /// Received datagrams that wait.
    PeerDatagrams,
    /// Frames that wait to be written to one peer connection.
    PeerOutboxFrames,
    /// Reports of links that wait for the router.
    LinkReports,
    /// Metadata changes that wait for a Raft leader.
    QueuedProposals,
    /// Join requests that wait for the control loop.
    QueuedJoins,
    /// Files that one pass of the cleaner copies on a full disk.
    UrgentFiles,
    /// Size of the first read of a frame of the segment store.
    FrameHeadBytes,
    /// Smallest preallocation of a file of the segment store.
    PreallocatedBytes,
    /// Size from which a frame goes to the disk before its sync.
    WritebackBytes,
    /// Corrupt entries that a read skips in search of its first one.
    CorruptSkips,
    /// Distance up to which extents are read together.
    ReadGapBytes,
    /// Submitted jobs that the disk writer has yet to receive.
    SubmittedWrites,
    /// Fewest bytes that are written between two early checks of the disk usage.
    UncheckedBytes,
    /// Size from which a disk write does not wait for others.
    LargeWriteBytes,
    /// Commands that store one page of a mirror.
    MirrorCommands,
    /// Commands in flight while a backup holds the partitions.
    BackupHolds,
    /// Size of a mirror's first fetch after a failure.
    MirrorRetryBytes,
    /// Concurrent requests of a mirror about partitions or consumers.
    MirrorRequests,
    /// Mirrored topics in one metadata change.
    MirrorChangeTopics,
    /// Bytes that a mirror decompresses in one step.
    MirrorDecompressBytes,
    /// Size above which an aggregate's argument counts towards the size of a step.
    SmallArgumentBytes,
    /// Fuel for one step at the end of a query.
    QueryDrainFuel,
    /// Size of a connector's table above which it commits no messages.
    ConnectorOutboxBytes,
    /// Work after which a count of MQTT backlogs pauses.
    MqttCountWork,
    /// Size of the marks above which a message is marked once, for all filters.
    MqttMarkBytes,
    /// Requests of a task that have no response yet.
    TaskRequests,
    /// Size from which the group coordinator keeps no further copies of offsets.
    SettledOffsetBytes,
    /// Imports of committed offsets that wait.
    QueuedImports,
    /// Transactional ids in one page of a listing.
    TransactionPage,
    /// Idle transactional ids that are evicted for one request.
    IdEvictions,
    /// Offsets of a transaction that one step of the group coordinator commits.
    TransactionOffsets,
    /// Bytes of other transactions' rows that the step of an offset commit rewrites.
    RewrittenOffsetBytes,
    /// Size from which stored records are sent to a Kafka client without a copy.
    KafkaSharedBytes,
    /// Size up to which a Kafka frame is read before there is room for all of it.
    KafkaEagerFrameBytes,
    /// Size up to which a Kafka frame does not count towards its client's quota.
    KafkaSmallFrameBytes,
    /// Bytes of an oversized Kafka request that are discarded at a time.
    KafkaDiscardBytes,
    /// Cursors that one Kafka request reads at a time.
    KafkaOffsetReads,
    /// Size of a page of a Kafka client's search by time.
    KafkaSearchPageBytes,
    /// Records that a share session holds.
    KafkaHeldRecords,
    /// Sequences that wait for a retry, above which a Kafka connection is closed.
    KafkaSequences,
    /// Redirects of Kafka consumers to followers per period.
    KafkaRedirects,
    /// Bytes in one read from an MQTT connection.
    MqttReadBytes,
    /// Lost MQTT connections that one call reports to the session task.
    MqttGoneConnections,
    /// Messages of a batch beyond the free slots of an MQTT client.
    MqttAheadMessages,
    /// Size from which a batch for an MQTT client takes no further messages.
    MqttBatchBytes,
    /// Subscriptions that an MQTT connection summarizes itself.
    MqttOwnFilters,
    /// Events of MQTT connections that are stored at a time.
    MqttEventBatch,
    /// Subscriptions after which a page of MQTT sessions ends.
    MqttListedSubscriptions,
    /// Bytes of retained messages that a node admits without asking again.
    RetainedAllowanceBytes,
    /// Audit events in one write.
    AuditBatch,
    /// Commands that one request has in flight, unless they share a deadline.
    ConcurrentCommands,
    /// Messages in one pull of a streaming consumer.
    ConsumerPull,
    /// Partitions in which a member's stream pipelines its pulls.
    PipelinedPartitions,
    /// Parsed schemas that a node caches.
    CachedSchemas,
    /// Totals of stored bytes that are cached between measurements.
    QuotaTotals,
    /// Dead letters in one allowance of a quota.
    DeadLetterAllowance,
    /// Topics that are reserved against quotas at a time.
    TopicReservations,
    /// Series in one request for the history of a node.
    MonitorKeys,
    /// Nodes that one query of the monitor asks at a time.
    MonitorCalls,
    /// Size of a read that is allowed however full the budget is.
    ReadGrantBytes,
    /// Messages in an HTTP read for which the budget has no room.
    ReducedReadMessages,
    /// Verifications of passwords in progress.
    PasswordVerifications,
    /// Size up to which a frame of a metered stream does not count towards its quota.
    UnmeteredFrameBytes,
    /// Fuel after which a slice of a query takes no further row.
    QuerySliceFuel,
    /// Bytes that one fetch of a live query aims at.
    LiveQueryPageBytes,
}

impl Limit {
    /// Returns the limit: `normal`, unless the simulation has set a lower value.
    #[must_use]
    #[inline]
    pub fn get<T: Copy + Ord + TryFrom<u64>>(self, normal: T) -> T {
        let small = self.small_value().and_then(|small| T::try_from(small).ok());
        small.map_or(normal, |small| small.min(normal))
    }

    /// Like [`Limit::get`], and notes for the simulation's summary whether `amount` reaches it.
    #[must_use]
    #[inline]
    pub fn applied_to<T: Copy + Ord + TryFrom<u64>>(self, amount: T, normal: T) -> T {
        let limit = self.get(normal);
        if amount >= limit {
            self.note_reached();
        }
        limit
    }

    /// Whether `amount` is at or above the limit.
    #[must_use]
    #[inline]
    pub fn is_reached<T: Copy + Ord + TryFrom<u64>>(self, amount: T, normal: T) -> bool {
        amount >= self.applied_to(amount, normal)
    }

    /// Like [`Limit::get`], for an interval. The simulation's value is in milliseconds.
    #[must_use]
    #[inline]
    pub fn interval(self, normal: Duration) -> Duration {
        self.small_value().map_or(normal, |millis| Duration::from_millis(millis).min(normal))
    }
}

#[cfg(not(madsim))]
impl Limit {
    #[inline]
    const fn small_value(self) -> Option<u64> {
        None
    }

    #[inline]
    const fn note_reached(self) {}
}

#[cfg(madsim)]
std::thread_local! {
    /// The value of each shrunk limit, and how often it was reached.
    static SHRUNK: std::cell::RefCell<std::collections::BTreeMap<Limit, (u64, u64)>> =
        const { std::cell::RefCell::new(std::collections::BTreeMap::new()) };
}

#[cfg(madsim)]
impl Limit {
    /// Shrinks these limits on this thread, and restores all others.
    pub fn shrink(values: impl IntoIterator<Item = (Self, u64)>) {
        SHRUNK.set(values.into_iter().map(|(limit, value)| (limit, (value, 0))).collect());
    }

    /// Whether this limit is shrunk on this thread, and an amount has reached it.
    #[must_use]
    pub fn was_reached(self) -> bool {
        self.times_reached() > 0
    }

    /// Returns how often an amount has reached this limit, or 0 if it is not shrunk on this thread.
    #[must_use]
    pub fn times_reached(self) -> u64 {
        SHRUNK.with_borrow(|all| all.get(&self).map_or(0, |(_, times)| *times))
    }

    fn small_value(self) -> Option<u64> {
        SHRUNK.with_borrow(|all| all.get(&self).map(|(value, _)| *value))
    }

    fn note_reached(self) {
        SHRUNK.with_borrow_mut(|all| {
            if let Some((_, times)) = all.get_mut(&self) {
                *times += 1;
            }
        });
    }
}
