//! The configs of consumer groups and share groups, stored as text in the settings map.

use std::time::Duration;

use sprawl_core::cluster::access::Operation;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingValue, View};
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::ids::SubscriptionId;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use super::catalog::{Definition, ValueType, define};
use super::configs::{ConfigEntry, ConfigSource};
use super::error::AdminError;
use super::offset_reset::OffsetReset;
use super::overrides::{AlterMode, ConfigChange, ConfigEdit};
use crate::Kafka;
use crate::service::groups::parse_group;
use crate::service::topics::CONFIG_SETTING;

static DEFINITIONS: [Definition; 7] = [
    define("consumer.heartbeat.interval.ms", ValueType::Integer(100, 3_600_000), "5000"),
    define("consumer.session.timeout.ms", ValueType::Integer(1_000, 3_600_000), "45000"),
    define("share.heartbeat.interval.ms", ValueType::Integer(100, 3_600_000), "5000"),
    define("share.session.timeout.ms", ValueType::Integer(1_000, 3_600_000), "45000"),
    define("share.auto.offset.reset", ValueType::OffsetReset, "latest"),
    define("share.record.lock.duration.ms", ValueType::Integer(1_000, 3_600_000), "30000"),
    define("share.isolation.level", ValueType::OneOf(&["read_committed"]), "read_committed"),
];

/// The values that are set on a group, in the order of [`DEFINITIONS`].
type Values = [Option<String>; 7];

impl Kafka {
    /// Returns the heartbeat interval and the session timeout of a group's members.
    pub(crate) fn consumer_timing(&self, group: &SubscriptionId, is_shared: bool) -> [Duration; 2] {
        timing(&stored(&self.service.view(), group), is_shared)
    }

    /// Returns the start of a share group in a new topic, and its lock duration if that is set.
    pub(crate) fn share_settings(&self, group: &SubscriptionId) -> (StartFrom, Option<Duration>) {
        let [.., reset, lock, _] = stored(&self.service.view(), group);
        let reset = reset.as_deref().and_then(OffsetReset::parse).unwrap_or_default();
        let from = reset.start(self.service.cluster_time());
        (from, lock.and_then(|text| text.parse().ok()).map(Duration::from_millis))
    }

    /// Describes the configs of a group, which need not exist.
    pub(crate) fn group_configs(
        &self,
        caller: &Caller,
        group: &str,
    ) -> Result<Vec<ConfigEntry>, ServiceError> {
        let id = parse_group(group)?;
        self.service.access().authorize(caller, Need::on_group(Operation::DescribeConfigs, &id))?;
        let values = DEFINITIONS.iter().zip(stored(&self.service.view(), &id));
        let entries = values.map(|(definition, value)| ConfigEntry {
            name: definition.name,
            source: if value.is_some() { ConfigSource::Group } else { ConfigSource::Default },
            value: value.unwrap_or_else(|| definition.default.to_owned()),
            is_read_only: false,
            type_code: definition.value_type.code(),
        });
        Ok(entries.collect())
    }

    /// Changes the configs of a group, and creates it if it is missing.
    pub(crate) async fn alter_group_configs(
        &self,
        caller: &Caller,
        group: &str,
        mode: AlterMode,
        changes: Vec<ConfigChange>,
        validate_only: bool,
    ) -> Result<(), AdminError> {
        let id = parse_group(group)?;
        self.service.access().authorize(caller, Need::on_group(Operation::AlterConfigs, &id))?;
        let mut values = match mode {
            AlterMode::Replace => Values::default(),
            AlterMode::Incremental => stored(&self.service.view(), &id),
        };
        for ConfigChange { name, edit } in &changes {
            let place = DEFINITIONS.iter().position(|definition| definition.name == name);
            let place = place
                .ok_or_else(|| AdminError::Config(format!("unknown group config '{name}'")))?;
            values[place] = match edit {
                ConfigEdit::Set(value) => Some(DEFINITIONS[place].parse(value)?),
                ConfigEdit::Delete => None,
                ConfigEdit::Append(_) | ConfigEdit::Subtract(_) => {
                    return Err(AdminError::Config(format!("{name} is not a list")));
                }
            };
        }
        if [false, true]
            .map(|it| timing(&values, it))
            .iter()
            .any(|[interval, timeout]| interval >= timeout)
        {
            return Err(AdminError::Config(
                "the heartbeat interval must be below the session timeout".to_owned(),
            ));
        }
        if validate_only {
            return Ok(());
        }
        self.extend_group(caller, &id, &[]).await?;
        let lock_before = self.share_settings(&id).1;
        let keys = DEFINITIONS.each_ref().map(|definition| key(&id, definition));
        let updates = keys.into_iter().zip(values.map(|it| it.map(SettingValue::Text))).collect();
        let result = self.service.change_metadata(ControlRequest::Set(updates)).await;
        self.audit_change(caller, "AlterConfigs", format!("group {id}"), None, &result);
        result?;
        let lock = self.share_settings(&id).1;
        if lock != lock_before {
            self.set_lock_duration(&id, lock).await?;
        }
        Ok(())
    }
}

fn stored(view: &View, group: &SubscriptionId) -> Values {
    DEFINITIONS.each_ref().map(|definition| {
        let value = &**view.settings.get(&key(group, definition))?;
        if let SettingValue::Text(text) = value { Some(text.clone()) } else { None }
    })
}

fn timing(values: &Values, is_shared: bool) -> [Duration; 2] {
    let places = if is_shared { [2, 3] } else { [0, 1] };
    places.map(|place| {
        let text = values[place].as_deref().unwrap_or(DEFINITIONS[place].default);
        Duration::from_millis(text.parse().unwrap_or_default())
    })
}

fn key(group: &SubscriptionId, definition: &Definition) -> SettingKey {
    let name = format!("{CONFIG_SETTING}{}", definition.name).parse().expect("a valid name");
    SettingKey { scope: SettingScope::Subscription(group.clone()), name }
}
