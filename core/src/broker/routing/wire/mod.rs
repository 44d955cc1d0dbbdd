//! The wire format of requests and responses that are forwarded between nodes.
//!
//! ```text
//! 0            4        4 + n
//! n, 4 bytes   a frame  payloads or records, concatenated
//! ```
//!
//! The frame holds the length of each payload or record. They bypass the codec, and are sliced out
//! of the received buffer without a copy.

mod error;
mod level;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::{BATCH_ITEMS_MAX, Routed};
use crate::broker::command::{CommandResponse, PartitionCommand};
use crate::broker::log::{
    Draft, Envelope, PublishOptions, PublishRequest, RECORD_BYTES_MAX, Record,
};
use crate::broker::request::{
    AckToken, Delivered, FetchFrom, FetchOptions, PrefetchOptions, Request, Response, Settlement,
    StreamId,
};
use crate::broker::rpc::{Hops, PeerRequest, PeerResponse, RouteHint};
use crate::cluster::dht::Route;
use crate::cluster::subscription::Filter;
use crate::ids::{
    Epoch, MessageId, Offset, PartitionId, Priority, Source, SubscriptionId, TopicName,
};
use crate::time::WallTime;
use crate::wire;
use crate::wire::BadFrame;
use crate::zoo::is_planted;
use error::WireError;

/// The maximum size of a request or response between nodes, in bytes. It fits an almost full
/// delivery, one more message of the maximum size, and their metadata.
pub const CALL_BYTES_MAX: usize = 80 << 20;
/// The maximum approximate size of the messages in one request, in bytes.
pub(super) const MESSAGES_BYTES_MAX: usize = 72 << 20;
/// The maximum size of the envelopes in one request, which pass through the codec.
pub(super) const ENVELOPES_BYTES_MAX: usize = 32 << 20;
/// The cap on any wait time received from another node.
const WAIT_MAX: Duration = Duration::from_secs(3_600 * 24 * 366);
/// The longest nack delay or lease extension in a valid request: far above what clients may ask.
const SETTLE_DURATION_MAX: Duration = Duration::from_secs(3_600 * 24 * 366 * 1_000);

const _: () = {
    assert!(MESSAGES_BYTES_MAX > RECORD_BYTES_MAX && MESSAGES_BYTES_MAX < CALL_BYTES_MAX);
    assert!(ENVELOPES_BYTES_MAX * 2 <= wire::FRAME_BYTES_MAX);
};

#[derive(Serialize, Deserialize)]
struct RequestFrame {
    left: u8,
    taken: u8,
    lasts: Duration,
    leader_epochs: Vec<(PartitionId, Epoch)>,
    request: RequestHead,
}

#[derive(Serialize, Deserialize)]
enum RequestHead {
    Publish(WireMessage),
    Batch(Vec<WireMessage>),
    Fetch { topic: TopicName, partition: u32, from: WireFetchFrom, count_max: u32, wait: Duration },
    Trim { topic: TopicName, partition: u32, below: Offset },
    Pull { subscription: SubscriptionId, count_max: u32 },
    Settle { subscription: SubscriptionId, tokens: Vec<WireToken>, settlement: WireSettlement },
    Await { subscription: SubscriptionId, lasts: Duration },
    Command(Box<PartitionCommand>),
    PullAfter { subscription: SubscriptionId, count_max: u32, received: Vec<WireToken> },
    Prefetch(SubscriptionId, u32, Vec<WireToken>, PrefetchOptions),
    AwaitTurn { subscription: SubscriptionId, lasts: Duration, waited: Duration },
}

/// A message without its payload.
#[derive(Serialize, Deserialize)]
struct WireMessage {
    /// An opaque number that identifies the client's address.
    source: u64,
    topic: TopicName,
    envelope: Envelope,
    ttl: Option<Duration>,
    delay: Duration,
    priority: u8,
    expected: Option<Offset>,
    payload_bytes: u32,
}

#[derive(Serialize, Deserialize)]
enum WireFetchFrom {
    Offset(Offset),
    Time(WallTime),
    Id(MessageId),
    Packs(Offset),
    Matching(Offset, Vec<Filter>),
    Ordered(Offset, u32, bool, Option<Vec<Filter>>),
    Delayed(Offset),
}

impl WireFetchFrom {
    fn of(from: &FetchFrom) -> Self {
        let (offset, options) = match from {
            FetchFrom::Offset(offset, options) => (*offset, options),
            FetchFrom::Time(at) => return Self::Time(*at),
            FetchFrom::Id(id) => return Self::Id(id.clone()),
        };
        let filters = options.filters.as_deref().map(Vec::from);
        match (options.donors, filters) {
            _ if options.includes_carried => Self::Delayed(offset),
            (Some(donors), filters) => Self::Ordered(offset, donors, options.keeps_packs, filters),
            (None, Some(filters)) => Self::Matching(offset, filters),
            (None, None) if options.keeps_packs => Self::Packs(offset),
            (None, None) => Self::Offset(offset),
        }
    }

    fn decode(self) -> FetchFrom {
        let plain = FetchOptions::default();
        match self {
            Self::Offset(offset) => FetchFrom::offset(offset),
            Self::Packs(offset) => FetchFrom::packs(offset),
            Self::Matching(offset, all) => FetchFrom::matching(offset, all.into()),
            Self::Time(at) => FetchFrom::Time(at),
            Self::Delayed(offset) => {
                FetchFrom::Offset(offset, FetchOptions { includes_carried: true, ..plain })
            }
            Self::Id(id) => FetchFrom::Id(id),
            Self::Ordered(offset, donors, keeps_packs, filters) => {
                let donors = Some(donors);
                let filters = filters.map(Into::into);
                FetchFrom::Offset(offset, FetchOptions { keeps_packs, filters, donors, ..plain })
            }
        }
    }
}

#[derive(Serialize, Deserialize)]
struct WireToken {
    partition: PartitionId,
    offset: Offset,
    attempt: u32,
}

#[derive(Serialize, Deserialize)]
enum WireSettlement {
    Ack,
    Nack { delay: Option<Duration>, dead_letter: bool },
    Extend { by: Option<Duration> },
    Release,
    Probe(StreamId),
    Disconnect(StreamId),
}

#[derive(Serialize, Deserialize)]
struct ResponseFrame {
    routes: Vec<(TopicName, u32, Route)>,
    response: ResponseHead,
}

#[derive(Serialize, Deserialize)]
enum ResponseHead {
    Published { partition: u32, offset: Offset, duplicate: bool },
    Batch(Vec<WireOutcome>),
    Fetched { of: PartitionId, number: u32, records: Vec<u32>, place: (Offset, Offset, Offset) },
    Trimmed { start: Offset },
    Pulled(Vec<WireDelivery>),
    Settled { count: u32, expired: Vec<WireToken> },
    Available(bool),
    Refused(WireError),
    Unknown,
    Command(Box<CommandResponse>),
}

/// The outcome of one message of a batch.
#[derive(Serialize, Deserialize)]
enum WireOutcome {
    Published { partition: u32, offset: Offset, duplicate: bool },
    Refused(WireError),
    Unknown,
}

#[derive(Serialize, Deserialize)]
struct WireDelivery {
    topic: TopicName,
    partition: u32,
    token: WireToken,
    record_bytes: u32,
}

/// The unread bytes after a frame.
struct Payloads(Bytes);

impl Payloads {
    fn take(&mut self, bytes: u32) -> Result<Bytes, BadFrame> {
        let bytes = bytes as usize;
        if bytes > self.0.len() {
            return Err(malformed("the body is shorter than its declared lengths"));
        }
        Ok(self.0.split_to(bytes))
    }
}

fn malformed(reason: &str) -> BadFrame {
    BadFrame::Malformed(reason.to_owned())
}

fn encode_frame<T: Serialize>(head: &T, rest: &[&Bytes]) -> Bytes {
    let mut bytes = vec![0; 4];
    wire::encode_into(head, &mut bytes);
    let length = u32::try_from(bytes.len() - 4).expect("a frame is shorter than 4 GiB");
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    bytes.reserve_exact(rest.iter().map(|part| part.len()).sum());
    rest.iter().for_each(|part| bytes.put_slice(part));
    bytes.into()
}

fn decode_frame<T: serde::de::DeserializeOwned>(
    mut bytes: Bytes,
) -> Result<(T, Payloads), BadFrame> {
    if bytes.len() < 4 {
        return Err(BadFrame::Empty);
    }
    let mut rest = Payloads(bytes.split_off(4));
    let head = rest.take(bytes.get_u32_le())?;
    Ok((wire::decode(&head)?, rest))
}

/// Encodes a request to another node.
///
/// # Panics
///
/// Panics on `Request::Describe` and `Request::Local`, which are never forwarded.
#[must_use]
pub fn encode_request(peer_request: &PeerRequest) -> Bytes {
    let (head, rest) = split_request(peer_request);
    encode_frame(&head, &rest)
}

/// Splits a request into its frame and the payloads that follow it.
fn split_request(peer_request: &PeerRequest) -> (RequestFrame, Vec<&Bytes>) {
    let PeerRequest { hops, lasts, leader_epochs, request } = peer_request;
    let mut rest = Vec::new();
    let request = match &**request {
        Request::Publish(submission) => RequestHead::Publish(split_message(submission, &mut rest)),
        Request::PublishBatch(items, _) => {
            RequestHead::Batch(items.iter().map(|item| split_message(item, &mut rest)).collect())
        }
        Request::Fetch { topic, partition, from, count_max, wait } => {
            let from = WireFetchFrom::of(from);
            let topic = topic.clone();
            let partition = *partition;
            let wait = *wait;
            RequestHead::Fetch {
                topic,
                partition,
                from,
                count_max: saturating_u32(*count_max),
                wait,
            }
        }
        Request::Trim { topic, partition, below } => {
            RequestHead::Trim { topic: topic.clone(), partition: *partition, below: *below }
        }
        Request::Pull { subscription, count_max, received, prefetch, wait: _ } => {
            let subscription = subscription.clone();
            let count_max = saturating_u32(*count_max);
            let received: Vec<_> = received.iter().map(WireToken::of).collect();
            match *prefetch {
                Some(options) => RequestHead::Prefetch(subscription, count_max, received, options),
                None if received.is_empty() => RequestHead::Pull { subscription, count_max },
                None => RequestHead::PullAfter { subscription, count_max, received },
            }
        }
        Request::Settle { subscription, tokens, settlement } => {
            let settlement = match *settlement {
                Settlement::Ack => WireSettlement::Ack,
                Settlement::Nack { delay, dead_letter } => {
                    WireSettlement::Nack { delay, dead_letter }
                }
                Settlement::Extend { by } => WireSettlement::Extend { by },
                Settlement::Release => WireSettlement::Release,
                Settlement::Probe(stream) => WireSettlement::Probe(stream),
                Settlement::Disconnect(stream) => WireSettlement::Disconnect(stream),
            };
            let tokens = tokens.iter().map(WireToken::of).collect();
            RequestHead::Settle { subscription: subscription.clone(), tokens, settlement }
        }
        Request::Await { subscription, lasts, waited: Duration::ZERO } => {
            RequestHead::Await { subscription: subscription.clone(), lasts: *lasts }
        }
        Request::Await { subscription, lasts, waited } => {
            let subscription = subscription.clone();
            RequestHead::AwaitTurn { subscription, lasts: *lasts, waited: *waited }
        }
        Request::Command(command) => RequestHead::Command(command.clone()),
        Request::Describe | Request::Local(_) => panic!("this request is never forwarded"),
    };
    let left = hops.left;
    let taken = hops.taken;
    let lasts = *lasts;
    let leader_epochs = leader_epochs.clone();
    (RequestFrame { left, taken, lasts, leader_epochs, request }, rest)
}

/// Decodes a request from another node. Never panics, whatever the input.
///
/// # Errors
///
/// [`BadFrame`] if the bytes are not a valid request.
pub fn decode_request(bytes: Bytes) -> Result<PeerRequest, BadFrame> {
    let (RequestFrame { left, taken, lasts, leader_epochs, request }, mut rest) =
        decode_frame(bytes)?;
    let request = match request {
        RequestHead::Publish(message) => Request::Publish(message.decode(&mut rest)?),
        RequestHead::Batch(messages) if messages.len() > BATCH_ITEMS_MAX => {
            return Err(malformed("the batch has too many messages"));
        }
        RequestHead::Batch(messages) => {
            let items = messages.into_iter().map(|message| message.decode(&mut rest));
            Request::PublishBatch(items.collect::<Result<_, _>>()?, Routed::default())
        }
        RequestHead::Fetch { topic, partition, from, count_max, wait } => {
            let from = from.decode();
            Request::Fetch {
                topic,
                partition,
                from,
                count_max: count_max as usize,
                wait: wait.min(WAIT_MAX),
            }
        }
        RequestHead::Trim { topic, partition, below } => Request::Trim { topic, partition, below },
        RequestHead::Pull { subscription, count_max } => {
            Request::pull(subscription, count_max as usize, Duration::ZERO)
        }
        RequestHead::PullAfter { subscription, count_max, received } => {
            let received = received.into_iter().map(WireToken::decode).collect();
            Request::Pull {
                subscription,
                count_max: count_max as usize,
                wait: Duration::ZERO,
                received,
                prefetch: None,
            }
        }
        RequestHead::Prefetch(subscription, count_max, received, options) => {
            let received = received.into_iter().map(WireToken::decode).collect();
            Request::Pull {
                subscription,
                count_max: count_max as usize,
                wait: Duration::ZERO,
                received,
                prefetch: Some(options),
            }
        }
        RequestHead::Settle { subscription, tokens, settlement } => {
            let settlement = match settlement {
                WireSettlement::Ack => Settlement::Ack,
                WireSettlement::Nack { delay, dead_letter } => {
                    Settlement::Nack { delay: check_settle_duration(delay)?, dead_letter }
                }
                WireSettlement::Extend { by } => {
                    Settlement::Extend { by: check_settle_duration(by)? }
                }
                WireSettlement::Release => Settlement::Release,
                WireSettlement::Probe(stream) => Settlement::Probe(stream),
                WireSettlement::Disconnect(stream) => Settlement::Disconnect(stream),
            };
            let tokens = tokens.into_iter().map(WireToken::decode).collect();
            Request::Settle { subscription, tokens, settlement }
        }
        RequestHead::Command(command) => Request::Command(command),
        RequestHead::Await { subscription, lasts } => {
            Request::Await { subscription, lasts: cap_wait(lasts), waited: Duration::ZERO }
        }
        RequestHead::AwaitTurn { subscription, lasts, waited } => {
            Request::Await { subscription, lasts: cap_wait(lasts), waited }
        }
    };
    let hops = Hops { left, taken };
    let request = Arc::new(request);
    Ok(PeerRequest { hops, lasts: cap_wait(lasts), leader_epochs, request })
}

fn cap_wait(duration: Duration) -> Duration {
    duration.min(WAIT_MAX)
}

fn check_settle_duration(duration: Option<Duration>) -> Result<Option<Duration>, BadFrame> {
    if duration.is_some_and(|duration| duration > SETTLE_DURATION_MAX) {
        return Err(malformed("the nack delay or lease extension exceeds 1000 years"));
    }
    Ok(duration)
}

fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn split_message<'a>(submission: &'a PublishRequest, rest: &mut Vec<&'a Bytes>) -> WireMessage {
    let PublishRequest { source, topic, draft: Draft { envelope, payload }, options } = submission;
    let PublishOptions { ttl, delay, priority, expected } = *options;
    let ttl = if is_planted("forward-drops-ttl") { None } else { ttl };
    let delay = if is_planted("forward-drops-delay") { Duration::ZERO } else { delay };
    let priority = if is_planted("forward-drops-priority") { Priority::NORMAL } else { priority };
    rest.push(payload);
    WireMessage {
        source: source.0,
        topic: topic.clone(),
        envelope: envelope.clone(),
        ttl,
        delay,
        priority: priority.number(),
        expected,
        payload_bytes: saturating_u32(payload.len()),
    }
}

impl WireMessage {
    fn decode(self, rest: &mut Payloads) -> Result<PublishRequest, BadFrame> {
        let Self { source, topic, envelope, ttl, delay, priority, expected, payload_bytes } = self;
        let draft = Draft { envelope, payload: rest.take(payload_bytes)? };
        if draft.estimated_size() > RECORD_BYTES_MAX {
            return Err(malformed("a message exceeds the maximum record size"));
        }
        let priority =
            Priority::new(priority).ok_or_else(|| malformed("the priority is out of range"))?;
        let source = Source(source);
        Ok(PublishRequest {
            source,
            topic,
            draft,
            options: PublishOptions { ttl, delay, priority, expected },
        })
    }
}

impl WireToken {
    fn of(token: &AckToken) -> Self {
        let AckToken { partition, offset, attempt } = *token;
        Self { partition, offset, attempt }
    }

    fn decode(self) -> AckToken {
        let Self { partition, offset, attempt } = self;
        AckToken { partition, offset, attempt }
    }
}

/// Encodes a response to another node.
///
/// # Panics
///
/// Panics on `Response::Described`, which is never forwarded.
#[must_use]
pub fn encode_response(peer_response: &PeerResponse) -> Bytes {
    let (head, rest) = split_response(peer_response);
    encode_frame(&head, &rest)
}

/// Splits a response into its frame and the records that follow it.
fn split_response(peer_response: &PeerResponse) -> (ResponseFrame, Vec<&Bytes>) {
    let mut rest = Vec::new();
    let response = match &peer_response.response {
        &Response::Published { partition, offset, duplicate } => {
            ResponseHead::Published { partition, offset, duplicate }
        }
        Response::Batch(outcomes) => ResponseHead::Batch(outcomes.iter().map(outcome).collect()),
        Response::Fetched { of, partition, records, next, start, end } => {
            rest.extend(records.iter().map(Record::bytes));
            let records = records.iter().map(|record| saturating_u32(record.len())).collect();
            ResponseHead::Fetched {
                of: *of,
                number: *partition,
                records,
                place: (*next, *start, *end),
            }
        }
        Response::Trimmed { start } => ResponseHead::Trimmed { start: *start },
        Response::Pulled(messages) => {
            rest.extend(messages.iter().map(|message| message.record.bytes()));
            let leased = |message: &Delivered| WireDelivery {
                topic: message.topic.clone(),
                partition: message.partition,
                token: WireToken::of(&message.token),
                record_bytes: saturating_u32(message.record.len()),
            };
            ResponseHead::Pulled(messages.iter().map(leased).collect())
        }
        Response::Settled { count, expired } => {
            let expired = expired.iter().map(WireToken::of).collect();
            ResponseHead::Settled { count: *count, expired }
        }
        Response::Available(some) => ResponseHead::Available(*some),
        Response::Refused(refused) => ResponseHead::Refused(WireError::of(refused)),
        Response::Unknown => ResponseHead::Unknown,
        Response::Command(response) => ResponseHead::Command(response.clone()),
        Response::Described(_) => panic!("a describe response is never forwarded"),
    };
    let route = |hint: &RouteHint| (hint.topic.clone(), hint.number, hint.route.clone());
    (ResponseFrame { routes: peer_response.routes.iter().map(route).collect(), response }, rest)
}

/// Decodes a response from another node, and validates its records like those read from disk. Never
/// panics, whatever the input.
///
/// # Errors
///
/// [`BadFrame`] if the bytes are not a valid response.
pub fn decode_response(bytes: Bytes) -> Result<PeerResponse, BadFrame> {
    let (ResponseFrame { routes, response }, mut rest) = decode_frame(bytes)?;
    let response = match response {
        ResponseHead::Published { partition, offset, duplicate } => {
            Response::Published { partition, offset, duplicate }
        }
        ResponseHead::Batch(outcomes) => {
            Response::Batch(outcomes.into_iter().map(WireOutcome::decode).collect())
        }
        ResponseHead::Fetched { of, number, records, place: (next, start, end) } => {
            let records = records.into_iter().map(|bytes| decode_entry(of, rest.take(bytes)?));
            let records = records.collect::<Result<_, _>>()?;
            Response::Fetched { of, partition: number, records, next, start, end }
        }
        ResponseHead::Trimmed { start } => Response::Trimmed { start },
        ResponseHead::Pulled(leased) => {
            let open = |WireDelivery { topic, partition, token, record_bytes }: WireDelivery| {
                let token = token.decode();
                let record = decode_record(token.partition, rest.take(record_bytes)?)?;
                Ok(Delivered { topic, partition, record, token })
            };
            Response::Pulled(leased.into_iter().map(open).collect::<Result<_, BadFrame>>()?)
        }
        ResponseHead::Settled { count, expired } => Response::Settled {
            count,
            expired: expired.into_iter().map(WireToken::decode).collect(),
        },
        ResponseHead::Available(some) => Response::Available(some),
        ResponseHead::Refused(error) => Response::Refused(error.decode()),
        ResponseHead::Unknown => Response::Unknown,
        ResponseHead::Command(response) => Response::Command(response),
    };
    let hint = |(topic, number, route)| RouteHint { topic, number, route };
    Ok(PeerResponse { routes: routes.into_iter().map(hint).collect(), response })
}

fn decode_record(partition: PartitionId, bytes: Bytes) -> Result<Record, BadFrame> {
    let record = decode_entry(partition, bytes)?;
    if record.is_pack() { Err(malformed("expected a message, found a pack")) } else { Ok(record) }
}

/// Also accepts a pack, whose messages the mirror that asked for it checks.
fn decode_entry(partition: PartitionId, bytes: Bytes) -> Result<Record, BadFrame> {
    let record = Record::open(partition, bytes);
    let record = record.map_err(|error| BadFrame::Malformed(error.to_string()))?;
    if record.is_pack() {
        return Ok(record);
    }
    match record.body() {
        Ok(_) if record.header().is_message => Ok(record),
        Ok(_) => Err(malformed("expected a message, found a control record")),
        Err(error) => Err(BadFrame::Malformed(error.to_string())),
    }
}

fn outcome(response: &Response) -> WireOutcome {
    match response {
        &Response::Published { partition, offset, duplicate } => {
            WireOutcome::Published { partition, offset, duplicate }
        }
        Response::Refused(refused) => WireOutcome::Refused(WireError::of(refused)),
        Response::Batch(_)
        | Response::Fetched { .. }
        | Response::Trimmed { .. }
        | Response::Command(_)
        | Response::Pulled(_)
        | Response::Settled { .. }
        | Response::Available(_)
        | Response::Described(_)
        | Response::Unknown => WireOutcome::Unknown,
    }
}

impl WireOutcome {
    fn decode(self) -> Response {
        match self {
            Self::Published { partition, offset, duplicate } => {
                Response::Published { partition, offset, duplicate }
            }
            Self::Refused(error) => Response::Refused(error.decode()),
            Self::Unknown => Response::Unknown,
        }
    }
}
