//! DeadLettersOnce: a message is dead-lettered at most once per subscription, with its published
//! payload.

use super::Findings;
use crate::history::{DeadLetter, History};

/// Records and checks a dead letter that was read.
pub(crate) fn check_letter(history: &mut History, letter: DeadLetter, findings: &Findings) {
    let DeadLetter { place, topic, offset, id, subscription, payload } = &letter;
    let from = format!("dead letter {place} ({id} of {topic}/{offset}, for {subscription})");
    match history.published.get(id) {
        None => findings.violated("NoPhantom", format!("{from} was never published")),
        Some(message) if message.topic != *topic || message.payload != *payload => {
            let detail = format!("{from} differs from the published message");
            findings.violated("NoCorruptByteServed", detail);
        }
        Some(_) => {}
    }
    if let Some(before) = history.buried.note(letter) {
        let detail = format!("{from} duplicates dead letter {before}");
        findings.violated("DeadLettersOnce", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Published;

    fn broken(letters: &[(u64, &str, &str, &[u8])]) -> Vec<&'static str> {
        let mut history = History::default();
        let message = Published { payload: b"p".to_vec(), ..Published::default() };
        history.published.insert("a".to_owned(), message);
        let findings = Findings::default();
        for &(place, subscription, id, payload) in letters {
            let (id, payload) = (id.to_owned(), payload.to_vec());
            let subscription = subscription.to_owned();
            let letter = DeadLetter { place, id, subscription, payload, ..DeadLetter::default() };
            check_letter(&mut history, letter, &findings);
        }
        findings.violations().into_keys().collect()
    }

    #[test]
    fn a_dead_letter_stands_there_once_for_each_subscription() {
        assert_eq!(broken(&[(0, "s", "a", b"p"), (1, "t", "a", b"p")]), [""; 0]);
        assert_eq!(broken(&[(0, "s", "a", b"p"), (0, "s", "a", b"p")]), [""; 0], "read twice");
        assert_eq!(broken(&[(0, "s", "a", b"p"), (1, "s", "a", b"p")]), ["DeadLettersOnce"]);
        assert_eq!(broken(&[(0, "s", "b", b"p")]), ["NoPhantom"]);
        assert_eq!(broken(&[(0, "s", "a", b"q")]), ["NoCorruptByteServed"]);
    }
}
