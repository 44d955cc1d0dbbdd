//! KeyOrder: the first deliveries of a key to a subscription have ascending offsets, within one
//! boot of the node and among pulls that do not overlap.
//!
//! A delivery that does not reach the client is repeated, either as a later attempt or, after a
//! restart, as a first attempt again. Each boot is therefore checked separately.
//!
//! A pull that its client abandons acts as a second consumer for as long as the node works on it.
//! The messages that it holds are delivered after those that other pulls received in the meantime.
//! Deliveries of an overlapping pull are therefore checked against earlier ones, but later ones are
//! not checked against them.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::ids::{RequestId, ShardId};

use super::Findings;
use crate::history::{History, ObservedMessage, RequestWindow, SubscriptionRecord};

/// Checks a delivery. Messages with a delay or a priority may arrive out of order.
pub(crate) fn check_order(
    history: &mut History,
    name: &str,
    seen: &ObservedMessage,
    asked: RequestWindow,
    findings: &Findings,
) {
    let Some(attributes) = history.published.get(&seen.id).map(|message| &message.attributes)
    else {
        return;
    };
    let Some(key) = attributes.key.clone() else { return };
    let plain = attributes.delay_ms == 0 && attributes.priority.is_none();
    if !plain || seen.attempt != 1 || asked.starts != asked.starts_after {
        return;
    }
    if let Some(subscribed) = history.subscribed.get_mut(name) {
        check_and_record(subscribed, name, seen, key, asked, findings);
    }
}

fn check_and_record(
    subscribed: &mut SubscriptionRecord,
    name: &str,
    seen: &ObservedMessage,
    key: String,
    asked: RequestWindow,
    findings: &Findings,
) {
    let run = asked.starts;
    let place = (seen.topic, seen.partition, key);
    if let Some((offset, of)) = subscribed.newest.get(&place)
        && *of == run
        && *offset >= seen.offset
    {
        let detail = format!(
            "{name} received {} of key {} at {}/{} after {offset}",
            seen.id, place.2, seen.topic, seen.offset
        );
        findings.violated("KeyOrder", detail);
    }
    if !asked.overlapped {
        subscribed.newest.insert(place, (seen.offset, run));
    }
}

/// The pulls that the node is working on, including those that their clients have abandoned.
#[derive(Debug, Default)]
pub(crate) struct InFlightPulls {
    /// The subscription and start time of each pull, by entry shard and request id.
    pulls: BTreeMap<(ShardId, RequestId), (String, Duration)>,
    /// Per subscription, the number of pulls that started while another was in flight.
    overlaps: BTreeMap<String, u64>,
}

impl InFlightPulls {
    pub(crate) fn on_start(
        &mut self,
        pull: (ShardId, RequestId),
        subscription: &str,
        now: Duration,
    ) {
        if self.pulls.values().any(|(other, _)| other == subscription) {
            *self.overlaps.entry(subscription.to_owned()).or_insert(0) += 1;
        }
        self.pulls.insert(pull, (subscription.to_owned(), now));
    }

    pub(crate) fn on_finish(&mut self, pull: (ShardId, RequestId)) {
        self.pulls.remove(&pull);
    }

    /// Forgets all pulls, because the process has restarted.
    pub(crate) fn on_restart(&mut self) {
        self.pulls.clear();
    }

    /// Returns how often the pulls of a subscription have overlapped so far.
    pub(crate) fn overlaps(&self, subscription: &str) -> u64 {
        self.overlaps.get(subscription).copied().unwrap_or(0)
    }

    /// Describes an unfinished pull that started before `since`, if any. Such a pull would disable
    /// the order check for its subscription.
    pub(crate) fn stuck(&self, since: Duration) -> Option<String> {
        let mut stuck = self.pulls.values().filter(|(_, began)| *began < since);
        let (subscription, began) = stuck.next()?;
        Some(format!("a pull of {subscription} started at {began:?} and has no response"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{MessageAttributes, PublishedMessage};
    use sprawl_core::ids::Offset;

    fn violations(
        attributes: &MessageAttributes,
        deliveries: &[(u64, u64, u64)],
    ) -> Vec<&'static str> {
        let alone = |&(offset, attempt, starts): &_| (offset, attempt, starts, false);
        overlapping(attributes, &deliveries.iter().map(alone).collect::<Vec<_>>())
    }

    fn overlapping(
        attributes: &MessageAttributes,
        deliveries: &[(u64, u64, u64, bool)],
    ) -> Vec<&'static str> {
        let mut history = History::default();
        history.subscribed.insert("s".to_owned(), SubscriptionRecord::default());
        let message =
            PublishedMessage { attributes: attributes.clone(), ..PublishedMessage::default() };
        history.published.insert("a".to_owned(), message);
        let findings = Findings::default();
        for &(offset, attempt, starts, overlapped) in deliveries {
            let offset = Offset(offset);
            let seen = ObservedMessage {
                id: "a".to_owned(),
                offset,
                attempt,
                ..ObservedMessage::default()
            };
            let asked = RequestWindow {
                starts,
                starts_after: starts,
                overlapped,
                ..RequestWindow::default()
            };
            check_order(&mut history, "s", &seen, asked, &findings);
        }
        findings.violations().into_keys().collect()
    }

    #[test]
    fn first_deliveries_of_a_key_ascend_within_a_boot() {
        let keyed = MessageAttributes { key: Some("k".to_owned()), ..MessageAttributes::default() };
        assert_eq!(violations(&keyed, &[(1, 1, 1), (2, 1, 1), (5, 1, 1)]), [""; 0]);
        assert_eq!(violations(&keyed, &[(2, 1, 1), (1, 1, 1)]), ["KeyOrder"]);
        assert_eq!(violations(&keyed, &[(2, 1, 1), (1, 2, 1)]), [""; 0], "a redelivery");
        assert_eq!(violations(&keyed, &[(2, 1, 1), (1, 1, 2)]), [""; 0], "a different boot");
        let delayed = MessageAttributes { delay_ms: 1, ..keyed };
        assert_eq!(violations(&delayed, &[(2, 1, 1), (1, 1, 1)]), [""; 0]);
        assert_eq!(violations(&MessageAttributes::default(), &[(2, 1, 1), (1, 1, 1)]), [""; 0]);
    }

    #[test]
    fn overlapping_pull_may_overtake_messages_of_an_abandoned_pull() {
        let keyed = MessageAttributes { key: Some("k".to_owned()), ..MessageAttributes::default() };
        let violations = |deliveries: &[_]| overlapping(&keyed, deliveries);
        assert_eq!(violations(&[(1, 1, 1, false), (4, 1, 1, true), (2, 1, 1, false)]), [""; 0]);
        let after = [(4, 1, 1, true), (2, 1, 1, false), (3, 1, 1, false), (5, 1, 1, false)];
        assert_eq!(violations(&after), [""; 0]);
        let back = [(3, 1, 1, false), (5, 1, 1, true), (2, 1, 1, true)];
        assert_eq!(
            violations(&back),
            ["KeyOrder"],
            "the offset is below one delivered before the overlap"
        );
        let later = [(4, 1, 1, true), (5, 1, 1, false), (9, 1, 1, false), (7, 1, 1, false)];
        assert_eq!(violations(&later), ["KeyOrder"], "the overlap had ended");
    }

    #[test]
    fn pulls_overlap_while_both_are_in_flight() {
        let mut pulls = InFlightPulls::default();
        let now = Duration::from_secs;
        let pull = |shard, id| (ShardId(shard), RequestId(id));
        pulls.on_start(pull(0, 1), "s", now(1));
        pulls.on_start(pull(1, 1), "t", now(1));
        assert_eq!(pulls.overlaps("s"), 0, "pulls of other subscriptions do not overlap");
        pulls.on_start(pull(1, 2), "s", now(2));
        assert_eq!((pulls.overlaps("s"), pulls.overlaps("t")), (1, 0));
        pulls.on_finish(pull(0, 1));
        pulls.on_finish(pull(1, 2));
        pulls.on_start(pull(0, 3), "s", now(3));
        assert_eq!(pulls.overlaps("s"), 1);
        assert!(pulls.stuck(now(1)).is_none() && pulls.stuck(now(2)).is_some());
        pulls.on_restart();
        pulls.on_start(pull(0, 1), "s", now(4));
        assert_eq!(pulls.overlaps("s"), 1, "a restart clears the pulls in flight");
    }
}
