//! Finds the topics that lack their messages after a restore, or would.

use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, MirrorCommand};
use sprawl_core::cluster::backups::RestorePlan;
use sprawl_core::cluster::metadata::{View, is_own_topic};
use sprawl_core::ids::TopicName;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_server_service::ServiceError;
use sprawl_server_service::groups::commands::bad_reply;

use crate::commands::send;
use crate::manifest::{Summary, TopicSummary};
use crate::restore::Source;
use crate::runner::{OperationRunner, Outcome};

impl OperationRunner {
    /// Describes the topics that an earlier operation has restored, which this one has skipped, and
    /// that have changed since.
    pub(crate) async fn find_shortfalls(
        &self,
        source: &Source,
        summary: &Summary,
        plan: &RestorePlan,
        before: &View,
    ) -> Outcome {
        let view = self.service.view();
        let is_whole = plan.topics.is_empty();
        let mut problems = Vec::new();
        let of_clients = summary.topics.iter().filter(|it| is_whole && !is_own_topic(&it.name));
        let named = plan.topics.iter().filter_map(|(name, new)| Some((summary.topic(name)?, new)));
        let all: Vec<_> = of_clients.map(|it| (it, &it.name)).chain(named).collect();
        for (topic, target) in all {
            let is_restored = |view| source.is_restored(&topic.name, view, target);
            // A resumed operation has no caller.
            let is_repeat = self.caller.is_some()
                && (is_restored(before) || is_whole && before.is_restored_from(&source.view));
            let retention = view.topics.get(target).and_then(|it| it.config.retention);
            let problem = if !is_restored(&view) {
                is_repeat.then_some("was deleted after an earlier restore; restore it by name")
            } else if is_repeat && plan.retention.is_some_and(|wanted| wanted != retention) {
                Some("was restored earlier, with another retention; delete it first")
            } else if is_repeat && self.has_lost_messages(topic, &view, target).await? {
                Some("has lost messages since an earlier restore; delete it first")
            } else {
                None
            };
            problems.extend(problem.map(|problem| format!("topic '{target}' {problem}")));
        }
        Ok(problems)
    }

    /// Returns whether retention would empty a topic as soon as it is restored. That happens only
    /// before the upgrade is complete, when retention does not count from the restore yet.
    pub(crate) fn would_expire(&self, topic: &TopicSummary, retention: Option<Duration>) -> bool {
        self.service.view().level < SAFE_DEFAULTS_LEVEL
            && expiry_millis(topic, retention).is_some_and(|at| at < self.service.cluster_time().0)
    }

    async fn has_lost_messages(
        &self,
        topic: &TopicSummary,
        view: &View,
        target: &TopicName,
    ) -> Result<bool, ServiceError> {
        for (number, &(start, end)) in (0..).zip(&topic.offsets) {
            let Some(partition) = view.partition_number(target, number) else { continue };
            let bounds =
                send(&self.service, partition, Command::Mirror(MirrorCommand::End)).await?;
            let CommandResponse::MirrorEnd(bounds) = bounds else { return Err(bad_reply()) };
            if start < end && start < bounds.start {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the time at which retention removes the newest message of a topic, if it ever does.
fn expiry_millis(topic: &TopicSummary, retention: Option<Duration>) -> Option<u64> {
    if topic.messages == 0 {
        return None;
    }
    let newest = topic.newest?;
    let retention = retention?;
    Some(newest.0.saturating_add(retention.as_millis() as u64))
}

#[cfg(test)]
mod tests {
    use sprawl_core::time::WallTime;

    use super::*;

    fn topic_with(messages: u64) -> TopicSummary {
        TopicSummary {
            name: "orders".parse().expect("a valid name"),
            messages,
            bytes: 0,
            newest: Some(WallTime(5_000)),
            offsets: Vec::new(),
            subscriptions: Vec::new(),
        }
    }

    #[test]
    fn topic_expires_with_its_newest_message_if_it_has_a_retention() {
        assert_eq!(expiry_millis(&topic_with(3), Some(Duration::from_secs(2))), Some(7_000));
        assert_eq!(expiry_millis(&topic_with(3), None), None);
    }

    #[test]
    fn topic_that_was_empty_in_the_backup_does_not_expire() {
        assert_eq!(expiry_millis(&topic_with(0), Some(Duration::from_secs(2))), None);
    }
}
