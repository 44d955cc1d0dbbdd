//! The target assignment of a consumer or share group.

use std::collections::BTreeSet;

use sprawl_core::cluster::metadata::View;
use sprawl_core::tasks::groups::{Assignor, ConsumerDescription, ConsumerMember, PartitionSet};

use super::{Verdict, ensure, ensure_equal};

/// Checks that the targets divide the subscribed partitions of `view` evenly.
pub(super) fn check_targets(group: &ConsumerDescription, view: &View) -> Verdict {
    let mut wanted = PartitionSet::new();
    let mut given = PartitionSet::new();
    let mut subscriptions = BTreeSet::new();
    for (_, member, target) in &group.members {
        let subscribed =
            if group.is_shared { PartitionSet::new() } else { subscribed(member, view) };
        ensure(target.is_subset(&subscribed), "a target has a partition of another topic")?;
        ensure(target.is_disjoint(&given), "two targets have the same partition")?;
        given.extend(target);
        wanted.extend(&subscribed);
        subscriptions.insert(subscribed);
    }
    ensure_equal("the union of the targets", &given, &wanted)?;
    if group.assignor == Assignor::Uniform {
        let counts = group.members.iter().map(|(.., target)| target.len());
        return ensure(
            subscriptions.len() > 1 || is_even(counts.collect()),
            "the targets are uneven",
        );
    }
    for first in wanted.iter().filter(|(_, number)| *number == 0) {
        let subscribers =
            group.members.iter().filter(|(_, member, _)| subscribed(member, view).contains(first));
        let counts =
            subscribers.map(|(.., target)| target.iter().filter(|it| it.0 == first.0).count());
        ensure(is_even(counts.collect()), "the ranges of a topic are uneven")?;
    }
    Ok(())
}

/// Checks that the group's epoch covers a change, and that targets change only with a cause.
pub(super) fn check_epoch(old: &ConsumerDescription, new: &ConsumerDescription) -> Verdict {
    // A static member's successor takes its place in the same epoch.
    let is_changed = targets(old) != targets(new);
    ensure(new.epoch >= old.epoch + i32::from(is_changed), "the group's epoch is too low")?;
    let total = |group: &ConsumerDescription| -> usize {
        group.members.iter().map(|(.., it)| it.len()).sum()
    };
    let has_same_members = old.members.len() == new.members.len()
        && old.members.iter().zip(&new.members).all(|((id, one, _), (other_id, other, _))| {
            id == other_id && one.subscription().eq(other.subscription())
        });
    let has_cause = !has_same_members || old.assignor != new.assignor || total(old) != total(new);
    ensure(has_cause || !is_changed, "partitions have moved without a cause")?;
    let is_stable =
        new.members.iter().all(|(_, it, target)| it.epoch == new.epoch && it.assigned == *target);
    ensure_equal("the group's stability", new.is_stable, is_stable || new.is_shared)
}

/// Returns the targets by instance id, or else by member id.
fn targets(group: &ConsumerDescription) -> BTreeSet<(&String, &PartitionSet)> {
    let members = group.members.iter();
    members.map(|(id, member, target)| (member.instance.as_ref().unwrap_or(id), target)).collect()
}

fn subscribed(member: &ConsumerMember, view: &View) -> PartitionSet {
    let mut partitions = PartitionSet::new();
    for topic in member.topics.iter().chain(&member.regex.1) {
        if let Some(first) = view.partition_number(topic, 0) {
            let count = view.topics[topic].partitions.len() as u32;
            partitions.extend((0..count).map(|number| (first.id, number)));
        }
    }
    partitions
}

fn is_even(counts: BTreeSet<usize>) -> bool {
    counts.first().zip(counts.last()).is_none_or(|(min, max)| max - min <= 1)
}
