//! The queue of messages to be dead-lettered, and the retry of those that could not be stored.

use std::time::Duration;

use super::{AckToken, ConsumerId, Deliveries, Subscriber};
use crate::broker::handler_errors::FailedMessage;
use crate::ids::{ChangeIndex, Offset, SubscriptionId};
use crate::time::Time;

/// The backoff after a failure to store a dead letter.
const DEAD_LETTER_BACKOFF: Duration = Duration::from_secs(1);

/// A message to be dead-lettered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeadLetter {
    pub(crate) subscription: SubscriptionId,
    /// The metadata change that created the subscription.
    pub(crate) created: ChangeIndex,
    /// The number of times that its cursor was rewound or reset.
    pub(crate) restarts: u32,
    pub(crate) offset: Offset,
    /// The number of deliveries.
    pub(crate) attempts: u32,
    /// Whether a consumer rejected the message.
    pub(crate) rejected: bool,
}

impl Deliveries {
    /// The time since which every attempt to store a dead letter has failed, if they still do.
    pub(crate) fn dead_letters_failing_since(&self, now: Time) -> Option<Time> {
        let (first, last) = self.dead_letter_failures?;
        (now.since(last) <= crate::broker::PUBLISH_ANSWER_MAX).then_some(first)
    }

    /// Identifies the message of a token, if `consumer` holds its lease.
    pub(crate) fn failed_message(
        &self,
        consumer: &ConsumerId,
        token: AckToken,
    ) -> Option<FailedMessage> {
        let subscriber = self.subscribers.get(&consumer.subscription)?;
        let is_held = subscriber.is_owned_by(consumer.member)
            && subscriber.stamp.is_epoch_of(token)
            && subscriber.is_leased(token);
        is_held.then(|| FailedMessage {
            partition: token.partition,
            offset: token.offset,
            subscription: consumer.subscription.clone(),
            created: subscriber.subscription().created,
            restarts: subscriber.cursor().ownership().restarts,
        })
    }

    pub(crate) fn next_dead_letter(&mut self) -> Option<DeadLetter> {
        while let Some((subscription, offset)) = self.dead_letters.pop_front() {
            let subscriber = self.subscribers.get(&subscription);
            let dead_lettering =
                subscriber.and_then(|entry| Some((entry.dead_letter_state(offset)?, entry)));
            if let Some((rejected, subscriber)) = dead_lettering {
                let attempts = subscriber.cursor().attempts(offset).saturating_sub(1);
                let created = subscriber.subscription().created;
                let restarts = subscriber.cursor().ownership().restarts;
                return Some(DeadLetter {
                    subscription,
                    created,
                    restarts,
                    offset,
                    attempts,
                    rejected,
                });
            }
        }
        None
    }

    /// Puts a dead letter back at the front of the queue.
    pub(crate) fn defer_dead_letter(&mut self, dead_letter: DeadLetter) {
        self.dead_letters.push_front((dead_letter.subscription, dead_letter.offset));
    }

    /// Acknowledges the original of a stored dead letter, or schedules a retry if storing failed.
    /// Does nothing if the subscription has since been rewound, or recreated under the same id.
    pub(crate) fn on_dead_letter_done(
        &mut self,
        dead_letter: &DeadLetter,
        stored: bool,
        now: Time,
    ) {
        let DeadLetter { subscription: id, created, restarts, offset, .. } = dead_letter;
        let cursor = self.subscribers.get(id).map(Subscriber::cursor);
        if cursor.is_none_or(|it| it.created() != *created || it.ownership().restarts != *restarts)
        {
            return;
        }
        let since = self.dead_letters_failing_since(now).unwrap_or(now);
        self.dead_letter_failures = (!stored).then_some((since, now));
        if stored {
            self.acknowledge(id, *offset, now);
        } else {
            self.dead_letter_retries.insert((now + DEAD_LETTER_BACKOFF, id.clone(), *offset));
        }
    }
}
