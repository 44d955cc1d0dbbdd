//! OnlyWanted: a subscription receives only messages that match its topics and its filter.

use super::Findings;
use crate::history::{History, ObservedMessage};

/// Checks a message that a subscription received.
pub(crate) fn check_wanted(
    history: &History,
    name: &str,
    seen: &ObservedMessage,
    findings: &Findings,
) {
    let (Some(subscribed), Some(message)) =
        (history.subscribed.get(name), history.published.get(&seen.id))
    else {
        return;
    };
    if !subscribed.topics.contains(&seen.topic) || !subscribed.matches_filter(&message.attributes) {
        let detail = format!(
            "{name} received {} of topic {}, which does not match its topics or filter",
            seen.id, seen.topic
        );
        findings.violated("OnlyWanted", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{MessageAttributes, PublishedMessage, SubscriptionRecord};
    use crate::plan::Filter;

    fn violations(topic: u32, kind: Option<&str>, filter: Option<Filter>) -> Vec<&'static str> {
        let mut history = History::default();
        let subscribed =
            SubscriptionRecord { topics: vec![1], filter, ..SubscriptionRecord::default() };
        history.subscribed.insert("s".to_owned(), subscribed);
        let key = Some("k1".to_owned());
        let attributes = MessageAttributes {
            kind: kind.map(str::to_owned),
            key,
            ..MessageAttributes::default()
        };
        history
            .published
            .insert("a".to_owned(), PublishedMessage { attributes, ..PublishedMessage::default() });
        let findings = Findings::default();
        let seen = ObservedMessage { id: "a".to_owned(), topic, ..ObservedMessage::default() };
        check_wanted(&history, "s", &seen, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn only_matching_messages_are_delivered() {
        let kinds = || Some(Filter::Kinds(vec!["x".to_owned()]));
        assert_eq!(violations(1, None, None), [""; 0]);
        assert_eq!(violations(2, None, None), ["OnlyWanted"]);
        assert_eq!(violations(1, Some("x"), kinds()), [""; 0]);
        assert_eq!(violations(1, Some("y"), kinds()), ["OnlyWanted"]);
        assert_eq!(violations(1, None, kinds()), ["OnlyWanted"]);
        assert_eq!(violations(1, None, Some(Filter::NoKind)), [""; 0]);
        assert_eq!(violations(1, Some("x"), Some(Filter::NoKind)), ["OnlyWanted"]);
        assert_eq!(violations(1, None, Some(Filter::KeyPrefix("k".to_owned()))), [""; 0]);
        assert_eq!(violations(1, None, Some(Filter::KeyPrefix("l".to_owned()))), ["OnlyWanted"]);
        assert_eq!(violations(1, None, Some(Filter::Keys(vec!["k1".to_owned()]))), [""; 0]);
        assert_eq!(violations(1, None, Some(Filter::Keys(Vec::new()))), ["OnlyWanted"]);
    }
}
