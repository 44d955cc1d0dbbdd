//! Bootstraps a new cluster, or joins the cluster of a seed.
//!
//! The rules are in core's `cluster::bootstrap`. This module queries all seeds concurrently, and
//! repeats until the rules reach a decision.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use sprawl_core::cluster::bootstrap::{Bootstrap, BootstrapDecision, SeedResponse, WaitReason};
use sprawl_core::cluster::message::{JoinError, JoinResponse, Joined};
use sprawl_core::cluster::metadata::Registration;
use sprawl_core::ids::ClusterId;
use sprawl_core::wire;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::stored::Membership;
use crate::join::JoinRequest;
use crate::peer::{Incoming, Lane, Network};
use crate::seeds::{ResolvedSeeds, Seeds};
use crate::sync::watch::WatchSender;

/// Interval between rounds of seed queries.
const QUERY_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a seed query or join request, needed because a join forwarded to a dead leader gets
/// no response. If the join was merely slow, the retry finds that it has completed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a join is retried after a transient refusal, because the node that it conflicts
/// with may have only just died.
const REFUSAL_RETRY_MAX: Duration = Duration::from_secs(10);
/// The Raft id of the node that bootstraps a cluster.
pub(super) const BOOTSTRAP_NODE_ID: u64 = 0;

/// A node that is bootstrapping or joining a cluster.
pub(super) struct Joiner<'a, N> {
    pub(super) network: &'a N,
    pub(super) join_lane: &'a mut mpsc::Receiver<Incoming>,
    pub(super) registration: Registration,
    pub(super) seeds: Seeds,
    /// Whether to bootstrap even if some seeds do not respond.
    pub(super) force_bootstrap: bool,
    /// The cluster id to use if this node bootstraps the cluster.
    pub(super) new_cluster_id: ClusterId,
    /// A human-readable reason why the node is still waiting.
    pub(super) wait_reason: &'a WatchSender<Option<String>>,
}

impl<N: Network> Joiner<'_, N> {
    /// Bootstraps or joins a cluster.
    ///
    /// # Errors
    ///
    /// Returns the reason if the cluster refuses this node.
    pub(super) async fn run(mut self) -> Result<Membership, JoinError> {
        let me = self.registration.disk;
        let mut bootstrap = Bootstrap::new(me, self.seeds.addresses.clone(), self.force_bootstrap);
        // Before the first lookup no name has an address.
        bootstrap.set_seeds(self.seeds.addresses.clone(), !self.seeds.names.is_empty());
        let mut refused: Option<(Instant, String)> = None;
        loop {
            let next = Instant::now() + QUERY_INTERVAL;
            let resolved = serve_during(self.join_lane, &bootstrap, self.seeds.resolve()).await;
            self.query_seeds(&mut bootstrap, &resolved).await;
            match bootstrap.decision() {
                BootstrapDecision::Found => {
                    return Ok(Membership {
                        node: BOOTSTRAP_NODE_ID,
                        cluster: self.new_cluster_id,
                    });
                }
                BootstrapDecision::Join(seed) => match self.join(seed, &bootstrap).await {
                    Some(JoinResponse::Joined(Joined { node, cluster, .. })) => {
                        return Ok(Membership { node: node.0, cluster });
                    }
                    Some(JoinResponse::Refused(why)) => {
                        let line = why.to_string();
                        let (since, _) = refused.get_or_insert((Instant::now(), line.clone()));
                        if !why.may_pass() || since.elapsed() > REFUSAL_RETRY_MAX {
                            return Err(why);
                        }
                        self.wait_reason.set(Some(line));
                    }
                    Some(JoinResponse::Retry) | None => {
                        bootstrap.turned_away(seed);
                        let line = format!("the cluster of seed {seed} currently has no leader");
                        self.wait_reason.set(Some(line));
                    }
                },
                BootstrapDecision::Wait(why) => {
                    let line = describe_wait(&why, &resolved);
                    if self.wait_reason.set(Some(line.clone())) && why == WaitReason::Unresolved {
                        tracing::warn!("waiting to join a cluster: {line}");
                    }
                }
            }
            serve_during(self.join_lane, &bootstrap, tokio::time::sleep_until(next)).await;
        }
    }

    /// Queries all seeds, and answers other nodes' requests meanwhile. An address that a seed name
    /// no longer resolves to stays a seed for as long as it responds, because its node may be
    /// bootstrapping a cluster.
    async fn query_seeds(&mut self, bootstrap: &mut Bootstrap, resolved: &ResolvedSeeds) {
        let question = Bytes::from(wire::encode(&JoinRequest::Seed(bootstrap.question())));
        let network = self.network;
        let targets: BTreeSet<_> = bootstrap.seeds().chain(resolved.all.iter().copied()).collect();
        let calls: FuturesUnordered<_> = targets
            .into_iter()
            .map(|seed| {
                let question = question.clone();
                async move {
                    let response = network.call(seed, Lane::Join, question, REQUEST_TIMEOUT).await;
                    Some((seed, wire::decode::<SeedResponse>(&response.ok()?).ok()?))
                }
            })
            .collect();
        let answers = serve_during(self.join_lane, bootstrap, calls.collect::<Vec<_>>()).await;
        let answers: Vec<_> = answers.into_iter().flatten().collect();
        let seeds = answers.iter().map(|(seed, _)| seed).chain(&resolved.required);
        bootstrap.set_seeds(seeds.copied().collect(), !resolved.unresolved.is_empty());
        answers.into_iter().for_each(|(seed, response)| bootstrap.answered(seed, response));
        bootstrap.asked();
    }

    async fn join(&mut self, seed: SocketAddr, bootstrap: &Bootstrap) -> Option<JoinResponse> {
        let request = request_join(self.network, seed, &self.registration);
        serve_during(self.join_lane, bootstrap, request).await
    }
}

/// Answers the requests of other nodes until `work` ends, because they may be waiting for this one.
async fn serve_during<T>(
    join_lane: &mut mpsc::Receiver<Incoming>,
    bootstrap: &Bootstrap,
    work: impl Future<Output = T>,
) -> T {
    let answer = bootstrap.answer();
    let mut work = Box::pin(work);
    loop {
        tokio::select! {
            biased;
            result = &mut work => return result,
            Some(incoming) = join_lane.recv() => respond_without_cluster(&answer, incoming),
        }
    }
}

/// Sends a join request to a seed. Returns `None` if there is no valid response.
async fn request_join<N: Network>(
    network: &N,
    seed: SocketAddr,
    registration: &Registration,
) -> Option<JoinResponse> {
    let request = Bytes::from(wire::encode(&JoinRequest::Join(registration.clone())));
    let response = network.call(seed, Lane::Join, request, REQUEST_TIMEOUT).await;
    wire::decode(&response.ok()?).ok()
}

/// Re-registers through the seeds, for a node that belongs to a cluster but knows no members
/// because it lost power just after joining.
///
/// Returns only if the node is permanently refused, with the reason. An accepted node learns
/// everything else from the leader.
pub(super) async fn wait_for_refusal<N: Network>(
    network: N,
    registration: Registration,
    seeds: Seeds,
) -> JoinError {
    loop {
        for seed in seeds.resolve().await.all {
            match request_join(&network, seed, &registration).await {
                Some(JoinResponse::Refused(why)) if !why.may_pass() => return why,
                Some(JoinResponse::Joined(_)) => std::future::pending().await,
                Some(JoinResponse::Refused(_) | JoinResponse::Retry) | None => {}
            }
        }
        tokio::time::sleep(QUERY_INTERVAL).await;
    }
}

/// Answers a join-lane request while this node has no cluster: a seed query gets this node's seed
/// set, and a join request gets `Retry`.
fn respond_without_cluster(answer: &SeedResponse, incoming: Incoming) {
    match (wire::decode(&incoming.body), incoming.answer) {
        (Ok(JoinRequest::Seed(_)), Some(responder)) => {
            responder.answer(Bytes::from(wire::encode(answer)));
        }
        (Ok(JoinRequest::Join(_)), Some(responder)) => {
            responder.answer(Bytes::from(wire::encode(&JoinResponse::Retry)));
        }
        (Ok(JoinRequest::Locate), Some(_)) => {}
        (Ok(_), None) | (Err(_), _) => {
            tracing::debug!("ignored a malformed request on the join lane");
        }
    }
}

fn describe_wait(why: &WaitReason, resolved: &ResolvedSeeds) -> String {
    match why {
        WaitReason::Unresolved => {
            format!("cannot resolve these seeds: {}", resolved.unresolved.join(", "))
        }
        WaitReason::Silent(seeds) => {
            let seeds: Vec<String> = seeds.iter().map(SocketAddr::to_string).collect();
            format!("these seeds have not answered: {}", seeds.join(", "))
        }
        WaitReason::Differs(seed) => {
            format!(
                "seed {seed} has a different seed list, or has not reached all of its seeds yet"
            )
        }
        WaitReason::Lower(seed) => format!("seed {seed} is expected to bootstrap the cluster"),
    }
}
