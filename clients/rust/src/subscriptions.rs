//! Changes to an existing subscription or group: its settings and its position.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Map, Value, json};

use crate::codec::duration_text;
use crate::consumer::Start;
use crate::error::Error;
use crate::transport::{Request, Transport, decode, resource_path};

/// The settings to update a subscription or group with. Only those that are set are sent.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct SubscriptionSettings(Map<String, Value>);

/// The target of a seek. A [`Start`] converts into a seek of every topic and partition.
#[derive(Clone, Debug)]
#[must_use]
pub struct Seek(Value);

impl SubscriptionSettings {
    /// Creates an empty set of settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the length of a lease.
    pub fn ack_wait(self, wait: Duration) -> Self {
        self.set("ack_wait", duration_text(wait))
    }

    /// Sets the number of deliveries before a message is dead-lettered.
    pub fn max_deliver(self, count: u32) -> Self {
        self.set("max_deliver", count)
    }

    /// Sets the delays before the second delivery, the third, and so on. An empty list removes
    /// them.
    pub fn backoff(self, delays: impl IntoIterator<Item = Duration>) -> Self {
        let delays: Vec<_> = delays.into_iter().map(duration_text).collect();
        self.set("backoff", (!delays.is_empty()).then_some(delays))
    }

    /// Sets the idle time after which the node deletes the subscription; `None` means never.
    pub fn expires(self, idle: Option<Duration>) -> Self {
        self.set("expires", idle.map(duration_text))
    }

    /// Replaces the filter; `Value::Null` removes it.
    pub fn filter(self, filter: Value) -> Self {
        self.set("filter", filter)
    }

    /// Returns the settings among the fields of a subscribe request, if there are any.
    pub(crate) fn named_in(fields: &Map<String, Value>) -> Option<Self> {
        const NAMES: [&str; 5] = ["ack_wait", "max_deliver", "backoff", "expires", "filter"];
        let mut named = fields.clone();
        named.retain(|name, _| NAMES.contains(&name.as_str()));
        (!named.is_empty()).then_some(Self(named))
    }

    /// Updates the subscription or group `id`, and returns its description.
    pub(crate) async fn apply(self, transport: &Transport, id: &str) -> Result<Value, Error> {
        let path = resource_path("subscriptions", id)?;
        let request = Request::json(Method::PATCH, path, Some(&Value::Object(self.0)));
        decode(&transport.call(&request).await?)
    }

    fn set(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }
}

impl Seek {
    /// Creates a seek of every topic and partition.
    pub fn to(position: Start) -> Self {
        Self(json!({"to": position.into_text()}))
    }

    /// Limits the seek to one topic.
    pub fn topic(mut self, name: impl Into<String>) -> Self {
        self.0["topic"] = Value::String(name.into());
        self
    }

    /// Limits the seek to one partition of the topic.
    pub fn partition(mut self, number: u32) -> Self {
        self.0["partition"] = number.into();
        self
    }

    pub(crate) async fn apply(self, transport: &Transport, id: &str) -> Result<(), Error> {
        let path = format!("{}/seek", resource_path("subscriptions", id)?);
        transport.call(&Request::json(Method::POST, path, Some(&self.0))).await.map(drop)
    }
}

impl From<Start> for Seek {
    fn from(position: Start) -> Self {
        Self::to(position)
    }
}
