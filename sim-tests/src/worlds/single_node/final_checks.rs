//! The final checks of a single-node run: reads every topic back, lets the subscriptions drain, and
//! checks the client history against the invariants.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::ids::TopicName;

use super::World;
use crate::client::{HttpClient, RunPhase};
use crate::invariants::{
    Findings, ReadBack, check_messages, check_numbers, check_published, check_removals,
    check_seeks, check_skipped, check_subscriptions,
};
use crate::{client, history};

/// Maximum time for the subscriptions to drain.
const DRAIN_LIMIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum time for which objects of deleted topics may remain in the object store. Garbage
/// collection starts within 20 seconds, and removes one partition at a time.
const GC_LIMIT: Duration = Duration::from_secs(120);

/// Maximum duration of a pull, under any fault.
const PULL_LIMIT: Duration = Duration::from_secs(45);

/// The messages read back, by topic.
type ReadBackByTopic = BTreeMap<u32, ReadBack>;

impl World {
    /// Whether a fault corrupted the only replica of a topic.
    pub(super) fn is_corrupt(&self, topic: u32) -> bool {
        self.is_corrupt_by_name(&client::topic_name(topic))
    }

    fn is_corrupt_by_name(&self, name: &str) -> bool {
        let name = name.parse::<TopicName>().expect("the topic name is valid");
        let view = self.ctx.trace.view();
        let mut ranges = view.topics.get(&name).into_iter().flat_map(|found| &found.partitions);
        ranges.any(|range| self.disk.lock().damage_log.is_corrupt(range.partition))
    }

    pub(super) async fn final_checks(&mut self) {
        // Wait for the publishers' last retries, to which no recovery limit applies.
        for publisher in std::mem::take(&mut self.publishers) {
            publisher.await.expect("publishers are not killed");
        }
        while self.ctx.history().published.values().any(|message| message.in_flight > 0) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if let Some(client) = self.memory_client.clone() {
            let check = self.verifier.spawn(client.verify(vec![self.pressed_node()]));
            check.await.expect("the verifier is not killed");
        }
        let read_back = self.read_back().await;
        self.drain(&read_back).await;
        self.ctx.set_phase(RunPhase::Finished);
        let findings = &self.ctx.findings;
        if let Some(stuck) = self.ctx.trace.stuck_pull(PULL_LIMIT) {
            findings.violated("EveryRequestResolves", stuck);
        }
        let history = self.ctx.history();
        for (id, message) in &history.published {
            let is_replaced = findings.lock().log.is_replaced(id);
            if !is_replaced {
                check_published(id, message, findings);
            }
        }
        check_messages(&history, &read_back, findings);
        check_numbers(&history, &read_back, findings);
        check_subscriptions(&history, &read_back, self.ctx.now_ms(), findings);
        check_skipped(&history, findings);
        check_seeks(&history, |topic| self.is_corrupt(topic), findings);
        check_removals(&history, findings);
        drop(history);
        self.count_activity(&read_back);
    }

    /// Checks `NothingIsLeftBehind`: the objects of deleted topics are eventually removed, even if
    /// the object store failed at the time of the deletion.
    pub(super) async fn check_no_orphans(&self) {
        let Some(object_store) = &self.object_store else { return };
        let started = tokio::time::Instant::now();
        while let Some(name) = object_store.find_orphan(&self.ctx.trace.view()) {
            if started.elapsed() > GC_LIMIT {
                let detail =
                    format!("object {name} of a deleted topic still exists after {GC_LIMIT:?}");
                return self.ctx.findings.violated("NothingIsLeftBehind", detail);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads all topics.
    async fn read_back(&self) -> ReadBackByTopic {
        let mut read_back = BTreeMap::new();
        for topic in 0..self.plan.topics {
            let ctx = self.ctx.clone();
            let read = async move { client::read_back(&ctx, topic).await };
            let read = self.verifier.spawn(read).await.expect("the verifier is not killed");
            if !read.unreadable.is_empty() && !self.is_corrupt(topic) {
                let detail =
                    format!("the node reports topic {topic} as corrupt, but no fault corrupted it");
                self.ctx.findings.violated("NothingAckedIsLost", detail);
            }
            read_back.insert(topic, read);
        }
        read_back
    }

    /// Waits until the subscriptions have received every message that was read back, for at most
    /// `DRAIN_LIMIT`.
    async fn drain(&mut self, read_back: &ReadBackByTopic) {
        let started = tokio::time::Instant::now();
        loop {
            self.poll_topics().await;
            if self.is_drained(read_back) {
                return;
            }
            if started.elapsed() > DRAIN_LIMIT {
                let detail =
                    format!("a subscription is still missing messages after {DRAIN_LIMIT:?}");
                return self.ctx.findings.violated("GroupsDrain", detail);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads new dead letters, and the current start offset of each topic.
    async fn poll_topics(&mut self) {
        for topic in 0..self.plan.topics {
            if self.is_corrupt_by_name(&client::dead_letters_name(topic)) {
                self.ctx.history().dead_letters.mark_corrupt(topic);
            }
            let ctx = self.ctx.clone();
            let from = self.dead_letter_offsets.get(&topic).copied();
            let poll = async move {
                client::refresh_start_offset(&ctx, topic).await;
                let mut http = HttpClient::default();
                client::read_dead_letters(&ctx, &mut http, topic, from.unwrap_or(0)).await.0
            };
            let next = self.verifier.spawn(poll).await.expect("the verifier is not killed");
            self.dead_letter_offsets.insert(topic, next);
        }
    }

    fn is_drained(&self, read_back: &ReadBackByTopic) -> bool {
        let findings = Findings::default();
        check_subscriptions(&self.ctx.history(), read_back, self.ctx.now_ms(), &findings);
        findings.violations().is_empty()
    }

    /// Counts the activity that no client counts: expiry, filtering, retention and dead-lettering.
    fn count_activity(&self, read_back: &ReadBackByTopic) {
        let mut history = self.ctx.history();
        let mut expired = 0;
        let mut filtered = 0;
        let mut retention_removed = 0;
        for message in history.published.values() {
            let Some((_, offset)) = message.position() else { continue };
            let read = read_back.get(&message.topic);
            let is_expired =
                message.expires_by().zip(read).is_some_and(|(by, read)| by < read.at_ms);
            let of_topic =
                history.subscribed.values().filter(|one| one.topics.contains(&message.topic));
            let unwanted = of_topic.filter(|one| !one.matches_filter(&message.attributes));
            let removed = offset < history.start_of(message.topic);
            let purged = history.purged.get(&message.topic).is_some_and(|at| offset < *at);
            expired += u64::from(is_expired);
            filtered += unwanted.count() as u64;
            retention_removed += u64::from(removed && !purged);
        }
        let dead_lettered = history.dead_letters.len() as u64;
        let counted = [
            (history::EXPIRED, expired),
            (history::FILTERED, filtered),
            (history::REMOVED_BY_RETENTION, retention_removed),
            (history::DEAD_LETTERED, dead_lettered),
        ];
        counted.into_iter().for_each(|(kind, times)| history.count(kind, times));
    }
}
