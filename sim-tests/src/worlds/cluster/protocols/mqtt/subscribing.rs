//! SUBSCRIBE with its options, retained messages, shared subscriptions, and UNSUBSCRIBE.

use std::num::NonZeroU32;

use anyhow::Result;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{Packet, RetainHandling, Subscribe, SubscriptionOptions, Unsubscribe};

use super::Client;
use super::model::{Delivery, Source, Subscription, matches, share_pattern};
use super::publishing::{LEVELS, draw_user_properties};
use super::receiving::Hold;
use super::wire::{Answer, FAILURE};
use crate::worlds::cluster::protocols::{pick_from, sometimes};

const FILTERS: [&str; 15] = [
    "#",
    "+",
    "+/+",
    "a/#",
    "a/+",
    "a/+/c",
    "+/b/#",
    "+/a",
    "/+",
    "a",
    "a/b",
    "b/größe",
    "$app/#",
    "kafka/#",
    "kafka/+",
];
const INVALID_FILTERS: [&str; 4] = ["a/#/b", "a+", "$share/g", "$share/+/a"];
/// The only share whose members have no Subscription Identifier.
pub(super) const PLAIN_SHARE: &str = "$share/plain/a/#";
/// The shares, each with an identifier by which the model knows its deliveries.
const SHARES: [(&str, u32); 4] =
    [(PLAIN_SHARE, 0), ("$share/g/a/+", 101), ("$share/g/kafka/#", 102), ("$share/h.1/#", 103)];
/// The identifiers of other subscriptions: none, and up to the highest that there is.
const IDENTIFIERS: [u32; 6] = [0, 0, 0, 1, 200, 268_435_455];
/// The reason codes for an invalid filter, and for the removal of one that does not exist.
const FILTER_INVALID: u8 = 0x8f;
const NO_SUBSCRIPTION_EXISTED: u8 = 0x11;

impl Client {
    pub(super) async fn subscribe(&mut self, client: &'static str) -> Result<()> {
        // The specification leaves open what a change does to the messages that are waiting.
        self.catch_up(client).await?;
        let is_v5 = self.link(client).is_v5;
        // A share may drop a message that is too large for one member, or give it to another.
        let is_shared = self.link(client).bytes_max.is_none() && self.rng.percent(20);
        let (filters, identifier) = if is_shared {
            let (filter, identifier) = if is_v5 { self.rng.pick(&SHARES) } else { SHARES[0] };
            (vec![filter], identifier)
        } else {
            let mut filters = self.rng.shuffled(FILTERS.into_iter());
            filters.truncate(self.rng.pick(&[1, 1, 2, 3]));
            filters.extend(sometimes(&mut self.rng, 8, |rng| rng.pick(&INVALID_FILTERS)));
            let identifier = if is_v5 { self.rng.pick(&IDENTIFIERS) } else { 0 };
            (self.rng.shuffled(filters.into_iter()), identifier)
        };
        let identifier = NonZeroU32::new(identifier);
        let mut topic_filters = Vec::new();
        let mut codes = Vec::new();
        for filter in filters {
            let options = self.draw_options(is_v5, filter);
            topic_filters.push((filter.into(), options));
            codes.push(match INVALID_FILTERS.contains(&filter) {
                true if is_v5 => FILTER_INVALID,
                true => FAILURE,
                false => self.add(client, filter, Subscription { options, identifier }) as u8,
            });
        }
        let packet_id = self.draw_packet_id(client);
        let user_properties = draw_user_properties(&mut self.rng);
        let packet = Subscribe { packet_id, id: identifier, user_properties, topic_filters };
        self.request(client, Packet::Subscribe(packet), Answer::SubAck(packet_id, codes)).await?;
        self.settle().await
    }

    fn draw_options(&mut self, is_v5: bool, filter: &str) -> SubscriptionOptions {
        use RetainHandling::{AtSubscribe, AtSubscribeNew, NoAtSubscribe};
        let handling = self.rng.pick(&[AtSubscribe, AtSubscribe, AtSubscribeNew, NoAtSubscribe]);
        SubscriptionOptions {
            qos: self.rng.pick(&LEVELS),
            no_local: is_v5 && !filter.starts_with("$share/") && self.rng.percent(30),
            retain_as_published: is_v5 && self.rng.percent(40),
            retain_handling: if is_v5 { handling } else { AtSubscribe },
        }
    }

    /// Adds or replaces a subscription in the model, and returns the granted QoS.
    fn add(&mut self, client: &str, filter: &'static str, mut subscription: Subscription) -> QoS {
        if filter == PLAIN_SHARE {
            self.link(client).hold = Hold::Nothing;
        }
        let session = self.model.sessions.get_mut(client).expect("the client has a session");
        if share_pattern(filter).is_some() {
            subscription.options.qos = subscription.options.qos.min(QoS::AtLeastOnce);
            session.subscriptions.insert(filter, subscription);
            self.model.shares.entry(filter).or_default();
            return subscription.options.qos;
        }
        let is_new = session.subscriptions.insert(filter, subscription).is_none();
        let options = subscription.options;
        let sends = match options.retain_handling {
            RetainHandling::AtSubscribe => true,
            RetainHandling::AtSubscribeNew => is_new,
            RetainHandling::NoAtSubscribe => false,
        };
        for message in self.model.retained.values() {
            let is_local = options.no_local && message.publisher == client;
            if sends && !is_local && matches(filter, message.topic) {
                let mut delivery = Delivery::new(message, subscription, Source::Retained);
                if session.is_persistent {
                    delivery.qos = delivery.qos.min(QoS::AtLeastOnce);
                }
                session.owed.push(delivery);
            }
        }
        options.qos
    }

    pub(super) async fn unsubscribe(&mut self, client: &'static str) -> Result<()> {
        self.catch_up(client).await?;
        let session = self.model.sessions.get_mut(client).expect("the client has a session");
        let mut topic_filters = Vec::new();
        let mut codes = Vec::new();
        for _ in 0..self.rng.range(1, 3) {
            let own = pick_from(&mut self.rng, session.subscriptions.keys().copied());
            let own = own.filter(|_| self.rng.percent(70));
            let filter = own.unwrap_or_else(|| self.rng.pick(&FILTERS));
            let existed = session.subscriptions.remove(filter).is_some();
            topic_filters.push(filter.into());
            codes.extend(session.is_v5.then_some(if existed {
                0
            } else {
                NO_SUBSCRIPTION_EXISTED
            }));
        }
        self.model.end_unused_shares();
        let packet_id = self.draw_packet_id(client);
        let user_properties = draw_user_properties(&mut self.rng);
        let packet = Packet::Unsubscribe(Unsubscribe { packet_id, user_properties, topic_filters });
        self.request(client, packet, Answer::UnsubAck(packet_id, codes)).await?;
        self.settle().await
    }
}
