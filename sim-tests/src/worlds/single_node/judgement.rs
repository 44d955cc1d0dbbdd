//! The final checks of a single-node run: reads every topic back, lets the subscriptions drain, and
//! checks the client history against the invariants.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::ids::TopicName;

use super::World;
use crate::client::{Http, Phase};
use crate::invariants::{
    Findings, ReadBack, check_messages, check_numbers, check_published, check_removals,
    check_skipped, check_sought, check_subscriptions,
};
use crate::{client, history};

/// Maximum time for the subscriptions to drain.
const DRAIN_LIMIT: Duration = Duration::from_secs(60);
const LOOK_PAUSE: Duration = Duration::from_millis(500);

/// Maximum time for which objects of deleted topics may remain in the object store. Garbage
/// collection starts within 20 seconds, and removes one partition at a time.
const TIDY_LIMIT: Duration = Duration::from_secs(120);

/// Maximum duration of a pull, under any fault.
const PULL_LIMIT: Duration = Duration::from_secs(45);

/// The messages read back, by topic.
type Back = BTreeMap<u32, ReadBack>;

impl World {
    /// Whether a fault corrupted the only replica of a topic.
    pub(super) fn is_damaged(&self, topic: u32) -> bool {
        self.is_named_damaged(&client::topic_name(topic))
    }

    fn is_named_damaged(&self, name: &str) -> bool {
        let name = name.parse::<TopicName>().expect("the topic name is valid");
        let view = self.shared.trace.view();
        let mut ranges = view.topics.get(&name).into_iter().flat_map(|found| &found.partitions);
        ranges.any(|range| self.disk.lock().atlas.is_damaged(range.partition))
    }

    pub(super) async fn judge(&mut self) {
        // Wait for the publishers' last retries, to which no recovery limit applies.
        for publisher in std::mem::take(&mut self.publishers) {
            publisher.await.expect("publishers are not killed");
        }
        while self.shared.history().published.values().any(|message| message.open > 0) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let back = self.read_back().await;
        self.drain(&back).await;
        self.shared.enter(Phase::Over);
        let findings = &self.shared.findings;
        if let Some(stuck) = self.shared.trace.stuck(PULL_LIMIT) {
            findings.violated("EveryRequestResolves", stuck);
        }
        let history = self.shared.history();
        for (id, message) in &history.published {
            check_published(id, message, findings);
        }
        check_messages(&history, &back, findings);
        check_numbers(&history, &back, findings);
        check_subscriptions(&history, &back, self.shared.now_ms(), findings);
        check_skipped(&history, findings);
        let is_damaged = |topic| back.get(&topic).is_some_and(|read| read.damaged);
        check_sought(&history, is_damaged, findings);
        check_removals(&history, findings);
        drop(history);
        self.count(&back);
    }

    /// Checks `NothingIsLeftBehind`: the objects of deleted topics are eventually removed, even if
    /// the object store failed at the time of the deletion.
    pub(super) async fn tidy(&self) {
        let Some(bucket) = &self.bucket else { return };
        let quiet = tokio::time::Instant::now();
        while let Some(name) = bucket.left_behind(&self.shared.trace.view()) {
            if quiet.elapsed() > TIDY_LIMIT {
                let detail = format!("object {name} of a deleted topic still exists after {TIDY_LIMIT:?}");
                return self.shared.findings.violated("NothingIsLeftBehind", detail);
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }

    /// Reads all topics.
    async fn read_back(&self) -> Back {
        let mut back = BTreeMap::new();
        for topic in 0..self.plan.topics {
            let shared = self.shared.clone();
            let read = async move { client::read_back(&shared, topic).await };
            let mut read = self.judge.spawn(read).await.expect("the verifier is not killed");
            let harmed = self.is_damaged(topic);
            if read.damaged && !harmed {
                let detail = format!("the node reports topic {topic} as corrupt, but no fault corrupted it");
                self.shared.findings.violated("NothingAckedIsLost", detail);
            }
            read.damaged |= harmed;
            back.insert(topic, read);
        }
        back
    }

    /// Waits until the subscriptions have received every message that was read back, for at most
    /// `DRAIN_LIMIT`.
    async fn drain(&mut self, back: &Back) {
        let quiet = tokio::time::Instant::now();
        loop {
            self.look().await;
            if self.is_drained(back) {
                return;
            }
            if quiet.elapsed() > DRAIN_LIMIT {
                let detail = format!("a subscription is still missing messages after {DRAIN_LIMIT:?}");
                return self.shared.findings.violated("GroupsDrain", detail);
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }

    /// Reads new dead letters, and the current start offset of each topic.
    async fn look(&mut self) {
        for topic in 0..self.plan.topics {
            if self.is_named_damaged(&client::dead_letters_name(topic)) {
                self.shared.history().buried.damage(topic);
            }
            let (shared, from) = (self.shared.clone(), self.letters.get(&topic).copied());
            let look = async move {
                client::look(&shared, topic).await;
                let mut http = Http::default();
                client::read_letters(&shared, &mut http, topic, from.unwrap_or(0)).await.0
            };
            let next = self.judge.spawn(look).await.expect("the verifier is not killed");
            self.letters.insert(topic, next);
        }
    }

    fn is_drained(&self, back: &Back) -> bool {
        let findings = Findings::default();
        check_subscriptions(&self.shared.history(), back, self.shared.now_ms(), &findings);
        findings.violations().is_empty()
    }

    /// Counts the activity that no client counts: expiry, filtering, retention and dead-lettering.
    fn count(&self, back: &Back) {
        let mut history = self.shared.history();
        let (mut expired, mut filtered, mut retired) = (0, 0, 0);
        for message in history.published.values() {
            let Some((_, offset)) = message.place() else { continue };
            let read = back.get(&message.topic);
            let over = message.expires_by().zip(read).is_some_and(|(by, read)| by < read.at_ms);
            let of_topic =
                history.subscribed.values().filter(|one| one.topics.contains(&message.topic));
            let unwanted = of_topic.filter(|one| !one.wants(&message.terms));
            let removed = offset < history.start_of(message.topic);
            let purged = history.purged.get(&message.topic).is_some_and(|at| offset < *at);
            expired += u64::from(over);
            filtered += unwanted.count() as u64;
            retired += u64::from(removed && !purged);
        }
        let buried = history.buried.len() as u64;
        let counted = [
            (history::EXPIRED, expired),
            (history::FILTERED, filtered),
            (history::RETIRED, retired),
            (history::BURIED, buried),
        ];
        counted.into_iter().for_each(|(what, times)| history.count(what, times));
    }
}
