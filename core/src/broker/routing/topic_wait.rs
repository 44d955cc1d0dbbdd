//! Messages that wait for their topics to be created.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{AWAITING_TOPIC_BYTES_MAX, AWAITING_TOPIC_MAX, TOPIC_WAIT};
use crate::broker::log::PublishRequest;
use crate::broker::request::ReplyTo;
use crate::error::Refused;
use crate::ids::TopicName;
use crate::small_limits::Limit;
use crate::time::Time;

/// The number of pending topics from which waits are extended and a timeout counts as overload.
const MANY_TOPICS: Limit<usize> = Limit::new(100, "many-topics", &[1, 2]);
/// The extension of the wait for each further pending topic, up to another `TOPIC_WAIT`.
const WAIT_PER_TOPIC: Duration = Duration::from_millis(2);

/// A message that waits for its topic.
#[derive(Debug)]
pub(crate) struct AwaitingTopic {
    pub(crate) reply: ReplyTo,
    pub(crate) submission: PublishRequest,
    deadline: Time,
    /// Whether at least `MANY_TOPICS` topics were being created when the message arrived.
    is_behind_many: bool,
}

impl AwaitingTopic {
    /// The error to return if the message's topic is not created in time.
    pub(crate) fn timeout(&self) -> Refused {
        if self.is_behind_many {
            Refused::Overloaded(
                "too many topics are being created at once; publish again, or use at most 100 new \
                 topics at a time",
            )
        } else {
            Refused::NotReady
        }
    }
}

/// The waiting messages of one shard.
#[derive(Debug, Default)]
pub(crate) struct TopicWaiters {
    by_arrival: BTreeMap<u64, AwaitingTopic>,
    by_topic: BTreeMap<TopicName, BTreeSet<u64>>,
    deadlines: BTreeSet<(Time, u64)>,
    bytes: usize,
    next: u64,
}

impl TopicWaiters {
    /// The wait for a topic that is requested now. It grows with the number of pending topics.
    pub(crate) fn wait(&self) -> Duration {
        let further = self.by_topic.len().saturating_sub(MANY_TOPICS.get()) as u32;
        TOPIC_WAIT + (WAIT_PER_TOPIC * further).min(TOPIC_WAIT)
    }

    /// Adds a message that waits until `deadline`.
    ///
    /// # Errors
    ///
    /// [`Refused::Overloaded`] beyond [`AWAITING_TOPIC_MAX`] or [`AWAITING_TOPIC_BYTES_MAX`].
    pub(crate) fn push(
        &mut self,
        reply: ReplyTo,
        submission: PublishRequest,
        deadline: Time,
    ) -> Result<(), Refused> {
        let bytes = submission.message.payload_bytes().len();
        if AWAITING_TOPIC_MAX.is_reached(self.len())
            || self.bytes + bytes > AWAITING_TOPIC_BYTES_MAX
        {
            let why = "10000 messages or 64 MiB already wait for their topics to be created";
            return Err(Refused::Overloaded(why));
        }
        let is_behind_many = MANY_TOPICS.is_reached(self.by_topic.len());
        self.next += 1;
        self.bytes += bytes;
        self.by_topic.entry(submission.topic.clone()).or_default().insert(self.next);
        self.deadlines.insert((deadline, self.next));
        self.by_arrival
            .insert(self.next, AwaitingTopic { reply, submission, deadline, is_behind_many });
        Ok(())
    }

    /// Removes the messages of these topics, and returns them in arrival order.
    pub(crate) fn take<'a>(
        &mut self,
        topics: impl Iterator<Item = &'a TopicName>,
    ) -> Vec<AwaitingTopic> {
        let mut numbers: Vec<u64> =
            topics.filter_map(|topic| self.by_topic.remove(topic)).flatten().collect();
        numbers.sort_unstable();
        numbers.into_iter().map(|number| self.remove(number)).collect()
    }

    /// Removes a message whose deadline has passed.
    pub(crate) fn pop_expired(&mut self, now: Time) -> Option<AwaitingTopic> {
        let &(_, number) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        let expired = self.remove(number);
        let topic = &expired.submission.topic;
        let numbers = self.by_topic.get_mut(topic).expect("each message is indexed");
        numbers.remove(&number);
        if numbers.is_empty() {
            self.by_topic.remove(topic);
        }
        Some(expired)
    }

    fn remove(&mut self, number: u64) -> AwaitingTopic {
        let removed =
            self.by_arrival.remove(&number).expect("the indexes refer only to waiting messages");
        self.deadlines.remove(&(removed.deadline, number));
        self.bytes -= removed.submission.message.payload_bytes().len();
        removed
    }

    /// The earliest deadline.
    pub(crate) fn wakeup(&self) -> Option<Time> {
        self.deadlines.first().map(|&(deadline, _)| deadline)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_arrival.len()
    }
}
