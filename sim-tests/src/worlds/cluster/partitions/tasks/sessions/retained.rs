//! Reads and deletes retained messages, and compares them with the log (rule H8). It also trims the
//! topics, because only it knows how far the task of the retained messages has read.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::request::Request;
use sprawl_core::tasks::mqtt::{
    LogPosition, ReadRetained, RetainedMessage, SessionError, SessionReply, SessionRequest,
};
use sprawl_core::time::WallTime;

use super::Run;
use super::ledger::{Entry, number_of};
use super::subscriptions::{FILTERS, matches};
use super::traffic::NAMES;
use crate::plan::SimRng;

const PAUSE_MS: u64 = 500;

pub(super) struct RetainedReader<'a> {
    run: &'a Run,
    rng: SimRng,
    deletions: BTreeMap<&'static str, Deletion>,
}

/// The effect of an administrator's deletions of one MQTT topic.
#[derive(Default)]
struct Deletion {
    /// The messages before these positions are deleted, unless they had a delay.
    below: Vec<LogPosition>,
    /// Those that were created before this time may be.
    until: Duration,
}

/// All pages of a read.
struct Reading {
    filter: Option<&'static str>,
    ends: Vec<LogPosition>,
    began: WallTime,
    messages: Vec<RetainedMessage>,
}

impl<'a> RetainedReader<'a> {
    pub(super) fn new(run: &'a Run) -> Self {
        let deletions = NAMES.iter().map(|name| (*name, Deletion::default())).collect();
        Self { run, rng: run.cluster.rng(), deletions }
    }

    pub(super) async fn act_until_healed(&mut self) {
        let run = self.run;
        while !run.cluster.is_healed() {
            let ends = run.ledger.borrow().ends();
            if run.plan.retains {
                let filter = self.rng.percent(70).then(|| self.rng.pick(FILTERS));
                let reading = self.read(filter, ends.clone()).await;
                if let Some(problem) = self.problem(&reading, false) {
                    run.cluster.violated("RetainedIsCurrent", problem);
                }
                if self.rng.percent(20) {
                    self.delete(reading.ends).await;
                }
            }
            if run.plan.trims && self.rng.percent(25) {
                for end in ends {
                    run.ledger.borrow_mut().on_trimming(&end);
                    let trim = Request::Trim {
                        topic: end.topic,
                        partition: end.number,
                        of: None,
                        below: end.offset,
                    };
                    run.cluster.request(trim).await;
                }
            }
            run.pause(PAUSE_MS, &mut self.rng).await;
        }
    }

    /// Waits until the delayed messages are retained too.
    pub(super) async fn finish(&mut self) {
        let run = self.run;
        if !run.plan.retains {
            return;
        }
        let since = run.cluster.now();
        loop {
            let ends = run.ledger.borrow().ends();
            let reading = self.read(None, ends).await;
            let Some(problem) = self.problem(&reading, true) else { return };
            if !run.keep_waiting(since, "RetainedConverges", problem).await {
                return;
            }
        }
    }

    async fn read(&mut self, filter: Option<&'static str>, ends: Vec<LogPosition>) -> Reading {
        let run = self.run;
        let mut request = ReadRetained {
            filter: filter.map(|text| text.parse().expect("a filter")),
            after: None,
            ends: ends.clone(),
            count_max: self.rng.pick(&[1, 3, 100]),
        };
        let since = run.cluster.now();
        let mut reading = Reading { filter, ends, began: run.cluster.wall(), messages: Vec::new() };
        loop {
            match run.call(&SessionRequest::ReadRetained(request.clone())).await {
                SessionReply::Retained(page) => {
                    reading.messages.extend(page.messages);
                    if page.next.is_none() {
                        return reading;
                    }
                    assert!(page.next > request.after, "pages of retained messages must advance");
                    request.after = page.next;
                }
                SessionReply::Refused(SessionError::Lagging) => {
                    let problem = "the retained messages are not up to date".to_owned();
                    if !run.keep_waiting(since, "RetainedConverges", problem).await {
                        return reading;
                    }
                }
                other => panic!("unexpected reply to a read of retained messages: {other:?}"),
            }
        }
    }

    async fn delete(&mut self, consumed: Vec<LogPosition>) {
        let name = self.rng.pick(NAMES);
        let request = SessionRequest::DeleteRetained(name.parse().expect("a topic"));
        let reply = self.run.call_at_most_once(&request).await;
        let deletion = self.deletions.entry(name).or_default();
        if reply.is_some() {
            deletion.below = consumed;
            deletion.until = deletion.until.max(self.run.cluster.now());
        } else {
            deletion.until = Duration::MAX;
        }
    }

    /// Describes a value, or the lack of one, that the log does not explain.
    fn problem(&self, reading: &Reading, is_final: bool) -> Option<String> {
        if !reading.messages.is_sorted_by(|one, next| one.message.topic < next.message.topic) {
            return Some("the retained messages are repeated or out of order".to_owned());
        }
        for &name in NAMES {
            let found = reading.messages.iter().find(|one| one.message.topic.as_str() == name);
            let is_explained = if reading.filter.is_none_or(|filter| matches(filter, name)) {
                self.is_explained(name, found, reading, is_final)
            } else {
                found.is_none()
            };
            let filter = reading.filter.unwrap_or("all topics");
            match found {
                Some(_) if is_explained => self.run.cluster.count("retained message read"),
                None if is_explained => {}
                Some(found) => {
                    let number = number_of(&found.message);
                    return Some(format!(
                        "a read of {filter} has the wrong message {number} for {name}"
                    ));
                }
                None => return Some(format!("a read of {filter} lacks the message for {name}")),
            }
        }
        None
    }

    fn is_explained(
        &self,
        name: &str,
        found: Option<&RetainedMessage>,
        reading: &Reading,
        is_final: bool,
    ) -> bool {
        let now = self.run.cluster.now();
        let ledger = self.run.ledger.borrow();
        let deletion = &self.deletions[name];
        let is_write = |it: &&Entry| it.message.retain && it.message.topic.as_str() == name;
        let writes = ledger.entries.iter().filter(is_write).filter(|it| !it.is_forbidden);
        let is_applied =
            |it: &&Entry| it.is_below(&reading.ends) && (is_final || it.delay.is_zero());
        let offset = |it: &&Entry| it.stored.as_ref().map(|stored| stored.position.offset);
        let newest = writes.clone().filter(is_applied).max_by_key(offset);
        // The table may be ahead of the ends, and a delayed message leaves the order of the log.
        let later = writes.filter(|it| !it.is_below(&reading.ends) || !it.delay.is_zero());
        let mut candidates = later.chain(newest).filter(|it| it.may_be_due(now));
        let Some(found) = found else {
            let leaves_nothing = |it: &Entry| {
                it.message.payload.is_empty()
                    || it.may_have_expired(now)
                    || it.created <= deletion.until
            };
            return newest.is_none() || candidates.any(leaves_nothing);
        };
        let Some(entry) = candidates.find(|it| it.message == found.message) else { return false };
        let is_deleted = entry.delay.is_zero() && entry.is_below(&deletion.below);
        if is_deleted || entry.message.payload.is_empty() || entry.had_expired(reading.began) {
            return false;
        }
        let Some(stored) = &entry.stored else { return true };
        stored.position == found.position && entry.expires_at() == found.expires_at
    }
}
