//! The requests between nodes at feature level 10, as release 0.3.0 sends and reads them.
//!
//! The layout is positional, so a pull, a watch and a fetch have a variant for each set of options.
//! The conditions of a redriven copy are its last headers.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::broker::command::{AppendBatch, Command, PartitionCommand};
use crate::broker::log::{Period, RedriveConditions, is_copy_id};
use crate::broker::origin_headers::{REDRIVEN_DURING, REDRIVEN_INTO};
use crate::broker::request::{AckToken, PrefetchOptions, Settlement};
use crate::broker::routing::wire::{RequestFrame, RequestHead, WireFetchFrom, WireMessage};
use crate::cluster::subscription::Filter;
use crate::ids::{Epoch, MessageId, Offset, PartitionId, SubscriptionId, TopicName};
use crate::time::WallTime;
use crate::wire::{self, BadFrame};

#[derive(Serialize, Deserialize)]
struct Frame {
    hops_left: u8,
    hops_taken: u8,
    timeout: Duration,
    leader_epochs: Vec<(PartitionId, Epoch)>,
    request: Head,
}

#[derive(Serialize, Deserialize)]
enum Head {
    Publish(WireMessage),
    Batch(Vec<WireMessage>),
    Fetch { topic: TopicName, partition: u32, from: Start, count_max: u32, wait: Duration },
    Trim { topic: TopicName, partition: u32, below: Offset },
    Pull(SubscriptionId, u32),
    Settle { subscription: SubscriptionId, tokens: Vec<AckToken>, settlement: Settlement },
    Await { subscription: SubscriptionId, wait: Duration },
    Command(Box<PartitionCommand>),
    PullAfter(SubscriptionId, u32, Vec<AckToken>),
    Prefetch(SubscriptionId, u32, Vec<AckToken>, PrefetchOptions),
    AwaitTurn { subscription: SubscriptionId, wait: Duration, waited: Duration },
}

#[derive(Serialize, Deserialize)]
enum Start {
    Offset(Offset),
    Time(WallTime),
    Id(MessageId),
    Packs(Offset),
    Matching(Offset, Vec<Filter>),
    Ordered(Offset, u32, bool, Option<Vec<Filter>>),
}

impl RequestFrame {
    /// Encodes a request that needs no later level. Its generated ids enter the dedup window.
    pub(crate) fn encode_level_10(self) -> Vec<u8> {
        let Self { hops_left, hops_taken, timeout, leader_epochs, request, redrives, lanes: _ } =
            self;
        let mut request = Head::of(request);
        for (position, conditions) in redrives {
            request.messages()[position].envelope.headers.extend(to_headers(conditions));
        }
        if let Some(batch) = request.single_append()
            && let Some(conditions) = batch.redrive
        {
            let headers = to_headers(conditions).map(|(name, value)| (name, Some(value.into())));
            batch.messages[0].headers.extend(headers);
        }
        wire::encode(&Frame { hops_left, hops_taken, timeout, leader_epochs, request })
    }

    pub(crate) fn decode_level_10(frame: &[u8]) -> Result<Self, BadFrame> {
        let Frame { hops_left, hops_taken, timeout, leader_epochs, mut request } =
            wire::decode(frame)?;
        let mut redrives = BTreeMap::new();
        for (position, message) in request.messages().iter_mut().enumerate() {
            let WireMessage { envelope, expected, .. } = message;
            if is_copy_id(Some(&envelope.id)) {
                let has_searched = expected.is_some() && envelope.key.is_some();
                let conditions =
                    take_conditions(&mut envelope.headers, has_searched, |value: &String| {
                        Some(value.as_str())
                    });
                redrives.extend(conditions.map(|conditions| (position, conditions)));
            }
        }
        if let Some(batch) = request.single_append()
            && is_copy_id(batch.messages[0].id.as_ref())
        {
            let message = &mut batch.messages[0];
            let has_searched = batch.expected_offset.is_some() && message.key.is_some();
            let headers = &mut message.headers;
            batch.redrive = take_conditions(headers, has_searched, |value: &Option<Bytes>| {
                str::from_utf8(value.as_deref()?).ok()
            });
        }
        if let Head::Command(request) = &mut request
            && let Command::Append(batch) = &mut request.command
            && batch.writer.as_ref().is_some_and(|writer| writer.id.is_task_writer())
        {
            batch.restore_mqtt_ttls();
        }
        let request = request.upgrade();
        Ok(Self {
            hops_left,
            hops_taken,
            timeout,
            leader_epochs,
            request,
            redrives,
            lanes: Vec::new(),
        })
    }
}

impl Head {
    fn of(request: RequestHead) -> Self {
        match request {
            RequestHead::Publish { message } => Self::Publish(message),
            RequestHead::Batch { messages } => Self::Batch(messages),
            RequestHead::Fetch { topic, partition, from, count_max, wait } => {
                Self::Fetch { topic, partition, from: Start::of(from), count_max, wait }
            }
            RequestHead::Trim { topic, partition, below } => Self::Trim { topic, partition, below },
            RequestHead::Pull { subscription, count_max, received, prefetch } => match prefetch {
                Some(options) => Self::Prefetch(subscription, count_max, received, options),
                None if received.is_empty() => Self::Pull(subscription, count_max),
                None => Self::PullAfter(subscription, count_max, received),
            },
            RequestHead::Settle { subscription, tokens, settlement } => {
                Self::Settle { subscription, tokens, settlement }
            }
            RequestHead::Await { subscription, wait, waited: Duration::ZERO } => {
                Self::Await { subscription, wait }
            }
            RequestHead::Await { subscription, wait, waited } => {
                Self::AwaitTurn { subscription, wait, waited }
            }
            RequestHead::Command(command) => Self::Command(command),
        }
    }

    fn upgrade(self) -> RequestHead {
        match self {
            Self::Publish(message) => RequestHead::Publish { message },
            Self::Batch(messages) => RequestHead::Batch { messages },
            Self::Fetch { topic, partition, from, count_max, wait } => {
                RequestHead::Fetch { topic, partition, from: from.upgrade(), count_max, wait }
            }
            Self::Trim { topic, partition, below } => RequestHead::Trim { topic, partition, below },
            Self::Pull(subscription, count_max) => {
                RequestHead::Pull { subscription, count_max, received: Vec::new(), prefetch: None }
            }
            Self::PullAfter(subscription, count_max, received) => {
                RequestHead::Pull { subscription, count_max, received, prefetch: None }
            }
            Self::Prefetch(subscription, count_max, received, options) => {
                RequestHead::Pull { subscription, count_max, received, prefetch: Some(options) }
            }
            Self::Settle { subscription, tokens, settlement } => {
                RequestHead::Settle { subscription, tokens, settlement }
            }
            Self::Await { subscription, wait } => {
                RequestHead::Await { subscription, wait, waited: Duration::ZERO }
            }
            Self::AwaitTurn { subscription, wait, waited } => {
                RequestHead::Await { subscription, wait, waited }
            }
            Self::Command(command) => RequestHead::Command(command),
        }
    }

    /// The messages that the request publishes.
    fn messages(&mut self) -> &mut [WireMessage] {
        match self {
            Self::Publish(message) => std::slice::from_mut(message),
            Self::Batch(messages) => messages,
            _ => &mut [],
        }
    }

    /// The batch of an atomic append of one message, as which a redrive stores a binary one.
    fn single_append(&mut self) -> Option<&mut AppendBatch> {
        let Self::Command(request) = self else { return None };
        let Command::Append(batch) = &mut request.command else { return None };
        (batch.messages.len() == 1).then_some(batch)
    }
}

impl Start {
    fn of(from: WireFetchFrom) -> Self {
        match from {
            WireFetchFrom::Offset { offset, keeps_packs, filters, donors, includes_carried: _ } => {
                match (donors, filters) {
                    (Some(donors), filters) => Self::Ordered(offset, donors, keeps_packs, filters),
                    (None, Some(filters)) => Self::Matching(offset, filters),
                    (None, None) if keeps_packs => Self::Packs(offset),
                    (None, None) => Self::Offset(offset),
                }
            }
            WireFetchFrom::Time(at) => Self::Time(at),
            WireFetchFrom::Id(id) => Self::Id(id),
        }
    }

    fn upgrade(self) -> WireFetchFrom {
        let (offset, keeps_packs, filters, donors) = match self {
            Self::Time(at) => return WireFetchFrom::Time(at),
            Self::Id(id) => return WireFetchFrom::Id(id),
            Self::Offset(offset) => (offset, false, None, None),
            Self::Packs(offset) => (offset, true, None, None),
            Self::Matching(offset, filters) => (offset, false, Some(filters), None),
            Self::Ordered(offset, donors, keeps_packs, filters) => {
                (offset, keeps_packs, filters, Some(donors))
            }
        };
        WireFetchFrom::Offset { offset, keeps_packs, filters, donors, includes_carried: false }
    }
}

/// Returns the headers that carry the conditions of a copy. They follow its own headers.
fn to_headers(conditions: RedriveConditions) -> impl Iterator<Item = (String, String)> {
    let RedriveConditions { period, searched_partition } = conditions;
    let during = period.map(|it| (REDRIVEN_DURING, format!("{} {}", it.from.0, it.until.0)));
    let into = searched_partition.map(|number| (REDRIVEN_INTO, number.to_string()));
    during.into_iter().chain(into).map(|(name, value)| (name.to_owned(), value))
}

/// Removes the headers of [`to_headers`]. Only a copy with a key and an expected offset
/// `has_searched` a partition.
fn take_conditions<V>(
    headers: &mut Vec<(String, V)>,
    has_searched: bool,
    text: impl Fn(&V) -> Option<&str>,
) -> Option<RedriveConditions> {
    let mut conditions = RedriveConditions::default();
    if has_searched
        && let Some((_, value)) = headers.last().filter(|(name, _)| name == REDRIVEN_INTO)
        && let Some(number) = text(value).and_then(|number| number.parse().ok())
    {
        conditions.searched_partition = Some(number);
        headers.pop();
    }
    if let Some((_, value)) = headers.last().filter(|(name, _)| name == REDRIVEN_DURING)
        && let Some(period) = text(value).and_then(parse_period)
    {
        conditions.period = Some(period);
        headers.pop();
    }
    (conditions != RedriveConditions::default()).then_some(conditions)
}

fn parse_period(value: &str) -> Option<Period> {
    let time = |millis: &str| WallTime::try_from(millis.parse::<u64>().ok()?).ok();
    let (from, until) = value.split_once(' ')?;
    Some(Period { from: time(from)?, until: time(until)? })
}
