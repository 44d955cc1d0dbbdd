//! Descriptions, purges and deletions of topics.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::TOPICS;
use super::resize::shown_range;
use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::{compare, list, number, text};
use crate::worlds::cluster::http_api::model::Place;
use crate::worlds::cluster::http_api::request::Request;

impl Client {
    pub(super) async fn describe_topics(&mut self) -> Result<()> {
        if self.rng.percent(30) {
            return self.list_topics().await;
        }
        if self.rng.percent(25) {
            return self.read_routes().await;
        }
        let name = self.draw_topic();
        let mut request = Request::new("GET /topics/{topic}", &[&name]);
        request.refuse_if(!self.model.topics.contains_key(&name), 404);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let topic = &self.model.topics[&name];
        let mut expected = json!({
            "name": name, "message_count": topic.expected_count(), "moves": [], "read_only": null,
            "subscribers": self.model.consumers_of(&(name.clone(), 0)),
        });
        let mut partitions = Vec::new();
        for (partition, log) in topic.logs.iter().enumerate() {
            partitions.push(json!({
                "partition": partition, "serving": true, "end_offset": log.end(),
                "start_offset": topic.expected_start(partition, self.model.now),
            }));
        }
        // The topics of dead letters derive their settings from those of their sources.
        if TOPICS.contains(&name.as_str()) {
            expected["config"] = topic.settings.clone();
            expected["routing"] = topic.settings["routing"].clone();
            expected["auto_split"] = topic.settings["auto_split"].clone();
            for (partition, log) in partitions.iter_mut().zip(&topic.logs) {
                partition["key_range"] = shown_range(log.range);
            }
        }
        expected["partitions"] = partitions.into();
        compare(&expected, &answer.json)?;
        for (partition, seen) in list(&answer.json, "partitions")?.iter().enumerate() {
            self.check_partition_id(&(name.clone(), partition), number(seen, "id")?)?;
        }
        Ok(())
    }

    async fn read_routes(&mut self) -> Result<()> {
        let name = self.draw_own_topic();
        let mut request = Request::new("GET /topics/{topic}/routes", &[&name]);
        request.refuse_if(!self.model.topics.contains_key(&name), 404);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let topic = &self.model.topics[&name];
        text(&answer.json, "node")?;
        let leaders = list(&answer.json, "leaders")?;
        ensure!(leaders.len() == topic.logs.len(), "each partition must have one leader");
        let mut ranges = Vec::new();
        if topic.has_ranges() {
            let starts = topic.logs.iter().enumerate();
            ranges.extend(starts.filter_map(|(partition, log)| Some((log.range?.0, partition))));
            ranges.sort_unstable();
        }
        let shown = |(start, partition): (u64, usize)| {
            let start = format!("{start:016x}");
            json!({ "start": start, "partition": partition })
        };
        let ranges = Vec::from_iter(ranges.into_iter().map(shown));
        compare(&json!({ "routing": topic.settings["routing"], "ranges": ranges }), &answer.json)
    }

    async fn list_topics(&mut self) -> Result<()> {
        let mut request = Request::new("GET /topics", &[]);
        let internal = self.draw_option(&[true, false]);
        internal.into_iter().for_each(|internal| request.parameter("internal", internal));
        let answer = self.fetch(request).await?;
        let summaries = self.model.topics.iter().map(|(name, topic)| {
            let subscribers = self.model.consumers_of(&(name.clone(), 0)).len();
            json!({
                "name": name, "partitions": topic.logs.len(), "subscriber_count": subscribers,
                "has_subscribers": subscribers > 0, "message_count": topic.expected_count(),
                "dead_letter_topic": topic.settings["dead_letter_topic"],
            })
        });
        let mut seen = list(&answer.json, "topics")?.to_vec();
        compare(&json!({ "count": seen.len() }), &answer.json)?;
        if internal == Some(true) {
            seen.retain(|one| !one["name"].as_str().is_some_and(|name| name.starts_with("_sys.")));
        }
        compare(&summaries.collect(), &seen.into())
    }

    pub(super) async fn purge(&mut self) -> Result<()> {
        let name = self.draw_topic();
        let mut request = Request::new("DELETE /topics/{topic}/messages", &[&name]);
        let (places, below) = self.draw_purge(&mut request, &name);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let mut partitions = Vec::new();
        for place in &places {
            self.model.trim(place, below);
            let start = self.model.topics[&name].expected_start(place.1, self.model.now);
            partitions.push(json!({ "partition": place.1, "start_offset": start }));
        }
        let partitions = Value::from(partitions);
        compare(
            &json!({ "status": "purged", "topic": name, "partitions": partitions }),
            &answer.json,
        )
    }

    /// Draws the parameters of a purge. Returns its partitions, and the offset at which it ends.
    pub(super) fn draw_purge(&mut self, request: &mut Request, name: &str) -> (Vec<Place>, u64) {
        let mut places = self.model.places_of(&[name.to_owned()]);
        let partition = self.rng.percent(75).then(|| self.draw_partition(name));
        if let Some(partition) = partition {
            request.parameter("partition", partition);
            places.retain(|place| place.1 == partition);
        }
        request.refuse_if(places.is_empty(), 404);
        let has_end = if partition.is_some() { self.rng.percent(80) } else { self.wants_fault() };
        if !has_end {
            return (places, u64::MAX);
        }
        let before = self.draw_offset(&(name.to_owned(), partition.unwrap_or(0)));
        request.parameter("before", before);
        request.refuse_if(partition.is_none(), 422);
        (places, before)
    }

    pub(super) async fn delete_topic(&mut self) -> Result<()> {
        let name = self.draw_topic();
        let mut request = Request::new("DELETE /topics/{topic}", &[&name]);
        request.refuse_if(!self.model.topics.contains_key(&name), 404);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let logs = self.model.topics.remove(&name).into_iter().flat_map(|topic| topic.logs);
        self.model.deleted_partitions.extend(logs.filter_map(|log| log.id));
        self.model.match_topics();
        compare(&json!({ "status": "deleted", "id": name }), &answer.json)
    }
}
