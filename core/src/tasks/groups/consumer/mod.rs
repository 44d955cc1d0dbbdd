//! The groups of Kafka clients whose partitions the coordinator assigns (rules Q10 to Q12).

mod classic_members;
mod conversion;
mod group;
mod groups;
mod rows;
mod targets;

pub(super) use groups::ConsumerGroups;
