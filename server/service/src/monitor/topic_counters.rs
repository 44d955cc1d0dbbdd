//! Traffic counters per topic for Prometheus, with a limit on the number of labels.

use std::collections::BTreeMap;

use sprawl_core::broker::activity::Traffic;
use sprawl_core::ids::TopicName;

/// The label of all topics that have none of their own. It is not a valid topic name.
const OTHER_LABEL: &str = "(other)";
/// The number of idle samples after which a topic gives up its label if another topic needs one.
const IDLE_SAMPLES_MAX: u64 = 600;

/// The counters of the labelled topics, and of the rest. A topic keeps its label while it is
/// active, so that no counter ever decreases.
#[derive(Debug, Default)]
pub(super) struct TopicCounters {
    /// Each topic's total, and the number of the sample in which it was last active.
    labelled: BTreeMap<TopicName, (Traffic, u64)>,
    other: Traffic,
    labels_max: usize,
    samples: u64,
}

impl TopicCounters {
    pub(super) fn new(labels_max: usize) -> Self {
        Self { labels_max, ..Self::default() }
    }

    /// Adds the traffic of one sample. Free labels go to the busiest topics.
    pub(super) fn add(
        &mut self,
        topics: &BTreeMap<TopicName, Traffic>,
        exists: impl Fn(&TopicName) -> bool,
    ) {
        self.samples += 1;
        let mut unlabelled = Vec::new();
        for (topic, &traffic) in topics {
            if let Some((total, active)) = self.labelled.get_mut(topic) {
                *total += traffic;
                *active = self.samples;
            } else {
                unlabelled.push((topic, traffic));
            }
        }
        let is_short = self.labelled.len() + unlabelled.len() > self.labels_max;
        self.labelled.retain(|topic, (_, active)| {
            exists(topic) && !(is_short && self.samples - *active > IDLE_SAMPLES_MAX)
        });
        if self.labelled.len() < self.labels_max {
            unlabelled.sort_by_key(|(_, one)| std::cmp::Reverse(one.messages + one.deliveries));
        }
        for (topic, traffic) in unlabelled {
            if self.labelled.len() < self.labels_max {
                self.labelled.insert(topic.clone(), (traffic, self.samples));
            } else {
                self.other += traffic;
            }
        }
    }

    /// Returns the total of each label.
    pub(super) fn totals(&self) -> Vec<(String, Traffic)> {
        let labelled = self.labelled.iter().map(|(topic, (total, _))| (topic.to_string(), *total));
        labelled.chain([(OTHER_LABEL.to_owned(), self.other)]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(counters: &mut TopicCounters, topics: &[(&str, u64)]) -> Vec<String> {
        let traffic = |&(name, messages): &(&str, u64)| {
            (name.parse().expect("a valid name"), Traffic { messages, ..Traffic::default() })
        };
        counters.add(&topics.iter().map(traffic).collect(), |_| true);
        counters.totals().iter().map(|(label, one)| format!("{label}={}", one.messages)).collect()
    }

    #[test]
    fn topics_beyond_the_limit_share_a_label_until_one_is_free() {
        let mut counters = TopicCounters::new(1);
        assert_eq!(add(&mut counters, &[("a", 1), ("b", 5), ("c", 2)]), ["b=5", "(other)=3"]);
        assert_eq!(add(&mut counters, &[("a", 9), ("b", 1)]), ["b=6", "(other)=12"]);
        for _ in 0..=IDLE_SAMPLES_MAX {
            assert_eq!(add(&mut counters, &[]), ["b=6", "(other)=12"]);
        }
        assert_eq!(add(&mut counters, &[("a", 4)]), ["a=4", "(other)=12"]);
    }
}
