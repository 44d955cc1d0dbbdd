//! The deliveries and acknowledgements of a cluster's subscriptions. Checks AtLeastOnce,
//! SubscribedMeansFromHere, MaxDeliveries and CursorNeverRegresses.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::state_machine::Broken;

use super::Place;

/// Longest time for which a deposed leader may keep delivering, in simulated milliseconds. No pause
/// or link cut lasts longer.
const DEPOSED_MS_MAX: u64 = 60_000;

/// The deliveries of one message to one subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Got {
    /// Number of deliveries.
    pub(crate) count: u64,
    /// Time at which its acknowledgement succeeded.
    pub(crate) acked_ms: Option<u64>,
    /// Whether an acknowledgement had an unknown outcome, and so may have succeeded.
    pub(crate) doubtful: bool,
}

/// The deliveries to one subscription.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delivered {
    /// Whether the subscription starts at the next message instead of the earliest.
    pub(crate) latest: bool,
    pub(crate) max_deliver: u64,
    /// The messages that publishers had attempted when the subscription's creation was
    /// acknowledged. `None` until then.
    pub(crate) before: Option<BTreeSet<String>>,
    pub(crate) got: BTreeMap<(Place, String), Got>,
    /// Numbers of redeliveries and of successful acknowledgements.
    pub(crate) repeats: u64,
    pub(crate) acked: u64,
}

/// The time of a pull, and the leadership of the partition that it was served from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pulled {
    /// Time at which the pull was sent.
    pub(crate) asked_ms: u64,
    /// The leader epoch, and when it was last seen to change.
    pub(crate) epoch: u64,
    pub(crate) led_since_ms: Option<u64>,
}

impl Delivered {
    /// Records and checks a delivery.
    ///
    /// A message may be delivered `max_deliver` times, plus once per leader change, because a new
    /// leader knows only the committed attempts. An acknowledged message may be redelivered only
    /// around a leader change, because a new leader knows only the committed progress.
    pub(crate) fn receive(&mut self, place: Place, id: &str, pulled: Pulled) -> Result<(), Broken> {
        let got = self.got.entry((place.clone(), id.to_owned())).or_default();
        got.count += 1;
        self.repeats += u64::from(got.count > 1);
        let (topic, partition, offset) = place;
        let most = self.max_deliver + pulled.epoch.saturating_sub(1);
        if got.count > most {
            let count = got.count;
            let detail = format!("{id} of '{topic}' at {partition}/{offset} was delivered {count} times; the limit is {most}");
            return Err(Broken { invariant: "MaxDeliveries", detail });
        }
        let Some(acked_ms) = got.acked_ms.filter(|acked_ms| *acked_ms < pulled.asked_ms) else {
            return Ok(());
        };
        if pulled.led_since_ms.is_some_and(|since_ms| since_ms + DEPOSED_MS_MAX >= acked_ms) {
            return Ok(());
        }
        let (asked_ms, epoch) = (pulled.asked_ms, pulled.epoch);
        let detail = format!(
            "{id} of '{topic}' at {partition}/{offset} was acknowledged at {acked_ms} ms, but redelivered to a pull sent at {asked_ms} ms in epoch {epoch}"
        );
        Err(Broken { invariant: "CursorNeverRegresses", detail })
    }

    /// Checks the attempt number that a delivery carries.
    pub(crate) fn check_attempt(&self, id: &str, attempt: u32) -> Result<(), Broken> {
        if (1..=self.max_deliver).contains(&u64::from(attempt)) {
            return Ok(());
        }
        let detail = format!("{id} was delivered as attempt {attempt} of {}", self.max_deliver);
        Err(Broken { invariant: "MaxDeliveries", detail })
    }

    /// Records an acknowledgement that succeeded at `at_ms`, or has an unknown outcome if that is
    /// `None`.
    pub(crate) fn acknowledged(&mut self, place: Place, id: &str, at_ms: Option<u64>) {
        let got = self.got.entry((place, id.to_owned())).or_default();
        self.acked += u64::from(at_ms.is_some());
        got.doubtful |= at_ms.is_none();
        got.acked_ms = got.acked_ms.or(at_ms);
    }

    /// Returns the invariant that requires a stored message to be delivered, if it is still
    /// outstanding.
    pub(crate) fn owed(&self, place: &Place, id: &str) -> Option<&'static str> {
        let before = self.before.as_ref()?;
        match self.got.get(&(place.clone(), id.to_owned())) {
            Some(got) if got.acked_ms.is_some() || got.doubtful => None,
            Some(_) => Some("AtLeastOnce"),
            None if !self.latest => Some("AtLeastOnce"),
            None if before.contains(id) => None,
            None => Some("SubscribedMeansFromHere"),
        }
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::Offset;

    use super::*;

    fn place() -> Place {
        ("mail.0".parse().expect("the topic name is valid"), 0, Offset(7))
    }

    fn subscribed(latest: bool, before: &[&str]) -> Delivered {
        let before = Some(before.iter().map(|&id| id.to_owned()).collect());
        Delivered { latest, max_deliver: 2, before, ..Delivered::default() }
    }

    fn at(asked_ms: u64, epoch: u64, led_since_ms: Option<u64>) -> Pulled {
        Pulled { asked_ms, epoch, led_since_ms }
    }

    fn receive(to: &mut Delivered, pulled: Pulled) -> &'static str {
        to.receive(place(), "a", pulled).map_or_else(|broken| broken.invariant, |()| "")
    }

    #[test]
    fn a_message_comes_so_often_and_once_more_for_each_leader() {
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
    fn what_is_acknowledged_comes_again_only_after_another_leader() {
        let again = |pulled| {
            let mut one = subscribed(false, &[]);
            assert_eq!(receive(&mut one, at(100_000, 1, None)), "");
            one.acknowledged(place(), "a", Some(100_010));
            receive(&mut one, pulled)
        };
        assert_eq!(again(at(100_020, 1, None)), "CursorNeverRegresses");
        assert_eq!(again(at(100_020, 2, Some(1_000))), "CursorNeverRegresses");
        assert_eq!(again(at(100_005, 1, None)), "");
        assert_eq!(again(at(100_020, 2, Some(100_015))), "");
        assert_eq!(again(at(100_020, 2, Some(90_000))), "");
    }

    #[test]
    fn what_stands_is_owed_until_it_is_acknowledged() {
        for (latest, before, owed) in [
            (false, &["a"][..], Some("AtLeastOnce")),
            (false, &[], Some("AtLeastOnce")),
            (true, &["a"], None),
            (true, &[], Some("SubscribedMeansFromHere")),
        ] {
            let mut one = subscribed(latest, before);
            assert_eq!(one.owed(&place(), "a"), owed);
            assert_eq!(receive(&mut one, at(0, 1, None)), "");
            assert_eq!(one.owed(&place(), "a"), Some("AtLeastOnce"));
            one.acknowledged(place(), "a", Some(1));
            assert_eq!(one.owed(&place(), "a"), None);
        }
        assert_eq!(Delivered::default().owed(&place(), "a"), None);
    }
}
