//! `PublisherService`: single, batched and pipelined publishes.

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{self, BoxFuture};
use prost::Message;
use sprawl_core::broker::routing::BATCH_ITEMS_MAX;
use sprawl_core::cluster::access::Action;
use sprawl_proto::v1 as pb;
use sprawl_server_service::access::quota::MESSAGE_BYTES_MIN;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::messages::prepare::{NewMessage, PreparedMessage, Preparer};
use sprawl_server_service::messages::publish::{PublishOutcome, StoredAt};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tonic::Code;

use crate::call::{Call, Responses};
use crate::codec::{decode, encode};
use crate::error::{CallError, CallResult};
use crate::fields::optional_duration;
use crate::requests::{RawRequest, RequestReader};

/// The maximum number of headers in all messages of one request.
const REQUEST_HEADERS_MAX: usize = 200_000;
/// The maximum number of unanswered requests of a stream. At the limit, reading pauses.
const IN_FLIGHT_MAX: usize = 64;
/// The maximum size of the unanswered requests of a stream, unless one alone is larger.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

/// The results of a submitted batch. Dropping it does not cancel the batch.
type PendingResults = BoxFuture<'static, CallResult<Vec<pb::PublishResult>>>;

/// Any publish request, decoded only to count its messages. A `Vec<()>` takes no memory.
#[derive(Message)]
struct MessageCount {
    #[prost(message, repeated, tag = "1")]
    messages: Vec<()>,
}

/// Any publish request, decoded only to count its headers. The occurrences of a singular field
/// are merged, so `merged` has the headers of all messages.
#[derive(Message)]
struct HeaderCount {
    #[prost(message, optional, tag = "1")]
    merged: Option<Headers>,
}

#[derive(Message)]
struct Headers {
    #[prost(message, repeated, tag = "6")]
    headers: Vec<()>,
}

pub(crate) async fn single(call: Call, request: RawRequest) -> CallResult<Bytes> {
    let Call { service, caller, .. } = &call;
    check_counts(&request.bytes)?;
    let pb::PublishRequest { message } = decode(&request.bytes)?;
    let message = message.ok_or_else(|| CallError::invalid("message", "is required"))?;
    let message = prepare(&call, &mut service.messages().preparer(caller), message)?;
    let PublishOutcome { id, result, .. } = service.messages().publish(caller, message).await;
    let id = String::from(id);
    match result {
        Ok(StoredAt { partition, offset, duplicate }) => {
            Ok(encode(&pb::PublishResponse { id, partition, offset: offset.0, duplicate }))
        }
        Err(error) => Err(CallError::from(error).with_message_id(id)),
    }
}

pub(crate) async fn batch(call: Call, mut request: RawRequest) -> CallResult<Bytes> {
    let Call { service, caller, .. } = &call;
    let count = check_counts(&request.bytes)?;
    request.reservation.cover_messages(count)?;
    let pb::PublishBatchRequest { messages } = decode(&request.bytes)?;
    let (valid, rejections) = prepare_all(&call, messages);
    let outcomes = service.messages().publish_batch(caller, valid).await?;
    Ok(encode(&pb::PublishBatchResponse {
        results: merge(rejections, outcomes.into_iter().map(result)),
    }))
}

/// Serves `PublishStream`. Every submitted request is answered before the stream ends, so the
/// requests without a response were not stored, unless the call was interrupted.
pub(crate) async fn stream(
    call: Call,
    mut requests: RequestReader,
    responses: Responses,
) -> CallResult<()> {
    let window = Semaphore::new(IN_FLIGHT_BYTES_MAX);
    let (submitted, mut unanswered) = mpsc::channel(IN_FLIGHT_MAX);
    let submitting = async {
        let need = Need::AnyGrant(Action::Publish);
        let result = tokio::select! {
            biased;
            error = call.service.access().access_lost(&call.caller, need) => Err(error.into()),
            result = call.until_shutdown(submit_all(&call, &mut requests, &window, submitted)) => {
                result
            }
        };
        Ok(result)
    };
    let answering = async {
        while let Some((pending, _share)) = unanswered.recv().await {
            let results = pending.await?;
            responses.send(&pb::PublishStreamResponse { results }).await?;
        }
        Ok::<_, CallError>(())
    };
    future::try_join(submitting, answering).await?.0
}

/// Submits the requests of a stream in order. Cancel safe: a request is submitted and queued for
/// its response in one step.
async fn submit_all<'a>(
    call: &Call,
    requests: &mut RequestReader,
    window: &'a Semaphore,
    submitted: mpsc::Sender<(PendingResults, SemaphorePermit<'a>)>,
) -> CallResult<()> {
    loop {
        let slot = submitted.reserve().await.map_err(|_| CallError::cancelled())?;
        let Some(request) = requests.next().await? else { return Ok(()) };
        let count = check_counts(&request.bytes)?;
        let cost = request.bytes.len().max(count * MESSAGE_BYTES_MIN).min(IN_FLIGHT_BYTES_MAX);
        let share = window.acquire_many(cost as u32).await.expect("the window is never closed");
        slot.send((submit(call, request, count).await?, share));
    }
}

/// Enqueues one request of a stream. A rejection of the whole batch becomes that of each message.
async fn submit(call: &Call, mut request: RawRequest, count: usize) -> CallResult<PendingResults> {
    let covered = request.reservation.cover_messages(count);
    let pb::PublishStreamRequest { messages } = decode(&request.bytes)?;
    let (mut valid, rejections) = prepare_all(call, messages);
    if covered.is_ok() {
        call.service.messages().check_schemas(&mut valid).await;
    }
    let Call { service, caller, .. } = call.clone();
    let mut pending: PendingResults = Box::pin(async move {
        let _request = request;
        let outcomes = match covered {
            Ok(()) => service.messages().publish_batch(&caller, valid).await,
            Err(error) => Err(error),
        };
        Ok(match outcomes {
            Ok(outcomes) => merge(rejections, outcomes.into_iter().map(result)),
            Err(error) => merge(rejections, std::iter::repeat(failure(error.into()))),
        })
    });
    // The first poll enqueues the batch, and so fixes its order. A task then completes it, so that
    // a client that does not read its responses holds none of the request buffers.
    if let Some(results) = tokio::task::unconstrained(&mut pending).now_or_never() {
        return Ok(Box::pin(future::ready(results)));
    }
    let lost = |_| Err(CallError::interrupted(Code::Internal, "the publish was interrupted"));
    Ok(Box::pin(tokio::spawn(pending).map(move |joined| joined.unwrap_or_else(lost))))
}

/// Bounds the memory that a request takes once it is decoded. Returns the number of its messages.
fn check_counts(request: &Bytes) -> CallResult<usize> {
    let messages = decode::<MessageCount>(request)?.messages.len();
    if messages > BATCH_ITEMS_MAX {
        return Err(CallError::invalid("messages", format!("more than {BATCH_ITEMS_MAX}")));
    }
    let headers = decode::<HeaderCount>(request)?.merged.map_or(0, |all| all.headers.len());
    if headers > REQUEST_HEADERS_MAX {
        let reason = format!("more than {REQUEST_HEADERS_MAX} in one request");
        return Err(CallError::invalid("headers", reason));
    }
    Ok(messages)
}

fn prepare(
    call: &Call,
    preparer: &mut Preparer<'_>,
    message: pb::NewMessage,
) -> CallResult<PreparedMessage> {
    let message = NewMessage {
        topic: &message.topic,
        payload: message.payload,
        id: message.id,
        key: message.key,
        content_type: message.content_type,
        headers: message.headers.into_iter().collect(),
        ttl: optional_duration("ttl", message.ttl)?,
        delay: optional_duration("delay", message.delay)?.unwrap_or_default(),
        priority: message.priority.map(u64::from),
        producer: message.producer,
        sequence: message.sequence,
        expected_offset: message.expected_offset,
    };
    let message = message.scheduled(call.deliver_at.as_deref(), &call.service)?;
    Ok(preparer.prepare(message)?)
}

/// Returns the valid messages and, for every message, the reason if it was rejected.
fn prepare_all(
    call: &Call,
    messages: Vec<pb::NewMessage>,
) -> (Vec<PreparedMessage>, Vec<Option<CallError>>) {
    let mut valid = Vec::with_capacity(messages.len());
    let mut preparer = call.service.messages().preparer(&call.caller);
    let prepared = messages.into_iter().map(|message| prepare(call, &mut preparer, message));
    let rejections = prepared.map(|one| one.map(|message| valid.push(message)).err()).collect();
    (valid, rejections)
}

/// Returns a result for every message. `submitted` yields those of the valid ones.
fn merge(
    rejections: Vec<Option<CallError>>,
    mut submitted: impl Iterator<Item = pb::PublishResult>,
) -> Vec<pb::PublishResult> {
    let mut next = || submitted.next().expect("every submitted message has an outcome");
    rejections.into_iter().map(|rejection| rejection.map_or_else(&mut next, failure)).collect()
}

fn result(outcome: PublishOutcome) -> pb::PublishResult {
    let id = String::from(outcome.id);
    match outcome.result {
        Ok(StoredAt { partition, offset, duplicate }) => {
            let stored = pb::Stored::Yes.into();
            let offset = offset.0;
            pb::PublishResult { id, stored, partition, offset, duplicate, error: None }
        }
        Err(error) => pb::PublishResult { id, ..failure(error.into()) },
    }
}

fn failure(error: CallError) -> pb::PublishResult {
    let stored = if error.may_have_effect { pb::Stored::Unknown } else { pb::Stored::No };
    pb::PublishResult { stored: stored.into(), error: Some(error.into()), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(messages: usize, headers: usize) -> Bytes {
        let headers = (0..headers).map(|name| (name.to_string(), String::new())).collect();
        let message = pb::NewMessage { headers, ..Default::default() };
        encode(&pb::PublishBatchRequest { messages: vec![message; messages] })
    }

    #[test]
    fn messages_and_headers_are_counted_before_decoding() {
        assert_eq!(check_counts(&request(BATCH_ITEMS_MAX, 1)), Ok(BATCH_ITEMS_MAX));
        assert!(check_counts(&request(BATCH_ITEMS_MAX + 1, 0)).is_err());
        assert_eq!(check_counts(&request(REQUEST_HEADERS_MAX / 100, 100)), Ok(2_000));
        assert!(check_counts(&request(REQUEST_HEADERS_MAX / 100 + 1, 100)).is_err());
    }
}
