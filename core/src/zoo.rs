//! Planted bugs. Each breaks one protocol rule, to prove that the simulator detects the violation.
//!
//! They exist only under `--cfg zoo`. A simulation plants at most one, in a thread-local, so that
//! parallel simulations do not affect each other. See `docs/internals/invariants.md`.

mod tally;

pub use tally::Tally;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bug {
    /// The writer reports entries as durable before syncing them.
    NoSync,
    /// An entry's checksum is not verified on read.
    ChecksumUnverified,
    /// The dedup window is empty after a restart.
    WindowNotRebuilt,
    /// Ids in the dedup window age while the partition has no leader.
    IdsAgeWhileNobodyLeads,
    /// Producers' latest sequence numbers are lost on restart.
    ProducersNotRebuilt,
    /// A restarted leader continues in its old epoch.
    EpochResumed,
    /// A duplicate of an uncommitted message is acknowledged immediately.
    RepeatAnsweredEarly,
    /// A delayed message is delivered immediately.
    DelayIgnored,
    /// TTL expiry uses the wall clock instead of cluster time.
    TtlByTheWallClock,
    /// Retention by age uses the wall clock instead of cluster time.
    RetentionByTheWallClock,
    /// Retention may remove a delayed message as soon as it is due.
    RemovedWhenDue,
    /// Retention by size trims past a delayed message without first copying it into the partition's
    /// state.
    DelayedNotCarried,
    /// A subscription's unacknowledged messages have no byte limit.
    WindowWithoutBound,
    /// The admission queue has no byte limit.
    LobbyWithoutBound,
    /// One client may fill the whole admission queue.
    LobbyWithoutShares,
    /// A batch that waited for its topic to be created is split into single publishes.
    BatchFallsApart,
    /// A publish is sent while an earlier one with the same key may still be retried.
    RetriesReordered,
    /// A task starts after the first page of its table.
    TableLoadedInPart,
    /// The extension of a lease is accepted, but leaves its deadline unchanged.
    ExtensionIgnored,
    /// A session that was renewed is next examined after five times its timeout.
    RenewedSessionLingers,
    /// A message is acknowledged before its dead letter is stored.
    BuriedAfterDone,
    /// A subscription from `latest` chooses its start offset at the first pull instead of at
    /// creation.
    LatestAtFirstPull,
    /// Partition placement depends on an order that differs between nodes.
    PlacementUnordered,
    /// Partition placement ignores zones.
    ZoneIgnored,
    /// A leader commits entries as soon as its own disk has them.
    FollowersNotAwaited,
    /// A follower that installed a snapshot skips the backfill of retained messages.
    RetainedNotCopied,
    /// A backfilling replica considers itself complete, and may become leader.
    TailMayLead,
    /// A leader that cannot read an entry reports it only to the reader.
    DamageKeptToItself,
    /// A moved replica joins the ISR before it has any data.
    MovedBeforeInSync,
    /// A controlled shutdown is ignored, so failover waits for the heartbeat timeout.
    FarewellUnheard,
    /// A node keeps dialing a peer over a broken link, although another node reaches both.
    BrokenLinkNotBypassed,
    /// A node keeps using a relay after the direct link has returned.
    RelayKeptAfterRepair,
    /// A follower reports entries as durable before syncing them.
    ReplicaAnsweredEarly,
    /// A leader commits entries using an ISR change that it has proposed but that is not committed
    /// yet.
    SetChangedBeforeAgreed,
    /// A replica stays in sync after an unclean shutdown, although its topic acknowledges before
    /// syncing.
    UncleanRunCounts,
    /// The ISR may shrink below its minimum size.
    SetBelowMin,
    /// A new leader truncates the entries that it does not know to be committed.
    LeaderCutsItsTail,
    /// A new leader serves its whole log before its `Start` entry is committed.
    ServesBeforeStart,
    /// A new leader continues in its predecessor's epoch.
    EpochInherited,
    /// A Raft voter grants its vote before storing it.
    VoteAnsweredEarly,
    /// A Raft member acknowledges entries before syncing them.
    AppendAnsweredEarly,
    /// A Raft snapshot's log position is stored before the snapshot itself.
    SnapshotHeadFirst,
    /// A Raft snapshot overwrites a newer one.
    SnapshotReplacedByOlder,
    /// Corrupt metadata is treated as absent.
    DamageTakenForNone,
    /// A node whose disk was wiped keeps its old identity.
    WipedKeepsIdentity,
    /// Raft election timeouts have no jitter.
    ElectionWithoutJitter,
    /// A node that no seed responds to bootstraps its own cluster.
    FoundsInSilence,
    /// A metadata change is acknowledged when it is proposed.
    ChangeAnsweredEarly,
    /// A proposal made on a follower is not forwarded to the Raft leader.
    ProposalNotHandedOn,
    /// Each node records a different time for the same node failure, so that their metadata
    /// diverges.
    DownByOwnClock,
    /// A node halts as if it were retired when a voter has not seen its registration yet.
    UnknownTakenForRetired,
    /// Heartbeat ages are measured by the wall clock.
    SessionsByTheWallClock,
    /// A gossip member refutes a suspicion without raising its incarnation.
    RefutesWithoutRaise,
    /// A failure report for an old incarnation overrides a newer incarnation.
    OldFailedOverrides,
    /// A joining node is announced only once, in one datagram.
    JoinToldOnce,
    /// A node that forwards an already forwarded request does not count the hop.
    HopsCountedOnce,
    /// A follower keeps its entries from an earlier epoch without checking where its log diverges
    /// from the leader's.
    EarlierReignCounts,
    /// A leader counts responses instead of followers, so a duplicate response counts twice.
    AnswersCounted,
    /// A deposed leader acknowledges its append once that index commits, even if another entry
    /// replaced it.
    DeposedAcknowledges,
    /// Entries in flight to a follower have no limit.
    FlightWithoutBound,
    /// An entry's checksum covers neither its partition nor its index.
    PlaceNotSealed,
    /// A leader sends to its followers in hash-map order.
    SentInHashOrder,
    /// The local log start is one too high, so one entry is neither on disk nor archived.
    SeamOffByOne,
    /// A new leader deletes objects of earlier epochs even if the log references them.
    SweepsWhatIsNamed,
    /// A new leader deletes unreferenced objects before applying the last entries of the previous
    /// epoch.
    SweepsBeforeStart,
    /// A leader evicts entries from its disk when they are uploaded, before the eviction is
    /// committed.
    ReleasedWhenPut,
    /// Evicting archived entries from disk also evicts committed entries that are not archived yet.
    ReleasesWhatIsOld,
    /// Segments are evicted from disk without verifying that they are still in the object store.
    ReleasedUnseen,
    /// A node archives to its configured object store even if the cluster uses another.
    AnyStoreTaken,
    /// Leaders do not evict archived entries early when a follower's disk is full.
    FullFollowersForgotten,
    /// A snapshot install waits behind writes that are blocked by a full disk.
    ReplacementsWait,
    /// A leader uploads segments under the epoch of the last archived segment instead of its own,
    /// and adds them to the manifest anyway.
    OlderEpochNamed,
    /// The manifest is empty after recovery from a checkpoint.
    ManifestNotRebuilt,
    /// Objects of deleted topics are never removed from the object store.
    LeftoversStay,
    /// A partition's checkpoint is uploaded only once per epoch, even if more is archived later.
    StateKeptOnce,
    /// Old checkpoints stay in the object store, and a restore uses the first one listed.
    OldestStateRestored,
    /// Compaction distinguishes keys by only a few bits of their hashes.
    KeysByShortHash,
    /// A restored partition assumes that it has entries that were never archived.
    RestoredBeyondArchive,
    /// An open circuit breaker never closes.
    BreakerNeverCloses,
    /// A message that was leased but not received is redelivered after all later messages.
    ReadyBehindTheLog,
    /// Subscription filters see no headers.
    HeadersUnread,
    /// A delivery whose lease expired does not count as an attempt.
    AttemptsNotCounted,
    /// A message in redelivery backoff is never redelivered.
    PausesForgotten,
    /// An ack that arrives after its lease expired is confirmed but not recorded.
    LateAckDropped,
    /// A dead letter gets a different id each time it is stored.
    DeadLettersRenamed,
    /// A leader that is not serving yet responds that a message id does not exist.
    UnservedKnowsNone,
    /// A fetch returns its last message's offset as the next offset.
    LastReadAgain,
    /// A purge removes only whole blocks of messages, without reporting that.
    PurgedByBlocks,
    /// A publish's expected offset is compared with the end of the committed log, ignoring
    /// uncommitted messages.
    ExpectedByCommit,
    /// A request with an unknown outcome is reported as rejected.
    DoubtTakenForRefusal,
    /// A clone of a running node's data directory is registered in that node's place.
    CopiesTakenIn,
    /// Lost replicas are never replaced.
    LostCopiesStayLost,
    /// Replicas that had to share a zone are not moved when another zone becomes available.
    CrowdedZonesStay,
    /// A partition stays frozen, and commits nothing, even after all its ISR members are live
    /// again.
    FrozenForGood,
    /// A Raft voter forgets its vote on restart.
    VoteForgotten,
    /// The last entry of the Raft log is dropped as a torn write on restart.
    LastEntryDropped,
    /// A duplicate publish is acknowledged with the offset of the newest message.
    RepeatAnsweredWithLast,
    /// A message gets the offset after the last committed one, ignoring uncommitted messages.
    OffsetsByCommit,
    /// A log that was trimmed to empty restarts its entry indexes.
    EmptiedLogBeginsAnew,
    /// Recovery panics on an unreadable entry.
    DamageIsFatal,
    /// Gossip keeps the most recently received incarnation, even if it is older.
    OlderIncarnationTaken,
    /// Each repeated probe of a suspect restarts its suspicion timeout.
    PleaPutsVerdictOff,
    /// A forwarded publish loses its delay.
    ForwardDropsDelay,
    /// A forwarded publish loses its TTL.
    ForwardDropsTtl,
    /// A forwarded publish loses its priority.
    ForwardDropsPriority,
    /// Partition placement goes by hash rank alone, ignoring load.
    LoadIgnored,
    /// The hash chain is not restored from a checkpoint.
    ChainNotRebuilt,
    /// An unresponsive node is declared failed only when its replicas are due for replacement.
    FailsWhenReplaced,
    /// An unreachable Raft voter counts as having granted its vote.
    SilenceGrantsVote,
    /// An unreachable Raft voter counts as having stored the entries.
    SilenceTakesEntries,
    /// Metadata snapshots use the newest format although older nodes cannot read it.
    SnapshotAheadOfLevel,
    /// The data directory keeps its old format number when data in a newer format is first written
    /// to it.
    DirectoryFormatNotRaised,
    /// A leader that delegates a follower's catch-up counts the entries as stored on that follower.
    DelegatedEntriesCounted,
    /// Load moves to any less loaded node, even if that node then carries more than the source did.
    LoadMovesWithoutGain,
    /// Replication splits an atomic batch, so a replica's log may end in the middle of one.
    BatchCutByReplication,
    /// A batch is stored although its sequence number is beyond its writer's next one.
    WriterGapAccepted,
    /// A deposed task keeps running, and its appends do not depend on its leader epoch.
    DeposedTaskCommits,
    /// The group coordinator accepts an offset commit of an old generation.
    StaleGenerationCommits,
    /// A partition accepts the acknowledgements of a previous owner.
    ZombieSettles,
    /// A group receives later messages of a key while an earlier one awaits its retry.
    RetryOvertaken,
    /// A subscription receives the messages of a moved key range before the donor's older ones.
    BarrierIgnored,
    /// A key range moves without its message ids.
    MovedIdsForgotten,
    /// Local compaction drops the survivors of earlier rounds whose keys have no newer message.
    LocalCompactionDropsNewest,
    /// An open stream keeps delivering after its credential or grant was revoked.
    RevocationMissesOpenStreams,
    /// A wildcard subscription needs a grant only on the topics that it matches at present.
    WildcardGrantMatchesOnlyExistingTopics,
    /// Gossip is only authenticated where it should be encrypted.
    GossipSentInClear,
    /// A new data key encrypts writes before it is durable.
    DataKeyUsedBeforeDurable,
    /// Checkpoints bypass encryption at rest.
    CheckpointStoredInClear,
    /// Recovery of the segment files ignores the sync marker.
    SyncMarkerIgnored,
    /// Recovery replays a frame after the sync marker without verifying its entries.
    TornFrameReplayed,
    /// Recovery does not rewrite the frames after the sync marker, whose sync may have failed.
    RecoveredFramesNotRewritten,
    /// A new segment file is started before the previous one is synced.
    FileSealedWithoutSync,
    /// A new segment file is used before its directory entry is durable.
    FileNameNotSynced,
    /// The index is flushed before the frames that it covers are synced.
    IndexFlushedBeforeLog,
    /// A segment file is deleted before the index that no longer names it is durable.
    FileDeletedBeforeIndex,
    /// The index names a packed file before that file is synced.
    PackedFileNotSynced,
    /// The cleaner installs its copy of a row that has changed in the meantime.
    CleanerRestoresChangedRow,
    /// A frame that is written during a sync counts as covered by that sync.
    WriteDuringSyncForgotten,
    /// A flush may delete a packed file before the cleaner has inserted its rows.
    PackedFileDeletedEarly,
    /// Recovery does not verify the encrypted entries of a frame after the sync marker.
    TornCiphertextTrusted,
    /// Migration deletes old entries before the index that names their copies is durable.
    MigrationReleasesEarly,
    /// The batches of an idempotent Kafka producer are not deduplicated.
    ProducerIdIgnored,
    /// A late or repeated transaction marker takes effect.
    LateMarkerApplied,
    /// A partition accepts a transactional batch without an open transaction of its epoch.
    WriteOutsideTransaction,
    /// Committed readers do not stop at the last stable offset.
    StableOffsetIgnored,
    /// A partition's transactions are lost on restart.
    TransactionsNotRebuilt,
    /// Compaction treats aborted messages as committed.
    CompactionKeepsAborted,
    /// A new transaction coordinator aborts a transaction whose commit was decided.
    DecisionForgotten,
    /// A cursor accepts an offset commit that a later one has overtaken.
    CommitStampIgnored,
    /// The group coordinator accepts a Kafka client's commit from an earlier generation.
    ZombieCommitsOffset,
    /// Offsets are reported while a transaction has undecided offsets for them.
    UnstableOffsetServed,
    /// A Kafka group does not rebalance when a member's session expires.
    ExpiryStartsNoRebalance,
    /// The session of a static member lasts ten times its timeout.
    StaticMemberOutlivesSession,
    /// The group coordinator accepts offsets in a transaction from any member and generation.
    ZombieCommitsInTransaction,
    /// The transaction coordinator gives a transaction ten times its timeout.
    TransactionOutlivesTimeout,
    /// A trim forgets the aborted messages that it keeps.
    TrimForgetsAborted,
    /// Local compaction removes a tombstone in the round after the one that removed its value.
    TombstoneRemovedEarly,
    /// A small topic waits a day for its compaction, like a large one.
    SmallTableWaitsLong,
    /// An MQTT session accepts the updates of a connection that was taken over.
    MqttTakeoverUnfenced,
    /// A new leader of a session partition drops the queued deliveries.
    MqttQueueNotLoaded,
    /// A resumed MQTT session forgets the client's packet ids that await PUBREL.
    MqttPacketIdForgotten,
    /// A client's PUBREC is not stored, so its message is sent again after a reconnect.
    MqttPubrecForgotten,
    /// A will is published after a normal DISCONNECT.
    MqttWillAfterDisconnect,
    /// An MQTT session goes on queueing the messages of a filter after UNSUBSCRIBE.
    MqttUnsubscribeIgnored,
    /// A new leader of a session partition does not start the timers of absent clients.
    MqttTimersNotRestored,
    /// A node keeps the connection of a client that stays silent beyond its keep-alive.
    MqttKeepAliveIgnored,
    /// The session expiry interval of a DISCONNECT is ignored.
    MqttDisconnectExpiryIgnored,
    /// A node stores the cursors of an MQTT session without the unacknowledged messages below them.
    MqttWindowNotSaved,
    /// The marks of an absent MQTT session are deleted although it has not read them.
    MqttMarksSweptEarly,
    /// A changed page of a task's table leaves the cache without being written again.
    ChangedPageNotWritten,
    /// A job commits its results without the positions of the messages that caused them.
    JobPositionNotStored,
    /// A job leaves the changes of its state out of the commit.
    JobStateNotStored,
    /// A job starts without its committed watermark, and so reopens closed windows.
    JobWatermarkForgotten,
    /// A job follows its fastest input instead of its slowest one.
    JobWatermarkFromFastest,
    /// A job's watermark ignores how far the job that writes its input has got.
    JobOutrunsUpstream,
    /// A join does not wait for the job that writes its table.
    JoinOutrunsTable,
    /// A task reads a moved key range without waiting for its donor.
    ReaderIgnoresBarrier,
    /// A job writes to the receiver of a key range without a barrier for its older results.
    JobOutputIgnoresMove,
    /// A replaced stream writes the results of its old input again.
    ReplacedJobRepeats,
    /// A replaced table leaves the keys of its old plan in its topic.
    ReplacedTableKeepsKeys,
    /// A job adds the new version of a row to its group without retracting the old one.
    JobRetractionSkipped,
    /// A connector's task accepts a commit whatever checkpoint it is based on.
    ConnectorCommitUnchecked,
    /// A source lets its database discard changes before they are committed.
    SourceConfirmsFirst,
    /// A source looks for the rows of a truncated table while some are still in its outbox.
    SweepIgnoresOutbox,
    /// A source moves its checkpoint past a truncation before it has committed the tombstones.
    SweepCommitsFirst,
    /// After a database failover, a source keeps a position that only the old primary reached.
    SourceStaysBeyondFork,
    /// A source continues on a database that has lost published transactions.
    SourceIgnoresLostCommits,
    /// A sink writes a batch without committing its range first.
    SinkRangeUncommitted,
    /// A sink reads a moved key range before it has written the donor's messages.
    SinkIgnoresBarrier,
    /// A sink writes a redriven message although its row has a newer one.
    SinkWritesOutdatedRedrive,
    /// A redrive overlooks the messages that arrive after its search.
    RedriveMissesLateMessage,
    /// A sink inserts the messages that its record lists again.
    SinkRepeatsInserts,
    /// A sink repeats only a part of a batch that it had parked.
    SinkShortensParkedBatch,
    /// A partition stores a mirror's copy of offsets that it already has.
    MirrorCopyRepeated,
    /// A partition stores a mirror's copies after its topic was promoted.
    PromotedTopicCopies,
    /// A mirrored or read-only topic accepts publishes.
    MirrorAcceptsPublish,
    /// A failback continues a log that has grown past the promotion's offset.
    FailbackContinuesDiverged,
    /// A follower that lags reports a committed offset as beyond the end.
    FollowerReportsItsEnd,
    /// A change of the schema registry commits although another one came first.
    StaleSchemaEditCommits,
    /// A node reports a schema as missing without catching up.
    SchemaAbsenceUnconfirmed,
    /// A second rotation of a token ends the overlap of the first.
    RotationDropsSecretInUse,
    /// The expiry of a prefetched message's lease counts as a delivery attempt.
    PrefetchCharged,
    /// Kafka clients are sent to the first replica of a coordinator, even after a failover.
    CoordinatorNeverMoves,
    /// A pull polls nodes that are down, and waits for each connection to time out.
    PullAwaitsFailedNodes,
    /// A job ignores the grants and quotas of its owner.
    JobOutlivesGrant,
    /// A dead-letter target keeps receiving messages after its owner has lost a grant.
    DeadLettersOutliveGrant,
    /// A repair asks no replica but the leader.
    RepairAsksOnlyTheLeader,
    /// A repair first erases the log from the damaged entry on.
    RepairErasesTheRest,
    /// A replica is erased or replaced before the log that remains is verified.
    ErasedBeforeVerified,
    /// The coordinator keeps serving the first offset that a cursor has confirmed.
    SettledOffsetKept,
    /// Health ignores the partitions that the metadata shows to be unavailable.
    OutageNotReported,
    /// A rolled-back directory is accepted once failed starts have raised its boot number.
    BootHistoryIgnored,
    /// A follower or a recovery learns only the first id of a pack.
    PackedIdsForgotten,
    /// An abort hides only the last message of a pack.
    AbortCoversPartOfPack,
    /// A recovery skips the entries that an id list covers, but loads only its last id.
    ListedIdsSkipped,
    /// The end of an earlier epoch's transaction ends the open one.
    LateEndApplied,
    /// A transaction's offset replaces one that was committed after it.
    TransactionRewindsCommit,
    /// A partition passes to its next member before the previous one has given it up.
    RevocationNotAwaited,
    /// A member commits offsets with an epoch from before it lost partitions.
    StaleEpochCommits,
    /// The coordinator tells a member of new partitions without storing them.
    AssignmentNotStored,
    /// A record that a share consumer releases is acknowledged.
    ShareReleaseAcknowledges,
    /// The end of a share session acknowledges the records that it holds.
    ShareSessionEndAcknowledges,
    /// A partition starts an unknown producer with a batch that has overtaken a refused one.
    LaterBatchResumes,
    /// A full transaction coordinator evicts an id whose transaction is open.
    BusyIdEvicted,
    /// The leader after an unclean election continues at the end of its own log.
    UncleanLeaderReusesOffsets,
    /// A leader goes on committing while a backup holds its partition.
    HoldCommitsOn,
    /// A backup takes the partition's state when it reads it, instead of at its cut.
    StateTakenLate,
    /// The deletion of a backup also removes the objects that it shares with others.
    SharedObjectsDeleted,
    /// No node continues a restore whose node has died.
    RestoreNotResumed,
    /// No node continues a promotion or a failback whose node has died.
    SwitchoverNotResumed,
    /// The rollback of a switchover ends without making the source writable.
    RollbackLeavesSourceSealed,
    /// A node keeps using a congested link although a relay is faster.
    CongestedLinkNotBypassed,
}

#[cfg(zoo)]
std::thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
    static CURRENT_NODE: std::cell::Cell<u128> = const { std::cell::Cell::new(0) };
}

/// Plants a bug on this thread; `None` removes it.
#[cfg(zoo)]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Whether this bug is planted on this thread.
#[cfg(zoo)]
#[must_use]
pub fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Always false without `--cfg zoo`.
#[cfg(not(zoo))]
#[must_use]
#[inline]
pub const fn planted(_: Bug) -> bool {
    false
}

/// If `bug` is planted, sorts the disks by a hash seeded with a memory address, so that their order
/// differs between processes.
#[cfg(zoo)]
pub fn jumble(bug: Bug, disks: &mut [crate::ids::DiskId]) {
    use std::hash::{Hash, Hasher};
    let seed = PLANTED.with(|cell| std::ptr::from_ref(cell).addr());
    if planted(bug) {
        disks.sort_by_key(|disk| {
            let mut hash = crate::digest::Digest::default();
            (seed, disk).hash(&mut hash);
            hash.finish()
        });
    }
}

/// No-op without `--cfg zoo`.
#[cfg(not(zoo))]
#[inline]
pub const fn jumble(_: Bug, _: &mut [crate::ids::DiskId]) {}

/// Records which node is running on this thread, for bugs that make results differ between nodes.
#[cfg(zoo)]
pub fn sit(node: u128) {
    CURRENT_NODE.set(node);
}

/// No-op without `--cfg zoo`.
#[cfg(not(zoo))]
#[inline]
pub const fn sit(_: u128) {}

/// Returns a value specific to the current node if `bug` is planted, otherwise 0.
#[cfg(zoo)]
#[must_use]
pub fn seat(bug: Bug) -> u128 {
    if planted(bug) { CURRENT_NODE.get() } else { 0 }
}

/// Always 0 without `--cfg zoo`.
#[cfg(not(zoo))]
#[must_use]
#[inline]
pub const fn seat(_: Bug) -> u128 {
    0
}
