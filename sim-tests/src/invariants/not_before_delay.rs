//! NotBeforeDelay: no subscription receives a message before its delay has passed.

use super::Findings;
use crate::history::{History, ObservedMessage, RequestWindow};

/// Checks a delivery. The message was stored after it was first sent, and delivered before the
/// pull's response arrived, so its delay must fit between those two times.
pub(crate) fn check_due(
    history: &History,
    seen: &ObservedMessage,
    asked: RequestWindow,
    findings: &Findings,
) {
    let Some(message) = history.published.get(&seen.id) else {
        return;
    };
    let due = message.sent_ms + message.attributes.delay_ms;
    if message.attributes.delay_ms > 0 && asked.to_ms + history.tolerance_ms < due {
        let id = &seen.id;
        let offset = seen.offset;
        let at = asked.to_ms;
        let detail = format!("{id} at {offset} is due at {due} ms, but was delivered at {at} ms");
        findings.violated("NotBeforeDelay", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{MessageAttributes, PublishedMessage};

    fn violations(delay_ms: u64, to_ms: u64) -> Vec<&'static str> {
        let attributes = MessageAttributes { delay_ms, ..MessageAttributes::default() };
        let message =
            PublishedMessage { sent_ms: 1_000, attributes, ..PublishedMessage::default() };
        let mut history = History { tolerance_ms: 50, ..History::default() };
        history.published.insert("a".to_owned(), message);
        let findings = Findings::default();
        let seen = ObservedMessage { id: "a".into(), ..ObservedMessage::default() };
        check_due(&history, &seen, RequestWindow { to_ms, ..RequestWindow::default() }, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn message_is_not_delivered_before_it_is_due() {
        assert_eq!(violations(2_000, 3_000), [""; 0]);
        assert_eq!(violations(2_000, 2_960), [""; 0]);
        assert_eq!(violations(2_000, 2_900), ["NotBeforeDelay"]);
        assert_eq!(violations(0, 990), [""; 0]);
    }
}
