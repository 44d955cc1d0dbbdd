//! Detects that peers cannot connect to this node, although it can connect to them (rule C2a).
//!
//! Raft keeps such a node as its leader, because responses return on the leader's connections.
//! Heartbeats and their answers each use a connection that their sender dialed.

use std::time::Duration;

use crate::time::Time;

/// The number of heartbeat rounds without any answer that make a node unreachable. They take less
/// time than the sessions of its peers need to expire.
const UNANSWERED_ROUNDS_MAX: u32 = 4;
/// How long an unreachable controller waits before each attempt to transfer its leadership.
const HAND_OVER_AFTER: Duration = Duration::from_secs(1);
/// How long a controller that was unreachable waits for its peers to connect again. It exceeds
/// their longest backoff.
const RECONNECT_WAIT: Duration = Duration::from_millis(1_200);

/// Whether any voter answers this node's heartbeats.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Reachability {
    /// Rounds are counted instead of time, so that a pause of this node does not count.
    unanswered_rounds: u32,
    hand_over_at: Option<Time>,
    settles_at: Option<Time>,
}

impl Reachability {
    /// Records a round of heartbeats to this many other voters.
    pub(in crate::cluster) fn on_round(&mut self, voters: usize) {
        match voters {
            0 => self.on_answer(),
            _ => self.unanswered_rounds = self.unanswered_rounds.saturating_add(1),
        }
    }

    pub(in crate::cluster) fn on_answer(&mut self) {
        self.unanswered_rounds = 0;
    }

    pub(in crate::cluster) fn is_unreachable(&self) -> bool {
        self.unanswered_rounds >= UNANSWERED_ROUNDS_MAX
    }

    /// Returns whether a peer's silence is its own fault, and not left over from a time when this
    /// controller was unreachable.
    pub(super) fn has_settled(&self, now: Time) -> bool {
        self.settles_at.is_none_or(|at| at <= now)
    }

    /// Returns whether to transfer leadership now. `is_active` says whether this node is the active
    /// controller.
    pub(super) fn should_hand_over(&mut self, is_active: bool, now: Time) -> bool {
        if !is_active || !self.is_unreachable() {
            self.hand_over_at = None;
            return false;
        }
        self.settles_at = Some(now + RECONNECT_WAIT);
        self.hand_over_at.get_or_insert(now + HAND_OVER_AFTER);
        self.hand_over_at.take_if(|at| *at <= now).is_some()
    }
}
