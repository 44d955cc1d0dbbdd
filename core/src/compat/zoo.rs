//! The released enum of planted bugs. It gets no new variants: a bug is now only a name.

use crate::ids::DiskId;
#[cfg(zoo)]
use crate::zoo;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bug {
    NoSync,
    ChecksumUnverified,
    WindowNotRebuilt,
    IdsAgeWhileNobodyLeads,
    ProducersNotRebuilt,
    EpochResumed,
    RepeatAnsweredEarly,
    DelayIgnored,
    TtlByTheWallClock,
    RetentionByTheWallClock,
    RemovedWhenDue,
    DelayedNotCarried,
    WindowWithoutBound,
    LobbyWithoutBound,
    LobbyWithoutShares,
    BatchFallsApart,
    RetriesReordered,
    TableLoadedInPart,
    ExtensionIgnored,
    RenewedSessionLingers,
    BuriedAfterDone,
    LatestAtFirstPull,
    PlacementUnordered,
    ZoneIgnored,
    FollowersNotAwaited,
    RetainedNotCopied,
    TailMayLead,
    DamageKeptToItself,
    MovedBeforeInSync,
    FarewellUnheard,
    BrokenLinkNotBypassed,
    RelayKeptAfterRepair,
    ReplicaAnsweredEarly,
    SetChangedBeforeAgreed,
    UncleanRunCounts,
    SetBelowMin,
    LeaderCutsItsTail,
    ServesBeforeStart,
    EpochInherited,
    VoteAnsweredEarly,
    AppendAnsweredEarly,
    SnapshotHeadFirst,
    SnapshotReplacedByOlder,
    DamageTakenForNone,
    WipedKeepsIdentity,
    ElectionWithoutJitter,
    FoundsInSilence,
    ChangeAnsweredEarly,
    ProposalNotHandedOn,
    DownByOwnClock,
    UnknownTakenForRetired,
    SessionsByTheWallClock,
    RefutesWithoutRaise,
    OldFailedOverrides,
    JoinToldOnce,
    HopsCountedOnce,
    EarlierReignCounts,
    AnswersCounted,
    DeposedAcknowledges,
    FlightWithoutBound,
    PlaceNotSealed,
    SentInHashOrder,
    SeamOffByOne,
    SweepsWhatIsNamed,
    SweepsBeforeStart,
    ReleasedWhenPut,
    ReleasesWhatIsOld,
    ReleasedUnseen,
    AnyStoreTaken,
    FullFollowersForgotten,
    ReplacementsWait,
    OlderEpochNamed,
    ManifestNotRebuilt,
    LeftoversStay,
    StateKeptOnce,
    OldestStateRestored,
    KeysByShortHash,
    RestoredBeyondArchive,
    BreakerNeverCloses,
    ReadyBehindTheLog,
    HeadersUnread,
    AttemptsNotCounted,
    PausesForgotten,
    LateAckDropped,
    DeadLettersRenamed,
    UnservedKnowsNone,
    LastReadAgain,
    PurgedByBlocks,
    ExpectedByCommit,
    DoubtTakenForRefusal,
    CopiesTakenIn,
    LostCopiesStayLost,
    CrowdedZonesStay,
    FrozenForGood,
    VoteForgotten,
    LastEntryDropped,
    RepeatAnsweredWithLast,
    OffsetsByCommit,
    EmptiedLogBeginsAnew,
    DamageIsFatal,
    OlderIncarnationTaken,
    PleaPutsVerdictOff,
    ForwardDropsDelay,
    ForwardDropsTtl,
    ForwardDropsPriority,
    LoadIgnored,
    ChainNotRebuilt,
    FailsWhenReplaced,
    SilenceGrantsVote,
    SilenceTakesEntries,
    SnapshotAheadOfLevel,
    DirectoryFormatNotRaised,
    DelegatedEntriesCounted,
    LoadMovesWithoutGain,
    BatchCutByReplication,
    WriterGapAccepted,
    DeposedTaskCommits,
    StaleGenerationCommits,
    ZombieSettles,
    RetryOvertaken,
    BarrierIgnored,
    MovedIdsForgotten,
    LocalCompactionDropsNewest,
    RevocationMissesOpenStreams,
    WildcardGrantMatchesOnlyExistingTopics,
    GossipSentInClear,
    DataKeyUsedBeforeDurable,
    CheckpointStoredInClear,
    SyncMarkerIgnored,
    TornFrameReplayed,
    RecoveredFramesNotRewritten,
    FileSealedWithoutSync,
    FileNameNotSynced,
    IndexFlushedBeforeLog,
    FileDeletedBeforeIndex,
    PackedFileNotSynced,
    CleanerRestoresChangedRow,
    WriteDuringSyncForgotten,
    PackedFileDeletedEarly,
    TornCiphertextTrusted,
    MigrationReleasesEarly,
    ProducerIdIgnored,
    LateMarkerApplied,
    WriteOutsideTransaction,
    StableOffsetIgnored,
    TransactionsNotRebuilt,
    CompactionKeepsAborted,
    DecisionForgotten,
    CommitStampIgnored,
    ZombieCommitsOffset,
    UnstableOffsetServed,
    ExpiryStartsNoRebalance,
    StaticMemberOutlivesSession,
    ZombieCommitsInTransaction,
    TransactionOutlivesTimeout,
    TrimForgetsAborted,
    TombstoneRemovedEarly,
    SmallTableWaitsLong,
    MqttTakeoverUnfenced,
    MqttQueueNotLoaded,
    MqttPacketIdForgotten,
    MqttPubrecForgotten,
    MqttWillAfterDisconnect,
    MqttUnsubscribeIgnored,
    MqttTimersNotRestored,
    MqttKeepAliveIgnored,
    MqttDisconnectExpiryIgnored,
    MqttWindowNotSaved,
    MqttMarksSweptEarly,
    ChangedPageNotWritten,
    JobPositionNotStored,
    JobStateNotStored,
    JobWatermarkForgotten,
    JobWatermarkFromFastest,
    JobOutrunsUpstream,
    JoinOutrunsTable,
    ReaderIgnoresBarrier,
    JobOutputIgnoresMove,
    ReplacedJobRepeats,
    ReplacedTableKeepsKeys,
    JobRetractionSkipped,
    ConnectorCommitUnchecked,
    SourceConfirmsFirst,
    SweepIgnoresOutbox,
    SweepCommitsFirst,
    SourceStaysBeyondFork,
    SourceIgnoresLostCommits,
    SinkRangeUncommitted,
    SinkIgnoresBarrier,
    SinkWritesOutdatedRedrive,
    RedriveMissesLateMessage,
    SinkRepeatsInserts,
    SinkShortensParkedBatch,
    MirrorCopyRepeated,
    PromotedTopicCopies,
    MirrorAcceptsPublish,
    FailbackContinuesDiverged,
    FollowerReportsItsEnd,
    StaleSchemaEditCommits,
    SchemaAbsenceUnconfirmed,
    RotationDropsSecretInUse,
    PrefetchCharged,
    CoordinatorNeverMoves,
    PullAwaitsFailedNodes,
    JobOutlivesGrant,
    DeadLettersOutliveGrant,
    RepairAsksOnlyTheLeader,
    RepairErasesTheRest,
    ErasedBeforeVerified,
    SettledOffsetKept,
    OutageNotReported,
    BootHistoryIgnored,
    PackedIdsForgotten,
    AbortCoversPartOfPack,
    ListedIdsSkipped,
    LateEndApplied,
    TransactionRewindsCommit,
    RevocationNotAwaited,
    StaleEpochCommits,
    AssignmentNotStored,
    ShareReleaseAcknowledges,
    ShareSessionEndAcknowledges,
    LaterBatchResumes,
    BusyIdEvicted,
    UncleanLeaderReusesOffsets,
    HoldCommitsOn,
    StateTakenLate,
    SharedObjectsDeleted,
    RestoreNotResumed,
    SwitchoverNotResumed,
    RollbackLeavesSourceSealed,
    CongestedLinkNotBypassed,
}

#[cfg(zoo)]
pub fn plant(bug: Option<Bug>) {
    zoo::plant_named(bug.map(|bug| &*name_of(bug).leak()));
}

#[cfg(zoo)]
#[must_use]
pub fn planted(bug: Bug) -> bool {
    zoo::is_planted(&name_of(bug))
}

#[cfg(zoo)]
pub fn jumble(bug: Bug, disks: &mut [DiskId]) {
    zoo::shuffle_if_planted(&name_of(bug), disks);
}

#[cfg(zoo)]
#[must_use]
pub fn seat(bug: Bug) -> u128 {
    zoo::node_salt_if_planted(&name_of(bug))
}

/// Returns `no-sync` for `Bug::NoSync`.
#[cfg(zoo)]
fn name_of(bug: Bug) -> String {
    let mut name = String::new();
    for letter in format!("{bug:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

#[cfg(not(zoo))]
#[must_use]
pub const fn planted(_: Bug) -> bool {
    false
}

#[cfg(not(zoo))]
pub const fn jumble(_: Bug, _: &mut [DiskId]) {}

#[cfg(not(zoo))]
#[must_use]
pub const fn seat(_: Bug) -> u128 {
    0
}
