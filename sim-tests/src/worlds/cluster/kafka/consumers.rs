//! The members of a group that uses the consumer protocol. They give up partitions slowly, leave,
//! vanish, and commit with old epochs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, GroupId,
    IncrementalAlterConfigsRequest,
};
use sprawl_core::tasks::groups::ConsumerHeartbeat;

use super::INPUT;
use super::assignments::Membership;
use super::client::{Client, Target};
use super::connection::{text, topic_name};
use super::members::commit_request;
use crate::invariants::kafka::{EVENTS, OUTPUTS, TABLE};
use crate::invariants::wording;
use crate::time::elapsed;

const GROUP: &str = "kafka-consumers";
const GROUP_RESOURCE: i8 = 32;
/// The session timeout, and the rebalance timeout.
const TIMEOUT_MS: i32 = 15_000;
/// The time after a heartbeat for which its response holds. A replaced coordinator may answer for
/// 5 s, and clocks drift.
const VALIDITY: Duration = Duration::from_secs(8);

/// A topic id and a partition number.
type Partition = (String, i32);

/// The slot of the member that consumes each partition, and the time until which it may.
pub(super) type Claims = BTreeMap<Partition, (u64, Duration)>;

/// One process of a consumer.
#[derive(Default)]
struct Consumer {
    id: String,
    instance: Option<String>,
    epoch: i32,
    previous_epoch: i32,
    owned: BTreeSet<Partition>,
    /// The latest epoch in which the member gave up a partition.
    revoked_in: Option<i32>,
    /// The epoch of the latest heartbeat that may still arrive. As in Kafka, the coordinator would
    /// take its partitions for current.
    unanswered: Option<i32>,
    /// The time until which the member cannot be removed.
    kept_until: Duration,
}

impl Consumer {
    fn heartbeat(&self) -> ConsumerGroupHeartbeatRequest {
        let owned = self.owned.iter().map(|(topic, number)| {
            let id = topic.parse().expect("a topic id");
            TopicPartitions::default().with_topic_id(id).with_partitions(vec![*number])
        });
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(&self.id))
            .with_instance_id(self.instance.as_deref().map(text))
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_subscribed_topic_names(Some([EVENTS, OUTPUTS, TABLE].map(topic_name).into()))
            .with_topic_partitions(Some(owned.collect()))
    }
}

impl Client {
    /// Runs one consumer after another. Those of slot 0 are static members.
    pub(super) async fn run_consumer(mut self, slot: u64) {
        self.is_kafka_4 = true;
        let config = AlterableConfig::default()
            .with_name(text("consumer.session.timeout.ms"))
            .with_value(Some(text(&TIMEOUT_MS.to_string())));
        let resource = AlterConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(text(GROUP))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        while self.next_round().await && self.attempt(&Target::Any, &request).await.is_none() {}
        while self.next_round().await {
            let id = format!("consumer-{slot}-{}", elapsed().as_millis());
            let instance = (slot == 0).then(|| "static".to_owned());
            let mut consumer = Consumer { id, instance, ..Consumer::default() };
            while self.next_round().await
                && !self.rng.percent(3)
                && self.beat(slot, &mut consumer).await
            {}
            self.release(slot, &BTreeSet::new());
            if self.rng.percent(90) {
                let epoch =
                    if slot == 0 { ConsumerHeartbeat::AWAY } else { ConsumerHeartbeat::LEAVE };
                self.attempt(&coordinator(), &consumer.heartbeat().with_member_epoch(epoch)).await;
            }
        }
    }

    /// Sends one heartbeat. Returns whether the consumer is still a member.
    async fn beat(&mut self, slot: u64, consumer: &mut Consumer) -> bool {
        let valid_until = elapsed() + VALIDITY;
        let response = self.call(&coordinator(), &consumer.heartbeat()).await;
        let error = response.as_ref().and_then(|it| ResponseError::try_from_code(it.error_code));
        match (response, error) {
            (Some(response), None) => self.on_assignment(slot, consumer, response, valid_until),
            (_, Some(error)) if !error.is_retriable() => {
                if error == ResponseError::UnknownMemberId && elapsed() < consumer.kept_until {
                    let detail = format!("{} was removed within its session", consumer.id);
                    self.shared.findings.violated("LiveMemberIsKept", detail);
                }
                return false;
            }
            _ => {
                consumer.unanswered = Some(consumer.epoch);
                self.release(slot, &BTreeSet::new());
            }
        }
        if let Some(generation) = consumer.revoked_in.take_if(|old| *old < consumer.epoch) {
            let stale = Membership { member: text(&consumer.id), instance: None, generation };
            if self
                .attempt(&coordinator(), &commit_request(GROUP, &stale, INPUT, 0))
                .await
                .is_some()
            {
                let detail = format!("{} committed in the epoch {generation}", consumer.id);
                self.shared.findings.violated("StaleEpochIsRefused", detail);
            }
        }
        true
    }

    fn on_assignment(
        &mut self,
        slot: u64,
        consumer: &mut Consumer,
        response: ConsumerGroupHeartbeatResponse,
        valid_until: Duration,
    ) {
        let mut assigned = BTreeSet::new();
        for topic in response.assignment.expect("a member has an assignment").topic_partitions {
            assigned.extend(
                topic.partitions.iter().map(|number| (topic.topic_id.to_string(), *number)),
            );
        }
        if consumer.owned.is_subset(&assigned) {
            consumer.kept_until = valid_until;
            consumer.owned.clone_from(&assigned);
        } else if self.rng.percent(40) {
            // A member that got the next epoch early may commit in it.
            consumer.revoked_in = consumer.unanswered.is_none().then_some(consumer.epoch);
            consumer.owned.clone_from(&assigned);
            self.release(slot, &assigned);
            self.shared.count("revocations", 1);
        }
        if consumer.epoch != response.member_epoch {
            consumer.previous_epoch = std::mem::replace(&mut consumer.epoch, response.member_epoch);
        }
        consumer
            .unanswered
            .take_if(|epoch| *epoch < consumer.previous_epoch && consumer.owned == assigned);
        if consumer.unanswered.is_some() || valid_until <= elapsed() {
            return;
        }
        for partition in assigned.intersection(&consumer.owned) {
            let before = self.shared.state().claims.insert(partition.clone(), (slot, valid_until));
            if let Some((other, _)) =
                before.filter(|(other, until)| *other != slot && elapsed() < *until)
            {
                let detail = format!(
                    "the consumers {other} and {slot} both have {}",
                    wording::topic_partition((&partition.0, partition.1))
                );
                self.shared.findings.violated("OneConsumerPerPartition", detail);
            }
        }
    }

    fn release(&self, slot: u64, kept: &BTreeSet<Partition>) {
        self.shared
            .state()
            .claims
            .retain(|partition, (own, _)| *own != slot || kept.contains(partition));
    }
}

fn coordinator() -> Target {
    Target::GroupCoordinator(GROUP.to_owned())
}
