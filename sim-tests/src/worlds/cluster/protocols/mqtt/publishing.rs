//! PUBLISH with its flags and properties, topic aliases, and the client's half of QoS 2.

use std::num::{NonZeroU16, NonZeroU32};

use anyhow::Result;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{Packet, PublishAck2, PublishProperties, UserProperties};
use tokio::time::Instant;

use super::Client;
use super::model::Message;
use super::wire::Answer;
use crate::plan::SimRng;
use crate::worlds::cluster::protocols::{pick_from, sometimes};

pub(super) const LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
/// The topic names. A rule stores the last two in a Sprawl topic of their own.
const TOPICS: [&str; 10] =
    ["a", "a/b", "a/b", "a/b/c", "a//c", "/a", "b/größe", "$app/a", "kafka", "kafka/a"];
/// The aliases that clients use. The last is the highest that the broker allows.
pub(super) const ALIASES: [u16; 3] = [1, 2, 16];
/// The broker keeps flags and properties in headers with such names as some of these.
const PROPERTY_NAMES: [&str; 7] =
    ["unit", "unit", "", "mqtt-qos", "MQTT-retain", "mqtt-user-unit", "sprawl-id"];

impl Client {
    /// Sends several messages before it reads any answer.
    pub(super) async fn publish(&mut self, client: &'static str) -> Result<()> {
        for _ in 0..self.rng.pick(&[1, 1, 2, 3, 6]) {
            let is_v5 = self.link(client).is_v5;
            let message = self.draw_message(client, is_v5);
            let id = self.draw_packet_id(client);
            let mut packet = message.packet(id);
            if is_v5 && self.rng.percent(50) {
                self.use_alias(client, message.topic, &mut packet);
            }
            match message.qos {
                QoS::AtMostOnce => {}
                QoS::AtLeastOnce => {
                    // A repeated QoS 1 message is a new one, and its flag is not passed on.
                    packet.dup = self.rng.percent(10);
                    self.link(client).awaited.push(Answer::PubAck(id));
                }
                QoS::ExactlyOnce => {
                    self.model.session(client).unreleased.insert(id, message.clone());
                    self.link(client).awaited.push(Answer::PubRec(id));
                }
            }
            self.model.publish(message);
            self.send(client, Packet::Publish(Box::new(packet))).await?;
        }
        self.settle().await?;
        if self.model.session(client).unreleased.is_empty() || self.rng.percent(30) {
            return Ok(());
        }
        self.release(client).await
    }

    /// Sends PUBREL for the client's QoS 2 messages, some of which it first sends again.
    pub(super) async fn release(&mut self, client: &'static str) -> Result<()> {
        for (packet_id, message) in std::mem::take(&mut self.model.session(client).unreleased) {
            if self.rng.percent(30) {
                let again = Box::new(Publish { dup: true, ..message.packet(packet_id) });
                self.request(client, Packet::Publish(again), Answer::PubRec(packet_id)).await?;
                self.stage.count("MQTT repeated publishes");
            }
            let release = PublishAck2 { packet_id, ..PublishAck2::default() };
            for _ in 0..self.rng.pick(&[1, 1, 1, 2]) {
                let packet = Packet::PublishRelease(release.clone());
                self.request(client, packet, Answer::PubComp(packet_id)).await?;
            }
        }
        self.settle().await
    }

    /// Replaces the topic of a packet with its alias, or gives it one, which may have had another.
    fn use_alias(&mut self, client: &str, topic: &'static str, packet: &mut Publish) {
        let drawn = NonZeroU16::new(self.rng.pick(&ALIASES)).expect("no alias is 0");
        let aliases = &mut self.links.get_mut(client).expect("the client is connected").aliases;
        let known = aliases.iter().filter(|(_, known)| **known == topic).map(|(alias, _)| *alias);
        let known = pick_from(&mut self.rng, known);
        if known.is_some() {
            packet.topic = "".into();
            self.stage.count("MQTT aliases used");
        } else {
            aliases.insert(drawn, topic);
        }
        packet.properties.get_or_insert_default().topic_alias = known.or(Some(drawn));
    }

    /// Draws a message. The model gives it its number and its time.
    pub(super) fn draw_message(&mut self, publisher: &'static str, is_v5: bool) -> Message {
        self.drawn += 1;
        let rng = &mut self.rng;
        let retain = rng.percent(30);
        let is_text = rng.percent(70);
        let mut payload = format!("{} ", self.drawn).into_bytes();
        let padding = if rng.percent(1) { 70_000 } else { rng.log_range(1, 120) as usize };
        payload.resize(payload.len() + padding, if is_text { b'.' } else { 0xff });
        if rng.percent(if retain { 20 } else { 3 }) {
            payload.clear();
        }
        let has_properties = is_v5 && rng.percent(70);
        Message {
            number: 0,
            publisher,
            sent: Instant::now(),
            topic: rng.pick(&TOPICS),
            qos: rng.pick(&LEVELS),
            retain,
            payload: payload.into(),
            properties: match has_properties {
                true => draw_properties(rng, is_text),
                false => PublishProperties::default(),
            },
        }
    }
}

fn draw_properties(rng: &mut SimRng, is_text: bool) -> PublishProperties {
    PublishProperties {
        correlation_data: sometimes(rng, 30, |rng| {
            let length = rng.range(0, 6);
            rng.bytes(length as usize).into()
        }),
        message_expiry_interval: NonZeroU32::new(rng.pick(&[0, 0, 2, 3, 1_000, u32::MAX])),
        content_type: sometimes(rng, 30, |rng| rng.pick(&["text/plain", "größe"]).into()),
        user_properties: draw_user_properties(rng),
        is_utf8_payload: is_text && rng.percent(40),
        response_topic: sometimes(rng, 30, |rng| rng.pick(&TOPICS).into()),
        ..PublishProperties::default()
    }
}

pub(super) fn draw_user_properties(rng: &mut SimRng) -> UserProperties {
    let count = rng.pick(&[0, 0, 1, 3]);
    let draw = |_| (rng.pick(&PROPERTY_NAMES).into(), rng.pick(&["", "0", "1", "°C"]).into());
    (0..count).map(draw).collect()
}
