//! The planted bugs that the usual worlds of whole nodes catch. `special_bugs` has the others.
//!
//! Each entry gives the world in which to search, the name that the product passes to `is_planted`,
//! the protocol rule in `docs/internals/design/` that the bug breaks, the invariant that must catch
//! it, and the conditions that a plan must meet. The comment above an entry describes the bug, and
//! `tables` prints it. `gate` adds a bug to `make test`, and names the world that has to catch it
//! there.

use super::Gate::{Coordinator, Job, Own, Partitions, Sessions};
use super::PlantedBug;
use super::entry::{cluster, node, third, twice};

/// The bugs of the worlds `node`, `cluster` and `third`.
pub(super) const BUGS: &[PlantedBug] = &[
    // The writer reports entries as durable before syncing them.
    node("no-sync", "P4", "StoredMeansSynced", &[]),
    // A purge is confirmed before its commit.
    node("trim-answered-early", "S8", "ReplyFollowsCommit", &["purges"]),
    // A segment counts as uploaded although its upload has failed.
    node("failed-upload-reported", "O1", "UploadedMeansStored", &["object-store"]).gate(Own),
    // A backup is reported as complete while its summary is still being uploaded.
    cluster("backup-completes-before-summary", "BK4", "CompleteBackupIsStored", &["backups"]),
    // A Kafka producer's `acks=all` counts as `acks=1`.
    cluster("acks-all-ignores-replicas", "Q1", "AckMeansDurable", &["kafka", "weak-topic"]),
    // PUBACK is sent when the message arrives.
    cluster("mqtt-puback-on-arrival", "H15", "AckMeansDurable", &["mqtt"]),
    // PUBREC is sent when the message arrives.
    cluster("mqtt-pubrec-on-arrival", "H5", "AckMeansDurable", &["mqtt"]),
    // An entry's checksum is not verified on read.
    node("checksum-unverified", "P7", "NoCorruptByteServed", &["bit-flip"]),
    // An entry's checksum covers neither its partition nor its index.
    node("place-not-sealed", "P7", "NoPhantom", &["misdirected-write"]),
    // The dedup window is empty after a restart.
    node("window-not-rebuilt", "D3", "NoDuplicateId", &[]),
    // Ids in the dedup window age while the partition has no leader.
    node("ids-age-while-nobody-leads", "D3", "NoDuplicateId", &["long-outage"]),
    // Producers' latest sequence numbers are lost on restart.
    node("producers-not-rebuilt", "D5", "NumberStandsOnce", &["numbers"]),
    // A restarted leader continues in its old epoch.
    node("epoch-resumed", "P2", "EpochIndexNamesOneEntry", &["power-failure"]),
    // A duplicate of an uncommitted message is acknowledged immediately.
    node("repeat-answered-early", "D2", "AckMeansDurable", &[]),
    // A delayed message is delivered immediately.
    node("delay-ignored", "T3", "NotBeforeDelay", &["delays"]),
    // TTL expiry uses the wall clock instead of cluster time.
    node("ttl-by-the-wall-clock", "T3", "NoExpiredDelivery", &["ttl", "clock-jump"]),
    // Retention by age uses the wall clock instead of cluster time.
    node(
        "retention-by-the-wall-clock",
        "T3",
        "NothingUnexpiredDeleted",
        &["retention", "clock-jump", "no-damage"],
    ),
    // Retention may remove a delayed message as soon as it is due.
    node(
        "removed-when-due",
        "T3",
        "NothingUnexpiredDeleted",
        &["retention", "delays", "no-damage"],
    ),
    // Retention by age removes a message that a consumer has leased.
    node("leased-message-trimmed", "T3", "BoundsHold", &["retention", "no-damage"]),
    // Retention by size trims past a delayed message without first copying it into the partition's
    // state.
    node(
        "delayed-not-carried",
        "T5",
        "BoundsHold",
        &["retention", "delays", "long-messages", "no-damage"],
    ),
    // A subscription's unacknowledged messages have no byte limit.
    node("window-without-bound", "S6", "BoundsHold", &["long-messages", "no-damage"]),
    // The admission queue has no byte limit.
    node("lobby-without-bound", "L2", "BoundsHold", &["greedy-client"]),
    // One client may fill the whole admission queue.
    node("lobby-without-shares", "L2", "LightLoadIsServed", &["greedy-client"]),
    // A message is acknowledged before its dead letter is stored.
    node("buried-after-done", "S7", "AtLeastOnce", &["no-damage"]),
    // A subscription from `latest` chooses its start offset at the first pull instead of at
    // creation.
    node("latest-at-first-pull", "S1", "SubscribedMeansFromHere", &["late-pull", "no-damage"]),
    // The local log start is one too high, so one entry is neither on disk nor archived.
    node("seam-off-by-one", "O2", "SeamExact", &["object-store"]),
    // A new leader deletes objects of earlier epochs even if the log references them.
    node("sweeps-what-is-named", "O3", "NoReferencedObjectDeleted", &["object-store"]),
    // A new leader deletes unreferenced objects before applying the last entries of the previous
    // epoch.
    node("sweeps-before-start", "O3", "NoReferencedObjectDeleted", &["object-store"]),
    // A leader evicts entries from its disk when they are uploaded, before the eviction is
    // committed.
    node("released-when-put", "O2", "EvictedMeansUploaded", &["object-store"]),
    // Segments are evicted from disk without verifying that they are still in the object store.
    node("released-unseen", "O2", "EvictedMeansUploaded", &["objects-lost"]),
    // A node archives to its configured object store even if the cluster uses another.
    node("any-store-taken", "O2", "EvictedMeansUploaded", &["another-store"]),
    // Evicting archived entries from disk also evicts committed entries that are not archived yet.
    node("releases-what-is-old", "O2", "EvictedMeansUploaded", &["object-store"]),
    // A leader uploads segments under the epoch of the last archived segment instead of its own,
    // and adds them to the manifest anyway.
    node("older-epoch-named", "O1", "StaleUploaderRefused", &["object-store"]),
    // The manifest is empty after recovery from a checkpoint.
    node("manifest-not-rebuilt", "P6", "ManifestLinear", &["object-store"]),
    // Objects of deleted topics are never removed from the object store.
    node("leftovers-stay", "O3", "NothingIsLeftBehind", &["object-store", "deletions"]),
    // Compaction distinguishes keys by only a few bits of their hashes.
    node("keys-by-short-hash", "O7", "NothingAckedIsLost", &["compaction", "no-damage"]),
    // A change of the schema registry commits although another one came first.
    cluster("stale-schema-edit-commits", "–", "SchemaIdsAreStable", &["schemas"]),
    // A node reports a schema as missing without catching up.
    cluster("schema-absence-unconfirmed", "–", "SchemasAreEnforced", &["schemas"]),
    // A message that was leased but not received is redelivered after all later messages.
    node("ready-behind-the-log", "–", "KeyOrder", &["priorities"]),
    // Subscription filters see no headers.
    node("headers-unread", "–", "OnlyWanted", &["filters"]),
    // A delivery whose lease expired does not count as an attempt.
    node("attempts-not-counted", "S4", "MaxDeliveries", &[]),
    // A message in redelivery backoff is never redelivered.
    node("pauses-forgotten", "S4", "GroupsDrain", &["no-damage"]),
    // A dead letter gets a different id each time it is stored.
    node(
        "dead-letters-renamed",
        "S7",
        "DeadLettersOnce",
        &["rejections", "crash", "power-failure"],
    ),
    // A leader that is not serving yet responds that a message id does not exist.
    node("unserved-knows-none", "P3", "NoSkip", &[]),
    // A lookup by id calls a message absent once the damaged entry that hid its id is gone.
    node("lost-ids-forgotten", "P8a", "NoSkip", &["object-store", "unreadable-sector", "no-space"]),
    // A fetch returns its last message's offset as the next offset.
    node("last-read-again", "–", "MonotonicPoll", &[]),
    // A purge removes only whole blocks of messages, without reporting that.
    node("purged-by-blocks", "S8", "PurgedMeansGone", &["purges"]),
    // A publish's expected offset is compared with the end of the committed log, ignoring
    // uncommitted messages.
    node("expected-by-commit", "–", "StandsAsExpected", &["expected-offsets", "no-damage"]),
    // A duplicate publish is acknowledged with the offset of the newest message.
    node("repeat-answered-with-last", "D1", "AckBindsContent", &[]),
    // A message gets the offset after the last committed one, ignoring uncommitted messages.
    node("offsets-by-commit", "P5", "OffsetsDense", &[]),
    // A log that was trimmed to empty restarts its entry indexes.
    node("emptied-log-begins-anew", "P1", "CommitNeverRegresses", &["purges"]),
    // Recovery panics on an unreadable entry.
    node("damage-is-fatal", "P7", "NoPanic", &["bit-flip"]),
    // Old checkpoints stay in the object store, and a restore uses the first one listed.
    cluster("oldest-state-restored", "O5", "RestoreIsAPrefix", &["few-nodes", "object-store"]),
    // A partition's checkpoint is uploaded only once per epoch, even if more is archived later.
    cluster("state-kept-once", "O5", "RestoreIsAPrefix", &["few-nodes", "object-store"]),
    // A partition's checkpoint is uploaded although no archived metadata names the partition.
    node("checkpoint-precedes-metadata", "O5", "UploadedMeansStored", &["object-store"]),
    // Leaders do not evict archived entries early when a follower's disk is full.
    cluster("full-followers-forgotten", "O9", "RoomReturns", &["few-nodes", "kept-for-long"]),
    // A snapshot install waits behind writes that are blocked by a full disk.
    cluster("replacements-wait", "X2", "RoomReturns", &["few-nodes", "kept-for-long"]),
    // A restored partition assumes that it has entries that were never archived.
    cluster("restored-beyond-archive", "O6", "RecoveryMatchesArchive", &["lean", "recovery"]),
    // Partition placement depends on an order that differs between nodes.
    cluster("placement-unordered", "M4", "PlacementAgrees", &["spare-nodes"]),
    // Partition placement ignores zones.
    cluster("zone-ignored", "M4", "ReplicasSpread", &["spare-nodes", "zones"]),
    // A leader commits entries as soon as its own disk has them.
    cluster("followers-not-awaited", "P4", "CommittedIsImmutable", &["few-nodes"]).gate(Partitions),
    // A follower reports entries as durable before syncing them.
    cluster("replica-answered-early", "P4", "InSyncHoldsCommitted", &["few-nodes"])
        .gate(Partitions),
    // A leader commits entries using an ISR change that it has proposed but that is not committed
    // yet.
    cluster("set-changed-before-agreed", "P4", "InSyncHoldsCommitted", &["few-nodes"])
        .gate(Partitions),
    // A replica stays in sync after an unclean shutdown, although its topic acknowledges before
    // syncing.
    cluster(
        "unclean-run-counts",
        "P4e",
        "NothingAckedIsLost",
        &["few-nodes", "early-answers", "power-failure-at-an-answer"],
    ),
    // The ISR may shrink below its minimum size.
    cluster("set-below-min", "P4a", "BoundsHold", &["few-nodes"]).gate(Partitions),
    // A new leader truncates the entries that it does not know to be committed.
    cluster("leader-cuts-its-tail", "P3", "NothingObservedIsLost", &["few-nodes"]).gate(Partitions),
    // A new leader serves its whole log before its `Start` entry is committed.
    cluster("serves-before-start", "P3", "InSyncHoldsCommitted", &["few-nodes"]).gate(Partitions),
    // A leader that cannot read an entry reports it only to the reader.
    cluster(
        "damage-kept-to-itself",
        "P7",
        "EveryRequestResolves",
        &["few-nodes", "small-cache", "bit-flip"],
    ),
    // A moved replica joins the ISR before it has any data.
    cluster("moved-before-in-sync", "C9", "InSyncHoldsCommitted", &["few-nodes"]),
    // A controlled shutdown is ignored, so failover waits for the heartbeat timeout.
    cluster("farewell-unheard", "C10", "ServesOnWithin", &["few-nodes"]),
    // A backfilling replica considers itself complete, and may become leader.
    cluster("tail-may-lead", "P4f", "InSyncHoldsCommitted", &["few-nodes", "tails"]),
    // A follower that installed a snapshot skips the backfill of retained messages.
    cluster("retained-not-copied", "P4d", "InSyncHoldsCommitted", &["few-nodes", "tails"])
        .gate(Partitions),
    // A follower keeps its entries from an earlier epoch without checking where its log diverges
    // from the leader's.
    cluster("earlier-epoch-counts", "P3", "FollowerHoldsWhatItReports", &["few-nodes"])
        .gate(Partitions),
    // A leader counts responses instead of followers, so a duplicate response counts twice.
    cluster("answers-counted", "P4", "InSyncHoldsCommitted", &["few-nodes"]).gate(Partitions),
    // A deposed leader acknowledges its append once that index commits, even if another entry
    // replaced it.
    cluster("deposed-acknowledges", "P3", "NothingAckedIsLost", &["few-nodes", "isolated"])
        .gate(Partitions),
    // Entries in flight to a follower have no limit.
    cluster("flight-without-bound", "P4", "BoundsHold", &["few-nodes"]),
    // A node that forwards an already forwarded request does not count the hop.
    cluster("hops-counted-once", "R2", "HopBound", &["few-nodes"]),
    // A leader sends to its followers in hash-map order.
    twice("sent-in-hash-order", "–", "check-determinism", &["few-nodes"]),
    // A forwarded publish loses its delay.
    cluster("forward-drops-delay", "T3", "NotBeforeDelay", &["few-nodes", "delays"]),
    // A forwarded publish loses its TTL.
    cluster("forward-drops-ttl", "T3", "NoExpiredDelivery", &["few-nodes", "ttl"]),
    // A forwarded publish loses its priority.
    cluster("forward-drops-priority", "R1", "AttributesPreserved", &["few-nodes", "priorities"]),
    // An open circuit breaker never closes.
    cluster("breaker-never-closes", "R6", "GoodputReturns", &["few-nodes"]),
    // A new leader continues in its predecessor's epoch.
    cluster("epoch-inherited", "P2", "OneLeaderPerEpoch", &["few-nodes"]),
    // Heartbeat ages are measured by the wall clock.
    cluster("sessions-by-the-wall-clock", "C2", "NoOscillation", &["few-nodes", "clock-jump"]),
    // A Raft voter grants its vote before storing it.
    cluster("vote-answered-early", "M1", "OneVotePerTerm", &["few-nodes"]),
    // A Raft member acknowledges entries before syncing them.
    cluster("append-answered-early", "M1", "LogMatching", &["few-nodes"]),
    // A Raft snapshot's log position is stored before the snapshot itself.
    cluster(
        "snapshot-head-first",
        "M3",
        "StateMachineSafety",
        &["few-nodes", "snapshots", "power-failure-at-a-write"],
    ),
    // A Raft snapshot overwrites a newer one.
    cluster(
        "snapshot-replaced-by-older",
        "M3",
        "SnapshotCoversPurged",
        &["few-nodes", "snapshots", "many-changes", "crash", "one-way"],
    ),
    // Corrupt metadata is treated as absent.
    cluster(
        "damage-taken-for-none",
        "M3",
        "DamageStopsTheStart",
        &["spare-nodes", "damaged-metadata", "snapshots", "few-faults"],
    ),
    // A node whose disk was wiped keeps its old identity.
    cluster("wiped-keeps-identity", "I1", "LeaderCompleteness", &["few-nodes", "wipe"]),
    // A node that no seed responds to bootstraps its own cluster.
    cluster(
        "founds-in-silence",
        "I5",
        "OneClusterPerSeeds",
        &["few-nodes", "first-wiped-and-alone"],
    ),
    // A batch that waited for its topic to be created is split into single publishes.
    cluster("batch-falls-apart", "R5", "BatchKeepsOrder", &["few-nodes"]).gate(Partitions),
    // A publish is sent while an earlier one with the same key may still be retried.
    cluster("retries-reordered", "R8", "PipelineKeepsOrder", &["few-nodes", "pipeline"]),
    // A metadata change is acknowledged when it is proposed.
    cluster("change-answered-early", "M1", "MetadataLinearizable", &["few-nodes"]),
    // A proposal made on a follower is not forwarded to the Raft leader.
    cluster("proposal-not-handed-on", "M1", "ProposalsAgreed", &["few-nodes"]),
    // Each node records a different time for the same node failure, so that their metadata
    // diverges.
    cluster("down-by-own-clock", "M2", "ViewsArePrefixes", &["few-nodes"]),
    // A node halts as if it were retired when a voter has not seen its registration yet.
    cluster("unknown-taken-for-retired", "C5", "NodesGoOn", &["few-nodes"]),
    // An ack that arrives after its lease expired is confirmed but not recorded.
    cluster(
        "late-ack-dropped",
        "S5",
        "CursorNeverRegresses",
        &["few-nodes", "few-faults", "slow-subscriber"],
    ),
    // The expiry of a prefetched message's lease counts as a delivery attempt.
    cluster("prefetch-charged", "S10", "PrefetchIsFree", &["few-nodes", "prefetch"]),
    // A request with an unknown outcome is reported as rejected.
    cluster("doubt-taken-for-refusal", "R4", "RefusedMeansAbsent", &["few-nodes"]),
    // A clone of a running node's data directory is registered in that node's place.
    cluster("copies-taken-in", "C5", "CopiesAreRefused", &["few-nodes"]),
    // Lost replicas are never replaced.
    cluster("lost-copies-stay-lost", "P4a", "CopiesAreMade", &["few-nodes", "wipe"]),
    // Replicas that had to share a zone are not moved when another zone becomes available.
    cluster("crowded-zones-stay", "C9", "CopiesAreSpread", &["spare-nodes", "zones"]),
    // Partitions that were placed before the copysets changed stay where they are.
    cluster("scattered-replicas-stay", "C12", "CopiesAreSpread", &["copysets"]),
    // A partition stays frozen, and commits nothing, even after all its ISR members are live again.
    cluster("frozen-for-good", "P4a", "WritableWithin", &["few-nodes"]).gate(Partitions),
    // A Raft voter forgets its vote on restart.
    cluster("vote-forgotten", "M1", "VoteDurable", &["few-nodes"]),
    // The last entry of the Raft log is dropped as a torn write on restart.
    cluster("last-entry-dropped", "M3", "LogDurable", &["few-nodes"]),
    // A node keeps dialing a peer over a broken link, although another node reaches both.
    cluster("broken-link-not-bypassed", "C11", "MajorityMakesProgress", &["liveness"]),
    // A leader that is cut off answers reads at its old end as if nothing were new.
    cluster(
        "isolated-leader-reports-its-end",
        "R11",
        "IsolatedLeaderRefuses",
        &["few-nodes", "liveness", "cut-off-nodes"],
    ),
    // Retention by age keeps the messages of a replicated topic for an eighth of their time.
    cluster("replicated-log-trimmed-early", "T3", "NothingUnexpiredDeleted", &["shared-topics"]),
    // A write that finds no space stops the node, as a failed disk does.
    cluster("full-disk-counts-as-failed", "X2", "NodesGoOn", &["few-nodes", "no-space"]),
    // A creation that was planned before a change of the defaults keeps the old ones.
    cluster("creation-keeps-old-defaults", "–", "AdminChangeIsKept", &["kafka-defaults"]),
    // A node keeps using a relay after the direct link has returned.
    cluster("relay-kept-after-repair", "C11", "DirectLinksReturn", &["liveness"]),
    // A node keeps using a congested link although a relay is faster.
    cluster("congested-link-not-bypassed", "C11a", "CongestionIsBypassed", &["routing"]),
    // Raft election timeouts have no jitter.
    cluster("election-without-jitter", "C8", "LeaderWithin", &["few-nodes", "slow-links"]),
    // Partition placement goes by hash rank alone, ignoring load.
    cluster("load-ignored", "M4", "BoundedLoad", &["spare-nodes"]),
    // The hash chain is not restored from a checkpoint.
    cluster("chain-not-rebuilt", "P6", "CommittedPrefixAgrees", &["few-nodes"]).gate(Partitions),
    // An unresponsive node is declared failed only when its replicas are due for replacement.
    cluster("fails-when-replaced", "C2", "ServesAgainWithin", &["few-nodes"]),
    // An unreachable Raft voter counts as having granted its vote.
    cluster("silence-grants-vote", "M1", "ElectionSafety", &["few-nodes"]),
    // An unreachable Raft voter counts as having stored the entries.
    cluster("silence-takes-entries", "M1", "CommittedOnQuorum", &["few-nodes"]),
    // Metadata snapshots use the newest format although older nodes cannot read it.
    cluster(
        "snapshot-ahead-of-level",
        "U1",
        "FormsFitLevel",
        &["few-nodes", "snapshots", "upgrade"],
    )
    .gate(Own),
    // A new cluster serves data before it has raised its feature level.
    cluster("serves-below-oldest-level", "U3", "NoDataBelowOldestLevel", &["few-nodes"]).gate(Own),
    // The data directory keeps its old format number when data in a newer format is first written
    // to it.
    cluster(
        "directory-format-not-raised",
        "U2",
        "DirectoryFormatCoversData",
        &["few-nodes", "snapshots"],
    ),
    // The writer of a further stripe does not wait until earlier metadata writes are durable.
    cluster("stripe-overtakes-metadata", "X9", "RecoveryKeepsPrefix", &["few-nodes", "stripes"]),
    // A leader that delegates a follower's catch-up counts the entries as stored on that follower.
    cluster("delegated-entries-counted", "P4g", "InSyncHoldsCommitted", &["few-nodes", "adaptive"]),
    // Load moves to any less loaded node, even if that node then carries more than the source did.
    cluster("load-moves-without-gain", "B3", "LoadSettles", &["spare-nodes", "load"]),
    // Replication splits an atomic batch, so a replica's log may end in the middle of one.
    cluster(
        "batch-cut-by-replication",
        "A1",
        "BatchIsAtomic",
        &["few-nodes", "groups", "upgrade", "mixed-ttls"],
    ),
    // A batch is stored although its sequence number is beyond its writer's next one.
    cluster("writer-gap-accepted", "A3", "WriterHasNoGap", &["few-nodes", "groups"]),
    // Local compaction drops the survivors of earlier rounds whose keys have no newer message.
    cluster(
        "local-compaction-drops-newest",
        "K2",
        "CompactionKeepsNewest",
        &["few-nodes", "groups", "no-object-store"],
    ),
    // A deposed task keeps running, and its appends do not depend on its leader epoch.
    cluster("deposed-task-commits", "J4", "DeposedTaskCommitsNothing", &["few-nodes", "groups"]),
    // A task starts after the first page of its table.
    cluster(
        "table-loaded-in-part",
        "J2",
        "TableIsFoldOfLog",
        &["few-nodes", "groups", "small-limits", "small-table-pages"],
    )
    .gate(Job),
    // The extension of a lease is accepted, but leaves its deadline unchanged.
    cluster("extension-ignored", "S3", "LeaseKeepsTime", &["few-nodes", "lifecycle"]),
    // A session that was renewed is next examined after five times its timeout.
    cluster("renewed-session-lingers", "N2", "SessionKeepsTime", &["few-nodes", "lifecycle"]),
    // The group coordinator accepts an offset commit of an old generation.
    cluster("stale-generation-commits", "N5", "StaleCommitIsRefused", &["few-nodes", "groups"]),
    // A partition accepts the acknowledgements of a previous owner.
    cluster("zombie-settles", "N6", "StaleAckIsRefused", &["few-nodes", "groups"]),
    // A group receives later messages of a key while an earlier one awaits its retry.
    cluster("retry-overtaken", "N11", "GroupKeyOrder", &["few-nodes", "groups"]),
    // A subscription receives the messages of a moved key range before the donor's older ones.
    cluster("barrier-ignored", "V7", "MoveKeepsKeyOrder", &["few-nodes", "groups"]),
    // A key range moves without its message ids.
    cluster("moved-ids-forgotten", "V4", "MoveKeepsDedup", &["few-nodes", "groups"]),
    // A key range moves without the lanes of its writers.
    cluster("moved-lanes-forgotten", "V4", "MoveKeepsDedup", &["few-nodes", "groups", "lanes"]),
    // Keys follow a higher partition count before their old partitions have ceded them.
    cluster(
        "growth-switches-at-once",
        "V12",
        "MoveKeepsKeyOrder",
        &["few-nodes", "groups", "modulo-growth"],
    ),
    // A partition of a growing topic gives its barrier and its ids to only one of its receivers.
    cluster(
        "growth-skips-receivers",
        "V12",
        "MoveKeepsKeyOrder",
        &["few-nodes", "groups", "modulo-growth"],
    ),
    // A published tombstone stays in its own partition, although another one has its key.
    cluster(
        "tombstone-misses-stray-key",
        "V13",
        "TombstoneFindsItsKey",
        &["few-nodes", "shared-topics"],
    ),
    // A subscription gets the copy of a tombstone from the key's former partition.
    cluster(
        "tombstone-copy-delivered",
        "V13",
        "TombstoneCopyKeepsOrder",
        &["few-nodes", "shared-topics"],
    ),
    // An open stream keeps delivering after its credential or grant was revoked.
    cluster(
        "revocation-misses-open-streams",
        "Z3",
        "RevocationReachesStreams",
        &["few-nodes", "security"],
    ),
    // A wildcard subscription needs a grant only on the topics that it matches at present.
    cluster(
        "wildcard-grant-matches-only-existing-topics",
        "Z2",
        "WildcardNeedsWholeGrant",
        &["few-nodes", "security"],
    ),
    // An edit of a role or token ignores the version that it names.
    cluster(
        "stale-edit-restores-access",
        "Z5a",
        "RemovedAccessStaysRemoved",
        &["few-nodes", "security"],
    ),
    // An edit that names a version creates a role that was deleted.
    cluster(
        "stale-edit-recreates-role",
        "Z5a",
        "RemovedAccessStaysRemoved",
        &["few-nodes", "security"],
    ),
    // An edit of a role resets the fields that it omits.
    cluster(
        "role-edit-resets-omitted-fields",
        "Z5a",
        "EditKeepsOmittedFields",
        &["few-nodes", "security"],
    ),
    // A second rotation of a token ends the overlap of the first.
    cluster(
        "rotation-drops-secret-in-use",
        "Z8",
        "RotationKeepsSecretInUse",
        &["few-nodes", "security"],
    ),
    // A dead-letter target keeps receiving messages after its owner has lost a grant.
    cluster(
        "dead-letters-outlive-grant",
        "Z10",
        "DeadLetterNeedsGrant",
        &["few-nodes", "security"],
    ),
    // A job ignores the grants and quotas of its owner.
    cluster("job-outlives-grant", "F2b", "JobNeedsGrant", &["few-nodes", "security"]),
    // Gossip is only authenticated where it should be encrypted.
    cluster("gossip-sent-in-clear", "W3", "NothingSentInClear", &["few-nodes", "security"]),
    // A new data key encrypts writes before it is durable.
    cluster(
        "data-key-used-before-durable",
        "E1",
        "DataStaysDecryptable",
        &["few-nodes", "security"],
    ),
    // Checkpoints bypass encryption at rest.
    cluster("checkpoint-stored-in-clear", "–", "NothingStoredInClear", &["few-nodes", "security"]),
    // The batches of an idempotent Kafka producer are not deduplicated.
    cluster("producer-id-ignored", "Q1", "ProducedOnceInOrder", &["few-nodes", "kafka"]),
    // A late or repeated transaction marker takes effect.
    cluster("late-marker-applied", "Y3", "TransactionIsAtomic", &["few-nodes", "kafka"])
        .gate(Coordinator),
    // A partition accepts a transactional batch without an open transaction of its epoch.
    cluster("write-outside-transaction", "Y2", "FencedProducerIsRefused", &["few-nodes", "kafka"])
        .gate(Coordinator),
    // Committed readers do not stop at the last stable offset.
    cluster("stable-offset-ignored", "Y5", "ReadsOnlyCommitted", &["few-nodes", "kafka"])
        .gate(Coordinator),
    // A partition's transactions are lost on restart.
    cluster(
        "transactions-not-rebuilt",
        "P6",
        "ReadsOnlyCommitted",
        &["few-nodes", "kafka", "frequent-checkpoints"],
    ),
    // Compaction treats aborted messages as committed.
    cluster(
        "compaction-keeps-aborted",
        "Y6",
        "CompactionKeepsCommitted",
        &["few-nodes", "kafka", "no-object-store"],
    ),
    // A new transaction coordinator aborts a transaction whose commit was decided.
    cluster(
        "decision-forgotten",
        "Y1",
        "TransactionIsAtomic",
        &["few-nodes", "kafka", "coordinator-faults"],
    )
    .gate(Coordinator),
    // The group coordinator accepts a Kafka client's commit from an earlier generation.
    cluster("zombie-commits-offset", "Q5", "ZombieCommitIsRefused", &["few-nodes", "kafka"])
        .gate(Coordinator),
    // Offsets are reported while a transaction has undecided offsets for them.
    cluster("unstable-offset-served", "Y7", "StableOffsetIsCurrent", &["few-nodes", "kafka"])
        .gate(Coordinator),
    // The session of a static member lasts ten times its timeout.
    cluster(
        "static-member-outlives-session",
        "Q3",
        "SilentMemberIsEvicted",
        &["few-nodes", "kafka-groups"],
    )
    .gate(Coordinator),
    // The group coordinator accepts offsets in a transaction from any member and generation.
    cluster(
        "zombie-commits-in-transaction",
        "Q5",
        "ProcessedExactlyOnce",
        &["few-nodes", "kafka-groups"],
    )
    .gate(Coordinator),
    // The transaction coordinator gives a transaction ten times its timeout.
    cluster(
        "transaction-outlives-timeout",
        "Y4",
        "AbandonedTransactionTimesOut",
        &["few-nodes", "kafka-groups"],
    )
    .gate(Coordinator),
    // A trim forgets the aborted messages that it keeps.
    cluster("trim-forgets-aborted", "Y5", "ReadsOnlyCommitted", &["few-nodes", "shared-topics"]),
    // Local compaction removes a tombstone in the round after the one that removed its value.
    cluster(
        "tombstone-removed-early",
        "K4",
        "TombstoneIsRetained",
        &["few-nodes", "shared-topics", "no-object-store"],
    ),
    // A small topic waits a day for its compaction, like a large one.
    cluster(
        "small-table-waits-long",
        "K5",
        "SupersededRecordsGo",
        &["few-nodes", "shared-topics", "no-object-store"],
    ),
    // An MQTT session accepts the updates of a connection that was taken over.
    cluster("mqtt-takeover-unfenced", "H1", "OneActingConnection", &["few-nodes", "mqtt"])
        .gate(Sessions),
    // A new leader of a session partition drops the queued deliveries.
    cluster(
        "mqtt-queue-not-loaded",
        "H4",
        "MqttAtLeastOnce",
        &["few-nodes", "mqtt", "session-faults"],
    )
    .gate(Sessions),
    // A node stores the cursors of an MQTT session without the unacknowledged messages below them.
    cluster("mqtt-window-not-saved", "H10", "MqttAtLeastOnce", &["few-nodes", "mqtt"])
        .gate(Sessions),
    // The marks of an absent MQTT session are deleted although it has not read them.
    cluster(
        "mqtt-marks-swept-early",
        "H11",
        "MqttAtLeastOnce",
        &["few-nodes", "mqtt", "small-limits", "frequent-sweeps"],
    )
    .gate(Sessions),
    // An MQTT connection that falls behind continues one message too late in the log.
    cluster(
        "mqtt-replay-skips-message",
        "H16",
        "MqttAtLeastOnce",
        &["few-nodes", "mqtt", "small-limits", "small-mailboxes"],
    ),
    // A changed page of a task's table leaves the cache without being written again.
    cluster(
        "changed-page-not-written",
        "J9",
        "TableIsFoldOfLog",
        &["few-nodes", "mqtt", "groups", "small-limits", "evicted-pages"],
    ),
    // A resumed MQTT session forgets the client's packet ids that await PUBREL.
    cluster("mqtt-packet-id-forgotten", "H5", "MqttExactlyOnce", &["few-nodes", "mqtt"])
        .gate(Sessions),
    // A client's PUBREC is not stored, so its message is sent again after a reconnect.
    cluster("mqtt-pubrec-forgotten", "H6", "MqttExactlyOnce", &["few-nodes", "mqtt"])
        .gate(Sessions),
    // A will is published after a normal DISCONNECT.
    cluster("mqtt-will-after-disconnect", "H7", "WillOnlyAfterFailure", &["few-nodes", "mqtt"])
        .gate(Sessions),
    // An MQTT session goes on queueing the messages of a filter after UNSUBSCRIBE.
    cluster(
        "mqtt-unsubscribe-ignored",
        "H4",
        "MqttFollowsSubscriptions",
        &["few-nodes", "mqtt-fleet"],
    )
    .gate(Sessions),
    // A node keeps the connection of a client that stays silent beyond its keep-alive.
    cluster("mqtt-keep-alive-ignored", "H7", "KeepAliveHolds", &["few-nodes", "mqtt-fleet"]),
    // The session expiry interval of a DISCONNECT is ignored.
    cluster("mqtt-disconnect-expiry-ignored", "H9", "SessionExpires", &["few-nodes", "mqtt-fleet"])
        .gate(Sessions),
    // A new leader of a session partition does not start the timers of absent clients.
    cluster("mqtt-timers-not-restored", "H9", "SessionExpires", &["few-nodes", "mqtt-fleet"])
        .gate(Sessions),
    // A job commits its results without the positions of the messages that caused them.
    cluster(
        "job-position-not-stored",
        "F2",
        "JobResultsOnce",
        &["few-nodes", "streams", "task-faults"],
    )
    .gate(Job),
    // A job leaves the changes of its state out of the commit.
    cluster(
        "job-state-not-stored",
        "F2",
        "JobMatchesBatch",
        &["few-nodes", "streams", "task-faults"],
    )
    .gate(Job),
    // A job starts without its committed watermark, and so reopens closed windows.
    cluster(
        "job-watermark-forgotten",
        "F5",
        "WatermarkNeverFalls",
        &["few-nodes", "streams", "task-faults"],
    )
    .gate(Job),
    // A job follows its fastest input instead of its slowest one.
    cluster("job-watermark-from-fastest", "F3", "TimelyRowIsNotLate", &["few-nodes", "streams"])
        .gate(Job),
    // A sink writes a batch without committing its range first.
    cluster("sink-range-uncommitted", "F7", "SinkWritesOnce", &["few-nodes", "connectors"]),
    // A sink reads a moved key range before it has written the donor's messages.
    cluster("sink-ignores-barrier", "F7b", "SinkNeverGoesBack", &["few-nodes", "connectors"]),
    // A sink writes a redriven message although its row has a newer one.
    cluster(
        "sink-writes-outdated-redrive",
        "F7c",
        "SinkNeverGoesBack",
        &["few-nodes", "connectors"],
    ),
    // A redrive overlooks the messages that arrive after its search.
    cluster("redrive-misses-late-message", "F7c", "RedriveIsNewest", &["few-nodes", "connectors"]),
    // A redrive stores the copies that an unfinished one has stored already.
    cluster("redrive-ignores-copies", "S7a", "RedrivenOnce", &["lean", "redrives"]),
    // A redrive that has failed halfway leaves no claim.
    cluster("failed-redrive-drops-claim", "S7a", "RedrivenOnce", &["lean", "redrives"]),
    // Every reader takes a copy that was redriven for another consumer.
    cluster("copy-reaches-every-consumer", "S7b", "RedrivenToFailed", &["few-nodes", "connectors"]),
    // A sink writes a delayed message at once.
    cluster("sink-ignores-delay", "F7f", "SinkWaitsUntilDue", &["few-nodes", "connectors"]),
    // A sink passes a delayed message, and keeps no note of it.
    cluster("sink-forgets-delayed", "F7f", "ConnectorsDrain", &["few-nodes", "connectors"]),
    // A sink continues on a promoted standby that lacks some of its writes.
    cluster("sink-ignores-lost-writes", "F7g", "ConnectorsDrain", &["few-nodes", "sink-failovers"]),
    // A sink inserts the messages that its record lists again.
    cluster("sink-repeats-inserts", "F7d", "SinkInsertsOnce", &["few-nodes", "connectors"]),
    // A sink repeats only a part of a batch that it had parked.
    cluster("sink-shortens-parked-batch", "F7e", "SinkInsertsOnce", &["few-nodes", "connectors"]),
    // A source lets its database discard changes before they are committed.
    cluster("source-confirms-first", "F6a", "ConnectorsDrain", &["few-nodes", "connectors"]),
    // A source looks for the rows of a truncated table while some are still in its outbox.
    cluster("sweep-ignores-outbox", "F6b", "SourceMatchesTable", &["few-nodes", "connectors"]),
    // A source moves its checkpoint past a truncation before it has committed the tombstones.
    cluster("sweep-commits-first", "F6b", "SourceMatchesTable", &["few-nodes", "connectors"]),
    // After a database failover, a source keeps a position that only the old primary reached.
    cluster("source-stays-beyond-fork", "F6c", "SourceMatchesTable", &["few-nodes", "connectors"]),
    // A source continues on a database that has lost published transactions.
    cluster(
        "source-ignores-lost-commits",
        "F6c",
        "SourceMatchesTable",
        &["few-nodes", "connectors"],
    ),
    // A job's watermark ignores how far the job that writes its input has got.
    cluster("job-outruns-upstream", "F4a", "TimelyRowIsNotLate", &["streams", "chained-windows"]),
    // A join does not wait for the job that writes its table.
    cluster("join-outruns-table", "F4b", "JobMatchesBatch", &["streams", "chained-join"]).gate(Job),
    // A task reads a moved key range without waiting for its donor.
    cluster("reader-ignores-barrier", "V10", "JobsKeepKeyOrder", &["streams", "resized-stream"]),
    // A job writes to the receiver of a key range without a barrier for its older results.
    cluster("job-output-ignores-move", "V11", "JobsKeepKeyOrder", &["streams", "resized-stream"]),
    // A replaced stream writes the results of its old input again.
    cluster("replaced-job-repeats", "F5a", "JobResultsOnce", &["streams", "replaced-jobs"])
        .gate(Job),
    // A replaced table leaves the keys of its old plan in its topic.
    cluster("replaced-table-keeps-keys", "F5a", "JobMatchesBatch", &["streams", "replaced-jobs"]),
    // A job adds the new version of a row to its group without retracting the old one.
    cluster("job-retraction-skipped", "F8", "JobMatchesBatch", &["streams", "chained-totals"])
        .gate(Job),
    // A connector's task accepts a commit whatever checkpoint it is based on.
    cluster("connector-commit-unchecked", "F6", "SourceOnceInOrder", &["few-nodes", "streams"]),
    // Recovery does not verify the encrypted entries of a frame after the sync marker.
    cluster(
        "torn-ciphertext-trusted",
        "X4",
        "RecoveryKeepsPrefix",
        &["few-nodes", "security", "segments"],
    ),
    // A pull polls nodes that are down, and waits for each connection to time out.
    third("pull-awaits-failed-nodes", "R7", "ResumesWithin"),
    // Kafka clients are sent to the first replica of a coordinator, even after a failover.
    third("coordinator-never-moves", "–", "ResumesWithin"),
    // The coordinators of a large cluster keep three replicas, which a third of it can hold.
    third("coordinators-keep-three-replicas", "C13", "CoordinatorsHaveFiveReplicas"),
    // After a mass failure, a partition with one copy left waits a minute for its new replicas.
    third("last-copy-waits", "C14", "LastCopyIsRepaired"),
    // A leader goes on committing while a backup holds its partition.
    cluster("hold-commits-on", "BK1", "BackupIsConsistent", &["few-nodes", "backups"]),
    // A backup takes the partition's state when it reads it, instead of at its cut.
    cluster("state-taken-late", "BK3", "BackupIsConsistent", &["few-nodes", "backups"]),
    // The deletion of a backup also removes the objects that it shares with others.
    cluster("shared-objects-deleted", "BK4", "BackupRestores", &["lean", "recovery-from-backup"]),
    // No node continues a restore whose node has died.
    cluster("restore-not-resumed", "BK6", "BackupRestores", &["lean", "recovery-from-backup"]),
    // A new follower of a restored partition replays the log instead of installing a snapshot.
    cluster("restored-log-replayed", "BK8", "ManifestLinear", &["few-nodes", "backups", "overlap"]),
    // A repair asks no replica but the leader.
    cluster("repair-asks-only-the-leader", "P8", "ReplicasHeal", &["few-nodes", "repair"])
        .gate(Partitions),
    // A repair first erases the log from the damaged entry on.
    cluster("repair-erases-the-rest", "P8", "LastCopyIsKept", &["few-nodes", "repair"])
        .gate(Partitions),
    // A replica is erased or replaced before the log that remains is verified.
    cluster("erased-before-verified", "P8b", "LastCopyIsKept", &["few-nodes", "repair"]),
    // The coordinator keeps serving the first offset that a cursor has confirmed.
    cluster("settled-offset-kept", "Q8", "StableOffsetIsCurrent", &["few-nodes", "kafka"])
        .gate(Coordinator),
    // A rolled-back directory is accepted once failed starts have raised its boot number.
    cluster("boot-history-ignored", "C5", "CopiesAreRefused", &["few-nodes", "rolled-back"]),
    // A follower or a recovery learns only the first id of a pack.
    cluster("packed-ids-forgotten", "A8", "NoDuplicateId", &["few-nodes", "small-limits"]),
    // The end of an earlier epoch's transaction ends the open one.
    cluster("late-end-applied", "Y8", "FencedProducerIsRefused", &["few-nodes", "kafka-4"])
        .gate(Coordinator),
    // A transaction's offset replaces one that was committed after it.
    cluster("transaction-rewinds-commit", "Y7", "LaterOffsetStays", &["few-nodes", "kafka-4"])
        .gate(Coordinator),
    // A partition passes to its next member before the previous one has given it up.
    cluster("revocation-not-awaited", "Q10", "OneConsumerPerPartition", &["few-nodes", "kafka-4"])
        .gate(Coordinator),
    // A member commits offsets with an epoch from before it lost partitions.
    cluster("stale-epoch-commits", "Q11", "StaleEpochIsRefused", &["few-nodes", "kafka-4"])
        .gate(Coordinator),
    // The coordinator tells a member of new partitions without storing them.
    cluster("assignment-not-stored", "Q12", "LiveMemberIsKept", &["few-nodes", "kafka-4"])
        .gate(Coordinator),
    // A record that a share consumer releases is acknowledged.
    cluster(
        "share-release-acknowledges",
        "Q13",
        "UnacceptedRecordStays",
        &["few-nodes", "kafka-4"],
    ),
    // The end of a share session acknowledges the records that it holds.
    cluster(
        "share-session-end-acknowledges",
        "Q13",
        "UnacceptedRecordStays",
        &["few-nodes", "kafka-4"],
    ),
    // A partition starts an unknown producer with a batch that has overtaken a refused one.
    cluster("later-batch-resumes", "Q9", "ProducedOnceInOrder", &["few-nodes", "kafka-4"]),
    // A full transaction coordinator evicts an id whose transaction is open.
    cluster(
        "busy-id-evicted",
        "Y9",
        "TransactionsEnd",
        &["few-nodes", "kafka-4", "small-limits", "few-transactional-ids"],
    ),
    // The leader after an unclean election continues at the end of its own log.
    cluster(
        "unclean-leader-reuses-offsets",
        "P4h",
        "OffsetsNeverReused",
        &["few-nodes", "kafka-4"],
    ),
    // An abort hides only the last message of a pack.
    cluster("abort-covers-part-of-pack", "A8", "ReadsOnlyCommitted", &["few-nodes", "kafka"]),
    // A recovery skips the entries that an id list covers, but loads only its last id.
    cluster(
        "listed-ids-skipped",
        "D7",
        "IdListsAreComplete",
        &["few-nodes", "small-limits", "id-lists"],
    ),
    // Health ignores the partitions that the metadata shows to be unavailable.
    cluster("outage-not-reported", "–", "HealthReportsOutages", &["few-nodes", "liveness"]),
    // Without a controller, reports trust the metadata about which nodes run.
    cluster("dead-leaders-look-alive", "–", "MonitoringTellsTheTruth", &["few-nodes", "liveness"]),
    // A finished write still counts as waiting for the disk.
    cluster("disk-wait-never-ends", "–", "MonitoringTellsTheTruth", &["few-nodes", "liveness"]),
    // The garbage collector ignores that a removed partition is spared.
    cluster(
        "collector-deletes-spared-objects",
        "O6",
        "RecoveryMatchesArchive",
        &["lean", "recovery"],
    ),
    // A restored partition never copies the segments of its source.
    cluster("restore-reads-in-place", "O6a", "RecoveryMatchesArchive", &["lean", "recovery"]),
    // Retention counts the age of restored messages from their timestamps.
    cluster(
        "restored-messages-keep-their-age",
        "O16",
        "RecoveryMatchesArchive",
        &["lean", "recovery"],
    ),
    // A restore aborts a transaction only in the partitions whose end cuts it short.
    cluster(
        "partitions-are-restored-alone",
        "O15",
        "TransactionIsAtomic",
        &["few-nodes", "kafka", "object-store"],
    ),
    // A commit does not name another partition of its transaction.
    cluster(
        "commit-names-no-peer",
        "O15",
        "TransactionIsAtomic",
        &["few-nodes", "kafka", "object-store"],
    ),
    // A restore does not abort the transactions that were open at its cut.
    cluster(
        "restore-commits-open-transactions",
        "O6",
        "RecoveryMatchesArchive",
        &["lean", "recovery"],
    ),
    // A renewal does not extend the lease in the share session.
    cluster("share-renewal-keeps-expiry", "Q13", "RenewedLockHolds", &["few-nodes", "kafka-4"]),
    // A restored cursor is not cut to the restored end.
    cluster("restored-cursor-beyond-end", "O6", "RecoveryMatchesArchive", &["lean", "recovery"]),
    // A waiting read is woken only by the message after the one that it waits for.
    cluster("read-wakes-one-message-late", "R1", "DeliveredWithin", &["lean"]).gate(Own),
    // A waiting pull does not watch other nodes, and so finds their messages only when repeated.
    cluster("pull-watches-no-node", "S12", "DeliveredWithin", &["lean"]).gate(Own),
    // The timer of a redelivery fires two seconds late.
    cluster("retry-timer-fires-late", "S4", "DeliveredWithin", &["lean"]),
    // A new record does not end the wait of a Kafka fetch.
    cluster("kafka-fetch-not-woken", "Y5", "DeliveredWithin", &["lean", "kafka"]),
    // The end of a transaction does not wake the pulls that wait for its messages.
    cluster("marker-wakes-no-pull", "Y5", "DeliveredWithin", &["lean", "kafka"]),
    // A SyncGroup is answered only when the coordinator would hold it no longer.
    cluster("sync-held-to-the-end", "Q2", "AnsweredWithin", &["lean", "kafka"]),
    // A notice for an MQTT connection waits for the end of its node's long poll.
    cluster("mqtt-notice-not-urgent", "H3", "DeliveredWithin", &["lean", "mqtt"]),
    // A request for something that does not exist always waits for the timeout of a lagging view.
    cluster("absence-awaits-timeout", "R1", "AnsweredWithin", &["lean", "schemas"]).gate(Own),
    // A node accepts publishes although its memory is exhausted.
    node("exhausted-node-accepts-publishes", "L6", "MemoryLimitHolds", &["memory"]),
    // A node accepts new topics, subscriptions and queries under high memory pressure.
    node("high-pressure-admits-state", "L6", "MemoryLimitHolds", &["memory"]).gate(Own),
    // A publish is stored first, and then refused for lack of memory.
    node("memory-refusal-follows-the-write", "L6", "RefusedMeansAbsent", &["memory"]).gate(Own),
    // A node that has once lacked memory refuses new state for ever.
    node("memory-refusal-outlasts-pressure", "L6", "RefusalNeedsPressure", &["memory"]).gate(Own),
    // A node whose memory is exhausted refuses acknowledgements.
    node("exhausted-node-refuses-acks", "L6", "ReliefIsNeverRefused", &["memory"]).gate(Own),
    // Messages that a node has no memory to send stay leased, and lose an attempt.
    node("withheld-pull-keeps-leases", "L6", "WithheldMeansReturned", &["memory"]).gate(Own),
    // A Kafka fetch whose records a node has no memory to send still moves the consumer past them.
    cluster("withheld-fetch-skips-records", "L6", "NoSkip", &["few-nodes", "kafka", "memory"]),
    // An MQTT publish that the session task stores is accepted although the memory is exhausted.
    cluster(
        "mqtt-outbox-ignores-memory",
        "L6",
        "MemoryLimitHolds",
        &["few-nodes", "mqtt", "memory"],
    ),
    // A message that does not fit in the reduced queue of an MQTT connection is forgotten.
    cluster(
        "reduced-mqtt-queue-drops-silently",
        "L6",
        "MqttAtLeastOnce",
        &["few-nodes", "mqtt", "memory"],
    ),
    // A job's fetch that waits for memory is never sent.
    cluster("delayed-job-fetch-is-dropped", "L6", "JobsDrain", &["few-nodes", "streams", "memory"]),
];
