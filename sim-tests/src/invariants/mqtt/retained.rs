//! RetainedIsCurrent and the condition of RetainedConverges, checked on the retained messages of
//! MQTT topics that each have one publisher and one QoS.

use std::collections::BTreeMap;
use std::time::Duration;

use rmqtt_codec::types::QoS;

use crate::invariants::Findings;

/// The number of the last value that a subscriber received on each topic.
pub(crate) type RetainedValues = BTreeMap<String, usize>;

#[derive(Debug)]
struct Write {
    topic: String,
    qos: QoS,
    is_deletion: bool,
    accepted: Option<Duration>,
    /// Whether an attempt may take effect at any later time.
    has_unknown_attempt: bool,
}

/// The retained messages. The payload of each is its number, or empty for a deletion.
#[derive(Debug, Default)]
pub(crate) struct RetainedHistory {
    writes: Vec<Write>,
}

impl RetainedHistory {
    /// Registers a message before it is sent, and returns its number.
    pub(crate) fn add_write(&mut self, topic: &str, qos: QoS, is_deletion: bool) -> usize {
        let topic = topic.to_owned();
        let write = Write { topic, qos, is_deletion, accepted: None, has_unknown_attempt: false };
        self.writes.push(write);
        self.writes.len() - 1
    }

    /// Records the PUBACK or PUBREC of a message. A resent QoS 1 message may be stored again.
    pub(crate) fn on_accepted(&mut self, number: usize, is_resent: bool, now: Duration) {
        let write = &mut self.writes[number];
        write.accepted = Some(now);
        write.has_unknown_attempt = is_resent && write.qos == QoS::AtLeastOnce;
    }

    /// Checks a value for a subscriber that sent its SUBSCRIBE at `subscribed`, and applies it.
    pub(crate) fn on_received(
        &self,
        values: &mut RetainedValues,
        subscribed: Duration,
        topic: &str,
        number: usize,
        findings: &Findings,
    ) {
        if self.writes.get(number).is_none_or(|write| write.topic != topic || write.is_deletion) {
            let detail = format!("value {number} of {topic} was received, but not published");
            return findings.violated("NoPhantom", detail);
        }
        // PUBREC may precede the store, so only a PUBACK proves that a value is visible.
        let was_visible = |newer: &usize| {
            let write = &self.writes[*newer];
            write.qos == QoS::AtLeastOnce && write.accepted.is_some_and(|at| at < subscribed)
        };
        let previous = values.insert(topic.to_owned(), number);
        let mut newer = self.replacements(number);
        if let Some(newer) = newer.find(|newer| previous == Some(*newer) || was_visible(newer)) {
            let detail = format!("value {number} of {topic} was received after write {newer}");
            findings.violated("RetainedIsCurrent", detail);
        }
    }

    /// Describes a topic whose value, or lack of one, cannot be the result of all writes.
    pub(crate) fn outdated(&self, values: &RetainedValues) -> Option<String> {
        let numbered = || self.writes.iter().enumerate();
        let mut accepted = self.writes.iter().filter(|write| write.accepted.is_some());
        accepted.find_map(|Write { topic, .. }| {
            let value = values.get(topic).copied();
            let explains = |(number, write): (usize, &Write)| {
                write.topic == *topic
                    && value == (!write.is_deletion).then_some(number)
                    && self.replacements(number).next().is_none()
            };
            (!numbered().any(explains)).then(|| match value {
                Some(value) => format!("{topic} has the value {value}, which is not its newest"),
                None => format!("{topic} has no value, but its newest write is not a deletion"),
            })
        })
    }

    /// Returns the accepted writes that certainly take effect after the given one.
    fn replacements(&self, number: usize) -> impl Iterator<Item = usize> {
        let write = &self.writes[number];
        let is_settled = write.accepted.is_some() && !write.has_unknown_attempt;
        (number + 1..self.writes.len()).filter(move |later| {
            let later = &self.writes[*later];
            is_settled && later.topic == write.topic && later.accepted.is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    /// Returns a history of writes to one topic: `v` is a value, `r` a resent value, and `d` a
    /// deletion. Write N is accepted at second 2N.
    fn written(writes: &str, qos: QoS) -> RetainedHistory {
        let mut history = RetainedHistory::default();
        for kind in writes.chars() {
            let number = history.add_write("t", qos, kind == 'd');
            history.on_accepted(number, kind == 'r', Duration::from_secs(2 * number as u64));
        }
        history
    }

    fn receive(history: &RetainedHistory, subscribed: u64, numbers: &[usize]) -> Vec<&'static str> {
        let mut values = RetainedValues::new();
        let subscribed = Duration::from_secs(subscribed);
        violations_of(|all| {
            for number in numbers {
                history.on_received(&mut values, subscribed, "t", *number, all);
            }
        })
    }

    #[test]
    fn subscriber_gets_no_value_that_was_replaced_before_it_subscribed() {
        let history = written("vvd", QoS::AtLeastOnce);
        assert_eq!(receive(&history, 1, &[0, 1]), HOLDS);
        assert_eq!(receive(&history, 3, &[0]), ["RetainedIsCurrent"]);
        assert_eq!(receive(&history, 5, &[1]), ["RetainedIsCurrent"]);
        assert_eq!(receive(&history, 1, &[2]), ["NoPhantom"]);
        assert_eq!(receive(&written("vvd", QoS::ExactlyOnce), 5, &[0]), HOLDS);
    }

    #[test]
    fn only_a_resent_qos_1_value_follows_a_newer_one() {
        assert_eq!(receive(&written("vv", QoS::AtLeastOnce), 1, &[1, 0]), ["RetainedIsCurrent"]);
        assert_eq!(receive(&written("rv", QoS::AtLeastOnce), 1, &[1, 0]), HOLDS);
        assert_eq!(receive(&written("rv", QoS::ExactlyOnce), 1, &[1, 0]), ["RetainedIsCurrent"]);
    }

    #[test]
    fn final_value_is_the_last_write_or_a_resent_one() {
        let allowed = |writes| {
            let history = written(writes, QoS::AtLeastOnce);
            [None, Some(0), Some(1)].map(|value| {
                let values = value.map(|value| ("t".to_owned(), value)).into_iter().collect();
                history.outdated(&values).is_none()
            })
        };
        assert_eq!(allowed("vv"), [false, false, true]);
        assert_eq!(allowed("vvd"), [true, false, false]);
        assert_eq!(allowed("rv"), [false, true, true]);
    }
}
