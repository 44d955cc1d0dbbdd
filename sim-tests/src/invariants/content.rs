//! NoPhantom and NoCorruptByteServed: every message that a client reads was published, to that
//! topic and with that payload.

use super::Findings;
use crate::history::{History, ObservedMessage};

/// Checks a message that a reader or subscriber received.
pub(crate) fn check_seen(history: &History, seen: &ObservedMessage, findings: &Findings) {
    let place = format!("{} at {}/{}/{}", seen.id, seen.topic, seen.partition, seen.offset);
    match history.published.get(&seen.id) {
        None => findings.violated("NoPhantom", format!("{place} was never published")),
        Some(message) if message.topic != seen.topic => {
            let detail = format!("{place} was published to topic {}", message.topic);
            findings.violated("NoPhantom", detail);
        }
        Some(message) if message.payload != seen.payload => {
            let detail = format!("{place} has a different payload than was published");
            findings.violated("NoCorruptByteServed", detail);
        }
        Some(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::PublishedMessage;
    use sprawl_core::ids::Offset;

    fn seen(id: &str, topic: u32, payload: &[u8]) -> Vec<&'static str> {
        let mut history = History::default();
        let payload_before = b"p".to_vec();
        let message = PublishedMessage {
            payload: payload_before,
            in_flight: 1,
            ..PublishedMessage::default()
        };
        history.published.insert("a".to_owned(), message);
        let findings = Findings::default();
        let id = id.to_owned();
        let payload = payload.to_vec();
        let seen =
            ObservedMessage { id, topic, offset: Offset(0), payload, ..ObservedMessage::default() };
        check_seen(&history, &seen, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn only_published_messages_may_be_read() {
        assert_eq!(seen("a", 0, b"p"), [""; 0]);
        assert_eq!(seen("b", 0, b"p"), ["NoPhantom"]);
        assert_eq!(seen("a", 1, b"p"), ["NoPhantom"]);
        assert_eq!(seen("a", 0, b"q"), ["NoCorruptByteServed"]);
    }
}
