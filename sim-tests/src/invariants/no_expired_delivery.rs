//! NoExpiredDelivery: no client receives a message after its TTL has passed.

use super::Findings;
use crate::history::{History, ObservedMessage, RequestWindow};

/// Checks that a message had not expired when a reader or subscriber requested it. The TTL is
/// counted from when a client first knew that the message was stored, which is the latest that it
/// can have started.
pub(crate) fn check_not_expired(
    history: &History,
    seen: &ObservedMessage,
    asked: RequestWindow,
    findings: &Findings,
) {
    let message = history.published.get(&seen.id);
    if let Some(over) = message.and_then(|message| message.expires_by())
        && asked.from_ms > over + history.tolerance_ms
    {
        let id = &seen.id;
        let offset = seen.offset;
        let at = asked.from_ms;
        let detail = format!(
            "{id} at {offset} expired by {over} ms, but was served to a request sent at {at} ms"
        );
        findings.violated("NoExpiredDelivery", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{MessageAttributes, PublishedMessage};

    fn violations(ttl_ms: Option<u64>, known_ms: Option<u64>, from_ms: u64) -> Vec<&'static str> {
        let attributes = MessageAttributes { ttl_ms, ..MessageAttributes::default() };
        let message = PublishedMessage { known_ms, attributes, ..PublishedMessage::default() };
        let mut history = History { tolerance_ms: 50, ..History::default() };
        history.published.insert("a".to_owned(), message);
        let findings = Findings::default();
        let seen = ObservedMessage { id: "a".into(), ..ObservedMessage::default() };
        check_not_expired(
            &history,
            &seen,
            RequestWindow { from_ms, ..RequestWindow::default() },
            &findings,
        );
        findings.violations().into_keys().collect()
    }

    #[test]
    fn expired_message_is_not_delivered() {
        assert_eq!(violations(Some(500), Some(1_000), 1_550), [""; 0]);
        assert_eq!(violations(Some(500), Some(1_000), 1_551), ["NoExpiredDelivery"]);
        assert_eq!(violations(None, Some(1_000), 9_000), [""; 0]);
        assert_eq!(violations(Some(500), None, 9_000), [""; 0], "it may have been stored just now");
    }
}
