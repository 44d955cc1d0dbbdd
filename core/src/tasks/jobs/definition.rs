//! A job's entries in the metadata. They are settings of its topic, `_sys.jobs.NAME`.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::statement::stated_option;
use crate::cluster::access::Actor;
use crate::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use crate::cluster::topic::{DEAD_LETTERS, TopicConfig};
use crate::ids::{Offset, PartitionId, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::streams::Plan;
use crate::time::WallTime;
use crate::wire::{self, tagged};
use crate::zoo::is_planted;

/// The prefix of the topics of jobs.
pub const JOB_PREFIX: &str = TopicName::JOB_PREFIX;
/// The maximum number of tasks of a job.
pub const PARALLELISM_MAX: u32 = 16;
/// The [`JobControl::state_bytes_max`] of a job that has stored none.
pub const STATE_BYTES_MAX: u64 = 40 << 20;
/// The default and maximum for new jobs: half of the size at which a log is no longer compacted.
pub const LARGE_STATE_BYTES_MAX: u64 = 4 << 30;
/// The [`JobDefinition::retention`] of a table that keeps all of its windows.
pub const UNLIMITED_RETENTION: Duration = Duration::MAX;

/// The retention that releases up to 0.3.0 stored for a statement without one.
const FORMER_DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
const DEFINITION: &str = "job.definition";
const CONTROL: &str = "job.control";
const REVISION: &str = "job.revision";
const ACCEPTANCE: &str = "job.acceptance";

/// The part of a job that only CREATE OR REPLACE changes. This is a stored form, with tagged fields
/// from feature level 11.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobDefinition {
    /// The statement that created the job.
    pub sql: String,
    /// The plan in words.
    pub explanation: String,
    /// The plan. One with both a join and an aggregation runs as a single task.
    pub plan: Plan,
    /// Whether the job keeps the newest row of each key for lookups.
    pub is_table: bool,
    /// The topic of the results.
    pub output: TopicName,
    /// The topic of late, undecodable and failed rows.
    pub errors: TopicName,
    /// The time without messages after which a partition no longer holds back the watermark.
    pub idle_timeout: Duration,
    /// The event time for which a table keeps a closed window.
    pub retention: Duration,
    /// The offsets at which to start. Any other partition is read from its first message.
    pub starts: Vec<(PartitionId, Offset)>,
    /// Cluster time at creation. Tasks compare it with the times of messages (rules F4b and F5a).
    pub created: WallTime,
}

/// The part of a job that users change. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobControl {
    /// Whether the job is paused.
    pub is_paused: bool,
    /// The number of requests to resume. Raising it restarts a failed job.
    pub resumes: u64,
    /// The size of each task's state at which the job fails; see [`Self::state_limit`].
    pub state_bytes_max: u64,
}

/// The part of a definition with a setting of its own. This is a stored form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobRevision {
    /// The number of times that the job was replaced.
    pub number: u64,
    /// The id of the schema with which results are encoded; `None` for plain JSON.
    pub schema: Option<u32>,
    /// The oldest revision whose state this one keeps (rule F5c); `None` if it builds its own. Any
    /// other value needs feature level 11.
    #[serde(default, with = "tagged::only")]
    pub kept_since: Option<u64>,
}

/// A stored definition. Append new variants at the end.
#[derive(Serialize, Deserialize)]
enum StoredDefinition {
    Positional(Box<JobDefinition>),
    /// A frame with tagged fields. It is deflated, so that the largest plan still fits a setting.
    Tagged(Bytes),
}

/// Returns the topic of the job with this name; `None` if the name is invalid.
#[must_use]
pub fn job_topic(name: &str) -> Option<TopicName> {
    format!("{JOB_PREFIX}{name}").parse().ok()
}

/// Returns the configuration of the topic of a job with this many tasks.
#[must_use]
pub fn job_topic_config(partitions: u32) -> TopicConfig {
    TopicConfig { partitions, retention: None, compaction: true, ..TopicConfig::default() }
}

impl JobDefinition {
    /// Reads the definition of the job with this topic.
    #[must_use]
    pub fn of(view: &View, topic: &TopicName) -> Option<Self> {
        let definition = match wire::decode(stored_bytes(view, topic, DEFINITION)?).ok()? {
            StoredDefinition::Positional(definition) => *definition,
            StoredDefinition::Tagged(deflated) => tagged::decode_deflated(&deflated).ok()?,
        };
        Some(definition.without_default_retention())
    }

    /// Whether the definition of the job with this topic was stored below feature level 11.
    #[must_use]
    pub fn is_older(view: &View, topic: &TopicName) -> bool {
        let stored = stored_bytes(view, topic, DEFINITION).map(wire::decode::<StoredDefinition>);
        matches!(stored, Some(Ok(StoredDefinition::Positional(_))))
    }

    /// Returns the topic of the job that writes its results to `output`.
    #[must_use]
    pub fn writer_of(view: &View, output: &TopicName) -> Option<TopicName> {
        // Most jobs have the name of their output, which spares decoding the others.
        let named = job_topic(output.as_str());
        let mut jobs = named.iter().chain(view.topics_with_prefix(JOB_PREFIX));
        jobs.find(|job| Self::of(view, job).is_some_and(|one| one.output == *output)).cloned()
    }

    /// Returns the topics that the job reads, each once.
    #[must_use]
    pub fn sources(&self) -> Vec<&TopicName> {
        let mut seen = BTreeSet::new();
        self.plan.sources().map(|one| &one.topic).filter(|topic| seen.insert(*topic)).collect()
    }

    /// Describes the job with this topic as an actor.
    #[must_use]
    pub fn actor(&self, view: &View, topic: &TopicName) -> Actor {
        let name = topic.as_str().strip_prefix(JOB_PREFIX).unwrap_or_default();
        let reads = self.sources().into_iter().cloned().collect();
        let writes = vec![self.output.clone(), self.errors.clone()];
        Actor::new(
            "job",
            name,
            view.settings.owner_at(&SettingKey::task_owner(topic)),
            reads,
            writes,
        )
    }

    /// Returns the write that stores the definition in a cluster with this feature level.
    #[must_use]
    pub fn to_update(&self, topic: &TopicName, level: u32) -> SettingUpdate {
        let stored = if level >= SAFE_DEFAULTS_LEVEL {
            StoredDefinition::Tagged(tagged::deflate(&tagged::encode(self)).into())
        } else {
            StoredDefinition::Positional(Box::new(self.clone()))
        };
        (key(topic, DEFINITION), Some(SettingValue::Bytes(wire::encode(&stored).into())))
    }

    /// Whether the errors topic gets the rejected rows themselves (rule F2g).
    #[must_use]
    pub fn copies_rejected_rows(&self) -> bool {
        matches!(self.errors.as_str().split_once('.'), Some((DEAD_LETTERS, _)))
    }

    /// Lifts a retention that was only the default of an older release. Doing that at each read
    /// also covers the definitions in backups and archives.
    pub(super) fn without_default_retention(mut self) -> Self {
        let is_default = self.is_table
            && self.retention == FORMER_DEFAULT_RETENTION
            && self.plan.window().is_some()
            && self.stated("retention").is_none();
        if is_default && !is_planted("table-keeps-default-retention") {
            self.retention = UNLIMITED_RETENTION;
            self.explanation = self.explanation.replace(", and a closed window for 1d", "");
        }
        self
    }

    /// The value that the statement gives to an option.
    pub(super) fn stated(&self, option: &str) -> Option<&str> {
        stated_option(&self.sql, option)
    }

    pub(super) fn starts_at_latest(&self) -> bool {
        self.stated("start").is_some_and(|start| start.eq_ignore_ascii_case("latest"))
    }

    pub(super) fn start_of(&self, partition: PartitionId) -> Option<Offset> {
        self.starts.iter().find(|(id, _)| *id == partition).map(|(_, offset)| *offset)
    }
}

impl JobControl {
    /// Reads the controls of the job with this topic.
    #[must_use]
    pub fn of(view: &View, topic: &TopicName) -> Option<Self> {
        read(view, topic, CONTROL)
    }

    /// Returns the size of each task's state at which the job fails.
    #[must_use]
    pub fn state_limit(&self) -> u64 {
        self.state_bytes_max.min(LARGE_STATE_BYTES_MAX)
    }

    /// Returns the write that stores the controls.
    #[must_use]
    pub fn to_update(&self, topic: &TopicName, level: u32) -> SettingUpdate {
        (key(topic, CONTROL), Some(SettingValue::encode(level, self)))
    }

    /// Returns the write that accepts the rows left out before the latest resume (rule F2d).
    #[must_use]
    pub fn to_acceptance(&self, topic: &TopicName, level: u32) -> SettingUpdate {
        (key(topic, ACCEPTANCE), Some(SettingValue::encode(level, &self.resumes)))
    }

    /// Reads the number of the last resume that accepted missing rows, or zero.
    pub(super) fn last_acceptance(view: &View, topic: &TopicName) -> u64 {
        read(view, topic, ACCEPTANCE).unwrap_or_default()
    }
}

impl JobRevision {
    /// Reads the revision of the job with this topic.
    #[must_use]
    pub fn of(view: &View, topic: &TopicName) -> Self {
        read(view, topic, REVISION).unwrap_or_default()
    }

    /// Returns the write that stores the revision.
    #[must_use]
    pub fn to_update(&self, topic: &TopicName, level: u32) -> SettingUpdate {
        (key(topic, REVISION), Some(SettingValue::encode(level, self)))
    }
}

impl Default for JobControl {
    fn default() -> Self {
        Self { is_paused: false, resumes: 0, state_bytes_max: STATE_BYTES_MAX }
    }
}

fn key(topic: &TopicName, name: &str) -> SettingKey {
    let name = name.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}

fn stored_bytes<'a>(view: &'a View, topic: &TopicName, name: &str) -> Option<&'a [u8]> {
    let SettingValue::Bytes(bytes) = &**view.settings.get(&key(topic, name))? else { return None };
    Some(bytes)
}

fn read<T: serde::de::DeserializeOwned>(view: &View, topic: &TopicName, name: &str) -> Option<T> {
    view.settings.get(&key(topic, name))?.decode()
}
