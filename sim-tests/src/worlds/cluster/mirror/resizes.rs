//! Resizes of the source's first topic, a publisher of keyed messages, and a reader of the copy
//! that obeys its barriers. That reader must get each key in order (rules F13a and V10).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{Resize, Routing};
use sprawl_core::ids::{Offset, Source};
use sprawl_core::key_order::KeyOrder;
use tokio::time::Instant;

use super::client::Client;
use super::events::MirrorEvent;
use super::{TOPICS, topic_name};
use crate::invariants::mirrors::{Fate, Side};
use crate::invariants::wording;

const TOPIC: &str = TOPICS[0];
const KEYS: u64 = 8;
/// The number of partitions from which the topic only merges.
const PARTITIONS_MAX: u32 = 6;
/// Mean pause between two keyed messages, and between two reads of the copy.
const PUBLISH_PAUSE_MS: u64 = 80;
const READ_PAUSE_MS: u64 = 500;

/// A message that the source acknowledged before the next one was sent.
#[derive(Clone, Copy)]
pub(super) struct KeyedMessage {
    key: u64,
    partition: u32,
    offset: u64,
}

/// The part of the copy that the reader has fetched.
#[derive(Default)]
struct FetchedCopy {
    ends: BTreeMap<u32, u64>,
    /// The partitions and offsets of the messages with a key. Only the source gets such messages.
    keyed: BTreeSet<(u32, u64)>,
}

impl Client {
    /// Requests resizes during the fault phase, each one once.
    pub(super) async fn run_resizer(mut self, pause_ms: u64) {
        let end = Instant::now() + Duration::from_millis(self.world.plan.chaos_ms);
        loop {
            self.pause(pause_ms).await;
            if Instant::now() >= end {
                return;
            }
            let topic = topic_name(TOPIC);
            let routing = self.world.source.observer.newest_view().settings.routing(&topic);
            let count = self.world.partition_count(Side::Source, TOPIC);
            let partition = self.rng.range(1, count.into()) as u32 - 1;
            let grow = Resize::Grow { partitions: count + 1 };
            let merge = Resize::Merge { partition, into: None };
            let resize = match (routing, count < PARTITIONS_MAX) {
                (Routing::Modulo, true) => grow,
                (Routing::Modulo, false) => return,
                (Routing::Range, true) => {
                    self.rng.pick(&[grow, Resize::Split { partition }, merge])
                }
                (Routing::Range, false) => merge,
            };
            self.change_source(ControlRequest::Resize { topic, resize }).await;
        }
    }

    /// Publishes one keyed message at a time during the fault phase, without retries.
    pub(super) async fn run_keyed_publisher(mut self) {
        let end = Instant::now() + Duration::from_millis(self.world.plan.chaos_ms);
        while Instant::now() < end {
            let key = self.rng.range(1, KEYS);
            let message =
                self.new_published(Side::Source, Some(format!("order{key}")), Fate::Lasts);
            let request = Request::Publish(PublishRequest {
                source: Source(self.number),
                topic: topic_name(TOPIC),
                message: message.clone(),
                options: PublishOptions::default(),
            });
            let response = self.request(Side::Source, request).await;
            self.log(&format!("key {key}: {response:?}"));
            if let Some(Response::Published { partition, offset, .. }) = response {
                let mut state = self.world.state();
                let at = ((TOPIC, partition), offset.0);
                state.history.on_acknowledged(Side::Source, &message, at);
                state.keyed.push(KeyedMessage { key, partition, offset: offset.0 });
            }
            self.pause(PUBLISH_PAUSE_MS).await;
        }
    }

    /// Follows the copy until the failback, and checks its order whenever it has more keys.
    pub(super) async fn run_ordered_reader(mut self) {
        let mut copy = FetchedCopy::default();
        let mut checked = 0;
        while !self.world.state().is_failing_back {
            self.fetch_copy(&mut copy).await;
            if copy.keyed.len() > checked
                && let Some(order) = self.read_barriers(&copy).await
            {
                checked = copy.keyed.len();
                self.check_key_order(&copy, &order);
            }
            self.pause(READ_PAUSE_MS).await;
        }
    }

    async fn fetch_copy(&mut self, copy: &mut FetchedCopy) {
        for partition in 0..self.world.partition_count(Side::Target, TOPIC) {
            let from = copy.end(partition);
            let Some(page) = self.fetch(Side::Target, (TOPIC, partition), from).await else {
                continue;
            };
            copy.ends.insert(partition, page.next);
            for record in &page.records {
                if record.message().ok().flatten().is_some_and(|message| message.key.is_some()) {
                    copy.keyed.insert((partition, record.header().offset.0));
                }
            }
        }
    }

    /// Asks the target for the barriers of all that was fetched. Returns `None` if a request fails.
    async fn read_barriers(&mut self, copy: &FetchedCopy) -> Option<KeyOrder> {
        let topic = topic_name(TOPIC);
        let view = self.world.target.observer.newest_view();
        let mut order = KeyOrder::default();
        for (&partition, &end) in &copy.ends {
            order.on_fetched(&view, &topic, partition, Offset(end));
        }
        loop {
            let next = order.questions().next();
            let Some(question) = next else { break };
            let response = self.request(Side::Target, question.to_request(&topic)).await?;
            // A node whose view is older than the reader's would deny that a donor exists.
            if matches!(response, Response::Refused(_)) || !order.on_response(question, &response) {
                return None;
            }
        }
        Some(order)
    }

    /// Reads the copy from its start in the worst order that the barriers allow: it always takes
    /// the newest message that is next in its partition.
    fn check_key_order(&self, copy: &FetchedCopy, order: &KeyOrder) {
        let sent = self.world.state().keyed.clone();
        let mut unread: BTreeMap<u32, VecDeque<usize>> = BTreeMap::new();
        for (index, message) in sent.iter().enumerate() {
            unread.entry(message.partition).or_default().push_back(index);
        }
        loop {
            let done_below = |partition: u32| {
                let next = unread.get(&partition).and_then(VecDeque::front);
                Offset(next.map_or(u64::MAX, |index| sent[*index].offset).min(copy.end(partition)))
            };
            let is_readable = |index: &usize| {
                let KeyedMessage { partition, offset, .. } = sent[*index];
                copy.keyed.contains(&(partition, offset))
                    && Offset(offset) < order.limit(partition, done_below)
            };
            let heads = unread.values().filter_map(VecDeque::front).copied();
            let Some(index) = heads.filter(is_readable).max() else { return };
            let message = sent[index];
            unread.entry(message.partition).or_default().pop_front();
            let Some(before) = sent[..index].iter().rposition(|one| one.key == message.key) else {
                continue;
            };
            let earlier = sent[before];
            if unread[&earlier.partition].contains(&before) {
                let detail = format!(
                    "a reader of the target gets key {} at {} before its earlier message at {}",
                    message.key,
                    wording::topic_position(((TOPIC, message.partition), message.offset)),
                    wording::topic_position(((TOPIC, earlier.partition), earlier.offset))
                );
                return self.world.findings.violated("MoveKeepsKeyOrder", detail);
            }
            let has_moved = earlier.partition != message.partition;
            self.world.count(MirrorEvent::MovedKeyRead, has_moved.into());
        }
    }
}

impl FetchedCopy {
    fn end(&self, partition: u32) -> u64 {
        self.ends.get(&partition).copied().unwrap_or(0)
    }
}
