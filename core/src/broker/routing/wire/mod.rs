//! The wire format of requests and responses that are forwarded between nodes.
//!
//! ```text
//! 0            4        4 + n
//! n, 4 bytes   a frame  payloads or records, concatenated
//! ```
//!
//! The frame holds the length of each payload or record. They bypass the codec, and are sliced out
//! of the received buffer without a copy.
//!
//! From feature level 11 the frame has [tagged fields](crate::wire::tagged), so the names in this
//! module are the format. Lists with an item per message stay positional within it. At level 10 the
//! whole frame is positional: a response has the same types, and a request those of `legacy`.

mod error;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::{BATCH_ITEMS_MAX, Routed};
use crate::broker::command::{CommandResponse, PartitionCommand};
use crate::broker::log::{
    Envelope, LaneBatch, PublishOptions, PublishRequest, RECORD_BYTES_MAX, Record,
    RedriveConditions,
};
use crate::broker::request::{
    AckToken, Delivered, FetchFrom, FetchOptions, PrefetchOptions, Request, Response, Settlement,
};
use crate::broker::rpc::{Hops, PeerRequest, PeerResponse, RouteHint};
use crate::cluster::dht::Route;
use crate::cluster::subscription::Filter;
use crate::ids::{
    Epoch, MessageId, Offset, PartitionId, Priority, Source, SubscriptionId, TopicName,
};
use crate::level::{BASE_LEVEL, SAFE_DEFAULTS_LEVEL, Versioned};
use crate::time::WallTime;
use crate::wire::tagged::{self, compact};
use crate::wire::{self, BadFrame};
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
pub(crate) struct RequestFrame {
    pub(crate) hops_left: u8,
    pub(crate) hops_taken: u8,
    pub(crate) timeout: Duration,
    pub(crate) leader_epochs: Vec<(PartitionId, Epoch)>,
    pub(crate) request: RequestHead,
    /// The conditions of the published messages that are redriven copies, by their positions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) redrives: BTreeMap<usize, RedriveConditions>,
    /// The lanes of the published messages. Each applies from its position up to that of the next.
    #[serde(default, with = "compact", skip_serializing_if = "Vec::is_empty")]
    pub(crate) lanes: Vec<(u32, Option<LaneBatch>)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum RequestHead {
    Publish {
        #[serde(with = "compact")]
        message: WireMessage,
    },
    Batch {
        #[serde(with = "compact")]
        messages: Vec<WireMessage>,
    },
    Fetch {
        topic: TopicName,
        partition: u32,
        from: WireFetchFrom,
        count_max: u32,
        wait: Duration,
    },
    /// The id of the partition is the only one in `leader_epochs`, at every level.
    Trim {
        topic: TopicName,
        partition: u32,
        below: Offset,
    },
    Pull {
        subscription: SubscriptionId,
        count_max: u32,
        #[serde(with = "compact")]
        received: Vec<AckToken>,
        prefetch: Option<PrefetchOptions>,
    },
    Settle {
        subscription: SubscriptionId,
        #[serde(with = "compact")]
        tokens: Vec<AckToken>,
        settlement: Settlement,
    },
    Await {
        subscription: SubscriptionId,
        wait: Duration,
        waited: Duration,
    },
    Command(Box<PartitionCommand>),
}

/// A message without its payload. It is positional at every level.
#[derive(Serialize, Deserialize)]
pub(crate) struct WireMessage {
    /// An opaque number that identifies the client's address.
    source: u64,
    topic: TopicName,
    pub(crate) envelope: Envelope,
    ttl: Option<Duration>,
    delay: Duration,
    priority: u8,
    pub(crate) expected: Option<Offset>,
    payload_bytes: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum WireFetchFrom {
    Offset {
        offset: Offset,
        keeps_packs: bool,
        filters: Option<Vec<Filter>>,
        donors: Option<u32>,
        includes_carried: bool,
    },
    Time(WallTime),
    Id(MessageId),
}

impl WireFetchFrom {
    fn of(from: FetchFrom) -> Self {
        match from {
            FetchFrom::Offset(offset, options) => {
                let FetchOptions { keeps_packs, filters, donors, includes_carried } = options;
                let filters = filters.as_deref().map(Vec::from);
                Self::Offset { offset, keeps_packs, filters, donors, includes_carried }
            }
            FetchFrom::Time(at) => Self::Time(at),
            FetchFrom::Id(id) => Self::Id(id),
        }
    }

    fn decode(self) -> FetchFrom {
        match self {
            Self::Offset { offset, keeps_packs, filters, donors, includes_carried } => {
                let filters = filters.map(Into::into);
                let options = FetchOptions { keeps_packs, filters, donors, includes_carried };
                FetchFrom::Offset(offset, options)
            }
            Self::Time(at) => FetchFrom::Time(at),
            Self::Id(id) => FetchFrom::Id(id),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct ResponseFrame {
    routes: Vec<(TopicName, u32, Route)>,
    response: ResponseHead,
}

#[derive(Serialize, Deserialize)]
enum ResponseHead {
    Published {
        partition: u32,
        offset: Offset,
        duplicate: bool,
    },
    Batch {
        #[serde(with = "compact")]
        outcomes: Vec<WireOutcome>,
    },
    Fetched {
        partition_id: PartitionId,
        partition: u32,
        record_lengths: Vec<u32>,
        next: Offset,
        start: Offset,
        end: Offset,
    },
    Trimmed {
        start: Offset,
    },
    Pulled {
        #[serde(with = "compact")]
        deliveries: Vec<WireDelivery>,
    },
    Settled {
        count: u32,
        #[serde(with = "compact")]
        expired: Vec<AckToken>,
    },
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
    token: AckToken,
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

impl Versioned for PeerRequest {
    fn level(&self) -> u32 {
        if let Request::Command(request) = &*self.request {
            return request.command.level();
        }
        if let Request::Fetch { from: FetchFrom::Offset(_, options), .. } = &*self.request
            && options.includes_carried
        {
            return SAFE_DEFAULTS_LEVEL;
        }
        BASE_LEVEL
    }
}

impl Versioned for PeerResponse {
    fn level(&self) -> u32 {
        let Response::Command(response) = &self.response else { return BASE_LEVEL };
        response.level()
    }
}

fn join_body(frame: &[u8], rest: &[&Bytes]) -> Bytes {
    let rest_bytes: usize = rest.iter().map(|part| part.len()).sum();
    let mut bytes = Vec::with_capacity(4 + frame.len() + rest_bytes);
    bytes.put_u32_le(u32::try_from(frame.len()).expect("a frame is shorter than 4 GiB"));
    bytes.put_slice(frame);
    rest.iter().for_each(|part| bytes.put_slice(part));
    bytes.into()
}

fn split_body(mut bytes: Bytes) -> Result<(Bytes, Payloads), BadFrame> {
    if bytes.len() < 4 {
        return Err(BadFrame::Empty);
    }
    let mut rest = Payloads(bytes.split_off(4));
    let frame = rest.take(bytes.get_u32_le())?;
    Ok((frame, rest))
}

/// Encodes a request to another node, for the feature level in the sender's view.
///
/// # Panics
///
/// Panics on `Request::Describe` and `Request::Local`, which are never forwarded.
#[must_use]
pub fn encode_request(level: u32, peer_request: &PeerRequest) -> Bytes {
    let (head, rest) = split_request(peer_request);
    // A node whose view lags may pass on a request of the next level.
    let frame = if level.max(peer_request.level()) >= SAFE_DEFAULTS_LEVEL {
        tagged::encode(&head)
    } else {
        head.encode_level_10()
    };
    join_body(&frame, &rest)
}

/// Splits a request into its frame and the payloads that follow it.
fn split_request(peer_request: &PeerRequest) -> (RequestFrame, Vec<&Bytes>) {
    let PeerRequest { hops, timeout, leader_epochs, request } = peer_request;
    let mut rest = Vec::new();
    let mut redrives = BTreeMap::new();
    let mut lanes = Vec::new();
    let mut split = |item| split_message(item, &mut rest, &mut redrives, &mut lanes);
    let request = match &**request {
        Request::Publish(item) => RequestHead::Publish { message: split(item) },
        Request::PublishBatch(items, _) => {
            RequestHead::Batch { messages: items.iter().map(split).collect() }
        }
        Request::Fetch { topic, partition, from, count_max, wait } => RequestHead::Fetch {
            topic: topic.clone(),
            partition: *partition,
            from: WireFetchFrom::of(from.clone()),
            count_max: saturating_u32(*count_max),
            wait: *wait,
        },
        Request::Trim { topic, partition, below, of: _ } => {
            RequestHead::Trim { topic: topic.clone(), partition: *partition, below: *below }
        }
        Request::Pull { subscription, count_max, received, prefetch, wait: _ } => {
            RequestHead::Pull {
                subscription: subscription.clone(),
                count_max: saturating_u32(*count_max),
                received: received.clone(),
                prefetch: *prefetch,
            }
        }
        Request::Settle { subscription, tokens, settlement } => RequestHead::Settle {
            subscription: subscription.clone(),
            tokens: tokens.clone(),
            settlement: *settlement,
        },
        Request::Await { subscription, duration, waited } => RequestHead::Await {
            subscription: subscription.clone(),
            wait: *duration,
            waited: *waited,
        },
        Request::Command(command) => RequestHead::Command(command.clone()),
        Request::Describe | Request::Local(_) => panic!("this request is never forwarded"),
    };
    let frame = RequestFrame {
        hops_left: hops.left,
        hops_taken: hops.taken,
        timeout: *timeout,
        leader_epochs: leader_epochs.clone(),
        request,
        redrives,
        lanes,
    };
    (frame, rest)
}

/// Decodes a request from another node, at any level. Never panics, whatever the input.
///
/// # Errors
///
/// [`BadFrame`] if the bytes are not a valid request.
pub fn decode_request(bytes: Bytes) -> Result<PeerRequest, BadFrame> {
    let (frame, mut rest) = split_body(bytes)?;
    let frame = if tagged::is_tagged(&frame) {
        tagged::decode(&frame)?
    } else {
        RequestFrame::decode_level_10(&frame)?
    };
    let RequestFrame { hops_left, hops_taken, timeout, leader_epochs, request, redrives, lanes } =
        frame;
    let mut join = |(position, message): (usize, WireMessage)| {
        let begun = lanes.partition_point(|(first, _)| *first as usize <= position);
        let lane = lanes[..begun].last().and_then(|(_, lane)| *lane);
        message.decode(&mut rest, redrives.get(&position).copied(), lane)
    };
    let request = match request {
        RequestHead::Publish { message } => Request::Publish(join((0, message))?),
        RequestHead::Batch { messages } if messages.len() > BATCH_ITEMS_MAX => {
            return Err(malformed("the batch has too many messages"));
        }
        RequestHead::Batch { messages } => {
            let items = messages.into_iter().enumerate().map(join);
            Request::PublishBatch(items.collect::<Result<_, _>>()?, Routed::default())
        }
        RequestHead::Fetch { topic, partition, from, count_max, wait } => Request::Fetch {
            topic,
            partition,
            from: from.decode(),
            count_max: count_max as usize,
            wait: cap_wait(wait),
        },
        RequestHead::Trim { topic, partition, below } => {
            let of = leader_epochs.first().map(|&(id, _)| id);
            Request::Trim { topic, partition, of, below }
        }
        RequestHead::Pull { subscription, count_max, received, prefetch } => {
            let count_max = count_max as usize;
            Request::Pull { subscription, count_max, wait: Duration::ZERO, received, prefetch }
        }
        RequestHead::Settle { subscription, tokens, settlement } => {
            if let Settlement::Nack { delay: Some(duration), .. }
            | Settlement::Extend { by: Some(duration) } = settlement
                && duration > SETTLE_DURATION_MAX
            {
                return Err(malformed("the nack delay or lease extension exceeds 1000 years"));
            }
            Request::Settle { subscription, tokens, settlement }
        }
        RequestHead::Command(command) => Request::Command(command),
        RequestHead::Await { subscription, wait, waited } => {
            Request::Await { subscription, duration: cap_wait(wait), waited }
        }
    };
    let hops = Hops { left: hops_left, taken: hops_taken };
    let request = Arc::new(request);
    Ok(PeerRequest { hops, timeout: cap_wait(timeout), leader_epochs, request })
}

fn cap_wait(duration: Duration) -> Duration {
    duration.min(WAIT_MAX)
}

fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn split_message<'a>(
    submission: &'a PublishRequest,
    rest: &mut Vec<&'a Bytes>,
    redrives: &mut BTreeMap<usize, RedriveConditions>,
    lanes: &mut Vec<(u32, Option<LaneBatch>)>,
) -> WireMessage {
    let PublishRequest { source, topic, message, options } = submission;
    let (Some(envelope), Some(payload)) = (Envelope::of(message), &message.payload) else {
        panic!("a publish must have a published message");
    };
    let PublishOptions { ttl, delay, priority, expected, ref redrive, lane } = *options;
    let ttl = if is_planted("forward-drops-ttl") { None } else { ttl };
    let delay = if is_planted("forward-drops-delay") { Duration::ZERO } else { delay };
    let priority = if is_planted("forward-drops-priority") { Priority::NORMAL } else { priority };
    if let Some(conditions) = redrive {
        redrives.insert(rest.len(), **conditions);
    }
    if lane != lanes.last().and_then(|(_, previous)| *previous) {
        lanes.push((saturating_u32(rest.len()), lane));
    }
    rest.push(payload);
    WireMessage {
        source: source.0,
        topic: topic.clone(),
        envelope,
        ttl,
        delay,
        priority: priority.number(),
        expected,
        payload_bytes: saturating_u32(payload.len()),
    }
}

impl WireMessage {
    fn decode(
        self,
        rest: &mut Payloads,
        redrive: Option<RedriveConditions>,
        lane: Option<LaneBatch>,
    ) -> Result<PublishRequest, BadFrame> {
        let Self { source, topic, envelope, ttl, delay, priority, expected, payload_bytes } = self;
        let message = envelope.into_message(rest.take(payload_bytes)?);
        if message.estimated_size() > RECORD_BYTES_MAX {
            return Err(malformed("a message exceeds the maximum record size"));
        }
        let priority =
            Priority::new(priority).ok_or_else(|| malformed("the priority is out of range"))?;
        let source = Source(source);
        let redrive = redrive.map(Box::new);
        Ok(PublishRequest {
            source,
            topic,
            message,
            options: PublishOptions { ttl, delay, priority, expected, redrive, lane },
        })
    }
}

/// Encodes a response to another node, for the feature level in the sender's view.
///
/// # Panics
///
/// Panics on `Response::Described`, which is never forwarded.
#[must_use]
pub fn encode_response(level: u32, peer_response: &PeerResponse) -> Bytes {
    let (head, rest) = split_response(peer_response);
    join_body(&wire::encode_at(level, &head), &rest)
}

/// Splits a response into its frame and the records that follow it.
fn split_response(peer_response: &PeerResponse) -> (ResponseFrame, Vec<&Bytes>) {
    let mut rest = Vec::new();
    let response = match &peer_response.response {
        &Response::Published { partition, offset, duplicate } => {
            ResponseHead::Published { partition, offset, duplicate }
        }
        Response::Batch(outcomes) => {
            ResponseHead::Batch { outcomes: outcomes.iter().map(outcome).collect() }
        }
        Response::Fetched { of, partition, records, next, start, end } => {
            rest.extend(records.iter().map(Record::bytes));
            ResponseHead::Fetched {
                partition_id: *of,
                partition: *partition,
                record_lengths: records.iter().map(|record| saturating_u32(record.len())).collect(),
                next: *next,
                start: *start,
                end: *end,
            }
        }
        Response::Trimmed { start } => ResponseHead::Trimmed { start: *start },
        Response::Pulled(messages) => {
            rest.extend(messages.iter().map(|message| message.record.bytes()));
            let leased = |message: &Delivered| WireDelivery {
                topic: message.topic.clone(),
                partition: message.partition,
                token: message.token,
                record_bytes: saturating_u32(message.record.len()),
            };
            ResponseHead::Pulled { deliveries: messages.iter().map(leased).collect() }
        }
        Response::Settled { count, expired } => {
            ResponseHead::Settled { count: *count, expired: expired.clone() }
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
    let (frame, mut rest) = split_body(bytes)?;
    let ResponseFrame { routes, response } = wire::decode_any(&frame)?;
    let response = match response {
        ResponseHead::Published { partition, offset, duplicate } => {
            Response::Published { partition, offset, duplicate }
        }
        ResponseHead::Batch { outcomes } => {
            Response::Batch(outcomes.into_iter().map(WireOutcome::decode).collect())
        }
        ResponseHead::Fetched { partition_id: of, partition, record_lengths, next, start, end } => {
            let records =
                record_lengths.into_iter().map(|bytes| decode_entry(of, rest.take(bytes)?));
            let records = records.collect::<Result<_, _>>()?;
            Response::Fetched { of, partition, records, next, start, end }
        }
        ResponseHead::Trimmed { start } => Response::Trimmed { start },
        ResponseHead::Pulled { deliveries } => {
            let open = |WireDelivery { topic, partition, token, record_bytes }: WireDelivery| {
                let record = decode_record(token.partition, rest.take(record_bytes)?)?;
                Ok(Delivered { topic, partition, record, token })
            };
            Response::Pulled(deliveries.into_iter().map(open).collect::<Result<_, BadFrame>>()?)
        }
        ResponseHead::Settled { count, expired } => Response::Settled { count, expired },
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
