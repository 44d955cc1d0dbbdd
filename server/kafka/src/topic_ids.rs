//! Topic ids and leader epochs, by which a broker notices that a client's metadata is out of date.
//!
//! The upper half of a topic's id consists of bits of the cluster id, and the lower half is the id
//! of its first partition. The id thus needs no storage, and changes when the topic is re-created.

use std::cmp::Ordering;

use kafka_protocol::ResponseError;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::{PartitionId, TopicName};
use uuid::Uuid;

/// Returns the id of the topic with this first partition. Partition ids are never reused.
pub(crate) fn id_of(view: &View, first: PartitionId) -> Uuid {
    // With the first bit clear, the id's text does not start with a dash, as an option does.
    Uuid::from_u64_pair(view.cluster.map_or(0, |cluster| cluster.0 as u64) >> 1 | 1, first.0)
}

/// Returns the id of a topic, which is nil if there is no such topic.
pub(crate) fn topic_id(view: &View, topic: &TopicName) -> Uuid {
    view.partition_number(topic, 0).map(|first| id_of(view, first.id)).unwrap_or_default()
}

/// Reverses [`id_of`].
pub(crate) fn first_partition(id: Uuid) -> PartitionId {
    PartitionId(id.as_u64_pair().1 & sprawl_core::ids::NUMBER_MAX)
}

/// Returns the name of the topic with an id.
pub(crate) fn name_of(view: &View, id: Uuid) -> Result<&TopicName, ResponseError> {
    let found = view.partitions.get(&first_partition(id));
    let found =
        found.filter(|it| it.number == 0 && id_of(view, it.id) == id && !it.topic.is_internal());
    found.map(|first| &first.topic).ok_or(ResponseError::UnknownTopicId)
}

/// Returns the name of a topic that a request gives either by name or by id.
pub(crate) fn resolve<'a>(
    view: &'a View,
    name: &'a str,
    id: Uuid,
) -> Result<&'a str, ResponseError> {
    if name.is_empty() && !id.is_nil() {
        name_of(view, id).map(TopicName::as_str)
    } else {
        Ok(name)
    }
}

pub(crate) fn leader_epoch(partition: &Partition) -> i32 {
    i32::try_from(partition.epoch.0).unwrap_or(i32::MAX)
}

/// Checks the leader epoch that a client has, unless it is negative.
pub(crate) fn check_epoch(
    view: &View,
    topic: &TopicName,
    number: u32,
    given: i32,
) -> Result<(), ResponseError> {
    if given < 0 {
        return Ok(());
    }
    let found = view.partition_number(topic, number);
    match found.map(|partition| given.cmp(&leader_epoch(partition))) {
        Some(Ordering::Less) => Err(ResponseError::FencedLeaderEpoch),
        Some(Ordering::Greater) => Err(ResponseError::UnknownLeaderEpoch),
        Some(Ordering::Equal) | None => Ok(()),
    }
}
