//! PUT and PATCH of a topic.

use anyhow::Result;
use serde_json::{Value, json};

use super::FAILED;
use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::{compare, merged};
use crate::worlds::cluster::http_api::model::{Defaults, Log, Topic, default_settings};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{DAY, HOUR, seconds, span};

/// The number of partitions beyond which the client grows and splits no topic.
pub(super) const PARTITIONS_MAX: usize = 5;
const ROUTING: &str = "routing";

impl Client {
    pub(crate) async fn configure_topic(&mut self) -> Result<()> {
        let name = self.draw_own_topic();
        let old = self.model.topics.get(&name).cloned();
        let is_put = self.rng.percent(if old.is_some() { 50 } else { 90 });
        let route = if is_put { "PUT /topics/{topic}" } else { "PATCH /topics/{topic}" };
        let mut request = Request::new(route, &[&name]);
        request.fields = json!({});
        request.refuse_if(!is_put && old.is_none(), 404);
        if is_put && self.rng.percent(15) {
            request.header("If-None-Match", "*");
            request.refuse_if(old.is_some(), 412);
        }
        let mut given = self.draw_settings(&mut request, &name);
        self.draw_partitioning(&mut request, old.as_ref(), &mut given);
        if self.wants_fault() {
            self.draw_invalid_setting(&mut request, &name);
        }
        let reset = self.draw_reset(&mut request);
        let new = apply(old.as_ref(), &given, &reset, &self.model.defaults);
        judge_change(&mut request, old.as_ref(), &new);
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        compare(&new.settings, &answer.json)?;
        let has_grown = old.as_ref().is_some_and(|old| old.logs.len() < new.logs.len());
        self.model.topics.insert(name.clone(), new);
        self.model.match_topics();
        if has_grown {
            self.on_resized(&name);
        }
        if has_grown || old.is_none() {
            self.learn_ranges(&name).await?;
        }
        Ok(())
    }

    /// Draws the settings that do not concern partitions. Returns them as responses show them.
    fn draw_settings(&mut self, request: &mut Request, name: &str) -> Value {
        // With a replica on each node, no replica moves.
        let fewest = self.machines.len() as u64;
        let entries = self.model.topics.get(name).into_iter().flat_map(Topic::entries);
        // Compaction changes who gets a redriven copy.
        let may_compact =
            entries.into_iter().all(|it| it.message.header("Sprawl-Redriven-From").is_none());
        let choices = [
            ("compaction", json!([may_compact, false])),
            ("compression", json!(["producer", "gzip", "snappy", "lz4", "zstd"])),
            ("dead_letter_topic", json!([FAILED, null])),
            ("durability", json!(["fsync", "replicated", "leader"])),
            ("max_message_bytes", json!([40, 1_024, 1_024, null])),
            ("min_in_sync", json!([1, 2, 3, null])),
            ("replication", json!([fewest, 3, 5])),
            ("retention", json!([HOUR, 7 * DAY, 30 * DAY, null])),
            ("retention_bytes", json!([1 << 20, 1 << 30, null])),
            ("schema", json!([null])),
            ("tier", json!(["memory", "disk", null])),
            ("ttl", json!([3_000, HOUR, null, null])),
        ];
        let mut given = json!({});
        for (setting, values) in choices {
            let value = self.choose(values.as_array().into_iter().flatten().cloned());
            let Some(value) = value.filter(|_| self.wants_option()) else { continue };
            let is_respelled = self.rng.percent(40);
            let (sent, shown) = match (setting, value.as_u64(), value.as_str()) {
                ("retention" | "ttl", Some(millis), _) => {
                    (span(&mut self.rng, millis), seconds(millis))
                }
                ("max_message_bytes" | "retention_bytes", Some(bytes @ 1_024..), _)
                    if is_respelled =>
                {
                    (format!("{}KiB", bytes >> 10).into(), value)
                }
                ("durability" | "tier", _, Some(word)) if is_respelled => {
                    (word.to_uppercase().into(), value.clone())
                }
                _ => (value.clone(), value.clone()),
            };
            request.field(setting, sent);
            given[setting] = shown;
        }
        given
    }

    fn draw_partitioning(&mut self, request: &mut Request, old: Option<&Topic>, given: &mut Value) {
        let count = old.map_or(1, |old| old.logs.len());
        // Most requests to an existing topic leave these alone, so that they succeed.
        let percent = if old.is_some() { 10 } else { 60 };
        if self.rng.percent(percent) {
            let partitions = self.rng.range(count.max(2) as u64 - 1, count as u64 + 2);
            given["partitions"] = partitions.min(count.max(PARTITIONS_MAX) as u64).into();
        }
        if self.rng.percent(percent) {
            given[ROUTING] = self.rng.pick(&["range", "range", "modulo"]).into();
        }
        if self.rng.percent(if old.is_some_and(Topic::has_ranges) { 40 } else { 12 }) {
            // No limit is so low that a partition splits or merges during the run.
            let limits = [
                ("min_partitions", json!(1)),
                ("max_partitions", json!(32)),
                ("split_messages_per_second", json!(9_000)),
                ("split_bytes_per_second", json!(1 << 30)),
                ("sustain", seconds(HOUR)),
                ("merge_after", seconds(DAY)),
            ];
            let limits = limits.into_iter().filter(|_| self.rng.percent(70));
            let limits = Value::from_iter(limits);
            given["auto_split"] = [json!(true), json!(false), limits.clone(), limits]
                [self.rng.range(0, 3) as usize]
                .take();
        }
        for setting in ["partitions", ROUTING, "auto_split"] {
            given.get(setting).into_iter().for_each(|value| request.field(setting, value.clone()));
        }
    }

    fn draw_invalid_setting(&mut self, request: &mut Request, name: &str) {
        let invalid = [
            ("partitions", json!(0)),
            ("partitions", json!(1_025)),
            ("replication", json!(6)),
            ("min_in_sync", json!(0)),
            ("retention", json!("999ms")),
            ("ttl", json!(0.5)),
            ("retention_bytes", json!((1 << 20) - 1)),
            ("max_message_bytes", json!((64 << 20) + 1)),
            ("durability", json!("often")),
            ("compression", json!("rar")),
            ("tier", json!("tape")),
            ("dead_letter_topic", json!(name)),
            ("auto_split", json!({ "sustain": "8d" })),
            (ROUTING, json!("random")),
        ];
        if let Some((setting, value)) = self.choose(invalid) {
            request.field(setting, value);
            request.refusals.push(422);
        }
    }

    fn draw_reset(&mut self, request: &mut Request) -> Vec<String> {
        if !self.wants_option() {
            return Vec::new();
        }
        let defaults = default_settings(&Defaults::new());
        let mut names =
            Vec::from_iter(defaults.as_object().into_iter().flatten().map(|it| it.0.clone()));
        let is_fixed = |name: &String| name == "partitions" || name == ROUTING;
        names.retain(|name| if is_fixed(name) { self.wants_fault() } else { self.rng.percent(30) });
        request.refuse_if(names.iter().any(is_fixed), 422);
        request.field("reset", names.clone());
        names
    }
}

/// Returns a topic after a change of its settings.
fn apply(old: Option<&Topic>, given: &Value, reset: &[String], defaults: &Defaults) -> Topic {
    let mut new =
        old.cloned().unwrap_or_else(|| Topic { logs: Vec::new(), ..Topic::new(defaults) });
    let before = new.settings.clone();
    let defaults = default_settings(defaults);
    reset.iter().for_each(|name| new.settings[name] = defaults[name].clone());
    new.settings = merged(new.settings.take(), given);

    for limit in ["retention", "retention_bytes"] {
        let is_reset = reset.iter().any(|name| name == limit);
        if given.get(limit).is_some() {
            new.own_limits.insert(limit);
        } else if is_reset {
            new.own_limits.remove(limit);
        }
        let takes_default = is_reset || before["compaction"] == false;
        if new.is_compacted() && takes_default && !new.own_limits.contains(limit) {
            new.settings[limit] = Value::Null;
        }
    }
    new.was_compacted |= new.is_compacted();

    let count = new.settings["partitions"].as_u64().unwrap_or(1) as usize;
    let keyed = new.logs.iter().filter(|log| log.range.is_some()).count();
    let keyed = if count == new.logs.len() { keyed.max(1) } else { count };
    new.logs.resize(count.max(new.logs.len()), Log::default());
    if let Some(limits) = given.get("auto_split").filter(|limits| **limits != false) {
        let fewest = before["auto_split"]["min_partitions"].as_u64().unwrap_or(keyed as u64);
        let sustain = limits["sustain"].as_f64().unwrap_or(30.0);
        let defaults = json!({
            "min_partitions": fewest,
            "max_partitions": 64, "split_messages_per_second": 5_000,
            "split_bytes_per_second": 8 << 20, "sustain": sustain, "merge_after": 10.0 * sustain,
        });
        new.settings["auto_split"] = merged(defaults, limits);
        if old.is_none() && given.get(ROUTING).is_none() {
            new.settings[ROUTING] = "range".into();
        }
    }
    new
}

/// Notes the reasons for which settings that are valid alone must be refused.
fn judge_change(request: &mut Request, old: Option<&Topic>, new: &Topic) {
    let settings = &new.settings;
    request.refuse_if(settings["min_in_sync"].as_u64() > settings["replication"].as_u64(), 422);
    let splits = settings["auto_split"] != false;
    request.refuse_if(splits && (new.is_compacted() || !new.has_ranges()), 409);
    let Some(old) = old else { return };
    request.refuse_if(old.has_ranges() != new.has_ranges(), 409);
    request.refuse_if(settings["partitions"].as_u64() < Some(old.logs.len() as u64), 409);
    let moves_ranges = new.has_ranges() && old.logs.len() < new.logs.len();
    request.refuse_if(moves_ranges && (old.is_compacted() || new.is_compacted()), 409);
    if new.is_compacted() && new.has_ranges() {
        let has_messages = old.logs.iter().any(|log| log.start < log.end());
        request.refuse_if(!old.is_compacted() && old.resizes > 0 && has_messages, 409);
    }
}
