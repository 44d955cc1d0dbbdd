//! When openraft has to look at the time.
//!
//! It does so fifty times a second, to send heartbeats and to miss them, and walks through all of
//! its loop each time. Most members can know beforehand that it would find nothing to do.

use std::time::Duration;

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::ids::NodeId;
use tokio::time::Instant;

use super::kinds::{ELECTION_MS_MIN, Vote};
use crate::sync::deadline::Alarm;

/// Knows whether a member needs ticks.
#[derive(Default)]
pub(super) struct Ticks {
    /// The term and the leader that were heard so lately that no election against them is due.
    heard: Option<(u64, NodeId)>,
    /// When that is no longer so.
    silent: Alarm,
}

impl Ticks {
    /// Another member has spoken as a leader.
    pub(super) fn hear(&mut self, leader: Vote) {
        self.heard = Some((leader.leader_id.term, NodeId(leader.leader_id.voted_for)));
        self.silent.set(Some(Instant::now() + Duration::from_millis(ELECTION_MS_MIN)));
    }

    /// Returns when that one has been silent for the shortest election timeout.
    pub(super) async fn miss(&mut self) {
        (&mut self.silent).await;
        *self = Self::default();
    }

    /// Whether time means something to a member that stands so. It does not to a leader that has
    /// nobody, nor to who has just heard its leader; but a lone voter waits for no silence.
    pub(super) fn are_needed(&self, status: &RaftStatus) -> bool {
        if status.voters.len() == 1 {
            return !(status.is_leader_ready && status.learners.is_empty());
        }
        status.leader.is_none_or(|leader| self.heard != Some((status.term, leader)))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    fn following(term: u64, leader: u64) -> RaftStatus {
        let (leader, voters) = (Some(NodeId(leader)), [1, 2, 3].map(NodeId).into());
        RaftStatus { term, leader, voters, ..RaftStatus::default() }
    }

    #[tokio::test]
    async fn only_who_has_just_heard_its_own_leader_needs_none() {
        let mut ticks = Ticks::default();
        assert!(ticks.are_needed(&following(4, 2)));
        ticks.hear(Vote::new_committed(4, 2));
        assert!(!ticks.are_needed(&following(4, 2)));
        assert!(ticks.are_needed(&following(5, 2)), "that was a deposed leader");
        assert!(ticks.are_needed(&RaftStatus { leader: None, ..following(4, 2) }));
        assert!(ticks.are_needed(&RaftStatus { voters: [NodeId(1)].into(), ..following(4, 2) }));
        ticks.miss().await;
        assert!(ticks.are_needed(&following(4, 2)));
    }
}
