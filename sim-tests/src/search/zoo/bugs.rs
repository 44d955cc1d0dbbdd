//! The list of planted bugs. Each entry gives the world in which to search, the protocol rule in
//! `docs/internals/design/` that the bug breaks, the invariant that must catch it, and the
//! conditions that a plan must meet.

use sprawl_core::zoo::Bug;
use sprawl_core::zoo::Bug::*;

use super::{PlantedBug, RequiredConditions, SearchWorld};

/// All planted bugs.
pub(crate) const ZOO: &[PlantedBug] = &[
    node(NoSync, "P4", "AckMeansDurable", &[]),
    node(ChecksumUnverified, "P7", "NoCorruptByteServed", &["bit-flip"]),
    node(PlaceNotSealed, "P7", "NoPhantom", &["misdirected-write"]),
    node(WindowNotRebuilt, "D3", "NoDuplicateId", &[]),
    node(IdsAgeWhileNobodyLeads, "D3", "NoDuplicateId", &["long-outage"]),
    node(ProducersNotRebuilt, "D5", "NumberStandsOnce", &["numbers"]),
    node(EpochResumed, "P2", "EpochIndexNamesOneEntry", &["power-failure"]),
    node(
        RepeatAnsweredEarly,
        "D2",
        "NothingAckedIsLost",
        &["power-failure-at-an-answer", "no-damage"],
    ),
    node(DelayIgnored, "T3", "NotBeforeDelay", &["delays"]),
    node(TtlByTheWallClock, "T3", "NoExpiredDelivery", &["ttl", "clock-jump"]),
    node(
        RetentionByTheWallClock,
        "T3",
        "NothingUnexpiredDeleted",
        &["retention", "clock-jump", "no-damage"],
    ),
    node(RemovedWhenDue, "T3", "NothingUnexpiredDeleted", &["retention", "delays", "no-damage"]),
    node(
        DelayedNotCarried,
        "T5",
        "BoundsHold",
        &["retention", "delays", "long-messages", "no-damage"],
    ),
    node(WindowWithoutBound, "S6", "BoundsHold", &["long-messages", "no-damage"]),
    node(LobbyWithoutBound, "L2", "BoundsHold", &["greedy-client"]),
    node(LobbyWithoutShares, "L2", "LightLoadIsServed", &["greedy-client"]),
    node(BuriedAfterDone, "S7", "AtLeastOnce", &["no-damage"]),
    node(LatestAtFirstPull, "S1", "SubscribedMeansFromHere", &["late-pull", "no-damage"]),
    node(SeamOffByOne, "O2", "SeamExact", &["object-store"]),
    node(SweepsWhatIsNamed, "O3", "NoReferencedObjectDeleted", &["object-store"]),
    node(SweepsBeforeStart, "O3", "NoReferencedObjectDeleted", &["object-store"]),
    node(ReleasedWhenPut, "O2", "EvictedMeansUploaded", &["object-store"]),
    node(ReleasedUnseen, "O2", "EvictedMeansUploaded", &["objects-lost"]),
    node(AnyStoreTaken, "O2", "EvictedMeansUploaded", &["another-store"]),
    node(ReleasesWhatIsOld, "O2", "EvictedMeansUploaded", &["object-store"]),
    node(OlderEpochNamed, "O1", "StaleUploaderRefused", &["object-store"]),
    node(ManifestNotRebuilt, "P6", "ManifestLinear", &["object-store"]),
    node(LeftoversStay, "O3", "NothingIsLeftBehind", &["object-store", "deletions"]),
    node(KeysByShortHash, "O7", "NothingAckedIsLost", &["compaction", "no-damage"]),
    node(ReadyBehindTheLog, "–", "KeyOrder", &["priorities"]),
    node(HeadersUnread, "–", "OnlyWanted", &["filters"]),
    node(AttemptsNotCounted, "S4", "MaxDeliveries", &[]),
    node(PausesForgotten, "S4", "GroupsDrain", &["no-damage"]),
    node(DeadLettersRenamed, "S7", "DeadLettersOnce", &["rejections", "crash", "power-failure"]),
    node(UnservedKnowsNone, "P3", "NoSkip", &[]),
    node(LastReadAgain, "–", "MonotonicPoll", &[]),
    node(PurgedByBlocks, "S8", "PurgedMeansGone", &["purges"]),
    node(ExpectedByCommit, "–", "StandsAsExpected", &["expected-offsets", "no-damage"]),
    node(RepeatAnsweredWithLast, "D1", "AckBindsContent", &[]),
    node(OffsetsByCommit, "P5", "OffsetsDense", &[]),
    node(EmptiedLogBeginsAnew, "P1", "CommitNeverRegresses", &["purges"]),
    node(DamageIsFatal, "P7", "NoPanic", &["bit-flip"]),
    gossip(RefutesWithoutRaise, "G2", "NoFalseFailed", &[]),
    churn(OldFailedOverrides, "G1", "Converges", &[]),
    gossip(JoinToldOnce, "G5", "ChangeKnownWithin", &[]),
    churn(OlderIncarnationTaken, "G1", "IncarnationMonotone", &[]),
    gossip(PleaPutsVerdictOff, "G3", "FailureDetectedWithin", &[]),
    cluster(OldestStateRestored, "O5", "RestoreIsAPrefix", &["few-nodes", "object-store"]),
    cluster(StateKeptOnce, "O5", "RestoreIsAPrefix", &["few-nodes", "object-store"]),
    cluster(FullFollowersForgotten, "O9", "RoomReturns", &["few-nodes", "kept-for-long"]),
    cluster(ReplacementsWait, "X2", "RoomReturns", &["few-nodes", "kept-for-long"]),
    cluster(
        RestoredBeyondArchive,
        "O6",
        "RestoreIsAPrefix",
        &["few-nodes", "slow-store", "small-segments"],
    ),
    cluster(PlacementUnordered, "M4", "PlacementAgrees", &["spare-nodes"]),
    cluster(ZoneIgnored, "M4", "ReplicasSpread", &["spare-nodes", "zones"]),
    cluster(FollowersNotAwaited, "P4", "CommittedIsImmutable", &["few-nodes"]),
    cluster(ReplicaAnsweredEarly, "P4", "InSyncHoldsCommitted", &["few-nodes"]),
    cluster(SetChangedBeforeAgreed, "P4", "InSyncHoldsCommitted", &["few-nodes"]),
    cluster(
        UncleanRunCounts,
        "P4e",
        "NothingAckedIsLost",
        &["few-nodes", "early-answers", "power-failure-at-an-answer"],
    ),
    cluster(SetBelowMin, "P4a", "BoundsHold", &["few-nodes"]),
    cluster(LeaderCutsItsTail, "P3", "NothingObservedIsLost", &["few-nodes"]),
    cluster(ServesBeforeStart, "P3", "InSyncHoldsCommitted", &["few-nodes"]),
    cluster(
        DamageKeptToItself,
        "P7",
        "EveryRequestResolves",
        &["few-nodes", "small-cache", "bit-flip"],
    ),
    cluster(MovedBeforeInSync, "C9", "InSyncHoldsCommitted", &["few-nodes"]),
    cluster(FarewellUnheard, "C10", "ServesOnWithin", &["few-nodes"]),
    cluster(TailMayLead, "P4f", "InSyncHoldsCommitted", &["few-nodes", "tails"]),
    cluster(RetainedNotCopied, "P4d", "InSyncHoldsCommitted", &["few-nodes", "tails"]),
    cluster(EarlierReignCounts, "P3", "InSyncHoldsCommitted", &["few-nodes"]),
    cluster(AnswersCounted, "P4", "InSyncHoldsCommitted", &["few-nodes"]),
    cluster(DeposedAcknowledges, "P3", "NothingAckedIsLost", &["few-nodes", "isolated"]),
    cluster(FlightWithoutBound, "P4", "BoundsHold", &["few-nodes"]),
    cluster(HopsCountedOnce, "R2", "HopBound", &["few-nodes"]),
    twice(SentInHashOrder, "–", "check-determinism", &["few-nodes"]),
    cluster(ForwardDropsDelay, "T3", "NotBeforeDelay", &["few-nodes", "delays"]),
    cluster(ForwardDropsTtl, "T3", "NoExpiredDelivery", &["few-nodes", "ttl"]),
    cluster(ForwardDropsPriority, "R1", "AttributesPreserved", &["few-nodes", "priorities"]),
    cluster(BreakerNeverCloses, "R6", "GoodputReturns", &["few-nodes"]),
    cluster(EpochInherited, "P2", "OneLeaderPerEpoch", &["few-nodes"]),
    cluster(SessionsByTheWallClock, "C2", "NoOscillation", &["few-nodes", "clock-jump"]),
    cluster(VoteAnsweredEarly, "M1", "OneVotePerTerm", &["few-nodes"]),
    cluster(AppendAnsweredEarly, "M1", "LogMatching", &["few-nodes"]),
    cluster(
        SnapshotHeadFirst,
        "M3",
        "StateMachineSafety",
        &["few-nodes", "snapshots", "power-failure-at-a-write"],
    ),
    cluster(
        SnapshotReplacedByOlder,
        "M3",
        "SnapshotCoversPurged",
        &["few-nodes", "snapshots", "many-changes", "crash", "one-way"],
    ),
    cluster(
        DamageTakenForNone,
        "M3",
        "DamageStopsTheStart",
        &["spare-nodes", "damaged-metadata", "snapshots", "few-faults"],
    ),
    cluster(WipedKeepsIdentity, "I1", "LeaderCompleteness", &["few-nodes", "wipe"]),
    cluster(FoundsInSilence, "I5", "OneClusterPerSeeds", &["few-nodes", "first-wiped-and-alone"]),
    cluster(BatchFallsApart, "R5", "BatchKeepsOrder", &["few-nodes"]),
    cluster(RetriesReordered, "R8", "PipelineKeepsOrder", &["few-nodes", "pipeline"]),
    cluster(ChangeAnsweredEarly, "M1", "MetadataLinearizable", &["few-nodes"]),
    cluster(ProposalNotHandedOn, "M1", "ProposalsAgreed", &["few-nodes"]),
    cluster(DownByOwnClock, "M2", "ViewsArePrefixes", &["few-nodes"]),
    cluster(UnknownTakenForRetired, "C5", "NodesGoOn", &["few-nodes"]),
    cluster(
        LateAckDropped,
        "S5",
        "CursorNeverRegresses",
        &["few-nodes", "few-faults", "slow-subscriber"],
    ),
    cluster(PrefetchCharged, "S10", "PrefetchIsFree", &["few-nodes", "prefetch"]),
    cluster(DoubtTakenForRefusal, "R4", "RefusedMeansAbsent", &["few-nodes"]),
    cluster(CopiesTakenIn, "C5", "CopiesAreRefused", &["few-nodes"]),
    cluster(LostCopiesStayLost, "P4a", "CopiesAreMade", &["few-nodes", "wipe"]),
    cluster(CrowdedZonesStay, "C9", "CopiesAreSpread", &["spare-nodes", "zones"]),
    cluster(FrozenForGood, "P4a", "WritableWithin", &["few-nodes"]),
    cluster(VoteForgotten, "M1", "VoteDurable", &["few-nodes"]),
    cluster(LastEntryDropped, "M3", "LogDurable", &["few-nodes"]),
    cluster(BrokenLinkNotBypassed, "C11", "MajorityMakesProgress", &["liveness"]),
    cluster(RelayKeptAfterRepair, "C11", "DirectLinksReturn", &["liveness"]),
    cluster(ElectionWithoutJitter, "C8", "LeaderWithin", &["few-nodes", "slow-links"]),
    cluster(LoadIgnored, "M4", "BoundedLoad", &["spare-nodes"]),
    cluster(ChainNotRebuilt, "P6", "CommittedPrefixAgrees", &["few-nodes"]),
    cluster(FailsWhenReplaced, "C2", "ServesAgainWithin", &["few-nodes"]),
    cluster(SilenceGrantsVote, "M1", "ElectionSafety", &["few-nodes"]),
    cluster(SilenceTakesEntries, "M1", "CommittedOnQuorum", &["few-nodes"]),
    cluster(SnapshotAheadOfLevel, "U1", "FormsFitLevel", &["few-nodes", "snapshots", "upgrade"]),
    cluster(
        DirectoryFormatNotRaised,
        "U2",
        "DirectoryFormatCoversData",
        &["few-nodes", "snapshots"],
    ),
    cluster(DelegatedEntriesCounted, "P4g", "InSyncHoldsCommitted", &["few-nodes", "adaptive"]),
    cluster(LoadMovesWithoutGain, "B3", "LoadSettles", &["spare-nodes", "load"]),
    cluster(
        BatchCutByReplication,
        "A1",
        "BatchIsAtomic",
        &["few-nodes", "groups", "large-batches"],
    ),
    cluster(WriterGapAccepted, "A3", "WriterHasNoGap", &["few-nodes", "groups"]),
    cluster(
        LocalCompactionDropsNewest,
        "K2",
        "CompactionKeepsNewest",
        &["few-nodes", "groups", "no-object-store"],
    ),
    cluster(DeposedTaskCommits, "J4", "DeposedTaskCommitsNothing", &["few-nodes", "groups"]),
    cluster(
        TableLoadedInPart,
        "J2",
        "TableIsFoldOfLog",
        &["few-nodes", "groups", "small-limits", "small-table-pages"],
    ),
    cluster(ExtensionIgnored, "S3", "LeaseKeepsTime", &["few-nodes", "lifecycle"]),
    cluster(RenewedSessionLingers, "N2", "SessionKeepsTime", &["few-nodes", "lifecycle"]),
    cluster(StaleGenerationCommits, "N5", "StaleCommitIsRefused", &["few-nodes", "groups"]),
    cluster(ZombieSettles, "N6", "StaleAckIsRefused", &["few-nodes", "groups"]),
    cluster(RetryOvertaken, "N11", "GroupKeyOrder", &["few-nodes", "groups"]),
    cluster(BarrierIgnored, "V7", "MoveKeepsKeyOrder", &["few-nodes", "groups"]),
    cluster(MovedIdsForgotten, "V4", "MoveKeepsDedup", &["few-nodes", "groups"]),
    cluster(
        RevocationMissesOpenStreams,
        "Z3",
        "RevocationReachesStreams",
        &["few-nodes", "security"],
    ),
    cluster(
        WildcardGrantMatchesOnlyExistingTopics,
        "Z2",
        "WildcardNeedsWholeGrant",
        &["few-nodes", "security"],
    ),
    cluster(RotationDropsSecretInUse, "Z8", "RotationKeepsSecretInUse", &["few-nodes", "security"]),
    cluster(DeadLettersOutliveGrant, "Z10", "DeadLetterNeedsGrant", &["few-nodes", "security"]),
    cluster(JobOutlivesGrant, "F2b", "JobNeedsGrant", &["few-nodes", "security"]),
    cluster(GossipSentInClear, "W3", "NothingSentInClear", &["few-nodes", "security"]),
    cluster(DataKeyUsedBeforeDurable, "E1", "DataStaysDecryptable", &["few-nodes", "security"]),
    cluster(CheckpointStoredInClear, "–", "NothingStoredInClear", &["few-nodes", "security"]),
    cluster(ProducerIdIgnored, "Q1", "ProducedOnceInOrder", &["few-nodes", "kafka"]),
    cluster(LateMarkerApplied, "Y3", "TransactionIsAtomic", &["few-nodes", "kafka"]),
    cluster(WriteOutsideTransaction, "Y2", "FencedProducerIsRefused", &["few-nodes", "kafka"]),
    cluster(StableOffsetIgnored, "Y5", "ReadsOnlyCommitted", &["few-nodes", "kafka"]),
    cluster(
        TransactionsNotRebuilt,
        "P6",
        "ReadsOnlyCommitted",
        &["few-nodes", "kafka", "frequent-checkpoints"],
    ),
    cluster(
        CompactionKeepsAborted,
        "Y6",
        "CompactionKeepsCommitted",
        &["few-nodes", "kafka", "no-object-store"],
    ),
    cluster(
        DecisionForgotten,
        "Y1",
        "TransactionIsAtomic",
        &["few-nodes", "kafka", "coordinator-faults"],
    ),
    cluster(CommitStampIgnored, "Q6", "FetchedOffsetIsCurrent", &["few-nodes", "kafka"]),
    cluster(ZombieCommitsOffset, "Q5", "ZombieCommitIsRefused", &["few-nodes", "kafka"]),
    cluster(UnstableOffsetServed, "Y7", "StableOffsetIsCurrent", &["few-nodes", "kafka"]),
    cluster(ExpiryStartsNoRebalance, "Q3", "KafkaGroupSettles", &["few-nodes", "kafka-groups"]),
    cluster(
        StaticMemberOutlivesSession,
        "Q3",
        "SilentMemberIsEvicted",
        &["few-nodes", "kafka-groups"],
    ),
    cluster(
        ZombieCommitsInTransaction,
        "Q5",
        "ProcessedExactlyOnce",
        &["few-nodes", "kafka-groups"],
    ),
    cluster(
        TransactionOutlivesTimeout,
        "Y4",
        "AbandonedTransactionTimesOut",
        &["few-nodes", "kafka-groups"],
    ),
    cluster(TrimForgetsAborted, "Y5", "ReadsOnlyCommitted", &["few-nodes", "shared-topics"]),
    cluster(
        TombstoneRemovedEarly,
        "K4",
        "TombstoneIsRetained",
        &["few-nodes", "shared-topics", "no-object-store"],
    ),
    cluster(
        SmallTableWaitsLong,
        "K5",
        "SupersededRecordsGo",
        &["few-nodes", "shared-topics", "no-object-store"],
    ),
    cluster(MqttTakeoverUnfenced, "H1", "OneActingConnection", &["few-nodes", "mqtt"]),
    cluster(MqttQueueNotLoaded, "H4", "MqttAtLeastOnce", &["few-nodes", "mqtt", "session-faults"]),
    cluster(MqttPacketIdForgotten, "H5", "MqttExactlyOnce", &["few-nodes", "mqtt"]),
    cluster(MqttPubrecForgotten, "H6", "MqttExactlyOnce", &["few-nodes", "mqtt"]),
    cluster(MqttWillAfterDisconnect, "H7", "WillOnlyAfterFailure", &["few-nodes", "mqtt"]),
    cluster(JobPositionNotStored, "F2", "JobResultsOnce", &["few-nodes", "streams", "task-faults"]),
    cluster(JobStateNotStored, "F2", "JobMatchesBatch", &["few-nodes", "streams", "task-faults"]),
    cluster(
        JobWatermarkForgotten,
        "F5",
        "WatermarkNeverFalls",
        &["few-nodes", "streams", "task-faults"],
    ),
    cluster(JobWatermarkFromFastest, "F3", "TimelyRowIsNotLate", &["few-nodes", "streams"]),
    cluster(ConnectorCommitUnchecked, "F6", "SourceOnceInOrder", &["few-nodes", "streams"]),
    storage(SyncMarkerIgnored, "X3", "CorruptionIsReported"),
    storage(TornFrameReplayed, "X4", "RecoveryKeepsPrefix"),
    storage(RecoveredFramesNotRewritten, "X4", "RecoveryKeepsPrefix"),
    storage(FileSealedWithoutSync, "X4", "RecoveryKeepsPrefix"),
    storage(FileNameNotSynced, "X4", "RecoveryKeepsPrefix"),
    storage(IndexFlushedBeforeLog, "X5", "RecoveryKeepsPrefix"),
    storage(FileDeletedBeforeIndex, "X5", "RecoveryKeepsPrefix"),
    storage(PackedFileNotSynced, "X6", "RecoveryKeepsPrefix"),
    storage(CleanerRestoresChangedRow, "X6", "StoreMatchesModel"),
    storage(WriteDuringSyncForgotten, "X4", "RecoveryKeepsPrefix"),
    storage(PackedFileDeletedEarly, "X6", "StoreMatchesModel"),
    cluster(
        TornCiphertextTrusted,
        "X4",
        "RecoveryKeepsPrefix",
        &["few-nodes", "security", "segments"],
    ),
    storage(MigrationReleasesEarly, "X7", "MigrationKeepsEntries"),
    third(PullAwaitsFailedNodes, "R7", "ResumesWithin"),
    third(CoordinatorNeverMoves, "–", "ResumesWithin"),
    mirror(MirrorCopyRepeated, "F11", "MirrorIsPrefix"),
    mirror(PromotedTopicCopies, "F10", "PromotedTakesNoCopies"),
    mirror(MirrorAcceptsPublish, "F10", "MirrorRefusesPublishes"),
    mirror(FailbackContinuesDiverged, "F16", "FailbackLosesNothing"),
    mirror(FollowerReportsItsEnd, "R10", "ReaderNeverSentBack"),
];

const fn node(
    bug: Bug,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { bug, rule, invariant, needs, world: SearchWorld::Node }
}

const fn cluster(
    bug: Bug,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { bug, rule, invariant, needs, world: SearchWorld::Cluster }
}

const fn gossip(
    bug: Bug,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { bug, rule, invariant, needs, world: SearchWorld::Gossip }
}

const fn churn(
    bug: Bug,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { bug, rule, invariant, needs, world: SearchWorld::Churn }
}

const fn third(bug: Bug, rule: &'static str, invariant: &'static str) -> PlantedBug {
    PlantedBug { bug, rule, invariant, needs: &[], world: SearchWorld::Third }
}

const fn storage(bug: Bug, rule: &'static str, invariant: &'static str) -> PlantedBug {
    PlantedBug { bug, rule, invariant, needs: &[], world: SearchWorld::Storage }
}

const fn mirror(bug: Bug, rule: &'static str, invariant: &'static str) -> PlantedBug {
    PlantedBug { bug, rule, invariant, needs: &[], world: SearchWorld::Mirror }
}

const fn twice(
    bug: Bug,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { bug, rule, invariant, needs, world: SearchWorld::Twice }
}
