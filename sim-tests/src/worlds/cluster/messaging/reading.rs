//! Readers that fetch during the workload, and the final read-back. A message that was read must
//! keep its offset, and an acknowledged message must be readable through any node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::broker::status::PartitionStatus;
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_io::handle::NodeHandle;
use tokio::time::Instant;

use super::attributes::now_ms;
use super::{MessageHistory, RESPONSE_TIMEOUT, TOPICS, topic};
use crate::invariants::{MessagePosition, OffsetsById, PublishHistory, check_pipeline, wording};
use crate::plan::SimRng;
use crate::worlds::cluster::machine::Machine;

/// Size of a fetch during the workload, and its longest wait for the first message.
const FETCH_COUNT: usize = 20;
const FETCH_WAIT_MS_MAX: u64 = 500;
/// Size of a fetch in the final read-back.
const PAGE: usize = 500;

impl MessageHistory {
    /// Reads until the workload stops. Each fetch continues at the topic's last position, or
    /// rereads from an earlier one.
    pub(crate) async fn run_reader(self, pause_ms: u64, mut rng: SimRng) {
        let mut next: BTreeMap<TopicName, Offset> = BTreeMap::new();
        loop {
            tokio::time::sleep(Duration::from_millis(rng.range(1, pause_ms * 2))).await;
            if self.endpoints.is_closed() {
                return;
            }
            let topic = topic(rng.range(0, TOPICS - 1));
            let known = next.get(&topic).copied().unwrap_or_default();
            let from = if rng.percent(20) { Offset(rng.range(0, known.0)) } else { known };
            let wait = Duration::from_millis(rng.range(0, FETCH_WAIT_MS_MAX));
            let node = self.endpoints.pick(&mut rng).and_then(|machine| machine.handle());
            let Some(node) = node else { continue };
            let request = fetch(&topic, 0, from, FETCH_COUNT, wait);
            let asked_ms = now_ms();
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, node.request(request)).await;
            let Ok(Response::Fetched { records, partition, next: next_offset, .. }) = response
            else {
                continue;
            };
            let mut found = OffsetsById::new();
            for record in &records {
                self.check_record(&topic, partition, record, asked_ms, &mut found);
            }
            self.lock().on_read(&topic, partition, found, &self.findings);
            next.insert(topic, next_offset.max(known));
        }
    }

    /// Reads every partition through two nodes, and checks it against the history. Skips the topics
    /// in `gone`, whose replicas were all destroyed.
    pub(crate) async fn verify_all(
        &self,
        live: &[(Machine, NodeHandle)],
        gone: &BTreeSet<TopicName>,
        limit: Duration,
    ) {
        while self.lock().busy > 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let Some((_, any)) = live.first() else { return };
        let view = any.view();
        let mut found: BTreeMap<(TopicName, u32), OffsetsById> = BTreeMap::new();
        let mut trusted = BTreeMap::new();
        for (turn, partition) in view.partitions.values().enumerate() {
            if !partition.topic.as_str().starts_with("mail.") || gone.contains(&partition.topic) {
                continue;
            }
            let mut reads = Vec::new();
            for (machine, node) in [&live[turn % live.len()], &live[(turn + 1) % live.len()]] {
                let read = self.read(node, &partition.topic, partition.number, limit).await;
                let Some(read) = read else {
                    let topic = &partition.topic;
                    let number = machine.number;
                    let stands = describe_partition(live, partition).await;
                    let detail =
                        format!("failed to read '{topic}' through machine {number}: {stands}");
                    return self.findings.violated("EveryRequestResolves", detail);
                };
                reads.push(read);
            }
            PublishHistory::check_reads_agree(
                &partition.topic,
                partition.number,
                &reads[0],
                &reads[1],
                &self.findings,
            );
            let position = (partition.topic.clone(), partition.number);
            trusted.extend(self.observer.trusted_at(partition.id).map(|at| (position.clone(), at)));
            found.insert(position, reads.swap_remove(0));
        }
        let mut sent = self.lock();
        sent.outcomes = sent.compare(&found, &trusted, gone, &self.findings);
        sent.found = found;
        sent.trusted = trusted;
        check_pipeline(&sent.pipelined, &sent, &self.findings);
    }

    /// Whether retention may remove a topic's older messages.
    pub(crate) fn may_remove(&self, topic: &TopicName) -> bool {
        self.lock().trimmed.contains(topic)
    }

    /// Whether a topic's retention keeps only its newest message.
    pub(crate) fn is_aged(&self, topic: &TopicName) -> bool {
        self.lock().aged.contains(topic)
    }

    /// Whether a message was acknowledged at this position, or has an unknown outcome.
    pub(crate) fn may_be_stored_at(&self, id: &str, position: &MessagePosition) -> bool {
        let sent = self.lock();
        sent.stored.get(id).map_or(sent.unknown.contains(id), |(stored, _)| stored == position)
    }

    /// Reads a whole partition through a node. Returns `None` on a permanent error, or after
    /// `limit` without progress. Messages whose TTL ends during the run are checked and left out.
    pub(crate) async fn read(
        &self,
        node: &NodeHandle,
        topic: &TopicName,
        partition: u32,
        limit: Duration,
    ) -> Option<OffsetsById> {
        let mut progressed = Instant::now();
        let mut all = OffsetsById::new();
        let mut from = Offset(0);
        while progressed.elapsed() < limit {
            let request = fetch(topic, partition, from, PAGE, Duration::ZERO);
            let asked_ms = now_ms();
            match tokio::time::timeout(limit, node.request(request)).await {
                Ok(Response::Fetched { records, next, start, end, .. }) => {
                    for record in records {
                        self.check_record(topic, partition, &record, asked_ms, &mut all);
                    }
                    if self.may_remove(topic) {
                        // Retention may have advanced since the previous page.
                        all.retain(|_, at| *at >= start);
                    }
                    if next > from {
                        from = next;
                        progressed = Instant::now();
                    }
                    if next >= end {
                        self.lock().finish_read(topic, partition, &mut all, &self.findings);
                        return Some(all);
                    }
                }
                // Retry until the partition is ready or the limit is reached.
                Ok(
                    Response::Refused(
                        Refused::NotReady
                        | Refused::NoTopic(_)
                        | Refused::Damaged(_)
                        | Refused::Overloaded(_),
                    )
                    | Response::Unknown,
                ) => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                Ok(
                    Response::Refused(_)
                    | Response::Published { .. }
                    | Response::Batch(_)
                    | Response::Trimmed { .. }
                    | Response::Command(_)
                    | Response::Pulled(_)
                    | Response::Settled { .. }
                    | Response::Available(_)
                    | Response::Described(_),
                )
                | Err(_) => return None,
            }
        }
        None
    }
}

/// Builds a fetch request for a partition, starting at `from`.
pub(crate) fn fetch(
    topic: &TopicName,
    partition: u32,
    from: Offset,
    count_max: usize,
    wait: Duration,
) -> Request {
    Request::Fetch {
        topic: topic.clone(),
        partition,
        from: FetchFrom::offset(from),
        count_max,
        wait,
    }
}

/// Describes a partition's state in the metadata and on its replicas, for violation reports.
pub(crate) async fn describe_partition(
    live: &[(Machine, NodeHandle)],
    partition: &Partition,
) -> String {
    let Partition { id, epoch, version, leader, frozen, .. } = partition;
    let mut text = format!(
        "partition {id}, epoch {epoch}, version {version}, leader {leader}, {}, frozen {frozen}",
        wording::replicas(partition)
    );
    for (machine, node) in live {
        let status = node.describe().await.unwrap_or_default();
        let held = status.iter().flat_map(|shard| &shard.partitions);
        for held in held.filter(|held| held.partition == *id) {
            let number = machine.number;
            let disk = node.identity().disk;
            let PartitionStatus { epoch, serving, persisted, commit, followers, .. } = held;
            let followers = followers.iter().map(|one| {
                let state = if one.is_streaming { "streaming" } else { "not streaming" };
                format!("{} at entry {} ({state})", one.disk, one.held)
            });
            text += &format!(
                "; machine {number} is {disk}: epoch {epoch}, serving {serving}, commit {commit} \
                 of {persisted}, followers {}",
                wording::list(followers)
            );
        }
    }
    text
}
