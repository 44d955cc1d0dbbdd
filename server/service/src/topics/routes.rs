//! The routes by which a publisher can send each message to its partition's leader.

use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::topic::Routing;
use sprawl_core::ids::TopicName;

use super::{Topics, find_topic, partitions_of};
use crate::authorization::Need;
use crate::cluster::node_name;
use crate::{Caller, ServiceError};

/// The layout and the leaders of a topic, as this node knows them.
pub struct Routes {
    /// The name of this node.
    pub node: String,
    /// The way in which keys map to partitions.
    pub routing: Routing,
    /// The name of each partition's leader, by partition number.
    pub leaders: Vec<String>,
    /// The first slot and the partition number of each key range, in slot order.
    pub range_starts: Vec<(u64, u32)>,
}

impl Topics<'_> {
    /// Returns the routes of a topic. It asks no other node, because routes are only a hint.
    pub fn routes(self, caller: &Caller, name: &TopicName) -> Result<Routes, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Publish, name.as_str()))?;
        let view = self.service.view();
        let partitions = partitions_of(&view, find_topic(&view, name)?);
        let leaders = partitions.map(|partition| node_name(&view, partition.leader)).collect();
        Ok(Routes {
            node: node_name(&view, self.service.identity().disk),
            routing: view.settings.routing(name),
            leaders,
            range_starts: view.range_starts(name),
        })
    }
}
