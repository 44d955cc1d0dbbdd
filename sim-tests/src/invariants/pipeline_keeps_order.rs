//! PipelineKeepsOrder: publishes of one key that a client submits through one node, without waiting
//! for responses or retrying, are in the log in submission order if they were acknowledged.

use super::{Findings, PublishHistory};

/// Checks the ids of a pipeline, given in submission order, against the log that was read back.
/// Messages missing from the log are left to NothingAckedIsLost.
pub(crate) fn check_pipeline(submitted: &[String], sent: &PublishHistory, findings: &Findings) {
    let in_log = submitted.iter().filter_map(|id| {
        let ((topic, partition, offset), _) = sent.stored.get(id)?;
        let log = sent.found.get(&(topic.clone(), *partition))?;
        (log.get(id) == Some(offset)).then_some((id, topic, offset))
    });
    for ((first, topic, first_at), (second, _, second_at)) in in_log.clone().zip(in_log.skip(1)) {
        if first_at > second_at {
            let detail = format!(
                "{first} was submitted before {second}, but '{topic}' has them at {first_at} and \
                 {second_at}"
            );
            findings.violated("PipelineKeepsOrder", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::TopicName;
    use std::time::Duration;

    use super::*;
    use crate::invariants::fixtures::{HOLDS, letters, violations_of};

    fn check(acknowledged: &str, log: &str) -> Vec<&'static str> {
        let topic: TopicName = "t".parse().expect("the topic name is valid");
        let stored = letters(acknowledged).into_iter();
        let stored =
            stored.map(|(id, at)| (id, ((topic.clone(), 0, at), Duration::ZERO))).collect();
        let sent = PublishHistory {
            stored,
            found: [((topic, 0), letters(log))].into(),
            ..PublishHistory::default()
        };
        violations_of(|findings| {
            check_pipeline(&["a", "b", "c"].map(str::to_owned), &sent, findings)
        })
    }

    #[test]
    fn acknowledged_messages_are_in_submission_order() {
        assert_eq!([check("abc", "abc"), check("a.c", "axc")], [HOLDS; 2]);
        assert_eq!([check("acb", "acb"), check("ca", "ca")], [["PipelineKeepsOrder"]; 2]);
        assert_eq!(check("ac", "acb"), HOLDS, "the outcome of b is unknown");
    }
}
