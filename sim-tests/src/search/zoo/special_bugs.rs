//! The planted bugs that a world for one subject catches, such as storage or ageing. The entries
//! have the form of those in `bugs`.

use super::Gate::{Coordinator, Job, Own, Partitions, Sessions};
use super::PlantedBug;
use super::entry::{
    ageing, churn, coordinator, gossip, http, job, mirror, partitions, protocols, sessions, storage,
};

/// The bugs of all other worlds.
pub(super) const SPECIAL_BUGS: &[PlantedBug] = &[
    // A publish with `deliver_at` loses its `expected_offset`.
    http("scheduled-publish-drops-condition", "A2", "HttpMatchesManual").gate(Own),
    // A nack with an `error` loses its `delay`.
    http("nack-with-error-drops-delay", "–", "HttpMatchesManual").gate(Own),
    // A fetch session leaves out a partition whose bounds have changed, if it has no records.
    protocols("fetch-session-hides-bounds", "–", "KafkaMatchesModel").gate(Own),
    // ListOffsets gives a reader of committed records the end of the log, past open transactions.
    protocols("latest-offset-ignores-isolation", "Y5", "KafkaMatchesModel"),
    // A topic alias that an MQTT client sets again keeps its first topic.
    protocols("mqtt-alias-keeps-first-topic", "–", "MqttMatchesModel").gate(Own),
    // A message that exceeds an MQTT client's Maximum Packet Size keeps its place in the window.
    protocols("mqtt-oversized-holds-window", "–", "MqttMatchesModel").gate(Own),
    // A gossip member refutes a suspicion without raising its incarnation.
    gossip("refutes-without-raise", "G2", "NoFalseFailed", &[]),
    // A failure report for an old incarnation overrides a newer incarnation.
    churn("old-failed-overrides", "G1", "Converges", &[]),
    // A joining node is announced only once, in one datagram.
    gossip("join-told-once", "G5", "ChangeKnownWithin", &[]),
    // Gossip keeps the most recently received incarnation, even if it is older.
    churn("older-incarnation-taken", "G1", "IncarnationMonotone", &[]),
    // Each repeated probe of a suspect restarts its suspicion timeout.
    gossip("plea-puts-verdict-off", "G3", "FailureDetectedWithin", &[]),
    // A follower that reports a gap counts the missing entry as received.
    partitions("gap-counts-as-received", "P4e", "FollowerHoldsWhatItReports", &[]).gate(Partitions),
    // A follower answers a `Match` before the new epoch and the truncation are durable.
    partitions("match-answered-early", "P2", "FollowerHoldsWhatItReports", &[]).gate(Partitions),
    // A follower reports a snapshot as installed before it is durable.
    partitions("snapshot-answered-early", "P4d", "FollowerHoldsWhatItReports", &[])
        .gate(Partitions),
    // A follower reports backfilled entries before they are durable.
    partitions("backfill-reported-early", "P4d", "FollowerHoldsWhatItReports", &[]),
    // Under `replicated` durability, a leader does not wait for its followers.
    partitions("receipt-not-awaited", "P4e", "AckMeansDurable", &[]).gate(Partitions),
    // A partition confirms a transaction's marker before its commit.
    coordinator("marker-confirmed-early", "Y2", "ReplyFollowsCommit", &[]).gate(Coordinator),
    // A partition confirms the change of a cursor before its commit.
    coordinator("cursor-answered-early", "N10", "ReplyFollowsCommit", &[]).gate(Coordinator),
    // A task replies one batch before the commit of the call's writes.
    coordinator("task-replies-early", "J3", "ReplyFollowsCommit", &[]).gate(Coordinator),
    // The coordinator confirms an offset before its row is committed.
    coordinator("offset-commit-confirmed-early", "Q6", "ReplyFollowsCommit", &[]).gate(Coordinator),
    // The coordinator confirms the end of a transaction before its decision is committed.
    coordinator("end-confirmed-early", "Y1", "ReplyFollowsCommit", &[]).gate(Coordinator),
    // The session task confirms an update before its commit.
    sessions("session-update-confirmed-early", "H5", "ReplyFollowsCommit").gate(Sessions),
    // A cursor accepts an offset commit that a later one has overtaken.
    coordinator("commit-stamp-ignored", "Q6", "FetchedOffsetIsCurrent", &[]).gate(Coordinator),
    // A transaction loses the offsets that the first step of its commit leaves.
    coordinator("offsets-committed-in-part", "Y7", "FetchedOffsetIsCurrent", &["stepwise-commits"])
        .gate(Coordinator),
    // A commit drops pending offsets only in memory, so that the next coordinator restores them.
    coordinator("offset-floors-not-stored", "Y7", "BoundsHold", &["offset-floors"])
        .gate(Coordinator),
    // A Kafka group does not rebalance when a member's session expires.
    coordinator("expiry-starts-no-rebalance", "Q3", "ClassicGroupFollowsProtocol", &[])
        .gate(Coordinator),
    // A static member that is replaced during a sync starts no rebalance, and gets no assignment.
    coordinator("successor-misses-sync", "Q4", "ClassicGroupFollowsProtocol", &[])
        .gate(Coordinator),
    // A changed row with many matches keeps the results of those that it has lost.
    job("join-keeps-old-pairs", "F2c", "JobMatchesBatch"),
    // Recovery of the segment files ignores the sync marker.
    storage("sync-marker-ignored", "X3", "CorruptionIsReported"),
    // Recovery replays a frame after the sync marker without verifying its entries.
    storage("torn-frame-replayed", "X4", "RecoveryKeepsPrefix"),
    // Recovery does not rewrite the frames after the sync marker, whose sync may have failed.
    storage("recovered-frames-not-rewritten", "X4", "RecoveryKeepsPrefix"),
    // A new segment file is started before the previous one is synced.
    storage("file-sealed-without-sync", "X4", "RecoveryKeepsPrefix"),
    // A new segment file is used before its directory entry is durable.
    storage("file-name-not-synced", "X4", "RecoveryKeepsPrefix"),
    // The index is flushed before the frames that it covers are synced.
    storage("index-flushed-before-log", "X5", "RecoveryKeepsPrefix"),
    // A segment file is deleted before the index that no longer names it is durable.
    storage("file-deleted-before-index", "X5", "RecoveryKeepsPrefix"),
    // The index names a packed file before that file is synced.
    storage("packed-file-not-synced", "X6", "RecoveryKeepsPrefix"),
    // The cleaner installs its copy of a row that has changed in the meantime.
    storage("cleaner-restores-changed-row", "X6", "StoreMatchesModel"),
    // A frame that is written during a sync counts as covered by that sync.
    storage("write-during-sync-forgotten", "X4", "RecoveryKeepsPrefix"),
    // A flush may delete a packed file before the cleaner has inserted its rows.
    storage("packed-file-deleted-early", "X6", "StoreMatchesModel"),
    // Migration deletes old entries before the index that names their copies is durable.
    storage("migration-releases-early", "X7", "MigrationKeepsEntries"),
    // A partition stores a mirror's copy of offsets that it already has.
    mirror("mirror-copy-repeated", "F11", "MirrorIsPrefix"),
    // A partition stores a mirror's copies after its topic was promoted.
    mirror("promoted-topic-copies", "F10", "PromotedTakesNoCopies"),
    // A mirrored or read-only topic accepts publishes.
    mirror("mirror-accepts-publish", "F10", "MirrorRefusesPublishes"),
    // A failback continues a log that has grown past the promotion's offset.
    mirror("failback-continues-diverged", "F16", "FailbackLosesNothing"),
    // No node continues a promotion or a failback whose node has died.
    mirror("switchover-not-resumed", "F17", "OneSideWritable"),
    // The rollback of a switchover ends without making the source writable.
    mirror("rollback-leaves-source-sealed", "F17", "OneSideWritable"),
    // A switchover that finds its source changed repeats the same step, instead of starting over.
    mirror("outdated-step-repeated", "F19", "PromotionFinishes"),
    // A mirror stores a page although it could not copy the barrier before it.
    mirror("page-overtakes-barrier", "F13a", "MoveKeepsKeyOrder"),
    // A follower that lags reports a committed offset as beyond the end.
    mirror("follower-reports-its-end", "R10", "ReaderNeverSentBack"),
    // A surplus replica is dropped while its node is down, although it may hold the last copy.
    partitions("unreachable-surplus-dropped", "P8b", "LastCopyIsKept", &["shrinks-while-damaged"]),
    // An upgraded group treats the partitions of its classic members as free.
    coordinator("upgrade-forgets-assignments", "Q14", "MixedGroupKeepsOwners", &["mixed-groups"])
        .gate(Coordinator),
    // An upgraded group frees the partitions that cooperative members are still giving up.
    coordinator("upgrade-forgets-revocations", "Q14", "MixedGroupKeepsOwners", &["mixed-groups"]),
    // An upgrade leaves the classic row, to which the next coordinator returns.
    coordinator("upgrade-keeps-classic-row", "Q14", "MixedGroupKeepsOwners", &["mixed-groups"]),
    // The join of a classic member releases the partitions that it still lists.
    coordinator("classic-join-releases-all", "Q15", "MixedGroupKeepsOwners", &["mixed-groups"])
        .gate(Coordinator),
    // A downgraded group is stored only after its first rebalance.
    coordinator("downgrade-not-stored", "Q16", "MixedGroupKeepsOwners", &["mixed-groups"]),
    // A share group makes a record's last delivery together with other records.
    coordinator("last-attempt-in-batch", "Q17", "PoisonRecordFailsAlone", &["share-fetches"])
        .gate(Coordinator),
    // A leader confirms a share group's acknowledgement before it has stored it.
    coordinator("share-ack-confirmed-early", "Q18", "SettledRecordStaysAway", &["share-fetches"]),
    // The coordinator stores a commit without a member although the group has members.
    coordinator("reset-ignores-kafka-members", "Q19", "ResetNeedsEmptyGroup", &[])
        .gate(Coordinator),
    // The coordinator lets another client move the cursors of a group that has Kafka members.
    coordinator("move-ignores-kafka-members", "Q19", "ResetNeedsEmptyGroup", &[]).gate(Coordinator),
    // The time index keeps a block for every ten seconds with an entry.
    ageing("time-index-never-thinned", "P6", "StateFollowsLiveData"),
    // A partition never forgets an idle Kafka producer.
    ageing("idle-producers-stay", "A5", "CheckpointsStaySmall"),
    // The entry that expires the dedup window causes a checkpoint.
    ageing("no-op-checkpoints", "P6", "WritesFollowTraffic"),
    // A partition without messages keeps all its control records.
    ageing("empty-log-never-trimmed", "P6", "StorageFollowsLiveData"),
    // The controller never deletes an expired subscription.
    ageing("idle-subscriptions-stay", "S8", "MetadataFollowsLiveData"),
    // A subscription with default settings expires after a week.
    ageing("named-subscription-expires", "T7", "NothingExpiresByDefault").gate(Own),
    // A change of one setting of a topic resets the others.
    ageing("omitted-settings-reset", "T7", "NothingExpiresByDefault").gate(Own),
    // A topic keeps its default retention when compaction is turned on.
    ageing("compaction-keeps-default-retention", "T7", "NothingExpiresByDefault").gate(Own),
    // A topic keeps its default retention when a source chooses it.
    ageing("source-keeps-default-retention", "T7", "NothingExpiresByDefault"),
    // The rise of the feature level leaves the defaults of earlier releases in place.
    ageing("old-defaults-stay", "T8", "NothingExpiresByDefault").gate(Own),
    // The controller enforces an old default expiry until the feature level rises.
    ageing("expiry-before-migration", "T8", "NothingExpiresByDefault"),
    // A leader enforces the old default retention of a table until the feature level rises.
    ageing("trim-before-migration", "T8", "NothingExpiresByDefault"),
    // Archive compaction counts the retention of a tombstone from when it was written.
    ageing("tombstone-removed-with-value", "O7", "TombstoneIsRetained"),
    // The small segments of a slow topic are never merged.
    ageing("segments-never-merged", "O8", "ObjectsFollowLiveData"),
    // The record of an upload causes another upload.
    ageing("control-records-uploaded", "O8", "RequestsFollowTraffic"),
    // An election on trust ranks logs by length without their epoch.
    partitions("longest-log-trusted", "P4e", "InSyncHoldsCommitted", &["stale-tail"]),
    // A trim also acknowledges the first retained message in the stored cursors.
    ageing("trim-acknowledges-first-kept", "S8", "AtLeastOnce"),
    // Truncation keeps the sequences of removed writer batches.
    partitions("truncation-keeps-writers", "A3", "NothingAckedIsLost", &["stale-tail"]),
    // A partition stores a delayed attempt of a batch that its lane has finished.
    partitions("finished-batch-accepted", "D9", "NoDuplicateId", &["lanes"]),
    // A lane keeps only the ids of the last request of a batch that was sent in several.
    partitions("lane-keeps-last-request", "D9", "NoDuplicateId", &["lanes"]),
    // A checkpoint omits the lanes, so that they are empty after a restart.
    partitions("lanes-not-rebuilt", "D9", "NoDuplicateId", &["lanes"]),
    // An append below the lookup start does not lower it.
    storage("index-start-not-lowered", "–", "StoreMatchesModel"),
    // Opening a checkpoint drops the delayed set.
    ageing("checkpoint-forgets-delays", "P6", "NotBeforeDelay"),
    // A pull continues the run whichever delivery it names.
    partitions("lost-pull-continues-run", "N11", "GroupKeyOrder", &["group-member"]),
    // A follower joins the ISR without the entries that were acknowledged on receipt.
    partitions("joiner-lacks-received-entries", "P4e", "AckMeansDurable", &["early-answers"]),
    // A purge that removes delayed messages also drops the timer of a delayed message exactly at
    // the new start, which this leader then never delivers.
    ageing("trim-drops-first-delay-timer", "S8", "AtLeastOnce"),
    // A seek by time skips an evicted segment that ends exactly at that time.
    ageing("time-seek-skips-segment-end", "–", "NoSkip"),
    // The late confirmation of a begin marker counts for the end marker.
    coordinator("stale-marker-confirms-next", "Y1", "TransactionFollowsProtocol", &[])
        .gate(Coordinator),
    // A known member that changes its subscription does not outdate the targets.
    coordinator("resubscription-keeps-targets", "–", "ConsumerGroupFollowsProtocol", &[])
        .gate(Coordinator),
    // PUBREL does not free the stored packet id, so the next message with that id is discarded.
    sessions("mqtt-release-keeps-row", "H5", "MqttAtLeastOnce").gate(Sessions),
    // A row that arrives out of order inside a session window moves its end back.
    job("session-window-end-moves-back", "–", "JobMatchesBatch").gate(Job),
    // A right row of an interval join expires by the formula for left rows.
    job("right-join-row-expires-by-upper", "–", "JobMatchesBatch").gate(Job),
    // A job reads the partitions of a compacted topic in the order in which their pages arrive.
    job("job-reads-partitions-apart", "F4c", "JobMatchesBatch").gate(Own),
    // A job passes trimmed messages without failing.
    job("job-skips-lost-input", "F2f", "JobReportsLoss").gate(Job),
    // A task rebuilds its state at every replacement.
    job("replaced-job-forgets-state", "F5c", "JobKeepsState").gate(Job),
    // A table that keeps its groups also keeps the rows of its old columns.
    job("replaced-table-keeps-columns", "F5c", "JobMatchesBatch"),
    // A rebuild is allowed although some of its input was removed.
    job("rebuild-lacks-input", "F5d", "JobKeepsState").gate(Job),
    // A window without the option `grace` closes at the first row after its end.
    job("window-without-grace", "–", "TimelyRowIsNotLate").gate(Job),
    // A table of an older release drops the windows that are a day old.
    job("table-keeps-default-retention", "–", "JobMatchesBatch"),
    // Every errors topic gets copies of the rejected rows.
    job("job-errors-show-rows", "F2g", "JobErrorsHideRows").gate(Job),
    // A mirror moves the cursor of a consumer that its own cluster uses.
    mirror("mirror-moves-local-consumer", "F14b", "MirrorLeavesLocalConsumer"),
    // A switchover copies acknowledged ranges only if the floor is behind.
    mirror("switchover-drops-ack-ranges", "F19", "SwitchoverKeepsAcks"),
    // Compaction does not wait for open transactions in evicted segments.
    ageing("archive-compacts-open-transactions", "Y6", "CompactionKeepsNewest"),
    // Compaction does not wait for subscriptions.
    ageing("compaction-overtakes-cursors", "K8", "CompactionWaitsForCursors").gate(Own),
    // A purge that ends within a block of the time index leaves that block's entries on disk.
    ageing("purged-entries-stay", "S8a", "PurgedLeavesTheDisk").gate(Own),
    // An election on trust ranks a replica that is verifying its log below all others.
    partitions(
        "verifying-log-ranked-last",
        "P4e",
        "InSyncHoldsCommitted",
        &["shrinks-before-a-wipe"],
    )
    .gate(Own),
    // An ISR change is applied although it is based on an earlier version of the partition.
    partitions("stale-isr-change-applied", "P4", "InSyncHoldsCommitted", &[]).gate(Own),
    // A leader reports its end as sealed while its topic still accepts publishes or copies.
    mirror("end-sealed-early", "F15", "PromotedTakesNoCopies").gate(Own),
    // A mirror stores a delayed message without its due time.
    mirror("mirror-drops-due-time", "T3", "MirrorIsPrefix").gate(Own),
];
