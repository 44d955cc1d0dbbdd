//! The figures of a node that only reports need: internal writes, its process, packets and sockets.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprawl_core::broker::activity::{Activity, Traffic};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{DiskId, TopicName};

use crate::host::HostDetails;

/// The complement of a node's sample. It is sent between nodes, so its fields must not change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeUsage {
    /// The writes to topics that clients can publish to.
    pub client: Writes,
    /// The writes to system topics, such as task state, audit records and dead letters.
    pub internal: Writes,
    /// The statistics of the process and its host.
    pub details: Option<HostDetails>,
    /// The relay of each peer whose link is broken or congested.
    pub relays: BTreeMap<DiskId, DiskId>,
}

/// The appends of a node as a leader.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Writes {
    /// Messages since the start.
    pub messages: u64,
    /// Payload bytes since the start.
    pub bytes: u64,
    /// Messages per second.
    pub message_rate: f64,
    /// Payload bytes per second.
    pub byte_rate: f64,
}

impl NodeUsage {
    /// Counts the activity of the last `seconds`, and returns the clients' share of it.
    pub(super) fn count(&mut self, activity: &Activity, view: &View, seconds: f64) -> Traffic {
        let partitions = activity.partitions.iter();
        let (client, internal) =
            split(partitions.filter_map(|(id, one)| Some((&view.partitions.get(id)?.topic, *one))));
        self.client.count(client, seconds);
        self.internal.count(internal, seconds);
        client
    }
}

impl Writes {
    fn count(&mut self, traffic: Traffic, seconds: f64) {
        self.messages += traffic.messages;
        self.bytes += traffic.bytes;
        self.message_rate = traffic.messages as f64 / seconds;
        self.byte_rate = traffic.bytes as f64 / seconds;
    }
}

/// Returns the traffic of clients, and the internal traffic.
fn split<'a>(topics: impl Iterator<Item = (&'a TopicName, Traffic)>) -> (Traffic, Traffic) {
    let mut client = Traffic::default();
    let mut internal = Traffic::default();
    for (topic, traffic) in topics {
        if topic.is_internal() {
            internal += traffic;
        } else if topic.is_system() {
            // Only the node writes these topics, but clients read them.
            internal += Traffic { deliveries: 0, acks: 0, ..traffic };
            client += Traffic { messages: 0, bytes: 0, ..traffic };
        } else {
            client += traffic;
        }
    }
    (client, internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_to_every_system_topic_are_internal() {
        let names = ["orders", "_sys.groups", "_sys.jobs.a", "_audit", "_events", "_dead.orders"];
        let topics = names.map(|name| name.parse::<TopicName>().expect("a valid name"));
        let one = Traffic { messages: 1, bytes: 10, deliveries: 1, acks: 1 };
        let (client, internal) = split(topics.iter().map(|topic| (topic, one)));
        assert_eq!(client, Traffic { deliveries: 4, acks: 4, ..one });
        assert_eq!((internal.messages, internal.bytes), (5, 50));
    }
}
