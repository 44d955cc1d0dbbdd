//! Follows the end offsets of all topics, to find silent topics and skewed partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::metadata::{Partition, View, WriteMode};
use sprawl_core::cluster::topic::Topic;
use sprawl_core::ids::{PartitionId, TopicName};
use sprawl_core::insight::warnings::{Silence, is_skewed};
use sprawl_server_service::cluster::node::StatsByPartition;
use sprawl_server_service::topics::is_reserved_for_kafka;

use crate::warning::{Kind, Warning, roughly};

#[derive(Default)]
pub(crate) struct Topics {
    /// By the id of the first partition, so that a topic that is created again starts afresh.
    patterns: BTreeMap<PartitionId, Silence>,
    /// The latest known end offset of each partition, with its time.
    ends: BTreeMap<PartitionId, (u64, Duration)>,
}

/// A partition's new messages.
pub(crate) struct Growth {
    pub(crate) partition: Arc<Partition>,
    pub(crate) end: u64,
    pub(crate) messages: u64,
    pub(crate) rate: f64,
}

impl Topics {
    /// Returns the warnings about silent topics, and the skewed partitions.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        view: &View,
        stats: &StatsByPartition,
    ) -> (Vec<Warning>, Vec<Growth>) {
        self.patterns.retain(|id, _| view.partitions.contains_key(id));
        self.ends.retain(|id, _| view.partitions.contains_key(id));
        // Silence is good news for a topic of dead letters.
        let dead: BTreeSet<&TopicName> =
            view.topics.values().filter_map(|one| one.config.dead_letter_topic.as_ref()).collect();
        let mut warnings = Vec::new();
        let mut skewed = Vec::new();
        for topic in view.topics.values().filter(|one| !is_reserved_for_kafka(&one.name)) {
            let Some(first) = topic.partitions.first() else { continue };
            let grown: Vec<Growth> =
                partitions(view, topic).filter_map(|one| self.growth(now, one, stats)).collect();
            let messages: u64 = grown.iter().map(|one| one.messages).sum();
            if messages == 0 && !self.has_grown(topic) {
                continue;
            }
            let pattern = self.patterns.entry(first.partition).or_default();
            // A leader that did not report may have received messages.
            let is_known = partitions(view, topic)
                .all(|one| stats.contains_key(&one.id) || view.is_leaderless(one) || one.frozen);
            if messages > 0 || is_known {
                pattern.observe(now, messages);
            }
            if let Some(quiet) = pattern.overdue()
                && !dead.contains(&topic.name)
            {
                let name = &topic.name;
                let summary = format!("topic {name} has had no message for {}", roughly(quiet));
                let (cause, remedy) = explain(view, topic);
                let warning = Warning::new(Kind::TopicSilent, summary, cause, remedy);
                warnings.push(Warning { topic: Some(name.clone()), ..warning });
            }
            let total = grown.iter().map(|one| one.rate).sum::<f64>();
            let count = grown.len();
            skewed.extend(grown.into_iter().filter(|one| is_skewed(one.rate, total, count)));
        }
        (warnings, skewed)
    }

    /// Returns whether the topic has received a message since the first check.
    pub(crate) fn has_grown(&self, topic: &Topic) -> bool {
        topic.partitions.first().is_some_and(|first| self.patterns.contains_key(&first.partition))
    }

    fn growth(
        &mut self,
        now: Duration,
        partition: &Arc<Partition>,
        stats: &StatsByPartition,
    ) -> Option<Growth> {
        let end = stats.get(&partition.id)?.end.0;
        let (before, then) = self.ends.insert(partition.id, (end, now))?;
        let messages = end.saturating_sub(before);
        let rate = messages as f64 / (now - then).as_secs_f64();
        Some(Growth { partition: partition.clone(), end, messages, rate })
    }
}

fn partitions<'a>(view: &'a View, topic: &'a Topic) -> impl Iterator<Item = &'a Arc<Partition>> {
    topic.partitions.iter().filter_map(move |range| view.partitions.get(&range.partition))
}

/// Returns the cause of a topic's silence, and the remedy.
fn explain(view: &View, topic: &Topic) -> (&'static str, &'static str) {
    if partitions(view, topic).any(|one| one.frozen || view.is_leaderless(one)) {
        return ("a partition lacks a leader or in-sync replicas", "start the nodes that are down");
    }
    if partitions(view, topic).any(|one| view.nodes.is_full(one.leader)) {
        return ("a leader's disk is full", "free some space, or raise --disk-max-size");
    }
    match view.settings.write_mode(&topic.name) {
        WriteMode::Writable => (
            "its partitions work, so its producers have stopped or are rejected",
            "check that they run, and look in their logs for credential, quota or schema errors",
        ),
        WriteMode::Mirror(_) => {
            ("its mirror copies nothing", "check `sprawlctl mirror status`, and the source topic")
        }
        WriteMode::ReadOnly => {
            ("it is read-only", "finish the promotion or failback of its mirror")
        }
    }
}
