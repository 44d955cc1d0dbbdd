//! The configured thresholds: this node's own, overridden by those in the cluster's settings.

use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use sprawl_core::insight::thresholds::{Origin, Threshold, Thresholds};

use super::Insights;
use super::state::run_blocking;
use crate::ServiceError;

/// A new value for a threshold; `None` removes the value that the API set.
pub type ThresholdUpdate = (Threshold, Option<f64>);

impl Insights<'_> {
    pub(super) fn configured_thresholds(self) -> Result<Thresholds, ServiceError> {
        let local = self.enabled()?.local.borrow().clone();
        merge(local, &self.service.view(), &[])
    }

    /// Validates updates against the other thresholds, and returns the result with the writes.
    pub(super) fn plan_thresholds(
        self,
        updates: &[ThresholdUpdate],
    ) -> Result<(Thresholds, Vec<SettingUpdate>), ServiceError> {
        let local = self.enabled()?.local.borrow().clone();
        let merged = merge(local, &self.service.view(), updates)?;
        merged.validate().map_err(invalid)?;
        let write = |(threshold, value): &ThresholdUpdate| {
            (key(*threshold), value.map(|value| SettingValue::Text(value.to_string())))
        };
        Ok((merged, updates.iter().map(write).collect()))
    }

    /// Reloads this node's thresholds at each reload request, until the node shuts down.
    #[cfg(not(madsim))]
    pub(super) async fn reload_thresholds_on_request(self) {
        let mut requests = sprawl_io::reload::Requests::subscribe();
        loop {
            tokio::select! {
                biased;
                () = self.service.shutting_down() => return,
                () = requests.next() => {}
            }
            if let Err(error) = self.reload_local_thresholds().await {
                tracing::warn!(%error, "keeping the previous thresholds");
            }
        }
    }

    /// Reads this node's configuration file again. After an error the old values stay.
    pub(super) async fn reload_local_thresholds(self) -> Result<(), ServiceError> {
        let insight = self.enabled()?;
        let Some(source) = insight.settings.threshold_source.clone() else { return Ok(()) };
        let local = run_blocking(move || source.load()).await?.map_err(ServiceError::Invalid)?;
        merge(local.clone(), &self.service.view(), &[])?.validate().map_err(invalid)?;
        insight.local.send_replace(local);
        Ok(())
    }
}

fn merge(
    mut thresholds: Thresholds,
    view: &View,
    updates: &[ThresholdUpdate],
) -> Result<Thresholds, ServiceError> {
    for threshold in Threshold::ALL {
        let update = updates.iter().find(|(updated, _)| *updated == threshold);
        if let Some(value) = update.map_or_else(|| stored(view, threshold), |(_, value)| *value) {
            thresholds.set(threshold, value, Origin::Api).map_err(invalid)?;
        }
    }
    Ok(thresholds)
}

/// Returns the value that the API set. One that this version cannot use counts as absent.
fn stored(view: &View, threshold: Threshold) -> Option<f64> {
    let SettingValue::Text(text) = &**view.settings.get(&key(threshold))? else { return None };
    threshold.check(text.parse().ok()?).ok()
}

fn key(threshold: Threshold) -> SettingKey {
    let name = format!("insight.{}", threshold.name()).parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Cluster, name }
}

fn invalid(error: impl std::fmt::Display) -> ServiceError {
    ServiceError::Invalid(error.to_string())
}
