//! Named backups: their consistent cut, their schedules, and the record of each operation
//! (`docs/internals/design/backups.md`).

mod cut;
mod duty;
mod name;
mod operation;
mod schedule;

pub use cut::{Cut, CutError, CutId, CutPoint, CutStep};
pub use duty::Duty;
pub use name::{BackupName, InvalidBackupName};
pub use operation::{
    BackupRef, Operation, OperationKind, OperationOutcome, Phase, Progress, RestorePlan,
};
pub use schedule::{SCHEDULES_MAX, Schedule};

use serde::de::DeserializeOwned;

use super::metadata::{SettingKey, SettingScope, View};

fn key(prefix: &str, name: impl std::fmt::Display) -> SettingKey {
    let name = format!("{prefix}{name}").parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Cluster, name }
}

/// Returns the records whose settings start with `prefix`, sorted by name.
fn records<'a, T: DeserializeOwned>(
    view: &'a View,
    prefix: &str,
) -> impl Iterator<Item = T> + use<'a, T> {
    view.settings
        .with_prefix(&SettingScope::Cluster, prefix)
        .filter_map(|(_, value)| value.decode_bare())
}

/// Returns the last of [`records`].
fn last_record<T: DeserializeOwned>(view: &View, prefix: &str) -> Option<T> {
    let settings: Vec<_> = view.settings.with_prefix(&SettingScope::Cluster, prefix).collect();
    settings.into_iter().rev().find_map(|(_, value)| value.decode_bare())
}
