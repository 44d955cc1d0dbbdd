//! Transactions of Kafka producers. Any node forwards the requests to the coordinator.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::command::CommandResponse;
use sprawl_core::cluster::access::{Action, Operation, ResourceType};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::Routing;
use sprawl_core::error::Refused;
use sprawl_core::ids::{KafkaProducer, NUMBER_MAX, SubscriptionId, TopicName};
use sprawl_core::tasks::groups::escape_name;
use sprawl_core::tasks::transactions::{
    InitProducer, Outcome, Participant, TransactionAction, TransactionError, TransactionReply,
    TransactionRequest, transactions_topic, transactions_topic_config,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, bad_reply};
use sprawl_server_service::topics::check_not_reserved;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::Instant;

use super::brokers::Broker;
use crate::Kafka;

/// A transactional id that the caller may use, in its escaped form.
#[derive(Debug)]
pub(crate) struct AuthorizedId(SubscriptionId);

impl Kafka {
    /// Checks that the caller may use a transactional id. The `groups` patterns of a grant apply.
    pub(crate) fn authorize_transactional_id(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<AuthorizedId, ServiceError> {
        self.transactional_id(caller, id, Operation::Write).map(AuthorizedId)
    }

    /// Escapes a transactional id on which the caller may perform an operation.
    pub(super) fn transactional_id(
        &self,
        caller: &Caller,
        id: &str,
        operation: Operation,
    ) -> Result<SubscriptionId, ServiceError> {
        let invalid = || ServiceError::invalid("transactional id", "is empty or too long");
        let id = escape_name(id).ok_or_else(invalid)?;
        let need = Need::Operation(operation, ResourceType::TransactionalId, id.as_str());
        self.service.access().authorize(caller, need)?;
        Ok(id)
    }

    /// Returns the broker to which a producer sends the requests for a transactional id.
    pub(crate) fn transaction_coordinator(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<Option<Broker>, ServiceError> {
        let id = self.transactional_id(caller, id, Operation::Describe)?;
        Ok(self.coordinator_broker(&transactions_topic(), TransactionRequest::partition_of(&id)))
    }

    /// Gives a transactional id its next epoch. `current` is the identity of a running producer.
    pub(crate) async fn init_transactions(
        &self,
        id: AuthorizedId,
        timeout: Duration,
        current: Option<KafkaProducer>,
    ) -> Result<TransactionReply, ServiceError> {
        let init = InitProducer {
            timeout,
            current,
            fresh_id: self.service.random_number() & NUMBER_MAX,
            nonce: self.service.random_number(),
        };
        self.call_transaction_coordinator(id, TransactionAction::Init(init)).await
    }

    /// Finds a partition to which the caller may publish.
    pub(crate) fn partition_participant(
        &self,
        caller: &Caller,
        view: &View,
        topic: TopicName,
        number: u32,
    ) -> Result<Participant, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Publish, topic.as_str()))?;
        check_not_reserved(caller.protocol, &topic)?;
        match view.partition_number(&topic, number) {
            Some(partition) if !topic.is_internal() => {
                Ok(Participant::Partition { id: partition.id, topic, number })
            }
            Some(_) | None => Err(Refused::NoPartition(topic, number).into()),
        }
    }

    /// Finds a group in which the caller may consume, and creates it if it is missing.
    pub(crate) async fn group_participant(
        &self,
        caller: &Caller,
        group: &str,
    ) -> Result<Participant, ServiceError> {
        let group = self.ensure_kafka_group(caller, group, &[]).await?;
        Ok(Participant::Group { id: group.id.clone(), created: group.created })
    }

    /// Adds participants to the producer's transaction, and begins one if none is open.
    pub(crate) async fn add_to_transaction(
        &self,
        id: AuthorizedId,
        producer: KafkaProducer,
        participants: BTreeSet<Participant>,
    ) -> Result<TransactionReply, ServiceError> {
        let name = id.0.clone();
        let action = TransactionAction::Add(producer, participants);
        let reply = self.call_transaction_coordinator(id, action).await?;
        if reply == TransactionReply::Refused(TransactionError::TooManyParticipants) {
            let reason = "a transaction has too many partitions; commit more often";
            self.service.report_kafka_too_large(format!("transactional id {name}"), reason);
        }
        Ok(reply)
    }

    /// Commits or aborts the producer's transaction.
    pub(crate) async fn end_transaction(
        &self,
        id: AuthorizedId,
        producer: KafkaProducer,
        outcome: Outcome,
        ends_epoch: bool,
    ) -> Result<TransactionReply, ServiceError> {
        let action = if ends_epoch {
            TransactionAction::EndEpoch(
                producer,
                outcome,
                self.service.random_number() & NUMBER_MAX,
            )
        } else {
            TransactionAction::End(producer, outcome)
        };
        self.call_transaction_coordinator(id, action).await
    }

    async fn call_transaction_coordinator(
        &self,
        AuthorizedId(id): AuthorizedId,
        action: TransactionAction,
    ) -> Result<TransactionReply, ServiceError> {
        self.ensure_transactions_topic().await?;
        let request = TransactionRequest { id, action };
        let build = |view: &View| Ok(request.to_request(view.level));
        self.service
            .groups()
            .run_command(Instant::now() + CHANGE_WAIT, &build, coordinator_reply)
            .await
    }

    /// Creates the coordinators' topic on first use, so that other clusters do not pay for it.
    async fn ensure_transactions_topic(&self) -> Result<(), ServiceError> {
        let view = self.view_with(&[]).await;
        let name = transactions_topic();
        if view.topics.contains_key(&name) {
            return Ok(());
        }
        let config = transactions_topic_config();
        match self
            .service
            .change_metadata(ControlRequest::CreateTopic {
                name,
                config,
                routing: Routing::Range,
                basis: None,
            })
            .await
        {
            Err(ServiceError::Refused(Refused::TopicExists(_))) => Ok(()),
            result => result,
        }
    }
}

fn coordinator_reply(response: CommandResponse) -> Result<TransactionReply, ServiceError> {
    let CommandResponse::Task(reply) = response else { return Err(bad_reply()) };
    reply.decode::<TransactionReply>().map_err(|_| bad_reply())
}
