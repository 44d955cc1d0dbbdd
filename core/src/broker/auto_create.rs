//! Publishes to topics that do not exist: how long they wait, and why they are refused.

use std::time::Duration;

use super::replica::Submission;
use super::shard::Shard;
use crate::ids::Source;
use crate::machine::{Now, Refused, Report, Time};

/// The wait for a topic that this node will not create. Another node may have just created it.
const VIEW_LAG_WAIT: Duration = Duration::from_millis(500);

/// The report that asks the control machine to create the topic of a message.
pub(super) fn topic_wanted(submission: &Submission) -> Report {
    let name = submission.topic.clone();
    if submission.source == Source::NODE {
        Report::InternalTopicWanted(name)
    } else {
        Report::TopicWanted(name)
    }
}

impl Shard {
    /// The time until which a message waits for its topic.
    pub(super) fn topic_deadline(&self, submission: &Submission, now: Now) -> Time {
        let is_refused = self.check_auto_create(submission).is_err();
        now.since_start + if is_refused { VIEW_LAG_WAIT } else { self.routes.wanting.wait() }
    }

    /// Checks that this node may create the topic of a message.
    pub(super) fn check_auto_create(&self, submission: &Submission) -> Result<(), Refused> {
        // A view from before this boot may lack any number of topics.
        let (disk, boot) = self.node;
        let is_current = self.view.nodes.get(&disk).is_some_and(|node| node.boot == boot);
        if submission.source == Source::NODE || !is_current {
            return Ok(());
        }
        let policy = &self.bench.options.creation;
        policy.check_auto_create(&submission.topic)?;
        policy.check_topics(self.view.topics.len() + 1)
    }
}
