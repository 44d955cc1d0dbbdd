//! The topics, start position and delivery settings that subscriptions and groups share.

use serde_json::{Value, json};

use super::TOPICS;
use super::positions::Position;
use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::merged;
use crate::worlds::cluster::http_api::model::{Consumer, Group};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{DAY, HOUR, seconds, span};

const PATTERNS: [&str; 7] = [TOPICS[0], TOPICS[0], TOPICS[1], TOPICS[2], "a.*", "a.>", "*.one"];

/// The settings of a consumer that a request creates.
pub(super) struct Definition {
    pub(super) topics: Vec<String>,
    pub(super) from: Position,
    /// The delivery settings that the request has, as responses show them.
    pub(super) given: Value,
}

impl Client {
    /// Draws the definition of a consumer. For one that exists, it mostly has the same topics.
    pub(super) fn draw_definition(&mut self, request: &mut Request, id: &str) -> Definition {
        let existing = self.model.consumers.get(id).map(|consumer| consumer.topics.clone());
        let is_new = existing.is_none();
        let topics = match existing.filter(|_| self.rng.percent(85)) {
            Some(topics) => {
                request.field("topics", self.rng.shuffled(topics.iter().cloned()));
                topics
            }
            None => self.draw_topics(request),
        };
        let places = self.model.places_of(&topics);
        let mut from = Position::Latest;
        if self.rng.percent(70) {
            let (position, spelled) = self.draw_position(&places);
            request.field("from", spelled);
            from = position;
        }
        let is_beyond = |offset| {
            let is_unmatched =
                |it: &String| self.model.places_of(std::slice::from_ref(it)).is_empty();
            let is_short =
                |(topic, at): &(String, usize)| self.model.topics[topic].logs[*at].end() < offset;
            topics.iter().any(is_unmatched) || places.iter().any(is_short)
        };
        let is_beyond = matches!(from, Position::Offset(offset @ 1..) if is_beyond(offset));
        request.refuse_if(is_new && (is_beyond || from.is_in_future()), 422);
        Definition { topics, from, given: self.draw_delivery(request, None) }
    }

    /// Draws names and patterns, and returns them as responses show them.
    pub(super) fn draw_topics(&mut self, request: &mut Request) -> Vec<String> {
        let count = self.rng.pick(&[1, 1, 2]);
        let mut topics = Vec::from_iter((0..count).map(|_| self.rng.pick(&PATTERNS).to_owned()));
        request.field("topics", topics.clone());
        if self.wants_fault() {
            let invalid = [json!([]), json!(["a..b"]), json!(["a.>.b"]), json!(["_sys.groups"])];
            request.field("topics", self.choose(invalid));
            request.refusals.push(422);
        }
        topics.sort();
        topics.dedup();
        topics
    }

    /// Draws delivery settings for a new consumer, or the changes of an existing one. Returns them
    /// as responses show them.
    pub(super) fn draw_delivery(&mut self, request: &mut Request, changed: Option<&str>) -> Value {
        let mut given = json!({});
        let mut set = |name: &str, sent: Value, shown: Value| {
            request.field(name, sent);
            given[name] = shown;
        };
        if self.rng.percent(if changed.is_some() { 30 } else { 70 }) {
            let ack_wait = self.rng.pick(&[1_000, 1_000, 2_000, 60_000]);
            set("ack_wait", span(&mut self.rng, ack_wait), seconds(ack_wait));
        }
        if let Some(max_deliver) = self.draw_option(&[1, 2, 2, 3, 10_000]) {
            set("max_deliver", max_deliver.into(), max_deliver.into());
        }
        let backoffs: [&[u64]; 4] = [&[], &[1_000], &[0, 1_500], &[1_000, DAY]];
        if let Some(delays) = self.draw_option(&backoffs) {
            let sent = delays.iter().map(|delay| span(&mut self.rng, *delay)).collect();
            set("backoff", sent, delays.iter().copied().map(seconds).collect());
        }
        if self.wants_option() || self.rng.percent(15) {
            let (sent, shown) = self.draw_filter();
            set("filter", sent, shown);
        }
        if let Some(expires) = self.draw_option(&[Some(HOUR), Some(30 * DAY), None]) {
            let sent = expires.map(|expires| span(&mut self.rng, expires));
            set("expires", sent.into(), expires.map(seconds).into());
        }
        if let Some(consumer) = changed.and_then(|id| self.model.consumers.get(id)) {
            for (name, default) in Consumer::default_settings().as_object().into_iter().flatten() {
                if self.rng.percent(10) {
                    set(name, Value::Null, default.clone());
                }
            }
            // The manual does not say when a message that has used up a lowered limit is given up.
            let pending = consumer.cursors.values().flat_map(|cursor| cursor.pending.values());
            let highest = pending.map(|pending| pending.attempt).max().unwrap_or(1);
            if given["max_deliver"].as_u64().is_some_and(|max| max < highest) {
                request.field("max_deliver", highest);
                given["max_deliver"] = highest.into();
            }
        }
        if self.wants_fault() {
            self.draw_invalid_delivery(request);
        }
        given
    }

    /// Adds a consumer to the model, with the topics that it names.
    pub(super) fn create_consumer(&mut self, id: &str, wanted: &Definition, group: Option<Group>) {
        self.create_named_topics(&wanted.topics);
        let consumer = Consumer {
            topics: wanted.topics.clone(),
            from: wanted.from.shown(),
            settings: merged(Consumer::default_settings(), &wanted.given),
            cursors: Default::default(),
            group,
            gated_until: 0,
        };
        self.model.consumers.insert(id.to_owned(), consumer);
        for place in self.model.places_of(&wanted.topics) {
            let offset = wanted.from.offset_in(&self.model.topics[&place.0].logs[place.1]);
            self.model.restart_cursor(id, &place, offset);
        }
    }

    pub(super) fn create_named_topics(&mut self, topics: &[String]) {
        for name in topics.iter().filter(|name| TOPICS.contains(&name.as_str())) {
            self.model.ensure_topic(name);
        }
    }

    fn draw_invalid_delivery(&mut self, request: &mut Request) {
        let invalid = [
            ("ack_wait", json!("99ms")),
            ("ack_wait", json!("25h")),
            ("max_deliver", json!(0)),
            ("max_deliver", json!(10_001)),
            ("backoff", json!(["25h"])),
            ("backoff", json!(vec![1; 33])),
            ("expires", json!(59)),
            ("filter", json!({ "key": { "mqtt": "a/#/b" } })),
            ("filter", json!({ "key": vec!["k"; 201] })),
        ];
        if let Some((name, value)) = self.choose(invalid) {
            request.field(name, value);
            request.refusals.push(422);
        }
    }

    /// Returns a filter as it is sent, and as responses show it.
    fn draw_filter(&mut self) -> (Value, Value) {
        let shared =
            [json!({ "exists": true }), json!({ "exists": false }), json!({"mqtt": "s/+/t"})];
        let of_keys = [json!("k1"), json!(["k1", "17"]), json!({ "prefix": "k" })];
        let of_headers = [json!("a"), json!(["b", "7"]), json!({ "prefix": "a" })];
        let mut filter = json!({});
        if self.rng.percent(55) {
            filter["key"] = self.choose(of_keys.iter().chain(&shared)).cloned().into();
        }
        for name in ["kind", "REGION"] {
            if self.rng.percent(30) {
                let test = self.choose(of_headers.iter().chain(&shared));
                filter["headers"][name] = test.cloned().into();
            }
        }
        let shown = if filter == json!({}) { Value::Null } else { filter.clone() };
        (filter, shown)
    }
}

/// Returns the names of the given settings that differ from those of a consumer.
pub(super) fn differing(given: &Value, consumer: &Consumer) -> Vec<&'static str> {
    let differs = |name: &&str| given.get(*name).is_some_and(|it| *it != consumer.settings[*name]);
    ["ack_wait", "max_deliver", "backoff", "filter", "expires"]
        .into_iter()
        .filter(differs)
        .collect()
}
