//! The task runtime. It is a client of the node's shards: it fetches a task's table, and changes it
//! by atomic appends.
//!
//! A task is a state machine whose state is a table, stored in one partition. It runs on that
//! partition's leader, for one leader epoch. The path of a write is:
//!
//! 1. `load` folds the log into the table, before the task sees any event.
//! 2. `runner` hands the task one event. Handling it is a *step*.
//! 3. `journal` stages the step's writes, which later steps see at once, and appends them in a
//!    batch.
//! 4. Once the batch is committed, `calls` releases the step's replies, `context` its requests, and
//!    `outbox` its messages.
//!
//! A task thus never waits for a commit, and no caller sees a write that a failover could undo.
//! The rules are in `docs/internals/design/tasks.md`.

mod bulk;
mod calls;
mod context;
mod fold;
mod host;
mod input_order;
mod input_share;
mod inputs;
mod journal;
mod layout;
mod load;
mod outbox;
mod page_key;
mod page_rows;
mod pages;
mod port;
mod runner;
mod table;
mod task;

pub use bulk::BulkStep;
pub use calls::CallId;
pub(super) use calls::call_request;
pub use context::{REQUESTS_MAX, TaskContext};
pub use host::{TaskEffect, TaskFactory, TaskHost, TaskInput, TaskStatus};
pub use inputs::{INPUTS_MAX, InputStatus};
pub use journal::{
    KEY_BYTES_MAX, LimitExceeded, ROW_BYTES_MAX, STEP_BYTES_MAX, STEP_ROWS_MAX, TABLE_BYTES_MAX,
};
pub(super) use layout::Holder;
pub use layout::TableLayout;
pub(super) use outbox::OutboxMark;
pub use pages::PageStore;
pub use port::TopicPartition;
pub(super) use table::row_bytes;
pub use table::{Table, batch_epoch};
pub use task::{Task, TaskEvent};
