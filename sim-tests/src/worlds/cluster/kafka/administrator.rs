//! An administrator, which takes scratch topics through their life with the admin APIs, and
//! sometimes gives up halfway. It checks AdminChangeIsKept.
//!
//! Another node may not know a change yet, so each is read back over the connection that
//! acknowledged it, and through any node at the end. An attempt with an unknown outcome may take
//! effect at any later time, so nothing is expected that such an attempt could undo.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    AlterConfigsRequest, CreatePartitionsRequest, CreateTopicsRequest, DeleteRecordsRequest,
    DeleteTopicsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    ListOffsetsRequest, alter_configs_request, incremental_alter_configs_request,
};

use super::batches::{BatchHeader, CREATE_TIME, NewRecord};
use super::client::{BACKOFF_MS, Client, Target, is_retriable, metadata_request};
use super::connection::{Api, text, topic_name};
use crate::invariants::kafka::{TopicPartition, TopicState};
use crate::worlds::cluster::machine::Machine;

pub(super) const COUNTED: [&str; 8] = [
    "created topics",
    "deleted topics",
    "grown topics",
    "configured topics",
    "deleted records",
    "deleted offsets",
    "deleted groups",
    "abandoned topics",
];

/// The resource type of topics, in the APIs for configs and ACLs.
pub(super) const TOPIC_RESOURCE: i8 = 2;
/// Each life has its own name, so that late requests cannot affect the next one.
const SCRATCH: [&str; 5] = ["scratch.a", "scratch.b", "scratch.c", "scratch.d", "scratch.e"];
/// Percentage of steps before which the administrator gives a topic up.
const GIVES_UP_PERCENT: u64 = 6;
/// The timestamps with which ListOffsets asks for the end and for the start.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

#[derive(Clone, Copy)]
enum Step {
    Purge,
    Configure,
    Grow,
    DeleteOffset,
    DeleteGroup,
    EditAcls,
}

pub(super) fn growth_request(topic: &str, count: i32) -> CreatePartitionsRequest {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(count)
        .with_assignments(None);
    CreatePartitionsRequest::default().with_topics(vec![topic])
}

pub(super) fn delete_records_request(of: TopicPartition, below: i64) -> DeleteRecordsRequest {
    let partition = DeleteRecordsPartition::default().with_partition_index(of.1).with_offset(below);
    let topic =
        DeleteRecordsTopic::default().with_name(topic_name(of.0)).with_partitions(vec![partition]);
    DeleteRecordsRequest::default().with_topics(vec![topic])
}

/// Returns a request that sets some configs of a resource, and keeps its other ones.
pub(super) fn configs_request(
    resource_type: i8,
    resource: &str,
    configs: &[(&str, &str)],
) -> IncrementalAlterConfigsRequest {
    let configs = configs.iter().map(|(name, value)| {
        incremental_alter_configs_request::AlterableConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    let resource = incremental_alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(resource_type)
        .with_resource_name(text(resource))
        .with_configs(configs.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

fn deletion_request(topic: &str) -> DeleteTopicsRequest {
    DeleteTopicsRequest::default().with_topic_names(vec![topic_name(topic)])
}

impl Client {
    pub(super) async fn administer(mut self) {
        while self.next_round().await && !self.shared.has_topics() {}
        for topic in SCRATCH {
            if self.run_life(topic).await.is_none() && !self.shared.state().is_stopped {
                self.shared.count("abandoned topics", 1);
            }
        }
    }

    async fn run_life(&mut self, topic: &'static str) -> Option<()> {
        use Step::{Configure, DeleteGroup, DeleteOffset, EditAcls, Grow, Purge};

        self.has_unknown_attempt = false;
        self.create(topic).await?;
        let is_creation_over = !self.has_unknown_attempt;
        let mut is_all_over = is_creation_over;
        let steps = [Purge, Configure, Grow, DeleteOffset, DeleteGroup, EditAcls];
        for step in self.rng.shuffled(steps.into_iter()) {
            let is_active = self.pause(self.shared.plan.pause_ms / 2).await;
            if !is_active || self.rng.percent(GIVES_UP_PERCENT) {
                return None;
            }
            self.has_unknown_attempt = false;
            self.forget(&Target::Any);
            match step {
                Purge => self.delete_records(topic).await?,
                Configure => self.configure(topic).await?,
                Grow => self.grow(topic).await?,
                DeleteOffset => self.delete_offset(topic).await?,
                DeleteGroup => self.delete_group(topic).await?,
                EditAcls => self.edit_acls(topic).await?,
            }
            is_all_over &= !self.has_unknown_attempt;
        }
        self.shared.state().scratch.remove(topic);
        let missing = ResponseError::UnknownTopicOrPartition;
        // A node that does not know the topic yet gives this answer too.
        if !self.change(&Target::Any, &deletion_request(topic), Some(missing)).await? {
            return None;
        }
        self.shared.count("deleted topics", 1);
        if is_creation_over {
            self.expect(topic, true, |state| *state = TopicState::default()).await;
        }
        if is_all_over && !self.has_unknown_attempt {
            self.create_again(topic).await?;
        }
        Some(())
    }

    /// Repeats a request while its errors are temporary. Returns whether it succeeded, or else got
    /// the error `done`, which says that an earlier attempt did.
    pub(super) async fn change<R: Api>(
        &mut self,
        target: &Target,
        request: &R,
        done: Option<ResponseError>,
    ) -> Option<bool> {
        while !self.shared.state().is_stopped {
            match self.call(target, request).await.as_ref().map(R::error_code) {
                Some(0) => return Some(true),
                Some(code) if done.is_some_and(|done| done.code() == code) => return Some(false),
                Some(code) if !is_retriable(code) => return None,
                Some(_) | None => self.has_unknown_attempt = true,
            }
            self.pause(BACKOFF_MS).await;
        }
        None
    }

    /// Reports a response that contradicts an acknowledged change.
    pub(super) fn check_kept(&self, what: &str, found: Option<i64>, expected: i64) {
        if let Some(found) = found.filter(|found| *found != expected) {
            let detail = format!("{what} is {found} instead of {expected}");
            self.shared.findings.violated("AdminChangeIsKept", detail);
        }
    }

    /// Records a change of a topic. If the current connection has acknowledged it, reads it back.
    pub(super) async fn expect(
        &mut self,
        topic: &'static str,
        is_acknowledged: bool,
        change: impl FnOnce(&mut TopicState),
    ) {
        change(self.shared.state().scratch.entry(topic).or_default());
        if is_acknowledged && let Some(Some(detail)) = self.compare(topic).await {
            self.shared.findings.violated("AdminChangeIsKept", detail);
        }
    }

    pub(super) async fn create(&mut self, topic: &'static str) -> Option<()> {
        let new = CreatableTopic::default()
            .with_name(topic_name(topic))
            .with_num_partitions(1)
            .with_replication_factor(-1);
        let request = CreateTopicsRequest::default().with_topics(vec![new]);
        let exists = Some(ResponseError::TopicAlreadyExists);
        let is_acknowledged = self.change(&Target::Any, &request, exists).await?;
        self.shared.count("created topics", 1);
        self.expect(topic, is_acknowledged, |state| state.partitions = 1).await;
        Some(())
    }

    /// Creates a deleted topic again, and checks that it has none of the old records.
    async fn create_again(&mut self, topic: &'static str) -> Option<()> {
        // Requests name no topic id, so a node that lags would answer for the old topic.
        let has_topic = |machine: &Machine| {
            let topics = machine.handle().map(|node| node.view().topics.clone());
            topics.is_some_and(|topics| topics.keys().any(|name| name.as_str() == topic))
        };
        while self.shared.endpoints.all().iter().any(has_topic) {
            if !self.pause(BACKOFF_MS).await {
                return None;
            }
        }
        self.shared.state().scratch.remove(topic);
        self.create(topic).await?;
        self.forget(&Target::Leader((topic, 0)));
        let end = loop {
            match self.list_offset((topic, 0), LATEST).await {
                Some(end) => break end,
                None => {
                    if !self.pause(BACKOFF_MS).await {
                        return None;
                    }
                }
            }
        };
        self.check_kept(&format!("the end of the re-created {topic}"), Some(end), 0);
        self.shared.state().scratch.remove(topic);
        self.attempt(&Target::Any, &deletion_request(topic)).await;
        Some(())
    }

    /// Writes three records, finds the second by its time, and deletes the first two.
    async fn delete_records(&mut self, topic: &'static str) -> Option<()> {
        let partition = (topic, 0);
        let producer = self.init_idempotent().await?;
        let leader = Target::Leader(partition);
        let compression = self.pick_compression();
        let header =
            BatchHeader { partition, producer, sequence: 0, is_transactional: false, compression };
        let record = |delay| NewRecord { created: CREATE_TIME + delay, ..NewRecord::new(0, 0) };
        let request = header.request(&[0, 10, 20].map(record));
        if self.change(&leader, &request, Some(ResponseError::DuplicateSequenceNumber)).await? {
            let found = self.list_offset(partition, CREATE_TIME + 5).await;
            self.check_kept(&format!("the offset of the second time in {topic}"), found, 1);
        }
        self.change(&leader, &delete_records_request(partition, 2), None).await?;
        self.shared.count("deleted records", 2);
        self.expect(topic, false, |state| state.start = 2).await;
        let start = self.list_offset(partition, EARLIEST).await;
        self.check_kept(&format!("the start of {topic}"), start, 2);
        Some(())
    }

    /// Replaces all configs, and then changes one more.
    async fn configure(&mut self, topic: &'static str) -> Option<()> {
        let name = "retention.ms";
        let value = self.rng.range(1 << 32, 1 << 33).to_string();
        let config = alter_configs_request::AlterableConfig::default()
            .with_name(text(name))
            .with_value(Some(text(&value)));
        let resource = alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(text(topic))
            .with_configs(vec![config]);
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        self.change(&Target::Any, &request, None).await?;
        self.expect(topic, true, |state| drop(state.configs.insert(name.to_owned(), value))).await;
        let is_replacement_over = !self.has_unknown_attempt;
        self.forget(&Target::Any);
        let name = "max.message.bytes";
        let value = self.rng.range(10_000, 20_000).to_string();
        let request = configs_request(TOPIC_RESOURCE, topic, &[(name, &value)]);
        self.change(&Target::Any, &request, None).await?;
        self.shared.count("configured topics", 1);
        if is_replacement_over {
            let set = |state: &mut TopicState| drop(state.configs.insert(name.to_owned(), value));
            self.expect(topic, true, set).await;
        }
        Some(())
    }

    async fn grow(&mut self, topic: &'static str) -> Option<()> {
        let grown = Some(ResponseError::InvalidPartitions);
        let is_acknowledged = self.change(&Target::Any, &growth_request(topic, 2), grown).await?;
        self.shared.count("grown topics", 1);
        self.expect(topic, is_acknowledged, |state| state.partitions = 2).await;
        Some(())
    }

    /// Checks that the topics have every acknowledged change, and deletes them.
    pub(super) async fn check_scratch_topics(&mut self) {
        let expected = self.shared.state().scratch.clone();
        for (topic, state) in expected {
            let unanswered = || Some(format!("{topic} cannot be described"));
            while let Some(awaited) = self.compare(topic).await.unwrap_or_else(unanswered) {
                self.forget(&Target::Any);
                self.wait_while_violated("AdminChangeIsKept", &awaited).await;
            }
            if state.partitions == 0 {
                continue;
            }
            while self.list_offset((topic, 0), EARLIEST).await < Some(state.start) {
                let awaited = format!("{topic} does not start at offset {}", state.start);
                self.wait_while_violated("AdminChangeIsKept", &awaited).await;
            }
            self.attempt(&Target::Any, &deletion_request(topic)).await;
        }
    }

    /// Describes a topic, and returns the first acknowledged change that it lacks. The outer value
    /// is `None` if the node does not answer.
    async fn compare(&mut self, topic: &'static str) -> Option<Option<String>> {
        let described = self.call(&Target::Any, &metadata_request(topic)).await?.topics.pop()?;
        let mut found = TopicState::default();
        if described.error_code != ResponseError::UnknownTopicOrPartition.code() {
            if described.error_code != 0 {
                return None;
            }
            let resource = DescribeConfigsResource::default()
                .with_resource_type(TOPIC_RESOURCE)
                .with_resource_name(text(topic))
                .with_configuration_keys(None);
            let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
            let configs = self.attempt(&Target::Any, &request).await?.results.pop()?.configs;
            let configs = configs.into_iter().map(|one| (one.name, one.value.unwrap_or_default()));
            found.configs = configs.map(|(name, it)| (name.to_string(), it.to_string())).collect();
            found.partitions = described.partitions.len();
        }
        let missing = self.shared.state().scratch.get(topic)?.missing_in(&found);
        Some(missing.map(|detail| format!("{topic} {detail}")))
    }

    async fn list_offset(&mut self, of: TopicPartition, timestamp: i64) -> Option<i64> {
        let partition =
            ListOffsetsPartition::default().with_partition_index(of.1).with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name(of.0))
            .with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_topics(vec![topic]);
        let response = self.attempt(&Target::Leader(of), &request).await?;
        Some(response.topics[0].partitions[0].offset)
    }
}
