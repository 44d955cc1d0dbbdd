//! Operations for MQTT clients (`docs/internals/design/mqtt.md`).
//!
//! A [`session`] serves one connection. The node's `hub` knows all of them: `tail` feeds it the
//! messages of the mapped topics, and `watch` the notices of the session task.

mod calls;
mod hub;
pub(crate) mod message;
pub(crate) mod session;
pub(crate) mod settings;
mod tail;
mod watch;

use std::sync::Arc;

use sprawl_server_service::Service;

use hub::Hub;
use settings::MqttSettings;

/// The MQTT sessions of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Mqtt {
    pub(crate) service: Service,
    state: Arc<MqttState>,
}

#[derive(Debug)]
struct MqttState {
    settings: MqttSettings,
    hub: Hub,
}

impl Mqtt {
    /// Creates the state of a listener.
    pub fn new(service: Service, settings: MqttSettings) -> Self {
        Self { service, state: Arc::new(MqttState { settings, hub: Hub::default() }) }
    }

    /// Returns the settings of the listener.
    pub(crate) fn settings(&self) -> &MqttSettings {
        &self.state.settings
    }
}
