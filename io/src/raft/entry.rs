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
use sprawl_core::cluster::founding::{Founding, SeedAnswer, Verdict, Waiting};
use sprawl_core::cluster::message::{JoinAnswer, Joined};
use sprawl_core::cluster::metadata::Registration;
use sprawl_core::ids::ClusterId;
use sprawl_core::wire;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::stored::Membership;
use crate::join::DoorAsk;
use crate::peer::{Incoming, Lane, Network};
use crate::seeds::{ResolvedSeeds, Seeds};
use crate::sync::watch::Signal;

/// Interval between rounds of seed queries.
const ASK_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a seed query or join request. A join that was forwarded to a dead leader never gets a
/// response. A join that is merely slow is found complete by the retry.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// Time for which a transient refusal is retried. The conflicting node may have only just died.
const REFUSED_MAX: Duration = Duration::from_secs(10);
/// The Raft id of the node that bootstraps a cluster.
pub(super) const FOUNDER: u64 = 0;

/// A node that is bootstrapping or joining a cluster.
pub(super) struct Newcomer<'a, N> {
    pub(super) network: &'a N,
    pub(super) door: &'a mut mpsc::Receiver<Incoming>,
    pub(super) said: Registration,
    pub(super) seeds: Seeds,
    /// Whether to bootstrap even if some seeds do not respond.
    pub(super) founds: bool,
    /// The cluster id to use if this node bootstraps the cluster.
    pub(super) fresh: ClusterId,
    /// A human-readable reason why the node is still waiting.
    pub(super) waits: &'a Signal<Option<String>>,
}

impl<N: Network> Newcomer<'_, N> {
    /// Bootstraps or joins a cluster.
    ///
    /// # Errors
    ///
    /// Returns a one-line reason if the cluster refuses this node.
    pub(super) async fn enter(mut self) -> Result<Membership, String> {
        let me = self.said.disk;
        let mut founding = Founding::new(me, self.seeds.addresses.clone(), self.founds);
        // Before the first lookup no name has an address.
        founding.set_seeds(self.seeds.addresses.clone(), !self.seeds.names.is_empty());
        let mut refused: Option<(Instant, String)> = None;
        loop {
            let next = Instant::now() + ASK_INTERVAL;
            let resolved = self.resolve(&founding).await;
            self.ask(&mut founding, &resolved).await;
            match founding.verdict() {
                Verdict::Found => return Ok(Membership { node: FOUNDER, cluster: self.fresh }),
                Verdict::Join(seed) => match self.join(seed, &founding).await {
                    Some(JoinAnswer::Joined(Joined { node, cluster, .. })) => {
                        return Ok(Membership { node: node.0, cluster });
                    }
                    Some(JoinAnswer::Refused(why)) => {
                        let line = why.to_string();
                        let (since, _) = refused.get_or_insert((Instant::now(), line.clone()));
                        if !why.may_pass() || since.elapsed() > REFUSED_MAX {
                            return Err(line);
                        }
                        self.waits.set(Some(line));
                    }
                    Some(JoinAnswer::Elsewhere) | None => {
                        founding.turned_away(seed);
                        let line = format!("the cluster of seed {seed} currently has no leader");
                        self.waits.set(Some(line));
                    }
                },
                Verdict::Wait(why) => {
                    let line = told(&why, &resolved);
                    if self.waits.set(Some(line.clone())) && why == Waiting::Unresolved {
                        tracing::warn!("waiting to join a cluster: {line}");
                    }
                }
            }
            self.serve_until(next, &founding).await;
        }
    }

    /// Resolves the seed names, and answers requests meanwhile.
    async fn resolve(&mut self, founding: &Founding) -> ResolvedSeeds {
        let answer = founding.answer();
        let mut resolving = Box::pin(self.seeds.resolve());
        loop {
            tokio::select! {
                biased;
                resolved = &mut resolving => return resolved,
                Some(incoming) = self.door.recv() => decline_or(&answer, incoming),
            }
        }
    }

    /// Queries all seeds, and answers requests meanwhile. An address that a name no longer has
    /// remains a seed for as long as it responds: its node may be bootstrapping a cluster.
    async fn ask(&mut self, founding: &mut Founding, resolved: &ResolvedSeeds) {
        let question = Bytes::from(wire::encode(&DoorAsk::Seed(founding.question())));
        let (network, answer) = (self.network, founding.answer());
        let targets: BTreeSet<_> = founding.seeds().chain(resolved.all.iter().copied()).collect();
        let mut asked: FuturesUnordered<_> = targets
            .into_iter()
            .map(|seed| {
                let question = question.clone();
                async move {
                    let told = network.call(seed, Lane::Join, question, ANSWER_WAIT).await;
                    (seed, told.ok().and_then(|told| wire::decode::<SeedAnswer>(&told).ok()))
                }
            })
            .collect();
        let mut answers = Vec::new();
        loop {
            tokio::select! {
                biased;
                told = asked.next() => match told {
                    Some((seed, Some(told))) => answers.push((seed, told)),
                    Some((_, None)) => {}
                    None => break,
                },
                Some(incoming) = self.door.recv() => decline_or(&answer, incoming),
            }
        }
        let seeds = answers.iter().map(|(seed, _)| seed).chain(&resolved.required);
        founding.set_seeds(seeds.copied().collect(), !resolved.unresolved.is_empty());
        answers.into_iter().for_each(|(seed, told)| founding.answered(seed, told));
        founding.asked();
    }

    async fn serve_until(&mut self, end: Instant, founding: &Founding) {
        let answer = founding.answer();
        loop {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(end) => return,
                Some(incoming) = self.door.recv() => decline_or(&answer, incoming),
            }
        }
    }

    async fn join(&mut self, seed: SocketAddr, founding: &Founding) -> Option<JoinAnswer> {
        let answer = founding.answer();
        let mut asked = Box::pin(knock(self.network, seed, &self.said));
        loop {
            tokio::select! {
                biased;
                told = &mut asked => return told,
                Some(incoming) = self.door.recv() => decline_or(&answer, incoming),
            }
        }
    }
}

/// Sends a join request to a seed. Returns `None` if there is no valid response.
async fn knock<N: Network>(
    network: &N,
    seed: SocketAddr,
    said: &Registration,
) -> Option<JoinAnswer> {
    let ask = Bytes::from(wire::encode(&DoorAsk::Join(said.clone())));
    let told = network.call(seed, Lane::Join, ask, ANSWER_WAIT).await;
    wire::decode(&told.ok()?).ok()
}

/// Re-registers through the seeds, for a node that belongs to a cluster but knows no members
/// because it lost power just after joining.
///
/// Returns only if the node is permanently refused, with the reason. An accepted node learns
/// everything else from the leader.
pub(super) async fn turned_away<N: Network>(
    network: N,
    said: Registration,
    seeds: Seeds,
) -> String {
    loop {
        for seed in seeds.resolve().await.all {
            match knock(&network, seed, &said).await {
                Some(JoinAnswer::Refused(why)) if !why.may_pass() => return why.to_string(),
                Some(JoinAnswer::Joined(_)) => std::future::pending().await,
                Some(JoinAnswer::Refused(_) | JoinAnswer::Elsewhere) | None => {}
            }
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}

/// Responds as a node without a cluster: with its seed set to a query, and with `Elsewhere` to a
/// join.
fn decline_or(answer: &SeedAnswer, incoming: Incoming) {
    match (wire::decode(&incoming.body), incoming.answer) {
        (Ok(DoorAsk::Seed(_)), Some(answerer)) => {
            answerer.answer(Bytes::from(wire::encode(answer)));
        }
        (Ok(DoorAsk::Join(_)), Some(answerer)) => {
            answerer.answer(Bytes::from(wire::encode(&JoinAnswer::Elsewhere)));
        }
        (Ok(DoorAsk::Locate), Some(_)) => {}
        (Ok(_), None) | (Err(_), _) => {
            tracing::debug!("ignored a malformed request on the join lane");
        }
    }
}

fn told(why: &Waiting, resolved: &ResolvedSeeds) -> String {
    match why {
        Waiting::Unresolved => {
            format!("cannot resolve these seeds: {}", resolved.unresolved.join(", "))
        }
        Waiting::Silent(seeds) => {
            let seeds: Vec<String> = seeds.iter().map(SocketAddr::to_string).collect();
            format!("these seeds have not answered: {}", seeds.join(", "))
        }
        Waiting::Differs(seed) => {
            format!("seed {seed} has a different seed list, or has not reached all of its seeds yet")
        }
        Waiting::Lower(seed) => format!("seed {seed} is expected to bootstrap the cluster"),
    }
}
