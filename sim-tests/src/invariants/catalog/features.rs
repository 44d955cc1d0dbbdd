//! The invariants of Kafka, MQTT, SQL, connectors and schemas.

use super::{Invariant, liveness, safety};

pub(super) const KAFKA: &[Invariant] = &[
    // A Kafka producer's record has one offset, which is the acknowledged one. An idempotent
    // producer's records are stored in the order in which it wrote them. Checked: kafka, each
    // response, and at the end.
    safety("ProducedOnceInOrder"),
    // A `read_committed` fetch, an offset fetch, a subscription, an MQTT session and a SQL job
    // return nothing of a transaction whose commit was not requested. Checked: kafka, each
    // response.
    safety("ReadsOnlyCommitted"),
    // If a commit was acknowledged, or any record or offset of the transaction was visible, all its
    // records in uncompacted topics are read back, unless they were trimmed. A restore from the
    // archive, as it was during the workload, shows all of them or none. Checked: kafka, at the
    // end.
    // Exempt: That restore, after a rolling upgrade or with merged segments.
    safety("TransactionIsAtomic"),
    // A committed transaction's record in a compacted topic is read back, unless a later committed
    // record has its key. No value outlasts its tombstone. Checked: kafka, at the end.
    safety("CompactionKeepsCommitted"),
    // Once a group has acknowledged the offset of a transaction that goes on to commit, no
    // OffsetFetch with `require_stable` returns an earlier one. Checked: kafka, at the end.
    safety("StableOffsetIsCurrent"),
    // After a second InitProducerId, or an EndTxn of KIP-890, has succeeded, the earlier epoch can
    // neither write nor commit. Checked: kafka, one transaction in ten.
    safety("FencedProducerIsRefused"),
    // After the workload, with no 60 s without progress and within 10 minutes, the last stable
    // offset of every partition reaches its end, every group has a stable offset, and a committed
    // reader reads every log. Checked: final check under `--kafka`.
    liveness("TransactionsEnd"),
    // All members of a Kafka group's generation get their partitions from the same assignment.
    // Checked: kafka, each SyncGroup response.
    safety("OneAssignmentPerGeneration"),
    // An OffsetCommit fails if a later generation was complete when it was sent. Checked: kafka,
    // each response.
    safety("ZombieCommitIsRefused"),
    // OffsetFetch returns no offset that an acknowledged commit has replaced, and no late record
    // puts one back into the cursor. Checked: kafka, each response.
    safety("FetchedOffsetIsCurrent"),
    // A node never answers a valid token with a SASL error, which clients take as final. Checked:
    // kafka with security, each connection.
    safety("ValidCredentialIsAccepted"),
    // No member of the consumer protocol gets a partition that a live member has not given up.
    // Checked: kafka-4, each heartbeat.
    safety("OneConsumerPerPartition"),
    // No coordinator forgets such a member within its session. Checked: kafka-4, each heartbeat.
    safety("LiveMemberIsKept"),
    // A member cannot commit with an epoch in which it lost partitions. Checked: kafka-4, after a
    // revocation.
    safety("StaleEpochIsRefused"),
    // A share group's position passes a committed record only after an acceptance, a rejection or
    // five deliveries. Checked: kafka-4, each described position.
    // Exempt: Deliveries that no member may have seen: one for each fetch with an unknown result,
    // and one for each of two lock durations, since a node can fail to release surplus records.
    safety("UnacceptedRecordStays"),
    // No fetch returns a record whose acceptance or rejection was confirmed before the fetch was
    // sent. Checked: kafka-4 and coordinator world, each share fetch.
    // Exempt: A fetch from a deposed leader.
    safety("SettledRecordStaysAway"),
    // A record's delivery count is between one and five. Checked: kafka-4, each share fetch.
    safety("ShareDeliveriesAreLimited"),
    // A share session refuses exactly the wrong epochs. A fetch returns no more records than it
    // asks for, and none of a forgotten partition or a closed session. Checked: kafka-4, each
    // response.
    safety("ShareSessionFollowsProtocol"),
    // After the workload, a member that accepts every record takes its share group past all
    // committed records. Checked: final check under `--kafka-4`.
    liveness("ShareGroupDrains"),
    // A share consumer can accept a record for a whole lock duration after it has renewed the lock.
    // Checked: kafka-4, each acceptance after a renewal.
    // Exempt: A session during which the leader epoch changes, and a single refusal.
    safety("RenewedLockHolds"),
    // A transaction's offset does not replace one that was committed after it was sent. Checked:
    // kafka-4, about every 2 s.
    safety("LaterOffsetStays"),
    // Each request to a classic group has the reply and the effect that the protocol prescribes.
    // Between requests only timeouts change the group, neither early nor late. A failover loses no
    // generation or assignment. Checked: coordinator world, each call.
    // Exempt: A coordinator's later calls, once the writes before a call have failed to commit. A
    // timer may be late while writes are in flight.
    safety("ClassicGroupFollowsProtocol"),
    // The same for consumer and share groups. A member gets a partition of its target once no other
    // member may consume it, and not before. Checked: coordinator world, each call.
    // Exempt: The same cases as for ClassicGroupFollowsProtocol.
    safety("ConsumerGroupFollowsProtocol"),
    // The same for a transactional id. No two producers get the same epoch, and an added partition
    // accepts the producer's writes. A transaction ends only after its partitions have confirmed
    // the outcome. Checked: coordinator world, each call.
    // Exempt: The same cases as for ClassicGroupFollowsProtocol.
    safety("TransactionFollowsProtocol"),
    // Group members that commit their offsets in transactions write one result for each committed
    // input record, and no other. Checked: kafka-groups, at the end.
    safety("ProcessedExactlyOnce"),
    // A group that changes its protocol loses no member, and gives no partition to a member while
    // another may consume it. Checked: coordinator world, each call.
    safety("MixedGroupKeepsOwners"),
    // The coordinator refuses the reset of a group exactly if the group has Kafka members. Checked:
    // coordinator world, each call.
    safety("ResetNeedsEmptyGroup"),
    // No record of a share group becomes a dead letter because its last delivery was in a fetch
    // with a record that crashes consumers. Checked: coordinator world, final check.
    safety("PoisonRecordFailsAlone"),
    // Within 60 s of the end of the workload, a Kafka group is stable with exactly its live
    // members. They own each partition once, and have committed its end. Checked: final check under
    // `--kafka-groups`; without the commits, in the coordinator world.
    liveness("KafkaGroupSettles"),
    // A member that falls silent is removed within its session timeout and 3 s. The time restarts
    // when a partition changes its leader or ISR. Checked: final check under `--kafka-groups`.
    liveness("SilentMemberIsEvicted"),
    // The last stable offset passes an abandoned transaction within its timeout and 3 s, counted in
    // the same way. Checked: final check under `--kafka-groups` and `--shared-topics`.
    liveness("AbandonedTransactionTimesOut"),
    // An acknowledged change of a topic, its configs, its start, an offset, a group or an ACL is
    // visible on the same connection. Changes of topics are visible at the end, and a re-created
    // topic is empty. Topics follow a change of the cluster's defaults, unless they have their own
    // value. Checked: kafka-admin and kafka-defaults, each change, and at the end.
    safety("AdminChangeIsKept"),
    // Within 60 s of the end of the workload, a subscription, a persistent MQTT session and a SQL
    // job have every committed record of a topic that is split and merged. Checked: final check
    // under `--shared-topics`.
    liveness("CommittedReachesEveryReader"),
    // CreatePartitions fails for a compacted topic with `range` routing. Checked: shared-topics,
    // each attempt.
    safety("CompactedTopicIsNotResized"),
    // Once a published tombstone is acknowledged, no partition has a value of its key, and only
    // those that had one have a copy. Checked: shared-topics, each deletion.
    safety("TombstoneFindsItsKey"),
    // A subscription gets no copy of a tombstone from a partition that its key has left by growth.
    // Checked: shared-topics, each pull.
    safety("TombstoneCopyKeepsOrder"),
    // A tombstone that is the newest committed record of its key is read back, unless an object
    // store with a short local retention may have removed it. In the ageing world, it stays for a
    // day after compaction could first remove its value. Checked: shared-topics and ageing world,
    // at the end.
    safety("TombstoneIsRetained"),
    // Without an object store or a request, a small compacted topic has one record per key within
    // 18 s of the last write or change of a leader. Checked: final check under `--shared-topics`.
    liveness("SupersededRecordsGo"),
    // The responses to Kafka requests with drawn versions and options are those that the protocol
    // and the manual give, after the requests so far. Checked: protocols world, each response.
    safety("KafkaMatchesModel"),
];

pub(super) const MQTT: &[Invariant] = &[
    // The times in which two MQTT connections with one client id act do not overlap. A connection
    // to a persistent session acts from its CONNACK until the last SUBSCRIBE or QoS 2 message that
    // is accepted from it, or the publish of the last message that it receives. Checked: mqtt, each
    // such packet.
    safety("OneActingConnection"),
    // Within 60 s of the end of the workload, every connection whose session was taken over is
    // closed. Checked: final check under `--mqtt`.
    liveness("ReplacedConnectionCloses"),
    // After its first CONNACK, a persistent session is present on every node until it expires.
    // Checked: mqtt, each CONNACK, and the final list.
    safety("SessionSurvives"),
    // A session is gone after a clean start. After recovery, it is gone at the expiry that its
    // DISCONNECT set, or within 2 s of the expiry of a broken connection. No expired session is
    // left at the end. Checked: mqtt-fleet, each CONNACK, and the final list.
    // Exempt: An error of 250 ms in the sessions world. In a cluster, the plan's clock jumps and
    // drift, and the deadlines of clients that connect before it has recovered.
    // Exempt: 2 s more if the links lose or delay at least 3 % of their packets, as they still do
    // after healing.
    liveness("SessionExpires"),
    // A node disconnects no client for a silence of less than 1.5 keep-alives. After recovery, it
    // disconnects a silent one within 2 s more. Checked: mqtt-fleet, each visitor.
    // Exempt: The deadlines of clients that connect before the cluster has recovered.
    safety("KeepAliveHolds"),
    // A delivery has the QoS, retain flag and identifiers of the client's subscriptions at some
    // time since the publish. So nothing that is published after an UNSUBACK arrives, and nothing
    // queued before a clean start. Checked: mqtt-fleet, each delivery.
    safety("MqttFollowsSubscriptions"),
    // A message of QoS 0 arrives at most once, except as a retained message. Checked: mqtt-fleet,
    // each delivery.
    safety("MqttAtMostOnce"),
    // A persistent session receives every acknowledged message that was published after its SUBACK,
    // and so does some member of a shared subscription. A session that ends may miss the last
    // messages of a topic, but no earlier ones. Checked: mqtt, final check.
    // Exempt: In the sessions world, messages that have expired or were trimmed.
    safety("MqttAtLeastOnce"),
    // A QoS 2 subscription passes a QoS 2 message to the application at most once. Checked: mqtt,
    // each delivery.
    safety("MqttExactlyOnce"),
    // The first deliveries of one publisher's messages with one topic and QoS are in the order of
    // publishing. Checked: mqtt, each delivery.
    safety("MqttKeepsOrder"),
    // A QoS 2 subscription receives the will of a connection at most once. Checked: mqtt, each
    // will.
    safety("WillAtMostOnce"),
    // No will is published if the connection's normal DISCONNECT took effect, or while the
    // connection still acts. Checked: mqtt, each will, and each such packet.
    safety("WillOnlyAfterFailure"),
    // The will of a connection that ended without DISCONNECT arrives, unless it has a delay and the
    // session may have resumed. A will that lacks its grant arrives if the grant comes before the
    // session ends or resumes, and otherwise never. Checked: mqtt, final check.
    liveness("WillIsPublished"),
    // A will waits for its delay or the end of its session, and a resumption before that cancels
    // it. After recovery, it arrives within 5 s of being due. Checked: mqtt-fleet, each will.
    // Exempt: The same cases as for SessionExpires.
    // Exempt: On links that lose or delay at least 3 % of their packets, 2 s more for the delivery.
    safety("WillIsTimely"),
    // A subscriber receives no retained value whose replacement had its PUBACK before the
    // SUBSCRIBE, or has already arrived. A resent QoS 1 value may be stored again later. Checked:
    // mqtt, each value.
    safety("RetainedIsCurrent"),
    // Within 60 s of the end of the workload, a connected subscriber and a new one on each node
    // have the same retained values, which the last writes explain. Checked: mqtt, final check.
    liveness("RetainedConverges"),
    // The replies of the MQTT session task, its counters and the messages that it stores agree with
    // a model of each session. A refused update changes nothing, and an ended session leaves no
    // rows. Checked: sessions world, each reply, and at the end.
    // Exempt: A session whose connect or deletion had an unknown outcome, in all checks of the
    // sessions world. Its client takes a new id.
    safety("SessionMatchesModel"),
    // MQTT clients that draw their flags and properties get exactly the packets that the
    // specification and the manual give. Checked: protocols world, each packet and each step.
    safety("MqttMatchesModel"),
];

pub(super) const STREAMS: &[Invariant] = &[
    // A job's output topic has one message for each selected row, joined pair or window of a key. A
    // table's topic repeats no update. Checked: streams, final check.
    safety("JobResultsOnce"),
    // A job's results equal those of a batch evaluation over the stored input messages that are not
    // in its errors topic. For a table, the newest row of each key counts. A late row counts in
    // its open hopping windows. Checked: streams, final check.
    // Exempt: Where the order between partitions decides, the job world accepts each possible
    // result.
    safety("JobMatchesBatch"),
    // A job's errors topic has each undecodable or failed row once, with its reason and position.
    // Any other row in it is late, and appears once. A table that is replaced reads its input
    // again, and reports a row once for each statement. Checked: streams, final check.
    safety("JobErrorsOnce"),
    // An errors topic outside `_dead` has no payload, key or header of a row, and no text of its
    // error. Checked: job world, final check.
    safety("JobErrorsHideRows"),
    // A job that is replaced after its input was trimmed still reflects all messages: it keeps its
    // state, or the replacement is refused. Checked: job world, final check.
    safety("JobKeepsState"),
    // A job whose unread input was trimmed fails with the partition and the exact number of missed
    // messages, and reads nothing until it is resumed. The other checks then leave those messages
    // out. Checked: job world, after a trim.
    safety("JobReportsLoss"),
    // A row that is within the grace period of every earlier row of its partition is not late, also
    // behind another job. Checked: streams, final check.
    safety("TimelyRowIsNotLate"),
    // A key's rows keep their order through a topic that splits and merges: the writing job leaves
    // a barrier between its partitions, and the reading job obeys it. Checked: streams, final
    // check.
    safety("JobsKeepKeyOrder"),
    // A running job reports no watermark below an earlier one. Checked: streams, each status.
    safety("WatermarkNeverFalls"),
    // Once a table has read all of its input, lookups by key and by range, and a one-off query,
    // return the batch result. At any time, the rows of a table with one task are the batch result
    // at the positions that the lookup reports. Checked: streams, final check.
    safety("LookupMatchesBatch"),
    // The topic of a source connector has exactly the positions below its checkpoint, once each,
    // and in order within a partition. Checked: streams, final check.
    safety("SourceOnceInOrder"),
    // After the workload, with no 60 s without progress and within 10 minutes, every job exists,
    // runs and has no lag. It can then be dropped. Checked: final check under `--streams`.
    liveness("JobsDrain"),
    // No transaction of a sink leaves a row with an older change than it had. Checked: each write
    // under `--connectors`.
    safety("SinkNeverGoesBack"),
    // Each change of the source has one offset, and is in one object. Checked: each write under
    // `--connectors`.
    safety("SinkWritesOnce"),
    // A sink in mode `insert` adds no change twice. Checked: each write under `--connectors`.
    safety("SinkInsertsOnce"),
    // Simultaneous and interrupted redrives store each dead letter once, and lose none. A redrive
    // moves only the letters that it selects, and reports their number. Checked: final check, on
    // new machines, in one seed of six.
    safety("RedrivenOnce"),
    // In a compacted topic, no redriven copy follows a newer message of its key. Checked: after a
    // redrive under `--connectors`.
    safety("RedriveIsNewest"),
    // A copy that is redriven for one sink reaches no other. Checked: each write under
    // `--connectors`.
    safety("RedrivenToFailed"),
    // A sink writes no delayed message before it is due. Checked: each write under `--connectors`.
    safety("SinkWaitsUntilDue"),
    // A source's topic has every logged row, and tombstones for exactly the rows that each
    // truncation or reload removed. The source stops if a failover loses a published row. Checked:
    // final check under `--connectors`.
    // Exempt: A further tombstone for a row that is already gone, as after a split.
    safety("SourceMatchesTable"),
    // After the workload, with no 120 s without progress and within 10 minutes, the bucket and the
    // inserting sink have every change, and the table the newest of each row. Checked: final check
    // under `--connectors`.
    liveness("ConnectorsDrain"),
    // An id names one schema, even after a permanent deletion. No node reports an acknowledged id
    // as missing. Checked: each response under `--schemas`.
    safety("SchemaIdsAreStable"),
    // A subject never accepts two schemas that conflict, even through different nodes at once.
    // Checked: each registration under `--schemas`.
    safety("SchemaVersionsAreCompatible"),
    // A node that knows a topic's subject accepts no invalid message, and does not reject a valid
    // one under an acknowledged id. Checked: each publish under `--schemas`.
    safety("SchemasAreEnforced"),
    // Within 60 s of the end of the workload, the registry accepts a change and returns every
    // acknowledged schema. Checked: final check under `--schemas`.
    liveness("RegistryServes"),
];
