//! Named backups (`docs/internals/design/backups.md`).
//!
//! `admin` records an operation in the catalog, and the `runner` performs it. A backup takes a
//! `cut`, and a `copy` of it goes into the `repository`. A `restore` changes the metadata, and then
//! has each partition `load` its data. The `supervisor` starts schedules and resumes restores.

mod absence;
mod admin;
mod backup;
mod budget;
mod commands;
mod copy;
mod cut;
mod load;
mod manifest;
mod plan;
mod repository;
mod restore;
mod runner;
mod schedules;
mod shortfalls;
mod supervisor;
mod transactions;

use std::sync::Arc;

use sprawl_server_service::Service;

pub use admin::{BackupAddress, ListedBackup, NewBackup};
pub use manifest::{Summary, TopicSummary};
pub use plan::RestoreSources;
pub use schedules::NewSchedule;

/// The backup operations of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Backups {
    service: Service,
    /// Held while this node starts or runs an operation.
    turn: Arc<tokio::sync::Mutex<()>>,
}
