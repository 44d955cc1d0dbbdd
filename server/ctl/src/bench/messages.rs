//! Generates benchmark messages. Each id contains the message's number in the schedule.

use std::ops::Range;

use serde_json::json;

use crate::random;

/// The number of distinct payloads, each cut from a different offset of a shared buffer, so that
/// compression gains little from repeats.
const PAYLOAD_VARIANTS: usize = 64 << 10;
/// The payload alphabet: 64 characters that JSON does not escape.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+-";

/// The messages of one run.
#[derive(Debug)]
pub(super) struct Messages {
    run: String,
    /// The temporary topics of this run.
    pub(super) topics: Vec<String>,
    text: String,
    size: usize,
}

impl Messages {
    pub(super) fn new(topics: u64, size: usize) -> anyhow::Result<Self> {
        let run = random::run_id()?;
        let topics = (0..topics).map(|number| format!("sprawlctl-bench.{run}.{number}")).collect();
        let noise = random::bytes(PAYLOAD_VARIANTS + size)?;
        let text = noise.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 64)])).collect();
        Ok(Self { run, topics, text, size })
    }

    /// Returns one message as JSON.
    pub(super) fn body(&self, number: u64) -> String {
        let topics = u64::try_from(self.topics.len()).unwrap_or(u64::MAX);
        let topic = usize::try_from(number % topics).unwrap_or(0);
        // An odd stride visits every start offset before it repeats one.
        let at =
            usize::try_from(number.wrapping_mul(40_503) % PAYLOAD_VARIANTS as u64).unwrap_or(0);
        let topic = &self.topics[topic];
        let payload = &self.text[at..at + self.size];
        format!(r#"{{"topic":"{topic}","id":"{}-{number}","payload":"{payload}"}}"#, self.run)
    }

    /// Returns several messages as newline-delimited JSON.
    pub(super) fn lines(&self, numbers: &[u64]) -> String {
        numbers.iter().map(|number| self.body(*number) + "\n").collect()
    }

    /// Returns a warm-up message that creates `topic` and is excluded from the results.
    pub(super) fn warm_up(&self, topic: &str) -> serde_json::Value {
        json!({ "topic": topic, "id": format!("{}-first-{topic}", self.run), "payload": "" })
    }

    /// Parses the number from the id of a message of this run.
    pub(super) fn number(&self, id: &str) -> Option<u64> {
        id.strip_prefix(self.run.as_str())?.strip_prefix('-')?.parse().ok()
    }

    /// Returns the name of the subscription for one group of topics.
    pub(super) fn subscription(&self, part: usize) -> String {
        format!("sprawlctl-bench.{}.{part}", self.run)
    }
}

/// A bit set of message numbers.
#[derive(Debug)]
pub(super) struct MessageSet {
    words: Vec<u64>,
    range: Range<u64>,
}

impl MessageSet {
    /// Creates an empty set for numbers below `end`.
    pub(super) fn below(end: u64) -> Self {
        let words = usize::try_from(end.div_ceil(64)).unwrap_or(usize::MAX);
        Self { words: vec![0; words], range: 0..end }
    }

    /// Adds a number. Returns `false` if it is already present or out of range.
    pub(super) fn insert(&mut self, number: u64) -> bool {
        if !self.range.contains(&number) {
            return false;
        }
        let word = usize::try_from(number / 64).ok().and_then(|at| self.words.get_mut(at));
        let Some(word) = word else { return false };
        let before = *word;
        let bit = 1 << (number % 64);
        *word |= bit;
        before & bit == 0
    }

    /// Returns the size of the set.
    pub(super) fn count(&self) -> u64 {
        self.words.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    /// Counts the numbers that are in this set but not in `other`.
    pub(super) fn count_missing_from(&self, other: &Self) -> u64 {
        let pairs = self.words.iter().zip(&other.words);
        pairs.map(|(mine, its)| u64::from((mine & !its).count_ones())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_has_its_number_and_the_requested_size() {
        let messages = Messages::new(3, 100).expect("messages");
        for number in [0, 1, 2, 65_535, u64::MAX] {
            let body: serde_json::Value =
                serde_json::from_str(&messages.body(number)).expect("JSON");
            assert_eq!(messages.number(body["id"].as_str().expect("an id")), Some(number));
            assert_eq!(body["payload"].as_str().map(str::len), Some(100));
            let topic = &messages.topics[usize::try_from(number % 3).expect("small")];
            assert_eq!(body["topic"], topic.as_str());
        }
        let first = messages.warm_up(&messages.topics[0]);
        assert_eq!(messages.number(first["id"].as_str().expect("an id")), None);
        assert_eq!(messages.lines(&[4, 5]).lines().count(), 2);
    }

    #[test]
    fn message_set_counts_each_number_once() {
        let mut some = MessageSet::below(130);
        let mut others = MessageSet::below(130);
        for (number, new) in [(0, true), (129, true), (0, false), (130, false), (64, true)] {
            assert_eq!(some.insert(number), new, "{number}");
        }
        assert_eq!(some.count(), 3);
        assert_eq!(some.count_missing_from(&others), 3);
        others.insert(129);
        others.insert(1);
        assert_eq!((some.count_missing_from(&others), others.count_missing_from(&some)), (2, 1));
    }
}
