//! The unary methods of `ConsumerService`: pull, settlement and fetch.

use std::time::Duration;

use sprawl_core::broker::request::FetchFrom;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_proto::v1 as pb;
use sprawl_proto::v1::fetch_request::Start;
use sprawl_server_service::WAIT_MAX;
use sprawl_server_service::messages::fetch::FetchRequest;
use sprawl_server_service::messages::settle::SettleRequest;

use crate::call::Call;
use crate::error::CallResult;
use crate::fields::{self, optional_duration};
use crate::message;

/// The maximum number of messages of a read that does not give one.
const COUNT_DEFAULT: usize = 100;

pub(crate) async fn pull(call: &Call, request: pb::PullRequest) -> CallResult<pb::PullResponse> {
    let id = fields::consumer("subscription", &request.subscription)?;
    let count_max = count_max(request.max);
    let wait = wait(call, request.wait)?;
    let prefetch = call.prefetch.unwrap_or(false);
    let deliveries =
        call.service.messages().pull(&call.caller, &id, count_max, wait, prefetch).await?;
    let mut messages = message::delivered(&deliveries)?;
    let fitting = message::count_fitting(&messages);
    if fitting < messages.len() {
        messages.truncate(fitting);
        // The omitted messages are leased already. Without a release, no consumer would get them
        // until their leases expire.
        let rest = deliveries.messages[fitting..].iter().map(|one| one.token).collect();
        call.service.messages().release(&id, rest).await;
    }
    Ok(pb::PullResponse { messages, generation: deliveries.generation.map(|one| one.0) })
}

pub(crate) async fn ack(call: &Call, request: pb::AckRequest) -> CallResult<pb::AckResponse> {
    let settlement = SettleRequest::ack(&request.tokens)?;
    let (accepted, expired) = settle(call, &request.subscription, settlement).await?;
    Ok(pb::AckResponse { accepted, expired })
}

pub(crate) async fn nack(call: &Call, request: pb::NackRequest) -> CallResult<pb::NackResponse> {
    let delay = optional_duration("delay", request.delay)?;
    let settlement = SettleRequest::nack(&request.tokens, delay, request.dead_letter)?;
    let settlement = settlement.with_error(call.handler_error.as_deref());
    let (accepted, expired) = settle(call, &request.subscription, settlement).await?;
    Ok(pb::NackResponse { accepted, expired })
}

pub(crate) async fn release(
    call: &Call,
    request: pb::ReleaseRequest,
) -> CallResult<pb::ReleaseResponse> {
    let settlement = SettleRequest::release(&request.tokens)?;
    let (accepted, expired) = settle(call, &request.subscription, settlement).await?;
    Ok(pb::ReleaseResponse { accepted, expired })
}

pub(crate) async fn extend(
    call: &Call,
    request: pb::ExtendRequest,
) -> CallResult<pb::ExtendResponse> {
    let settlement = SettleRequest::extend(&request.tokens, optional_duration("by", request.by)?)?;
    let (accepted, expired) = settle(call, &request.subscription, settlement).await?;
    Ok(pb::ExtendResponse { accepted, expired })
}

pub(crate) async fn fetch(call: &Call, request: pb::FetchRequest) -> CallResult<pb::FetchResponse> {
    let topic: TopicName = fields::topic(call, &request.topic)?;
    let from = match request.start {
        None => FetchFrom::offset(Offset(0)),
        Some(Start::Offset(offset)) => FetchFrom::offset(fields::offset("offset", offset)?),
        Some(Start::At(at)) => FetchFrom::Time(fields::time("at", at)?),
    };
    let read = FetchRequest {
        topic: topic.clone(),
        partition: request.partition,
        from,
        partition_id: request.partition_id,
        count_max: count_max(request.max),
        wait: wait(call, request.wait)?,
    };
    let page = call.service.messages().fetch(&call.caller, read).await?;
    call.service.monitoring().count_fetched(page.partition_id, &page.records);
    let messages = page.records.iter().map(|one| message::fetched(&topic, page.partition, one));
    let mut messages: Vec<_> = messages.collect::<Result<_, _>>()?;
    let fitting = message::count_fitting(&messages);
    // If the response cannot hold the page, the client must continue at the first omitted message.
    let next_offset = messages.get(fitting).map_or(page.next.0, |omitted| omitted.offset);
    messages.truncate(fitting);
    Ok(pb::FetchResponse {
        messages,
        partition_id: page.partition_id.0,
        next_offset,
        start_offset: page.start.0,
        end_offset: page.end.0,
    })
}

/// Returns the number of accepted tokens, and the expired ones.
async fn settle(call: &Call, id: &str, request: SettleRequest) -> CallResult<(u32, Vec<String>)> {
    let id = fields::consumer("subscription", id)?;
    let outcome = call.service.messages().settle(&call.caller, &id, request).await?;
    Ok((outcome.accepted, fields::texts(outcome.expired)))
}

fn count_max(given: u32) -> usize {
    if given == 0 { COUNT_DEFAULT } else { given as usize }
}

fn wait(call: &Call, given: Option<prost_types::Duration>) -> CallResult<Duration> {
    let wait = optional_duration("wait", given)?.unwrap_or_default();
    // The service rejects a wait beyond the limit, whatever the deadline is.
    Ok(if wait > WAIT_MAX { wait } else { call.limit_wait(wait) })
}
