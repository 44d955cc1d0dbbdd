//! The deliveries and acknowledgements of a cluster's subscriptions. Checks AtLeastOnce,
//! SubscribedMeansFromHere, MaxDeliveries, PrefetchIsFree and CursorNeverRegresses.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::request::AckToken;
use sprawl_core::ids::{Epoch, Offset, PartitionId};
use sprawl_core::state_machine::InvariantViolation;

use super::MessagePosition;

/// The deliveries of one message to one subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryState {
    /// Number of deliveries.
    pub(crate) count: u64,
    /// The latest acknowledgement of the message that succeeded.
    pub(crate) confirmed: Option<Confirmation>,
    /// Whether an acknowledgement had an unknown outcome, and so may have succeeded.
    pub(crate) maybe_acked: bool,
}

/// The response to a successful acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Confirmation {
    pub(crate) at_ms: u64,
    /// The epoch of the leader that responded, if no other leader can have.
    pub(crate) leader: Option<Epoch>,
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
    /// The newest leader epoch.
    pub(crate) epoch: u64,
    /// The epoch of the leader that responded, if no other leader can have.
    pub(crate) leader: Option<Epoch>,
}

impl SubscriptionHistory {
    /// Records and checks a delivery.
    ///
    /// A message may be delivered `max_deliver` times, plus once per leader change, because a new
    /// leader knows only the committed attempts. An acknowledged message may be redelivered only
    /// by another leader, which knows only the committed progress.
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
        let Some(Confirmation { at_ms: acked_ms, leader: Some(epoch) }) = state.confirmed else {
            return Ok(());
        };
        let asked_ms = pulled.asked_ms;
        if asked_ms <= acked_ms || pulled.leader != Some(epoch) {
            return Ok(());
        }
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

    /// Records a subscriber's acknowledgement. Without a confirmation, its outcome is unknown.
    pub(crate) fn on_acknowledged(
        &mut self,
        place: MessagePosition,
        id: &str,
        confirmed: Option<Confirmation>,
    ) {
        let state = self.deliveries.entry((place, id.to_owned())).or_default();
        self.acked += u64::from(confirmed.is_some());
        state.maybe_acked |= confirmed.is_none();
        state.confirmed = confirmed.or(state.confirmed);
    }

    /// Returns the invariant that would be violated if this stored message stayed unacknowledged,
    /// or `None` if the subscription need not receive it or has acknowledged it. `is_logged` tells
    /// whether an acknowledgement with an unknown outcome has reached the log.
    pub(crate) fn outstanding(
        &self,
        place: &MessagePosition,
        id: &str,
        is_logged: impl Fn() -> bool,
    ) -> Option<&'static str> {
        let before = self.attempted_before.as_ref()?;
        match self.deliveries.get(&(place.clone(), id.to_owned())) {
            Some(state) if state.confirmed.is_some() || state.maybe_acked && is_logged() => None,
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

    fn at(asked_ms: u64, epoch: u64, leader: Option<u64>) -> PullContext {
        PullContext { asked_ms, epoch, leader: leader.map(Epoch) }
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
        let again = |leader: Option<u64>, pulled| {
            let mut one = subscribed(false, &[]);
            assert_eq!(receive(&mut one, at(0, 2, None)), "");
            let confirmed = Confirmation { at_ms: 10, leader: leader.map(Epoch) };
            one.on_acknowledged(position(), "a", Some(confirmed));
            receive(&mut one, pulled)
        };
        assert_eq!(again(Some(2), at(20, 2, Some(2))), "CursorNeverRegresses");
        assert_eq!(again(Some(2), at(5, 2, Some(2))), "", "the pull came first");
        assert_eq!(again(Some(2), at(20, 3, Some(3))), "");
        assert_eq!(again(Some(2), at(20, 2, None)), "", "a deposed leader may have delivered");
        assert_eq!(again(None, at(20, 2, Some(2))), "", "a deposed leader may have confirmed");
    }

    #[test]
    fn acknowledgement_with_an_unknown_outcome_counts_only_if_it_is_logged() {
        let mut one = subscribed(false, &[]);
        one.on_acknowledged(position(), "a", None);
        assert_eq!(one.outstanding(&position(), "a", || false), Some("AtLeastOnce"));
        assert_eq!(one.outstanding(&position(), "a", || true), None);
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
            assert_eq!(one.outstanding(&position(), "a", || false), expected);
            assert_eq!(receive(&mut one, at(0, 1, None)), "");
            assert_eq!(one.outstanding(&position(), "a", || false), Some("AtLeastOnce"));
            one.on_acknowledged(position(), "a", Some(Confirmation { at_ms: 1, leader: None }));
            assert_eq!(one.outstanding(&position(), "a", || false), None);
        }
        assert_eq!(SubscriptionHistory::default().outstanding(&position(), "a", || false), None);
    }
}
