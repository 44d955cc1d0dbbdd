//! The deliveries and acknowledgements of a cluster's subscriptions. Checks AtLeastOnce,
//! SubscribedMeansFromHere, MaxDeliveries, PrefetchIsFree and CursorNeverRegresses.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::request::AckToken;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_core::state_machine::InvariantViolation;

use super::MessagePosition;

/// Longest time for which a deposed leader may keep delivering, in simulated milliseconds. No pause
/// or link cut lasts longer.
const DEPOSED_MS_MAX: u64 = 60_000;

/// The deliveries of one message to one subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryState {
    /// Number of deliveries.
    pub(crate) count: u64,
    /// Time at which a subscriber's acknowledgement of the message succeeded.
    pub(crate) acked_ms: Option<u64>,
    /// Whether an acknowledgement had an unknown outcome, and so may have succeeded.
    pub(crate) maybe_acked: bool,
}

/// The deliveries to one subscription.
#[derive(Clone, Debug, Default)]
pub(crate) struct SubscriptionHistory {
    /// Whether the subscription starts at the next message instead of the earliest.
    pub(crate) latest: bool,
    pub(crate) max_deliver: u64,
    pub(crate) prefetches: bool,
    /// The messages for which a nack was sent, whatever its outcome.
    pub(crate) nacked: BTreeSet<(PartitionId, Offset)>,
    /// The messages that publishers had attempted when the subscription's creation was
    /// acknowledged. `None` until then.
    pub(crate) attempted_before: Option<BTreeSet<String>>,
    pub(crate) deliveries: BTreeMap<(MessagePosition, String), DeliveryState>,
    /// Numbers of redeliveries and of successful acknowledgements.
    pub(crate) redeliveries: u64,
    pub(crate) acked: u64,
}

/// The time of a pull, and the leadership of the partition that it was served from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PullContext {
    /// Time at which the pull was sent.
    pub(crate) asked_ms: u64,
    /// The leader epoch, and when it was last seen to change.
    pub(crate) epoch: u64,
    pub(crate) epoch_since_ms: Option<u64>,
}

impl SubscriptionHistory {
    /// Records and checks a delivery.
    ///
    /// A message may be delivered `max_deliver` times, plus once per leader change, because a new
    /// leader knows only the committed attempts. An acknowledged message may be redelivered only
    /// around a leader change, because a new leader knows only the committed progress.
    pub(crate) fn receive(
        &mut self,
        place: MessagePosition,
        id: &str,
        pulled: PullContext,
    ) -> Result<(), InvariantViolation> {
        let state = self.deliveries.entry((place.clone(), id.to_owned())).or_default();
        state.count += 1;
        self.redeliveries += u64::from(state.count > 1);
        let (topic, partition, offset) = place;
        // Each leader excuses one expiry of a prefetched message.
        let excused = if self.prefetches { pulled.epoch } else { 0 };
        let most = self.max_deliver + excused + pulled.epoch.saturating_sub(1);
        if state.count > most {
            let count = state.count;
            let detail = format!(
                "{id} of '{topic}' at {partition}/{offset} was delivered {count} times; the \
                 limit is {most}"
            );
            return Err(InvariantViolation { invariant: "MaxDeliveries", detail });
        }
        let Some(acked_ms) = state.acked_ms.filter(|acked_ms| *acked_ms < pulled.asked_ms) else {
            return Ok(());
        };
        if pulled.epoch_since_ms.is_some_and(|since_ms| since_ms + DEPOSED_MS_MAX >= acked_ms) {
            return Ok(());
        }
        let (asked_ms, epoch) = (pulled.asked_ms, pulled.epoch);
        let detail = format!(
            "{id} of '{topic}' at {partition}/{offset} was acknowledged at {acked_ms} ms, but \
             redelivered to a pull sent at {asked_ms} ms in epoch {epoch}"
        );
        Err(InvariantViolation { invariant: "CursorNeverRegresses", detail })
    }

    /// Checks the attempt number that a delivery carries.
    pub(crate) fn check_attempt(&self, id: &str, attempt: u32) -> Result<(), InvariantViolation> {
        if (1..=self.max_deliver).contains(&u64::from(attempt)) {
            return Ok(());
        }
        let detail = format!("{id} was delivered as attempt {attempt} of {}", self.max_deliver);
        Err(InvariantViolation { invariant: "MaxDeliveries", detail })
    }

    /// Checks that a message has paid only for a nack, or for a delivery that it had to itself. A
    /// later leader does not know the suspects, so its attempt numbers prove nothing.
    pub(crate) fn check_prefetch(
        &self,
        token: AckToken,
        batch_size: usize,
        pulled: PullContext,
    ) -> Result<(), InvariantViolation> {
        let may_have_paid = !self.prefetches
            || token.is_suspect()
            || pulled.epoch > 1
            || self.nacked.contains(&(token.partition, token.offset));
        let detail = if token.is_suspect() && batch_size > 1 {
            format!("the suspect {token} was one of {batch_size} messages")
        } else if token.attempt_number() > 1 && !may_have_paid {
            format!("{token} has used up an attempt without a nack, and is no suspect")
        } else {
            return Ok(());
        };
        Err(InvariantViolation { invariant: "PrefetchIsFree", detail })
    }

    /// Records a subscriber's acknowledgement. `at_ms` is the time at which it succeeded, or `None`
    /// if its outcome is unknown.
    pub(crate) fn on_acknowledged(&mut self, place: MessagePosition, id: &str, at_ms: Option<u64>) {
        let state = self.deliveries.entry((place, id.to_owned())).or_default();
        self.acked += u64::from(at_ms.is_some());
        state.maybe_acked |= at_ms.is_none();
        state.acked_ms = state.acked_ms.or(at_ms);
    }

    /// Returns the invariant that would be violated if this stored message stayed unacknowledged,
    /// or `None` if the subscription need not receive it or may have acknowledged it.
    pub(crate) fn outstanding(&self, place: &MessagePosition, id: &str) -> Option<&'static str> {
        let before = self.attempted_before.as_ref()?;
        match self.deliveries.get(&(place.clone(), id.to_owned())) {
            Some(state) if state.acked_ms.is_some() || state.maybe_acked => None,
            Some(_) => Some("AtLeastOnce"),
            None if !self.latest => Some("AtLeastOnce"),
            None if before.contains(id) => None,
            None => Some("SubscribedMeansFromHere"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position() -> MessagePosition {
        ("mail.0".parse().expect("the topic name is valid"), 0, Offset(7))
    }

    fn subscribed(latest: bool, before: &[&str]) -> SubscriptionHistory {
        let before = Some(before.iter().map(|&id| id.to_owned()).collect());
        SubscriptionHistory {
            latest,
            max_deliver: 2,
            attempted_before: before,
            ..SubscriptionHistory::default()
        }
    }

    fn at(asked_ms: u64, epoch: u64, led_since_ms: Option<u64>) -> PullContext {
        PullContext { asked_ms, epoch, epoch_since_ms: led_since_ms }
    }

    fn receive(to: &mut SubscriptionHistory, pulled: PullContext) -> &'static str {
        to.receive(position(), "a", pulled).map_or_else(|broken| broken.invariant, |()| "")
    }

    #[test]
    fn delivery_limit_grows_by_one_per_leader_change() {
        let mut one = subscribed(false, &[]);
        assert_eq!(
            [1, 1, 1].map(|epoch| receive(&mut one, at(0, epoch, None))),
            ["", "", "MaxDeliveries"]
        );
        let mut one = subscribed(false, &[]);
        assert_eq!([1, 1, 2].map(|epoch| receive(&mut one, at(0, epoch, None))), ["", "", ""]);
    }

    #[test]
    fn attempt_numbers_run_from_one_to_max_deliver() {
        let is_valid = |attempt| subscribed(false, &[]).check_attempt("a", attempt).is_ok();
        assert_eq!([0, 1, 2, 3].map(is_valid), [false, true, true, false]);
    }

    #[test]
    fn acknowledged_message_is_redelivered_only_after_a_leader_change() {
        let again = |pulled| {
            let mut one = subscribed(false, &[]);
            assert_eq!(receive(&mut one, at(100_000, 1, None)), "");
            one.on_acknowledged(position(), "a", Some(100_010));
            receive(&mut one, pulled)
        };
        assert_eq!(again(at(100_020, 1, None)), "CursorNeverRegresses");
        assert_eq!(again(at(100_020, 2, Some(1_000))), "CursorNeverRegresses");
        assert_eq!(again(at(100_005, 1, None)), "");
        assert_eq!(again(at(100_020, 2, Some(100_015))), "");
        assert_eq!(again(at(100_020, 2, Some(90_000))), "");
    }

    #[test]
    fn stored_message_is_outstanding_until_acknowledged() {
        for (latest, before, expected) in [
            (false, &["a"][..], Some("AtLeastOnce")),
            (false, &[], Some("AtLeastOnce")),
            (true, &["a"], None),
            (true, &[], Some("SubscribedMeansFromHere")),
        ] {
            let mut one = subscribed(latest, before);
            assert_eq!(one.outstanding(&position(), "a"), expected);
            assert_eq!(receive(&mut one, at(0, 1, None)), "");
            assert_eq!(one.outstanding(&position(), "a"), Some("AtLeastOnce"));
            one.on_acknowledged(position(), "a", Some(1));
            assert_eq!(one.outstanding(&position(), "a"), None);
        }
        assert_eq!(SubscriptionHistory::default().outstanding(&position(), "a"), None);
    }
}
