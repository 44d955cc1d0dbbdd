//! An invariant has the same name here, in the code and in failure messages. To find its checker,
//! search `sim-tests/src` for the name. The *Raft model* and the *placement checker* are in
//! `core/src/testing/`.
//!
//! Checkers only observe. They judge safety from the simulated disks and from what clients saw,
//! never from a node's own reports, and they also run when a plan has no faults. A *final check*
//! runs after healing. *Progress* means a smaller backlog, or a later offset, than at any time
//! since the workload ended.
//!
//! The checkers of `--groups` rebuild each committed log from the disk writes, and also apply
//! AckBindsContent, AtLeastOnce, CursorNeverRegresses, PipelineKeepsOrder and RestoreIsAPrefix to
//! that workload. A deposed leader may still serve pulls and accept acknowledgements that never
//! commit, so rules about those apply to the current leader's responses.
//!
//! The checkers of `--security` judge grants with their own model, which expands each pattern to a
//! list of present and future topics. The *canary* is a word in all zone names, and in the topics,
//! roles, tokens and messages of that workload.

mod features;

use features::{KAFKA, MQTT, STREAMS};

/// An entry of the catalog. The comment above it gives the statement, then `Checked:` with the
/// place and time of the check, and then `Exempt:` for each case that the checker excuses.
///
/// `tables` builds `docs/internals/invariants.md` from those comments and from that of this module.
pub(crate) struct Invariant {
    pub(crate) name: &'static str,
    is_liveness: bool,
}

/// All invariants, under the titles of their areas.
pub(crate) const AREAS: &[(&str, &[Invariant])] = &[
    ("Messages", MESSAGES),
    ("Subscriptions and groups", CONSUMERS),
    ("Replication", REPLICATION),
    ("Metadata and placement", METADATA),
    ("Gossip", GOSSIP),
    ("Availability", AVAILABILITY),
    ("Nodes and tasks", NODES),
    ("Segment store", STORAGE),
    ("Object store and backups", ARCHIVE),
    ("Mirrors", MIRRORS),
    ("Security", SECURITY),
    ("Kafka", KAFKA),
    ("MQTT", MQTT),
    ("SQL, connectors and schemas", STREAMS),
    ("Costs", COSTS),
];

/// Whether the invariant is about progress rather than safety.
pub(crate) fn is_liveness(name: &str) -> bool {
    let mut all = AREAS.iter().flat_map(|(_, invariants)| invariants.iter());
    all.any(|invariant| invariant.name == name && invariant.is_liveness)
}

const fn safety(name: &'static str) -> Invariant {
    Invariant { name, is_liveness: false }
}

const fn liveness(name: &'static str) -> Invariant {
    Invariant { name, is_liveness: true }
}

const MESSAGES: &[Invariant] = &[
    // Every acknowledged message is read back at its offset, until its TTL ends or a trim removes
    // it. If faults destroyed every in-sync replica, the read fails instead. Checked: at the end.
    // Exempt: On a single node, an offset whose read reports corruption, in a topic that a fault
    // has corrupted. There is no other copy.
    // Exempt: In a topic that acknowledges before the sync, a message sent before an election on
    // trust. Rule P4e allows that loss.
    safety("NothingAckedIsLost"),
    // An acknowledged message is committed, received by the ISR or appended by the leader, as its
    // durability level says. Duplicates, transactions and the batches of tasks are committed.
    // Checked: each response of a shard or front end, and each proposed ISR.
    safety("AckMeansDurable"),
    // The entry at the acknowledged offset is the acknowledged message, by id or producer sequence.
    // Checked: each response.
    safety("AckBindsContent"),
    // A node confirms a purge, a marker, a cursor's change, a share group's acceptance or a task's
    // write only after its commit. A read reports no end beyond the committed one. Checked: each
    // response of a shard, task or front end.
    safety("ReplyFollowsCommit"),
    // The writer reports a write as stored only after the disk has synced it. Checked: each notice.
    safety("StoredMeansSynced"),
    // An epoch and an index identify one entry across all writes, synced or not. Checked: each
    // write.
    safety("EpochIndexNamesOneEntry"),
    // The messages of a partition have the offsets 0, 1, 2, … without gaps. Checked: each sync; at
    // the end.
    safety("OffsetsDense"),
    // A recovery from id lists knows every id that a replay of the whole window finds (D7).
    // Checked: the disk; each start.
    safety("IdListsAreComplete"),
    // A partition holds a message id once, and all responses for that id give the same position. If
    // a fault has destroyed the only copy, a retry may store the message again (P8a). Checked:
    // `log.rs`, `messages.rs`, `cluster_messages.rs`.
    safety("NoDuplicateId"),
    // A partition holds a producer sequence once, even if it was retried under other ids, and all
    // responses for it give the same position. If a fault has destroyed the only copy, a retry may
    // store it again (P8a). Checked: each sync; at the end.
    safety("NumberStandsOnce"),
    // A message that was read during the run is at the same offset at the end. Checked: at the end.
    // Exempt: In a cluster, topics that have lost all their disks.
    safety("NothingObservedIsLost"),
    // Every read of an offset returns the same message. Checked: each read.
    safety("CommittedIsImmutable"),
    // A commit index never decreases within one boot. Checked: `commit_never_regresses.rs`.
    safety("CommitNeverRegresses"),
    // A message is not stored if every attempt to publish it was rejected. Checked: at the end.
    safety("RefusedMeansAbsent"),
    // Every message that is read was published. Checked: each read; at the end.
    safety("NoPhantom"),
    // A message is read byte for byte as it was published. Checked: each read; at the end.
    safety("NoCorruptByteServed"),
    // A message with an expected offset is stored only at that offset. Checked: at the end.
    safety("StandsAsExpected"),
    // The messages of one request keep their order within each partition. Checked: each response.
    safety("BatchKeepsOrder"),
    // Acknowledged publishes of one key, pipelined through one node without client retries, are
    // stored in submission order. Checked: at the end.
    safety("PipelineKeepsOrder"),
    // In a cluster, a message keeps its key, content type, headers, delay, TTL and priority. A dead
    // letter keeps the first three. Checked: each read.
    safety("AttributesPreserved"),
    // Retention removes no message younger than the topic's retention age in true time, and no
    // delayed message that has just become due. Checked: at the end; in a cluster, the age at each
    // trim.
    safety("NothingUnexpiredDeleted"),
    // A read returns ascending offsets, from the requested position on. Checked: each read.
    safety("MonotonicPoll"),
    // A read by offset, time or id skips only expired messages. A generated id need not be found
    // once its lane has begun a later batch (D9). Checked: at the end.
    safety("NoSkip"),
    // A message that was purged, or deleted with its topic, never reappears. Checked:
    // `client/administrator.rs`.
    safety("PurgedMeansGone"),
    // The entries of purged messages are deleted from the disk within 20 minutes. Checked: ageing
    // world, after each purge.
    liveness("PurgedLeavesTheDisk"),
    // The objects of a deleted topic are eventually removed, even if the object store failed at the
    // time. Checked: at the end.
    safety("NothingIsLeftBehind"),
    // While the admission queue has space, a client with nothing queued is not rejected on arrival
    // because of other clients' load. Checked: each response.
    safety("LightLoadIsServed"),
    // Under high memory pressure a node accepts no new topic, subscription, group or query, and
    // under exhaustion no publish. It refuses with the documented error, and its health reports the
    // pressure. Checked: memory, each response.
    safety("MemoryLimitHolds"),
    // A node refuses or delays work for lack of memory only under the pressure that the manual
    // names for that work. Checked: each change of the pressure; each end of a process.
    safety("RefusalNeedsPressure"),
    // No acknowledgement, offset commit or deletion is refused for lack of memory. Checked: memory,
    // each response.
    safety("ReliefIsNeverRefused"),
    // On a single node, a pull that is refused for lack of memory costs no message a delivery
    // attempt. Checked: memory, each delivery.
    safety("WithheldMeansReturned"),
    // An atomic batch is committed whole, contiguously and once, or not at all. No disk write,
    // commit index or restored log ends inside one. Checked: groups, each write and commit.
    safety("BatchIsAtomic"),
    // A writer's committed batches continue its sequence, or start a later epoch at 0. A sequence
    // that is reported as passed is stored. Checked: groups, each commit.
    safety("WriterHasNoGap"),
    // A read of a compacted topic returns messages at their original offsets. It lacks only
    // superseded ones, and tombstones of keys of which nothing else remains. Checked: groups, each
    // read.
    // Exempt: A value without its tombstone, if the read of a restored topic took longer than the
    // tombstone retention and a second read lacks the value. Rule O7 protects only faster readers.
    safety("CompactionKeepsNewest"),
    // A subscription that is two hours behind gets every message of a compacted topic. Checked:
    // ageing world, each time that it catches up.
    safety("CompactionWaitsForCursors"),
];

const CONSUMERS: &[Invariant] = &[
    // Healthy nodes answer each HTTP request for messages, topics, subscriptions and groups as a
    // model of the manual does. Checked: each response in the HTTP world.
    safety("HttpMatchesManual"),
    // A subscription receives the messages published after its creation was acknowledged. Checked:
    // at the end.
    // Exempt: In a topic that acknowledges before the sync, an undelivered message sent before an
    // election on trust. The subscription's start may have been lost.
    safety("SubscribedMeansFromHere"),
    // Each matching subscription acknowledges or dead-letters every committed message, unless the
    // message expired or was removed. Checked: at the end.
    // Exempt: On a single node, the messages from the first offset whose read reports corruption.
    // The whole topic if it also has priorities or delays, if the end of its log is unreadable, or
    // if its dead letters are corrupt. A subscription never skips damage (P8c), and a priority or a
    // delay can put it before earlier messages. A suspended replica delivers nothing.
    safety("AtLeastOnce"),
    // A leader never redelivers a message in the epoch in which it has confirmed its
    // acknowledgement. Checked: each delivery.
    // Exempt: A request during which a deposed leader could have responded. Its acknowledgements
    // never commit (S3).
    safety("CursorNeverRegresses"),
    // A message is dead-lettered at most once per subscription, with its content unchanged.
    // Checked: each read of dead letters.
    safety("DeadLettersOnce"),
    // A subscription receives only messages that match its topics and filter. Checked: each
    // delivery.
    safety("OnlyWanted"),
    // Deliveries of a message stay within the subscription's limit, plus one per restart or leader
    // change. Prefetching adds one per leader. Checked: each delivery.
    safety("MaxDeliveries"),
    // A suspect is delivered alone. Under its first leader, a prefetched message reaches a later
    // attempt only after a nack or as a suspect. Checked: each delivery under `--prefetch`.
    safety("PrefetchIsFree"),
    // First deliveries of a key to a subscription are in offset order, within one boot (in a
    // cluster, one leader epoch) and among pulls that do not overlap. Messages with their own delay
    // or priority are exempt. Checked: each delivery.
    safety("KeyOrder"),
    // No subscription receives a message before its delay has elapsed in true time (in a cluster,
    // within the clock skew). Checked: each delivery.
    // Exempt: The spread of the nodes' cluster times, up to the sum of the plan's clock jumps,
    // drift and longest link delay, plus 250 ms. One node stamps a message, and another delivers
    // it.
    safety("NotBeforeDelay"),
    // No client receives a message after its TTL has elapsed in true time (in a cluster, within the
    // clock skew). No MQTT delivery begins on a connection that was opened after the message
    // expired. Checked: each read.
    // Exempt: The spread of the nodes' cluster times, up to the sum of the plan's clock jumps,
    // drift and longest link delay, plus 250 ms. One node stamps a message, and another delivers
    // it.
    safety("NoExpiredDelivery"),
    // A generation assigns a partition to one member, and one member receives its messages in each
    // cursor epoch. No other member receives any while a live member holds a lease there. Checked:
    // groups, each heartbeat and delivery.
    safety("OneOwner"),
    // Once a message was delivered in a later cursor epoch, the leader reports every token of an
    // earlier one as expired. Checked: groups, each acknowledgement.
    // Exempt: Under `--lifecycle`, an expired member that returns during the faults. A deposed
    // coordinator or leader may still serve it.
    safety("StaleAckIsRefused"),
    // Neither the coordinator nor a partition accepts a commit under a generation below one that it
    // has reported, or from a member that never joined. Checked: groups, each commit.
    safety("StaleCommitIsRefused"),
    // After an acknowledged commit or reset, no owner receives an earlier message, and no read
    // reports an earlier offset, until another one rewinds the cursor. Checked: groups, each
    // delivery and read.
    safety("CommitIsKept"),
    // A member receives a message only if each earlier one of its key was acknowledged, or precedes
    // it in the same pull or in the pulls that it continues. A nack revokes the later leases of its
    // key. Checked: groups, each delivery.
    safety("GroupKeyOrder"),
    // A subscription or group receives a message only after it has acknowledged the earlier ones of
    // that key in other partitions. Checked: groups, each delivery; mirror, each read of the copy.
    safety("MoveKeepsKeyOrder"),
    // A topic stores a message once, even if it is retried under its id or producer sequence after
    // its key has moved. Checked: groups, each commit.
    safety("MoveKeepsDedup"),
    // Only the partition that has a slot stores its messages. During a move, the donor stores none
    // after the receiver's first. Checked: groups, each commit.
    safety("OnePartitionPerSlot"),
    // A topic's key ranges cover all slots without overlap, and no partition number disappears.
    // Only a partition with a pending move has several ranges. Checked: groups, each view.
    safety("RangesCoverSlots"),
    // After the workload, with no 60 s without progress and within 10 minutes, a group has exactly
    // its live members, with even shares. Each partition serves its member and has no lag. Checked:
    // final check under `--groups`.
    liveness("GroupsSettle"),
    // Within 60 s of the end of the workload, no key range move is pending. Checked: final check
    // under `--groups`.
    liveness("MovesFinish"),
    // Under one leader, a leased message is not redelivered before its deadline, also after an
    // extension. In a calm cluster, it is redelivered within 2 s of that deadline or of its
    // release. Checked: lifecycle, each pull.
    safety("LeaseKeepsTime"),
    // Under one coordinator, a silent member stays in its group for its session timeout. In a calm
    // cluster, it is removed within 2 s after that. Checked: lifecycle, each description of a
    // group.
    safety("SessionKeepsTime"),
    // In a calm cluster, a subscription outlives its `expires` while it is used, and is deleted
    // soon after it has been idle for that long. Checked: final check under `--lifecycle`.
    safety("SubscriptionKeepsTime"),
    // A named subscription, a compacted topic and the topic of a source lose nothing with age
    // unless a client has stated a limit, also before and after an upgrade. Checked: ageing world,
    // at the end.
    safety("NothingExpiresByDefault"),
    // A deleted topic is in no later view. A new topic or group of the same name has none of the
    // old one's messages, settings or members. Checked: lifecycle, each creation, deletion and
    // read.
    safety("DeletedMeansGone"),
    // Within 60 s in a healed cluster, every client finishes its episode. Abandoned moves finish,
    // abandoned subscriptions expire, a topic whose deletion was abandoned is gone or writable, and
    // no node holds a deleted partition. Checked: final check under `--lifecycle`.
    liveness("OperationsFinish"),
    // In each generation of a consumer group, the coordinator assigns a partition to at most one
    // member. Checked: `Machine::check`; each step.
    safety("OneAssigneePerPartition"),
    // Within 60 s of healing, every subscription has received all of its messages. Checked: the run
    // itself.
    liveness("GroupsDrain"),
];

const REPLICATION: &[Invariant] = &[
    // In each epoch of a partition, at most one node reconciles other replicas or sends them
    // entries or snapshots. Checked: each replication message.
    safety("OneLeaderPerEpoch"),
    // Two replicas that have applied up to the same index have applied the same entries. Checked:
    // twice a second and at the end.
    // Exempt: A partition that is loaded from a backup, until it first serves. Its leader has the
    // checkpoint before the entries (BK6).
    // Exempt: A partition after an unclean election, in all checks of committed prefixes and
    // manifests. It has given up committed entries (P4h).
    safety("CommittedPrefixAgrees"),
    // Every member of the latest committed ISR that has not lost its data holds, synced, all
    // entries that any node has applied. The last of them equals the entry on the disk of the node
    // that applied it first. An ISR change that is based on another version of the partition
    // changes nothing. Checked: each commit and proposed ISR, twice a second and after each fault;
    // each ISR change in the partitions world.
    // Exempt: A partition that is loaded from a backup, until it first serves. Its leader has the
    // checkpoint before the entries (BK6).
    // Exempt: The content of a corrupted replica, and also the end of its log if it holds only the
    // tail. The extent of a corrupted snapshot is unknown.
    safety("InSyncHoldsCommitted"),
    // A follower has synced the epoch, the entries, the snapshot and the backfill that it reports
    // as durable, and holds those that it reports as received. Checked: each report to a leader or
    // to the controller.
    safety("FollowerHoldsWhatItReports"),
    // Within 60 s of healing, each partition has exactly its target number of in-sync replicas.
    // Checked: final check.
    liveness("CopiesAreMade"),
    // With one zone, replica counts then differ by at most one between nodes, or with copysets
    // exceed the mean by at most a fifth and two, not counting partitions that are placed by load.
    // With several, no zone holds two more replicas of a partition than a zone with a spare node.
    // Each partition is on one of its copysets. Checked: final check.
    // Exempt: A node whose disk was full is no spare node, its partitions and copysets do not
    // count, and with one zone the check first requests a rebalance. Such a node otherwise gets no
    // new replicas for an hour.
    liveness("CopiesAreSpread"),
    // If each entry is intact on some disk, then within 90 s of the last crash every replica holds
    // the original of each damaged entry that it retains, and every partition is fully replicated.
    // Checked: final check under `--repair`.
    // Exempt: Runs with fewer than three running nodes, and partitions that were corrupted before
    // the check.
    // Exempt: An entry that retention or compaction has released, which the next checkpoint
    // deletes.
    liveness("ReplicasHeal"),
    // In a topic that allows it, a replica outside the ISR takes over within 60 s when the only
    // member dies, and the ISR is complete again after that member's return. The checks of
    // committed prefixes and manifests skip such a partition from then on. Checked: final check
    // under `--kafka-4`.
    // Exempt: Runs with `--groups`, whose checkers allow no loss of committed entries, and runs
    // with fewer than three running nodes.
    liveness("UncleanElectionResumes"),
    // No message gets the offset of one that an unclean election has lost. Checked: the same check.
    safety("OffsetsNeverReused"),
    // No repair, snapshot or removal of a replica deletes the last intact copy of a retained entry.
    // Checked: `--repair`, throughout the repair.
    safety("LastCopyIsKept"),
];

const METADATA: &[Invariant] = &[
    // Each term of the metadata Raft group has at most one leader. Checked: Raft model.
    // Exempt: In all checks of the Raft model, a node on a cloned or rolled-back disk, and the
    // nodes of a cluster after an unsafe recovery.
    safety("ElectionSafety"),
    // Synced Raft log entries survive a restart. Checked: Raft model.
    safety("LogDurable"),
    // A Raft log entry has one content and one predecessor, and a member acknowledges it only once
    // it is on disk. Checked: Raft model.
    // Exempt: The founder's first entry, if it was lost unsynced before the first election. The
    // founder writes it again, with its current address.
    safety("LogMatching"),
    // A Raft leader holds all committed entries, and no log loses one. Checked: Raft model.
    safety("LeaderCompleteness"),
    // All members commit the same entries and reach the same state. Checked: Raft model.
    safety("StateMachineSafety"),
    // A committed Raft entry is on the disks of a majority of each voter set. Checked: Raft model.
    safety("CommittedOnQuorum"),
    // A member's term never decreases, and its stored vote survives a restart. Checked: Raft model.
    safety("VoteDurable"),
    // A member votes for one candidate per term, and stores the vote before it responds or leads.
    // Checked: Raft model.
    safety("OneVotePerTerm"),
    // A snapshot on the same disk covers all purged Raft entries. Checked: Raft model.
    safety("SnapshotCoversPurged"),
    // A metadata version has the same content on every node. Checked: each view.
    // Exempt: Views after an unsafe recovery are not compared with earlier ones.
    safety("ViewsArePrefixes"),
    // Nodes with the same seeds never bootstrap more than one cluster. Checked: each view.
    safety("OneClusterPerSeeds"),
    // An acknowledged metadata change is in the view of the node that acknowledged it, and in every
    // later view. Checked: `metadata_linearizable.rs`.
    safety("MetadataLinearizable"),
    // After healing, and after the leader is then killed, the metadata Raft group has a leader
    // within 10 s. In a sweep, 99 % take at most 2 s. Checked: final check.
    // Exempt: The 99 % limits leave out runs that heal before a moved node has registered its new
    // address. Up to 100 runs, they apply to the second slowest. That node first waits 2 s for its
    // old address.
    liveness("LeaderWithin"),
    // Under steady load reports, within 800 s no leader or replica has moved for 140 s. No node
    // above 115 % of the mean then has a move left that would clearly relieve it, and nothing moves
    // when the reports stop. Checked: final check under `--load`.
    liveness("LoadSettles"),
    // Under steady partition sizes, within 800 s a request to rebalance moves no replica. No node
    // above 115 % of the mean bytes then has an exchange left that would clearly relieve it.
    // Checked: final check under `--sizes`.
    liveness("StoredBytesSettle"),
    // The log's lines about leaders, under-replication, deletions and removed nodes name exactly
    // the differences between two views. Checked: each new view.
    safety("ChangesAreLogged"),
    // After healing, a metadata change commits through every node. Checked: final check.
    liveness("ProposalsAgreed"),
    // Nodes with the same metadata compute the same placement. Checked: placement checker.
    safety("PlacementAgrees"),
    // No two replicas of a partition are placed in one zone while another zone has a spare node.
    // Checked: placement checker.
    safety("ReplicasSpread"),
    // Within a zone, placement chooses no node above its load limit while one below the limit
    // remains. Checked: placement checker.
    safety("BoundedLoad"),
];

const GOSSIP: &[Invariant] = &[
    // After healing, on good links, no node is declared down or up again, even if wall clocks jump.
    // Checked: final check.
    liveness("NoOscillation"),
    // Without faults other than 1 % loss and 100 ms pauses, gossip declares no live node failed.
    // Checked: gossip, each failure declaration.
    safety("NoFalseFailed"),
    // A node's record of a member never returns to an older incarnation. Checked: gossip, each
    // event.
    safety("IncarnationMonotone"),
    // Without faults, 99 % of joins, restarts, leaves and failure declarations reach every live
    // node within 50 ms, and all do within the run's limit. Checked: gossip.
    liveness("ChangeKnownWithin"),
    // Without other faults, every live node learns of a crash within 5 s, and of half of the
    // crashes within 3 s, even if a third of the nodes crash at once. Checked: gossip.
    liveness("FailureDetectedWithin"),
    // Within 60 s of healing, and of each later final check, all live nodes have the same, correct
    // membership, are registered, and share one metadata view, at the highest feature level that
    // all registered nodes support. Checked: gossip, final check.
    liveness("Converges"),
];

const AVAILABILITY: &[Invariant] = &[
    // After healing, on good links, 16 concurrent forwarded publishes take no longer than 8
    // sequential ones. Checked: final check.
    // Exempt: If a limit on concurrent writes or requests is small, 16 publishes may take 64 times
    // as long as one, instead of 8. A measurement is repeated, at most twice, if the metadata
    // changed or a link was relayed. Such a limit makes publishes take turns, and a leader may move
    // during one measurement.
    liveness("GoodputReturns"),
    // Within 1.2 s of a shutdown request, the process has exited and every partition accepts
    // writes. Failure detection alone would take 1.5 s. Checked: final check.
    liveness("ServesOnWithin"),
    // Within 10 s of a third of the machines being killed at once, every partition with a surviving
    // ISR member accepts writes. Checked: final check.
    liveness("ServesAgainWithin"),
    // After a mass failure, a client of any feature whose partitions kept an ISR member is never
    // without progress for more than 5 s. One that needs a restarting machine gets its downtime
    // too. Checked: probes.
    liveness("ResumesWithin"),
    // A client whose coordinator has lost all replicas gets an error. Checked: probes.
    liveness("LostCoordinatorIsReported"),
    // Across a mass failure, consumers get every message and committed offsets never fall.
    // Idempotent and transactional records, QoS 2 messages and a job's inputs count exactly once.
    // Checked: probes.
    safety("NothingLostOrRepeated"),
    // From nine nodes on, coordinators have five replicas, so that no third of up to 14 nodes holds
    // them all. Checked: before a mass failure.
    safety("CoordinatorsHaveFiveReplicas"),
    // A partition that keeps one copy and the quorum when several nodes are lost has a second copy
    // within 30 s. Checked: after a mass failure.
    liveness("LastCopyIsRepaired"),
    // Every partition settles on a copyset. Checked: before a mass failure; after it on the core
    // alone, up to 300 partitions.
    liveness("ReplicasKeepToCopysets"),
    // After healing, every partition accepts a write within 15 s. In a sweep of clusters, 99 % take
    // at most 5 s. After a mass failure, the limit is 5 s. Checked: final check.
    // Exempt: On a single node, a corrupted topic. It may wait for an operator.
    // Exempt: The 99 % limits leave out runs that heal before a moved node has registered its new
    // address. Up to 100 runs, they apply to the second slowest. That node first waits 2 s for its
    // old address.
    liveness("WritableWithin"),
    // Under lasting faults, every healthy node serves metadata changes, and publishes, pulls, acks
    // and fetches on every available topic, within 30 s, and later again within 15 s. In between,
    // each optional workload advances within 60 s. Checked: `--liveness`.
    // Exempt: A partition without a healthy ISR member that may lead, or with fewer healthy nodes
    // than its minimum ISR. Unless its topic belongs to the ordinary clients, the optional
    // workloads are then excused too. It cannot commit, and any workload may depend on it.
    // Exempt: No link is broken that only two relays could bypass, nor one of a node that dials
    // plaintext during a TLS rollout. Rule C11 does not relay these.
    // Exempt: No node is lost if the healthy ones would lose a majority of the nodes or voters, or
    // if it is in the ISR of a corrupt partition.
    // Exempt: A Kafka client does not ask a lost node for metadata once a request to that node has
    // timed out. Each such lookup could outlast a transaction.
    // Exempt: In a topic whose retention keeps only the newest message, a probe may receive another
    // client's new message instead of its own. That message may have displaced the probe's.
    liveness("MajorityMakesProgress"),
    // Under lasting faults, each partition answers a read that needs a commit within 30 s, or a
    // healthy node reports a problem with it. Checked: `--liveness`.
    safety("HealthReportsOutages"),
    // A replaced leader that has been cut off for 7 s answers no fetch with an empty page, calls no
    // message absent, and reports no end offset. Checked: `--liveness`.
    safety("IsolatedLeaderRefuses"),
    // Under lasting faults, no node's health or alert metrics contradict the faults, or the results
    // of reads, for 120 s. A node that is cut off names the unreachable nodes as the root cause.
    // Checked: `--liveness`.
    // Exempt: If the runs do not inject the cause of an alert, such as `SprawlVersionsMixed`, the
    // check finds only false alerts.
    // Exempt: For `SprawlForwardingRetries`, one retry for each request that a small `peer-calls`,
    // `inbound-requests` or `pending-pulls` limit rejected, on any node, since the previous scrape.
    // Long polls can keep such a table full, and the alert is then right.
    safety("MonitoringTellsTheTruth"),
    // Within 90 s, both ends of a congested link use a relay; within 90 s of its recovery, neither
    // does. Checked: final check under `--routing`.
    // Exempt: During a TLS rollout, the link of a node that dials plaintext is congested only if
    // the relays dial plaintext too. Under rule C11, the others do not relay for it.
    liveness("CongestionIsBypassed"),
    // Within 30 s of converging after healing, no node still relays around a broken link. Checked:
    // final check.
    liveness("DirectLinksReturn"),
    // After healing, every request gets a response within 15 s, and no pull stays unanswered.
    // Checked: the run itself.
    liveness("EveryRequestResolves"),
    // In a healthy period, each HTTP, Kafka and MQTT request is answered within a bound that
    // follows from the plan's latencies, plus the wait that it asked for. Checked: `waits.rs`, each
    // request.
    liveness("AnsweredWithin"),
    // In a healthy period, a waiting client gets a new or due message, a dead letter, a commit, an
    // assignment, a metadata change or a job's or sink's result within such a bound. Checked:
    // `waits.rs`, probes after the workloads.
    liveness("DeliveredWithin"),
];

const NODES: &[Invariant] = &[
    // Nothing is stored or sent in a format above the cluster's feature level. Checked: each effect
    // and disk write.
    safety("FormsFitLevel"),
    // A node serves no data until the cluster has reached the oldest feature level that it writes.
    // Checked: each effect.
    safety("NoDataBelowOldestLevel"),
    // A data directory's format number is raised before it holds data in a newer format. Checked:
    // each disk write.
    safety("DirectoryFormatCoversData"),
    // A task's table equals the fold of every message that its partition ever committed, up to the
    // task's position. Checked: groups, each step.
    safety("TableIsFoldOfLog"),
    // A task's batch commits only in the leader epoch in which that task runs. Checked: groups,
    // each commit.
    safety("DeposedTaskCommitsNothing"),
    // A node exits only on request, or because of the state of its disk. Checked: `nodes_go_on.rs`.
    // Exempt: A join that is refused for the node's name if its disk was replaced, for its disk id
    // if its address has changed, or for the feature level if it runs an old version. The cluster
    // may still count on the earlier disk or process.
    safety("NodesGoOn"),
    // A node with corrupt metadata reports the error and exits. It treats the metadata neither as
    // valid nor as empty. Checked: `damage_stops_the_start.rs`.
    safety("DamageStopsTheStart"),
    // A node started on a clone of a running node's directory, or on a directory rolled back to
    // before its latest boot, exits with an error. The original keeps running. Checked: final
    // check.
    safety("CopiesAreRefused"),
    // A request is forwarded between nodes at most three times, and every hop is counted. Checked:
    // `Machine::check`; each step.
    safety("HopBound"),
    // Every queue, map and window stays within its limit, and a state machine's tables are
    // consistent with each other. Checked: `Machine::check`; each step.
    safety("BoundsHold"),
    // No state machine or driver panics. Checked: the run itself.
    safety("NoPanic"),
];

const STORAGE: &[Invariant] = &[
    // After any crash the segment store opens, and holds the result of a prefix of the batches. The
    // prefix includes every synced batch, and everything that an earlier recovery showed. Checked:
    // storage and `--segments`, each restart.
    safety("RecoveryKeepsPrefix"),
    // Every read of the segment store agrees with a model of the written batches, also during
    // writes, flushes and passes of the cleaner. The store fails only after a fault. Checked:
    // storage, reads with random bounds, and all content after each pass; `--segments`, reads of
    // messages.
    // Exempt: A read or seek whose entries were replaced while it ran. A trim may end a read early,
    // but not fail it. Under `--segments`, reads of a partition with unsynced writes.
    safety("StoreMatchesModel"),
    // A batch that is rejected for lack of space changes nothing that a read returns. Checked:
    // storage, each rejection.
    safety("RejectedBatchHasNoEffect"),
    // After corruption of synced data, the segment store refuses to open and changes nothing, or
    // reports the affected entries as unreadable. It returns neither wrong data nor a shorter log,
    // and entries in other extents stay readable. After a power loss, this holds up to the durable
    // sync marker. Checked: storage, at the end.
    safety("CorruptionIsReported"),
    // However often it is interrupted, a migration keeps every readable entry, and every corrupt
    // entry stays visible as corrupt. Checked: storage, one seed in four.
    safety("MigrationKeepsEntries"),
    // After a full pass of the cleaner on a healthy disk, no file holds a deleted entry, the index
    // knows every file, and the files take at most twice the live bytes. Checked: storage, each
    // such pass.
    safety("ReclaimFreesSpace"),
];

const ARCHIVE: &[Invariant] = &[
    // Every retained message that a disk evicts, or may evict, is in an object that the committed
    // manifest lists and that the cluster's store holds at that moment. Checked: each manifest
    // change and eviction.
    safety("EvictedMeansUploaded"),
    // A partition's manifest has one history across replicas and restarts, and its segments have no
    // gap or overlap. Checked: each step.
    // Exempt: A partition after an unclean election, in all checks of committed prefixes and
    // manifests. It has given up committed entries (P4h).
    safety("ManifestLinear"),
    // The local log starts at exactly the index and offset at which a segment ends. Checked: each
    // manifest change.
    safety("SeamExact"),
    // While a topic exists, no node deletes an object that the committed manifest lists, now or
    // later. Checked: each deletion and manifest change.
    safety("NoReferencedObjectDeleted"),
    // A segment or checkpoint that is reported as uploaded has reached the cluster's store, and
    // so has metadata that knows the checkpoint's partition. Checked: each result.
    safety("UploadedMeansStored"),
    // Once an entry of an epoch is committed, no object from an earlier epoch enters the manifest.
    // Checked: each manifest change.
    safety("StaleUploaderRefused"),
    // After the loss of all disks, a new cluster restores the archived prefix of each topic: the
    // same messages at the same offsets, and the subscriptions. Checked: final check with an object
    // store.
    // Exempt: Missing messages at the start of a trimmed topic. Under `--lifecycle`, a backup
    // during the faults, because the store may lose what it has confirmed.
    safety("RestoreIsAPrefix"),
    // A partition that replaces a lost one, or is restored to a point in time, has the archived
    // messages up to that point. It hides those of open and aborted transactions. Its subscription
    // gets exactly the unacknowledged messages and the new ones. Old producers go on from their
    // last archived batch, and old transactions and ack tokens have no effect. In a new cluster,
    // this survives a fault, the deletion of the source's archive, and a retention that the
    // messages have already passed. Checked: final check, on new machines, in one seed of six.
    safety("RecoveryMatchesArchive"),
    // If local retention would keep archived data for long, a full disk regains space within 400 s,
    // and every partition regains its replicas. Checked: final check with an object store.
    liveness("RoomReturns"),
    // The healed cluster completes a backup within 300 s. Checked: final check under `--backups`.
    liveness("BackupCompletes"),
    // After all disks and the archive are destroyed, each complete backup restores into a new
    // cluster, even if that loses power meanwhile. TransactionIsAtomic and the checks of jobs hold
    // there. An operation that a fault interrupts succeeds when repeated, and a restored topic
    // passes the checks of RecoveryMatchesArchive. Checked: the same check, and on new machines in
    // one seed of six.
    safety("BackupRestores"),
    // A complete backup's summary is in the store, and so is every object that it names as plain
    // text. Checked: each completion and deletion.
    safety("CompleteBackupIsStored"),
    // A restored backup has every message, committed record, MQTT session and queued MQTT message
    // that was acknowledged before its request. Of a compacted topic it has that record of each key
    // or a later one, and of a trimmed topic all from its first offset. Checked: the same check.
    safety("BackupHoldsAcknowledged"),
    // Of a chain of writes to several partitions, each sent after the response to the last, a
    // backup has a prefix. Writes that the live cluster has lost, as `durability: leader` allows,
    // do not count. Checked: the same check.
    safety("BackupIsConsistent"),
];

const MIRRORS: &[Invariant] = &[
    // Each page that a mirror serves has the source's messages of those offsets, with the same ids,
    // content, timestamps, due times, expiries and priorities. It has no aborted message. It lacks
    // only messages that expiry, compaction or retention may have removed, and those purged before
    // the mirror started. Once promoted, the mirror delivers no message early. Checked: mirror,
    // each read, and pulls after the promotion.
    // Exempt: Messages that a purge removed before they were copied, once the mirror was resumed.
    // The operator has accepted the gap.
    safety("MirrorIsPrefix"),
    // No message of the source is at or after the `end_offset` that a promotion reports. The
    // reported missing range exists at the source. After a planned promotion, both clusters' copies
    // end at the same offset. No leader reports its end as sealed before a promotion is requested.
    // Checked: mirror, each read, and at the end.
    safety("PromotedTakesNoCopies"),
    // A mirrored topic acknowledges and stores no publish before its promotion, and none below the
    // reported `end_offset`. Nor does the former source after a failback. Checked: mirror, each
    // publish and read.
    safety("MirrorRefusesPublishes"),
    // After a planned promotion, a subscription has each acknowledgement that the source committed
    // before the request, and none that its client did not send. The source's ack tokens settle
    // nothing at the target. Checked: mirror, at the end, for the messages that no TTL, retention
    // or compaction removes.
    safety("SwitchoverKeepsAcks"),
    // A mirror acknowledges nothing for a consumer that its own cluster uses. Checked: mirror,
    // before a promotion that follows healing.
    safety("MirrorLeavesLocalConsumer"),
    // A mirror that has reached its source never fails. Within 90 s of healing, it has all
    // partitions of the source, with the same ends. Checked: mirror.
    liveness("MirrorCatchesUp"),
    // Within 90 s of healing, or of catching up, a repeated promotion succeeds and the topics
    // accept publishes. Checked: mirror.
    liveness("PromotionFinishes"),
    // After a planned switchover that is requested once and meets a fault and administration, each
    // topic is writable in exactly one cluster within 90 s of healing. Checked: mirror.
    liveness("OneSideWritable"),
    // After a failback, the former source has the promoted cluster's messages at the same offsets.
    // Each of its own earlier messages is still in place, or in the topic of diverged messages,
    // unless it has diverged and the request discards such messages. Checked: at the end.
    safety("FailbackLosesNothing"),
    // Within 180 s, a repeated failback succeeds and the former source catches up. Checked: mirror.
    liveness("FailbackFinishes"),
    // No replica, not even a follower that is out of sync, answers a read of a committed offset
    // with an earlier next offset. Checked: mirror, each read.
    safety("ReaderNeverSentBack"),
];

const SECURITY: &[Invariant] = &[
    // A client publishes, reads, subscribes or creates a topic only if the serving node's view held
    // its token and a grant at some time during the request. A denied message is not stored.
    // Checked: security, each response, read and view.
    safety("AccessNeedsGrant"),
    // A client creates or consumes a wildcard subscription only with a grant on every topic that
    // the pattern can ever match. Checked: security, each response.
    safety("WildcardNeedsWholeGrant"),
    // A stream or long poll gets no message that was published after its node applied the loss of
    // the token or grant. The stream ends within 5 s. Checked: security, each delivery, and twice a
    // second.
    safety("RevocationReachesStreams"),
    // A token's secret works until its overlap ends, however often the token is rotated, and no
    // longer. Checked: security, each rotation.
    safety("RotationKeepsSecretInUse"),
    // A job passes a message on only if some node knew a grant of the job's owner after the message
    // was published. Checked: security, each result that is read.
    safety("JobNeedsGrant"),
    // A message reaches a custom dead-letter target only if some node knew a grant of the target's
    // owner after the message was published. Checked: security, each dead letter that is read.
    safety("DeadLetterNeedsGrant"),
    // Once the revocation of a token is acknowledged, no later view holds the token. Checked:
    // security, each view.
    safety("RevocationIsFinal"),
    // An edit that was based on an earlier read neither restores what another edit has removed from
    // a role or token, nor re-creates a deleted role. Checked: security, each pair of rival edits.
    safety("RemovedAccessStaysRemoved"),
    // An edit of a role's members keeps its grants. Checked: security, each pair of rival edits.
    safety("EditKeepsOmittedFields"),
    // A node with a root key encrypts every entry, checkpoint, metadata value and object, except
    // markers and wrapped keys. No file or object contains the canary. Checked: security, each
    // write and upload.
    safety("NothingStoredInClear"),
    // A node with a cluster key encrypts each gossip datagram under a new nonce. The canary is on
    // no connection that must use TLS. Checked: security, each send.
    safety("NothingSentInClear"),
    // The durable keys file has the key of every write, and each new version of the file keeps the
    // keys of all stored data. Checked: each write.
    safety("DataStaysDecryptable"),
    // A node with a wrong root key, or none, does not start from an encrypted disk. It writes no
    // file, and does not open the database. Checked: three starts in ten.
    safety("WrongKeyStopsTheStart"),
    // Within 60 s of the end of the workload, each rotation of the cluster key or the root key is
    // complete on all nodes. Checked: final check under `--security`.
    liveness("RotationFinishes"),
];

const COSTS: &[Invariant] = &[
    // The memory of each state machine is bounded by the live partitions and clients. Checked:
    // ageing world, each day.
    safety("StateFollowsLiveData"),
    // The checkpoint of a lightly used partition stays below a fixed size. Checked: ageing world,
    // each day.
    safety("CheckpointsStaySmall"),
    // The bytes that a partition writes in a day are bounded by its messages of that day. Checked:
    // ageing world, each day.
    safety("WritesFollowTraffic"),
    // The bytes on disk and in the object store are bounded by the live messages. Checked: ageing
    // world, each day.
    safety("StorageFollowsLiveData"),
    // A snapshot of the metadata is bounded by the live partitions and clients. Checked: ageing
    // world, each day.
    safety("MetadataFollowsLiveData"),
    // A slow partition has few objects besides those of the last day, and a deleted one has none.
    // Checked: ageing world, each day.
    safety("ObjectsFollowLiveData"),
    // A partition's operations on the object store in a day are bounded by its messages of that
    // day. Checked: ageing world, each day.
    safety("RequestsFollowTraffic"),
];
