//! The checkpoint of a connector, as a task on `_sys.connectors.NAME`
//! (`docs/internals/design/connectors.md`).
//!
//! The task does no I/O. A worker outside the core talks to the external system, and commits its
//! position here, together with the messages that it has read. `protocol` defines these calls.

mod delays;
mod insert_record;
mod log_position;
mod protocol;
mod reload;
mod source_table;
mod sweep;
mod task;

pub use delays::{Deferral, DelayedLoss, Release, SinkDelays};
pub use insert_record::InsertRecord;
pub use log_position::{FailoverError, LogPosition, PartialTransaction, Timeline};
pub use protocol::{
    CHECKPOINT_BYTES_MAX, COMMIT_BYTES_MAX, COMMIT_MESSAGES_MAX, CONNECTOR_PREFIX, ConnectorCommit,
    ConnectorFailure, ConnectorHealth, ConnectorReply, ConnectorRequest, ConnectorState,
    FAILURE_BYTES_MAX, Gap, OUTBOX_BYTES_MAX, OutboxMessage, RejectedCommit, connector_topic,
    connector_topic_config,
};
pub use reload::Reload;
pub use source_table::{SourceColumn, SourceTable};
pub use sweep::{CONNECTOR_HEADER, SweepScope, SweepStep, TopicSweep};
pub use task::ConnectorTask;
