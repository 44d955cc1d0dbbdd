//! The task runtime and the coordinators, on the shards of several nodes.

mod assignor;
mod classic_groups;
mod connectors;
mod coordinator;
mod jobs;
mod mqtt;
mod runtime;
mod transactions;
