//! Operations for MQTT clients (`docs/internals/design/mqtt.md`).
//!
//! A [`session`] serves one connection. The node's `hub` knows all of them: `tail` feeds it the
//! messages of the mapped topics, and `watch` the notices of the session task.

pub(crate) mod admin;
mod calls;
mod hub;
pub(crate) mod message;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod statistics;
mod tail;
mod watch;

use std::sync::OnceLock;

use super::Service;
use hub::Hub;
use settings::MqttSettings;
use statistics::MqttStatistics;

/// The state of MQTT on one node.
#[derive(Debug, Default)]
pub(super) struct MqttState {
    settings: OnceLock<MqttSettings>,
    statistics: MqttStatistics,
    hub: Hub,
}

impl Service {
    /// Fixes the settings. Call it before the first connection is accepted.
    pub(crate) fn start_mqtt(&self, settings: MqttSettings) {
        self.0.mqtt.settings.get_or_init(|| settings);
    }

    /// Returns the settings of the listener.
    pub(crate) fn mqtt_settings(&self) -> &MqttSettings {
        self.0.mqtt.settings.get_or_init(MqttSettings::default)
    }

    /// Returns the counts since the node started.
    pub(crate) fn mqtt_statistics(&self) -> &MqttStatistics {
        &self.0.mqtt.statistics
    }
}
