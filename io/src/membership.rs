//! The gossip membership, as exposed to the server.

use std::collections::VecDeque;
use std::sync::Arc;

use sprawl_core::cluster::gossip::{GossipCounters, MemberEvent, Members};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;

/// Maximum number of member events retained.
pub const EVENTS_MAX: Limit<usize> = Limit::new(256, "member-events", &[2, 8]);

/// A snapshot of the members, with recent events. Measurements (response times, loads, counters)
/// date from the last change, or are a few seconds old.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The members.
    pub members: Arc<Members>,
    /// Up to [`EVENTS_MAX`] member events, oldest first, each with the local wall time at which
    /// this node learned of it.
    pub events: Arc<VecDeque<(WallTime, MemberEvent)>>,
    /// Gossip counters since the start.
    pub counters: GossipCounters,
    /// The local health score: 0 for a healthy node. Each additional point slows this node's gossip
    /// probes by one step.
    pub slowness: u32,
}

impl Membership {
    /// The membership before gossip has reported anything.
    pub(crate) fn initial(members: Members) -> Self {
        Self {
            members: Arc::new(members),
            events: Arc::default(),
            counters: GossipCounters::default(),
            slowness: 0,
        }
    }
}
