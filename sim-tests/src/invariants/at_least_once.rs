//! AtLeastOnce and SubscribedMeansFromHere: every message in a topic was either delivered to and
//! acknowledged by each matching subscription, or dead-lettered.

use std::collections::BTreeMap;

use sprawl_core::ids::Offset;

use super::Findings;
use super::messages::ReadBack;
use crate::history::{History, ObservedMessage, SubscriptionRecord};

/// Checks all subscriptions against the messages that were read back.
pub(crate) fn check_subscriptions(
    history: &History,
    read_back: &BTreeMap<u32, ReadBack>,
    now_ms: u64,
    findings: &Findings,
) {
    for (name, subscription) in &history.subscribed {
        for (topic, read) in read_back {
            if !subscription.topics.contains(topic) {
                continue;
            }
            let blocked = first_blocked(history, *topic, read);
            for seen in
                read.messages.iter().filter(|seen| blocked.is_none_or(|at| seen.offset < at))
            {
                check_message(history, name, subscription, seen, now_ms, findings);
            }
        }
    }
}

/// Returns the offset from which corruption may hold up the deliveries of a topic. A subscription
/// never skips a corrupt entry (rule P8c).
fn first_blocked(history: &History, topic: u32, read: &ReadBack) -> Option<Offset> {
    let corrupt = *read.unreadable.first()?;
    // A suspended replica does not lead: it serves reads by offset, but delivers nothing.
    if read.is_end_unreadable {
        return Some(Offset(0));
    }
    // Priorities and delays can put that entry before earlier messages.
    let mut of_topic = history.published.values().filter(|message| message.topic == topic);
    let is_reordered =
        of_topic.any(|one| one.attributes.priority.is_some() || one.attributes.delay_ms > 0);
    Some(if is_reordered { Offset(0) } else { corrupt })
}

fn check_message(
    history: &History,
    name: &str,
    subscription: &SubscriptionRecord,
    seen: &ObservedMessage,
    now_ms: u64,
    findings: &Findings,
) {
    let (Some(answered_ms), Some(message)) =
        (subscription.subscribed_ms, history.published.get(&seen.id))
    else {
        return;
    };
    let until = now_ms + history.tolerance_ms;
    let expired = message.expires_from().is_some_and(|from| from <= until);
    let removed = seen.offset < history.start_of(seen.topic);
    let gone = expired || removed || history.may_be_compacted(message, seen.offset, now_ms);
    if gone || !subscription.matches_filter(&message.attributes) {
        return;
    }
    let received = subscription.received.get(&(seen.topic, seen.id.clone()));
    let done = received.is_some_and(|received| received.acknowledged);
    if done || history.dead_letters.has(name, seen.topic, &seen.id) {
        return;
    }
    let id = &seen.id;
    let offset = seen.offset;
    let count = received.map_or(0, |held| held.count);
    if received.is_none() && message.sent_ms > answered_ms {
        let detail = format!(
            "{name} was created at {answered_ms} ms, but never received the later message {id}"
        );
        findings.violated("SubscribedMeansFromHere", detail);
    } else if received.is_some() || !subscription.latest {
        let detail =
            format!("{name} has not acknowledged {id} at {offset} after {count} deliveries");
        findings.violated("AtLeastOnce", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{DeadLetterIndex, DeliveryRecord, MessageAttributes, PublishedMessage};
    use crate::plan::Filter;

    const NEVER: DeliveryRecord = DeliveryRecord { count: 0, starts: 0, acknowledged: false };
    const ONCE: DeliveryRecord = DeliveryRecord { count: 1, starts: 0, acknowledged: false };
    const DONE: DeliveryRecord = DeliveryRecord { count: 1, starts: 0, acknowledged: true };

    fn history_with(answered_ms: u64, latest: bool, received: DeliveryRecord) -> History {
        let mut history = History { tolerance_ms: 50, ..History::default() };
        let message = PublishedMessage { sent_ms: 50, ..PublishedMessage::default() };
        history.published.insert("a".to_owned(), message);
        let answered_ms = Some(answered_ms);
        let mut subscribed = SubscriptionRecord {
            topics: vec![0],
            latest,
            subscribed_ms: answered_ms,
            ..SubscriptionRecord::default()
        };
        if received != NEVER {
            subscribed.received.insert((0, "a".to_owned()), received);
        }
        history.subscribed.insert("s".to_owned(), subscribed);
        history
    }

    fn violations(history: &History) -> Vec<&'static str> {
        let seen = ObservedMessage { id: "a".to_owned(), ..ObservedMessage::default() };
        let read_back = ReadBack { messages: vec![seen], ..ReadBack::default() };
        let findings = Findings::default();
        check_subscriptions(history, &BTreeMap::from([(0, read_back)]), 1_000, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn subscription_must_receive_and_acknowledge_its_messages() {
        let with = |answered_ms, latest, received| {
            violations(&history_with(answered_ms, latest, received))
        };
        assert_eq!(with(10, true, DONE), [""; 0]);
        assert_eq!(with(10, true, NEVER), ["SubscribedMeansFromHere"]);
        assert_eq!(with(10, true, ONCE), ["AtLeastOnce"]);
        assert_eq!(with(90, true, NEVER), [""; 0]);
        assert_eq!(with(90, false, NEVER), ["AtLeastOnce"]);
        assert_eq!(with(90, false, ONCE), ["AtLeastOnce"]);
        assert_eq!(with(90, false, DONE), [""; 0]);
    }

    #[test]
    fn corruption_excuses_earlier_messages_only_in_a_reordered_topic() {
        let mut history = history_with(90, false, NEVER);
        let read = ReadBack { unreadable: [Offset(5)].into(), ..ReadBack::default() };
        assert_eq!(first_blocked(&history, 0, &ReadBack::default()), None);
        assert_eq!(first_blocked(&history, 0, &read), Some(Offset(5)));
        history.published.values_mut().for_each(|one| one.attributes.priority = Some(1));
        assert_eq!(first_blocked(&history, 0, &read), Some(Offset(0)));
    }

    #[test]
    fn dead_letter_settles_a_message_only_for_its_own_subscription() {
        let with =
            |dead_letters| violations(&History { dead_letters, ..history_with(90, false, ONCE) });
        assert_eq!(with(DeadLetterIndex::of("s", 0, "a")), [""; 0]);
        assert_eq!(with(DeadLetterIndex::of("other", 0, "a")), ["AtLeastOnce"]);
        assert_eq!(with(DeadLetterIndex::of("s", 0, "b")), ["AtLeastOnce"]);
    }

    #[test]
    fn expired_removed_and_filtered_messages_need_no_delivery() {
        let with = |change: &dyn Fn(&mut History)| {
            let mut history = history_with(90, false, NEVER);
            change(&mut history);
            violations(&history)
        };
        let terms = |history: &mut History, terms| {
            history.published.get_mut("a").expect("the message is in the history").attributes =
                terms;
        };
        let ttl = |ttl| MessageAttributes { ttl_ms: Some(ttl), ..MessageAttributes::default() };
        assert_eq!(with(&|history| terms(history, ttl(900))), [""; 0]);
        assert_eq!(with(&|history| terms(history, ttl(1_001))), ["AtLeastOnce"]);
        assert_eq!(with(&|history| history.observe_start(0, Offset(1), 1)), [""; 0]);
        let filter = |history: &mut History| {
            let subscribed =
                history.subscribed.get_mut("s").expect("the subscription is in the history");
            subscribed.filter = Some(Filter::Kinds(Vec::new()));
        };
        assert_eq!(with(&filter), [""; 0]);
    }
}
