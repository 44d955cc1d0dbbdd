//! Tasks: state machines that run where a partition of a `_sys` topic is led, and keep their state
//! in its log. The rules are in `docs/internals/design/tasks.md`.
//!
//! A [`Task`] holds only its own logic. The [`TaskHost`] loads its table, commits its writes, and
//! holds back its replies and requests until then.

pub mod connectors;
pub mod groups;
pub mod jobs;
pub mod mqtt;
mod runtime;
pub mod transactions;

use crate::cluster::metadata::Partition;
pub use runtime::{
    BulkStep, CallId, INPUTS_MAX, InputStatus, KEY_BYTES_MAX, LimitExceeded, PageStore,
    REQUESTS_MAX, ROW_BYTES_MAX, STEP_BYTES_MAX, STEP_ROWS_MAX, TABLE_BYTES_MAX, Table,
    TableLayout, Task, TaskContext, TaskEffect, TaskEvent, TaskFactory, TaskHost, TaskInput,
    TaskStatus, TopicPartition, batch_epoch,
};

/// Creates the broker's own task for a partition; `None` if its topic has none.
#[must_use]
pub fn builtin_task(partition: &Partition) -> Option<Box<dyn Task>> {
    match partition.topic.as_str() {
        groups::GROUPS_TOPIC => Some(Box::new(groups::Coordinator::default())),
        transactions::TRANSACTIONS_TOPIC => {
            Some(Box::new(transactions::TransactionCoordinator::default()))
        }
        mqtt::SESSIONS_TOPIC => Some(Box::new(mqtt::SessionCoordinator::new(partition.number))),
        name if name.starts_with(jobs::JOB_PREFIX) => {
            Some(Box::new(jobs::JobTask::new(partition.topic.clone(), partition.number)))
        }
        name if name.starts_with(connectors::CONNECTOR_PREFIX) => {
            Some(Box::new(connectors::ConnectorTask::default()))
        }
        _ => None,
    }
}
