//! CreateTopics, CreatePartitions and DeleteTopics.

use anyhow::{Context as _, Result};
use kafka_protocol::ResponseError::{
    self, InvalidPartitions, InvalidReplicaAssignment, InvalidReplicationFactor, InvalidRequest,
    InvalidTopicException, TopicAlreadyExists, UnknownTopicId, UnknownTopicOrPartition,
};
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{
    BrokerId, CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest,
};

use super::configs::{Configs, draw_settings};
use super::model::{Log, Topic, applicable};
use super::{Client, TOPICS, check_code};
use crate::worlds::cluster::kafka::connection::{text, topic_name};
use crate::worlds::cluster::protocols::{check_equal, sometimes};

pub(super) const DEFAULT_PARTITIONS: i32 = 1;
pub(super) const DEFAULT_REPLICATION: i16 = 3;
pub(super) const INVALID_NAME: &str = "no spaces";
/// The names that no client may give to a topic.
const REFUSED_NAMES: [&str; 4] = [INVALID_NAME, "..", "_sys.orders", "_audit"];
const PARTITIONS_MAX: i32 = 1_024;
/// The first versions of CreateTopics with defaults for the counts, with the settings in the
/// response, and with the id in it.
const DEFAULTS_VERSION: i16 = 4;
const SETTINGS_VERSION: i16 = 5;
const ID_VERSION: i16 = 7;
/// The first version of DeleteTopics with ids.
const DELETE_BY_ID_VERSION: i16 = 6;

/// The topic that an entry of CreateTopics creates, or the errors that apply to it.
type Creation = Result<Topic, Vec<ResponseError>>;

impl Client {
    pub(super) async fn create_topics(&mut self) -> Result<()> {
        let version = self.version::<CreateTopicsRequest>();
        let validates_only = self.rng.percent(10);
        let mut names = self.rng.shuffled(TOPICS.into_iter());
        names.truncate(self.rng.range(1, 2) as usize);
        names.extend(sometimes(&mut self.rng, 10, |rng| rng.pick(&REFUSED_NAMES)));
        let mut entries = Vec::new();
        let mut creations = Vec::new();
        for name in names {
            let (entry, mut creation) = self.draw_creation(name, version);
            if self.rng.percent(3) {
                entries.push(entry.clone());
                creation = Err(vec![InvalidRequest]);
            }
            entries.push(entry);
            creations.push((name, creation));
        }
        let request =
            CreateTopicsRequest::default().with_topics(entries).with_validate_only(validates_only);
        let response = self.call_any(&request, version).await?;
        check_equal("the number of topics", response.topics.len(), creations.len())?;
        for (name, creation) in creations {
            let answer = response.topics.iter().find(|one| one.name.as_str() == name);
            let answer = answer.with_context(|| format!("{name} has no answer"))?;
            check_code(name, answer.error_code, creation.as_ref().err().map_or(&[], |all| all))?;
            let Ok(mut topic) = creation else { continue };
            if version >= SETTINGS_VERSION {
                let counts = (answer.num_partitions as usize, answer.replication_factor);
                check_equal("the counts", counts, (topic.partitions.len(), topic.replication))?;
                let configs = answer.configs.iter().flatten();
                let configs = configs.map(|it| (&it.name, it.value.as_ref(), it.config_source));
                topic.configs.check(configs.collect(), None)?;
            }
            if version >= ID_VERSION {
                check_equal("the lack of an id", answer.topic_id.is_nil(), validates_only)?;
                topic.id = answer.topic_id;
            }
            if !validates_only {
                self.model.add_topic(name, topic);
            }
        }
        Ok(())
    }

    fn draw_creation(&mut self, name: &'static str, version: i16) -> (CreatableTopic, Creation) {
        let rng = &mut self.rng;
        let mut partitions = if rng.percent(5) {
            rng.pick(&[0, -2, PARTITIONS_MAX + 1])
        } else {
            rng.pick(&[1, 2, 3])
        };
        let mut replication: i16 = if rng.percent(3) { 0 } else { rng.pick(&[1, 2, 3, 3]) };
        let mut errors = applicable([
            (REFUSED_NAMES.contains(&name), InvalidTopicException),
            (self.model.topics.contains_key(name), TopicAlreadyExists),
        ]);
        let mut entry = CreatableTopic::default().with_name(topic_name(name));
        if (1..=PARTITIONS_MAX).contains(&partitions) && replication > 0 && rng.percent(15) {
            // An assignment gives only the counts. Its partitions must start at 0.
            let first = i32::from(rng.percent(20));
            errors.extend((first > 0).then_some(InvalidReplicaAssignment));
            let assign = |index| {
                let brokers = (0..i32::from(replication)).map(BrokerId).collect();
                let assignment = CreatableReplicaAssignment::default().with_broker_ids(brokers);
                assignment.with_partition_index(index)
            };
            entry.assignments = rng.shuffled((first..first + partitions).map(assign));
            entry.num_partitions = -1;
            entry.replication_factor = -1;
        } else {
            entry.num_partitions = partitions;
            entry.replication_factor = replication;
            if version >= DEFAULTS_VERSION && rng.percent(20) {
                entry.num_partitions = -1;
                partitions = DEFAULT_PARTITIONS;
            }
            if version >= DEFAULTS_VERSION && rng.percent(20) {
                entry.replication_factor = -1;
                replication = DEFAULT_REPLICATION;
            }
        }
        errors.extend(applicable([
            (!(1..=PARTITIONS_MAX).contains(&partitions), InvalidPartitions),
            (replication < 1, InvalidReplicationFactor),
        ]));
        let settings = draw_settings(rng);
        entry.configs = Vec::from_iter(settings.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        }));
        let configs = Configs::of(&settings).map_err(|error| errors.push(error));
        match configs {
            Ok(configs) if errors.is_empty() => {
                (entry, Ok(Topic::new(partitions, replication, configs)))
            }
            _ => (entry, Err(errors)),
        }
    }

    pub(super) async fn create_partitions(&mut self) -> Result<()> {
        let version = self.version::<CreatePartitionsRequest>();
        let validates_only = self.rng.percent(20);
        let name = self.draw_topic();
        let topic = self.model.topics.get(name);
        let current = topic.map_or(0, |topic| topic.partitions.len() as i32);
        let added = self.rng.pick(&[-1, 0, 1, 1, 1, 2, PARTITIONS_MAX]);
        let assigned = sometimes(&mut self.rng, 30, |rng| rng.pick(&[1, 1, 2]));
        let errors = applicable([
            (topic.is_none(), UnknownTopicOrPartition),
            (added <= 0 || current + added > PARTITIONS_MAX, InvalidPartitions),
            (assigned.is_some_and(|count| count != added), InvalidReplicaAssignment),
        ]);
        let brokers = (0..topic.map_or(1, |topic| i32::from(topic.replication))).map(BrokerId);
        let assignment = CreatePartitionsAssignment::default().with_broker_ids(brokers.collect());
        let entry = CreatePartitionsTopic::default()
            .with_name(topic_name(name))
            .with_count(current + added)
            .with_assignments(assigned.map(|count| vec![assignment; count as usize]));
        let request = CreatePartitionsRequest::default()
            .with_topics(vec![entry])
            .with_timeout_ms(30_000)
            .with_validate_only(validates_only);
        let response = self.call_any(&request, version).await?;
        let names = Vec::from_iter(response.results.iter().map(|one| one.name.as_str()));
        check_equal("the list of topics", names, vec![name])?;
        if check_code(name, response.results[0].error_code, &errors)? && !validates_only {
            let topic = self.model.topics.get_mut(name).expect("the topic exists");
            topic.partitions.resize_with((current + added) as usize, Log::default);
            self.stage.count("Kafka topics grown");
        }
        Ok(())
    }

    pub(super) async fn delete_topics(&mut self) -> Result<()> {
        let version = self.version::<DeleteTopicsRequest>();
        let name = self.rng.pick(&TOPICS);
        let by_id = version >= DELETE_BY_ID_VERSION && self.rng.percent(60);
        let is_stale = by_id && self.rng.percent(30);
        let id = self.id_of(name, is_stale);
        let request = DeleteTopicsRequest::default().with_timeout_ms(30_000);
        let request = if by_id {
            request.with_topics(vec![DeleteTopicState::default().with_topic_id(id)])
        } else if version >= DELETE_BY_ID_VERSION {
            request.with_topics(vec![DeleteTopicState::default().with_name(Some(topic_name(name)))])
        } else {
            request.with_topic_names(vec![topic_name(name)])
        };
        let response = self.call_any(&request, version).await?;
        check_equal("the number of topics", response.responses.len(), 1)?;
        let answer = &response.responses[0];
        let is_missing = is_stale || !self.model.topics.contains_key(name);
        let error = if by_id { UnknownTopicId } else { UnknownTopicOrPartition };
        if check_code(name, answer.error_code, &applicable([(is_missing, error)]))? {
            check_equal("the name", answer.name.clone(), Some(topic_name(name)))?;
            if version >= DELETE_BY_ID_VERSION {
                check_equal("the id", answer.topic_id, id)?;
            }
            self.model.delete_topic(name);
            self.stage.count("Kafka topics deleted");
        }
        Ok(())
    }
}
