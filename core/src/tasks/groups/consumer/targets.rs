//! Computes the target assignment of a group.

use std::collections::BTreeMap;

use crate::cluster::metadata::View;
use crate::ids::{PartitionId, TopicName};
use crate::tasks::groups::assignor::assign;
use crate::tasks::groups::consumer_protocol::{Assignor, ConsumerMember, PartitionSet};

/// Returns the assignor with the most votes.
pub(super) fn choose_assignor(members: &BTreeMap<String, ConsumerMember>) -> Assignor {
    let votes = |choice| members.values().filter(|one| one.assignor == Some(choice)).count();
    if votes(Assignor::Range) > votes(Assignor::Uniform) {
        Assignor::Range
    } else {
        Assignor::Uniform
    }
}

/// Gives each partition of the subscribed topics to one of its subscribers. If neither has changed,
/// the result equals `current`.
pub(super) fn compute(
    members: &BTreeMap<String, ConsumerMember>,
    current: &BTreeMap<String, PartitionSet>,
    view: &View,
) -> BTreeMap<String, PartitionSet> {
    let mut ordered: Vec<_> = members.iter().collect();
    // A static member keeps its place when its id changes.
    ordered.sort_by_key(|&(id, member)| member.instance.as_ref().unwrap_or(id));
    let mut subscribers: BTreeMap<&TopicName, Vec<usize>> = BTreeMap::new();
    for (place, (_, member)) in ordered.iter().enumerate() {
        member.subscription().for_each(|topic| subscribers.entry(topic).or_default().push(place));
    }
    let assignor = choose_assignor(members);
    let mut targets = vec![PartitionSet::new(); members.len()];
    // The topics with the same subscribers are balanced together, the least shared ones first.
    let mut pools: BTreeMap<(usize, Vec<usize>), PartitionSet> = BTreeMap::new();
    for (topic, places) in subscribers {
        let mut partitions = partitions_of(topic, view).into_iter();
        if assignor == Assignor::Uniform {
            pools.entry((places.len(), places)).or_default().extend(partitions);
            continue;
        }
        for (served, place) in places.iter().enumerate() {
            let share = partitions.len().div_ceil(places.len() - served);
            targets[*place].extend(partitions.by_ref().take(share));
        }
    }
    for ((_, mut places), partitions) in pools {
        // `assign` breaks ties in favour of earlier members, so an extra partition goes to one that
        // got fewer from the previous pools.
        places.sort_by_key(|place| targets[*place].len());
        let held = places.iter().map(|place| {
            let held = current.get(ordered[*place].0).map(|all| all.intersection(&partitions));
            held.into_iter().flatten().copied().collect()
        });
        let held: Vec<Vec<_>> = held.collect();
        let shares = assign(&partitions, &held.iter().map(Vec::as_slice).collect::<Vec<_>>());
        places.into_iter().zip(shares).for_each(|(place, share)| targets[place].extend(share));
    }
    ordered.into_iter().map(|(id, _)| id.clone()).zip(targets).collect()
}

fn partitions_of(name: &TopicName, view: &View) -> Vec<(PartitionId, u32)> {
    if name.is_internal() {
        return Vec::new();
    }
    let Some(topic) = view.topics.get(name) else { return Vec::new() };
    let Some(first) = view.partition_number(name, 0) else { return Vec::new() };
    (0..topic.partitions.len() as u32).map(|number| (first.id, number)).collect()
}
