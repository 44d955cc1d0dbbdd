//! Keeps a warning about retention while the leaders that would report it cannot know.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::ids::{DiskId, TopicName};

use crate::warning::{Kind, Warning};

/// The time in which a new leader finds a trend again.
const HOLD_TIME: Duration = Duration::from_secs(120);

/// The leader of each partition of a topic, or `None` where it did not report.
pub(crate) type Leaders = Vec<Option<DiskId>>;

/// The leaders of each topic that has a warning, and the time until which it is kept.
#[derive(Default)]
pub(crate) struct Held(BTreeMap<TopicName, (Leaders, Duration)>);

impl Held {
    /// Returns those of the `earlier` warnings whose absence would prove nothing.
    pub(crate) fn check<'a>(
        &mut self,
        now: Duration,
        earlier: &'a [Warning],
        leaders_of: impl Fn(&TopicName) -> Leaders,
    ) -> Vec<&'a Warning> {
        let (mut before, mut held) = (std::mem::take(&mut self.0), Vec::new());
        for warning in earlier.iter().filter(|one| one.kind == Kind::UnreadExpiring) {
            let Some(topic) = &warning.topic else { continue };
            let (leaders, until) = self.0.entry(topic.clone()).or_insert_with(|| {
                let leaders = leaders_of(topic);
                match before.remove(topic) {
                    Some((known, until)) if known == leaders => (leaders, until),
                    None if !leaders.contains(&None) => (leaders, now),
                    Some(_) | None => (leaders, now + HOLD_TIME),
                }
            });
            if now < *until && !leaders.is_empty() {
                held.push(warning);
            }
        }
        held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_is_held_until_a_new_leader_has_a_trend() {
        let warning = Warning::new(Kind::UnreadExpiring, String::new(), ("", ""));
        let (earlier, mut held) =
            ([Warning { topic: "t".parse().ok(), ..warning }], Held::default());
        let rounds = [(0, Some(1)), (10, None), (20, Some(2)), (130, Some(2)), (140, Some(2))];
        let counts = rounds.map(|(now, leader)| {
            held.check(Duration::from_secs(now), &earlier, |_| vec![leader.map(DiskId)]).len()
        });
        assert_eq!(counts, [0, 1, 1, 1, 0]);
    }
}
