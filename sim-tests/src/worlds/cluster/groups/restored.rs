//! The workload's topics in a cluster that was restored from the object store.

use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, PartitionCommand,
};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::Offset;
use sprawl_io::handle::NodeHandle;

use super::{GroupWorkload, ORDERED, PLAIN, SEEKING, name};
use crate::invariants::groups::{
    BATCH_TOPIC, BatchTag, KEYED_TOPIC, TABLE_TOPIC, check_page, undeleted_offsets,
};
use crate::worlds::cluster::messaging::fetch;

/// Size of a fetch or a pull.
const PAGE: usize = 500;
const BACKOFF: Duration = Duration::from_millis(100);

impl GroupWorkload {
    /// Describes the first difference between the restored topics and those of the `archived` view.
    /// Does not return while a partition cannot be read or consumed.
    pub(crate) async fn compare_restored(
        &self,
        archived: &View,
        tombstone_retention: Duration,
        node: &NodeHandle,
    ) -> Option<String> {
        let view = node.view();
        let keyed = name(KEYED_TOPIC);
        for group in [ORDERED, SEEKING].map(|group| group.id()) {
            if view.settings.group(&group) != archived.settings.group(&group) {
                return Some(format!("the group {group} has other settings after the restore"));
            }
        }
        let topics = [KEYED_TOPIC, BATCH_TOPIC, TABLE_TOPIC];
        let all =
            || archived.partitions.values().filter(|one| topics.contains(&one.topic.as_str()));
        // Like a real client, this one reads partitions in parallel. The object store may be slow.
        let reads = all().map(|old| self.read_restored(node, old, tombstone_retention));
        let logs = join_all(reads).await;
        for (old, (records, end)) in all().zip(logs) {
            let Partition { topic, number, .. } = &**old;
            let is_at_rest = archived.settings.range_moves(topic).is_empty();
            if is_at_rest && view.key_range(topic, *number) != archived.key_range(topic, *number) {
                return Some(format!("{topic}/{number} has another key range after the restore"));
            }
            let history = self.checks.lock();
            let log = history.logs.messages(old.id);
            let name = format!("restored {topic}/{number}");
            check_page(&name, log, old.config.compaction, Offset(0)..end, &records, &self.findings);
            // A message of a pack does not show that its batch continues, but its key does.
            let is_inside_batch = |last: &Record| {
                last.is_continued()
                    || topic.as_str() == BATCH_TOPIC && BatchTag::continues_after(last)
            };
            if log.iter().take(end.0 as usize).next_back().is_some_and(is_inside_batch) {
                self.findings.violated("BatchIsAtomic", format!("{name} ends inside a batch"));
            }
        }
        for partition in view.partitions.values().filter(|one| one.topic == keyed) {
            consume(node, partition).await;
        }
        None
    }

    /// Like `read_all`, but a read that takes longer than the tombstone retention may return a
    /// value and miss its tombstone (rule O7). Such a value is left out if a second read shows that
    /// it is gone.
    async fn read_restored(
        &self,
        node: &NodeHandle,
        old: &Partition,
        tombstone_retention: Duration,
    ) -> (Vec<Record>, Offset) {
        let started = tokio::time::Instant::now();
        let (mut records, end) = read_all(node, old).await;
        let mut gone = undeleted_offsets(self.checks.lock().logs.messages(old.id), &records, end);
        if old.config.compaction && started.elapsed() > tombstone_retention && !gone.is_empty() {
            let (remaining, _) = read_all(node, old).await;
            for record in &remaining {
                gone.remove(&record.header().offset);
            }
            records.retain(|record| !gone.contains(&record.header().offset));
        }
        (records, end)
    }
}

/// Returns the messages of a partition, and its end offset.
async fn read_all(node: &NodeHandle, partition: &Partition) -> (Vec<Record>, Offset) {
    let mut all = Vec::new();
    let mut from = Offset(0);
    loop {
        let request = fetch(&partition.topic, partition.number, from, PAGE, Duration::ZERO);
        let Response::Fetched { records, next, end, .. } = node.request(request).await else {
            tokio::time::sleep(BACKOFF).await;
            continue;
        };
        all.extend(records);
        from = next;
        if next >= end {
            return (all, end);
        }
    }
}

/// Consumes the plain subscription until it has no lag in a partition. The partitions were archived
/// up to different times, and their barriers must still not block it.
async fn consume(node: &NodeHandle, partition: &Partition) {
    let subscription = PLAIN.id();
    let Some(created) = node.view().subscriptions.get(&subscription).map(|one| one.created) else {
        return;
    };
    let read =
        CursorCommand { subscription: subscription.clone(), created, action: CursorAction::Read };
    let topic = partition.topic.clone();
    let command = Command::Cursor(read);
    let read = Box::new(PartitionCommand { topic, partition: partition.number, of: None, command });
    loop {
        if let Response::Command(response) = node.request(Request::Command(read.clone())).await
            && matches!(*response, CommandResponse::Cursor(cursor) if cursor.lag == 0)
        {
            return;
        }
        tokio::time::sleep(BACKOFF).await;
        let pull = Request::pull(subscription.clone(), PAGE, BACKOFF);
        if let Response::Pulled(batch) = node.request(pull).await {
            let subscription = subscription.clone();
            let tokens = batch.iter().map(|one| one.token).collect();
            node.request(Request::Settle { subscription, tokens, settlement: Settlement::Ack })
                .await;
        }
    }
}
