//! Serves Raft RPCs from other members.

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use sprawl_core::wire;
use tokio::time::Instant;

use super::Raft;
use super::events::EventReporter;
use super::messages::AppendResponse;
use super::network::{
    RaftRequest, RaftResponse, SnapshotAssembler, SnapshotChunk, encode_response,
};
use super::proposals::propose;
use super::tie_breaker::{TieBreaker, rank};
use super::type_config::{Snapshot, TypeConfig, Vote};
use crate::peer::{Incoming, Responder};

/// The response to a snapshot chunk, or `None` if more chunks are expected.
type ChunkResponse = Option<SnapshotResponse<TypeConfig>>;

/// Passes RPCs from other members to openraft.
pub(super) struct RpcServer {
    raft: Raft,
    events: EventReporter,
    assembler: SnapshotAssembler,
    tie_breaker: TieBreaker,
}

impl RpcServer {
    pub(super) fn new(raft: Raft, events: EventReporter, tie_breaker: TieBreaker) -> Self {
        Self { raft, events, assembler: SnapshotAssembler::default(), tie_breaker }
    }

    /// Handles a request in a new task. For an append request, returns the sending leader's vote.
    pub(super) fn on_request(&self, incoming: Incoming) -> Option<Vote> {
        let (Ok(rpc), Some(answer)) =
            (wire::decode::<RaftRequest>(&incoming.body), incoming.answer)
        else {
            tracing::debug!("ignored a malformed Raft request");
            return None;
        };
        if let RaftRequest::PreVote(request) = &rpc {
            self.tie_breaker.on_pre_vote(rank(request), Instant::now());
        }
        let leader_vote =
            if let RaftRequest::Append(request) = &rpc { Some(request.vote) } else { None };
        let raft = self.raft.clone();
        let events = self.events.clone();
        tokio::spawn(async move {
            let response = match rpc {
                RaftRequest::Append(request) => {
                    let last = request.entries.last().map(|entry| entry.log_id);
                    let leader = request.vote;
                    let last = last.or(request.prev_log_id);
                    let answer = raft.append_entries(request).await;
                    let answer = answer.map(|result| AppendResponse::of(result, last));
                    if matches!(answer, Ok(AppendResponse::Success)) {
                        events.on_append_acked(&leader, last);
                    }
                    encode_response(answer)
                }
                RaftRequest::Vote(request) => {
                    let vote = request.vote;
                    let answer = raft.vote(request.to_request(own_vote(&raft))).await;
                    if answer.as_ref().is_ok_and(|answer| answer.vote_granted) {
                        events.on_vote_granted(&vote);
                    }
                    encode_response(answer)
                }
                RaftRequest::PreVote(request) => {
                    encode_response(raft.pre_vote(request.to_request(own_vote(&raft))).await)
                }
                RaftRequest::Lead(request) => {
                    encode_response(raft.handle_transfer_leader(request).await)
                }
                RaftRequest::Propose(command) => {
                    let proposed: RaftResponse<_> = Ok(propose(&raft, command).await);
                    encode_response(proposed)
                }
                RaftRequest::Piece(_) => {
                    encode_response::<(), _>(Err("snapshot chunks must use the snapshot lane"))
                }
            };
            answer.answer(response);
        });
        leader_vote
    }

    /// Handles a message on the snapshot lane.
    pub(super) fn on_snapshot_message(&mut self, incoming: Incoming) {
        match (wire::decode::<RaftRequest>(&incoming.body), incoming.answer) {
            (Ok(RaftRequest::Piece(chunk)), Some(answer)) => self.on_chunk(chunk, answer),
            _ => tracing::debug!("ignored a malformed snapshot chunk"),
        }
    }

    fn on_chunk(&mut self, chunk: SnapshotChunk, answer: Responder) {
        let (vote, snapshot) = match self.assembler.add_chunk(chunk) {
            Ok(Some(complete)) => complete,
            Ok(None) => return answer.answer(encode_response::<ChunkResponse, String>(Ok(None))),
            Err(why) => return answer.answer(encode_response::<(), _>(Err(why))),
        };
        let raft = self.raft.clone();
        tokio::spawn(async move {
            answer.answer(encode_response(install(&raft, vote, snapshot).await))
        });
    }
}

fn own_vote(raft: &Raft) -> Vote {
    raft.server_metrics().borrow_watched().vote
}

/// Installs a snapshot, unless the log already has its last entry. In that case the snapshot only
/// advances the commit index, and later entries are kept (Raft, figure 13, rule 6). Openraft would
/// install it anyway, and rewind past entries that it has already passed to the log.
async fn install(
    raft: &Raft,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<ChunkResponse, RaftError<TypeConfig>> {
    let prev_log_id = snapshot.meta.last_log_id;
    let probe =
        AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: prev_log_id };
    let vote = match raft.append_entries(probe).await? {
        Ok(_) => vote,
        Err(AppendError::HigherVote(higher)) => higher,
        Err(AppendError::Conflict { .. }) => {
            return Ok(Some(raft.install_full_snapshot(vote, snapshot).await?));
        }
    };
    Ok(Some(SnapshotResponse { vote }))
}
