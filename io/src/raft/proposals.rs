//! Routes proposals to the current Raft leader.
//!
//! A proposal that was certainly rejected is requeued until its deadline. A proposal with an
//! unknown outcome is not retried, because it may still be committed.

use std::time::Duration;

use futures_util::StreamExt as _;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::raft::WriteOption;
use sprawl_core::cluster::metadata::LoggedChange;
use sprawl_core::wire;
use sprawl_core::zoo::is_planted;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::network::{ProposalOutcome, RaftRequest, RaftResponse};
use super::type_config::{RaftNode, TypeConfig};
use super::{PROPOSALS_MAX, Proposal, Raft};
use crate::peer::{CallError, Lane, Network};

/// Maximum time for which a proposal is retried.
const RETRY_DURATION_MAX: Duration = Duration::from_secs(5);
/// Timeout for the leader to report a forwarded proposal as committed.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a rejected proposal is retried.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// A proposal with its retry deadline.
#[derive(Clone, Debug)]
pub(super) struct PendingProposal {
    proposal: Proposal,
    deadline: Instant,
}

/// The queues of new proposals and retries.
pub(super) struct Proposals {
    fresh: mpsc::Receiver<Proposal>,
    retries: mpsc::Receiver<PendingProposal>,
    retry_sender: mpsc::Sender<PendingProposal>,
    /// Closes when Raft has received the latest local proposal.
    latest: Option<oneshot::Receiver<()>>,
}

impl Proposals {
    pub(super) fn new(fresh: mpsc::Receiver<Proposal>) -> Self {
        let (retry_sender, retries) = mpsc::channel(PROPOSALS_MAX.get());
        Self { fresh, retries, retry_sender, latest: None }
    }

    /// Returns the next proposal, skipping expired retries.
    pub(super) async fn next(&mut self) -> Option<PendingProposal> {
        loop {
            tokio::select! {
                biased;
                Some(pending) = self.retries.recv() => {
                    if Instant::now() < pending.deadline {
                        return Some(pending);
                    }
                }
                proposal = self.fresh.recv() => {
                    let deadline = Instant::now() + RETRY_DURATION_MAX;
                    return proposal.map(|proposal| PendingProposal { proposal, deadline });
                }
            }
        }
    }

    /// Submits a proposal to `leader`, or to this node if `leader` is `None`.
    pub(super) fn submit<N: Network>(
        &mut self,
        pending: PendingProposal,
        leader: Option<RaftNode>,
        raft: &Raft,
        network: &N,
    ) {
        let retry_sender = self.retry_sender.clone();
        let raft = raft.clone();
        let network = network.clone();
        let change = pending.proposal.change.clone();
        // Local proposals keep their order. If the ISR changes of a failover overtook the failure
        // itself, leaders would add the failed node again, and wait for it.
        let (turn, next) = oneshot::channel();
        let previous = if leader.is_none() { self.latest.replace(next) } else { None };
        tokio::spawn(async move {
            if let Some(previous) = previous {
                let _closed = previous.await;
            }
            let outcome = match leader {
                None => propose_then(&raft, change, || drop(turn)).await,
                // A leader-only proposal must not be forwarded.
                Some(_) if pending.proposal.leader_only => return,
                Some(_) if is_planted("proposal-not-handed-on") => return,
                // Boxed, so that thousands of local proposals do not each reserve space for this
                // future.
                Some(leader_node) => Box::pin(forward(&network, leader_node, change)).await,
            };
            if outcome == ProposalOutcome::NotLeader && !pending.proposal.leader_only {
                tokio::time::sleep(RETRY_BACKOFF).await;
                // If the queue is full, the control state machine's own timeout applies.
                let _ = retry_sender.try_send(pending);
            }
        });
    }
}

/// Proposes a change to the local Raft instance, and waits for the outcome.
pub(super) async fn propose(raft: &Raft, change: LoggedChange) -> ProposalOutcome {
    propose_then(raft, change, || {}).await
}

async fn propose_then(
    raft: &Raft,
    change: LoggedChange,
    on_queued: impl FnOnce(),
) -> ProposalOutcome {
    // Boxed: this future takes kilobytes, which thousands of waiting proposals must not all keep
    // allocated.
    let queued = Box::pin(raft.client_write_many([change], WriteOption::default())).await;
    on_queued();
    let answer = match queued {
        Ok(mut answers) => answers.next().await.unwrap_or(Err(Fatal::Stopped)),
        Err(error) => Err(error),
    };
    match answer {
        Ok(Ok(_)) => ProposalOutcome::Agreed,
        Ok(Err(ClientWriteError::ForwardToLeader(_))) => ProposalOutcome::NotLeader,
        Ok(Err(error)) => {
            tracing::debug!(%error, "outcome of a proposal is unknown");
            ProposalOutcome::Unknown
        }
        Err(error) => {
            let error: Fatal<TypeConfig> = error;
            tracing::debug!(%error, "outcome of a proposal is unknown");
            ProposalOutcome::Unknown
        }
    }
}

async fn forward<N: Network>(
    network: &N,
    leader_node: RaftNode,
    change: LoggedChange,
) -> ProposalOutcome {
    let request = wire::encode(&RaftRequest::Propose(change)).into();
    match network.call(leader_node.peer(), Lane::Raft, request, FORWARD_TIMEOUT).await {
        Ok(response) => match wire::decode::<RaftResponse<ProposalOutcome>>(&response) {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => ProposalOutcome::Unknown,
        },
        Err(CallError::NotDelivered(_)) => ProposalOutcome::NotLeader,
        Err(CallError::Unknown(_)) => ProposalOutcome::Unknown,
    }
}
