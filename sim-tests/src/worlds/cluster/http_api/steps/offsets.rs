//! The offsets of subscriptions and groups: reads, seeks and commits.

use anyhow::Result;
use serde_json::{Value, json};

use super::positions::Position;
use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::{compare, merged, number};
use crate::worlds::cluster::http_api::model::Place;
use crate::worlds::cluster::http_api::request::Request;

const SEEK: &str = "POST /subscriptions/{id}/seek";

/// The partitions of a consumer that a request names.
struct Selection {
    id: String,
    topic: Option<String>,
    partition: Option<usize>,
}

impl Client {
    pub(super) async fn read_offsets(&mut self) -> Result<()> {
        let Selection { id, topic, partition } = self.draw_selection();
        if let Some(topic) = topic.as_ref().filter(|_| self.rng.percent(50)) {
            let mut request = Request::new("GET /offsets/{topic}/{group}", &[topic, &id]);
            let selection =
                Selection { id: id.clone(), topic: Some(topic.clone()), partition: None };
            self.select(&mut request, &selection);
            let Some(answer) = self.send(request).await? else { return Ok(()) };
            return compare(&self.expected_topic_offsets(&id, topic), &answer.json);
        }
        let mut request = Request::new("GET /offsets", &[]);
        topic.iter().for_each(|topic| request.parameter("topic", topic));
        partition.iter().for_each(|partition| request.parameter("partition", partition));
        let mut offsets = Vec::new();
        let mut expected = json!({ "offset": null, "truncated": null });
        if self.rng.percent(75) {
            request.parameter("group_id", &id);
            let is_single = topic.is_some() && partition.is_some();
            let places = self.select(&mut request, &Selection { id: id.clone(), topic, partition });
            offsets = self.expected_offsets(&id, &places);
            if let Some(only) = offsets.first().filter(|_| is_single) {
                ["topic", "group_id", "partition", "offset"]
                    .into_iter()
                    .for_each(|name| expected[name] = only[name].clone());
            }
        } else {
            let log = topic.as_ref().map(|topic| self.model.log(topic, partition.unwrap_or(0)));
            request.refuse_if(log.is_some_and(|log| log.is_none()), 404);
            for id in self.model.consumers.keys().filter(|id| self.is_group(id)) {
                let places = self.places_within(id, topic.as_deref(), partition);
                offsets.extend(self.expected_offsets(id, &places));
            }
        }
        expected["offsets"] = offsets.into();
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        compare(&expected, &answer.json)
    }

    pub(super) async fn seek(&mut self) -> Result<()> {
        let selection = self.draw_selection();
        let Selection { id, topic, partition } = &selection;
        let in_path = topic.as_ref().filter(|_| self.rng.percent(50));
        let mut request = match in_path {
            Some(topic) => Request::new("PUT /offsets/{topic}/{group}", &[topic, id]),
            None => Request::new(SEEK, &[id]),
        };
        if topic.is_some() && (in_path.is_none() || self.wants_option()) {
            request.field("topic", topic.clone());
        }
        partition.iter().for_each(|partition| request.field("partition", *partition));
        let places = self.select(&mut request, &selection);
        let (position, spelled) = self.draw_position(&places);
        match (position, self.rng.percent(50)) {
            (Position::Offset(offset), true) => request.field("offset", offset),
            (Position::Time(_), true) => request.field("time", spelled),
            _ => request.field("to", spelled),
        }
        if request.fields.get("to").is_some() && self.wants_fault() {
            request.field("offset", 0);
            request.refusals.push(422);
        }
        let ends = places.iter().filter_map(|(topic, at)| self.model.log(topic, *at));
        let highest = ends.map(|log| log.end()).max().unwrap_or(u64::MAX);
        let is_beyond = matches!(position, Position::Offset(offset) if offset > highest);
        request.refuse_if(is_beyond || position.is_in_future(), 422);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        self.move_cursors(id, &places, position);
        let mut expected = match in_path {
            Some(topic) => self.expected_topic_offsets(id, topic),
            None => json!({ "offsets": self.expected_offsets(id, &places) }),
        };
        ignore_owners(&mut expected);
        compare(&expected, &answer.json)
    }

    /// Moves a consumer in one of its topics.
    pub(super) async fn seek_topic(&mut self, id: &str, topic: &str, to: Position) -> Result<()> {
        let mut request = Request::new(SEEK, &[id]);
        request.fields = json!({ "topic": topic, "to": to.shown() });
        self.fetch(request).await?;
        self.move_cursors(id, &self.places_within(id, Some(topic), None), to);
        Ok(())
    }

    pub(super) async fn commit(&mut self) -> Result<()> {
        let id = self.draw_consumer();
        let places = self.places_within(&id, None, None);
        let Some(place) = self.choose(places) else { return Ok(()) };
        let floor = self.learn_offset(&id, &place).await?;
        let offset = self.draw_offset(&place);
        let named = json!({
            "group_id": id, "topic": place.0, "partition": place.1, "offset": offset,
        });
        let mut request = Request::new("POST /offsets", &[]);
        request.fields = named.clone();
        request.refuse_if(offset > self.model.topics[&place.0].logs[place.1].end(), 422);
        self.draw_fence(&mut request, &id, &place);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let offset = offset.max(self.model.topics[&place.0].logs[place.1].start);
        if offset < floor {
            self.model.restart_cursor(&id, &place, offset);
        } else {
            self.model.cursor_mut(&id, &place).pending.retain(|at, _| *at >= offset);
        }
        compare(&named, &answer.json)
    }

    /// Reads a cursor's offset, of which the model knows only bounds. It decides whether a commit
    /// acknowledges or rewinds.
    async fn learn_offset(&mut self, id: &str, place: &Place) -> Result<u64> {
        let answer =
            self.fetch(Request::new("GET /offsets/{topic}/{group}", &[&place.0, id])).await?;
        compare(&self.expected_topic_offsets(id, &place.0), &answer.json)?;
        let seen = &answer.json["partitions"][place.1];
        let floor = number(seen, "offset")?;
        self.model.trim(place, number(seen, "start_offset")?);
        self.model.cursor_mut(id, place).pending.retain(|offset, _| *offset >= floor);
        Ok(floor)
    }

    /// Draws the generation and the member of a commit.
    fn draw_fence(&mut self, request: &mut Request, id: &str, place: &Place) {
        let consumer = &self.model.consumers[id];
        let owner = consumer.cursors[place].owner.clone();
        let Some(group) = consumer.group.as_ref().filter(|group| !group.members.is_empty()) else {
            if consumer.group.is_none() && self.wants_fault() {
                request.field("generation", 1);
                request.refusals.push(409);
            }
            return;
        };
        let current = group.generation;
        let members = group.members.iter().map(|member| member.id.clone());
        let members = Vec::from_iter(members.chain(group.departed.clone()).chain(owner.clone()));
        if self.rng.percent(50) {
            let generation = self.rng.pick(&[current, current, current - 1, current + 1]);
            request.field("generation", generation);
            request.refuse_if(generation != current, 409);
        }
        if self.rng.percent(50) {
            let member = self.choose(members);
            request.refuse_if(member != owner, 409);
            request.field("member_id", member);
        }
    }

    fn draw_selection(&mut self) -> Selection {
        let id = self.draw_consumer();
        let read = self.choose(self.places_within(&id, None, None)).filter(|_| !self.wants_fault());
        let topic = read.map_or_else(|| self.draw_own_topic(), |(topic, _)| topic);
        let partition = self.rng.percent(35).then(|| self.draw_partition(&topic));
        Selection { id, topic: self.rng.percent(65).then_some(topic), partition }
    }

    /// Returns the selected partitions. A request is refused if it names something that has none.
    fn select(&self, request: &mut Request, selection: &Selection) -> Vec<Place> {
        let Selection { id, topic, partition } = selection;
        let places = self.places_within(id, topic.as_deref(), *partition);
        let is_missing = places.is_empty() && (topic.is_some() || partition.is_some());
        request.refuse_if(is_missing || !self.model.consumers.contains_key(id), 404);
        places
    }

    fn places_within(&self, id: &str, topic: Option<&str>, partition: Option<usize>) -> Vec<Place> {
        let cursors = self.model.consumers.get(id).into_iter().flat_map(|it| it.cursors.keys());
        let is_within = |place: &&Place| {
            topic.is_none_or(|it| it == place.0) && partition.is_none_or(|it| it == place.1)
        };
        cursors.filter(is_within).cloned().collect()
    }

    fn move_cursors(&mut self, id: &str, places: &[Place], to: Position) {
        for place in places {
            let offset = to.offset_in(&self.model.topics[&place.0].logs[place.1]);
            self.model.restart_cursor(id, place, offset);
        }
    }

    fn expected_offsets(&self, id: &str, places: &[Place]) -> Vec<Value> {
        let named = |place: &Place| {
            merged(
                self.model.expected_offset(id, place),
                &json!({ "topic": place.0, "group_id": id }),
            )
        };
        places.iter().map(named).collect()
    }

    fn expected_topic_offsets(&self, id: &str, topic: &str) -> Value {
        let places = self.places_within(id, Some(topic), None);
        let partitions = Vec::from_iter(places.iter().map(|it| self.model.expected_offset(id, it)));
        let lag = self.model.expected_backlog(id, &places, true);
        json!({ "topic": topic, "group_id": id, "lag": lag, "partitions": partitions })
    }
}

/// Removes the owners from an expectation. A seek ends the leases for which a handover waits, so
/// its response may name either member.
fn ignore_owners(expected: &mut Value) {
    let lists = expected.as_object_mut().into_iter().flatten().filter_map(|it| it.1.as_array_mut());
    for offset in lists.flatten().filter_map(Value::as_object_mut) {
        offset.remove("member_id");
    }
}
