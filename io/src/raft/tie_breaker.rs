//! Breaks ties between Raft candidates on slow links.
//!
//! Random election timeouts separate candidates only if they differ by more than the message
//! latency, so on a slow link most elections would end in a split vote. On such a link, a candidate
//! ignores a granted pre-vote if a better-ranked candidate has asked for its pre-vote meanwhile.
//! Ignoring a pre-vote is always safe.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::messages::Candidacy;
use super::type_config::{HEARTBEAT_MS, LogId};

/// The round-trip time at or above which a link counts as slow.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(HEARTBEAT_MS);

/// Orders candidates: by their logs, then by their ids.
pub(super) type Rank = (Option<LogId>, u64);

pub(super) fn rank(request: &Candidacy) -> Rank {
    (request.last_log_id, request.vote.leader_id.voted_for)
}

/// The latest pre-vote request of each other voter. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct TieBreaker(Arc<Mutex<Vec<(Rank, Instant)>>>);

impl TieBreaker {
    /// Records another voter's pre-vote request.
    pub(super) fn on_pre_vote(&self, rival: Rank, now: Instant) {
        let mut rivals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        rivals.retain(|(known, at)| {
            known.1 != rival.1 && now - *at < super::type_config::RPC_TIMEOUT
        });
        rivals.push((rival, now));
    }

    /// Whether to ignore the response to a pre-vote request sent at `sent`: true if the round trip
    /// was slow and a better-ranked candidate requested a pre-vote meanwhile.
    pub(super) fn should_yield(&self, own: Rank, sent: Instant, now: Instant) -> bool {
        let rivals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        now - sent >= SLOW_ROUND_TRIP && rivals.iter().any(|(rank, at)| *rank > own && *at >= sent)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn candidate_yields_only_to_a_better_concurrent_one_on_a_slow_link() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let rivals = TieBreaker::default();
        rivals.on_pre_vote((None, 2), at(10));
        assert!(rivals.should_yield((None, 1), at(0), at(300)));
        assert!(!rivals.should_yield((None, 1), at(0), at(20)), "a fast link");
        assert!(!rivals.should_yield((None, 3), at(0), at(300)), "a worse rival");
        assert!(!rivals.should_yield((None, 1), at(20), at(320)), "an earlier election");
    }
}
