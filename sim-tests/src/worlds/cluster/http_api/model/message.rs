//! A message, its place in time, and the JSON in which readers get it.

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sprawl_server_formats::duration::parse_time;

use crate::worlds::cluster::http_api::expectation::{between, compare, exactly, merged, text};
use crate::worlds::cluster::http_api::times::{Window, shown_time};

pub(crate) const NORMAL_PRIORITY: u8 = 4;
/// The prefix of the headers that a node adds. The manual does not give their order.
const ADDED: &str = "Sprawl-";

#[derive(Clone, Debug, Default)]
pub(crate) struct Message {
    pub(crate) id: Option<String>,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) payload: Option<Vec<u8>>,
    pub(crate) content_type: Option<String>,
    pub(crate) headers: Vec<(String, Option<Vec<u8>>)>,
    pub(crate) priority: Option<u8>,
    /// The producer's name and sequence number.
    pub(crate) producer: Option<(String, u64)>,
    pub(crate) created: Option<u64>,
    /// Whether it came in an atomic append, or is the dead letter or copy of such a message.
    pub(crate) is_appended: bool,
    /// If a node has generated the id, the most ids that it has generated from this one on.
    pub(crate) ids_since: Option<u64>,
}

/// A stored message.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) message: Message,
    /// Its timestamp. The first read makes it exact.
    pub(crate) stored: Window,
    pub(crate) ttl: Option<u64>,
    pub(crate) delay: Option<u64>,
    /// The time of delivery, if the publisher gave that instead of a delay.
    pub(crate) scheduled: Option<Window>,
    /// Whether a redrive has removed it, or a read has shown that compaction has.
    pub(crate) is_removed: bool,
    /// The number of times that its topic had been resized.
    pub(crate) resizes: u32,
}

/// Returns the two fields in which JSON has bytes: `name` for text, or else `name_base64`.
fn text_or_base64(name: &str, bytes: Option<&[u8]>) -> Value {
    let as_text = bytes.and_then(|bytes| str::from_utf8(bytes).ok());
    let encoded = bytes.filter(|_| as_text.is_none()).map(|bytes| STANDARD.encode(bytes));
    json!({ name: as_text, format!("{name}_base64"): encoded })
}

impl Message {
    pub(crate) fn priority(&self) -> u8 {
        self.priority.unwrap_or(NORMAL_PRIORITY)
    }

    /// Returns the value of the first header with this name, in any case.
    pub(crate) fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.iter().find(|(own, _)| own.eq_ignore_ascii_case(name))?.1.as_deref()
    }

    pub(crate) fn header_text(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.header(name)?).ok()
    }

    /// Replaces or removes a header.
    pub(crate) fn set_header(&mut self, name: &str, value: Option<impl ToString>) {
        self.headers.retain(|(own, _)| own != name);
        self.headers.extend(value.map(|it| (name.to_owned(), Some(it.to_string().into_bytes()))));
    }

    /// Whether it was redriven for another consumer.
    pub(crate) fn is_for_other_than(&self, consumer: &str) -> bool {
        self.header_text("Sprawl-Redriven-To").is_some_and(|recipient| recipient != consumer)
    }

    /// Returns the publisher's headers in the form of `header_list`.
    pub(crate) fn listed_headers(&self) -> Value {
        let own = self.headers.iter().filter(|(name, _)| !name.starts_with(ADDED));
        let listed = |(name, value): &(String, Option<Vec<u8>>)| {
            merged(json!({ "name": name }), &text_or_base64("value", value.as_deref()))
        };
        own.map(listed).collect()
    }

    /// Returns the fields that do not depend on where and when it was stored, except `header_list`.
    pub(crate) fn to_json(&self) -> Value {
        let mut headers = json!({});
        for (name, value) in &self.headers {
            if let Some(Ok(value)) = value.as_deref().map(str::from_utf8) {
                let joined = headers[name].as_str().map(|earlier| format!("{earlier}, {value}"));
                headers[name] = joined.unwrap_or_else(|| value.to_owned()).into();
            }
        }
        let fields = json!({
            "id": self.id,
            "content_type": self.content_type,
            "headers": headers,
            "priority": self.priority.filter(|priority| *priority != NORMAL_PRIORITY),
            "producer": self.producer.as_ref().map(|(name, _)| name),
            "sequence": self.producer.as_ref().map(|(_, number)| number),
            "create_time": self.created.map(shown_time),
        });
        let fields = merged(fields, &text_or_base64("key", self.key.as_deref()));
        merged(fields, &text_or_base64("payload", self.payload.as_deref()))
    }

    /// Compares the content with that of a message in a response.
    pub(crate) fn compare(&self, seen: &Value) -> Result<()> {
        let mut expected = self.to_json();
        let is_lossy =
            expected["headers"].as_object().map(|map| map.len()) < Some(self.headers.len());
        expected["headers"] = exactly(expected["headers"].take());
        if seen.get("binary_headers").is_some() {
            expected["binary_headers"] = self.listed_headers();
        } else if self.is_appended && is_lossy {
            let is_own =
                |one: &&Value| !one["name"].as_str().is_some_and(|it| it.starts_with(ADDED));
            let listed = seen["header_list"].as_array().into_iter().flatten().filter(is_own);
            compare(&self.listed_headers(), &listed.cloned().collect())?;
        } else {
            expected["header_list"] = Value::Null;
        }
        compare(&expected, seen)
    }
}

impl Entry {
    pub(crate) fn new(message: Message, stored: Window, ttl: Option<u64>) -> Self {
        Self { message, stored, ttl, delay: None, scheduled: None, is_removed: false, resizes: 0 }
    }

    pub(crate) fn due(&self) -> Option<Window> {
        self.scheduled.or(self.delay.map(|delay| self.stored.later(delay)))
    }

    pub(crate) fn expiry(&self) -> Option<Window> {
        self.ttl.map(|ttl| self.stored.later(ttl))
    }

    pub(crate) fn is_due(&self, now: u64) -> bool {
        self.due().is_none_or(|due| due.has_passed(now))
    }

    pub(crate) fn has_expired(&self, now: u64) -> bool {
        self.expiry().is_some_and(|expiry| expiry.has_passed(now))
    }

    pub(crate) fn is_readable(&self, now: u64) -> bool {
        !self.is_removed && !self.has_expired(now)
    }

    /// Compares it with a message in a response, and adopts the timestamp.
    pub(crate) fn check(&mut self, seen: &Value) -> Result<()> {
        self.message.compare(seen)?;
        let time = |field| text(seen, field).ok().and_then(|it| parse_time(it).ok()).map(|it| it.0);
        let times = json!({
            "timestamp": time("timestamp"),
            "deliver_at": time("deliver_at"),
            "expires_at": time("expires_at"),
        });
        let within = |window: Window| between(window.earliest, window.latest);
        compare(&json!({ "timestamp": within(self.stored) }), &times)?;
        self.stored = time("timestamp").map_or(self.stored, Window::at);
        let deliver_at = self.due().map(within);
        let expires_at = self.expiry().map(within);
        compare(&json!({ "deliver_at": deliver_at, "expires_at": expires_at }), &times)
    }
}
