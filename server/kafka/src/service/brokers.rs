//! The nodes as Kafka brokers.

use sprawl_core::cluster::metadata::{Node, View};
use sprawl_core::ids::{DiskId, TopicName};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::cluster::kafka_address::listener_address;
use sprawl_server_service::settings::AdvertisedAddress;

use crate::Kafka;

/// A running node that has a Kafka listener.
#[derive(Clone, Debug)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) disk: DiskId,
    pub(crate) address: AdvertisedAddress,
    /// The node's zone, if it has one.
    pub(crate) rack: Option<String>,
}

/// Returns a node's broker id. It lasts as long as the node's data directory.
pub(crate) fn broker_id(node: &Node) -> i32 {
    (node.id.0 % (1 << 31)) as i32
}

/// Returns the broker id of the node with this disk id, if it is in the cluster.
pub(crate) fn broker_id_of(view: &View, disk: DiskId) -> Option<i32> {
    view.nodes.get(&disk).map(|node| broker_id(node))
}

impl Kafka {
    /// Returns the brokers in a view, ordered by id.
    pub(crate) fn brokers(&self, view: &View) -> Vec<Broker> {
        let brokers = view.nodes.keys().filter_map(|disk| self.broker(view, *disk));
        let mut brokers: Vec<Broker> = brokers.collect();
        brokers.sort_by_key(|broker| broker.id);
        brokers
    }

    /// Returns the broker to which clients send the requests for the task on a `_sys` partition:
    /// its leader, or else this node. Any node forwards them.
    pub(crate) fn coordinator_broker(&self, topic: &TopicName, partition: u32) -> Option<Broker> {
        let view = self.service.view();
        let found = view.partition_number(topic, partition);
        if let Some(found) = found
            && is_planted("coordinator-never-moves")
        {
            return self.broker(&view, *found.replicas.first()?);
        }
        let leader = found.and_then(|found| self.broker(&view, found.led_by()?));
        leader.or_else(|| self.broker(&view, self.service.identity().disk))
    }

    fn broker(&self, view: &View, disk: DiskId) -> Option<Broker> {
        let node = view.nodes.get(&disk)?;
        let address = match disk == self.service.identity().disk {
            true => self
                .service
                .cluster()
                .kafka_listeners()
                .iter()
                .find(|own| own.0 == *self.listener)?
                .1
                .clone(),
            false if node.down.is_some() => return None,
            false => listener_address(view, disk, &self.listener)?,
        };
        let rack = Some(node.zone.clone()).filter(|zone| !zone.is_empty());
        Some(Broker { id: broker_id(node), disk, address, rack })
    }
}
