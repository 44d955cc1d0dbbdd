//! The checks after the workload has stopped: progress, promises about time, and the final logs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::messages::DescribeGroupsRequest;
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::protocol::StrBytes;

use super::client::{BACKOFF_MS, Client};
use super::processors::{PROCESSORS, VANISHING_SLOT, coordinator};
use super::{INPUT, KafkaWorkload};
use crate::invariants::kafka::{FetchedRecord, RESULTS, Reader, TABLE, TopicPartition};
use crate::invariants::wording::{list, topic_partition};
use crate::time::elapsed;

/// Time that the compaction before the read-back gets.
const COMPACTION_WAIT: Duration = Duration::from_secs(3);
/// Time that a coordinator gets beyond a timeout, to load its table and to send its markers.
const TIMEOUT_SLACK: Duration = Duration::from_secs(3);
/// Time within which a small topic is compacted: a round waits 10 s for more messages, and then 2 s
/// for readers. One that has just begun does not cover the latest messages.
const COMPACTION_LIMIT: Duration = Duration::from_secs(18);
/// Mean pause between two reads of a whole log.
const REREAD_MS: u64 = 500;

/// A promise about time. A new leader or coordinator starts its timers again, so the time counts
/// from the last change of a partition that the promise depends on.
struct Deadline {
    limit: Duration,
    since: Duration,
    /// The sum of the partitions' versions at `since`.
    versions: u64,
}

impl Deadline {
    fn new(limit: Duration) -> Self {
        Self { limit, since: elapsed(), versions: 0 }
    }

    /// Whether the promise must be kept by now. Call it before the request that finds out.
    fn has_passed(&mut self, workload: &KafkaWorkload) -> bool {
        let view = workload.observer.newest_view();
        let partitions = view.partitions.values();
        let used = partitions
            .filter(|one| one.topic.is_internal() || one.topic.as_str().starts_with("kafka."));
        let versions = used.map(|one| one.version).sum();
        if versions != self.versions {
            self.versions = versions;
            self.since = elapsed();
        }
        workload.plan.has_deadlines() && elapsed() > self.since + self.limit
    }
}

impl Client {
    /// Waits for all transactions to end and all consumers to catch up, and checks all offsets and
    /// records.
    pub(super) async fn read_back(mut self) {
        self.await_transactions().await;
        for producer in 0..self.shared.plan.transactional_ids {
            while !self.check_stable_offset(producer).await {
                self.wait_while_violated(
                    "TransactionsEnd",
                    "a producer's group has no stable offset",
                )
                .await;
            }
        }
        while !self.check_group_offset().await {
            self.wait_while_violated("TransactionsEnd", "the members' group has no stable offset")
                .await;
        }
        if self.shared.plan.shares_topics && !self.shared.has_object_store {
            self.await_compaction().await;
        }
        self.request_compaction();
        tokio::time::sleep(COMPACTION_WAIT).await;
        let mut logs = BTreeMap::new();
        for partition in self.shared.partitions() {
            logs.insert(partition, self.read_log(partition).await);
        }
        self.shared.state().records.check_logs(&logs, &self.shared.findings);
        if self.shared.plan.processors > 0 {
            self.check_processors().await;
        }
        if self.shared.plan.shares_topics {
            self.check_other_readers().await;
        }
        self.check_scratch_topics().await;
        self.drain_share_group().await;
    }

    /// Checks AbandonedTransactionTimesOut. Every transaction with records has begun by now.
    pub(super) async fn await_transactions(&mut self) {
        let timeout = Duration::from_millis(self.shared.plan.transaction_timeout_ms);
        let mut deadline = Deadline::new(timeout + TIMEOUT_SLACK);
        for partition in self.shared.partitions().into_iter().filter(|one| *one != INPUT) {
            let name = topic_partition(partition);
            let awaited = format!("the last stable offset of {name} stays below the end");
            self.shared.on_progress(format!("transactions of {name}"), 0);
            loop {
                let is_late = deadline.has_passed(&self.shared);
                match self.fetch(partition, 0).await {
                    Some(page) if page.stable >= page.end => break,
                    Some(_) if is_late => {
                        let detail =
                            format!("{awaited} for longer than the timeout of {timeout:?}");
                        self.shared.findings.violated("AbandonedTransactionTimesOut", detail);
                    }
                    Some(_) | None => {}
                }
                self.wait_while_violated("TransactionsEnd", &awaited).await;
            }
        }
    }

    /// Checks SupersededRecordsGo. Nothing requests a compaction meanwhile.
    async fn await_compaction(&mut self) {
        let mut deadline = Deadline::new(COMPACTION_LIMIT);
        loop {
            let is_late = deadline.has_passed(&self.shared);
            let log = self.read_log((TABLE, 0)).await;
            let Some(offset) = self.shared.state().records.first_superseded(&log) else {
                return self.shared.count("unrequested compactions", 1);
            };
            self.shared.on_progress("compaction".to_owned(), offset);
            let detail = format!("the superseded record at {offset} of {TABLE} stays");
            if is_late {
                let detail = format!("{detail} for longer than {COMPACTION_LIMIT:?}");
                return self.shared.findings.violated("SupersededRecordsGo", detail);
            }
            self.wait_while_violated("SupersededRecordsGo", &detail).await;
            self.pause(REREAD_MS).await;
        }
    }

    /// Checks SilentMemberIsEvicted for a processor that has just sent its last heartbeat.
    pub(super) async fn await_eviction(&mut self, member: &StrBytes) {
        let timeout = Duration::from_millis(self.processor_group().session_timeout_ms as u64);
        let mut deadline = Deadline::new(timeout + TIMEOUT_SLACK);
        loop {
            let is_late = deadline.has_passed(&self.shared);
            if let Some(group) = self.describe_processors().await {
                if group.members.iter().all(|one| one.member_id != *member) {
                    return self.shared.count("evictions timed", 1);
                }
                if is_late {
                    let detail = format!("member {member} outlives its session of {timeout:?}");
                    return self.shared.findings.violated("SilentMemberIsEvicted", detail);
                }
            }
            self.pause(BACKOFF_MS * 2).await;
        }
    }

    /// Checks KafkaGroupSettles and ProcessedExactlyOnce.
    async fn check_processors(&mut self) {
        while let Err(awaited) = self.processors_have_settled().await {
            self.wait_while_violated("KafkaGroupSettles", &awaited).await;
        }
        let results = self.read_log((RESULTS, 0)).await;
        let state = self.shared.state();
        let inputs = PROCESSORS.partitions.iter().flat_map(|one| state.records.committed(*one));
        let due: BTreeSet<u64> = inputs.collect();
        Reader::Processors.check_copies(&due, &results, &self.shared.findings);
    }

    /// The error says why the group is not stable with exactly its live members, which own every
    /// partition once and have committed its end.
    async fn processors_have_settled(&mut self) -> Result<(), String> {
        let group = self.describe_processors().await.ok_or("the group cannot be described")?;
        let slots = self.shared.plan.processors;
        let (live, is_complete) = {
            let state = &self.shared.state().processors;
            let is_complete = state.has_evicted == (slots > VANISHING_SLOT)
                && state.live.len() as u64 + u64::from(state.has_evicted) == slots;
            (BTreeSet::from_iter(state.live.values().cloned()), is_complete)
        };
        let members = BTreeSet::from_iter(group.members.iter().map(|one| one.member_id.clone()));
        if group.group_state.as_str() != "Stable" || members != live || !is_complete {
            let state = group.group_state;
            let members = list(&members);
            let live = list(&live);
            return Err(format!("the group is {state} with {members}, but {live} take part"));
        }
        let assignments = group.members.into_iter().map(|one| one.member_assignment);
        let assignments = assignments.filter_map(|data| PROCESSORS.decode_assignment(data));
        let mut owned: Vec<_> = assignments.flat_map(|(partitions, _)| partitions).collect();
        owned.sort_unstable();
        if owned != PROCESSORS.partitions {
            let owned = list(owned.into_iter().map(topic_partition));
            return Err(format!("the members of the stable group own {owned}"));
        }
        for &partition in PROCESSORS.partitions {
            let offset = self.stable_offset(PROCESSORS.name, partition).await;
            let name = topic_partition(partition);
            let offset = offset.ok_or(format!("{name} has no stable offset"))?.max(0);
            self.shared.on_progress(format!("group in {name}"), offset);
            if self.fetch(partition, offset).await.is_none_or(|page| offset < page.end) {
                return Err(format!("the group stays at offset {offset} of {name}"));
            }
        }
        Ok(())
    }

    async fn describe_processors(&mut self) -> Option<DescribedGroup> {
        let request = DescribeGroupsRequest::default().with_groups(vec![PROCESSORS.id()]);
        self.attempt(&coordinator(), &request).await?.groups.pop()
    }

    /// Reads a partition up to its end.
    pub(super) async fn read_log(&mut self, partition: TopicPartition) -> Vec<FetchedRecord> {
        let name = topic_partition(partition);
        let mut log = Vec::new();
        let mut from = 0;
        loop {
            if let Some(page) = self.fetch(partition, from).await {
                log.extend(page.records);
                from = page.next;
                self.shared.on_progress(format!("reader of {name}"), from);
                if from >= page.end {
                    return log;
                }
            }
            let awaited = format!("a committed reader stays at offset {from} of {name}");
            self.wait_while_violated("TransactionsEnd", &awaited).await;
        }
    }

    /// Records the invariant that fails if the read-back gets no further, and backs off.
    pub(super) async fn wait_while_violated(&mut self, invariant: &'static str, awaited: &str) {
        self.shared.state().awaited = Some((invariant, awaited.to_owned()));
        self.pause(BACKOFF_MS).await;
    }
}
