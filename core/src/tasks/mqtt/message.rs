//! The mapping between MQTT messages and Sprawl messages.
//!
//! The MQTT topic is the key. Flags and properties are text headers that start with `mqtt-`, and
//! user properties are the other headers.

use std::fmt::Write as _;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::broker::log::{Message, Record};
use crate::ids::{MessageId, NUMBER_MAX};
use crate::mqtt_topic::{EXPIRY, MqttTopic, RETAIN, is_well_formed};
use crate::time::WallTime;

const QOS: &str = "mqtt-qos";
const CLIENT_ID: &str = "mqtt-client-id";
const PAYLOAD_FORMAT: &str = "mqtt-payload-format";
const RESPONSE_TOPIC: &str = "mqtt-response-topic";
const CORRELATION_DATA: &str = "mqtt-correlation-data";
/// The prefix that is added to a user property whose name has a reserved prefix.
const ESCAPE_PREFIX: &str = "mqtt-user-";
const RESERVED_PREFIXES: [&str; 2] = ["mqtt-", "sprawl-"];
/// The maximum length of a string or of binary data in an MQTT packet.
const FIELD_BYTES_MAX: usize = u16::MAX as usize;

/// A quality of service. This is a stored form.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Qos {
    /// Level 0.
    #[default]
    AtMostOnce,
    /// Level 1.
    AtLeastOnce,
    /// Level 2.
    ExactlyOnce,
}

/// An MQTT application message. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MqttMessage {
    /// The MQTT topic.
    pub topic: MqttTopic,
    /// The payload.
    pub payload: Bytes,
    /// The level at which the message was published.
    pub qos: Qos,
    /// Whether the message replaces the topic's retained message.
    pub retain: bool,
    /// The publisher's client id, for the No Local option.
    pub publisher: Option<String>,
    /// The Message Expiry Interval in seconds, counted from the time at which it is stored.
    pub expiry_secs: Option<u32>,
    /// The Payload Format Indicator.
    pub is_utf8: bool,
    /// The Content Type.
    pub content_type: Option<String>,
    /// The Response Topic.
    pub response_topic: Option<String>,
    /// The Correlation Data.
    pub correlation_data: Option<Bytes>,
    /// The User Properties, in order.
    pub user_properties: Vec<(String, String)>,
}

impl Qos {
    /// Returns the quality of service with this number.
    pub(crate) fn from_level(level: u8) -> Option<Self> {
        [Self::AtMostOnce, Self::AtLeastOnce, Self::ExactlyOnce].get(usize::from(level)).copied()
    }

    /// The number: 0, 1 or 2.
    #[must_use]
    pub fn level(self) -> u8 {
        self as u8
    }
}

impl MqttMessage {
    /// Creates a message without flags and properties.
    #[must_use]
    pub fn new(topic: MqttTopic, payload: Bytes, qos: Qos) -> Self {
        Self {
            topic,
            payload,
            qos,
            retain: false,
            publisher: None,
            expiry_secs: None,
            is_utf8: false,
            content_type: None,
            response_topic: None,
            correlation_data: None,
            user_properties: Vec::new(),
        }
    }

    /// Reads a stored message of any protocol. Returns `None` if its key is not an MQTT topic.
    ///
    /// A message without `mqtt-qos` has QoS 1. Headers that MQTT cannot carry are left out.
    #[must_use]
    pub fn from_record(record: &Record) -> Option<Self> {
        let Ok(Some(message)) = record.message() else { return None };
        Self::from_stored(message)
    }

    /// Like [`Self::from_record`], for a decoded message.
    #[must_use]
    pub fn from_stored(stored: Message) -> Option<Self> {
        let topic = std::str::from_utf8(stored.key.as_ref()?).ok()?.parse().ok()?;
        let mut message = Self::new(topic, stored.payload.unwrap_or_default(), Qos::AtLeastOnce);
        message.content_type = stored.content_type.filter(|text| is_mqtt_string(text));
        for (name, value) in &stored.headers {
            if let Some(value) = value.as_ref().and_then(|value| std::str::from_utf8(value).ok()) {
                message.read_header(name, value);
            }
        }
        Some(message)
    }

    /// Removes the properties on which a subscriber may close its connection, because it would get
    /// the message again on the next one. Returns `None` if the topic itself has such a character.
    #[must_use]
    pub fn into_deliverable(mut self) -> Option<Self> {
        if !is_well_formed(self.topic.as_str()) {
            return None;
        }
        // MQTT allows a byte order mark, but Paho's Python client fails on a property with one.
        let is_safe = |text: &str| is_well_formed(text) && !text.contains('\u{feff}');
        self.content_type.take_if(|text| !is_safe(text));
        self.response_topic.take_if(|to| to.is_empty() || !is_safe(to));
        self.user_properties.retain(|(name, value)| is_safe(name) && is_safe(value));
        self.is_utf8 = self.is_utf8 && std::str::from_utf8(&self.payload).is_ok();
        Some(self)
    }

    /// Converts the message for a publish.
    #[must_use]
    pub fn to_published(&self, id: MessageId) -> Message {
        Message { id: Some(id), is_published: true, ..self.to_appended() }
    }

    /// Converts the message for an append. It has no id.
    #[must_use]
    pub fn to_appended(&self) -> Message {
        Message {
            key: Some(self.topic.to_string().into()),
            content_type: self.content_type.clone(),
            headers: Message::text_headers(self.headers()),
            payload: Some(self.payload.clone()),
            ..Message::default()
        }
    }

    /// The time at which the message in `record` expires, by its own interval or its time to live.
    #[must_use]
    pub fn expires_at(&self, record: &Record) -> Option<WallTime> {
        let header = record.header();
        let after = |secs| header.time.0.saturating_add(u64::from(secs) * 1_000).min(NUMBER_MAX);
        self.expiry_secs.map(after).map(WallTime).into_iter().chain(header.timing.expires).min()
    }

    fn headers(&self) -> Vec<(String, String)> {
        let own = [
            (QOS, Some(self.qos.level().to_string())),
            (RETAIN, self.retain.then(|| "1".to_owned())),
            (CLIENT_ID, self.publisher.clone()),
            (EXPIRY, self.expiry_secs.map(|secs| secs.to_string())),
            (PAYLOAD_FORMAT, self.is_utf8.then(|| "1".to_owned())),
            (RESPONSE_TOPIC, self.response_topic.clone()),
            (CORRELATION_DATA, self.correlation_data.as_deref().map(encode_hex)),
        ];
        let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let user = self.user_properties.iter().map(|(name, value)| {
            let prefix = if is_reserved(name) { ESCAPE_PREFIX } else { "" };
            (format!("{prefix}{name}"), value.clone())
        });
        own.chain(user).collect()
    }

    /// Applies a header. One of the broker's own with an invalid value is ignored.
    fn read_header(&mut self, name: &str, value: &str) {
        let text = || is_mqtt_string(value).then(|| value.to_owned());
        let is_set = matches!(value, "1" | "true");
        match name.to_ascii_lowercase().as_str() {
            QOS => self.qos = value.parse().ok().and_then(Qos::from_level).unwrap_or(self.qos),
            RETAIN => self.retain = is_set,
            CLIENT_ID => self.publisher = text(),
            EXPIRY => self.expiry_secs = value.parse().ok(),
            PAYLOAD_FORMAT => self.is_utf8 = is_set,
            RESPONSE_TOPIC => self.response_topic = text().filter(|to| !to.contains(['+', '#'])),
            CORRELATION_DATA => self.correlation_data = decode_hex(value),
            _ => {
                let name = name.strip_prefix(ESCAPE_PREFIX).unwrap_or(name);
                if let Some(value) = text()
                    && is_mqtt_string(name)
                {
                    self.user_properties.push((name.to_owned(), value));
                }
            }
        }
    }
}

fn is_reserved(name: &str) -> bool {
    let start = |prefix: &str| name.get(..prefix.len());
    RESERVED_PREFIXES.iter().any(|one| start(one).is_some_and(|it| it.eq_ignore_ascii_case(one)))
}

fn is_mqtt_string(text: &str) -> bool {
    text.len() <= FIELD_BYTES_MAX && !text.contains('\0')
}

fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string accepts every write");
        text
    })
}

fn decode_hex(text: &str) -> Option<Bytes> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair.first()?)? * 16 + digit(pair.get(1)?)?).ok();
    let bytes: Vec<u8> = text.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
    (bytes.len() <= FIELD_BYTES_MAX).then(|| bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISALLOWED: [&str; 7] =
        ["\n", "\u{1f}", "\u{7f}", "\u{9f}", "\u{fdd0}", "\u{fffe}", "\u{10ffff}"];

    fn on(topic: &str) -> MqttMessage {
        let topic = topic.parse().expect("a stored name");
        MqttMessage::new(topic, Bytes::from_static(b"\xff"), Qos::AtLeastOnce)
    }

    #[test]
    fn topic_with_a_disallowed_character_is_not_deliverable() {
        for text in DISALLOWED {
            assert_eq!(on(&format!("a/{text}")).into_deliverable(), None, "{text:?}");
        }
        let unusual = on("a/ ~\u{a0}\u{fdcf}\u{fdf0}\u{feff}\u{fffd}\u{1f600}");
        assert_eq!(unusual.clone().into_deliverable(), Some(unusual));
    }

    #[test]
    fn only_the_properties_that_a_client_may_reject_are_left_out() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let expected = MqttMessage { user_properties: vec![pair("a", "\u{e9}")], ..on("a") };
        for text in DISALLOWED.into_iter().chain(["\u{feff}"]) {
            let stored = MqttMessage {
                is_utf8: true,
                content_type: Some(text.to_owned()),
                response_topic: Some(text.to_owned()),
                user_properties: vec![pair(text, ""), pair("a", "\u{e9}"), pair("b", text)],
                ..on("a")
            };
            assert_eq!(stored.into_deliverable().as_ref(), Some(&expected), "{text:?}");
        }
        let stored = MqttMessage { response_topic: Some(String::new()), ..on("a") };
        assert_eq!(stored.into_deliverable(), Some(on("a")));
    }
}
