//! Describing transactions and producers, and aborting a transaction that has lost its coordinator.

use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, PartitionCommand};
use sprawl_core::broker::log::{ActiveProducer, MarkerKind, TransactionMarker};
use sprawl_core::broker::request::{LocalRequest, Request};
use sprawl_core::cluster::access::{Action, Operation, ResourceType};
use sprawl_core::cluster::metadata::View;
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::{KafkaProducer, SubscriptionId, TopicName};
use sprawl_core::tasks::transactions::{
    TRANSACTIONS_PARTITIONS, TransactionAction, TransactionRequest, TransactionSummary,
    transactions_topic,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, bad_reply};
use sprawl_server_service::{Caller, ServiceError, response};
use tokio::time::Instant;

use crate::Kafka;

impl Kafka {
    /// Describes a transactional id, if it exists.
    pub(crate) async fn describe_transaction(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<Option<TransactionSummary>, ServiceError> {
        let id = self.transactional_id(caller, id, Operation::Describe)?;
        let request = TransactionRequest { id, action: TransactionAction::Describe };
        Ok(self.summaries(|level| request.to_request(level)).await?.pop())
    }

    /// Lists the visible transactional ids that this broker coordinates.
    pub(crate) async fn list_transactions(
        &self,
        caller: &Caller,
    ) -> Result<Vec<TransactionSummary>, ServiceError> {
        let mut listed = Vec::new();
        for partition in 0..TRANSACTIONS_PARTITIONS {
            let broker = self.coordinator_broker(&transactions_topic(), partition);
            if broker.is_some_and(|broker| broker.disk == self.service.identity().disk) {
                listed.extend(self.transactions_of(partition).await?);
            }
        }
        listed.retain(|one| {
            let need = Need::Operation(
                Operation::Describe,
                ResourceType::TransactionalId,
                one.id.as_str(),
            );
            self.service.access().permits(caller, need)
        });
        Ok(listed)
    }

    /// Describes the producers of a partition of which this node has a replica.
    pub(crate) async fn describe_producers(
        &self,
        caller: &Caller,
        topic: &TopicName,
        number: u32,
    ) -> Result<Vec<ActiveProducer>, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        self.producers_of(topic, number).await
    }

    /// Aborts a transaction in one partition that this node leads. Refuses one that a coordinator
    /// still runs, because that could commit it in its other partitions.
    pub(crate) async fn abort_hanging(
        &self,
        caller: &Caller,
        topic: &TopicName,
        number: u32,
        producer: KafkaProducer,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::on_cluster(Operation::Alter))?;
        // A follower also describes producers, but may not know the latest.
        self.bounds_of(topic, number).await?;
        let mut all = self.producers_of(topic, number).await?.into_iter();
        let found = all.find(|one| one.producer.id == producer.id && one.transaction.is_open);
        let Some(found) = found else { return Ok(()) };
        if found.producer != producer {
            let epoch = producer.epoch.into();
            let current = found.producer.epoch.into();
            return Err(Refused::Append(AppendError::WriterFenced { epoch, current }).into());
        }
        for partition in 0..TRANSACTIONS_PARTITIONS {
            let known = self.transactions_of(partition).await?;
            if known.iter().any(|one| one.producer.id == producer.id && one.is_active) {
                return Err(Refused::Append(AppendError::TransactionState).into());
            }
        }
        let marker = TransactionMarker {
            producer,
            number: found.transaction.number,
            kind: MarkerKind::Abort,
        };
        let build = |_: &View| {
            Ok(Request::Command(Box::new(PartitionCommand {
                topic: topic.clone(),
                partition: number,
                of: None,
                command: Command::Marker { marker, peer: None },
            })))
        };
        let result = self
            .service
            .groups()
            .run_command(Instant::now() + CHANGE_WAIT, &build, |_| Ok(()))
            .await;
        let detail = Some(format!("partition {number}, producer {}", producer.id));
        self.audit_topic_change(caller, "WriteTxnMarkers", topic, detail, &result);
        result
    }

    async fn producers_of(
        &self,
        topic: &TopicName,
        number: u32,
    ) -> Result<Vec<ActiveProducer>, ServiceError> {
        let found = self.service.view().partition_number(topic, number).map(|found| found.id);
        let Some(id) = found.filter(|_| !topic.is_internal()) else {
            return Err(Refused::NoPartition(topic.clone(), number).into());
        };
        let request = LocalRequest::Producers(id);
        let response = response::command(self.service.submit_local(request, Duration::ZERO).await)?;
        if let CommandResponse::Producers(all) = response { Ok(all) } else { Err(bad_reply()) }
    }

    async fn transactions_of(
        &self,
        partition: u32,
    ) -> Result<Vec<TransactionSummary>, ServiceError> {
        let mut all: Vec<TransactionSummary> = Vec::new();
        loop {
            let after: Option<SubscriptionId> = all.last().map(|last| last.id.clone());
            let listing = |level| TransactionRequest::listing(partition, after.clone(), level);
            let page = self.summaries(listing).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    async fn summaries(
        &self,
        request: impl Fn(u32) -> Request + Sync,
    ) -> Result<Vec<TransactionSummary>, ServiceError> {
        let exists = |view: &View| view.topics.contains_key(&transactions_topic());
        if !exists(&self.service.view()) {
            self.service.catch_up_view().await;
            if !exists(&self.service.view()) {
                return Ok(Vec::new());
            }
        }
        let decode = |response| {
            let CommandResponse::Task(reply) = response else { return Err(bad_reply()) };
            reply.decode().map_err(|_| bad_reply())
        };
        self.service
            .groups()
            .run_command(
                Instant::now() + CHANGE_WAIT,
                &|view: &View| Ok(request(view.level)),
                decode,
            )
            .await
    }
}
