//! The requests that the parts of a running task send to the shards, and their retry timers.

use std::time::Duration;

use crate::backoff::Backoff;
use crate::broker::command::{AppendBatch, Command, PartitionCommand};
use crate::broker::request::{FetchFrom, Request};
use crate::ids::{RequestId, TopicName};
use crate::key_order::Question;
use crate::time::Time;
use crate::wire;

/// The backoff between the attempts of a fetch or an append.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// A partition, named by its topic and number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic.
    pub topic: TopicName,
    /// The partition's number within the topic.
    pub number: u32,
}

/// The receiver of a response.
#[derive(Clone, Debug)]
pub(super) enum Purpose {
    /// A page of the task's own log.
    Load,
    /// The append of the oldest uncommitted batch.
    Commit,
    /// A page of an input, with the number of times that the inputs had been reset.
    Input(TopicPartition, u64),
    /// A question about the barriers of an input's topic, with its generation.
    Order(TopicPartition, u64, Question),
    /// The append of the oldest outbox messages for a destination.
    Forward(TopicPartition),
    /// A request of the task itself.
    Task(RequestId),
}

/// Requests to send to the shards.
pub(super) type Outgoing = Vec<(Purpose, Request)>;

/// The timer of a request that has at most one attempt in flight, and is retried until it succeeds
/// or the task stops.
#[derive(Debug, Default)]
pub(super) struct Retry {
    is_in_flight: bool,
    at: Time,
    backoff: Duration,
    /// The time of the first failure since the last success.
    failing_since: Option<Time>,
}

impl TopicPartition {
    /// The name as part of a table key. No such name is a prefix of another.
    pub(super) fn encode(&self) -> Vec<u8> {
        wire::encode(&(&self.topic, self.number))
    }

    pub(super) fn decode(key: &[u8]) -> Option<Self> {
        wire::decode(key).ok().map(|(topic, number)| Self { topic, number })
    }

    pub(super) fn fetch(&self, from: FetchFrom, count_max: usize, wait: Duration) -> Request {
        Request::Fetch { topic: self.topic.clone(), partition: self.number, from, count_max, wait }
    }

    pub(super) fn append(&self, batch: AppendBatch) -> Request {
        let topic = self.topic.clone();
        let command = Command::Append(batch);
        Request::Command(Box::new(PartitionCommand {
            topic,
            partition: self.number,
            of: None,
            command,
        }))
    }
}

impl Retry {
    /// Starts an attempt if one is due.
    pub(super) fn try_begin(&mut self, now: Time) -> bool {
        let is_due = self.wakeup().is_some_and(|at| at <= now);
        self.is_in_flight |= is_due;
        is_due
    }

    pub(super) fn on_success(&mut self) {
        *self = Self::default();
    }

    pub(super) fn postpone(&mut self, until: Time) {
        self.at = until;
    }

    pub(super) fn on_failure(&mut self, now: Time) {
        let backoff = RETRY_BACKOFF.after(self.backoff);
        *self = Self {
            is_in_flight: false,
            at: now + backoff,
            backoff,
            failing_since: self.failing_since.or(Some(now)),
        };
    }

    pub(super) fn is_stuck(&self, now: Time) -> bool {
        self.failing_since.is_some_and(|since| now.since(since) >= crate::health::STUCK_AFTER)
    }

    /// The time of the next attempt; `None` while one is in flight.
    pub(super) fn wakeup(&self) -> Option<Time> {
        (!self.is_in_flight).then_some(self.at)
    }
}
