//! The actions that bypass the Kafka listener: setup, compaction, aimed faults, and the delayed
//! duplicates of coordinators' requests, which the simulated network rarely produces.

use std::time::Duration;

use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, PartitionCommand,
};
use sprawl_core::broker::log::{CommitStamp, CommittedOffset, MarkerKind, TransactionMarker};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{ConfigPatch, Routing};
use sprawl_core::ids::{KafkaProducer, Offset, SubscriptionId};
use sprawl_io::handle::NodeHandle;
use tokio::time::{sleep, timeout};

use super::client::{BACKOFF_MS, Client, Target};
use super::{GROUP, INPUT};
use crate::invariants::kafka::{RECENT, SPLIT, TABLE, TopicPartition};
use crate::worlds::cluster::machine::{Machine, ip};

/// Time for which a client waits for a node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest delay between a commit request and its fault: a few round trips and syncs.
const FAULT_DELAY_US_MAX: u64 = 80_000;
/// Longest downtime after an aimed fault. Most downtimes are long enough for a failover.
const DOWN_MS_MAX: u64 = 4_000;
/// A retention below the timeout of transactions.
const SHORT_RETENTION: Duration = Duration::from_secs(1);

impl Client {
    /// Creates the topics, retrying until all exist.
    pub(super) async fn create_topics(mut self) {
        self.shared.findings.lock().watched.watch(RECENT.parse().expect("the topic name is valid"));
        while self.pause(BACKOFF_MS).await && !self.shared.has_topics() {
            for (topic, partitions) in self.shared.topics() {
                let Some(node) = self.pick_node() else { continue };
                let partitions = Some(partitions);
                let compaction = Some(topic == TABLE);
                let retention = (topic == RECENT).then_some(Some(SHORT_RETENTION));
                let patch =
                    ConfigPatch { partitions, compaction, retention, ..ConfigPatch::default() };
                let name = topic.parse().expect("the topic name is valid");
                let request = if [SPLIT, TABLE].contains(&topic) {
                    let config = node.view().patched_config(&name, &patch);
                    ControlRequest::CreateTopic {
                        name,
                        config,
                        routing: Routing::Range,
                        basis: None,
                    }
                } else {
                    ControlRequest::ConfigureTopic { name, patch, reset: false }
                };
                // A slow node must not hold up the others, so no response is awaited.
                tokio::spawn(async move { timeout(RESPONSE_TIMEOUT, node.control(request)).await });
            }
            self.pause(BACKOFF_MS).await;
        }
    }

    /// Asks every node to compact its partitions.
    pub(super) fn request_compaction(&self) {
        for node in self.shared.endpoints.all().iter().filter_map(Machine::handle) {
            _ = node.compact();
        }
    }

    /// Sends the abort marker of a producer's first transaction to a partition in which a later
    /// transaction has begun.
    pub(super) async fn send_late_marker(&mut self, to: TopicPartition, producer: KafkaProducer) {
        let marker = TransactionMarker { producer, number: 1, kind: MarkerKind::Abort };
        self.send_command(to, Command::Marker { marker, peer: None }).await;
        self.shared.count("late markers", 1);
    }

    /// Sends an offset of the members' group with a stamp below those of all its commits, and
    /// checks the cursor, which the coordinator reads only after it has forgotten the offset.
    pub(super) async fn send_late_offset(&mut self) {
        let subscription: SubscriptionId = GROUP.parse().expect("the group name is valid");
        let view = self.shared.observer.newest_view();
        let Some(created) = view.subscriptions.get(&subscription).map(|group| group.created) else {
            return;
        };
        let commit = CommittedOffset::new(Offset(0));
        let action = CursorAction::RecordOffset(CommitStamp::default(), Some(commit));
        let command = |action| {
            Command::Cursor(CursorCommand { subscription: subscription.clone(), created, action })
        };
        // Only a commit that has reached the cursor can be overtaken.
        let before = self.send_command(INPUT, command(CursorAction::ReadOffset)).await;
        self.send_command(INPUT, command(action)).await;
        self.shared.count("late offset records", 1);
        let after = self.send_command(INPUT, command(CursorAction::ReadOffset)).await;
        if let Some(CommandResponse::Offset(Some(before))) = before
            && let Some(CommandResponse::Offset(Some(after))) = after
            && before.offset > Offset(0)
            && after.offset == Offset(0)
        {
            let detail = format!("a late record replaced offset {} in the cursor", before.offset);
            self.shared.findings.violated("FetchedOffsetIsCurrent", detail);
        }
    }

    /// With the plan's probability, soon kills or pauses a broker.
    pub(super) async fn aim_fault(&mut self, target: &Target) {
        if !self.rng.chance(self.shared.plan.aimed_percent) {
            return;
        }
        let Some(address) = self.locate(target).await else { return };
        let delay = Duration::from_micros(self.rng.range(5_000, FAULT_DELAY_US_MAX));
        let down = Duration::from_millis(self.rng.range(10, DOWN_MS_MAX));
        let shared = self.shared.clone();
        let how = self.rng.range(0, 2);
        tokio::spawn(async move {
            sleep(delay).await;
            let is_target = |one: &Machine| ip(one.number) == address.ip();
            let Some(machine) = shared.endpoints.aim(is_target) else { return };
            shared.observer.log_world(&format!("a fault is aimed at machine {}", machine.number));
            machine.disrupt(how, down);
        });
    }

    async fn send_command(
        &mut self,
        to: TopicPartition,
        command: Command,
    ) -> Option<CommandResponse> {
        let node = self.pick_node()?;
        let request = Request::Command(Box::new(PartitionCommand {
            topic: to.0.parse().expect("the topic name is valid"),
            partition: to.1 as u32,
            of: None,
            command,
        }));
        let response = timeout(RESPONSE_TIMEOUT, node.request(request)).await.ok();
        self.log(&format!("late command to {to:?}: {response:?}"));
        let Response::Command(response) = response? else { return None };
        Some(*response)
    }

    pub(super) fn pick_node(&mut self) -> Option<NodeHandle> {
        let machines = self.shared.endpoints.all();
        let mut nodes: Vec<NodeHandle> = machines.iter().filter_map(Machine::handle).collect();
        let last = nodes.len().checked_sub(1)?;
        Some(nodes.swap_remove(self.rng.range(0, last as u64) as usize))
    }
}
