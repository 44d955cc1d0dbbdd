//! The groups of one coordinator, kept in step with the metadata and with the members' sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::changes::AffectedGroups;
use super::classic::ClassicGroups;
use super::classic_protocol::{ClassicError, Committer};
use super::consumer::ConsumerGroups;
use super::group::{GROUP_PARTITIONS_MAX, Group, MEMBERS_MAX};
use super::offsets::{Offsets, Vacancy};
use super::sessions::Sessions;
use super::transfers::Transfers;
use crate::broker::command::Handoff;
use crate::cluster::metadata::View;
use crate::ids::{PartitionId, SubscriptionId, TopicName};
use crate::state_machine::InvariantViolation;
use crate::tasks::runtime::TaskContext;
use crate::time::Time;
use crate::zoo::is_planted;

/// The state of a coordinator that serves.
#[derive(Debug, Default)]
pub(super) struct Groups {
    pub(super) by_id: BTreeMap<SubscriptionId, Group>,
    pub(super) sessions: Sessions,
    pub(super) transfers: Transfers,
    pub(super) classic: ClassicGroups,
    pub(super) consumer: ConsumerGroups,
    pub(super) offsets: Offsets,
    /// The view that `outdated` is based on.
    view: Arc<View>,
    /// The groups whose assignment may not match the view.
    outdated: BTreeSet<SubscriptionId>,
    /// The outdated groups whose partitions must all confirm their owners again.
    unconfirmed: BTreeSet<SubscriptionId>,
    /// The groups that have unassigned partitions because the table is full.
    starved: BTreeSet<SubscriptionId>,
}

impl Groups {
    /// Gives every member a fresh session, and schedules every group for a check.
    pub(super) fn start(
        by_id: BTreeMap<SubscriptionId, Group>,
        mut classic: ClassicGroups,
        mut consumer: ConsumerGroups,
        ctx: &TaskContext<'_>,
    ) -> Self {
        classic.start(ctx.now.since_start);
        consumer.start(ctx.now.since_start);
        let mut sessions = Sessions::default();
        for (id, group) in &by_id {
            for (&member, row) in &group.members {
                sessions.begin((id.clone(), member), row.session_timeout, ctx.now.since_start);
            }
        }
        let outdated: BTreeSet<SubscriptionId> = by_id.keys().cloned().collect();
        let view = ctx.view.clone();
        let unconfirmed = outdated.clone();
        let offsets = Offsets::load(ctx);
        Self {
            by_id,
            sessions,
            classic,
            consumer,
            offsets,
            view,
            outdated,
            unconfirmed,
            ..Self::default()
        }
    }

    pub(super) fn on_view(&mut self, view: &Arc<View>) {
        let old = std::mem::replace(&mut self.view, view.clone());
        let AffectedGroups { changed, mut unconfirmed } = AffectedGroups::between(&old, view);
        self.offsets.on_groups_changed(changed.iter().filter(|id| old.settings.is_group(id)));
        self.classic.on_view(&changed, view);
        self.consumer.on_view(&changed);
        unconfirmed.retain(|id| self.by_id.contains_key(id));
        self.outdated.extend(changed.into_iter().filter(|id| self.by_id.contains_key(id)));
        self.outdated.extend(unconfirmed.iter().cloned());
        self.unconfirmed.extend(unconfirmed);
    }

    /// Rebalances at most one group, so that the step stays within its limits.
    pub(super) fn on_timer(&mut self, ctx: &mut TaskContext<'_>) {
        if self.classic.on_timer(ctx) {
            return;
        }
        if let Some(id) = self.consumer.on_timer(ctx) {
            return self.try_downgrade(&id, ctx);
        }
        if let Some((id, members)) = self.sessions.expire_group(ctx.now.since_start) {
            let group = self.by_id.get_mut(&id).expect("every session has a group");
            for member in members {
                group.remove(member);
            }
            self.rebalance(&id, ctx);
        } else if let Some(id) = self.outdated.first().cloned() {
            self.rebalance(&id, ctx);
        }
        self.transfers.send_due(&self.by_id, &self.sessions, ctx);
        self.offsets.on_timer(ctx);
    }

    /// Brings a group up to date with the view, if it is not.
    pub(super) fn refresh(&mut self, id: &SubscriptionId, ctx: &mut TaskContext<'_>) {
        if self.outdated.contains(id) {
            self.rebalance(id, ctx);
        }
        self.classic.refresh(id, ctx);
        self.consumer.refresh(id, self.has_classic_or_http_members(id), ctx);
    }

    pub(super) fn has_classic_or_http_members(&self, id: &SubscriptionId) -> bool {
        self.classic.has_members(id) || self.has_http_members(id)
    }

    /// Whether a group has members of the classic, consumer or share protocol.
    pub(super) fn has_kafka_members(&self, id: &SubscriptionId) -> bool {
        self.classic.has_members(id) || self.consumer.has_members(id)
    }

    /// Whether a group has members that joined through the HTTP API.
    pub(super) fn has_http_members(&self, id: &SubscriptionId) -> bool {
        self.by_id.get(id).is_some_and(|group| !group.members.is_empty())
    }

    /// The generation of a group whose cursors only the coordinator moves.
    pub(super) fn vacancy(&self, id: &SubscriptionId) -> Vacancy {
        let is_vacant = !self.has_http_members(id) && !self.transfers.is_rebalancing(id);
        let generation = self.by_id.get(id).map(|group| group.generation).unwrap_or_default();
        is_vacant.then_some(generation)
    }

    /// Checks that a Kafka client may commit offsets, and renews its session (rule Q5).
    pub(super) fn check_committer(
        &mut self,
        group: &SubscriptionId,
        committer: &Committer,
        is_transactional: bool,
        now: Time,
    ) -> Result<(), ClassicError> {
        if committer.generation >= 0 || !committer.member.is_empty() {
            if let Some(checked) = self.consumer.check_commit(group, committer) {
                return checked;
            }
            return self.classic.check_commit(group, &self.view, committer, is_transactional, now);
        }
        let has_members = self.has_kafka_members(group) || self.has_http_members(group);
        if has_members && !is_transactional && !is_planted("reset-ignores-kafka-members") {
            return Err(ClassicError::UnknownMember);
        }
        Ok(())
    }

    /// Whether some member of a group subscribes to a topic, or is assigned one of its partitions.
    pub(super) fn is_consuming(&self, group: &SubscriptionId, topic: &TopicName) -> bool {
        let subscription = self.view.subscriptions.get(group);
        let is_matched = subscription.is_some_and(|found| found.matched.contains(topic));
        self.classic.is_consuming(group, topic)
            || self.consumer.is_consuming(group, topic)
            || is_matched && self.has_http_members(group)
    }

    /// Stores the changes of a group's members and partitions as a new generation, and schedules
    /// the transfers. Removes a group that was deleted or re-created.
    pub(super) fn rebalance(&mut self, id: &SubscriptionId, ctx: &mut TaskContext<'_>) {
        self.outdated.remove(id);
        self.starved.remove(id);
        let is_unconfirmed = self.unconfirmed.remove(id);
        let Some(group) = self.by_id.get_mut(id) else { return };
        if let Some(mut partitions) = partitions_of(group, ctx.view) {
            if !ctx.has_room_for(id.as_str(), 1) && !group.members.is_empty() {
                partitions.retain(|partition| group.owners.contains_key(partition));
                self.starved.insert(id.clone());
            }
            if is_unconfirmed {
                for &partition in &partitions {
                    self.transfers.verify((id.clone(), partition), false, ctx.now.since_start);
                }
            }
            for (partition, previous) in group.rebalance(&partitions, ctx) {
                self.transfers.on_moved((id.clone(), partition), previous);
            }
            self.transfers.on_rebalanced(group, &partitions);
        } else if let Some(group) = self.by_id.remove(id) {
            for &member in group.members.keys() {
                self.sessions.end((id.clone(), member), Handoff::Release);
            }
            self.transfers.on_rebalanced(&group, &BTreeSet::new());
            group.delete(ctx);
        }
        let has_room = |id: &SubscriptionId| ctx.has_room_for(id.as_str(), 1);
        if has_room(id) {
            self.outdated.extend(self.starved.extract_if(.., has_room));
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let outdated = self.outdated.first().map(|_| Time(0));
        let timers = [self.sessions.wakeup(), self.transfers.wakeup(), self.classic.wakeup()];
        timers
            .into_iter()
            .chain([outdated, self.offsets.wakeup(), self.consumer.wakeup()])
            .flatten()
            .min()
    }

    pub(super) fn check(&self) -> Result<(), InvariantViolation> {
        let shared = |detail| InvariantViolation { invariant: "OneAssigneePerPartition", detail };
        self.by_id.values().try_for_each(Group::check_assignment).map_err(shared)?;
        self.consumer.check().map_err(shared)?;
        let unbounded = |detail| InvariantViolation { invariant: "BoundsHold", detail };
        self.classic.check().and_then(|()| self.offsets.check()).map_err(unbounded)?;
        let sizes = || self.by_id.values().map(|group| group.members.len());
        if let Some(size) = sizes().find(|&size| size > MEMBERS_MAX as usize) {
            return Err(unbounded(format!("a group has {size} members")));
        }
        self.sessions.check(sizes().sum()).and_then(|()| self.transfers.check()).map_err(unbounded)
    }
}

/// The partitions that a group consumes; `None` if it was deleted or re-created.
fn partitions_of(group: &Group, view: &View) -> Option<BTreeSet<PartitionId>> {
    let subscription = view.subscriptions.get(&group.id)?;
    if subscription.created != group.created || !view.settings.is_group(&group.id) {
        return None;
    }
    let mut partitions: BTreeSet<_> = view.partitions_of(subscription).map(|one| one.id).collect();
    while partitions.len() > GROUP_PARTITIONS_MAX {
        partitions.pop_last();
    }
    Some(partitions)
}
