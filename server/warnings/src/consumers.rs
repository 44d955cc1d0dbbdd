//! Follows the cursors of all subscriptions and consumer groups, to find those that have stalled.
//!
//! `Consumers::check` works from the partitions' statistics and the metadata. It gives one warning
//! per subscription and topic, with the most likely cause. A better cause takes requests to a
//! group's coordinator or a partition's leader, so `explain` makes those only for the stalls that
//! were found.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::metadata::{View, WriteMode};
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::ids::{ChangeIndex, Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::insight::warnings::{Progress, Stall};
use sprawl_server_service::cluster::node::StatsByPartition;
use sprawl_server_service::groups::commands::CONCURRENT_COMMANDS_MAX;
use sprawl_server_service::{Service, response};
use tokio::time::{Instant, timeout};

use crate::warning::{Kind, Warning, roughly};

/// The time that a coordinator has to list the members of a group.
const MEMBERS_WAIT: Duration = Duration::from_secs(1);
const READ_WAIT: Duration = Duration::from_secs(1);

/// The number of a partition, and an offset in it.
type Position = (u32, Offset);

/// The cursors of each subscription, by its id and the change that created it.
#[derive(Default)]
pub(crate) struct Consumers(BTreeMap<(SubscriptionId, ChangeIndex), BTreeMap<PartitionId, Cursor>>);

#[derive(Default)]
struct Cursor {
    stall: Stall,
    /// The next offset to read, if acknowledgements are in order.
    next: Offset,
    waiting: u64,
    in_flight: u64,
}

/// The stalled cursors of one subscription in one topic.
#[derive(Default)]
struct StalledCursors {
    partitions: Vec<Position>,
    longest: Duration,
    waiting: u64,
    in_flight: u64,
    /// Whether the consumer makes progress in another partition of the topic.
    is_working: bool,
}

impl Consumers {
    /// Returns the warnings, each with the position of its first stalled cursor.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        view: &View,
        stats: &StatsByPartition,
    ) -> Vec<(Warning, Position)> {
        // Rebuilding the map forgets the cursors of deleted subscriptions and partitions.
        let mut earlier = std::mem::take(&mut self.0);
        let mut warnings = Vec::new();
        for subscription in view.subscriptions.values() {
            let key = (subscription.id.clone(), subscription.created);
            let mut before = earlier.remove(&key).unwrap_or_default();
            let cursors = self.0.entry(key).or_default();
            let mut topics: BTreeMap<&TopicName, StalledCursors> = BTreeMap::new();
            for partition in view.partitions_of(subscription) {
                let mut cursor = before.remove(&partition.id).unwrap_or_default();
                let stalled = topics.entry(&partition.topic).or_default();
                if let Some((progress, held)) = position(stats, partition.id, &subscription.id) {
                    stalled.is_working |= cursor.stall.observe(now, progress);
                    cursor.waiting = progress.waiting();
                    cursor.in_flight = held;
                    cursor.next = Offset(stats[&partition.id].end.0.saturating_sub(cursor.waiting));
                }
                // An acknowledgement is not due before its lease ends.
                if let Some(quiet) = cursor.stall.overdue()
                    && (cursor.in_flight == 0 || quiet > subscription.delivery.ack_wait)
                {
                    stalled.partitions.push((partition.number, cursor.next));
                    stalled.longest = stalled.longest.max(quiet);
                    stalled.waiting += cursor.waiting;
                    stalled.in_flight += cursor.in_flight;
                }
                cursors.insert(partition.id, cursor);
            }
            let found = topics.iter().filter_map(|(name, one)| {
                Some((one.warning(view, subscription, name)?, one.partitions[0]))
            });
            warnings.extend(found);
        }
        warnings
    }
}

/// Returns a cursor's position and its number of leases, if the leader has reported them.
fn position(
    stats: &StatsByPartition,
    partition: PartitionId,
    id: &SubscriptionId,
) -> Option<(Progress, u64)> {
    let stats = stats.get(&partition)?;
    let at = stats.backlogs.binary_search_by(|one| one.subscription.cmp(id)).ok()?;
    let backlog = &stats.backlogs[at];
    let retained = stats.start.0..stats.end.0;
    Some((Progress::new(retained, backlog.pending, stats.delayed), backlog.in_flight))
}

impl StalledCursors {
    fn warning(&self, view: &View, of: &Subscription, topic: &TopicName) -> Option<Warning> {
        let place = match self.partitions[..] {
            [] => return None,
            [(number, _)] => format!("partition {number}"),
            _ => format!("{} partitions", self.partitions.len()),
        };
        // After a split, a partition waits until the older messages of its keys are acknowledged.
        if self.is_working && self.in_flight == 0 && view.settings.has_moved_ranges(topic) {
            return None;
        }
        let (cause, remedy) = if self.in_flight > 0 {
            (
                "its consumers receive messages, but do not acknowledge them",
                "look for a handler that hangs or fails on a message",
            )
        } else if self.is_working {
            (
                "its consumers make progress only in other partitions",
                "check the consumer of these messages, or add consumers if they are all busy",
            )
        } else if matches!(view.settings.write_mode(topic), WriteMode::Mirror(_)) {
            (
                "neither a consumer nor the topic's mirror moves its position",
                "check its consumers, here and in the source cluster",
            )
        } else if view.settings.is_kafka_group(&of.id) {
            ("its consumers commit no new offsets", "check that they still poll and commit")
        } else {
            (
                "no consumer asks for the messages, or they wait for a retry",
                "start or repair its consumers, or delete it if it is no longer needed",
            )
        };
        let summary = format!(
            "{} has made no progress for {} in {place} of topic {topic}, with a backlog of {}",
            consumer_name(view, &of.id),
            roughly(self.longest),
            self.waiting,
        );
        let warning = Warning::new(Kind::ConsumerStalled, summary, cause, remedy);
        Some(Warning { topic: Some(topic.clone()), subscription: Some(of.id.clone()), ..warning })
    }
}

pub(crate) fn consumer_name(view: &View, id: &SubscriptionId) -> String {
    format!("{} {id}", if view.settings.is_group(id) { "group" } else { "subscription" })
}

/// Returns the warnings, with better causes where a partition or a coordinator knows them.
pub(crate) async fn explain(service: &Service, stalled: Vec<(Warning, Position)>) -> Vec<Warning> {
    let (mut warnings, positions): (Vec<Warning>, Vec<Position>) = stalled.into_iter().unzip();
    explain_groups(service, &mut warnings).await;
    let mut reads = Vec::new();
    for (warning, position) in
        warnings.iter_mut().zip(positions).take(CONCURRENT_COMMANDS_MAX.normal())
    {
        reads.push(explain_transaction(service, warning, position));
    }
    join_all(reads).await;
    warnings
}

/// Replaces the cause of a stall if the next message is not readable yet.
async fn explain_transaction(service: &Service, warning: &mut Warning, position: Position) {
    let Some(topic) = warning.topic.clone() else { return };
    let (partition, next) = position;
    let wait = Duration::ZERO;
    let from = FetchFrom::offset(next);
    let request = Request::Fetch { topic, partition, from, count_max: 1, wait };
    if let Ok(answer) = timeout(READ_WAIT, service.request(request, wait)).await
        && let Ok(page) = response::fetched(answer)
        && page.next <= next
        && next < page.end
    {
        warning.cause = format!("an open transaction holds back partition {partition}");
        warning.remedy = String::from("check its producer, which must commit or abort it");
    }
}

/// Replaces the cause of a stall where the group's coordinator knows a better one.
async fn explain_groups(service: &Service, stalled: &mut [Warning]) {
    let view = service.view();
    let deadline = Instant::now() + MEMBERS_WAIT;
    let mut groups: BTreeSet<SubscriptionId> =
        stalled.iter().filter_map(|one| one.subscription.clone()).collect();
    groups.retain(|id| view.settings.is_group(id));
    let mut calls = Vec::new();
    for id in groups.iter().take(CONCURRENT_COMMANDS_MAX.normal()) {
        calls.push(service.groups().membership(id, deadline));
    }
    let found = join_all(calls).await;
    for (id, group) in groups.iter().zip(found) {
        let (cause, remedy) = match group {
            Ok(group) if group.members.is_empty() => {
                ("it has no members", "start its consumers, or delete it if it is no longer needed")
            }
            Ok(group) if group.is_rebalancing => {
                ("it is rebalancing", "look for a member that hangs, or keeps joining and leaving")
            }
            Ok(_) | Err(_) => continue,
        };
        for warning in stalled.iter_mut().filter(|one| one.subscription.as_ref() == Some(id)) {
            warning.cause = cause.to_owned();
            warning.remedy = remedy.to_owned();
        }
    }
}
