//! The cluster's defaults for topics and groups, as configs of Kafka's default broker.

use sprawl_core::cluster::access::Operation;
use sprawl_core::cluster::metadata::{ClusterDefault, View};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::cluster::defaults::{DefaultEdit, default_range, plan_defaults};
use sprawl_server_service::{Caller, ServiceError};

use super::catalog::ValueType;
use super::configs::{ConfigEntry, ConfigSource};
use super::error::AdminError;
use super::overrides::{AlterMode, ConfigChange, ConfigEdit};
use crate::Kafka;

const CONFIGS: [(&str, ClusterDefault); 7] = [
    ("default.replication.factor", ClusterDefault::Replication),
    ("log.retention.bytes", ClusterDefault::RetentionBytes),
    ("log.retention.ms", ClusterDefault::Retention),
    ("message.max.bytes", ClusterDefault::MessageBytesMax),
    ("min.insync.replicas", ClusterDefault::MinInSync),
    ("num.partitions", ClusterDefault::Partitions),
    ("offsets.retention.minutes", ClusterDefault::GroupExpiry),
];

const MINUTE_MILLIS: u64 = 60_000;

impl Kafka {
    /// Describes the defaults in effect on this node.
    pub(super) fn default_entries(&self) -> Vec<ConfigEntry> {
        let view = self.service.view();
        let defaults = view.settings.defaults();
        let topic = self.kafka_topic_defaults();
        let mut entries = Vec::new();
        for (name, setting) in CONFIGS {
            let value = self.setting_text(&view, setting, &topic);
            let is_set = defaults.0.contains_key(&setting);
            let source = if is_set { ConfigSource::Cluster } else { ConfigSource::Default };
            let max = if is_retention(setting) { i64::MAX } else { i32::MAX.into() };
            let type_code = ValueType::Integer(-1, max).code();
            entries.push(ConfigEntry { name, value, source, is_read_only: false, type_code });
        }
        entries
    }

    /// Returns the value of a setting as Kafka writes it, for a topic with these settings.
    pub(super) fn setting_text(
        &self,
        view: &View,
        setting: ClusterDefault,
        topic: &TopicConfig,
    ) -> String {
        match (setting, setting.of_topic(topic)) {
            (ClusterDefault::MessageBytesMax, Some(bytes)) => {
                self.sizes.effective_batch_limit(bytes.to_string())
            }
            (_, Some(value)) => value.to_string(),
            (ClusterDefault::GroupExpiry, None) => match view.settings.defaults().get(setting) {
                Some(millis) => millis.div_ceil(MINUTE_MILLIS).to_string(),
                None => i32::MAX.to_string(),
            },
            (ClusterDefault::MinInSync, None) => view.min_in_sync_wanted(topic).to_string(),
            (ClusterDefault::MessageBytesMax, None) => self.sizes.batch_bytes_max(None).to_string(),
            (_, None) => "-1".to_owned(),
        }
    }

    /// Changes the configs of the default broker, whose id is empty.
    pub(crate) async fn alter_broker_configs(
        &self,
        caller: &Caller,
        id: &str,
        mode: AlterMode,
        changes: Vec<ConfigChange>,
        validate_only: bool,
    ) -> Result<(), AdminError> {
        self.service.access().authorize(caller, Need::on_cluster(Operation::AlterConfigs))?;
        if !id.is_empty() {
            // A single broker has nothing to delete. The reassignment tool ends by removing its
            // throttles.
            if changes.iter().all(|change| matches!(change.edit, ConfigEdit::Delete)) {
                return Ok(());
            }
            let reason = "a single broker's configs cannot be changed; use --entity-default";
            return Err(ServiceError::Invalid(reason.to_owned()).into());
        }
        let mut edits = match mode {
            AlterMode::Replace => ClusterDefault::ALL.map(DefaultEdit::Reset).to_vec(),
            AlterMode::Incremental => Vec::new(),
        };
        for change in &changes {
            edits.push(parse_edit(change)?);
        }
        let planned = plan_defaults(&self.service.view(), &edits);
        planned.map_err(|error| AdminError::Config(error.to_string()))?;
        if validate_only {
            return Ok(());
        }
        let result = self.service.cluster().change_defaults(caller, &edits).await;
        let names: Vec<&str> = changes.iter().map(|change| change.name.as_str()).collect();
        let detail = Some(names.join(", "));
        self.audit_change(caller, "AlterConfigs", "defaults".to_owned(), detail, &result);
        result?;
        Ok(())
    }
}

fn is_retention(setting: ClusterDefault) -> bool {
    matches!(setting, ClusterDefault::Retention | ClusterDefault::RetentionBytes)
}

fn parse_edit(ConfigChange { name, edit }: &ConfigChange) -> Result<DefaultEdit, AdminError> {
    let Some((_, setting)) = CONFIGS.into_iter().find(|(known, _)| *known == name.as_str()) else {
        let known = CONFIGS.map(|(known, _)| known).join(", ");
        let reason = format!("{name} cannot be changed for the cluster; these can: {known}");
        return Err(ServiceError::Invalid(reason).into());
    };
    let text = match edit {
        ConfigEdit::Set(text) => text.trim(),
        ConfigEdit::Delete => return Ok(DefaultEdit::Reset(setting)),
        ConfigEdit::Append(_) | ConfigEdit::Subtract(_) => {
            return Err(AdminError::Config(format!("{name} is not a list")));
        }
    };
    if is_retention(setting) && text == "-1" {
        return Ok(DefaultEdit::Set(setting, None));
    }
    let Ok(number) = text.parse::<u64>() else {
        return Err(AdminError::Config(format!("{name} must be a positive integer, not '{text}'")));
    };
    // Kafka's users write a huge number for "no limit".
    let max = *default_range(setting).end();
    let value = match setting {
        ClusterDefault::GroupExpiry => {
            Some(number.saturating_mul(MINUTE_MILLIS)).filter(|it| *it <= max)
        }
        ClusterDefault::Retention => Some(number).filter(|it| *it <= max),
        ClusterDefault::MessageBytesMax => Some(number.min(max)),
        _ => Some(number),
    };
    Ok(DefaultEdit::Set(setting, value))
}
