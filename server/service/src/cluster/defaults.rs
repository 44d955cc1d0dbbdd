//! Reading and changing the cluster's defaults for topics and consumer groups.

use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::broker::log::PAYLOAD_BYTES_MAX;
use sprawl_core::cluster::access::Operation;
use sprawl_core::cluster::metadata::{CatalogChange, ClusterDefault, ClusterDefaults, View};
use sprawl_core::cluster::topic::PARTITIONS_MAX;

use super::Cluster;
use crate::authorization::Need;
use crate::messages::delivery_settings::EXPIRES;
use crate::topics::topic_settings::{LIFETIME, REPLICATION, RETENTION_BYTES};
use crate::{Caller, ServiceError};

/// A change of one default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultEdit {
    /// Sets the default. `None` turns a limit off.
    Set(ClusterDefault, Option<u64>),
    /// Restores the built-in default.
    Reset(ClusterDefault),
}

impl Cluster<'_> {
    /// Returns the cluster's defaults.
    pub async fn defaults(self, caller: &Caller) -> Result<ClusterDefaults, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.service.catch_up_view().await;
        Ok(self.service.view().settings.defaults())
    }

    /// Applies the edits in order, and returns the result. A rejected request changes nothing.
    pub async fn change_defaults(
        self,
        caller: &Caller,
        edits: &[DefaultEdit],
    ) -> Result<ClusterDefaults, ServiceError> {
        self.service.access().authorize(caller, Need::on_cluster(Operation::AlterConfigs))?;
        self.service.await_first_level().await;
        self.service
            .edit_catalog(|view| {
                let defaults = plan_defaults(view, edits)?;
                let mut change = CatalogChange::default();
                if defaults != view.settings.defaults() {
                    change.updates = defaults.updates(self.service.now());
                }
                Ok((change, defaults))
            })
            .await
    }
}

/// Validates edits, and returns the defaults after them.
pub fn plan_defaults(view: &View, edits: &[DefaultEdit]) -> Result<ClusterDefaults, ServiceError> {
    let mut defaults = view.settings.defaults();
    for edit in edits {
        match *edit {
            DefaultEdit::Set(setting, value) => {
                check_value(setting, value)?;
                defaults.0.insert(setting, value);
            }
            DefaultEdit::Reset(setting) => {
                defaults.0.remove(&setting);
            }
        }
    }
    let replication = defaults.topic(None).replication;
    if defaults.get(ClusterDefault::MinInSync) > Some(u64::from(replication)) {
        let reason = format!("must not exceed the default replication factor of {replication}");
        return Err(ServiceError::invalid("min_in_sync", reason));
    }
    Ok(defaults)
}

/// Returns the values that a default may have.
pub fn default_range(setting: ClusterDefault) -> RangeInclusive<u64> {
    let millis = |times: RangeInclusive<Duration>| {
        times.start().as_millis() as u64..=times.end().as_millis() as u64
    };
    match setting {
        ClusterDefault::Partitions => 1..=u64::from(PARTITIONS_MAX),
        ClusterDefault::Replication | ClusterDefault::MinInSync => {
            1..=u64::from(*REPLICATION.end())
        }
        ClusterDefault::Retention => millis(LIFETIME),
        ClusterDefault::RetentionBytes => RETENTION_BYTES,
        ClusterDefault::MessageBytesMax => 0..=PAYLOAD_BYTES_MAX as u64,
        ClusterDefault::GroupExpiry => millis(EXPIRES),
    }
}

fn check_value(setting: ClusterDefault, value: Option<u64>) -> Result<(), ServiceError> {
    let range = default_range(setting);
    let is_optional = !matches!(setting, ClusterDefault::Partitions | ClusterDefault::Replication);
    if value.map_or(is_optional, |value| range.contains(&value)) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    let reason = if matches!(setting, ClusterDefault::Retention | ClusterDefault::GroupExpiry) {
        format!("must be from {} s to {} s", min / 1_000, max / 1_000)
    } else {
        format!("must be from {min} to {max}")
    };
    Err(ServiceError::invalid(setting.name(), reason))
}
