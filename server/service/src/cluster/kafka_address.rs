//! The address of each node's Kafka listener, which the node stores in the settings map.

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingValue, View};
use sprawl_core::ids::DiskId;
use sprawl_core::level::KAFKA_LEVEL;
use tokio::time::sleep;

use crate::Service;
use crate::settings::AdvertisedAddress;

/// The start of the name of the setting that holds a node's address. Its disk id follows.
const LISTENER_SETTING: &str = "kafka.listener.";

/// The interval at which a starting node checks whether it can store its address.
const REGISTRATION_INTERVAL: Duration = Duration::from_millis(20);

/// The backoff after a failed attempt to store the address.
const REGISTRATION_BACKOFF: Duration = Duration::from_secs(1);

/// Returns the address that a node has stored for its Kafka listener.
pub fn stored_address(view: &View, disk: DiskId) -> Option<AdvertisedAddress> {
    let SettingValue::Text(text) = &**view.settings.get(&listener_key(disk))? else { return None };
    text.parse().ok()
}

impl Service {
    /// Returns the address of this node's Kafka listener, if it is on.
    pub fn kafka_address(&self) -> Option<&AdvertisedAddress> {
        self.0.kafka_address.get()
    }

    /// Tells the other nodes the address of this node's listener, or that it no longer has one.
    pub fn advertise_kafka(&self, address: Option<AdvertisedAddress>) {
        if let Some(address) = address {
            self.0.kafka_address.get_or_init(|| address);
        } else if stored_address(&self.view(), self.identity().disk).is_none() {
            return;
        }
        let service = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = service.shutting_down() => {}
                () = service.store_kafka_address() => {}
            }
        });
    }

    async fn store_kafka_address(&self) {
        let disk = self.identity().disk;
        loop {
            let view = self.view();
            if view.level < KAFKA_LEVEL || !view.has_registered(disk, self.identity().boot) {
                sleep(REGISTRATION_INTERVAL).await;
                continue;
            }
            if stored_address(&view, disk).as_ref() == self.kafka_address() {
                return;
            }
            let own = self.kafka_address().map(|address| SettingValue::Text(address.to_string()));
            let retired = view.retired.keys().map(|disk| listener_key(*disk));
            let stale = retired.filter(|key| view.settings.contains_key(key));
            let updates = stale.map(|key| (key, None)).chain([(listener_key(disk), own)]).collect();
            match self.change_metadata(ControlRequest::Set(updates)).await {
                Ok(()) => sleep(REGISTRATION_INTERVAL).await,
                Err(error) => {
                    tracing::debug!(%error, "failed to store the Kafka address; retrying");
                    sleep(REGISTRATION_BACKOFF).await;
                }
            }
        }
    }
}

fn listener_key(disk: DiskId) -> SettingKey {
    let name = format!("{LISTENER_SETTING}{disk}").parse().expect("a valid name");
    SettingKey { scope: SettingScope::Cluster, name }
}
