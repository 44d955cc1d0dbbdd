//! Cursor commands, partition owners and key order in a data partition. The tests take the place of
//! the group coordinator.

mod key_order;
mod mirrors;
mod model;
mod offsets;
mod ownership;
mod prefetch;

use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::command::*;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{AckToken, Request, Response, Routed, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::state_machine::DiskSpace;

use crate::delivery::NACK;
use crate::harness::{Disk, Node, SHARDS, plain_message, subscription, topic};

pub(crate) const A: MemberId = MemberId(0xa);
pub(crate) const B: MemberId = MemberId(0xb);
const SECOND: Duration = Duration::from_secs(1);
const ACK_WAIT: Duration = Duration::from_secs(5);
const ACK: Settlement = Settlement::Ack;
const REJECT: Settlement = Settlement::Nack { delay: None, dead_letter: true };

/// Builds a command for the first partition of `topic` and the test subscription.
pub(crate) fn cursor_request(
    topic: TopicName,
    created: ChangeIndex,
    action: CursorAction,
) -> Request {
    let command = Command::Cursor(CursorCommand { subscription: subscription(), created, action });
    Request::Command(Box::new(PartitionCommand { topic, partition: 0, of: None, command }))
}

pub(crate) fn position_of(response: Option<Response>) -> Result<CursorPosition, Refused> {
    match response {
        Some(Response::Command(response)) => match *response {
            CommandResponse::Cursor(position) => Ok(position),
            other => panic!("expected a position, got {other:?}"),
        },
        Some(Response::Refused(refused)) => Err(refused),
        other => panic!("expected a position or a rejection, got {other:?}"),
    }
}

pub(crate) fn assignment(generation: u64, owner: MemberId, handoff: Handoff) -> CursorAction {
    CursorAction::Assign { generation: Generation(generation), owner: Some(owner), handoff }
}

pub(crate) fn commit(offset: u64) -> CursorAction {
    CursorAction::Commit { offset: Offset(offset), generation: None, member: None }
}

/// Returns the offset and attempt number of each token.
pub(crate) fn attempts(tokens: &[AckToken]) -> Vec<(u64, u32)> {
    tokens.iter().map(|token| (token.offset.0, token.attempt_number())).collect()
}

pub(crate) fn offsets(tokens: &[AckToken]) -> Vec<u64> {
    tokens.iter().map(|token| token.offset.0).collect()
}

/// A node with one partition, and one group or subscription on it.
struct Fixture {
    node: Node,
    options: ShardOptions,
    published: u64,
}

impl Fixture {
    /// Creates a group whose partition has one message per character of `keys`, and belongs to `A`.
    fn group(keys: &str) -> Self {
        Self::group_with(keys, DeliveryPatch::default(), usize::MAX)
    }

    fn group_with(keys: &str, delivery: DeliveryPatch, cache_bytes: usize) -> Self {
        Self::start(keys, options(cache_bytes)).with_group(delivery)
    }

    fn with_group(mut self, mut delivery: DeliveryPatch) -> Self {
        delivery.ack_wait = Some(ACK_WAIT);
        let id = subscription();
        let topics = vec![topic().into()];
        let config = GroupConfig::default();
        let request =
            ControlRequest::CreateGroup { id, topics, from: StartFrom::Earliest, delivery, config };
        self.node.request_control(request);
        self.node.sync();
        assert_eq!(self.run(assignment(1, A, Handoff::Drain)).owner, Some(A));
        self
    }

    fn plain(keys: &str, cache_bytes: usize) -> Self {
        Self::start(keys, options(cache_bytes)).with_subscription()
    }

    fn with_subscription(mut self) -> Self {
        self.node.subscribe();
        self.node.sync();
        self
    }

    /// Starts a node that reads every message from the disk. Each has its own entry, because even a
    /// shard without a cache keeps the last pack that it has expanded.
    fn on_disk(keys: &str) -> Self {
        let (first, others) = keys.split_at(1);
        let mut fixture = Self::start(first, options(0));
        others.chars().for_each(|key| fixture.publish(&key.to_string()));
        fixture
    }

    fn start(keys: &str, options: ShardOptions) -> Self {
        let node = Node::start_with(Disk::default(), options);
        let mut fixture = Self { node, options, published: 0 };
        fixture.publish(keys);
        fixture
    }

    /// Publishes one message per character, which is its key; `-` stands for none.
    fn publish(&mut self, keys: &str) {
        self.publish_with(keys, PublishOptions::default());
    }

    fn publish_with(&mut self, keys: &str, options: PublishOptions) {
        let request = |key: char| {
            self.published += 1;
            let mut message = plain_message(&self.published.to_string());
            message.key = (key != '-').then(|| key.to_string().into());
            PublishRequest { source: Source(1), topic: topic(), message, options: options.clone() }
        };
        let items = keys.chars().map(request).collect();
        self.node.request(Request::PublishBatch(items, Routed::default()));
        self.node.sync();
    }

    /// Sends a request, syncs the disk, and returns the response.
    fn call(&mut self, request: Request) -> Option<Response> {
        let id = self.node.request(request);
        self.node.sync();
        self.node.responses.remove(&id)
    }

    fn command(&self, action: CursorAction) -> Request {
        cursor_request(topic(), self.node.view.subscriptions[&subscription()].created, action)
    }

    /// Sends a command without syncing the disk.
    fn send(&mut self, action: CursorAction) -> RequestId {
        self.node.request(self.command(action))
    }

    fn try_run(&mut self, action: CursorAction) -> Result<CursorPosition, Refused> {
        position_of(self.call(self.command(action)))
    }

    fn run(&mut self, action: CursorAction) -> CursorPosition {
        self.try_run(action).expect("the command succeeds")
    }

    fn start_pull(&mut self, member: impl Into<Option<MemberId>>, wait: Duration) -> RequestId {
        self.node.request(Request::pull(consumer(member), 100, wait))
    }

    fn pulled(&mut self, id: RequestId) -> Vec<AckToken> {
        match self.node.responses.remove(&id) {
            Some(Response::Pulled(messages)) => messages.iter().map(|one| one.token).collect(),
            other => panic!("expected messages, got {other:?}"),
        }
    }

    fn pull(&mut self, member: impl Into<Option<MemberId>>) -> Vec<AckToken> {
        self.pull_after(member, 100, &[])
    }

    /// Pulls up to `count_max` messages, continuing after the last token of `received`.
    fn pull_after(
        &mut self,
        member: impl Into<Option<MemberId>>,
        count_max: usize,
        received: &[AckToken],
    ) -> Vec<AckToken> {
        let received = received.last().copied().into_iter().collect();
        let request = Request::pull_after(consumer(member), count_max, Duration::ZERO, received);
        let id = self.node.request(request);
        self.pulled(id)
    }

    /// Settles tokens, and returns the number that were accepted.
    fn settle(
        &mut self,
        member: impl Into<Option<MemberId>>,
        tokens: &[AckToken],
        settlement: Settlement,
    ) -> u32 {
        let subscription = consumer(member);
        let tokens = tokens.to_vec();
        match self.call(Request::Settle { subscription, tokens, settlement }) {
            Some(Response::Settled { count, .. }) => count,
            other => panic!("expected a settle response, got {other:?}"),
        }
    }

    fn advance(&mut self, duration: Duration) {
        self.node.advance(duration);
        self.node.sync();
    }

    fn crash(&mut self) {
        self.node = Node::start_with(std::mem::take(&mut self.node.disk), self.options);
    }

    fn set_disk_space(&mut self, space: DiskSpace) {
        (0..SHARDS).for_each(|at| self.node.shard(ShardId(at), ShardInput::DiskSpace(space)));
    }

    /// Defers disk reads until `perform_deferred`.
    fn defer_reads(&mut self) {
        self.node.defer_if = Some(|effect| matches!(effect, ShardEffect::Read { .. }));
    }

    fn log_entries(&self) -> usize {
        self.node.disk.logs.values().map(Vec::len).sum()
    }

    fn dead_letters(&self) -> u64 {
        let all = self.node.shards.iter().flat_map(|shard| shard.status().partitions);
        all.filter(|one| one.topic.as_str() == "_dead.orders").map(|one| one.end.0).sum()
    }
}

fn options(cache_bytes: usize) -> ShardOptions {
    let defaults = ShardOptions::default();
    let cache_bytes = cache_bytes.min(defaults.cache_bytes);
    ShardOptions { checkpoint_entries: 7, cache_bytes, ..defaults }
}

fn consumer(member: impl Into<Option<MemberId>>) -> SubscriptionId {
    member.into().map_or_else(subscription, |member| subscription().member(member))
}

fn nack_for(delay: Duration) -> Settlement {
    Settlement::Nack { delay: Some(delay), dead_letter: false }
}
