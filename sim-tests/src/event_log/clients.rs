//! The events of clients, and the printing of violations with the events of the clients they name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::words::{has_name, has_word, words};
use crate::time::elapsed;

/// The number of client events that are kept.
const HISTORY_MAX: usize = 200_000;
/// The number of events printed for each name in a violation.
const EVENTS_PER_NAME: usize = 20;
/// The words that, with a number, name a client.
const NUMBERED: [&str; 2] = ["client", "connection"];

/// Finds the client of an event. Events start with their origin, such as `MQTT connection 7:`, and
/// a connection belongs to the client id that it sent.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientIds {
    by_origin: BTreeMap<String, String>,
}

impl ClientIds {
    /// Learns the client id of a connection, if the event has one.
    pub(super) fn on_event(&mut self, text: &str) {
        let id = text.split_once("client_id: \"").and_then(|(_, rest)| rest.split_once('"'));
        if let Some((id, _)) = id {
            self.by_origin.insert(origin(text).to_owned(), id.to_owned());
        }
    }

    /// Whether an event comes from the client `name`, or mentions it. A bare number means a
    /// numbered client or connection.
    pub(super) fn concerns(&self, text: &str, name: &str) -> bool {
        if name.parse::<u64>().is_ok() {
            return NUMBERED.iter().any(|kind| has_word(origin(text), &format!("{kind} {name}")));
        }
        has_name(text, name) || has_name(self.client(text), name)
    }

    fn client<'a>(&'a self, text: &'a str) -> &'a str {
        self.by_origin.get(origin(text)).map_or(origin(text), String::as_str)
    }
}

fn origin(text: &str) -> &str {
    text.split_once(':').map_or("", |(origin, _)| origin)
}

/// Prints violations as they occur. Clones share the state, and the default prints nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct ViolationPrinter {
    history: Option<Arc<Mutex<ClientHistory>>>,
    until: Option<Duration>,
}

/// The client events that the log has left out.
#[derive(Debug, Default)]
struct ClientHistory {
    events: VecDeque<(Duration, String)>,
    ids: ClientIds,
}

impl ViolationPrinter {
    /// Returns a printer for the violations up to a time.
    pub(super) fn enabled(until: Option<Duration>) -> Self {
        Self { history: Some(Arc::default()), until }
    }

    /// Keeps a client event, in case a violation names its client.
    pub(super) fn remember(&self, text: &str) {
        let Some(mut history) = self.history() else { return };
        history.ids.on_event(text);
        if history.events.len() == HISTORY_MAX {
            history.events.pop_front();
        }
        history.events.push_back((elapsed(), text.to_owned()));
    }

    /// Prints a violation, and the last events of the clients and messages that it names.
    pub(crate) fn print(&self, invariant: &str, detail: &str) {
        let Some(history) = self.history() else { return };
        if self.until.is_some_and(|until| elapsed() > until) {
            return;
        }
        println!("{:>10.4} VIOLATED {invariant}: {detail}", elapsed().as_secs_f64());
        for index in history.named_by(detail) {
            let (time, text) = &history.events[index];
            println!("{:>10} | {:>10.4} {text}", "", time.as_secs_f64());
        }
    }

    fn history(&self) -> Option<MutexGuard<'_, ClientHistory>> {
        Some(self.history.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ClientHistory {
    /// Returns the positions of the last events of everything that a violation names.
    fn named_by(&self, detail: &str) -> BTreeSet<usize> {
        let newest_first = || self.events.iter().map(|(_, text)| text).enumerate().rev();
        let mut found = BTreeSet::new();
        for name in self.names(detail) {
            let events = newest_first().filter(|(_, text)| self.ids.concerns(text, &name));
            found.extend(events.take(EVENTS_PER_NAME).map(|(index, _)| index));
        }
        // "An MQTT client is stuck" names only a protocol: show where each of its clients stands.
        let words: Vec<_> = words(detail).collect();
        let protocol = words.windows(2).find(|pair| pair[1] == "client").map(|pair| pair[0]);
        if let Some(protocol) = protocol
            && found.is_empty()
        {
            let mut seen = BTreeSet::new();
            let events = newest_first().filter(|(_, text)| text.starts_with(protocol));
            let last = events.filter(|&(_, text)| seen.insert(self.ids.client(text)));
            found.extend(last.take(EVENTS_PER_NAME).map(|(index, _)| index));
        }
        found
    }

    /// Returns the words of a violation that may name a client or a message. Topics are quoted.
    fn names(&self, detail: &str) -> BTreeSet<String> {
        let clients: BTreeSet<_> =
            self.events.iter().map(|(_, text)| self.ids.client(text)).collect();
        let mut names = BTreeSet::new();
        let mut previous = "";
        for word in words(detail) {
            let is_id = word.starts_with(char::is_alphabetic) && word.contains(char::is_numeric);
            if NUMBERED.contains(&previous) && word.parse::<u64>().is_ok() {
                names.insert(format!("{previous} {word}"));
            } else if clients.contains(word) || is_id && !detail.contains(&format!("'{word}'")) {
                names.insert(word.to_owned());
            }
            previous = word;
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named_by(detail: &str) -> Vec<usize> {
        let printer = ViolationPrinter::enabled(None);
        for text in [
            r#"MQTT connection 1: sends Connect { client_id: "device" }"#,
            r#"MQTT connection 12: sends Connect { client_id: "rival" }"#,
            "MQTT connection 1: receives None",
            "machine 0: c1-7-0 at 0/3 in t1",
            "machine 0: c1-8-0 at 0/4 in t1",
        ] {
            printer.remember(text);
        }
        let history = printer.history().expect("the printer is enabled");
        Vec::from_iter(history.named_by(detail))
    }

    #[test]
    fn violation_selects_the_events_of_what_it_names() {
        assert_eq!(named_by("the session of device is gone"), [0, 2]);
        assert_eq!(named_by("connection 12 is open"), [1]);
        assert_eq!(named_by("c1-7-0 was acknowledged in 't1' at 3"), [3]);
        assert_eq!(named_by("an MQTT client is stuck"), [1, 2]);
        assert!(named_by("partition 1 has no leader").is_empty());
    }
}
