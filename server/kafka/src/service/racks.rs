//! Directs consumers that name a rack to an in-sync follower in that zone (KIP-392).

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sprawl_core::broker::request::follower_in_zone;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::{DiskId, PartitionId};
use sprawl_core::small_limits::Limit;
use sprawl_server_service::cluster::kafka_address::listener_address;
use tokio::time::Instant;

use super::brokers::broker_id_of;
use crate::Kafka;

/// A consumer that returns from a follower is served by the leader for one to two such periods.
const REDIRECT_PERIOD: Duration = Duration::from_secs(30);
/// The maximum redirects per period. The leader serves further consumers until the next one.
const REDIRECTS_MAX: Limit<usize> = Limit::new(65_536, "kafka-redirects", &[2, 8]);

/// The connections and partitions that this node recently redirected. It keeps a consumer from
/// alternating between the leader and a follower that cannot serve it.
#[derive(Debug, Default)]
pub(super) struct Redirects(Mutex<RecentRedirects>);

#[derive(Debug, Default)]
struct RecentRedirects {
    current: BTreeSet<(u64, PartitionId)>,
    previous: BTreeSet<(u64, PartitionId)>,
    period_start: Option<Instant>,
}

impl Redirects {
    /// Records a redirect, and returns `true`, unless there was a recent one.
    fn admit(&self, reader: u64, partition: PartitionId) -> bool {
        let key = (reader, partition);
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let age = recent.period_start.map_or(Duration::MAX, |start| start.elapsed());
        if age >= REDIRECT_PERIOD {
            let ended = std::mem::take(&mut recent.current);
            recent.previous = if age < 2 * REDIRECT_PERIOD { ended } else { BTreeSet::new() };
            recent.period_start = Some(Instant::now());
        }
        !REDIRECTS_MAX.is_reached(recent.current.len())
            && !recent.previous.contains(&key)
            && recent.current.insert(key)
    }
}

impl Kafka {
    /// Returns whether a consumer's rack is this node's zone, so that it may read followers here.
    pub(crate) fn is_own_rack(&self, rack: &str) -> bool {
        let is_same = |view: &View| {
            view.nodes.get(&self.service.identity().disk).is_some_and(|node| node.zone == rack)
        };
        !rack.is_empty() && is_same(&self.service.view())
    }

    /// On the leader, returns the broker id of the follower to which a consumer should move.
    pub(super) fn preferred_follower(
        &self,
        view: &View,
        partition: &Partition,
        reader: u64,
        rack: &str,
    ) -> Option<i32> {
        let follower = follower_in_zone(view, partition, rack, self.service.identity().disk)?;
        let broker = listening_broker(&self.listener, view, follower)?;
        if self.state.redirects.admit(reader, partition.id) { Some(broker) } else { None }
    }

    /// Returns the broker id of a partition's leader, if that is another node.
    pub(super) fn remote_leader(&self, view: &View, partition: &Partition) -> Option<i32> {
        listening_broker(
            &self.listener,
            view,
            partition.led_by().filter(|disk| *disk != self.service.identity().disk)?,
        )
    }
}

fn listening_broker(listener: &str, view: &View, disk: DiskId) -> Option<i32> {
    if listener_address(view, disk, listener).is_none() || !view.nodes.is_up(disk) {
        return None;
    }
    broker_id_of(view, disk)
}
