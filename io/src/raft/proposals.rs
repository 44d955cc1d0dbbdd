//! Routes proposals to the current Raft leader.
//!
//! A proposal that was certainly rejected is requeued until its deadline. A proposal with an
//! unknown outcome is not retried, because it may still be committed.

use std::time::Duration;

use futures_util::StreamExt as _;
use openraft::errors::{ClientWriteError, Fatal};
use sprawl_core::wire;
use sprawl_core::zoo::{Bug, planted};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::kinds::{Agreed, Kinds, Place};
use super::network::{Ask, Proposed, Told};
use super::{PROPOSALS_MAX, Proposal, Raft};
use crate::peer::{CallError, Lane, Network};

/// Maximum time for which a proposal is retried.
const PROPOSE_MAX: Duration = Duration::from_secs(5);
/// Timeout for the leader to report a forwarded proposal as committed.
const ANSWER_WAIT: Duration = Duration::from_secs(5);
/// Delay before a rejected proposal is retried.
const AGAIN_PAUSE: Duration = Duration::from_millis(50);

/// A proposal with its retry deadline.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    proposal: Proposal,
    until: Instant,
}

/// The queues of new proposals and retries.
pub(super) struct Proposals {
    fresh: mpsc::Receiver<Proposal>,
    again: mpsc::Receiver<Pending>,
    put_back: mpsc::Sender<Pending>,
}

impl Proposals {
    pub(super) fn new(fresh: mpsc::Receiver<Proposal>) -> Self {
        let (put_back, again) = mpsc::channel(PROPOSALS_MAX);
        Self { fresh, again, put_back }
    }

    /// Returns the next proposal, skipping expired retries.
    pub(super) async fn next(&mut self) -> Option<Pending> {
        loop {
            tokio::select! {
                biased;
                Some(pending) = self.again.recv() => {
                    if Instant::now() < pending.until {
                        return Some(pending);
                    }
                }
                proposal = self.fresh.recv() => {
                    let until = Instant::now() + PROPOSE_MAX;
                    return proposal.map(|proposal| Pending { proposal, until });
                }
            }
        }
    }

    /// Submits a proposal to `leader`, or to this node if `leader` is `None`.
    pub(super) fn hand_on<N: Network>(
        &self,
        pending: Pending,
        leader: Option<Place>,
        raft: &Raft,
        network: &N,
    ) {
        let (put_back, raft, network) = (self.put_back.clone(), raft.clone(), network.clone());
        let agreed = Agreed(pending.proposal.change.clone());
        tokio::spawn(async move {
            let proposed = match leader {
                None => propose(&raft, agreed).await,
                // A leader-only proposal must not be forwarded.
                Some(_) if pending.proposal.only_here => return,
                Some(_) if planted(Bug::ProposalNotHandedOn) => return,
                // Boxed, so that thousands of local proposals do not each reserve space for this
                // future.
                Some(place) => Box::pin(forward(&network, place, agreed)).await,
            };
            if proposed == Proposed::NotLeader && !pending.proposal.only_here {
                tokio::time::sleep(AGAIN_PAUSE).await;
                // If the queue is full, the control state machine's own timeout applies.
                let _ = put_back.try_send(pending);
            }
        });
    }
}

/// Proposes a change to the local Raft instance, and waits for the outcome.
pub(super) async fn propose(raft: &Raft, agreed: Agreed) -> Proposed {
    // Boxed: this future takes kilobytes, which thousands of waiting proposals must not all keep
    // allocated.
    let answer = match Box::pin(raft.client_write_many([agreed])).await {
        Ok(mut answers) => answers.next().await.unwrap_or(Err(Fatal::Stopped)),
        Err(error) => Err(error),
    };
    match answer {
        Ok(Ok(_)) => Proposed::Agreed,
        Ok(Err(ClientWriteError::ForwardToLeader(_))) => Proposed::NotLeader,
        Ok(Err(error)) => {
            tracing::debug!(%error, "outcome of a proposal is unknown");
            Proposed::Unknown
        }
        Err(error) => {
            let error: Fatal<Kinds> = error;
            tracing::debug!(%error, "outcome of a proposal is unknown");
            Proposed::Unknown
        }
    }
}

async fn forward<N: Network>(network: &N, place: Place, agreed: Agreed) -> Proposed {
    let ask = wire::encode(&Ask::Propose(agreed)).into();
    match network.call(place.peer(), Lane::Raft, ask, ANSWER_WAIT).await {
        Ok(told) => match wire::decode::<Told<Proposed>>(&told) {
            Ok(Ok(proposed)) => proposed,
            Ok(Err(_)) | Err(_) => Proposed::Unknown,
        },
        Err(CallError::NotDelivered(_)) => Proposed::NotLeader,
        Err(CallError::Unknown(_)) => Proposed::Unknown,
    }
}
