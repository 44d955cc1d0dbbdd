//! Atomic appends to one partition.
//!
//! The client names the partition, and the batch travels to its leader as one command. Validation,
//! schemas and quotas therefore accept or reject the whole batch before any of it is submitted.

use std::time::Duration;

use sprawl_core::broker::command::{AppendBatch, Appended, Command, PartitionCommand};
use sprawl_core::broker::log::{AppendOptions, Message, WriterSequence};
use sprawl_core::broker::origin_headers::remove_redrive_headers;
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::access::Action;
use sprawl_core::error::Refused;
use sprawl_core::ids::{KafkaProducer, NUMBER_MAX, Offset, TopicName};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::Messages;
use super::prepare::{check_metadata, check_ttl, parse_topic};
use crate::authorization::Need;
use crate::quotas::Write;
use crate::schemas::Incoming;
use crate::{Caller, ServiceError, response};

/// A batch as a client sent it.
pub struct NewBatch {
    /// The name of the topic.
    pub topic: TopicName,
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The messages, in order.
    pub messages: Vec<Message>,
    /// The options of each message.
    pub options: Vec<AppendOptions>,
    /// The writer, for fencing.
    pub writer: Option<WriterSequence>,
    /// The offset that the first message must get; otherwise the append fails.
    pub expected_offset: Option<u64>,
}

impl Messages<'_> {
    /// Validates a batch and stores it as a whole. An error means that none of it was stored,
    /// unless [`ServiceError::may_be_stored`] is true.
    pub async fn append(self, caller: &Caller, batch: NewBatch) -> Result<Appended, ServiceError> {
        let NewBatch { topic, partition, mut messages, mut options, writer, expected_offset } =
            batch;
        self.service.memory().check_for_publish()?;
        let topic = parse_topic(topic.as_str())?;
        self.service.access().authorize(caller, Need::Topics(Action::Publish, topic.as_str()))?;
        for (at, message) in messages.iter_mut().enumerate() {
            remove_redrive_headers(message.id.as_ref(), &mut message.headers);
            check_metadata(message)
                .and_then(|()| check_ttl(options[at].ttl))
                .map_err(|error| ServiceError::invalid(&format!("messages[{at}]"), error))?;
        }
        writer.iter().try_for_each(check_writer)?;
        let expected_offset = expected_offset.map(Offset::try_from).transpose();
        let expected_offset =
            expected_offset.map_err(|error| ServiceError::invalid("expected_offset", error))?;

        if options.iter().all(|options| *options == AppendOptions::default()) {
            options.clear();
        }
        let source = caller.share_key();
        let mut batch =
            AppendBatch { writer, expected_offset, options, ..AppendBatch::new(source, messages) };
        batch.validate_new().map_err(Refused::Append)?;

        let checks = self.service.schemas().schema_checks(Incoming::batch(&topic, &batch.messages));
        match self.service.schemas().run_schema_checks(checks).await.into_iter().next() {
            Some((at, ServiceError::Invalid(reason))) => {
                return Err(ServiceError::invalid(&format!("messages[{at}]"), reason));
            }
            Some((_, error)) => return Err(error),
            None => {}
        }

        self.service.await_first_level().await;
        // Nodes send no options to each other below this level.
        let current = self.service.view().level;
        if !batch.options.is_empty() && current < SAFE_DEFAULTS_LEVEL {
            return Err(Refused::FeatureLevel { needed: SAFE_DEFAULTS_LEVEL, current }.into());
        }
        let charge = self.service.quotas().charge_writes(
            caller,
            std::iter::once_with(|| Write::atomic(&topic, &batch.messages)),
        )?;
        let spans = self.service.trace_append(caller, &topic, partition, &mut batch.messages);
        let options = batch.options.clone();
        let result = self.submit_append(topic.clone(), partition, batch).await;
        spans.end_atomic(&result);
        self.service.quotas().settle_writes(charge, [result.as_ref().err()]);
        result.map_err(|error| self.name_undeliverable(&error, &topic, &options).unwrap_or(error))
    }

    /// Says which message of a batch would have expired before it was due, if that is the error.
    fn name_undeliverable(
        self,
        error: &ServiceError,
        topic: &TopicName,
        options: &[AppendOptions],
    ) -> Option<ServiceError> {
        if *error != ServiceError::Refused(Refused::ExpiresBeforeDue) {
            return None;
        }
        let view = self.service.view();
        let config = &view.topics.get(topic)?.config;
        options.iter().enumerate().find_map(|(at, options)| {
            let lifetime = options.lifetime_before_due(config)?.as_secs_f64();
            let reason = format!("{error}; it would be removed after {lifetime} s");
            Some(ServiceError::invalid(&format!("messages[{at}]"), reason))
        })
    }

    /// Submits a batch to the leader of a partition.
    pub(crate) async fn submit_append(
        self,
        topic: TopicName,
        partition: u32,
        batch: AppendBatch,
    ) -> Result<Appended, ServiceError> {
        let command =
            PartitionCommand { topic, partition, of: None, command: Command::Append(batch) };
        response::appended(
            self.service.request(Request::Command(command.into()), Duration::ZERO).await,
        )
    }
}

fn check_writer(writer: &WriterSequence) -> Result<(), ServiceError> {
    if writer.id.is_task_writer() || writer.id.as_str().starts_with(KafkaProducer::WRITER_PREFIX) {
        let reason = "names that start with '_' or 'kafka.' are reserved for the system";
        return Err(ServiceError::invalid("writer: id", reason));
    }
    if writer.epoch > NUMBER_MAX {
        let reason = format!("must be at most {NUMBER_MAX}, got {}", writer.epoch);
        return Err(ServiceError::invalid("writer: epoch", reason));
    }
    Ok(())
}
