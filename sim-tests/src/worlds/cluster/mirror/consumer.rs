//! A subscription of the source that acknowledges out of order, and SwitchoverKeepsAcks. After
//! the promotion, its copy must still wait for delayed messages.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::command::{
    Acknowledgements, Command, CommandResponse, CursorAction, CursorCommand,
};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::ids::{Offset, SubscriptionId};

use super::client::{BACKOFF_MS, Client, PAGE_MESSAGES_MAX};
use super::events::MirrorEvent;
use crate::env::clock::wall;
use crate::invariants::mirrors::{PartitionKey, Position, Side};
use crate::invariants::wording;
use crate::time::elapsed;

/// The name of the subscription.
pub(super) const CONSUMER: &str = "billing";
/// Mean pause between two acknowledgements.
const PAUSE_MS: u64 = 400;
/// Percentage of the messages of a page that are acknowledged.
const ACK_PERCENT: u64 = 50;
/// Percentage of the acknowledgements that also cover all earlier offsets.
const PREFIX_PERCENT: u64 = 5;
/// The number of pulls from the promoted cluster, and the longest wait of each.
const PULLS: usize = 6;
const PULL_WAIT: Duration = Duration::from_millis(200);
/// More than the time by which a drifting clock gets ahead during a run, in milliseconds.
const CLOCK_LEAD_MS: u64 = 30_000;

/// The acknowledgements that were sent to the source.
#[derive(Default)]
pub(super) struct AckHistory {
    sent: BTreeSet<Position>,
    /// Those that the source committed before the first request for a promotion.
    confirmed: BTreeSet<Position>,
}

impl Client {
    pub(super) async fn subscribe(&mut self) {
        while !self.world.source.observer.newest_view().subscriptions.contains_key(&consumer_id()) {
            let request = ControlRequest::Subscribe {
                id: consumer_id(),
                topics: vec!["orders.*".parse().expect("the pattern is valid")],
                from: StartFrom::Earliest,
                delivery: DeliveryPatch::default(),
            };
            self.change_source(request).await;
            self.pause(BACKOFF_MS).await;
        }
    }

    /// Acknowledges some messages of the source, until the promotion is requested.
    pub(super) async fn run_consumer(mut self) {
        let mut has_tokens = false;
        while !self.world.state().history.is_promotion_requested {
            has_tokens = has_tokens || self.take_tokens().await;
            self.acknowledge_some().await;
            self.pause(PAUSE_MS).await;
        }
    }

    /// Checks SwitchoverKeepsAcks. A forced promotion promises nothing about acknowledgements.
    pub(super) async fn check_acknowledgements(&mut self) {
        let world = self.world.clone();
        let is_forced = world.state().history.report.as_ref().is_none_or(|it| it.is_forced);
        if !world.plan.has_consumer || is_forced {
            return;
        }
        // The broker itself acknowledges the messages that it removes.
        let lasting = self.read_logs(Side::Target, "").await;
        for partition in world.partitions(Side::Target) {
            let acks = self.read_target_acks(&consumer_id(), partition).await;
            world.count(MirrorEvent::AckRangeCopied, acks.ranges.len() as u64);
            let state = world.state();
            for at in lasting.keys().filter(|at| at.0 == partition) {
                let offset = Offset(at.1);
                let is_acknowledged = offset < acks.floor
                    || acks.ranges.iter().any(|&(first, end)| (first..end).contains(&offset));
                let cluster = if is_acknowledged && !state.acks.sent.contains(at) {
                    "target"
                } else if !is_acknowledged && state.acks.confirmed.contains(at) {
                    "source"
                } else {
                    continue;
                };
                let detail = format!(
                    "{} is acknowledged only at the {cluster}; the target has acknowledged \
                     the offsets below {}, and these ranges: {}",
                    wording::topic_position(*at),
                    acks.floor,
                    wording::list(acks.ranges.iter().map(|(first, end)| format!("{first}..{end}")))
                );
                return world.findings.violated("SwitchoverKeepsAcks", detail);
            }
        }
    }

    /// Checks that the promoted cluster delivers no message before its due time. The history
    /// compares that time with the source's.
    pub(super) async fn check_due_times(&mut self) {
        let view = self.world.target.observer.newest_view();
        // A forced promotion may come before the subscription is copied.
        if self.world.plan.attribute_percent == 0
            || !view.subscriptions.contains_key(&consumer_id())
        {
            return;
        }
        for _ in 0..PULLS {
            let pull = Request::pull(consumer_id(), PAGE_MESSAGES_MAX, PULL_WAIT);
            let Some(Response::Pulled(batch)) = self.request(Side::Target, pull).await else {
                continue;
            };
            let now = wall(elapsed().as_millis() as u64);
            for delivered in &batch {
                let header = delivered.record.header();
                let early_ms = header.timing.due.0.saturating_sub(now.0);
                if early_ms > CLOCK_LEAD_MS {
                    let detail = format!(
                        "the target delivers offset {} of {}/{} {early_ms} ms before it is due",
                        header.offset, delivered.topic, delivered.partition
                    );
                    self.world.findings.violated("MirrorIsPrefix", detail);
                }
            }
        }
    }

    /// Reads on after the highest acknowledged offset of a partition, and leaves gaps.
    async fn acknowledge_some(&mut self) -> Option<()> {
        let partition = self.pick_partition(Side::Source)?;
        let all = (partition, 0)..=(partition, u64::MAX);
        let from = self.world.state().acks.sent.range(all).next_back().map_or(0, |at| at.1 + 1);
        let page = self.fetch(Side::Source, partition, from).await?;
        let mut ranges = Vec::new();
        let mut positions = Vec::new();
        for record in &page.records {
            if self.rng.percent(ACK_PERCENT) {
                let last = record.header().offset.0;
                let first = if self.rng.percent(PREFIX_PERCENT) { 0 } else { last };
                ranges.push((Offset(first), Offset(last + 1)));
                positions.extend((first..=last).map(|offset| (partition, offset)));
            }
        }
        if ranges.is_empty() {
            return None;
        }
        self.world.state().acks.sent.extend(&positions);
        self.on_cursor(&consumer_id(), Side::Source, partition, CursorAction::Acknowledge(ranges))
            .await?;
        let mut state = self.world.state();
        if !state.history.is_promotion_requested {
            state.acks.confirmed.extend(positions);
        }
        Some(())
    }

    pub(super) async fn read_target_acks(
        &mut self,
        id: &SubscriptionId,
        partition: PartitionKey,
    ) -> Acknowledgements {
        loop {
            let response =
                self.on_cursor(id, Side::Target, partition, CursorAction::ReadAcks).await;
            if let Some(CommandResponse::Acks(acks)) = response {
                return acks;
            }
            self.pause(BACKOFF_MS).await;
        }
    }

    pub(super) async fn on_cursor(
        &mut self,
        id: &SubscriptionId,
        side: Side,
        partition: PartitionKey,
        action: CursorAction,
    ) -> Option<CommandResponse> {
        let subscription = id.clone();
        let view = self.world.cluster(side).observer.newest_view();
        let created = view.subscriptions.get(&subscription)?.created;
        let request = format!("{side:?} {partition:?}: {action:?}");
        let command = Command::Cursor(CursorCommand { subscription, created, action });
        let response = self.command(side, partition, command).await;
        self.log(&format!("{request}: {response:?}"));
        let Response::Command(response) = response? else { return None };
        Some(*response)
    }
}

fn consumer_id() -> SubscriptionId {
    CONSUMER.parse().expect("the subscription id is valid")
}
