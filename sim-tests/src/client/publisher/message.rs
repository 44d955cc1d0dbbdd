//! Generates messages, and encodes them as JSON or as a raw body with headers.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::client::{ClientContext, topic_name};
use crate::history::{MessageAttributes, ProducerSequence, PublishedMessage};
use crate::plan::{PublisherPlan, SimRng};

/// A message to publish.
#[derive(Clone, Debug)]
pub(super) struct OutgoingMessage {
    pub(super) id: String,
    pub(super) json: Value,
    /// The raw form, used instead of JSON when the message is sent on its own.
    pub(super) raw: Option<RawRequest>,
    /// The header that names the message's batch of a lane, in every attempt.
    pub(super) lane: Option<(String, String)>,
    /// Number of times the id has been changed.
    renamed: u64,
}

/// A request whose body is the payload.
#[derive(Clone, Debug)]
pub(super) struct RawRequest {
    pub(super) path: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Bytes,
}

impl OutgoingMessage {
    /// Generates a message, and adds it to the history before it is sent.
    pub(super) fn generate(
        ctx: &ClientContext,
        plan: &PublisherPlan,
        id: String,
        number: Option<ProducerSequence>,
        rng: &mut SimRng,
    ) -> Self {
        let payload = payload(ctx, plan, rng);
        let attributes =
            MessageAttributes { sequence: number, ..sample_attributes(ctx, plan, rng) };
        let raw = rng.chance(plan.mix.raw).then(|| raw(plan.topic, &id, &attributes, &payload));
        let json = json(plan.topic, &id, &attributes, &payload);
        let topic = plan.topic;
        let sent_ms = ctx.now_ms();
        let payload = payload.into_bytes();
        let message =
            PublishedMessage { topic, payload, attributes, sent_ms, ..PublishedMessage::default() };
        ctx.history().published.insert(id.clone(), message);
        Self { id, json, raw, lane: None, renamed: 0 }
    }

    /// Gives the message a new id. The original send time is kept, because the message may already
    /// be stored under its first id.
    pub(super) fn rename(&mut self, ctx: &ClientContext) {
        self.renamed += 1;
        let id = format!("{}-again-{}", self.id, self.renamed);
        let mut history = ctx.history();
        let before = history.published.get(&self.id).expect("the message is in the history");
        let PublishedMessage { topic, payload, attributes, sent_ms, .. } = before.clone();
        let message =
            PublishedMessage { topic, payload, attributes, sent_ms, ..PublishedMessage::default() };
        history.published.insert(id.clone(), message);
        drop(history);
        self.json["id"] = json!(id);
        if let Some(raw) = &mut self.raw {
            let header = raw.headers.iter_mut().find(|(name, _)| name == "sprawl-id");
            header.expect("every raw request has an id header").1.clone_from(&id);
        }
        self.id = id;
    }
}

fn payload(ctx: &ClientContext, plan: &PublisherPlan, rng: &mut SimRng) -> String {
    let min = plan.payload_bytes_min as u64;
    let len = rng.log_range(min, plan.payload_bytes_max as u64) as usize;
    // Repeat a random prefix, because generating random bytes is slow.
    let start = rng.bytes(len.min(4_096));
    let start: String = start.iter().map(|byte| char::from(b' ' + byte % 94)).collect();
    let mut payload = start.repeat(len / start.len());
    if ctx.trace.take_tamper() {
        let first = payload.remove(0);
        payload.insert(0, if first == 'x' { 'y' } else { 'x' });
    }
    payload
}

fn sample_attributes(
    ctx: &ClientContext,
    plan: &PublisherPlan,
    rng: &mut SimRng,
) -> MessageAttributes {
    let mix = &plan.mix;
    let keyed = rng.chance(plan.keyed_percent);
    let delay_ms = if rng.chance(mix.delay) { rng.log_range(10, 15_000) } else { 0 };
    let expected = rng.chance(mix.expected).then(|| expected_offset(ctx, plan.topic));
    MessageAttributes {
        // Some keys occur only once: compaction must keep their only message.
        key: keyed.then(|| match rng.range(0, 10) {
            10 => format!("rare-{}", rng.range(0, 1 << 32)),
            digit => format!("k{digit}"),
        }),
        kind: rng.chance(mix.kind).then(|| rng.pick(&["a", "b", "c"]).to_owned()),
        // The node rejects a message that would expire before it is due.
        ttl_ms: rng.chance(mix.ttl).then(|| delay_ms + rng.log_range(100, 60_000)),
        delay_ms,
        priority: rng.chance(mix.priority).then(|| rng.range(0, 9)),
        poison: rng.chance(mix.poison),
        expected: expected.flatten(),
        sequence: None,
    }
}

/// Returns the next offset of a topic, as far as the clients know.
fn expected_offset(ctx: &ClientContext, topic: u32) -> Option<u64> {
    let history = ctx.history();
    history.ends.get(&topic).map(|last| last.next().0)
}

fn json(topic: u32, id: &str, attributes: &MessageAttributes, payload: &str) -> Value {
    let mut json = json!({ "topic": topic_name(topic), "id": id, "payload": payload });
    let MessageAttributes { key, ttl_ms, delay_ms, priority, expected, sequence: number, .. } =
        attributes;
    let fields = [
        ("producer", number.as_ref().map(|own| json!(own.producer))),
        ("sequence", number.as_ref().map(|own| json!(own.number))),
        ("key", key.as_ref().map(|key| json!(key))),
        ("ttl", ttl_ms.map(|ttl| json!(format!("{ttl}ms")))),
        ("delay", (*delay_ms > 0).then(|| json!(format!("{delay_ms}ms")))),
        ("priority", priority.map(|priority| json!(priority))),
        ("expected_offset", expected.map(|expected| json!(expected))),
    ];
    for (name, value) in fields {
        if let Some(value) = value {
            json[name] = value;
        }
    }
    for (name, value) in user_headers(attributes) {
        json["headers"][name] = json!(value);
    }
    json
}

/// Returns the user headers of a message.
fn user_headers(attributes: &MessageAttributes) -> Vec<(&'static str, String)> {
    let kind = attributes.kind.clone().map(|kind| ("kind", kind));
    let poison = attributes.poison.then(|| ("poison", "yes".to_owned()));
    kind.into_iter().chain(poison).collect()
}

fn raw(topic: u32, id: &str, attributes: &MessageAttributes, payload: &str) -> RawRequest {
    let MessageAttributes { key, ttl_ms, delay_ms, priority, expected, sequence: number, .. } =
        attributes;
    let fields = [
        ("sprawl-id", Some(id.to_owned())),
        ("sprawl-producer", number.as_ref().map(|own| own.producer.clone())),
        ("sprawl-sequence", number.as_ref().map(|own| own.number.to_string())),
        ("sprawl-key", key.clone()),
        ("sprawl-ttl", ttl_ms.map(|ttl| format!("{ttl}ms"))),
        ("sprawl-delay", (*delay_ms > 0).then(|| format!("{delay_ms}ms"))),
        ("sprawl-priority", priority.map(|priority| priority.to_string())),
        ("sprawl-expected-offset", expected.map(|expected| expected.to_string())),
    ];
    let fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let own = user_headers(attributes).into_iter();
    let own = own.map(|(name, value)| (format!("sprawl-header-{name}"), value));
    RawRequest {
        path: format!("/topics/{}/messages", topic_name(topic)),
        headers: fields.chain(own).collect(),
        body: payload.to_owned().into(),
    }
}
