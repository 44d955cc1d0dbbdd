//! The arrival of dead letters and of their copies, and redrives.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{FAILED, TOPICS};
use crate::worlds::cluster::http_api::client::{COMMIT_MS, Client};
use crate::worlds::cluster::http_api::expectation::{compare, list, text};
use crate::worlds::cluster::http_api::model::{Arrival, Entry, Message, Place};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{CLOCK_ERROR, Window, now, sleep};

const REDRIVE: &str = "POST /topics/{topic}/redrive";
/// Time limit for an arrival. One that precedes its topic is sent again after a second.
const ARRIVAL_MS: u64 = 3_000;

/// The effect of a redrive on a dead letter.
#[derive(PartialEq, Eq)]
enum Fate {
    Copied,
    /// The consumer in which it failed no longer reads its topic.
    Orphaned,
    /// Its topic is gone, has been compacted or refuses its size. The client leaves it alone.
    Unmodelled,
}

impl Client {
    /// Reads the messages that the nodes store by themselves, and adopts their ids and offsets.
    pub(crate) async fn collect_arrivals(&mut self) -> Result<()> {
        while let Some(Arrival { topic, message, since, .. }) = self.model.arrivals.first() {
            ensure!(now() < since + ARRIVAL_MS, "'{topic}' has not got {}", message.to_json());
            let topic = topic.clone();
            self.model.ensure_topic(&topic);
            self.await_nodes().await?;
            for place in self.model.places_of(&[topic]) {
                self.read_arrivals(&place)
                    .await
                    .with_context(|| format!("arrivals in {}", place.0))?;
            }
            sleep(COMMIT_MS).await;
            if !self.model.arrivals.is_empty() {
                self.model.advance(now() - COMMIT_MS);
            }
        }
        Ok(())
    }

    pub(super) async fn redrive(&mut self) -> Result<()> {
        let mut names = Vec::from_iter(self.model.topics.keys().cloned());
        names.retain(|name| name == FAILED || name.starts_with("_dead."));
        // The manual does not say which letters of several partitions are the oldest.
        names.retain(|name| self.model.topics[name].logs.len() == 1);
        let Some(name) = self.choose(names).filter(|_| !self.wants_fault()) else {
            return self.redrive_ordinary().await;
        };
        let place = (name.clone(), 0);
        let mut request = Request::new(REDRIVE, &[&name]);
        let to = self.rng.percent(50).then(|| self.rng.pick(&["all", "failed"]));
        to.into_iter().for_each(|to| request.field("to", to));
        let is_for_all = to == Some("all");
        let (mut offsets, not_found) = self.draw_letters(&mut request, &place);
        let fate = |at: &u64| self.fate_of(&self.model.entry(&place, *at).message, is_for_all);
        let fates = Vec::from_iter(offsets.iter().map(fate));
        if fates.contains(&Fate::Unmodelled) {
            return Ok(());
        }
        // A redrive of the oldest stops at such a letter, and a redrive of chosen ones fails.
        if let Some(first) = fates.iter().position(|fate| *fate == Fate::Orphaned) {
            request.refuse_if(first == 0 || request.fields.get("offsets").is_some(), 409);
            offsets.truncate(first);
        }
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        for offset in &offsets {
            let letter = &mut self.model.topic_mut(&name).logs[0].entries[*offset as usize];
            letter.is_removed = true;
            let arrival = copy_of(&letter.message, is_for_all, answer.window.earliest);
            self.model.arrivals.push(arrival);
            self.model.count("redriven letters");
        }
        let expected = json!({
            "redriven": offsets.len(), "left": self.model.topics[&name].expected_count(),
            "not_found": Some(not_found).filter(|offsets| !offsets.is_empty()),
            "skipped": null, "outdated": null,
        });
        compare(&expected, &answer.json)
    }

    /// Redrives a topic whose oldest message is no dead letter.
    async fn redrive_ordinary(&mut self) -> Result<()> {
        let name = self.rng.pick(&TOPICS);
        let mut request = Request::new(REDRIVE, &[name]);
        let Some(topic) = self.model.topics.get(name) else {
            request.refusals.push(404);
            return self.send(request).await.map(drop);
        };
        let oldest = topic.logs[0].retained().next();
        if topic.was_compacted || !oldest.is_some_and(|(_, one)| one.is_readable(self.model.now)) {
            return Ok(());
        }
        request.refusals.push(422);
        self.send(request).await.map(drop)
    }

    /// Draws `max` or `offsets`. Returns the selected letters, and the offsets that have none.
    fn draw_letters(&mut self, request: &mut Request, place: &Place) -> (Vec<u64>, Vec<u64>) {
        let retained = self.model.topics[&place.0].logs[0].retained();
        let mut letters = Vec::from_iter(retained.filter(|it| !it.1.is_removed).map(|it| it.0));
        if self.rng.percent(50) {
            let max = self.rng.percent(70).then(|| self.rng.range(1, 3));
            max.into_iter().for_each(|max| request.field("max", max));
            letters.truncate(max.unwrap_or(100) as usize);
            return (letters, Vec::new());
        }
        let mut offsets =
            Vec::from_iter((0..self.rng.range(1, 3)).map(|_| self.draw_offset(place)));
        request.field("offsets", offsets.clone());
        if self.wants_option() {
            request.field("partition", 0);
        }
        if self.wants_fault() {
            request.field("max", 1);
            request.refusals.push(422);
        }
        offsets.sort_unstable();
        offsets.dedup();
        offsets.into_iter().partition(|offset| letters.contains(offset))
    }

    fn fate_of(&self, letter: &Message, is_for_all: bool) -> Fate {
        let origin =
            |name: &str| letter.header_text(&format!("Sprawl-Dead-{name}")).unwrap_or_default();
        let place = (origin("Topic").to_owned(), origin("Partition").parse().unwrap_or(0));
        let Some(topic) = self.model.topics.get(&place.0) else { return Fate::Unmodelled };
        if topic.was_compacted || topic.is_too_large(letter) || topic.logs.len() <= place.1 {
            return Fate::Unmodelled;
        }
        let is_read = self.model.consumers_of(&place).iter().any(|id| id == origin("Subscription"));
        if is_read || is_for_all { Fate::Copied } else { Fate::Orphaned }
    }

    async fn read_arrivals(&mut self, place: &Place) -> Result<()> {
        let mut request = Request::new("GET /topics/{topic}/messages", &[&place.0]);
        let from = self.model.topics[&place.0].logs[place.1].end();
        request.parameter("partition", place.1);
        request.parameter("offset", from);
        let answer = self.exchange(request).await?;
        if answer.status == 404 && from == 0 {
            // The first dead letter has yet to create its topic.
            return Ok(());
        }
        for (offset, seen) in (from..).zip(list(&answer.json, "messages")?) {
            compare(&json!({ "offset": offset }), seen)?;
            let is_ending = |it: &Window| it.earliest <= now() && !it.has_passed(self.model.now);
            let is_behind = self.model.timers().iter().any(is_ending);
            let mut entry = match self.take_arrival(place, seen) {
                // A lease may have just ended. The message is read again once the model knows.
                Err(_) if is_behind => break,
                entry => entry?,
            };
            entry.check(seen)?;
            self.model.store(place, entry);
        }
        Ok(())
    }

    /// Removes the expected message that a new one is, and checks its partition.
    fn take_arrival(&mut self, place: &Place, seen: &Value) -> Result<Entry> {
        let id = Some(text(seen, "id")?.to_owned());
        let mut difference = anyhow::anyhow!("no message is expected");
        for (at, arrival) in self.model.arrivals.iter().enumerate() {
            let message = Message { id: id.clone(), ..arrival.message.clone() };
            match message.compare(seen) {
                _ if arrival.topic != place.0 => {}
                Err(error) => difference = error,
                Ok(()) => {
                    let Arrival { partition, ttl, since, .. } = self.model.arrivals.remove(at);
                    let topic = &self.model.topics[&place.0];
                    let partition = partition.unwrap_or_else(|| topic.route(&message));
                    ensure!(partition == place.1, "{seen} belongs in partition {partition}");
                    let stored = Window { earliest: since, latest: now() + CLOCK_ERROR };
                    return Ok(Entry::new(message, stored, ttl.or(topic.ttl())));
                }
            }
        }
        Err(difference.context(format!("offset {} is unexpected", seen["offset"])))
    }
}

/// Returns the copy that a redrive makes of a dead letter.
fn copy_of(letter: &Message, is_for_all: bool, since: u64) -> Arrival {
    let origin = |name: &str| letter.header_text(&format!("Sprawl-Dead-{name}"));
    let position = ["Topic", "Partition", "Offset"].map(|name| origin(name).unwrap_or_default());
    let first =
        letter.header_text("Sprawl-Redriven-From").map_or(position.join("/"), str::to_owned);
    let mut message = letter.clone();
    message.headers.retain(|(name, _)| !name.starts_with("Sprawl-"));
    message.set_header("Sprawl-Redriven-From", Some(first));
    message.set_header("Sprawl-Redriven-To", origin("Subscription").filter(|_| !is_for_all));
    for name in ["Id", "Subscription", "Producer", "Sequence"] {
        message.set_header(&format!("Sprawl-Redriven-{name}"), origin(name));
    }
    // An appended message returns to its partition.
    let partition = position[1].parse().ok().filter(|_| letter.is_appended);
    let ttl = origin("Ttl").and_then(|ttl| ttl.strip_suffix("ms")?.parse().ok());
    Arrival { topic: position[0].to_owned(), partition, message, ttl, since }
}
