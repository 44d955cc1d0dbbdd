//! The groups of Kafka clients, whose leader assigns the partitions (rules Q2 to Q5).

mod conversion;
mod group;
mod groups;
mod rows;

pub(super) use groups::{ClassicGroups, reply};
