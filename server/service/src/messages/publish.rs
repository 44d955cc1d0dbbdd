//! Publishes [prepared](super::prepare) messages: checks their topics' schemas, charges the
//! caller's quotas, and puts them in the inbox of a shard, usually the one of their partition. From
//! there the core routes them to the partition's leader, whose admission queue is the only place
//! where they wait for their turn.
//!
//! Success means that the message is stored with its topic's durability. An error means that it is
//! not stored, unless [`ServiceError::may_be_stored`] is true: a timeout ends only the wait, and
//! does not take the message back from the shard.

use sprawl_core::broker::log::PublishRequest;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::broker::routing::BATCH_ITEMS_MAX;
use sprawl_core::error::Refused;
use sprawl_core::ids::{MessageId, TopicName};
use sprawl_core::zoo::is_planted;

use super::Messages;
use super::lanes::Unresolved;
use super::prepare::PreparedMessage;
use super::tombstones::Tombstone;
use crate::quotas::{Write, WriteCharge};
pub use crate::response::StoredAt;
use crate::schemas::Incoming;
use crate::spans::PublishSpans;
use crate::{Caller, ServiceError, response};

/// The result of publishing one message.
pub struct PublishOutcome {
    /// The message's id.
    pub id: MessageId,
    /// The name of the topic.
    pub topic: TopicName,
    /// The position of the stored message, or the error.
    pub result: Result<StoredAt, ServiceError>,
}

/// The work that remains once submitted messages have their responses.
struct Submission {
    charge: WriteCharge,
    spans: PublishSpans,
    tombstones: Vec<Tombstone>,
    unresolved: Unresolved,
}

impl Messages<'_> {
    /// Checks payloads against the schemas that their topics require. Publishing does this too, and
    /// reports the result. A front end that orders submissions calls it first, because it may wait.
    pub async fn check_schemas(self, messages: &mut [PreparedMessage]) {
        let checks = {
            let unchecked =
                messages.iter().enumerate().filter(|(_, one)| one.schema_check.is_none());
            self.service
                .schemas()
                .schema_checks(unchecked.map(|(at, one)| (at, Incoming::published(&one.request))))
        };
        for (at, error) in self.service.schemas().run_schema_checks(checks).await {
            messages[at].schema_check = Some(Err(Box::new(error)));
        }
        for message in messages {
            message.schema_check.get_or_insert(Ok(()));
        }
    }

    /// Stores one message. After [`check_schemas`](Self::check_schemas), the message is enqueued
    /// when the future is first polled.
    pub fn publish(
        self,
        caller: &Caller,
        mut message: PreparedMessage,
    ) -> impl Future<Output = PublishOutcome> {
        let id = message.request.id().clone();
        let topic = message.request.topic.clone();
        // The future of an `async fn` would have room for the message twice.
        async move {
            if message.schema_check.is_none() {
                self.check_schemas(std::slice::from_mut(&mut message)).await;
            }
            // Nothing may wait between the schema check and the submission. Front ends rely on
            // that to enqueue the messages of a connection in order.
            let (response, submission) = match self.submit(caller, message) {
                Ok(submitted) => submitted,
                Err(error) => return PublishOutcome { id, topic, result: Err(error) },
            };
            let mut result = response::published(response.await);
            if is_planted("memory-refusal-follows-the-write") {
                result = self.service.memory().check_for_publish().and(result);
            }
            self.finish(submission, std::slice::from_mut(&mut result)).await;
            PublishOutcome { id, topic, result }
        }
    }

    /// Stores each message independently, and returns the outcomes in the same order. After
    /// [`check_schemas`](Self::check_schemas), they are enqueued when the future is first polled.
    pub async fn publish_batch(
        self,
        caller: &Caller,
        mut messages: Vec<PreparedMessage>,
    ) -> Result<Vec<PublishOutcome>, ServiceError> {
        if messages.len() > BATCH_ITEMS_MAX {
            return Err(ServiceError::invalid("messages", format!("more than {BATCH_ITEMS_MAX}")));
        }
        self.service.memory().check_for_publish()?;
        self.check_schemas(&mut messages).await;

        let valid = messages.iter().filter(|one| matches!(one.schema_check, Some(Ok(()))));
        let writes = valid.map(|one| Write::publish(&one.request));
        let charge = self.service.quotas().charge_publishes(caller, messages.len(), writes)?;

        // A rejected message is not submitted, but keeps its place in the outcomes.
        let mut checked = Vec::with_capacity(messages.len());
        let mut requests = Vec::with_capacity(messages.len());
        let mut unresolved = Unresolved::default();
        for PreparedMessage { request, generated, schema_check } in messages {
            let over_quota = || charge.rejection_of(&request.topic).cloned().map(Box::new);
            let rejection = schema_check.and_then(Result::err).or_else(over_quota);
            let is_rejected = rejection.is_some();
            let has_sequence = request.message.sequence.is_some();
            checked.push((request.id().clone(), request.topic.clone(), has_sequence, rejection));
            if !is_rejected {
                requests.push(request);
                unresolved.push(generated);
            }
        }

        let submission = self.begin(caller, &mut requests, charge, unresolved);
        let responses = self.service.submit_batch(requests).await;
        let mut results: Vec<_> = responses.into_iter().map(response::published).collect();
        self.finish(submission, &mut results).await;

        let mut results = results.into_iter();
        let outcomes = checked.into_iter().map(|(id, topic, has_sequence, rejection)| {
            let result = match rejection {
                Some(error) => Err(*error),
                None => results.next().expect("every message has a result"),
            };
            let result = result.map_err(|error| match error {
                ServiceError::Refused(Refused::NumberPassed { number, newest })
                    if !has_sequence =>
                {
                    ServiceError::LaneMovedOn { number, newest }
                }
                other => other,
            });
            PublishOutcome { id, topic, result }
        });
        Ok(outcomes.collect())
    }

    /// Enqueues a single message whose schema has been checked.
    fn submit(
        self,
        caller: &Caller,
        PreparedMessage { mut request, generated, schema_check }: PreparedMessage,
    ) -> Result<(impl Future<Output = Response> + use<>, Submission), ServiceError> {
        if !is_planted("memory-refusal-follows-the-write") {
            self.service.memory().check_for_publish()?;
        }
        if let Some(Err(error)) = schema_check {
            return Err(*error);
        }
        // Charging first keeps concurrent publishes from all spending the same remaining quota.
        let write = std::iter::once_with(|| Write::publish(&request));
        let charge = self.service.quotas().charge_writes(caller, write)?;
        let mut unresolved = Unresolved::default();
        unresolved.push(generated);
        let submission = self.begin(caller, std::slice::from_mut(&mut request), charge, unresolved);
        Ok((self.service.submit(Request::Publish(request)), submission))
    }

    fn begin(
        self,
        caller: &Caller,
        requests: &mut [PublishRequest],
        charge: WriteCharge,
        unresolved: Unresolved,
    ) -> Submission {
        let spans = self.service.trace_publishes(caller, requests);
        let tombstones = self.service.tombstones().tombstones_among(requests);
        Submission { charge, spans, tombstones, unresolved }
    }

    async fn finish(self, submission: Submission, results: &mut [Result<StoredAt, ServiceError>]) {
        if !submission.tombstones.is_empty() {
            // Boxed, so that the future of an ordinary publish stays small.
            Box::pin(self.service.tombstones().copy_tombstones(submission.tombstones, results))
                .await;
        }
        submission.spans.end(results);
        let errors = results.iter().map(|result| result.as_ref().err());
        submission.unresolved.resolve(errors.clone().flatten());
        self.service.quotas().settle_writes(submission.charge, errors);
    }
}
