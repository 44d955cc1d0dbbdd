//! DeadLettersOnce: a message is dead-lettered at most once per subscription, with its published
//! payload.

use super::Findings;
use crate::history::{DeadLetter, History};

/// Records and checks a dead letter that was read.
pub(crate) fn check_letter(history: &mut History, letter: DeadLetter, findings: &Findings) {
    let DeadLetter { letter_offset: place, topic, offset, id, subscription, payload } = &letter;
    let from = format!("dead letter {place} ({id} of {topic}/{offset}, for {subscription})");
    match history.published.get(id) {
        None => findings.violated("NoPhantom", format!("{from} was never published")),
        Some(message) if message.topic != *topic || message.payload != *payload => {
            let detail = format!("{from} differs from the published message");
            findings.violated("NoCorruptByteServed", detail);
        }
        Some(_) => {}
    }
    if let Some(before) = history.dead_letters.record(letter) {
        let detail = format!("{from} duplicates dead letter {before}");
        findings.violated("DeadLettersOnce", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::PublishedMessage;

    fn violations(letters: &[(u64, &str, &str, &[u8])]) -> Vec<&'static str> {
        let mut history = History::default();
        let message = PublishedMessage { payload: b"p".to_vec(), ..PublishedMessage::default() };
        history.published.insert("a".to_owned(), message);
        let findings = Findings::default();
        for &(place, subscription, id, payload) in letters {
            let id = id.to_owned();
            let payload = payload.to_vec();
            let subscription = subscription.to_owned();
            let letter = DeadLetter {
                letter_offset: place,
                id,
                subscription,
                payload,
                ..DeadLetter::default()
            };
            check_letter(&mut history, letter, &findings);
        }
        findings.violations().into_keys().collect()
    }

    #[test]
    fn message_is_dead_lettered_once_per_subscription() {
        assert_eq!(violations(&[(0, "s", "a", b"p"), (1, "t", "a", b"p")]), [""; 0]);
        assert_eq!(violations(&[(0, "s", "a", b"p"), (0, "s", "a", b"p")]), [""; 0], "read twice");
        assert_eq!(violations(&[(0, "s", "a", b"p"), (1, "s", "a", b"p")]), ["DeadLettersOnce"]);
        assert_eq!(violations(&[(0, "s", "b", b"p")]), ["NoPhantom"]);
        assert_eq!(violations(&[(0, "s", "a", b"q")]), ["NoCorruptByteServed"]);
    }
}
