//! A Kafka client that draws each request's version and options, and checks the response against a
//! model. It draws from all versions that the broker advertises.
//!
//! Each file has the requests of one subject, with the rules that predict their responses. Where
//! several errors apply to a request, the protocol gives them no order, so any of them is right.

mod brokers;
mod commits;
mod configs;
mod fetch;
mod groups;
mod metadata;
mod model;
mod offsets;
mod produce;
mod topics;
mod transactions;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::TopicName;
use uuid::Uuid;

use brokers::Link;
use model::{Address, Model};

use super::stage::Stage;
use super::{ModelClient, pick_from};
use crate::plan::SimRng;

pub(super) const EVENTS: &[&str] = &[
    "Kafka batches stored",
    "Kafka batches refused",
    "Kafka duplicates",
    "Kafka batches without acks",
    "Kafka sequences wrapped",
    "Kafka append times",
    "Kafka fetches with records",
    "Kafka fetches cut by a limit",
    "Kafka fetches that waited",
    "Kafka fetches woken",
    "Kafka aborted records skipped",
    "Kafka sessions without news",
    "Kafka offsets found by time",
    "Kafka records deleted",
    "Kafka transactions ended",
    "Kafka offsets read back",
    "Kafka unstable offsets",
    "Kafka members",
    "Kafka groups deleted",
    "Kafka topics deleted",
    "Kafka topics grown",
    "Kafka configs changed",
];

/// The topics. Only Kafka clients can create the last two.
const TOPICS: [&str; 4] = ["orders", "a-b_C.9", "_schemas", "db..rows"];
/// The groups and the transactional ids. All but the first are no names of Sprawl, and are escaped.
const GROUPS: [&str; 3] = ["billing", "team.a b", "größe/1"];
const TRANSACTIONAL_IDS: [&str; 2] = ["payments", "sink 0:1"];

/// The kinds of steps.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Produce,
    Fetch,
    FetchWhileWriting,
    ListOffsets,
    OffsetForLeaderEpoch,
    DeleteRecords,
    Metadata,
    DescribeTopicPartitions,
    CreateTopics,
    CreatePartitions,
    DeleteTopics,
    AlterConfigs,
    DescribeConfigs,
    InitProducerId,
    Transact,
    DescribeTransactions,
    DescribeProducers,
    OffsetCommit,
    OffsetFetch,
    OffsetDelete,
    Membership,
    DescribeGroups,
    DeleteGroups,
}

pub(super) struct Client {
    stage: Stage,
    rng: SimRng,
    model: Model,
    /// The versions that the broker supports, by API key.
    versions: BTreeMap<i16, RangeInclusive<i16>>,
    /// The address and the rack of each broker, by its id.
    brokers: BTreeMap<i32, (SocketAddr, String)>,
    links: BTreeMap<SocketAddr, Link>,
    /// The API and version of the latest request, for the report of a difference.
    latest: String,
}

impl ModelClient for Client {
    type Step = Step;

    const STEPS: &[(Step, u64)] = &[
        (Step::Produce, 24),
        (Step::Fetch, 24),
        (Step::FetchWhileWriting, 2),
        (Step::ListOffsets, 6),
        (Step::OffsetForLeaderEpoch, 1),
        (Step::DeleteRecords, 3),
        (Step::Metadata, 3),
        (Step::DescribeTopicPartitions, 1),
        (Step::CreateTopics, 2),
        (Step::CreatePartitions, 1),
        (Step::DeleteTopics, 1),
        (Step::AlterConfigs, 4),
        (Step::DescribeConfigs, 3),
        (Step::InitProducerId, 2),
        (Step::Transact, 16),
        (Step::DescribeTransactions, 2),
        (Step::DescribeProducers, 1),
        (Step::OffsetCommit, 5),
        (Step::OffsetFetch, 7),
        (Step::OffsetDelete, 1),
        (Step::Membership, 2),
        (Step::DescribeGroups, 2),
        (Step::DeleteGroups, 1),
    ];

    async fn on_placement(&mut self) -> Result<()> {
        self.learn_versions().await?;
        self.learn_placement().await?;
        self.await_leaders().await?;
        self.await_transaction_coordinators().await
    }

    async fn take(&mut self, step: Step) -> Result<()> {
        let step = if self.model.topics.is_empty() { Step::CreateTopics } else { step };
        let result = match step {
            Step::Produce => self.produce().await,
            Step::Fetch => self.fetch().await,
            Step::FetchWhileWriting => self.fetch_while_writing().await,
            Step::ListOffsets => self.list_offsets().await,
            Step::OffsetForLeaderEpoch => self.offset_for_leader_epoch().await,
            Step::DeleteRecords => self.delete_records().await,
            Step::Metadata => self.metadata().await,
            Step::DescribeTopicPartitions => self.describe_topic_partitions().await,
            Step::CreateTopics => self.create_topics().await,
            Step::CreatePartitions => self.create_partitions().await,
            Step::DeleteTopics => self.delete_topics().await,
            Step::AlterConfigs => self.alter_configs().await,
            Step::DescribeConfigs => self.describe_configs().await,
            Step::InitProducerId => self.init_producer().await,
            Step::Transact => self.transact().await,
            Step::DescribeTransactions => self.describe_transactions().await,
            Step::DescribeProducers => self.describe_producers().await,
            Step::OffsetCommit => self.commit_offsets().await,
            Step::OffsetFetch => self.fetch_offsets().await,
            Step::OffsetDelete => self.delete_offsets().await,
            Step::Membership => self.change_membership().await,
            Step::DescribeGroups => self.describe_groups().await,
            Step::DeleteGroups => self.delete_groups().await,
        };
        result.with_context(|| self.latest.clone())
    }

    async fn conclude(&mut self) -> Result<()> {
        self.read_everything().await.with_context(|| self.latest.clone())?;
        for group in GROUPS {
            self.fetch_offsets_of(group, None).await.with_context(|| self.latest.clone())?;
        }
        self.links.clear();
        Ok(())
    }
}

impl Client {
    pub(super) fn new(stage: &Stage, rng: SimRng) -> Self {
        Self {
            stage: stage.clone(),
            rng,
            model: Model::default(),
            versions: BTreeMap::new(),
            brokers: BTreeMap::new(),
            links: BTreeMap::new(),
            latest: String::new(),
        }
    }

    /// Draws a broker that leads a partition.
    fn draw_leader(&mut self) -> i32 {
        let leaders = self.model.logs().map(|(_, log)| log.leader);
        pick_from(&mut self.rng, leaders).expect("there is a topic")
    }

    /// Draws a topic, which usually exists.
    fn draw_topic(&mut self) -> &'static str {
        let existing = pick_from(&mut self.rng, self.model.topics.keys().copied());
        existing.filter(|_| self.rng.percent(85)).unwrap_or_else(|| self.rng.pick(&TOPICS))
    }

    /// Returns the id of a topic, or one that no topic has if it does not exist or if `is_stale`.
    fn id_of(&self, topic: &str, is_stale: bool) -> Uuid {
        let current = self.model.topics.get(topic).filter(|_| !is_stale).map(|topic| topic.id);
        let position = TOPICS.iter().position(|known| *known == topic).unwrap_or_default();
        let unused = Uuid::from_u64_pair(u64::MAX, position as u64);
        current.or(self.model.former_ids.get(topic).copied()).unwrap_or(unused)
    }

    /// Draws one or more distinct partitions that `broker` leads, or any partitions without one.
    /// Those of a topic are adjacent. If the request `may_fail`, some of them may not exist, or
    /// have another leader.
    fn draw_addresses(&mut self, broker: Option<i32>, by_id: bool, may_fail: bool) -> Vec<Address> {
        let may_fail = may_fail && self.rng.percent(20);
        let is_led = |leader| may_fail || broker.is_none_or(|broker| broker == leader);
        let led = self.model.logs().filter(|(_, log)| is_led(log.leader));
        let mut places = self.rng.shuffled(led.map(|(place, _)| place));
        places.truncate(self.rng.pick(&[1, 1, 2, 3, 8]));
        let other = (self.rng.pick(&TOPICS), self.rng.pick(&[-1, 0, 50]));
        if may_fail && !places.contains(&other) {
            places.push(other);
        }
        let topics = self.rng.shuffled(TOPICS.into_iter());
        places.sort_by_key(|(name, _)| topics.iter().position(|topic| topic == name));
        let stale = (may_fail && self.rng.percent(30)).then_some(other.0);
        let address = |(topic, index)| {
            let id = if by_id { self.id_of(topic, stale == Some(topic)) } else { Uuid::nil() };
            Address { topic, id, index }
        };
        places.into_iter().map(address).collect()
    }

    /// Draws the leader epoch that a client has for a partition: mostly none, or the right one.
    fn draw_epoch(&mut self, address: Address) -> i32 {
        let current = self.model.log(address).map_or(0, |log| log.epoch);
        match self.rng.percent(6) {
            true => current + self.rng.pick(&[-1, 1]),
            false => self.rng.pick(&[-1, current]),
        }
    }
}

/// Checks an error code against the errors that apply. Returns whether the request succeeded.
fn check_code(what: impl Debug, code: i16, errors: &[ResponseError]) -> Result<bool> {
    let found = ResponseError::try_from_code(code);
    let is_right = found.map_or(errors.is_empty(), |error| errors.contains(&error));
    ensure!(is_right, "{what:?} has the error {found:?}, but the model expects one of {errors:?}");
    Ok(found.is_none())
}

/// Builds the list of topics of a request from its partitions.
fn by_topic<P, T>(
    partitions: impl IntoIterator<Item = (Address, P)>,
    topic: impl Fn(Address, Vec<P>) -> T,
) -> Vec<T> {
    let mut topics: Vec<(Address, Vec<P>)> = Vec::new();
    for (address, partition) in partitions {
        match topics.last_mut() {
            Some((last, all)) if (last.topic, last.id) == (address.topic, address.id) => {
                all.push(partition);
            }
            _ => topics.push((address, vec![partition])),
        }
    }
    topics.into_iter().map(|(address, partitions)| topic(address, partitions)).collect()
}

/// The part of a response for one partition, with the name, id and number that it gives.
struct Answer<'a, P>(&'a TopicName, Uuid, i32, &'a P);

impl<'a, P> Answer<'a, P> {
    fn named(topic: &'a TopicName, index: i32, partition: &'a P) -> Self {
        Self(topic, Uuid::nil(), index, partition)
    }

    fn is_for(&self, address: Address) -> bool {
        (self.0, self.1, self.2) == (&address.name(), address.id, address.index)
    }
}

/// Returns the answer for each partition of a request, in the request's order.
fn match_up<'a, P>(
    addresses: &[Address],
    answers: impl Iterator<Item = Answer<'a, P>>,
) -> Result<Vec<&'a P>> {
    let answers = Vec::from_iter(answers);
    super::check_equal("the number of partitions", answers.len(), addresses.len())?;
    let find = |address: &Address| {
        let found = answers.iter().find(|answer| answer.is_for(*address));
        found.map(|answer| answer.3).with_context(|| format!("{address:?} has no answer"))
    };
    addresses.iter().map(find).collect()
}
