//! The gossip state of one member: its identity, incarnation, liveness and history.

use core::net::SocketAddr;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{Boot, DiskId, NUMBER_MAX};
use crate::time::{Now, Time, WallTime};

/// The maximum length of a node name in gossip, in bytes.
pub const MEMBER_NAME_BYTES_MAX: usize = 255;
/// The maximum length of a zone name, in bytes.
pub const ZONE_BYTES_MAX: usize = 64;
/// The number of state transitions kept for each member.
pub const HISTORY_MAX: usize = 16;
/// The approximate number of samples in the moving average of response times.
const RESPONSE_SAMPLES: u32 = 8;

/// The version of a member's state, ordered by boot and then by counter. A restart therefore
/// overrides all updates about earlier boots.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Incarnation {
    /// The member's boot.
    pub boot: Boot,
    /// A counter that only the member itself raises, to refute a report that it is suspect or
    /// failed.
    pub counter: u64,
}

impl Incarnation {
    /// Returns whether the counter is within its limit.
    #[must_use]
    pub fn is_plausible(self) -> bool {
        self.counter < NUMBER_MAX
    }
}

/// A node's description of itself, constant during a boot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Description {
    /// The node's display name.
    pub name: String,
    /// The address for gossip and peer traffic.
    pub address: SocketAddr,
    /// The address for clients.
    pub http: SocketAddr,
    /// The failure domain; empty if not configured.
    pub zone: String,
    /// The node's placement weight, relative to other nodes.
    pub capacity: u64,
    /// The newest peer protocol version that the node supports.
    pub version: u16,
}

impl Description {
    /// Returns whether the name and zone are within their limits.
    #[must_use]
    pub fn is_plausible(&self) -> bool {
        self.name.len() <= MEMBER_NAME_BYTES_MAX && self.zone.len() <= ZONE_BYTES_MAX
    }
}

/// A node's self-reported load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Load {
    /// Utilization, in thousandths.
    pub busy_permille: u16,
    /// The bytes of queued publishes.
    pub waiting_bytes: u64,
}

/// The liveness of a member. Within one incarnation, later variants override earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberState {
    /// The member responds, as far as is known.
    Healthy,
    /// The member missed a probe, and can still refute the suspicion.
    Suspect,
    /// The member did not refute a suspicion in time.
    Failed,
    /// The member announced that it is leaving.
    Left,
}

impl MemberState {
    /// Returns whether the member counts as live.
    #[must_use]
    pub fn is_live(self) -> bool {
        match self {
            Self::Healthy | Self::Suspect => true,
            Self::Failed | Self::Left => false,
        }
    }
}

/// A change of a member's state, as observed by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Transition {
    /// The new state.
    pub state: MemberState,
    /// The incarnation that the state applies to.
    pub incarnation: Incarnation,
    /// The time of the change on this node's monotonic clock.
    pub since: Time,
    /// The wall-clock time of the change, for display.
    pub wall: WallTime,
}

/// This node's record of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// The member's disk id.
    pub disk: DiskId,
    /// The member's description.
    pub about: Arc<Description>,
    /// The boot that `about` describes. The description of a newer boot may not have arrived yet.
    pub described: Boot,
    /// The current state, with its incarnation and start time.
    pub now: Transition,
    /// The earlier states, oldest first.
    pub history: Arc<VecDeque<Transition>>,
    /// The smoothed probe response time; `None` before the first response.
    pub response: Option<Duration>,
    /// The load that the member last reported.
    pub load: Load,
}

impl Member {
    /// Creates the record of a new, healthy member.
    pub(super) fn new(
        disk: DiskId,
        about: Description,
        incarnation: Incarnation,
        now: Now,
    ) -> Self {
        let since = now.since_start;
        let wall = now.wall;
        Self {
            disk,
            about: Arc::new(about),
            described: incarnation.boot,
            now: Transition { state: MemberState::Healthy, incarnation, since, wall },
            history: Arc::default(),
            response: None,
            load: Load::default(),
        }
    }

    /// Returns the member's state.
    #[must_use]
    pub fn state(&self) -> MemberState {
        self.now.state
    }

    /// Returns the incarnation that the state applies to.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.now.incarnation
    }

    /// Sets a new state, and appends the old one to the history.
    pub(super) fn transition_to(&mut self, state: MemberState, incarnation: Incarnation, now: Now) {
        let history = Arc::make_mut(&mut self.history);
        if history.len() == HISTORY_MAX {
            history.pop_front();
        }
        history.push_back(self.now);
        self.now = Transition { state, incarnation, since: now.since_start, wall: now.wall };
    }

    /// Adds a sample to the smoothed response time.
    pub(super) fn record_response_time(&mut self, time: Duration) {
        self.response = Some(match self.response {
            None => time,
            Some(mean) => (mean * (RESPONSE_SAMPLES - 1) + time) / RESPONSE_SAMPLES,
        });
    }
}

/// A membership event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemberEvent {
    /// The affected member.
    pub member: DiskId,
    /// The member's incarnation.
    pub incarnation: Incarnation,
    /// The type of the event.
    pub kind: MemberEventKind,
}

/// The type of a membership event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberEventKind {
    /// The member was not known before.
    Joined,
    /// The member has restarted.
    Restarted,
    /// The member missed a probe.
    Suspected,
    /// The member refuted a suspicion or a failure.
    Refuted,
    /// The member did not refute a suspicion in time.
    Failed,
    /// The member announced that it is leaving.
    Left,
}
