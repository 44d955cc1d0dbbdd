//! Reads without a subscription: by offset, time and id, and searches.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::TOPICS;
use super::publish::may_repeat;
use crate::worlds::cluster::http_api::binary::{self, Kind};
use crate::worlds::cluster::http_api::client::{Client, STEP_MS};
use crate::worlds::cluster::http_api::expectation::{between, compare, list, number};
use crate::worlds::cluster::http_api::model::{Message, Place};
use crate::worlds::cluster::http_api::request::{Answer, Request};
use crate::worlds::cluster::http_api::times::{self, CLOCK_ERROR, sleep, span_text, time_text};

const READ: &str = "GET /topics/{topic}/messages";
/// The wait of a request that a publish is to end. It is shorter than any delay.
pub(super) const WOKEN_WAIT_MS: u64 = 500;
/// The time in which followers learn what has been committed.
const FOLLOWER_LAG_MS: u64 = 600;

/// The messages that a read or a search asks for.
struct Page<'a> {
    place: &'a Place,
    from: u64,
    max: usize,
    text: Option<&'a str>,
}

impl Client {
    pub(super) async fn read(&mut self) -> Result<()> {
        let topic = self.draw_topic();
        let place = (topic.clone(), self.draw_partition(&topic));
        let mut request = Request::new(READ, &[&topic]);
        self.draw_format(&mut request);
        match self.rng.range(0, 9) {
            0 => return self.read_by_id(request, &topic).await,
            1 if TOPICS.contains(&topic.as_str()) => return self.read_new(request, &place).await,
            2 => {
                request.parameter("zone", self.rng.pick(&["z0", "z1", "z2", "far"]));
                sleep(FOLLOWER_LAG_MS).await;
                self.await_gap(STEP_MS).await?;
            }
            _ => {}
        }
        let mut from = self.draw_start(&mut request, &place);
        if self.rng.percent(25) {
            let at = self.draw_time();
            request.parameter("at", time_text(&mut self.rng, at));
            // Mostly leave the offset out, because it excludes a time.
            let is_kept = self.wants_fault();
            request.query.retain(|(name, _)| *name != "offset" || is_kept);
            request.refuse_if(request.query.iter().any(|(name, _)| *name == "offset"), 422);
            from = self.model.log(&topic, place.1).map_or(0, |log| log.first_since(at));
        }
        self.refuse_beyond_end(&mut request, &place, from);
        let max = self.draw_max(&mut request);
        let wait = self.draw_wait(&mut request, &[100]);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let seen = decode(&answer, Kind::Fetch)?;
        // Compaction may leave a page empty although the log goes on.
        if !self.model.topics[&topic].was_compacted {
            check_wait(&answer, &seen, wait)?;
        }
        self.check_read(&Page { place: &place, from, max, text: None }, &seen)
    }

    pub(super) async fn read_all(&mut self, place: &Place) -> Result<()> {
        let mut request = Request::new(READ, &[&place.0]);
        request.parameter("partition", place.1);
        request.parameter("max", 1_000);
        let answer = self.fetch(request).await?;
        self.check_read(&Page { place, from: 0, max: 1_000, text: None }, &answer.json)
    }

    pub(super) async fn search(&mut self) -> Result<()> {
        let topic = self.draw_topic();
        let place = (topic.clone(), self.draw_partition(&topic));
        let mut request = Request::new("GET /topics/{topic}/search", &[&topic]);
        let from = self.draw_start(&mut request, &place);
        self.refuse_beyond_end(&mut request, &place, from);
        let max = self.draw_max(&mut request);
        let texts = ["K1", "p-1", "M-2", "KIND: a", "region", "tag: red"];
        let text = self.rng.percent(85).then(|| self.rng.pick(&texts));
        text.into_iter().for_each(|text| request.parameter("text", text));
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        compare(&json!({ "undecoded": 0 }), &answer.json)?;
        self.check_page(&Page { place: &place, from, max, text }, &answer.json)
    }

    /// Draws the format of the response to a read or a pull.
    pub(super) fn draw_format(&mut self, request: &mut Request) {
        let is_binary = self.rng.percent(35);
        if is_binary {
            request.header("Accept", binary::MEDIA_TYPE);
        }
        // No payload has a schema id, so there is nothing to decode.
        if let Some(decodes) = self.draw_option(&[true, false])
            && (!is_binary || self.wants_fault())
        {
            let words = if decodes { ["true", "yes", "1"] } else { ["false", "off", "0"] };
            request.parameter("decode", self.rng.pick(&words));
            request.refuse_if(decodes && is_binary, 422);
        }
    }

    /// Draws the parameter `wait`, and returns the wait that applies.
    pub(super) fn draw_wait(&mut self, request: &mut Request, waits: &[u64]) -> u64 {
        let faulty = self.wants_fault().then_some(30_001);
        let Some(wait) = faulty.or(self.draw_option(waits)) else { return 0 };
        request.parameter("wait", span_text(&mut self.rng, wait));
        request.refuse_if(faulty.is_some(), 422);
        wait
    }

    /// Publishes to a topic while a request waits, and returns the response to that request.
    pub(super) async fn publish_during(&mut self, request: Request, topic: &str) -> Result<Answer> {
        let machine = self.pick_machine();
        let waiting = self.start(machine, request);
        sleep(60).await;
        self.publish_json(Some(topic.to_owned())).await?;
        self.finish(waiting).await
    }

    /// Waits at the end of a log while a message is published, perhaps to another partition.
    async fn read_new(&mut self, mut request: Request, place: &Place) -> Result<()> {
        self.await_gap(STEP_MS + WOKEN_WAIT_MS).await?;
        let log = self.model.log(&place.0, place.1).filter(|_| request.refusals.is_empty());
        let Some(from) = log.map(|log| log.end()) else { return Ok(()) };
        request.parameter("partition", place.1);
        request.parameter("offset", from);
        request.parameter("wait", span_text(&mut self.rng, WOKEN_WAIT_MS));
        let answer = self.publish_during(request, &place.0).await?;
        ensure!(answer.status == 200, "the request must succeed");
        let seen = decode(&answer, Kind::Fetch)?;
        check_wait(&answer, &seen, WOKEN_WAIT_MS)?;
        self.check_read(&Page { place, from, max: 100, text: None }, &seen)
    }

    async fn read_by_id(&mut self, mut request: Request, name: &str) -> Result<()> {
        let Some(topic) = self.model.topics.get(name).filter(|it| it.resizes == 0).cloned() else {
            return Ok(());
        };
        let entry = self.choose(topic.entries()).filter(|entry| may_repeat(&topic, entry));
        let id = entry.and_then(|entry| entry.message.id.as_deref()).unwrap_or("unknown");
        request.parameter("id", id);
        let partition = self.wants_option().then(|| self.draw_partition(name));
        partition.into_iter().for_each(|partition| request.parameter("partition", partition));
        let mut found = Vec::new();
        for (number, log) in topic.logs.iter().enumerate() {
            let offset = log.find(id).filter(|offset| *offset >= log.start);
            let offset = offset.filter(|it| log.entries[*it as usize].is_readable(self.model.now));
            let is_searched = partition.is_none_or(|partition| partition == number);
            found.extend(offset.filter(|_| is_searched).map(|offset| (number, offset)));
        }
        if found.iter().any(|(number, offset)| topic.may_be_compacted(*number, *offset)) {
            return Ok(());
        }
        request.refuse_if(found.is_empty(), 404);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let seen = decode(&answer, Kind::Fetch)?;
        let found = found.into_iter().find(|(number, _)| seen["partition"] == *number);
        let (number, from) = found.context("that partition does not have the id")?;
        self.check_read(
            &Page { place: &(name.to_owned(), number), from, max: 1, text: None },
            &seen,
        )
    }

    /// Draws `partition`, `partition_id` and `offset`, and returns the offset that applies.
    fn draw_start(&mut self, request: &mut Request, place: &Place) -> u64 {
        if place.1 > 0 || self.wants_option() {
            request.parameter("partition", place.1);
        }
        let log = self.model.log(&place.0, place.1);
        request.refuse_if(log.is_none(), 404);
        let own = log.and_then(|log| log.id);
        let deleted =
            self.model.deleted_partitions.last().copied().filter(|_| self.rng.percent(15));
        if let Some(id) = deleted.or(own).filter(|_| self.wants_option()) {
            request.parameter("partition_id", id);
            request.refuse_if(deleted.is_some(), 409);
        }
        let offset = self.rng.percent(70).then(|| self.draw_offset(place));
        offset.into_iter().for_each(|offset| request.parameter("offset", offset));
        offset.unwrap_or(0)
    }

    fn refuse_beyond_end(&self, request: &mut Request, place: &Place, from: u64) {
        let end = self.model.log(&place.0, place.1).map(|log| log.end());
        request.refuse_if(end.is_some_and(|end| from > end), 409);
    }

    fn check_read(&mut self, page: &Page<'_>, seen: &Value) -> Result<()> {
        let (name, partition) = page.place;
        let start = self.model.topics[name].expected_start(*partition, self.model.now);
        compare(&json!({ "partition": partition, "start_offset": start }), seen)?;
        self.check_page(page, seen)
    }

    /// Checks that a response has exactly the wanted messages below its `next_offset`.
    fn check_page(&mut self, page: &Page<'_>, seen: &Value) -> Result<()> {
        let Page { place, from, max, text } = *page;
        let now = self.model.now;
        self.check_partition_id(place, number(seen, "partition_id")?)?;
        let topic = &self.model.topics[&place.0];
        let log = &topic.logs[place.1];
        let from = from.max(log.start);
        let end = log.end();
        // A page with gaps may be shorter than `max`, but must make progress.
        let has_gaps = topic.was_compacted
            || log.entries[from as usize..].iter().any(|entry| !entry.is_readable(now));
        let next_offset = between((from + 1).min(end), end);
        compare(&json!({ "end_offset": end, "next_offset": next_offset }), seen)?;
        let next = number(seen, "next_offset")?;
        let messages = list(seen, "messages")?;
        ensure!(messages.len() <= max, "there are more than {max} messages");
        ensure!(has_gaps || messages.len() == max || next == end, "the page ends too early");
        let mut messages = messages.iter().peekable();
        let answered = times::now() + CLOCK_ERROR;
        for offset in from..next {
            let topic = self.model.topic_mut(&place.0);
            let may_be_compacted = topic.may_be_compacted_by(place.1, offset, answered);
            let entry = &mut topic.logs[place.1].entries[offset as usize];
            let is_wanted = entry.is_readable(now) && text.is_none_or(|it| has(&entry.message, it));
            match messages.next_if(|message| message["offset"] == offset) {
                Some(message) => {
                    ensure!(is_wanted, "offset {offset} must not be returned");
                    compare(&json!({ "topic": place.0, "partition": place.1 }), message)?;
                    entry.check(message).with_context(|| format!("offset {offset}"))?;
                }
                None if is_wanted => {
                    ensure!(may_be_compacted, "offset {offset} is missing");
                    entry.is_removed = true;
                    self.model.count("compacted messages");
                }
                None => {}
            }
        }
        ensure!(messages.next().is_none(), "a message is out of order, or outside {from}..{next}");
        Ok(())
    }

    /// Checks that a partition keeps its id, and has not taken that of a deleted one.
    pub(super) fn check_partition_id(&mut self, place: &Place, id: u64) -> Result<()> {
        ensure!(!self.model.deleted_partitions.contains(&id), "partition id {id} is used again");
        let known = *self.model.topic_mut(&place.0).logs[place.1].id.get_or_insert(id);
        ensure!(known == id, "the partition's id was {known}");
        Ok(())
    }
}

/// Returns the JSON of a response in either format.
pub(super) fn decode(answer: &Answer, kind: Kind) -> Result<Value> {
    if answer.content_type == binary::MEDIA_TYPE {
        return binary::decode(&answer.body, kind);
    }
    Ok(answer.json.clone())
}

/// Checks that a request waits exactly while it has no message.
pub(super) fn check_wait(answer: &Answer, seen: &Value, wait: u64) -> Result<()> {
    if list(seen, "messages")?.is_empty() {
        let allowed = wait.saturating_sub(CLOCK_ERROR)..wait + STEP_MS;
        ensure!(allowed.contains(&answer.took_ms), "an empty response must take {wait} ms");
    } else {
        ensure!(answer.took_ms < STEP_MS, "the messages must come at once");
    }
    Ok(())
}

/// Whether a search for this text finds a message.
fn has(message: &Message, text: &str) -> bool {
    let text = text.to_lowercase();
    let lower = |bytes: &[u8]| String::from_utf8_lossy(bytes).to_lowercase();
    let payload = message.payload.as_deref().unwrap_or_default();
    let mut parts = vec![lower(payload), lower(message.key.as_deref().unwrap_or_default())];
    parts.extend(message.id.as_deref().map(str::to_lowercase));
    for (name, value) in &message.headers {
        let value = lower(value.as_deref().unwrap_or_default());
        parts.push(format!("{}: {value}", name.to_lowercase()));
    }
    let field = text.split_once(": ").zip(serde_json::from_slice::<Value>(payload).ok());
    parts.iter().any(|part| part.contains(&text))
        || field.is_some_and(|((name, value), object)| object[name] == value)
}
