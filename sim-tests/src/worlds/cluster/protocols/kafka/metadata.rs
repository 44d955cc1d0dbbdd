//! Metadata and DescribeTopicPartitions. The brokers choose ids and leaders, so the model learns
//! them whenever they change, and then holds all other responses to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::ResponseError::{
    InvalidTopicException, LeaderNotAvailable, UnknownTopicId, UnknownTopicOrPartition,
};
use kafka_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{DescribeTopicPartitionsRequest, MetadataRequest, MetadataResponse};

use super::configs::Configs;
use super::model::Topic;
use super::topics::{DEFAULT_PARTITIONS, DEFAULT_REPLICATION, INVALID_NAME};
use super::{Client, TOPICS, check_code};
use crate::worlds::cluster::kafka::connection::topic_name;
use crate::worlds::cluster::protocol_process::KAFKA_PORT;
use crate::worlds::cluster::protocols::check_equal;

/// The first versions of Metadata with a controller and racks, with a choice of creating topics,
/// with authorized operations, with topic ids, and in which a request may give those.
const CONTROLLER_VERSION: i16 = 1;
const CREATION_FLAG_VERSION: i16 = 4;
const OPERATIONS_VERSION: i16 = 8;
const TOPIC_IDS_VERSION: i16 = 10;
const LOOKUP_BY_ID_VERSION: i16 = 12;
/// The authorized operations in a response whose request did not ask for them.
const NOT_ASKED: i32 = i32::MIN;

impl Client {
    pub(super) async fn learn_placement(&mut self) -> Result<()> {
        let version = self.version_in::<MetadataRequest>(TOPIC_IDS_VERSION..=i16::MAX);
        let response =
            self.call_any(&MetadataRequest::default().with_topics(None), version).await?;
        self.brokers = brokers_of(&response)?;
        let mut listeners = Vec::from_iter(self.brokers.values().map(|(address, _)| *address));
        listeners.sort();
        check_equal("the list of brokers", listeners, self.stage.nodes(KAFKA_PORT))?;
        for (name, topic) in &mut self.model.topics {
            let found = response.topics.iter().find(|one| name_of(one) == *name);
            let found = found.with_context(|| format!("Metadata lacks the topic {name}"))?;
            if topic.id.is_nil() {
                let is_used = self.model.former_ids.values().any(|id| *id == found.topic_id);
                ensure!(!found.topic_id.is_nil() && !is_used, "{name} has no id of its own");
                topic.id = found.topic_id;
            }
            for partition in &found.partitions {
                let Some(log) = topic.partitions.get_mut(partition.partition_index as usize) else {
                    continue;
                };
                ensure!(partition.leader_epoch >= log.epoch, "a leader epoch of {name} has fallen");
                log.leader = partition.leader_id.0;
                log.replicas = partition.replica_nodes.iter().map(|id| id.0).collect();
                log.epoch = partition.leader_epoch;
            }
        }
        self.check_all_topics(&response, version)
    }

    pub(super) async fn metadata(&mut self) -> Result<()> {
        let version = self.version::<MetadataRequest>();
        let may_create = version < CREATION_FLAG_VERSION || self.rng.percent(30);
        let with_operations = version >= OPERATIONS_VERSION && self.rng.percent(50);
        let by_id = version >= LOOKUP_BY_ID_VERSION && self.rng.percent(50);
        let is_for_all = self.rng.percent(25);
        let mut names = BTreeSet::new();
        for _ in 0..self.rng.range(u64::from(version == 0), 3) {
            let is_invalid = !by_id && self.rng.percent(8);
            names.insert(if is_invalid { INVALID_NAME } else { self.draw_topic() });
        }
        let named = names.iter().map(|name| match by_id {
            true => MetadataRequestTopic::default()
                .with_name(None)
                .with_topic_id(self.id_of(name, false)),
            false => MetadataRequestTopic::default().with_name(Some(topic_name(name))),
        });
        // Version 0 has no null, and asks for all topics with an empty list.
        let topics = if is_for_all { (version == 0).then(Vec::new) } else { Some(named.collect()) };
        let request = MetadataRequest::default()
            .with_topics(topics)
            .with_allow_auto_topic_creation(may_create)
            .with_include_topic_authorized_operations(with_operations);
        let response = self.call_any(&request, version).await?;
        self.check_brokers(&response, version)?;
        for topic in response.topics.iter().filter(|topic| topic.error_code == 0) {
            let has_operations = topic.topic_authorized_operations != NOT_ASKED;
            check_equal("the presence of operations", has_operations, with_operations)?;
        }
        if is_for_all {
            return self.check_all_topics(&response, version);
        }
        check_equal("the number of topics", response.topics.len(), names.len())?;
        for name in names {
            let id = self.id_of(name, false);
            let is_it = |one: &&MetadataResponseTopic| match by_id {
                true => one.topic_id == id,
                false => name_of(one) == name,
            };
            let found = response.topics.iter().find(is_it);
            let found = found.with_context(|| format!("{name} has no answer"))?;
            if self.model.topics.contains_key(name) {
                self.check_topic(name, found, version)?;
            } else if name == INVALID_NAME {
                check_code(name, found.error_code, &[InvalidTopicException])?;
            } else if by_id {
                check_code(name, found.error_code, &[UnknownTopicId])?;
            } else if may_create {
                let is_created = [0, LeaderNotAvailable.code()].contains(&found.error_code);
                ensure!(is_created, "the new topic {name} has the error {}", found.error_code);
                let topic = Topic::new(DEFAULT_PARTITIONS, DEFAULT_REPLICATION, Configs::default());
                self.model.add_topic(name, topic);
            } else {
                check_code(name, found.error_code, &[UnknownTopicOrPartition])?;
            }
        }
        Ok(())
    }

    /// Reads all pages, and checks that together they have each partition once and in order.
    pub(super) async fn describe_topic_partitions(&mut self) -> Result<()> {
        let names = BTreeSet::from_iter(TOPICS.into_iter().filter(|_| self.rng.percent(40)));
        let limit = self.rng.pick(&[1, 2, 3, 2_000]);
        let named = names.iter().map(|name| TopicRequest::default().with_name(topic_name(name)));
        let mut request = DescribeTopicPartitionsRequest::default()
            .with_topics(named.collect())
            .with_response_partition_limit(limit);
        let logs = self.model.logs().filter(|((it, _), _)| names.is_empty() || names.contains(it));
        let expected = logs.map(|((name, index), log)| (topic_name(name), index, log.leader));
        let expected = Vec::from_iter(expected);
        let mut listed = Vec::new();
        loop {
            let version = self.version::<DescribeTopicPartitionsRequest>();
            let response = self.call_any(&request, version).await?;
            let before = listed.len();
            for topic in response.topics {
                let name = topic.name.unwrap_or_default();
                let is_missing = !self.model.topics.contains_key(name.as_str());
                let errors = Vec::from_iter(is_missing.then_some(UnknownTopicOrPartition));
                check_code(&name, topic.error_code, &errors)?;
                let all = topic.partitions.iter();
                listed.extend(all.map(|it| (name.clone(), it.partition_index, it.leader_id.0)));
            }
            let full = (limit as usize).min(expected.len() - before);
            check_equal("the size of a page", listed.len() - before, full)?;
            let Some(next) = response.next_cursor.filter(|_| full > 0) else { break };
            let cursor = Cursor::default().with_topic_name(next.topic_name);
            request.cursor = Some(cursor.with_partition_index(next.partition_index));
        }
        check_equal("the list of partitions and leaders", listed, expected)
    }

    fn check_brokers(&self, response: &MetadataResponse, version: i16) -> Result<()> {
        let mut expected = self.brokers.clone();
        if version >= CONTROLLER_VERSION {
            ensure!(
                expected.contains_key(&response.controller_id.0),
                "the controller is no broker"
            );
        } else {
            expected.values_mut().for_each(|(_, rack)| rack.clear());
        }
        check_equal("the list of brokers", brokers_of(response)?, expected)
    }

    fn check_all_topics(&self, response: &MetadataResponse, version: i16) -> Result<()> {
        let mut listed = Vec::from_iter(response.topics.iter());
        listed.sort_by_key(|topic| name_of(topic));
        let names = Vec::from_iter(listed.iter().map(|topic| name_of(topic)));
        check_equal("the list of topics", names, self.model.topics.keys().copied().collect())?;
        listed.into_iter().try_for_each(|topic| self.check_topic(name_of(topic), topic, version))
    }

    fn check_topic(&self, name: &str, found: &MetadataResponseTopic, version: i16) -> Result<()> {
        let topic = &self.model.topics[name];
        check_code(name, found.error_code, &[])?;
        check_equal(
            "the name and internal flag",
            (name_of(found), found.is_internal),
            (name, false),
        )?;
        if version >= TOPIC_IDS_VERSION {
            check_equal("the id", found.topic_id, topic.id).context(name.to_owned())?;
        }
        let mut partitions = Vec::from_iter(&found.partitions);
        partitions.sort_by_key(|partition| partition.partition_index);
        let indexes = Vec::from_iter(partitions.iter().map(|it| it.partition_index));
        check_equal(
            "the list of partitions",
            indexes,
            (0..topic.partitions.len() as i32).collect(),
        )
        .context(name.to_owned())?;
        // A factor above the number of nodes is capped.
        let copies = self.brokers.len().min(topic.replication as usize);
        for (partition, log) in partitions.into_iter().zip(&topic.partitions) {
            let replicas = BTreeSet::from_iter(partition.replica_nodes.iter().map(|id| id.0));
            let in_sync = BTreeSet::from_iter(partition.isr_nodes.iter().map(|id| id.0));
            // Without topic ids, the epochs of a topic that was created again would seem old.
            let epoch = if version >= TOPIC_IDS_VERSION { log.epoch } else { -1 };
            let is_right = partition.error_code == 0
                && (partition.leader_id.0, partition.leader_epoch) == (log.leader, epoch)
                && replicas == log.replicas
                && replicas.len() == copies
                && replicas.contains(&log.leader)
                && replicas.iter().all(|id| self.brokers.contains_key(id))
                && in_sync == replicas
                && partition.offline_replicas.is_empty();
            let leader = log.leader;
            ensure!(is_right, "{name} has {partition:?}, not {copies} replicas led by {leader}");
        }
        Ok(())
    }
}

fn name_of(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.as_str())
}

fn brokers_of(response: &MetadataResponse) -> Result<BTreeMap<i32, (SocketAddr, String)>> {
    let mut brokers = BTreeMap::new();
    for broker in &response.brokers {
        let address = format!("{}:{}", broker.host, broker.port).parse()?;
        let rack = broker.rack.as_deref().unwrap_or_default().to_owned();
        ensure!(
            brokers.insert(broker.node_id.0, (address, rack)).is_none(),
            "a broker is repeated"
        );
    }
    Ok(brokers)
}
