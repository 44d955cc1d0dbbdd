//! Atomic appends: writers, repeated ids, conditions, and the fields that only they have.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::publish::{Form, may_repeat};
use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::compare;
use crate::worlds::cluster::http_api::model::{Append, Draft, Message, Place, Verdict, Writer};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{DAY, now, time_text};

impl Client {
    pub(super) async fn append(&mut self) -> Result<()> {
        let topic = self.draw_own_topic();
        let place = (topic.clone(), self.draw_partition(&topic));
        let count = if self.wants_fault() { 0 } else { self.rng.log_range(1, 5) };
        let mut messages = Vec::from_iter((0..count).map(|_| self.draw_appended()));
        if self.rng.percent(25) {
            self.repeat_ids(&place, &mut messages);
        }
        let writer = self.rng.percent(50).then(|| self.draw_writer(&place, &mut messages));
        let end = self.model.log(&topic, place.1).map_or(0, |log| log.end());
        let expected_offset = self.draw_option(&[end, end, end, end + 1, end / 2]);
        let mut timing = Draft { topic: topic.clone(), ..Draft::default() };
        self.draw_timing(&mut timing, Form::Json);
        let batch = Append { messages, timing, writer, expected_offset };

        let route = "POST /topics/{topic}/partitions/{partition}/append";
        let mut request = Request::new(route, &[&topic, &place.1.to_string()]);
        let mut encoded =
            Vec::from_iter(batch.messages.iter().map(|one| self.encode_appended(one)));
        if let Some(first) = encoded.first_mut() {
            for (name, value) in self.encode_timing(&batch.timing) {
                if !value.is_null() {
                    first[name] = value;
                }
            }
        }
        request.field("messages", encoded);
        if let Some((id, Writer { epoch, sequence })) = &batch.writer {
            request.field("writer", json!({ "id": id, "epoch": epoch, "sequence": sequence }));
        }
        expected_offset.into_iter().for_each(|offset| request.field("expected_offset", offset));
        request.refuse_if(batch.is_invalid(), 422);
        request.refuse_if(self.model.log(&topic, place.1).is_none(), 404);
        let refusals = request.refusals.clone();
        let answer = self.exchange(request).await?;
        let status = answer.json["status"].as_u64().unwrap_or(200);
        ensure!(u64::from(answer.status) == status, "the status differs from that in the body");
        let verdict = match refusals.is_empty() {
            true => self.model.append(&place, &batch, answer.window),
            false => Verdict::Refused(refusals),
        };
        self.check_verdict(verdict, "first_offset", &answer.json)?;
        if answer.status == 200 {
            compare(&json!({ "topic": topic, "count": batch.messages.len() }), &answer.json)?;
        }
        Ok(())
    }

    fn draw_appended(&mut self) -> Message {
        let mut message = Message { is_appended: true, ..self.draw_message() };
        // The order in which a JSON object has them.
        message.headers.sort();
        message.priority = self.draw_option(&[0, 4, 9]);
        message.created = self.draw_option(&[now() - DAY, now() + 1]);
        if self.rng.percent(10) {
            message.key = Some(vec![0xff, b'k']);
        }
        if self.rng.percent(10) {
            message.payload = None;
        }
        if let Some(value) = self.draw_option::<Option<&[u8]>>(&[None, Some(&[0xff]), Some(b"b")]) {
            message.headers.push(("kind".to_owned(), value.map(Vec::from)));
        }
        message
    }

    /// Gives the first messages the ids of consecutive stored ones, or two of them the same id.
    fn repeat_ids(&mut self, (name, partition): &Place, messages: &mut [Message]) {
        if self.wants_fault()
            && let [first, .., last] = messages
        {
            return last.id.clone_from(&first.id);
        }
        let Some(topic) = self.model.topics.get(name).filter(|topic| topic.resizes == 0) else {
            return;
        };
        let Some(log) = topic.logs.get(*partition) else { return };
        let first = self.rng.range(0, log.end()) as usize;
        for (message, entry) in messages.iter_mut().zip(&log.entries[first..]) {
            if may_repeat(topic, entry) {
                message.id.clone_from(&entry.message.id);
            }
        }
    }

    /// Draws a writer's position. For the retry of a batch, it also adapts the number of messages.
    fn draw_writer(&mut self, place: &Place, messages: &mut Vec<Message>) -> (String, Writer) {
        let id = if self.wants_fault() { "_w" } else { self.rng.pick(&["w1", "w1", "w1", "w2"]) };
        let log = self.model.log(&place.0, place.1);
        let next = log.and_then(|log| log.next_of(id)).unwrap_or(Writer { epoch: 1, sequence: 0 });
        let earlier = log.and_then(|log| log.writers.get(id)).cloned().unwrap_or_default();
        let writer = match (self.rng.range(0, 15), self.choose(earlier)) {
            (0, _) => Writer { epoch: next.epoch + 1, sequence: self.rng.pick(&[0, 0, 1]) },
            (1, _) => Writer { epoch: next.epoch.saturating_sub(1), sequence: 0 },
            (2, _) => Writer { sequence: self.rng.range(0, next.sequence + 1), ..next },
            (3..=6, Some((start, count, _))) => {
                messages.resize_with(count as usize, || self.draw_appended());
                start
            }
            _ => next,
        };
        (id.to_owned(), writer)
    }

    fn encode_appended(&mut self, message: &Message) -> Value {
        let is_text = |value: &Option<Vec<u8>>| value.as_ref().is_some_and(|it| it.is_ascii());
        let fits_map = message.headers.is_sorted_by(|one, next| one.0 < next.0)
            && message.headers.iter().all(|(_, value)| is_text(value));
        let mut fields = if fits_map && self.rng.percent(70) {
            self.encode_message(message)
        } else {
            let mut fields =
                self.encode_message(&Message { headers: Vec::new(), ..message.clone() });
            fields["header_list"] = message.listed_headers();
            fields
        };
        if let Some(priority) = message.priority {
            fields["priority"] = priority.into();
        }
        if let Some(created) = message.created {
            fields["create_time"] = time_text(&mut self.rng, created).into();
        }
        if message.payload.is_none() && self.rng.percent(50) {
            fields["payload"] = Value::Null;
        }
        fields
    }
}
