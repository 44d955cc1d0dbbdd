//! Keeps a warning about retention while the leaders that would report it cannot know.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::ids::{Epoch, TopicName};

/// The time in which a new leader finds a trend again.
const HOLD_TIME: Duration = Duration::from_secs(120);

/// The leader epoch of each partition of a topic, or `None` where the leader did not report.
pub(crate) type Leaders = Vec<Option<Epoch>>;

/// The leaders of each topic, and the time until which its warnings are kept.
#[derive(Default)]
pub(crate) struct LeaderChanges(BTreeMap<TopicName, (Leaders, Duration)>);

impl LeaderChanges {
    /// Records the leaders of all topics, because a warning can arrive after its author has failed.
    pub(crate) fn observe(&mut self, now: Duration, topics: Vec<(TopicName, Leaders)>) {
        let mut before = std::mem::take(&mut self.0);
        for (topic, leaders) in topics {
            let until = match before.remove(&topic) {
                Some((known, until)) if known == leaders => until,
                Some(_) => now + HOLD_TIME,
                None => now,
            };
            self.0.insert(topic, (leaders, until));
        }
    }

    /// Returns whether the absence of a warning about this topic would prove nothing.
    pub(crate) fn is_recent(&self, now: Duration, topic: &TopicName) -> bool {
        self.0.get(topic).is_some_and(|(_, until)| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_is_held_until_a_new_leader_has_a_trend() {
        let topic = "t".parse::<TopicName>().expect("a name");
        let mut changes = LeaderChanges::default();
        let rounds = [(0, Some(1)), (10, None), (20, Some(2)), (130, Some(2)), (140, Some(2))];
        let found = rounds.map(|(seconds, leader)| {
            let now = Duration::from_secs(seconds);
            changes.observe(now, vec![(topic.clone(), vec![leader.map(Epoch)])]);
            changes.is_recent(now, &topic)
        });
        assert_eq!(found, [false, true, true, true, false]);
    }
}
