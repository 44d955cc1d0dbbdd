//! Asks for the barriers of a task's inputs, so that it reads each key in order (rule V10).

use std::collections::BTreeMap;

use super::port::{Outgoing, Purpose, Retry, TopicPartition};
use crate::broker::request::Response;
use crate::cluster::metadata::View;
use crate::ids::{Offset, TopicName};
use crate::key_order::{KeyOrder, Question};
use crate::time::Time;
use crate::zoo::is_planted;

/// The order of each input topic whose key ranges have moved.
#[derive(Debug, Default)]
pub(super) struct InputOrder {
    topics: BTreeMap<TopicName, KeyOrder>,
    /// The partitions with a question that is in flight or has failed.
    retries: BTreeMap<TopicPartition, Retry>,
    /// The number of calls of [`Self::forget`]. The answers to earlier questions are void.
    generation: u64,
}

impl InputOrder {
    /// Returns the offset from which the messages of an input, fetched up to `end`, must wait.
    pub(super) fn limit(
        &mut self,
        input: &TopicPartition,
        end: Offset,
        view: &View,
        done_below: impl Fn(u32) -> Offset,
    ) -> Offset {
        let TopicPartition { topic, number } = input;
        if !KeyOrder::applies(view, topic) || is_planted("reader-ignores-barrier") {
            return KeyOrder::UNLIMITED;
        }
        let order = self.topics.entry(topic.clone()).or_default();
        order.on_fetched(view, topic, *number, end);
        order.limit(*number, done_below)
    }

    /// Returns the offset below which a barrier may wait for the messages of an input.
    pub(super) fn ceded_below(&self, input: &TopicPartition) -> Offset {
        let order = self.topics.get(&input.topic);
        order.map(|order| order.ceded_below(input.number)).unwrap_or_default()
    }

    /// Starts again, because a partition was replaced.
    pub(super) fn forget(&mut self) {
        *self = Self { generation: self.generation + 1, ..Self::default() };
    }

    /// Starts again if a topic was deleted.
    pub(super) fn follow(&mut self, view: &View) {
        if self.topics.keys().any(|topic| !KeyOrder::applies(view, topic)) {
            self.forget();
        }
    }

    pub(super) fn poll(&mut self, now: Time, outgoing: &mut Outgoing) {
        for (topic, order) in &self.topics {
            for question in order.questions() {
                let name = TopicPartition { topic: topic.clone(), number: question.partition };
                if self.retries.entry(name.clone()).or_default().try_begin(now) {
                    let purpose = Purpose::Order(name, self.generation, question);
                    outgoing.push((purpose, question.to_request(topic)));
                }
            }
        }
    }

    pub(super) fn on_response(
        &mut self,
        name: TopicPartition,
        generation: u64,
        question: Question,
        response: &Response,
        now: Time,
    ) {
        if generation != self.generation {
            return;
        }
        let Some(order) = self.topics.get_mut(&name.topic) else { return };
        if order.on_response(question, response) {
            self.retries.remove(&name);
        } else {
            self.retries.entry(name).or_default().on_failure(now);
        }
    }

    pub(super) fn retries(&self) -> impl Iterator<Item = (&TopicPartition, &Retry)> {
        self.retries.iter()
    }
}
