//! NothingUnexpiredDeleted: retention removes no message that is younger than its topic's retention
//! time.

use super::Findings;
use crate::history::{History, PublishedMessage};
use crate::plan::RETENTION_AFTER_DUE;

/// Whether a message below a topic's start may have been removed by `at_ms`: it was purged on
/// request, the topic has a size limit, or the message is old enough.
pub(super) fn may_be_removed(
    history: &History,
    message: &PublishedMessage,
    offset: u64,
    at_ms: u64,
) -> bool {
    let purged = history.purged.get(&message.topic).is_some_and(|below| offset < below.0);
    let topic_plan = history.topic_plans.get(message.topic as usize).cloned().unwrap_or_default();
    let old = topic_plan.retention_ms.is_some_and(|retention| {
        // The message was stored after it was sent, so this is an upper bound on its age.
        message.sent_ms + retention <= at_ms + history.tolerance_ms
    });
    // A delayed message is kept for a while after it becomes due.
    let kept_ms =
        topic_plan.retention_ms.unwrap_or(u64::MAX).min(RETENTION_AFTER_DUE.as_millis() as u64);
    let due = Some(message.attributes.delay_ms).filter(|delay| *delay > 0);
    let is_past_due =
        due.is_none_or(|delay| message.sent_ms + delay + kept_ms <= at_ms + history.tolerance_ms);
    // Retention by size moves the start past a delayed message and carries it in the state, where
    // only subscriptions reach it. The replica's own check verifies that (rule T5).
    purged || (is_past_due && old) || topic_plan.retention_bytes.is_some()
}

/// Checks all removals that readers have observed against the messages with known offsets.
pub(crate) fn check_removals(history: &History, findings: &Findings) {
    for (id, message) in &history.published {
        let Some((_, offset)) = message.position() else { continue };
        let removals = history.removals.iter().filter(|removal| removal.topic == message.topic);
        let Some(first) = removals.into_iter().find(|removal| offset < removal.start) else {
            continue;
        };
        if !may_be_removed(history, message, offset.0, first.at_ms) {
            let topic = message.topic;
            let sent = message.sent_ms;
            let at = first.at_ms;
            let detail = format!(
                "{id} at {topic}/{offset}, sent at {sent} ms, was already removed at {at} ms, \
                 when the topic started at offset {}",
                first.start
            );
            findings.violated("NothingUnexpiredDeleted", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::AttemptOutcome;
    use crate::plan::TopicPlan;
    use sprawl_core::ids::Offset;

    fn violations(topic_plan: TopicPlan, start: u64, at_ms: u64, purged: u64) -> Vec<&'static str> {
        let tries = vec![AttemptOutcome::Acknowledged {
            partition: 0,
            offset: Offset(5),
            duplicate: false,
        }];
        let message =
            PublishedMessage { sent_ms: 1_000, attempts: tries, ..PublishedMessage::default() };
        let mut history =
            History { tolerance_ms: 50, topic_plans: vec![topic_plan], ..History::default() };
        history.published.insert("a".to_owned(), message);
        history.purged.insert(0, Offset(purged));
        history.observe_start(0, Offset(start), at_ms);
        let findings = Findings::default();
        check_removals(&history, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn retention_removes_only_old_enough_messages() {
        let of =
            |retention_ms| TopicPlan { retention_ms: Some(retention_ms), ..TopicPlan::default() };
        assert_eq!(violations(of(2_000), 6, 3_000, 0), [""; 0]);
        assert_eq!(violations(of(2_000), 6, 2_900, 0), ["NothingUnexpiredDeleted"]);
        assert_eq!(violations(of(2_000), 5, 1_001, 0), [""; 0], "the message is still retained");
        assert_eq!(
            violations(of(2_000), 6, 1_001, 6),
            [""; 0],
            "the message was purged on request"
        );
        assert_eq!(violations(TopicPlan::default(), 6, 99_000, 5), ["NothingUnexpiredDeleted"]);
        let bytes = TopicPlan { retention_bytes: Some(1), ..TopicPlan::default() };
        assert_eq!(violations(bytes, 6, 1_001, 0), [""; 0]);
    }
}
