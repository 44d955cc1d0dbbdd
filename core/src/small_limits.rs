//! Limits that a simulation may shrink, so that a small workload fills pages, caches and tables.
//!
//! Each limit stays a constant beside the code that it bounds, and is documented there. That code
//! passes it through a [`Limit`], which returns the constant without `--cfg madsim`. A simulation
//! keeps its values in a thread-local, so all its nodes agree, and parallel simulations do not
//! affect each other.

use std::time::Duration;

/// Declares [`Limit`], and the small values of each variant.
macro_rules! limits {
    ($($name:ident: $values:expr,)*) => {
        /// A page size, batch size, capacity or interval that a simulation may shrink.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Limit {
            $(
                #[doc = concat!("A simulation may shrink this to `", stringify!($values), "`.")]
                $name,
            )*
        }

        /// Each limit, and the values that a seed chooses from.
        #[cfg(madsim)]
        pub const CHOICES: &[(Limit, &[u64])] = &[$((Limit::$name, &$values),)*];
    };
}

// A plan may name any value from the first on. With less, the node could not work, or not within
// the time limits of the checks. Add new limits at the end, because some seeds depend on the order.
limits! {
    ShardReads: [2, 4, 16],
    DeliveryBytes: [1_000, 4_000],
    PullReads: [1, 2],
    LogReadMessages: [7, 30],
    ProgressItems: [1, 2],
    WindowMessages: [8, 32],
    WaitingRetries: [2, 8],
    HeldMessages: [1, 4],
    ReadyMessages: [1, 3],
    BarrierPoll: [1, 2],
    InheritedIds: [4, 16],
    InheritedProducers: [1],
    UncompactedBytes: [500, 5_000],
    CompactionDelayMs: [200, 2_000],
    CompactionWaitMs: [500, 5_000],
    CompactionPage: [2, 7],
    SurvivorBlockBytes: [1, 400],
    UncommittedBlocks: [1],
    CheckpointBytes: [300, 5_000],
    TimeBlockBytes: [1, 1_000],
    CreateTimeBlockBytes: [1, 500],
    // It must be even.
    CreateTimeBlocks: [2, 8],
    MergedSegments: [2, 4],
    CompactionKeys: [3, 8],
    AppendBytes: [300, 2_000],
    AppendsInFlight: [1, 2, 4],
    SnapshotChunkBytes: [200, 1_000],
    Backfills: [1, 2],
    SnapshotReceives: [1],
    SnapshotSends: [1],
    EarlyMessages: [1],
    PublishGroupBytes: [1, 500],
    ReadAheadStreams: [1, 2],
    OldestTimes: [1],
    EvictionSlack: [1, 8],
    ExactSourceTopics: [1],
    MemberSweep: [1, 4],
    TaskLoadPage: [3, 16],
    TaskPageBytes: [100, 300],
    TaskCacheBytes: [1, 500],
    TaskInputPage: [2, 8],
    TaskBatchRows: [1, 4],
    TaskBacklog: [1, 2],
    TaskRounds: [1, 2],
    OutboxChunk: [1, 3],
    OutboxRowBytes: [1, 200],
    JobStepUnits: [1, 3],
    JobJoinCandidates: [1, 2],
    JobRunMessages: [1, 2],
    // It counts the rows of input positions and writers too, which never go away.
    JobOutboxBytes: [2_000, 4_000],
    JobTablePageBytes: [1, 100],
    TransactionTimers: [1],
    TransactionMarkers: [1, 2],
    SessionTimers: [1],
    AssignmentAuditMs: [300, 2_000],
    OwnerCandidates: [1, 2],
    OffsetWrites: [1, 2],
    OffsetSweepMs: [500, 3_000],
    MqttStepRows: [1, 2],
    MqttNotices: [1, 2],
    MqttBacklogPage: [1, 3],
    MqttSweepMs: [200, 2_000],
    MqttMailbox: [1, 4],
    RetainedScan: [1, 2],
    MetadataChunk: [1, 3],
    StartQuery: [1, 2],
    LogEndsQuery: [1, 3],
    PartitionChanges: [2, 5],
    IsrChanges: [1, 3],
    GossipPage: [1, 2],
    CachedRoutes: [1, 2],
    RaftChunkBytes: [500, 2_000],
    RaftAppendBytes: [1, 300],
    RaftReadBytes: [1, 300],
    RecoveryReadBytes: [300, 2_000],
    ScanBytes: [1, 1_000],
    ShardInputs: [1, 2],
    WriteBatchBytes: [500, 4_000],
    ArchiveBlockBytes: [1, 500],
    ArchiveScanBytes: [1, 500],
    ArchiveTailBytes: [32, 100],
    ArchiveReadAheadBytes: [1, 500],
    ArchiveCacheBytes: [1, 2_000],
    ArchiveIndexes: [1, 2],
    KafkaPipeline: [1, 2],
    KafkaFetchBytes: [1_000, 4_000],
    MqttOutputBytes: [1, 100],
    MqttRequests: [1, 2],
    MqttInFlight: [2, 4],
    RetainedPage: [1, 2],
    UncommittedBytes: [1_000, 8_000],
    PackMessages: [1, 2],
    CursorCommands: [1, 2],
    FencedResponses: [8, 16],
    WaitingMarkers: [1, 2],
    OpenTransactions: [1, 2],
    TransactionalIds: [8],
    ForwardedRequests: [32, 64],
    InboundRequests: [32, 64],
    SiblingRequests: [24, 48],
    PendingPulls: [8, 16],
    PendingBatches: [1, 2],
    PendingSettlements: [1, 3],
    AwaitingTopic: [1, 4],
    TaskCalls: [24, 48],
    PendingChanges: [2, 4],
    PendingSubscribes: [2, 4],
    DeferredRequests: [1, 2],
    CommittingMoves: [1, 2],
    PeerWriteBytes: [500, 4_000],
    AppendBufferBytes: [300, 4_000],
    RewriteBytes: [4_096, 16_384],
    BackupHashBytes: [500, 2_000],
    CarriedBytes: [1_000, 4_000],
    CarryReadMessages: [1, 3],
    OldestScan: [1, 4],
    PackRunBytes: [500, 2_000],
    CompressedPackBytes: [1, 100],
    IdListIds: [4, 32],
    UncompactedSegments: [2, 4],
    LargeRoundBytes: [2_000, 10_000],
    LargeTableMessages: [10, 50],
    RepairRequestBytes: [100, 500],
    WaitingTrims: [2, 4],
    BackupPieceBytes: [1_000, 4_000],
    BackupChunkBytes: [4_000, 16_000],
    BackupKeptChunkBytes: [1, 2_000],
    BackupInlineBytes: [1, 300],
    MirrorPage: [8, 32],
    SweptKeyBytes: [200, 1_000],
    TombstoneBytes: [20, 200],
    OffsetImports: [1, 2],
    SweepRows: [2, 8],
    ReplacementRows: [3, 16],
    WindowScanRows: [4, 16],
    MqttReadSpan: [2, 8],
    MqttListedBlocks: [1, 2],
    MqttInterestFilters: [1, 3],
    RetainedPageBytes: [1, 200],
    ExpiryUses: [1, 2],
    ScrubBytes: [2_000, 8_000],
    PeerLargeFrameBytes: [200, 1_000],
    PeerCompressedBytes: [100, 300],
    CleanerRows: [2, 16],
    UnflushedFrames: [16, 128],
    RemovedRows: [1, 3],
    PlannedExtents: [1, 4],
    ReadSpanBytes: [200, 2_000],
    ExtentBytes: [200, 2_000],
    RowExtents: [2, 8],
    AdmissionWindowBytes: [4_000, 16_000],
    SupersededOffsets: [1, 16],
    NormalRun: [1, 4],
    CursorRuns: [4, 16],
    CarriedTotalBytes: [500, 4_000],
    CarriedMessages: [1, 3],
    CarrySlackBytes: [1, 1_000],
    RoundKeys: [8, 32],
    GrowthKeys: [8, 16],
    SmallTableBytes: [500, 4_000],
    ListedIds: [8, 48],
    SmallStateBytes: [1, 200],
    // A compaction needs two slots, and a sixteenth is reserved for it.
    ArchivedSegments: [32, 48],
    PairedSegments: [3, 8],
    DelayedMessages: [8, 32],
    FreeTrimItems: [1, 4],
    TimeBlocks: [8, 32],
    ExemptBytes: [1, 200],
    ThinnedBlocks: [2, 4],
    BarrierSkips: [2, 8],
    DeadLetters: [2, 4],
    WaitingDuplicates: [2, 8],
    WaitingFetches: [8, 16],
    WatchedPositions: [32, 64],
    // Only BoundsHold uses it: a subscription has at most one watcher from each shard.
    SubscriptionWatchers: [16, 32],
    RedriveSearch: [1, 4],
    SinkDelaySpans: [1, 3],
    SmallBacklogBytes: [1_000, 4_000],
    ReadAheadBytes: [2_000, 8_000],
    Substitutes: [1, 3],
    RouteHints: [1, 3],
    SequencedMessages: [16, 64],
    ManyTopics: [1, 2],
    // A pass evicts pinned entries only after it has skipped eight.
    EvictionSkips: [9, 16],
    TopicCreations: [4, 8],
    StartWaiters: [1, 2],
    // An exchange takes two moves.
    StepMoves: [2, 4],
    // A quarter of it must cover the cost of an empty partition.
    NodeCopyBytes: [8 << 20, 32 << 20],
    PendingJoins: [2, 3],
    LearnerLag: [4, 16],
    GossipContacts: [3, 6],
    RelayedProbes: [2, 4],
    ListedObjects: [8, 32],
    ForeignKeys: [1, 2],
    DiscoveryRound: [2, 3],
    UnregisteredPeers: [2, 3],
    MemberEvents: [2, 8],
    QueuedPeerRequests: [16, 64],
    QueuedRequests: [32, 64],
    PeerCalls: [32, 64],
    CountedPeers: [2, 4],
    // A peer may open five connections at once.
    PeerHandshakes: [8, 16],
    PeerInboxFrames: [16, 64],
    PeerDatagrams: [4, 16],
    PeerOutboxFrames: [64, 256],
    LinkReports: [4, 16],
    QueuedProposals: [16, 64],
    QueuedJoins: [1, 2],
    UrgentFiles: [1, 2],
    // It must cover the header.
    FrameHeadBytes: [32, 64],
    PreallocatedBytes: [1, 512],
    WritebackBytes: [1, 1_000],
    CorruptSkips: [2, 8],
    ReadGapBytes: [1, 64],
    SubmittedWrites: [4, 16],
    UncheckedBytes: [2_000, 16_000],
    LargeWriteBytes: [500, 4_000],
    MirrorCommands: [1, 2],
    BackupHolds: [16, 32],
    MirrorRetryBytes: [1_000, 4_000],
    MirrorRequests: [2, 4],
    MirrorChangeTopics: [1, 2],
    MirrorDecompressBytes: [100, 1_000],
    SmallArgumentBytes: [1, 8],
    QueryDrainFuel: [1, 100],
    // It counts the checkpoint and the rows of writers too, which never go away.
    ConnectorOutboxBytes: [4_000, 16_000],
    MqttCountWork: [1, 100],
    MqttMarkBytes: [1, 300],
    TaskRequests: [8, 16],
    SettledOffsetBytes: [1, 200],
    QueuedImports: [1, 2],
    TransactionPage: [1, 3],
    // Only the second turn finds the room that the first has made.
    IdEvictions: [2, 4],
    TransactionOffsets: [1, 2],
    RewrittenOffsetBytes: [1],
    KafkaSharedBytes: [1, 200],
    KafkaEagerFrameBytes: [200, 1_000],
    KafkaSmallFrameBytes: [50, 150],
    KafkaDiscardBytes: [100, 1_000],
    KafkaOffsetReads: [1, 2],
    KafkaSearchPageBytes: [500, 4_000],
    KafkaHeldRecords: [16, 64],
    KafkaSequences: [2, 8],
    KafkaRedirects: [2, 8],
    MqttReadBytes: [7, 100],
    MqttGoneConnections: [2, 4],
    MqttAheadMessages: [1, 4],
    MqttBatchBytes: [1, 1_000],
    MqttOwnFilters: [1, 2],
    MqttEventBatch: [1, 4],
    MqttListedSubscriptions: [1, 4],
    RetainedAllowanceBytes: [2_000, 8_000],
    AuditBatch: [1, 4],
    ConcurrentCommands: [2, 4],
    ConsumerPull: [2, 8],
    PipelinedPartitions: [1, 2],
    CachedSchemas: [1, 2],
    QuotaTotals: [1, 2],
    DeadLetterAllowance: [4, 32],
    TopicReservations: [4, 8],
    MonitorKeys: [2, 8],
    MonitorCalls: [2, 3],
    ReadGrantBytes: [1_000, 4_000],
    ReducedReadMessages: [2, 8],
    PasswordVerifications: [2, 4],
    UnmeteredFrameBytes: [20, 200],
    QuerySliceFuel: [1, 100],
    LiveQueryPageBytes: [200, 2_000],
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
