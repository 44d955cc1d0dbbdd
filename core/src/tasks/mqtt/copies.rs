//! The copies of a message that one client receives: one for each Subscription Identifier.
//!
//! MQTT 5 also allows one packet with several identifiers, but mosquitto never sends one, and
//! clients such as Node-RED drop it. Subscriptions without an identifier share a copy, because
//! their client could not tell the copies apart.

use std::{iter, vec};

use super::message::{MqttMessage, Qos};
use super::subscription::{DeliveryOptions, IDENTIFIERS_MAX, SubscriptionOptions};

/// The forms of the copies. Most messages have only the first, which needs no allocation.
#[derive(Clone, Debug)]
pub struct Copies {
    first: DeliveryOptions,
    further: Vec<DeliveryOptions>,
}

impl Copies {
    /// Returns the copies for a client's subscriptions that match a message, or `None` if none of
    /// them wants it. Subscriptions beyond [`IDENTIFIERS_MAX`] identifiers share the first copy.
    #[must_use]
    pub fn of<'a>(
        message: &MqttMessage,
        client: &str,
        matching: impl IntoIterator<Item = &'a SubscriptionOptions>,
    ) -> Option<Self> {
        let form = |options| DeliveryOptions::of(message, client, options);
        Self::from_forms(matching.into_iter().filter_map(form))
    }

    /// Returns the copies of QoS 0, which a session never queues, or `None` if there are none.
    #[must_use]
    pub fn unqueued(self) -> Option<Self> {
        Self::from_forms(self.into_iter().filter(|copy| copy.qos == Qos::AtMostOnce))
    }

    /// The highest quality of service of the copies.
    #[must_use]
    pub fn qos(&self) -> Qos {
        self.further.iter().map(|copy| copy.qos).fold(self.first.qos, Qos::max)
    }

    fn from_forms(mut forms: impl Iterator<Item = DeliveryOptions>) -> Option<Self> {
        let mut copies = Self { first: forms.next()?, further: Vec::new() };
        forms.for_each(|form| copies.add(form));
        Some(copies)
    }

    fn add(&mut self, new: DeliveryOptions) {
        let same = self.further.iter().position(|copy| copy.identifiers == new.identifiers);
        let is_full = self.further.len() + 1 >= IDENTIFIERS_MAX;
        let shared = match same {
            Some(at) => &mut self.further[at],
            None if is_full || self.first.identifiers == new.identifiers => &mut self.first,
            None => return self.further.push(new),
        };
        shared.qos = shared.qos.max(new.qos);
        shared.retain |= new.retain;
    }
}

impl IntoIterator for Copies {
    type Item = DeliveryOptions;
    type IntoIter = iter::Chain<iter::Once<DeliveryOptions>, vec::IntoIter<DeliveryOptions>>;

    fn into_iter(self) -> Self::IntoIter {
        iter::once(self.first).chain(self.further)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(level: u8, identifiers: &[u32]) -> DeliveryOptions {
        let qos = Qos::from_level(level).expect("a level");
        DeliveryOptions { qos, retain: false, identifiers: identifiers.to_vec() }
    }

    /// Returns the copies of a QoS 2 message for subscriptions with these levels and identifiers.
    fn copies_for(subscriptions: &[(u8, Option<u32>)]) -> Copies {
        let topic = "a".parse().expect("a name");
        let message = MqttMessage::new(topic, "x".into(), Qos::ExactlyOnce);
        let options = subscriptions.iter().map(|&(level, identifier)| SubscriptionOptions {
            qos: Qos::from_level(level).expect("a level"),
            identifier,
            ..SubscriptionOptions::default()
        });
        let options: Vec<_> = options.collect();
        Copies::of(&message, "client", &options).expect("a subscription wants it")
    }

    #[test]
    fn each_identifier_has_a_copy_at_its_own_highest_qos() {
        let copies = copies_for(&[(0, None), (0, Some(7)), (1, None), (2, Some(7)), (0, Some(8))]);
        assert_eq!(copies.qos(), Qos::ExactlyOnce);
        assert_eq!(Vec::from_iter(copies), [form(1, &[]), form(2, &[7]), form(0, &[8])]);
    }

    #[test]
    fn identifier_beyond_the_limit_still_raises_the_qos() {
        let mut all: Vec<_> = (1..=IDENTIFIERS_MAX as u32).map(|id| (0, Some(id))).collect();
        all.push((1, Some(1_000)));
        let copies = copies_for(&all);
        assert_eq!(copies.qos(), Qos::AtLeastOnce);
        assert_eq!(copies.into_iter().count(), IDENTIFIERS_MAX);
    }

    #[test]
    fn only_the_copies_of_qos_0_bypass_the_queue() {
        let mixed = copies_for(&[(1, Some(1)), (0, Some(2)), (0, None), (2, None)]);
        assert_eq!(mixed.unqueued().map(Vec::from_iter), Some(vec![form(0, &[2])]));
        assert!(copies_for(&[(1, Some(1)), (0, Some(1))]).unqueued().is_none());
    }
}
