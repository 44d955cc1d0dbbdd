//! The address of each node's Kafka listener, which the node stores in the settings map.

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingValue, View};
use sprawl_core::ids::DiskId;
use sprawl_core::level::OLDEST_LEVEL;
use tokio::time::sleep;

use super::Cluster;
use crate::settings::AdvertisedAddress;

/// The start of the name of the setting that holds a node's address. Its disk id follows.
const LISTENER_SETTING: &str = "kafka.listener.";

/// The same for its other listeners, as `NAME://HOST:PORT,...`.
const NAMED_SETTING: &str = "kafka.listeners.";

/// The name of the listener of `--kafka-port`.
pub const DEFAULT_LISTENER: &str = "KAFKA";

/// The interval at which a starting node checks whether it can store its address.
const REGISTRATION_INTERVAL: Duration = Duration::from_millis(20);

/// The backoff after a failed attempt to store the address.
const REGISTRATION_BACKOFF: Duration = Duration::from_secs(1);

/// Returns the address that a node has stored for its Kafka listener.
pub fn stored_address(view: &View, disk: DiskId) -> Option<AdvertisedAddress> {
    stored_text(view, LISTENER_SETTING, disk)?.parse().ok()
}

/// Returns the address that a node has stored for the listener with this name.
pub fn listener_address(view: &View, disk: DiskId, name: &str) -> Option<AdvertisedAddress> {
    if name == DEFAULT_LISTENER {
        return stored_address(view, disk);
    }
    let mut entries = stored_text(view, NAMED_SETTING, disk)?.split(',');
    entries.find_map(|entry| entry.strip_prefix(name)?.strip_prefix("://")?.parse().ok())
}

impl<'a> Cluster<'a> {
    /// Returns the address of this node's first Kafka listener, if it has any.
    pub fn kafka_address(self) -> Option<&'a AdvertisedAddress> {
        self.kafka_listeners().first().map(|(_, address)| address)
    }

    /// Returns the name and address of each Kafka listener of this node.
    pub fn kafka_listeners(self) -> &'a [(String, AdvertisedAddress)] {
        self.kafka_listeners.get().map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn own_kafka(self) -> Option<(DiskId, String)> {
        let (_, address) = self.kafka_listeners().iter().find(|it| it.0 == DEFAULT_LISTENER)?;
        Some((self.service.identity().disk, address.to_string()))
    }

    /// Tells the other nodes the addresses of this node's listeners, and removes former ones.
    pub fn advertise_kafka(self, listeners: Vec<(String, AdvertisedAddress)>) {
        if self.kafka_listeners.get_or_init(|| listeners).is_empty()
            && self.kafka_updates(&self.service.view()).is_empty()
        {
            return;
        }
        let service = self.service.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = service.shutting_down() => {}
                () = service.cluster().store_kafka_address() => {}
            }
        });
    }

    /// Returns the settings of this node that differ from its listeners.
    fn kafka_updates(self, view: &View) -> Vec<(SettingKey, Option<SettingValue>)> {
        let disk = self.service.identity().disk;
        let mut default = None;
        let mut named = Vec::new();
        for (name, address) in self.kafka_listeners() {
            if name == DEFAULT_LISTENER {
                default = Some(address.to_string());
            } else {
                named.push(format!("{name}://{address}"));
            }
        }
        let named = (!named.is_empty()).then(|| named.join(","));
        [(LISTENER_SETTING, default), (NAMED_SETTING, named)]
            .into_iter()
            .filter(|(prefix, text)| stored_text(view, prefix, disk) != text.as_deref())
            .map(|(prefix, text)| (listener_key(prefix, disk), text.map(SettingValue::Text)))
            .collect()
    }

    async fn store_kafka_address(self) {
        let disk = self.service.identity().disk;
        loop {
            let view = self.service.view();
            if view.level < OLDEST_LEVEL
                || !view.nodes.has_registered(disk, self.service.identity().boot)
            {
                sleep(REGISTRATION_INTERVAL).await;
                continue;
            }
            let own = self.kafka_updates(&view);
            if own.is_empty() {
                return;
            }
            let retired = view.nodes.retired().keys().flat_map(|disk| {
                [LISTENER_SETTING, NAMED_SETTING].map(|prefix| listener_key(prefix, *disk))
            });
            let stale = retired.filter(|key| view.settings.contains_key(key));
            let updates = stale.map(|key| (key, None)).chain(own).collect();
            match self.service.change_metadata(ControlRequest::Set(updates)).await {
                Ok(()) => sleep(REGISTRATION_INTERVAL).await,
                Err(error) => {
                    tracing::debug!(%error, "failed to store the Kafka address; retrying");
                    sleep(REGISTRATION_BACKOFF).await;
                }
            }
        }
    }
}

fn stored_text<'a>(view: &'a View, prefix: &str, disk: DiskId) -> Option<&'a str> {
    let SettingValue::Text(text) = &**view.settings.get(&listener_key(prefix, disk))? else {
        return None;
    };
    Some(text.as_str())
}

fn listener_key(prefix: &str, disk: DiskId) -> SettingKey {
    let name = format!("{prefix}{disk}").parse().expect("a valid name");
    SettingKey { scope: SettingScope::Cluster, name }
}
