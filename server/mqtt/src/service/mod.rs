//! Operations for MQTT clients (`docs/internals/design/mqtt.md`).
//!
//! A [`session`] serves one connection. The node's `hub` knows all of them: `tail` feeds it the
//! messages of the mapped topics, and `watch` the notices of the session task.

mod access;
mod calls;
mod hub;
pub(crate) mod message;
mod pauses;
mod pending;
mod retained;
pub(crate) mod session;
pub(crate) mod settings;
mod system;
mod tail;
mod watch;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use sprawl_core::cluster::access::Role;
use sprawl_server_service::Service;

use hub::Hub;
use pauses::Pauses;
use pending::PendingSubscriptions;
use settings::MqttSettings;
use system::SystemTopics;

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
    pauses: Pauses,
    pending: PendingSubscriptions,
    /// The grants with which a client acts on an MQTT topic that is granted to it.
    lent_role: Arc<Role>,
    /// The bytes of retained messages that the node may accept before it asks for room again.
    retained_allowance: AtomicU64,
    system: SystemTopics,
}

impl Mqtt {
    /// Creates the state that all listeners of a node share.
    pub fn new(service: Service, settings: MqttSettings) -> Self {
        service.mqtt().map_topics(Box::new(settings.clone()));
        let lent_role = Arc::new(access::lent_role(&settings));
        let system = SystemTopics::new();
        let state = MqttState {
            settings,
            hub: Default::default(),
            pauses: Default::default(),
            pending: Default::default(),
            lent_role,
            retained_allowance: Default::default(),
            system,
        };
        Self { service, state: Arc::new(state) }
    }

    /// Returns the settings of the listener.
    pub(crate) fn settings(&self) -> &MqttSettings {
        &self.state.settings
    }
}
