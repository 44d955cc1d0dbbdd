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
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sprawl_core::wire;
use sprawl_core::zoo::{Bug, planted};
use tokio::time::Instant;

use super::heartbeats::{HEARTBEAT_TIMEOUT, Heartbeats};
use super::kinds::{Agreed, Entry, Kinds, LogId, Place, RPC_TIMEOUT, Snapshot, SnapshotMeta, Vote};
use super::rivals::{Rivals, rank};
use crate::peer::{CallError, Lane, Network, Peer};

/// Size of a snapshot chunk in bytes.
const PIECE_BYTES: usize = 1 << 20;
/// Timeout for one snapshot chunk.
const PIECE_WAIT: Duration = Duration::from_secs(5);

/// Maximum bytes of entries per request. A single larger entry is still sent.
const ENTRIES_BYTES_MAX: usize = Lane::Raft.body_bytes_max() / 2;

const _: () = assert!(PIECE_BYTES * 2 < Lane::Snapshot.body_bytes_max());

/// A request between Raft members.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Ask {
    Append(AppendEntriesRequest<Kinds>),
    Vote(VoteRequest<Kinds>),
    PreVote(VoteRequest<Kinds>),
    Lead(TransferLeaderRequest<Kinds>),
    /// A proposal forwarded to the leader.
    Propose(Agreed),
    Piece(Piece),
}

/// A chunk of a snapshot. The response to the last chunk is sent after the snapshot is installed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) vote: Vote,
    pub(super) meta: SnapshotMeta,
    /// The chunk's byte offset in the snapshot.
    pub(super) at: u64,
    /// The total size of the snapshot.
    pub(super) total: u64,
    pub(super) bytes: Bytes,
}

/// The response to a `RaftRequest`, or an error message.
pub(super) type Told<T> = Result<T, String>;

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Proposed {
    /// The proposal was committed.
    Agreed,
    /// The proposal was rejected because the node is not the leader. It will never be committed.
    NotLeader,
    /// The proposal may still be committed.
    Unknown,
}

/// Creates openraft's clients for the other members.
pub(super) struct Routes<N> {
    pub(super) network: N,
    pub(super) rivals: Rivals,
}

/// Openraft's client for one member.
pub(super) struct Route<N> {
    network: N,
    target: u64,
    peer: Peer,
    rivals: Rivals,
    /// Set on the client that sends only heartbeats.
    heartbeats: Option<Heartbeats>,
}

impl<N: Network> RaftNetworkFactory<Kinds> for Routes<N> {
    type Network = Route<N>;

    async fn new_client(&mut self, target: u64, place: &Place) -> Route<N> {
        let (network, rivals) = (self.network.clone(), self.rivals.clone());
        Route { network, target, peer: place.peer(), rivals, heartbeats: None }
    }

    async fn new_heartbeat_client(&mut self, target: u64, place: &Place) -> Route<N> {
        Route { heartbeats: Some(Heartbeats::default()), ..self.new_client(target, place).await }
    }
}

impl<N: Network> Route<N> {
    fn ask<T: DeserializeOwned>(
        &self,
        lane: Lane,
        ask: &Ask,
        wait: Duration,
        action: RPCTypes,
    ) -> impl Future<Output = Result<T, RPCError<Kinds>>> + Send + use<T, N> {
        let request = Bytes::from(wire::encode(ask));
        let (network, peer, target) = (self.network.clone(), self.peer, self.target);
        async move {
            let told = network.call(peer, lane, request, wait).await;
            let answer = told.map_err(|error| failed(&error, target, wait, action))?;
            let broken = |why: String| RPCError::Network(NetworkError::from_string(why));
            let told: Told<T> = wire::decode(&answer).map_err(|error| broken(error.to_string()))?;
            told.map_err(broken)
        }
    }

    /// Sends a vote or pre-vote request.
    async fn canvass(&self, vote: Vote, ask: &Ask) -> Result<VoteResponse<Kinds>, RPCError<Kinds>> {
        match self.ask(Lane::Raft, ask, RPC_TIMEOUT, RPCTypes::Vote).await {
            Err(_) if planted(Bug::SilenceGrantsVote) => Ok(VoteResponse::new(vote, None, true)),
            answer => answer,
        }
    }
}

/// Converts a call error. Openraft treats an unreachable peer differently from a timeout.
fn failed(error: &CallError, target: u64, timeout: Duration, action: RPCTypes) -> RPCError<Kinds> {
    match error {
        CallError::NotDelivered(_) => RPCError::Unreachable(Unreachable::new(error)),
        CallError::Unknown(_) => RPCError::Timeout(Timeout { action, id: target, target, timeout }),
    }
}

impl<N: Network> RaftNetworkV2<Kinds> for Route<N> {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<Kinds>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Kinds>, RPCError<Kinds>> {
        let last = leave_out(&mut request.entries);
        let heartbeat = (request.vote, request.prev_log_id);
        let wait = if self.heartbeats.is_some() { HEARTBEAT_TIMEOUT } else { RPC_TIMEOUT };
        let call = self.ask(Lane::Raft, &Ask::Append(request), wait, RPCTypes::AppendEntries);
        let response = match &mut self.heartbeats {
            Some(heartbeats) => heartbeats.send(heartbeat, call).await.unwrap_or_else(|| {
                Err(RPCError::Network(NetworkError::from_string("no response yet")))
            }),
            None => call.await,
        };
        match response {
            Ok(AppendEntriesResponse::Success) if last.is_some() => {
                Ok(AppendEntriesResponse::PartialSuccess(last))
            }
            Err(_) if planted(Bug::SilenceTakesEntries) => Ok(AppendEntriesResponse::Success),
            answer => answer,
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Kinds>,
        _: RPCOption,
    ) -> Result<VoteResponse<Kinds>, RPCError<Kinds>> {
        self.canvass(request.vote, &Ask::Vote(request)).await
    }

    /// An unreachable peer grants no pre-vote. Openraft's default implementation would count it as
    /// granted.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<Kinds>,
        _: RPCOption,
    ) -> Result<VoteResponse<Kinds>, RPCError<Kinds>> {
        let (own, sent) = (rank(&request), Instant::now());
        let response = self.canvass(request.vote, &Ask::PreVote(request)).await?;
        if response.vote_granted && self.rivals.should_yield(own, sent, Instant::now()) {
            return Err(RPCError::Network(NetworkError::from_string("yielding to a better candidate")));
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Kinds>, StreamingError<Kinds>> {
        let sent = self.send_pieces(vote, snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = sent => sent.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Kinds>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Kinds>, RPCError<Kinds>> {
        self.ask(Lane::Raft, &Ask::Lead(request), RPC_TIMEOUT, RPCTypes::TransferLeader).await
    }
}

impl<N: Network> Route<N> {
    async fn send_pieces(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<Kinds>, RPCError<Kinds>> {
        let (meta, whole) = (snapshot.meta, snapshot.snapshot);
        let total = whole.len() as u64;
        let mut at = 0;
        loop {
            let end = (at + PIECE_BYTES).min(whole.len());
            let bytes = whole.slice(at..end);
            let piece = Piece { vote, meta: meta.clone(), at: at as u64, total, bytes };
            let ask = Ask::Piece(piece);
            let action = RPCTypes::InstallSnapshot;
            let answer: Option<SnapshotResponse<Kinds>> =
                self.ask(Lane::Snapshot, &ask, PIECE_WAIT, action).await?;
            match answer {
                Some(answer) => return Ok(answer),
                None if end == whole.len() => {
                    let why = "the peer expected more data after the last snapshot chunk";
                    return Err(RPCError::Network(NetworkError::from_string(why)));
                }
                None => at = end,
            }
        }
    }
}

/// Removes the entries that do not fit in a frame; a later request sends them. If any were removed,
/// returns the id of the last remaining entry.
fn leave_out(entries: &mut Vec<Entry>) -> Option<LogId> {
    let mut bytes = 0;
    let has_room = |entry: &&Entry| {
        bytes += wire::length(entry);
        bytes <= ENTRIES_BYTES_MAX
    };
    let room = entries.iter().take_while(has_room).count().max(1);
    let is_too_much = room < entries.len();
    entries.truncate(room);
    entries.last().map(|entry| entry.log_id).filter(|_| is_too_much)
}

/// Reassembles a snapshot from its chunks.
#[derive(Default)]
pub(super) struct Arriving {
    of: Option<(Vote, SnapshotMeta, u64)>,
    bytes: Vec<u8>,
}

/// Maximum size of a received snapshot in bytes.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

impl Arriving {
    /// Adds a chunk, and returns the snapshot once it is complete. A chunk at offset 0 starts a new
    /// snapshot. Any other unexpected chunk is rejected, and the sender starts over.
    pub(super) fn take(&mut self, piece: Piece) -> Told<Option<(Vote, Snapshot)>> {
        let Piece { vote, meta, at, total, bytes } = piece;
        if total > SNAPSHOT_BYTES_MAX {
            return Err(format!("snapshot of {total} bytes exceeds the limit of {SNAPSHOT_BYTES_MAX}"));
        }
        let of = Some((vote, meta.clone(), total));
        if at == 0 {
            *self = Self { of, bytes: Vec::new() };
        } else if self.of != of || self.bytes.len() as u64 != at {
            return Err("snapshot chunk is out of sequence".to_owned());
        }
        if self.bytes.len() as u64 + bytes.len() as u64 > total {
            return Err("snapshot is longer than its declared size".to_owned());
        }
        self.bytes.extend_from_slice(&bytes);
        if (self.bytes.len() as u64) < total {
            return Ok(None);
        }
        let whole = Bytes::from(std::mem::take(&mut self.bytes));
        *self = Self::default();
        Ok(Some((vote, Snapshot { meta, snapshot: whole })))
    }
}

/// Encodes a result as a `RaftResponse`.
pub(super) fn told<T: Serialize, E: ToString>(told: Result<T, E>) -> Bytes {
    let told: Told<T> = told.map_err(|error| error.to_string());
    Bytes::from(wire::encode(&told))
}
