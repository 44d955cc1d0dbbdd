//! Sends openraft's RPCs over the peer network, and splits snapshots into chunks.
//!
//! A peer is addressed by both address and disk id. A different node at a reused address is thus
//! never asked for a vote or counted as having an entry.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use openraft::OptionalSend;
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::LoggedChange;
use sprawl_core::small_limits::Limit;
use sprawl_core::wire;
use sprawl_core::zoo::is_planted;
use tokio::time::Instant;

use super::heartbeats::{HEARTBEAT_TIMEOUT, Heartbeats};
use super::messages::{AppendResponse, Candidacy};
use super::tie_breaker::{TieBreaker, rank};
use super::type_config::{Entry, RPC_TIMEOUT, RaftNode, Snapshot, SnapshotMeta, TypeConfig, Vote};
use crate::peer::{CallError, Lane, Network, Peer};

/// Size of a snapshot chunk in bytes.
const CHUNK_BYTES: Limit<usize> = Limit::new(1 << 20, "raft-chunk-bytes", &[500, 2_000]);
/// Timeout for one snapshot chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum bytes of entries per request. A single larger entry is still sent.
const ENTRIES_BYTES_MAX: Limit<usize> =
    Limit::new(Lane::Raft.body_bytes_max() / 2, "raft-append-bytes", &[1, 300]);

const _: () = assert!(CHUNK_BYTES.normal() * 2 < Lane::Snapshot.body_bytes_max());

/// A request between Raft members.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RaftRequest {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(Candidacy),
    PreVote(Candidacy),
    Lead(TransferLeaderRequest<TypeConfig>),
    /// A proposal forwarded to the leader.
    Propose(LoggedChange),
    Piece(SnapshotChunk),
}

/// A chunk of a snapshot. The response to the last chunk is sent after the snapshot is installed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SnapshotChunk {
    pub(super) vote: Vote,
    pub(super) meta: SnapshotMeta,
    /// The chunk's byte offset in the snapshot.
    pub(super) at: u64,
    /// The total size of the snapshot.
    pub(super) total: u64,
    pub(super) bytes: Bytes,
}

/// The response to a `RaftRequest`, or an error message.
pub(super) type RaftResponse<T> = Result<T, String>;

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ProposalOutcome {
    /// The proposal was committed.
    Agreed,
    /// The proposal was rejected because the node is not the leader. It will never be committed.
    NotLeader,
    /// The proposal may still be committed.
    Unknown,
}

/// Creates openraft's clients for the other members.
pub(super) struct ClientFactory<N> {
    pub(super) network: N,
    pub(super) tie_breaker: TieBreaker,
}

/// Openraft's client for one member.
pub(super) struct MemberClient<N> {
    network: N,
    target: u64,
    peer: Peer,
    tie_breaker: TieBreaker,
    /// Set on the client that sends only heartbeats.
    heartbeats: Option<Heartbeats>,
}

impl<N: Network> RaftNetworkFactory<TypeConfig> for ClientFactory<N> {
    type Network = MemberClient<N>;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> MemberClient<N> {
        let network = self.network.clone();
        let tie_breaker = self.tie_breaker.clone();
        MemberClient { network, target, peer: node.peer(), tie_breaker, heartbeats: None }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &RaftNode) -> MemberClient<N> {
        MemberClient {
            heartbeats: Some(Heartbeats::default()),
            ..self.new_client(target, node).await
        }
    }
}

impl<N: Network> MemberClient<N> {
    fn call<T: DeserializeOwned>(
        &self,
        lane: Lane,
        rpc: &RaftRequest,
        wait: Duration,
        action: RPCTypes,
    ) -> impl Future<Output = Result<T, RPCError<TypeConfig>>> + Send + use<T, N> {
        let request = Bytes::from(wire::encode(rpc));
        let network = self.network.clone();
        let peer = self.peer;
        let target = self.target;
        async move {
            let result = network.call(peer, lane, request, wait).await;
            let answer = result.map_err(|error| rpc_error(&error, target, wait, action))?;
            let network_error = |why: String| RPCError::Network(NetworkError::from_string(why));
            let result: RaftResponse<T> =
                wire::decode(&answer).map_err(|error| network_error(error.to_string()))?;
            result.map_err(network_error)
        }
    }

    /// Sends a vote or pre-vote request.
    async fn request_vote(
        &self,
        vote: Vote,
        rpc: &RaftRequest,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        match self.call(Lane::Raft, rpc, RPC_TIMEOUT, RPCTypes::Vote).await {
            Err(_) if is_planted("silence-grants-vote") => Ok(VoteResponse::new(vote, None, true)),
            answer => answer,
        }
    }
}

/// Converts a call error. Openraft treats an unreachable peer differently from a timeout.
fn rpc_error(
    error: &CallError,
    target: u64,
    timeout: Duration,
    action: RPCTypes,
) -> RPCError<TypeConfig> {
    match error {
        CallError::NotDelivered(_) => RPCError::Unreachable(Unreachable::new(error)),
        CallError::Unknown(_) => RPCError::Timeout(Timeout { action, id: target, target, timeout }),
    }
}

impl<N: Network> RaftNetworkV2<TypeConfig> for MemberClient<N> {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        truncate_to_frame(&mut request.entries);
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let heartbeat = (request.vote, request.prev_log_id);
        let wait = if self.heartbeats.is_some() { HEARTBEAT_TIMEOUT } else { RPC_TIMEOUT };
        let call =
            self.call(Lane::Raft, &RaftRequest::Append(request), wait, RPCTypes::AppendEntries);
        let response = match &mut self.heartbeats {
            Some(heartbeats) => heartbeats.send(heartbeat, call).await.unwrap_or_else(|| {
                Err(RPCError::Network(NetworkError::from_string("no response yet")))
            }),
            None => call.await,
        };
        let response = match response {
            Err(_) if is_planted("silence-takes-entries") => AppendResponse::Success,
            response => response?,
        };
        response.to_result(previous, last).ok_or_else(|| {
            RPCError::Network(NetworkError::from_string("conflict before the first entry"))
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(request.vote, &RaftRequest::Vote(Candidacy::of(&request))).await
    }

    /// Requests a pre-vote. An unreachable peer counts as not granting it, whereas openraft's
    /// default implementation would count it as granted.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = Candidacy::of(&request);
        let own = rank(&request);
        let sent = Instant::now();
        let response = self.request_vote(request.vote, &RaftRequest::PreVote(request)).await?;
        if response.vote_granted && self.tie_breaker.should_yield(own, sent, Instant::now()) {
            return Err(RPCError::Network(NetworkError::from_string(
                "yielding to a better candidate",
            )));
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = self.send_chunks(vote, snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = sent => sent.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(Lane::Raft, &RaftRequest::Lead(request), RPC_TIMEOUT, RPCTypes::TransferLeader)
            .await
    }
}

impl<N: Network> MemberClient<N> {
    async fn send_chunks(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        let meta = snapshot.meta;
        let data = snapshot.snapshot;
        let total = data.len() as u64;
        let mut at = 0;
        loop {
            let end = (at + CHUNK_BYTES.applied_to(data.len())).min(data.len());
            let bytes = data.slice(at..end);
            let chunk = SnapshotChunk { vote, meta: meta.clone(), at: at as u64, total, bytes };
            let rpc = RaftRequest::Piece(chunk);
            let action = RPCTypes::InstallSnapshot;
            let answer: Option<SnapshotResponse<TypeConfig>> =
                self.call(Lane::Snapshot, &rpc, CHUNK_TIMEOUT, action).await?;
            match answer {
                Some(answer) => return Ok(answer),
                None if end == data.len() => {
                    let why = "the peer expected more data after the last snapshot chunk";
                    return Err(RPCError::Network(NetworkError::from_string(why)));
                }
                None => at = end,
            }
        }
    }
}

/// Removes the entries that do not fit in a frame; a later request sends them.
fn truncate_to_frame(entries: &mut Vec<Entry>) {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        bytes += wire::length(entry);
        bytes <= ENTRIES_BYTES_MAX.applied_to(bytes)
    };
    let count = entries.iter().take_while(fits).count().max(1);
    entries.truncate(count);
}

/// Reassembles a snapshot from its chunks.
#[derive(Default)]
pub(super) struct SnapshotAssembler {
    current: Option<(Vote, SnapshotMeta, u64)>,
    bytes: Vec<u8>,
}

/// Maximum size of a received snapshot in bytes.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

impl SnapshotAssembler {
    /// Adds a chunk, and returns the snapshot once it is complete. A chunk at offset 0 starts a new
    /// snapshot. Any other unexpected chunk is rejected, and the sender starts over.
    pub(super) fn add_chunk(
        &mut self,
        chunk: SnapshotChunk,
    ) -> RaftResponse<Option<(Vote, Snapshot)>> {
        let SnapshotChunk { vote, meta, at, total, bytes } = chunk;
        if total > SNAPSHOT_BYTES_MAX {
            return Err(format!(
                "snapshot of {total} bytes exceeds the limit of {SNAPSHOT_BYTES_MAX}"
            ));
        }
        let snapshot_id = Some((vote, meta.clone(), total));
        if at == 0 {
            *self = Self { current: snapshot_id, bytes: Vec::new() };
        } else if self.current != snapshot_id || self.bytes.len() as u64 != at {
            return Err("snapshot chunk is out of sequence".to_owned());
        }
        if self.bytes.len() as u64 + bytes.len() as u64 > total {
            return Err("snapshot is longer than its declared size".to_owned());
        }
        self.bytes.extend_from_slice(&bytes);
        if (self.bytes.len() as u64) < total {
            return Ok(None);
        }
        let data = Bytes::from(std::mem::take(&mut self.bytes));
        *self = Self::default();
        Ok(Some((vote, Snapshot { meta, snapshot: data })))
    }
}

/// Encodes a result as a `RaftResponse`.
pub(super) fn encode_response<T: Serialize, E: ToString>(result: Result<T, E>) -> Bytes {
    let result: RaftResponse<T> = result.map_err(|error| error.to_string());
    Bytes::from(wire::encode(&result))
}
