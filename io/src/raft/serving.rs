//! Serves Raft RPCs from other members.

use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse};
use sprawl_core::wire;
use tokio::time::Instant;

use super::Raft;
use super::kinds::{Kinds, Snapshot, Vote};
use super::network::{Arriving, Ask, Piece, Told, told};
use super::observed::Observed;
use super::proposals::propose;
use super::rivals::{Rivals, rank};
use crate::peer::{Answerer, Incoming};

/// The response to a snapshot chunk, or `None` if more chunks are expected.
type Installed = Option<SnapshotResponse<Kinds>>;

/// Passes RPCs from other members to openraft.
pub(super) struct Serving {
    raft: Raft,
    observed: Observed,
    arriving: Arriving,
    rivals: Rivals,
}

impl Serving {
    pub(super) fn new(raft: Raft, observed: Observed, rivals: Rivals) -> Self {
        Self { raft, observed, arriving: Arriving::default(), rivals }
    }

    /// Handles a request in a new task. For an append request, returns the sending leader's vote.
    pub(super) fn request(&self, incoming: Incoming) -> Option<Vote> {
        let (Ok(ask), Some(answer)) = (wire::decode::<Ask>(&incoming.body), incoming.answer) else {
            tracing::debug!("ignored a malformed Raft request");
            return None;
        };
        if let Ask::PreVote(request) = &ask {
            self.rivals.on_pre_vote(rank(request), Instant::now());
        }
        let heard = if let Ask::Append(request) = &ask { Some(request.vote) } else { None };
        let (raft, observed) = (self.raft.clone(), self.observed.clone());
        tokio::spawn(async move {
            let told = match ask {
                Ask::Append(request) => {
                    let last = request.entries.last().map(|entry| entry.log_id);
                    let (leader, last) = (request.vote, last.or(request.prev_log_id));
                    let answer = raft.append_entries(request).await;
                    if matches!(answer, Ok(AppendEntriesResponse::Success)) {
                        observed.vouched(&leader, last);
                    }
                    told(answer)
                }
                Ask::Vote(request) => {
                    let vote = request.vote;
                    let answer = raft.vote(request).await;
                    if answer.as_ref().is_ok_and(|answer| answer.vote_granted) {
                        observed.granted(&vote);
                    }
                    told(answer)
                }
                Ask::PreVote(request) => told(raft.pre_vote(request).await),
                Ask::Lead(request) => told(raft.handle_transfer_leader(request).await),
                Ask::Propose(agreed) => {
                    let proposed: Told<_> = Ok(propose(&raft, agreed).await);
                    told(proposed)
                }
                Ask::Piece(_) => told::<(), _>(Err("snapshot chunks must use the snapshot lane")),
            };
            answer.answer(told);
        });
        heard
    }

    /// Handles a message on the snapshot lane.
    pub(super) fn piece(&mut self, incoming: Incoming) {
        match (wire::decode::<Ask>(&incoming.body), incoming.answer) {
            (Ok(Ask::Piece(piece)), Some(answer)) => self.take(piece, answer),
            _ => tracing::debug!("ignored a malformed snapshot chunk"),
        }
    }

    fn take(&mut self, piece: Piece, answer: Answerer) {
        let (vote, snapshot) = match self.arriving.take(piece) {
            Ok(Some(whole)) => whole,
            Ok(None) => return answer.answer(told::<Installed, String>(Ok(None))),
            Err(why) => return answer.answer(told::<(), _>(Err(why))),
        };
        let raft = self.raft.clone();
        tokio::spawn(async move { answer.answer(told(install(&raft, vote, snapshot).await)) });
    }
}

/// Installs a snapshot, unless the log already has its last entry. In that case the snapshot only
/// advances the commit index, and later entries are kept (Raft, figure 13, rule 6). Openraft would
/// install it anyway, and rewind past entries that it has already passed to the log.
async fn install(
    raft: &Raft,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Installed, RaftError<Kinds>> {
    let (prev_log_id, entries) = (snapshot.meta.last_log_id, Vec::new());
    let leads_past =
        AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: prev_log_id };
    let vote = match raft.append_entries(leads_past).await? {
        AppendEntriesResponse::Success => vote,
        AppendEntriesResponse::HigherVote(higher) => higher,
        AppendEntriesResponse::PartialSuccess(_) | AppendEntriesResponse::Conflict => {
            return Ok(Some(raft.install_full_snapshot(vote, snapshot).await?));
        }
    };
    Ok(Some(SnapshotResponse { vote }))
}
