//! The contents of the workload's topics, as read back after healing.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sprawl_core::broker::log::Message;

/// The partition number and the offset of a message.
pub(super) type Position = (u32, u64);

/// An order or a payment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Event {
    /// A number that no other event has.
    pub(crate) id: u64,
    pub(crate) customer: String,
    pub(crate) amount: u64,
    /// The event time in milliseconds. An event without one fails in the jobs that need it.
    pub(crate) ts: Option<u64>,
}

/// The messages of each topic.
#[derive(Debug, Default)]
pub(crate) struct Topics(BTreeMap<String, BTreeMap<Position, Message>>);

impl Topics {
    pub(crate) fn insert(&mut self, topic: &str, position: Position, message: Message) {
        self.0.entry(topic.to_owned()).or_default().insert(position, message);
    }

    /// Returns the messages of a topic, by partition and then by offset.
    pub(crate) fn messages(
        &self,
        topic: &str,
    ) -> impl Iterator<Item = (Position, &Message)> + use<'_> {
        self.0.get(topic).into_iter().flatten().map(|(position, message)| (*position, message))
    }

    /// Returns the positions of a topic's events, by their ids.
    pub(super) fn positions(&self, topic: &str) -> BTreeMap<u64, Position> {
        self.messages(topic).filter_map(|(at, one)| Some((decode::<Event>(one)?.id, at))).collect()
    }

    /// Appends messages with these payloads to a partition.
    #[cfg(test)]
    pub(super) fn with(mut self, topic: &str, partition: u32, payloads: &[impl ToString]) -> Self {
        let first = self.messages(topic).count() as u64;
        for (offset, payload) in (first..).zip(payloads) {
            let payload = Some(payload.to_string().into());
            let message = Message { payload, ..Message::default() };
            self.insert(topic, (partition, offset), message);
        }
        self
    }
}

/// Decodes a JSON payload. Returns `None` for a tombstone, and for a payload of another form.
pub(super) fn decode<T: DeserializeOwned>(message: &Message) -> Option<T> {
    serde_json::from_slice(message.payload.as_ref()?).ok()
}

/// Returns the payload of an event of the customer `a`, whose id is its time.
#[cfg(test)]
pub(super) fn event_at(ts: u64) -> String {
    serde_json::json!({"id": ts, "customer": "a", "amount": 50, "ts": ts}).to_string()
}
