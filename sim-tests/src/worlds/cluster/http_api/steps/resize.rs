//! Splits and merges, and the key ranges of a topic.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::TOPICS;
use super::topic_settings::PARTITIONS_MAX;
use crate::worlds::cluster::http_api::client::{Client, SLOW_STEP_MS};
use crate::worlds::cluster::http_api::expectation::{compare, list, number, text};
use crate::worlds::cluster::http_api::model::{KeyRange, Log};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::now;

impl Client {
    pub(super) async fn resize(&mut self) -> Result<()> {
        let mut names = TOPICS.to_vec();
        let topics = &self.model.topics;
        names.retain(|name| {
            topics.get(*name).is_some_and(|it| it.has_ranges() && !it.is_compacted())
        });
        let name = match self.choose(names).filter(|_| self.rng.percent(85)) {
            Some(name) => name.to_owned(),
            None => self.draw_own_topic(),
        };
        let from = self.draw_partition(&name);
        let Some(topic) = self.model.topics.get(&name).cloned() else { return Ok(()) };
        let ranges = Vec::from_iter(topic.logs.iter().map(|log| log.range));
        let range = ranges.get(from).copied().flatten();
        let is_split = ranges.len() < PARTITIONS_MAX && self.rng.percent(45);
        let route = match is_split {
            true => "POST /topics/{topic}/partitions/{partition}/split",
            false => "POST /topics/{topic}/partitions/{partition}/merge",
        };
        let mut request = Request::new(route, &[&name, &from.to_string()]);
        request.refuse_if(from >= ranges.len(), 404);
        request.refuse_if(range.is_none() || topic.is_compacted(), 409);
        let (first, last) = range.unwrap_or_default();
        let receivers = match is_split {
            true => receivers_of_split(&ranges),
            false => self.draw_receivers_of_merge(&mut request, &ranges, (first, last)),
        };
        request.refuse_if(receivers.is_empty(), 409);
        let Some(answer) = self.send(request).await? else { return Ok(()) };

        let to = number(&answer.json, "to")? as usize;
        ensure!(receivers.contains(&to), "the keys must go to one of {receivers:?}");
        let moved = (if is_split { first.midpoint(last) + 1 } else { first }, last);
        let count = ranges.len().max(to + 1);
        let expected = json!({
            "topic": name, "from": from, "state": "done", "partitions": count,
            "key_range": shown_range(Some(moved)),
        });
        compare(&expected, &answer.json)?;
        let topic = self.model.topic_mut(&name);
        topic.settings["partitions"] = count.into();
        topic.logs.resize(count, Log::default());
        topic.logs[from].range = is_split.then(|| (first, moved.0 - 1));
        let own = topic.logs[to].range.unwrap_or(moved);
        topic.logs[to].range = Some((own.0.min(moved.0), own.1.max(moved.1)));
        self.model.match_topics();
        self.on_resized(&name);
        Ok(())
    }

    /// Notes that keys of a topic have moved.
    pub(super) fn on_resized(&mut self, name: &str) {
        self.model.topic_mut(name).resizes += 1;
        for id in self.model.consumers_of(&(name.to_owned(), 0)) {
            self.model.consumer_mut(&id).gated_until = now() + SLOW_STEP_MS;
        }
    }

    /// Adopts the ranges of a new or grown topic, which must divide the hashes evenly.
    pub(super) async fn learn_ranges(&mut self, name: &str) -> Result<()> {
        if !self.model.topics[name].has_ranges() {
            return Ok(());
        }
        self.await_nodes().await?;
        let answer = self.fetch(Request::new("GET /topics/{topic}", &[name])).await?;
        let parse = |one: &Value| -> Result<KeyRange> {
            let range = &one["key_range"];
            let first = u64::from_str_radix(text(range, "first")?, 16)?;
            Ok((first, u64::from_str_radix(text(range, "last")?, 16)?))
        };
        let mut ranges =
            list(&answer.json, "partitions")?.iter().map(parse).collect::<Result<Vec<_>>>()?;
        let logs = &mut self.model.topic_mut(name).logs;
        ensure!(ranges.len() == logs.len(), "the topic has {} partitions", logs.len());
        logs.iter_mut().zip(&ranges).for_each(|(log, range)| log.range = Some(*range));
        ranges.sort_unstable();
        let share = u64::MAX / ranges.len() as u64;
        let mut next = Some(0);
        for (first, last) in ranges {
            ensure!(next == Some(first), "the ranges have a gap or overlap at {first:x}");
            ensure!((last - first).abs_diff(share) < share / 100, "the ranges are uneven");
            next = last.checked_add(1);
        }
        next.is_none().then_some(()).context("the ranges end too early")
    }

    /// Draws `into`, and returns the partitions that may take a range.
    fn draw_receivers_of_merge(
        &mut self,
        request: &mut Request,
        ranges: &[Option<KeyRange>],
        own: KeyRange,
    ) -> Vec<usize> {
        let adjoins = |one: KeyRange, next: KeyRange| one.1.checked_add(1) == Some(next.0);
        let others = Vec::from_iter((0..ranges.len()).filter(|at| ranges[*at] != Some(own)));
        let mut neighbours = others.clone();
        neighbours.retain(|at| ranges[*at].is_some_and(|it| adjoins(it, own) || adjoins(own, it)));
        if let Some(into) = self.choose(others).filter(|_| self.rng.percent(50)) {
            request.field("into", into);
            neighbours.retain(|at| *at == into);
        }
        let width = |at: &usize| ranges[*at].map(|(first, last)| last - first);
        let smallest = neighbours.iter().map(width).min();
        neighbours.into_iter().filter(|at| Some(width(at)) == smallest).collect()
    }
}

/// Returns the emptied partitions, or else the number of a new one.
fn receivers_of_split(ranges: &[Option<KeyRange>]) -> Vec<usize> {
    let emptied = Vec::from_iter((0..ranges.len()).filter(|at| ranges[*at].is_none()));
    if emptied.is_empty() { vec![ranges.len()] } else { emptied }
}

pub(super) fn shown_range(range: Option<KeyRange>) -> Value {
    let hex = |hash: u64| format!("{hash:016x}");
    range.map(|(first, last)| json!({ "first": hex(first), "last": hex(last) })).into()
}
