//! Compares the aged node with an exact model, at the boundaries that random clients rarely hit.
//!
//! Each round writes, may purge and restart, waits for the eviction of its messages, and reads. No
//! fault overlaps with a request, so each outcome is known.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::command::{Command, PartitionCommand};
use sprawl_core::broker::log::{MarkerKind, PublishOptions, Record, TransactionMarker};
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::{Tier, TopicConfig};
use sprawl_core::ids::{KafkaProducer, Offset};
use sprawl_core::time::WallTime;

use super::topics::{PAYLOAD, batch_of};
use super::{AgeingWorld, MACHINE, ROUND, name};

/// Delayed messages, purges and a subscription.
const QUEUE: &str = "queue";
const WORKER: &str = "worker";
/// No message ids and no consumers, so that most segments end with a message.
const TIMELINE: &str = "timeline";
/// A compacted topic with transactions.
const ACCOUNTS: &str = "accounts";

/// A compacted topic whose subscription reads only in some rounds.
const CHANGES: &str = "changes";
const FOLLOWER: &str = "follower";

const ACCOUNT_KEYS: u64 = 4;
/// The longest delay ends in the next round.
const DELAY_MINUTES: [u64; 5] = [0, 0, 5, 5, 30];
/// The greatest difference between a due time in the model and in the node.
const DUE_TOLERANCE: Duration = Duration::from_secs(5);
const PULL_WAIT: Duration = Duration::from_secs(5);
/// More pulls than the queue needs to deliver each waiting message alone.
const PULLS_MAX: usize = 100;
/// The number of newest messages of a topic whose times are sought in each round.
const SOUGHT_MESSAGES: usize = 4;
/// The rounds between two reads of the changes.
const FOLLOWER_ROUNDS: u64 = 6;

#[derive(Default)]
struct QueueModel {
    start: Offset,
    /// The due time of each retained message that has not been delivered.
    waiting: BTreeMap<Offset, Duration>,
}

#[derive(Default)]
struct AccountsModel {
    /// The offset of the newest committed value of each key.
    newest: BTreeMap<u64, Offset>,
    aborted: BTreeSet<Offset>,
}

struct Transaction {
    producer: KafkaProducer,
    /// The key and the offset of each message.
    writes: Vec<(u64, Offset)>,
}

impl AgeingWorld {
    pub(super) fn run_probes(&mut self) -> Option<()> {
        if self.plan.probe_rounds == 0 {
            return Some(());
        }
        self.create_probed_topics()?;
        let mut queue = QueueModel::default();
        let mut accounts = AccountsModel::default();
        let mut unread_changes = BTreeSet::new();
        for round in 1..=self.plan.probe_rounds {
            for _ in 0..2 {
                unread_changes.insert(self.end_of(CHANGES));
                self.publish(CHANGES, Some(1), PAYLOAD)?;
            }
            self.fill_and_purge_queue(&mut queue)?;
            for _ in 0..self.world.rng.range(1, 3) {
                self.send_batch(TIMELINE, batch_of(None, self.wall()))?;
            }
            self.update_accounts(&mut accounts)?;
            let transaction = self.open_transaction()?;
            self.update_accounts(&mut accounts)?;
            if self.plan.restart_days.is_some() && self.world.rng.percent(50) {
                // This decides whether the restart after this one finds a recent checkpoint.
                self.world.plan.checkpoint_entries = self.world.rng.pick(&[1, 4, 4_096]);
                self.restart()?;
            }
            self.drain_queue(&mut queue)?;

            self.world.advance(ROUND)?;
            self.check_purged_entries(&queue);
            if round.is_multiple_of(FOLLOWER_ROUNDS) {
                self.read_changes(&mut unread_changes)?;
            }
            self.end_transaction(transaction, &mut accounts)?;
            self.drain_queue(&mut queue)?;
            self.check_accounts(&accounts)?;
            self.check_seeks(TIMELINE)?;
            self.check_seeks(QUEUE)?;
        }
        Some(())
    }

    fn create_probed_topics(&mut self) -> Option<()> {
        // The segments of such a topic are evicted right after their upload.
        let pinned = self.world.plan.archive.is_some().then_some(Tier::Cloud);
        let config = TopicConfig { retention: None, pinned, ..TopicConfig::default() };
        self.create_topic(QUEUE, config.clone())?;
        self.create_topic(TIMELINE, config.clone())?;
        let compacted = TopicConfig { compaction: true, ..config };
        self.create_topic(ACCOUNTS, compacted.clone())?;
        self.create_topic(CHANGES, compacted)?;
        for (id, topic) in [(WORKER, QUEUE), (FOLLOWER, CHANGES)] {
            self.commit(Change::Subscribe {
                id: name(id),
                topics: vec![name(topic)],
                from: StartFrom::Earliest,
                delivery: Box::default(),
                at: self.wall(),
                group: None,
                creatable: None,
            })?;
        }
        Some(())
    }

    /// Checks that the subscription of the compacted topic receives every change.
    fn read_changes(&mut self, unread: &mut BTreeSet<Offset>) -> Option<()> {
        for _ in 0..PULLS_MAX {
            let offsets = self.pull_and_acknowledge(FOLLOWER, PULL_WAIT)?;
            if offsets.is_empty() {
                break;
            }
            unread.retain(|offset| !offsets.contains(offset));
        }
        if let Some(offset) = unread.first() {
            let detail = format!("topic {CHANGES} lost offset {offset} before it was delivered");
            self.world.findings.violated("CompactionWaitsForCursors", detail);
        }
        Some(())
    }

    /// Checks that the disk no longer has the messages that were purged a round ago.
    fn check_purged_entries(&mut self, queue: &QueueModel) {
        let disk = &self.world.nodes[MACHINE].disk;
        let first_end = disk.end_of_first_message(self.partition_of(QUEUE));
        if let Some(end) = first_end.filter(|end| *end <= queue.start) {
            let detail = format!(
                "topic {QUEUE} starts at {}, but the disk has a message before offset {end}",
                queue.start
            );
            self.world.findings.violated("PurgedLeavesTheDisk", detail);
        }
    }

    fn fill_and_purge_queue(&mut self, queue: &mut QueueModel) -> Option<()> {
        let first = self.end_of(QUEUE);
        for _ in 0..self.world.rng.range(3, 8) {
            let delay = Duration::from_secs(60 * self.world.rng.pick(&DELAY_MINUTES));
            queue.waiting.insert(self.end_of(QUEUE), self.world.now + delay);
            let options = PublishOptions { delay, ..PublishOptions::default() };
            self.publish_with(QUEUE, None, PAYLOAD, options)?;
        }
        if self.world.rng.percent(25) {
            self.drain_queue(queue)?;
        }
        if self.world.rng.percent(70) {
            let end = self.end_of(QUEUE);
            let below = Offset(self.world.rng.range(first.0, end.0));
            self.request(Request::Trim { topic: name(QUEUE), partition: 0, of: None, below })?;
            queue.start = below;
            queue.waiting = queue.waiting.split_off(&below);
        }
        Some(())
    }

    /// Checks that the subscription receives exactly the retained messages that are due. It may
    /// receive one again, because a restart can lose an acknowledgement.
    fn drain_queue(&mut self, queue: &mut QueueModel) -> Option<()> {
        let started = self.world.now;
        for _ in 0..PULLS_MAX {
            let offsets = self.pull_and_acknowledge(WORKER, PULL_WAIT)?;
            if offsets.is_empty() {
                break;
            }
            for offset in offsets {
                if offset < queue.start {
                    let detail = format!("topic {QUEUE} delivered the purged offset {offset}");
                    self.world.findings.violated("PurgedMeansGone", detail);
                }
                let due = queue.waiting.remove(&offset).unwrap_or_default();
                let early = due.saturating_sub(self.world.now);
                if early > DUE_TOLERANCE {
                    let detail = format!("topic {QUEUE} delivered offset {offset} {early:?} early");
                    self.world.findings.violated("NotBeforeDelay", detail);
                }
            }
        }
        for (offset, due) in &queue.waiting {
            let late = started.saturating_sub(*due);
            if late > DUE_TOLERANCE {
                let detail = format!(
                    "topic {QUEUE} starts at {}, but does not deliver offset {offset}, which has \
                     been due for {late:?}",
                    queue.start
                );
                self.world.findings.violated("AtLeastOnce", detail);
            }
        }
        Some(())
    }

    fn update_accounts(&mut self, accounts: &mut AccountsModel) -> Option<()> {
        for _ in 0..self.world.rng.range(0, 2) {
            let key = self.world.rng.range(1, ACCOUNT_KEYS);
            accounts.newest.insert(key, self.end_of(ACCOUNTS));
            self.publish(ACCOUNTS, Some(key), PAYLOAD)?;
        }
        Some(())
    }

    fn open_transaction(&mut self) -> Option<Transaction> {
        let producer = KafkaProducer { id: self.world.next_number(), epoch: 0 };
        self.send_marker(producer, MarkerKind::Begin)?;
        let mut writes = Vec::new();
        for sequence in 0..self.world.rng.range(1, 3) {
            let key = self.world.rng.range(1, ACCOUNT_KEYS);
            writes.push((key, self.end_of(ACCOUNTS)));
            let mut batch = batch_of(Some(key), self.wall());
            batch.producer = Some((producer, sequence as u32));
            batch.is_transactional = true;
            self.send_batch(ACCOUNTS, batch)?;
        }
        Some(Transaction { producer, writes })
    }

    fn end_transaction(
        &mut self,
        transaction: Transaction,
        accounts: &mut AccountsModel,
    ) -> Option<()> {
        let kind = self.world.rng.pick(&[MarkerKind::Commit, MarkerKind::Abort]);
        for (key, offset) in transaction.writes {
            if kind == MarkerKind::Commit {
                let newest = accounts.newest.entry(key).or_default();
                *newest = offset.max(*newest);
            } else {
                accounts.aborted.insert(offset);
            }
        }
        self.send_marker(transaction.producer, kind)
    }

    /// Acts as the coordinator, whose timeout would end a transaction within the round.
    fn send_marker(&mut self, producer: KafkaProducer, kind: MarkerKind) -> Option<()> {
        let command =
            Command::Marker { marker: TransactionMarker { producer, number: 1, kind }, peer: None };
        let command = PartitionCommand { topic: name(ACCOUNTS), partition: 0, of: None, command };
        self.request(Request::Command(Box::new(command))).map(drop)
    }

    fn check_accounts(&mut self, accounts: &AccountsModel) -> Option<()> {
        let records = self.read_from(ACCOUNTS, Offset(0))?;
        let found: BTreeSet<Offset> = records.iter().map(|one| one.header().offset).collect();
        if let Some(offset) = found.intersection(&accounts.aborted).next() {
            let detail = format!("a read of topic {ACCOUNTS} returned the aborted offset {offset}");
            self.world.findings.violated("ReadsOnlyCommitted", detail);
        }
        for (key, offset) in &accounts.newest {
            if !found.contains(offset) {
                let detail = format!(
                    "topic {ACCOUNTS} lacks offset {offset}, the last committed value of key {key}"
                );
                self.world.findings.violated("CompactionKeepsNewest", detail);
            }
        }
        Some(())
    }

    /// Seeks to the exact times of some messages, and to the millisecond after each.
    fn check_seeks(&mut self, topic: &str) -> Option<()> {
        let records = self.read_from(topic, Offset(0))?;
        let times: Vec<WallTime> = records.iter().map(|one| one.header().time).collect();
        if times.is_empty() {
            return Some(());
        }
        let random = self.world.rng.pick(&times);
        for time in times.into_iter().rev().take(SOUGHT_MESSAGES).chain([random]) {
            self.check_seek(topic, time, &records)?;
            self.check_seek(topic, WallTime(time.0 + 1), &records)?;
        }
        Some(())
    }

    fn check_seek(&mut self, topic: &str, at: WallTime, retained: &[Record]) -> Option<()> {
        let response = self.request(Request::Fetch {
            topic: name(topic),
            partition: 0,
            from: FetchFrom::Time(at),
            count_max: 1,
            wait: Duration::ZERO,
        })?;
        let Response::Fetched { records, next, .. } = &response else {
            return self.unexpected(response);
        };
        let found = records.first().map_or(*next, |one| one.header().offset);
        let first = retained.iter().map(Record::header).find(|header| header.time >= at);
        let expected = first.map_or(self.end_of(topic), |header| header.offset);
        if found != expected {
            let detail = format!(
                "a seek to {} ms in topic {topic} returned offset {found} instead of {expected}",
                at.0
            );
            let invariant = if found > expected { "NoSkip" } else { "MonotonicPoll" };
            self.world.findings.violated(invariant, detail);
        }
        Some(())
    }
}
