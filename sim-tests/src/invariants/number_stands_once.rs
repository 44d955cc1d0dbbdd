//! NumberStandsOnce: all attempts with one producer sequence number are acknowledged at the same
//! offset, whatever their ids, and that message is not lost. `LogChecker` checks that the number is
//! stored nowhere else.

use std::collections::BTreeMap;

use sprawl_core::ids::Offset;

use super::messages::{ReadBack, may_be_absent};
use super::{Findings, wording};
use crate::history::{History, ProducerSequence};

/// Checks the responses for all sequence numbers against each other and against the read-back.
pub(crate) fn check_numbers(
    history: &History,
    read_back: &BTreeMap<u32, ReadBack>,
    findings: &Findings,
) {
    let mut acknowledged: BTreeMap<(u32, &ProducerSequence), (u32, Offset)> = BTreeMap::new();
    for (id, message) in &history.published {
        let Some(number) = &message.attributes.sequence else { continue };
        for place in message.sequence_positions() {
            let first = *acknowledged.entry((message.topic, number)).or_insert(place);
            let is_replaced = findings.lock().log.is_number_replaced(number);
            if first != place && !is_replaced {
                let detail = format!(
                    "{id} with sequence number {} of producer {} was acknowledged at both {} and \
                     {}",
                    number.number,
                    number.producer,
                    wording::position(first),
                    wording::position(place)
                );
                findings.violated("NumberStandsOnce", detail);
            }
            let read = read_back.get(&message.topic);
            if read.is_none() || may_be_absent(history, message, place.1, read_back) {
                continue;
            }
            let found = read.and_then(|read| read.at(place));
            let of = found.and_then(|seen| history.published.get(&seen.id));
            if of.and_then(|found| found.attributes.sequence.as_ref()) != Some(number) {
                let other = found.map(|seen| {
                    format!("{} with the payload \"{}\"", seen.id, seen.payload.escape_ascii())
                });
                let detail = format!(
                    "{id} with sequence number {} of producer {} was acknowledged at {}, but that \
                     offset holds {}",
                    number.number,
                    number.producer,
                    wording::position(place),
                    wording::optional(other, "nothing")
                );
                findings.violated("NothingAckedIsLost", detail);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{AttemptOutcome, MessageAttributes, ObservedMessage, PublishedMessage};

    fn violations(offsets: [u64; 2], stored_id: &str) -> Vec<&'static str> {
        let mut history = History::default();
        for (id, number, offset) in [("a", 1, offsets[0]), ("b", 1, offsets[1]), ("c", 2, 9)] {
            let offset = Offset(offset);
            let tries = vec![
                AttemptOutcome::Unknown,
                AttemptOutcome::DuplicateSequence { partition: 0, offset },
            ];
            let number = ProducerSequence { producer: "p".to_owned(), number };
            let attributes =
                MessageAttributes { sequence: Some(number), ..MessageAttributes::default() };
            let tries = if id == "c" { Vec::new() } else { tries };
            let message =
                PublishedMessage { attempts: tries, attributes, ..PublishedMessage::default() };
            history.published.insert(id.to_owned(), message);
        }
        let of = |offset| ObservedMessage {
            id: stored_id.to_owned(),
            offset,
            ..ObservedMessage::default()
        };
        let messages = offsets.map(Offset).map(of).into();
        let read_back = BTreeMap::from([(0, ReadBack { messages, ..ReadBack::default() })]);
        let findings = Findings::default();
        check_numbers(&history, &read_back, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn all_attempts_of_a_sequence_number_get_one_stored_offset() {
        assert_eq!(violations([3, 3], "a"), [""; 0]);
        assert_eq!(violations([3, 3], "b"), [""; 0], "the first attempt to arrive is stored");
        assert_eq!(violations([3, 4], "a"), ["NumberStandsOnce"]);
        assert_eq!(violations([3, 3], "c"), ["NothingAckedIsLost"]);
        assert_eq!(violations([3, 3], "nothing that was published"), ["NothingAckedIsLost"]);
    }
}
