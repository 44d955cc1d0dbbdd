//! Publishes: single messages in JSON or raw, and batches in every layout.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::limits::Limit;
use crate::worlds::cluster::http_api::binary::{self, Kind};
use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::compare;
use crate::worlds::cluster::http_api::model::{Draft, Entry, Message, Topic, Verdict};
use crate::worlds::cluster::http_api::request::{Request, check_problem};
use crate::worlds::cluster::http_api::times::{HOUR, Window, now, span, span_text, time_text};

const KEYS: [&str; 6] = ["k1", "k1", "k2", "s/1/t", "17", "clé"];
const HEADER_NAMES: [&str; 3] = ["kind", "Region", "n"];
const HEADER_VALUES: [&str; 5] = ["a", "ab", "b", "7", "s/1/t"];
/// The age up to which an id is certainly in the deduplication window.
const REUSE_MS: u64 = 60_000;
/// The number of a node's newest generated ids that it certainly remembers.
const GENERATED_IDS: u64 = 1_024;
/// Below the number of a writer's lanes in which a partition looks for an id.
const LANES_MAX: u64 = 64;
const NDJSON: &str = "application/x-ndjson";

/// The encoding of a message, each of which lacks some options.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Json,
    Raw,
    Binary,
}

impl Client {
    /// Publishes one message in JSON, to the given topic or to any.
    pub(super) async fn publish_json(&mut self, topic: Option<String>) -> Result<()> {
        let draft = self.draw_draft(Form::Json, topic);
        let mut request = Request::new("POST /publish", &[]);
        request.fields = self.encode_draft(&draft);
        self.publish_one(request, &draft).await
    }

    pub(super) async fn publish_raw(&mut self) -> Result<()> {
        let draft = self.draw_draft(Form::Raw, None);
        let Draft { topic, message, .. } = &draft;
        let mut request = Request::new("POST /topics/{topic}/messages", &[topic]);
        let as_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let sequence = message.producer.as_ref().filter(|_| !draft.omits_sequence);
        let headers = [
            ("Content-Type", message.content_type.clone()),
            ("Sprawl-Id", message.id.clone()),
            ("Sprawl-Key", message.key.as_deref().map(as_text)),
            ("Sprawl-Ttl", draft.ttl.map(|ttl| span_text(&mut self.rng, ttl))),
            ("Sprawl-Delay", draft.delay.map(|delay| span_text(&mut self.rng, delay))),
            ("Sprawl-Deliver-At", draft.deliver_at.map(|at| time_text(&mut self.rng, at))),
            ("Sprawl-Priority", message.priority.map(|priority| priority.to_string())),
            ("Sprawl-Producer", message.producer.as_ref().map(|(name, _)| name.clone())),
            ("Sprawl-Sequence", sequence.map(|(_, number)| number.to_string())),
            ("Sprawl-Expected-Offset", draft.expected_offset.map(|offset| offset.to_string())),
        ];
        for (name, value) in headers {
            value.into_iter().for_each(|value| request.header(name, value));
        }
        for (name, value) in &message.headers {
            let value = as_text(value.as_deref().unwrap_or_default());
            request.header(&format!("Sprawl-Header-{name}"), value);
        }
        request.body.clone_from(&message.payload);
        self.publish_one(request, &draft).await
    }

    pub(super) async fn publish_batch(&mut self) -> Result<()> {
        let form = self.rng.pick(&[Form::Json, Form::Binary]);
        let topic = self.rng.percent(60).then(|| self.draw_own_topic());
        let mut drafts: Vec<Draft> = Vec::new();
        let count = self.rng.log_range(1, 8);
        // A repeated id must outlast those that the node generates for this batch.
        self.model.age_generated_ids(count);
        for _ in 0..count {
            let repeated = self.choose(drafts.clone()).filter(|_| self.rng.percent(10));
            drafts.push(repeated.unwrap_or_else(|| self.draw_draft(form, topic.clone())));
        }
        let mut request = Request::new("POST /publish/batch", &[]);
        self.draw_lane(&mut request, &drafts);
        if form == Form::Binary {
            request.header("Content-Type", binary::MEDIA_TYPE);
            request.body = Some(binary::encode(&drafts));
        } else {
            let items = Vec::from_iter(drafts.iter().map(|draft| self.encode_draft(draft)));
            if self.rng.percent(50) {
                let objects = Vec::from_iter(items.iter().map(Value::to_string));
                request.body = Some(objects.join(self.rng.pick(&["\n", "\r\n", " ", ""])).into());
            }
            request.fields = items.into();
        }
        let format = self.rng.pick(&["application/json", NDJSON, binary::MEDIA_TYPE]);
        request.header("Accept", format);
        let answer = self.exchange(request).await?;
        ensure!(answer.content_type == format, "the response is {}", answer.content_type);
        let results = match format {
            binary::MEDIA_TYPE => binary::decode(&answer.body, Kind::Results)?,
            NDJSON => {
                let lines = str::from_utf8(&answer.body)?.lines();
                lines.map(serde_json::from_str::<Value>).collect::<Result<_, _>>()?
            }
            _ => answer.json,
        };
        let results = results.as_array().filter(|results| results.len() == drafts.len());
        let results = results.context("each message must have one result")?;
        let mut left = Vec::from_iter(drafts.iter().zip(results));
        while !left.is_empty() {
            let (draft, result) = left.remove(self.next_applied(&left, answer.window));
            self.check_result(draft, result, answer.window, format != binary::MEDIA_TYPE)
                .with_context(|| format!("the result {result}"))?;
        }
        let generated = drafts.iter().filter(|draft| draft.message.id.is_none()).count();
        self.model.age_generated_ids(generated as u64);
        let is_whole = results.iter().all(|result| result["stored"] == "yes");
        ensure!(answer.status == if is_whole { 200 } else { 207 }, "wrong status for the results");
        Ok(())
    }

    /// Sometimes sends a batch as the only one of a new lane. Its ids `m-…` then stay out of the
    /// deduplication window, but last as long. A batch that repeats a stored id names no lane.
    fn draw_lane(&mut self, request: &mut Request, drafts: &[Draft]) {
        let repeats_id = drafts.iter().any(|draft| {
            let topic = self.model.topics.get(&draft.topic);
            let mut entries = topic.into_iter().flat_map(Topic::entries);
            draft.message.id.is_some() && entries.any(|one| one.message.id == draft.message.id)
        });
        if !repeats_id && self.model.lanes < LANES_MAX && self.wants_option() {
            self.model.lanes += 1;
            request.header("Sprawl-Writer", format!("m/{}/1", self.model.lanes));
        }
    }

    /// Returns which of a batch's remaining messages was applied next. Once keys have moved,
    /// only the messages of each key keep their order (rule V6), and the results show the rest.
    fn next_applied(&self, left: &[(&Draft, &Value)], window: Window) -> usize {
        let name = &left[0].0.topic;
        if self.model.topics.get(name).is_none_or(|topic| topic.resizes == 0) {
            return 0;
        }
        let mut keys = BTreeSet::new();
        let mut fitting = Vec::new();
        for (at, (draft, seen)) in left.iter().enumerate().filter(|it| it.1.0.topic == *name) {
            if draft.message.routed_by().is_some_and(|key| !keys.insert(key)) {
                continue;
            }
            let verdict = self.model.preview(draft, seen["id"].as_str().unwrap_or(""), window);
            if compare_verdict(&verdict, "offset", seen).is_ok() {
                fitting.push((matches!(verdict, Verdict::Stored { is_duplicate: false, .. }), at));
            }
        }
        // A message that changes nothing goes first, since its result may not fit later.
        fitting.into_iter().min().map_or(0, |(_, at)| at)
    }

    async fn publish_one(&mut self, mut request: Request, draft: &Draft) -> Result<()> {
        request.refuse_if(draft.is_invalid(), 422);
        let answer = self.exchange(request).await?;
        let status = answer.json["status"].as_u64().unwrap_or(200);
        ensure!(u64::from(answer.status) == status, "the status differs from that in the body");
        self.check_result(draft, &answer.json, answer.window, true)?;
        self.model.age_generated_ids(draft.message.id.is_none().into());
        Ok(())
    }

    fn check_result(
        &mut self,
        draft: &Draft,
        seen: &Value,
        window: Window,
        names_topic: bool,
    ) -> Result<()> {
        let id = draft.message.id.as_deref().or(seen["id"].as_str());
        if !draft.is_invalid() {
            compare(&json!({ "id": id.context("the response has no id")? }), seen)?;
        }
        let verdict = self.model.publish(draft, id.unwrap_or_default(), window);
        if matches!(verdict, Verdict::Stored { .. }) {
            let topic = names_topic.then_some(&draft.topic);
            compare(&json!({ "status": "published", "topic": topic }), seen)?;
        }
        self.check_verdict(verdict, "offset", seen)
    }

    /// Checks the result of a publish or an append, whose offset is in the field `offset_name`.
    pub(super) fn check_verdict(
        &mut self,
        verdict: Verdict,
        offset_name: &str,
        seen: &Value,
    ) -> Result<()> {
        if matches!(verdict, Verdict::Stored { is_duplicate: true, .. }) {
            self.model.count("duplicates");
        }
        compare_verdict(&verdict, offset_name, seen)
    }

    /// Draws what published and appended messages have in common. A field that has a limit seldom
    /// has the longest valid value, or one byte more.
    pub(super) fn draw_message(&mut self) -> Message {
        let serial = self.model.next_serial();
        let payload = match self.rng.range(0, 9) {
            0 => Vec::new(),
            1 => [vec![0xff, 0xfe, 0xfb], self.rng.bytes(4)].concat(),
            2 => json!({ "n": serial, "tag": self.rng.pick(&["red", "blue"]) }).to_string().into(),
            3 => format!("\"P-{serial}\"\n\\ é").into(),
            4 => format!("{serial:x<0$}", self.rng.pick(&[40, 41, 700])).into(),
            5 => b"null".to_vec(),
            _ => format!("p-{serial}").into(),
        };
        let id = if self.rng.percent(20) { serial.to_string() } else { format!("m-{serial}") };
        let mut message = Message {
            id: self.rng.percent(80).then_some(id),
            key: self.rng.percent(65).then(|| self.rng.pick(&KEYS).into()),
            payload: Some(payload),
            content_type: self.draw_option(&["text/plain", "image/png"]).map(str::to_owned),
            ..Message::default()
        };
        for name in HEADER_NAMES {
            let value = self.draw_option(&HEADER_VALUES);
            message.headers.extend(value.map(|value| (name.to_owned(), Some(value.into()))));
        }
        if self.wants_fault() {
            let more = self.rng.pick(&[0, 1]);
            match self.rng.range(0, 2) {
                0 => message.id = Some(format!("{serial:x<0$}", 256 + more)),
                1 => message.key = Some(vec![b'k'; 4_096 + more]),
                _ => message.content_type = Some("t".repeat(256 + more)),
            }
        }
        message
    }

    /// Draws a message of a topic whose id a request may repeat.
    pub(super) fn draw_original(&mut self, topic: &str) -> Option<Message> {
        let topic = self.model.topics.get(topic)?;
        let last = topic.entries().count().checked_sub(1)?;
        let entry = topic.entries().nth(self.rng.range(0, last as u64) as usize)?;
        may_repeat(topic, entry).then(|| entry.message.clone())
    }

    fn draw_draft(&mut self, form: Form, topic: Option<String>) -> Draft {
        let topic = topic.unwrap_or_else(|| self.draw_own_topic());
        let is_resized = self.model.topics.get(&topic).is_some_and(|topic| topic.resizes > 0);
        let mut message = self.draw_message();
        message.priority = self.draw_option(&[0, 3, 4, 5, 9]);
        if let Some(name) = self.draw_option(&["p1", "p2"]) {
            // Once keys have moved, a partition may accept a lower number (rule V4).
            let number = self.draw_sequence(&topic, name).filter(|_| !is_resized);
            let number = number.unwrap_or_else(|| self.model.next_serial());
            message.producer = Some((name.to_owned(), number));
        }
        let original = self.draw_original(&topic).filter(|one| !one.is_appended || !is_resized);
        if let Some(original) = original.filter(|_| self.rng.percent(20)) {
            message.id = original.id;
            if is_resized || !original.is_appended && self.rng.percent(70) {
                message.key = original.key;
                message.producer = original.producer;
            }
        }
        self.avoid_spreading_tombstone(&topic, &mut message);
        let mut draft = Draft { topic, message, ..Draft::default() };
        self.draw_timing(&mut draft, form);
        if self.wants_option() {
            let topic = self.model.topics.get(&draft.topic);
            let end = topic.map_or(0, |topic| topic.logs[topic.route(&draft.message)].end());
            draft.expected_offset = Some(self.rng.pick(&[end, end, end, end + 1, end / 2]));
        }
        self.fit_to_form(&mut draft, form);
        draft
    }

    /// Sometimes draws a number that a producer has used.
    fn draw_sequence(&mut self, topic: &str, producer: &str) -> Option<u64> {
        let entries = self.model.topics.get(topic)?.entries();
        let numbered = entries.filter_map(|entry| entry.message.producer.as_ref());
        let latest = numbered.filter(|(name, _)| name == producer).map(|it| it.1).max()?;
        self.rng.percent(35).then(|| latest - self.rng.pick(&[0, 0, 1]).min(latest))
    }

    /// Gives a tombstone a payload if its key may be in several partitions, which would get copies.
    fn avoid_spreading_tombstone(&self, topic: &str, message: &mut Message) {
        let Some(topic) = self.model.topics.get(topic).filter(|it| it.is_compacted()) else {
            return;
        };
        let is_stray = |one: &Entry| one.message.is_appended && one.message.key == message.key;
        if topic.resizes > 0 || topic.entries().any(is_stray) {
            let empty = message.payload.iter_mut().filter(|payload| payload.is_empty());
            empty.for_each(|payload| payload.push(b'.'));
        }
    }

    pub(super) fn draw_timing(&mut self, draft: &mut Draft, form: Form) {
        if self.rng.percent(50) {
            draft.ttl = self.draw_option(&[1_500, 3_000, HOUR, 3 * HOUR]);
        }
        if self.rng.percent(30) {
            draft.delay = self.draw_option(&[1_000, 1_000, 1_500, 2 * HOUR]);
        }
        if form != Form::Binary && (draft.delay.is_none() || self.wants_fault()) {
            // The delay that results is not exact, and so must not be close to a TTL.
            let times = [now() + 1_250, now() + 1_750, now() + 2 * HOUR, now() - HOUR];
            draft.deliver_at = self.draw_option(&times).filter(|_| self.rng.percent(40));
        }
    }

    /// Draws the values that only some forms can have.
    fn fit_to_form(&mut self, draft: &mut Draft, form: Form) {
        let message = &mut draft.message;
        if form == Form::Raw {
            message.content_type.get_or_insert_with(|| "application/octet-stream".to_owned());
            message.headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
        } else if form == Form::Binary && self.wants_option() {
            message.headers.push((HEADER_NAMES[0].to_owned(), Some(b"again".into())));
        }
        if self.wants_fault() {
            match self.rng.range(0, 3) {
                0 => message.priority = Some(10),
                1 => draft.topic = "_reserved".to_owned(),
                2 => draft.omits_sequence = form != Form::Binary && message.producer.is_some(),
                _ if form == Form::Raw => {}
                _ => {
                    let numbered = |number| (format!("h{number:03}"), Some(Vec::new()));
                    message.headers = (0..self.rng.range(100, 101)).map(numbered).collect();
                }
            }
        }
        if form == Form::Json {
            // The order in which a JSON object has them.
            message.headers.sort();
        }
    }

    fn encode_draft(&mut self, draft: &Draft) -> Value {
        let message = &draft.message;
        let sequence = message.producer.as_ref().filter(|_| !draft.omits_sequence);
        let mut fields = self.encode_message(message);
        let optional = [
            ("topic", json!(draft.topic)),
            ("priority", json!(message.priority)),
            ("producer", json!(message.producer.as_ref().map(|(name, _)| name))),
            ("sequence", json!(sequence.map(|(_, number)| number))),
            ("expected_offset", json!(draft.expected_offset)),
        ];
        for (name, value) in optional.into_iter().chain(self.encode_timing(draft)) {
            if !value.is_null() || self.rng.percent(5) {
                fields[name] = value;
            }
        }
        fields
    }

    pub(super) fn encode_timing(&mut self, draft: &Draft) -> [(&'static str, Value); 3] {
        [
            ("ttl", draft.ttl.map(|ttl| span(&mut self.rng, ttl)).into()),
            ("delay", draft.delay.map(|delay| span(&mut self.rng, delay)).into()),
            ("deliver_at", draft.deliver_at.map(|at| time_text(&mut self.rng, at)).into()),
        ]
    }

    /// Encodes the fields that published and appended messages have in common.
    pub(super) fn encode_message(&mut self, message: &Message) -> Value {
        let mut fields = json!({});
        if let Some(id) = &message.id {
            fields["id"] = self.text_or_integer(id);
        }
        if let Some(key) = &message.key {
            match str::from_utf8(key) {
                Ok(key) => fields["key"] = self.text_or_integer(key),
                Err(_) => fields["key_base64"] = STANDARD.encode(key).into(),
            }
        }
        if let Some(kind) = &message.content_type {
            fields["content_type"] = json!(kind);
        }
        for (name, value) in &message.headers {
            let value = String::from_utf8_lossy(value.as_deref().unwrap_or_default());
            fields["headers"][name] = self.text_or_integer(&value);
        }
        let Some(payload) = &message.payload else { return fields };
        // In an append, an omitted or null payload is null.
        let is_published = !message.is_appended;
        let parsed = serde_json::from_slice::<Value>(payload).ok();
        let parsed = parsed.filter(|value| value.is_object() || value.is_null() && is_published);
        match (self.rng.range(0, 5), parsed, str::from_utf8(payload)) {
            (0, ..) => fields["payload_base64"] = URL_SAFE_NO_PAD.encode(payload).into(),
            (1, ..) | (.., Err(_)) => fields["payload_base64"] = STANDARD.encode(payload).into(),
            (2 | 3, Some(value), _) => fields["payload"] = value,
            (2 | 3, _, Ok("")) if is_published && message.key.is_some() => {}
            (.., Ok(payload)) => fields["payload"] = payload.into(),
        }
        fields
    }

    fn text_or_integer(&mut self, text: &str) -> Value {
        text.parse::<u64>().ok().filter(|_| self.rng.percent(50)).map_or(text.into(), Value::from)
    }
}

fn compare_verdict(verdict: &Verdict, offset_name: &str, seen: &Value) -> Result<()> {
    let (statuses, stored) = match verdict {
        Verdict::Stored { partition, offset, is_duplicate } => {
            let expected = json!({
                "stored": "yes", "partition": partition, offset_name: offset,
                "duplicate": is_duplicate,
            });
            return compare(&expected, seen);
        }
        Verdict::Refused(statuses) => (statuses.as_slice(), "no"),
        Verdict::Passed => ([409].as_slice(), "unknown"),
    };
    check_problem(seen, statuses)?;
    compare(&json!({ "stored": stored }), seen)
}

/// Whether the model knows the outcome of a request that repeats the id of this message.
pub(super) fn may_repeat(topic: &Topic, entry: &Entry) -> bool {
    let alike = Vec::from_iter(topic.entries().filter(|one| one.message.id == entry.message.id));
    let is_remembered = |since: u64| since <= Limit::GeneratedIds.get(GENERATED_IDS);
    entry.message.id.is_some()
        && alike.iter().all(|one| one.message.ids_since.is_none_or(is_remembered))
        && entry.message.header("Sprawl-Redriven-From").is_none()
        && alike.iter().all(|one| one.stored.earliest + REUSE_MS > now())
        && (topic.resizes == 0 || alike.len() == 1)
}
