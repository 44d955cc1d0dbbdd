//! The sent forms of the RPCs whose types in openraft cannot be sent between releases.
//!
//! They are positional: add no fields, and keep the order of the variants.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use super::type_config::{LogId, TypeConfig, Vote};

/// A request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Candidacy {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has asked the candidate to take over.
    is_transfer: bool,
}

/// A follower's response to an append request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum AppendResponse {
    /// The follower has all entries of the request.
    Success,
    /// The follower has the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry before the request's first one.
    Conflict,
    /// The follower has voted in a later election.
    HigherVote(Vote),
}

impl Candidacy {
    pub(super) fn of(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }

    /// Returns the request for a voter whose vote is `own`. A transfer overrides only the lease of
    /// the leader that has asked for it, and a term has at most one leader.
    pub(super) fn to_request(self, own: Vote) -> VoteRequest<TypeConfig> {
        let follows_predecessor =
            own.committed && own.leader_id.term + 1 == self.vote.leader_id.term;
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: (self.is_transfer && follows_predecessor).then_some(own),
        }
    }
}

impl AppendResponse {
    /// Converts the result of a request whose last entry is `last`.
    pub(super) fn of(result: AppendResult<TypeConfig>, last: Option<LogId>) -> Self {
        match result {
            Ok(matched) if matched == last => Self::Success,
            Ok(matched) => Self::PartialSuccess(matched),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Returns the result of a request with the entries after `previous`, up to `last`. Returns
    /// `None` for a conflict at the start of the log, which no follower can have.
    pub(super) fn to_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(matched) => Ok(matched),
            Self::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::wire;

    use super::*;

    fn transfer_in_term_five() -> Candidacy {
        Candidacy::of(&VoteRequest {
            vote: Vote::new(5, 3),
            last_log_id: None,
            leadership_transfer_from: Some(Vote::new_committed(4, 2)),
        })
    }

    #[test]
    fn transfer_overrides_only_the_lease_of_the_previous_leader() {
        let from = |own| transfer_in_term_five().to_request(own).leadership_transfer_from;
        assert_eq!(from(Vote::new_committed(4, 2)), Some(Vote::new_committed(4, 2)));
        assert_eq!(from(Vote::new_committed(5, 1)), None);
        assert_eq!(from(Vote::new_committed(3, 1)), None);
    }

    #[test]
    fn messages_have_the_released_layout() {
        let fields = (Vote::new(5, 3), None::<LogId>, true);
        assert_eq!(wire::encode(&transfer_in_term_five()), wire::encode(&fields));
        assert_eq!(wire::encode(&AppendResponse::Success), wire::encode(&0_u32));
        assert_eq!(wire::encode(&AppendResponse::Conflict), wire::encode(&2_u32));
    }
}
