//! The configs of topics: their effects, AlterConfigs, IncrementalAlterConfigs and DescribeConfigs.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::{Context as _, Result};
use kafka_protocol::ResponseError::{self, InvalidConfig, InvalidRequest, UnknownTopicOrPartition};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    alter_configs_request, incremental_alter_configs_request,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::Compression;

use super::{Client, check_code};
use crate::plan::SimRng;
use crate::worlds::cluster::kafka::connection::text;
use crate::worlds::cluster::protocols::{check_equal, sometimes};

/// The resource type of a topic.
const TOPIC: i8 = 2;
/// The sources of a value: the topic's own config, and the default.
const SET_ON_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;

const POLICY: &str = "cleanup.policy";
const COMPRESSION: &str = "compression.type";
const BATCH_BYTES: &str = "max.message.bytes";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const BEFORE: &str = "message.timestamp.before.max.ms";
const AFTER: &str = "message.timestamp.after.max.ms";
const DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const UNLIMITED: &str = "9223372036854775807";
/// One hour, and three.
const TOLERANCES: &[&str] = &["3600000", "10800000"];

/// A config, its default, the valid values that are drawn, and an invalid one. No value lets
/// retention or compaction remove a record within a run.
type Definition = (&'static str, &'static str, &'static [&'static str], &'static str);

const DEFINITIONS: [Definition; 12] = [
    (POLICY, "delete", &["delete", "compact", "compact,delete"], "keep"),
    (
        COMPRESSION,
        "producer",
        &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"],
        "brotli",
    ),
    (BATCH_BYTES, "10485760", &["400", "2000", "100000"], "-1"),
    (TIMESTAMP_TYPE, "CreateTime", &["CreateTime", "LogAppendTime", "LogAppendTime"], "Now"),
    (BEFORE, UNLIMITED, TOLERANCES, "-1"),
    (AFTER, UNLIMITED, TOLERANCES, "soon"),
    (DIFFERENCE, UNLIMITED, TOLERANCES, "-1"),
    ("retention.ms", "604800000", &["-1", "86400000", "604800000"], "-2"),
    ("retention.bytes", "-1", &["-1", "1073741824"], "1GiB"),
    ("delete.retention.ms", "86400000", &["60000", "172800000"], "-1"),
    ("flush.ms", UNLIMITED, &["0", "1000"], "1.5"),
    ("unclean.leader.election.enable", "false", &["false", "true"], "maybe"),
];

/// The name of a config, and a value.
pub(super) type Setting = (&'static str, &'static str);

/// The operations of IncrementalAlterConfigs, by their codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Set,
    Delete,
    Append,
    Subtract,
}

/// The configs that are set on a topic.
#[derive(Clone, Debug, Default)]
pub(super) struct Configs(BTreeMap<&'static str, String>);

/// Draws up to three distinct configs with values, of which a few are invalid.
pub(super) fn draw_settings(rng: &mut SimRng) -> Vec<Setting> {
    let mut definitions = rng.shuffled(DEFINITIONS.into_iter());
    definitions.truncate(rng.range(0, 3) as usize);
    let mut settings = Vec::from_iter(definitions.into_iter().map(|(name, _, valid, invalid)| {
        (name, if rng.percent(4) { invalid } else { rng.pick(valid) })
    }));
    let refused = [("no.such.config", "1"), ("min.insync.replicas", "4")];
    settings.extend(sometimes(rng, 4, |rng| rng.pick(&refused)));
    settings
}

impl Configs {
    /// Returns the configs of a topic that has exactly these settings.
    pub(super) fn of(settings: &[Setting]) -> Result<Self, ResponseError> {
        let mut configs = Self::default();
        settings.iter().try_for_each(|setting| configs.apply(Operation::Set, *setting))?;
        Ok(configs)
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.get(POLICY).contains("compact")
    }

    pub(super) fn uses_append_time(&self) -> bool {
        self.get(TIMESTAMP_TYPE) == "LogAppendTime"
    }

    pub(super) fn batch_bytes_max(&self) -> usize {
        self.get(BATCH_BYTES).parse().expect("the value is valid")
    }

    /// The compression type of the topic's batches, unless it is that of their producers.
    pub(super) fn compression(&self) -> Option<Compression> {
        match self.get(COMPRESSION) {
            "uncompressed" => Some(Compression::None),
            "gzip" => Some(Compression::Gzip),
            "snappy" => Some(Compression::Snappy),
            "lz4" => Some(Compression::Lz4),
            "zstd" => Some(Compression::Zstd),
            _ => None,
        }
    }

    /// The timestamps that a new record may have. The older config applies to each side that has
    /// none of its own.
    pub(super) fn accepted_timestamps(&self, now: i64) -> RangeInclusive<i64> {
        if self.uses_append_time() {
            return i64::MIN..=i64::MAX;
        }
        let tolerance = |name: &str| -> i64 {
            let name = if self.0.contains_key(name) { name } else { DIFFERENCE };
            self.get(name).parse().expect("the value is valid")
        };
        now.saturating_sub(tolerance(BEFORE))..=now.saturating_add(tolerance(AFTER))
    }

    /// Checks the names, values and sources in a description of the `wanted` configs, or of all.
    pub(super) fn check(
        &self,
        described: Vec<(&StrBytes, Option<&StrBytes>, i8)>,
        wanted: Option<&[&str]>,
    ) -> Result<()> {
        if let Some(wanted) = wanted {
            check_equal("the number of configs", described.len(), wanted.len())?;
        }
        for (name, ..) in DEFINITIONS {
            let found = described.iter().find(|(found, ..)| found.as_str() == name);
            let found = found.map(|(_, value, source)| (value.map(StrBytes::as_str), *source));
            let source = if self.0.contains_key(name) { SET_ON_TOPIC } else { DEFAULT };
            let is_wanted = wanted.is_none_or(|wanted| wanted.contains(&name));
            check_equal(name, found, is_wanted.then_some((Some(self.get(name)), source)))?;
        }
        Ok(())
    }

    fn get(&self, name: &str) -> &str {
        let default = definition(name).map(|(_, default, ..)| default);
        self.0.get(name).map(String::as_str).or(default).expect("the config is defined")
    }

    fn apply(&mut self, operation: Operation, setting: Setting) -> Result<(), ResponseError> {
        let (name, value) = setting;
        let (_, _, valid, _) = definition(name).ok_or(InvalidConfig)?;
        let value = match operation {
            Operation::Delete => {
                self.0.remove(name);
                return Ok(());
            }
            _ if !valid.contains(&value) => return Err(InvalidConfig),
            Operation::Set => value.to_owned(),
            Operation::Append | Operation::Subtract if name != POLICY => return Err(InvalidConfig),
            Operation::Append | Operation::Subtract => {
                let mut items = Vec::from_iter(self.get(name).split_terminator(','));
                for item in value.split(',') {
                    if operation == Operation::Subtract {
                        items.retain(|kept| *kept != item);
                    } else if !items.contains(&item) {
                        items.push(item);
                    }
                }
                items.join(",")
            }
        };
        self.0.insert(name, value);
        Ok(())
    }
}

impl Client {
    /// Changes the configs of a topic. A request that fails changes none of them.
    pub(super) async fn alter_configs(&mut self) -> Result<()> {
        let name = self.draw_topic();
        let validates_only = self.rng.percent(15);
        let settings = draw_settings(&mut self.rng);
        let current = self.model.topics.get(name).map(|topic| topic.configs.clone());
        let mut errors = Vec::from_iter(current.is_none().then_some(UnknownTopicOrPartition));
        let (answers, changed) = if self.rng.percent(30) {
            (self.replace_configs(name, &settings, validates_only).await?, Configs::of(&settings))
        } else {
            let edits =
                Vec::from_iter(settings.into_iter().map(|it| (self.draw_operation(it), it)));
            let mut configs = current.unwrap_or_default();
            let applied = edits.iter().try_for_each(|(how, what)| configs.apply(*how, *what));
            (self.edit_configs(name, &edits, validates_only).await?, applied.map(|()| configs))
        };
        errors.extend(changed.as_ref().err());
        let names = Vec::from_iter(answers.iter().map(|(name, _)| name.as_str()));
        check_equal("the list of resources", names, vec![name])?;
        if check_code(name, answers[0].1, &errors)? && !validates_only {
            self.model.topics.get_mut(name).expect("the topic exists").configs = changed?;
            self.stage.count("Kafka configs changed");
        }
        Ok(())
    }

    fn draw_operation(&mut self, setting: Setting) -> Operation {
        use Operation::{Append, Delete, Set, Subtract};
        match setting.0 {
            POLICY if setting.1 == "keep" => self.rng.pick(&[Set, Append]),
            POLICY => self.rng.pick(&[Set, Delete, Append, Subtract]),
            name if definition(name).is_none() => Set,
            _ if self.rng.percent(3) => Append,
            _ => self.rng.pick(&[Set, Set, Delete]),
        }
    }

    /// Sends AlterConfigs, and returns the name and error code of each resource.
    async fn replace_configs(
        &mut self,
        topic: &str,
        settings: &[Setting],
        validates_only: bool,
    ) -> Result<Vec<(StrBytes, i16)>> {
        use alter_configs_request::{AlterConfigsResource, AlterableConfig};
        let configs = settings.iter().map(|(name, value)| {
            AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(topic))
            .with_configs(configs.collect());
        let request = AlterConfigsRequest::default()
            .with_resources(vec![resource])
            .with_validate_only(validates_only);
        let version = self.version::<AlterConfigsRequest>();
        let answers = self.call_any(&request, version).await?.responses;
        Ok(answers.into_iter().map(|one| (one.resource_name, one.error_code)).collect())
    }

    /// Sends IncrementalAlterConfigs, and returns the name and error code of each resource.
    async fn edit_configs(
        &mut self,
        topic: &str,
        edits: &[(Operation, Setting)],
        validates_only: bool,
    ) -> Result<Vec<(StrBytes, i16)>> {
        use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
        let configs = edits.iter().map(|(operation, (name, value))| {
            AlterableConfig::default()
                .with_name(text(name))
                .with_config_operation(*operation as i8)
                .with_value((*operation != Operation::Delete).then(|| text(value)))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(topic))
            .with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![resource])
            .with_validate_only(validates_only);
        let version = self.version::<IncrementalAlterConfigsRequest>();
        let answers = self.call_any(&request, version).await?.responses;
        Ok(answers.into_iter().map(|one| (one.resource_name, one.error_code)).collect())
    }

    /// Describes a topic, sometimes beside a resource of a type that does not exist.
    pub(super) async fn describe_configs(&mut self) -> Result<()> {
        let name = self.draw_topic();
        let with_synonyms = self.rng.percent(50);
        let wanted = sometimes(&mut self.rng, 40, |rng| {
            let mut names = rng.shuffled(DEFINITIONS.into_iter().map(|(name, ..)| name));
            names.truncate(rng.range(1, 4) as usize);
            names
        });
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(name))
            .with_configuration_keys(
                wanted.as_ref().map(|all| all.iter().map(|it| text(it)).collect()),
            );
        let mut resources = vec![resource.clone()];
        resources.extend(self.rng.percent(10).then(|| resource.with_resource_type(0)));
        let request = DescribeConfigsRequest::default()
            .with_resources(self.rng.shuffled(resources.into_iter()))
            .with_include_synonyms(with_synonyms);
        let version = self.version::<DescribeConfigsRequest>();
        let response = self.call_any(&request, version).await?;
        check_equal("the number of resources", response.results.len(), request.resources.len())?;
        for result in &response.results {
            check_equal("the name", result.resource_name.as_str(), name)?;
            let topic = match result.resource_type {
                TOPIC => self.model.topics.get(name).ok_or(UnknownTopicOrPartition),
                _ => Err(InvalidRequest),
            };
            check_code(name, result.error_code, &Vec::from_iter(topic.err()))?;
            let Ok(topic) = topic else { continue };
            for config in &result.configs {
                let first = config.synonyms.first().map(|synonym| &synonym.value);
                check_equal("the first synonym", first, with_synonyms.then_some(&config.value))?;
            }
            let configs = result.configs.iter();
            let configs = configs.map(|it| (&it.name, it.value.as_ref(), it.config_source));
            topic.configs.check(configs.collect(), wanted.as_deref()).context(name)?;
        }
        Ok(())
    }
}

fn definition(name: &str) -> Option<Definition> {
    DEFINITIONS.into_iter().find(|(known, ..)| *known == name)
}
