//! Disables openraft's timer ticks while they are not needed.
//!
//! Openraft ticks fifty times a second to send heartbeats and detect missing ones, and runs its
//! whole loop each time. Most members know in advance that a tick would do nothing.

use std::time::Duration;

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::ids::NodeId;
use tokio::time::Instant;

use super::type_config::{ELECTION_MS_MIN, Vote};
use crate::sync::deadline::Deadline;

/// Tracks whether a member needs ticks.
#[derive(Default)]
pub(super) struct Ticks {
    /// The term and id of the leader that last contacted this member. Cleared after the minimum
    /// election timeout without contact.
    recent_leader: Option<(u64, NodeId)>,
    /// The time at which `recent_leader` expires.
    expiry: Deadline,
}

impl Ticks {
    /// Records a message from a leader.
    pub(super) fn on_leader_message(&mut self, leader: Vote) {
        self.recent_leader = Some((leader.leader_id.term, NodeId(leader.leader_id.voted_for)));
        self.expiry.set(Some(Instant::now() + Duration::from_millis(ELECTION_MS_MIN)));
    }

    /// Waits until the leader has been silent for the minimum election timeout.
    pub(super) async fn wait_for_expiry(&mut self) {
        (&mut self.expiry).await;
        *self = Self::default();
    }

    /// Whether a member with this status needs ticks. A leader without followers does not, nor does
    /// a follower that has just heard from its leader. A sole voter that is not yet leader always
    /// does.
    pub(super) fn are_needed(&self, status: &RaftStatus) -> bool {
        if status.voters.len() == 1 {
            return !(status.is_leader_ready && status.learners.is_empty());
        }
        status.leader.is_none_or(|leader| self.recent_leader != Some((status.term, leader)))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    fn following(term: u64, leader: u64) -> RaftStatus {
        let leader = Some(NodeId(leader));
        let voters = [1, 2, 3].map(NodeId).into();
        RaftStatus { term, leader, voters, ..RaftStatus::default() }
    }

    #[tokio::test]
    async fn ticks_pause_only_after_a_message_from_the_current_leader() {
        let mut ticks = Ticks::default();
        assert!(ticks.are_needed(&following(4, 2)));
        ticks.on_leader_message(Vote::new_committed(4, 2));
        assert!(!ticks.are_needed(&following(4, 2)));
        assert!(ticks.are_needed(&following(5, 2)), "the message came from a deposed leader");
        assert!(ticks.are_needed(&RaftStatus { leader: None, ..following(4, 2) }));
        assert!(ticks.are_needed(&RaftStatus { voters: [NodeId(1)].into(), ..following(4, 2) }));
        ticks.wait_for_expiry().await;
        assert!(ticks.are_needed(&following(4, 2)));
    }
}
