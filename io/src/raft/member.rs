//! This node's member of the metadata Raft group: joins a cluster, runs openraft and publishes its
//! status.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use sprawl_core::cluster::consensus::{RaftChange, RaftStatus};
use sprawl_core::cluster::founding::{SeedAnswer, SeedQuestion};
use sprawl_core::cluster::message::JoinRefused;
use sprawl_core::ids::{ChangeIndex, NodeId};
use sprawl_core::testing::raft_model::{RaftEvent, Recovered};
use sprawl_core::time::Time;
use sprawl_core::wire;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::entry::{FOUNDER, Newcomer, turned_away};
use super::kinds::{Kinds, LogId, Place};
use super::log::{Disk, Log};
use super::machine::Metadata;
use super::network::Routes;
use super::observed::Observed;
use super::proposals::Proposals;
use super::rivals::Rivals;
use super::serving::Serving;
use super::stored::Membership;
use super::ticks::Ticks;
use super::watch::Watcher;
use super::{
    Applied, BadMetadata, CHANGES_MAX, Group, PROPOSALS_MAX, Raft, Search, Stored, VISITORS_MAX,
    Visitor, kinds, stored,
};
use crate::call::Ended;
use crate::clock::Clock;
use crate::join::DoorAsk;
use crate::peer::{Inbound, Incoming, Lane, Network};
use crate::storage::Cell;
use crate::sync::watch::{Follower, Signal};
use crate::writer::WriterHandle;

/// Timeout of the request that a moved node sends to its previous address.
const LOOK_WAIT: Duration = Duration::from_secs(3);
/// Granularity of the last quorum acknowledgement time, in microseconds. It is far finer than
/// needed. Rounding avoids sending the control loop a new status for every acknowledgement.
const QUORUM_GRAIN: u64 = 50_000;

/// The network, and the inbound lanes that the Raft member serves.
pub(crate) struct Reached<N> {
    network: N,
    door: mpsc::Receiver<Incoming>,
    requests: mpsc::Receiver<Incoming>,
    pieces: mpsc::Receiver<Incoming>,
}

impl<N> Reached<N> {
    pub(crate) fn new(network: N, inbound: &mut Inbound) -> Self {
        Self {
            network,
            door: inbound.lane(Lane::Join),
            requests: inbound.lane(Lane::Raft),
            pieces: inbound.lane(Lane::Snapshot),
        }
    }
}

/// This node's member of the metadata Raft group.
pub(crate) struct Member<N, C> {
    membership: Option<Membership>,
    /// Whether this node is the only voter, and so can elect itself immediately.
    is_alone: bool,
    /// The node's last registered address, if it differs from the current one.
    moved_from: Option<SocketAddr>,
    /// Whether the committed metadata on disk lists any nodes.
    knows_others: bool,
    search: Search,
    clock: C,
    log: Log,
    metadata: Metadata,
    disk: Disk,
    observed: Observed,
    /// The Raft state found on disk at the start, for the observer.
    recovered: Recovered,
    reached: Reached<N>,
    proposals: Proposals,
    changes: mpsc::Receiver<RaftChange>,
    visitors: mpsc::Sender<Visitor>,
    status: Signal<RaftStatus>,
    waits: Signal<Option<String>>,
    stop: Signal<Option<Ended>>,
    stopped: Follower<Option<Ended>>,
}

impl<N: Network, C: Clock> Member<N, C> {
    /// Creates the member from its stored state, along with the control loop's handle to it.
    pub(crate) fn new(
        mut stored: Stored,
        applied: Applied,
        search: Search,
        reached: Reached<N>,
        (clock, writer, observed): (C, WriterHandle, Observed),
        stop: Signal<Option<Ended>>,
    ) -> Result<(Self, Group), BadMetadata> {
        // Bounded by the changes that the disk can commit while the control loop is busy.
        let (decide, decisions) = mpsc::unbounded_channel();
        let (propose, proposed) = mpsc::channel(PROPOSALS_MAX);
        let (change, changes) = mpsc::channel(CHANGES_MAX);
        let (visit, visitors) = mpsc::channel(VISITORS_MAX);
        let membership = stored.membership;
        let all = stored.all()?;
        let is_alone = membership.is_some_and(|me| all.voters().eq([me.node]));
        let disk = Disk::new(writer);
        let said = &search.said;
        // The stored commit index lags, so the last registration may lie beyond it.
        let registered_at = all.view.nodes.get(&said.disk).map(|node| node.address);
        let moved_from = registered_at.filter(|address| *address != said.address);
        let knows_others = !applied.view.nodes.is_empty();
        let recovered = observed.recovered(&stored);
        let snapshot = stored.snapshot.take();
        let log = Log::new(&mut stored, disk.clone(), observed.clone());
        let version = applied.view.version;
        let metadata = Metadata::new(applied, snapshot, decide, (disk.clone(), observed.clone()));
        let status = Signal::new(RaftStatus { applied: version, ..RaftStatus::default() });
        let waits = Signal::new(Some("the node has just started".to_owned()));
        let group = Group {
            proposals: propose,
            changes: change,
            decisions,
            visitors,
            status: status.follow(),
            waits: waits.follow(),
        };
        let member = Self {
            membership,
            is_alone,
            moved_from,
            knows_others,
            search,
            clock,
            log,
            metadata,
            disk,
            observed,
            recovered,
            reached,
            proposals: Proposals::new(proposed),
            changes,
            visitors: visit,
            status,
            waits,
            stopped: stop.follow(),
            stop,
        };
        Ok((member, group))
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        if let Err(why) = self.take_part().await
            // An earlier reason, such as a disk failure, takes precedence.
            && self.stop.set_where(Option::is_none, Some(Ended::Halted(why.clone())))
        {
            tracing::error!(why, "halting the node");
        }
    }

    async fn take_part(&mut self) -> Result<(), String> {
        let mut stopped = self.stop.follow();
        let membership = tokio::select! {
            biased;
            // Joining can wait forever, so it is cancelled on stop. The later steps are not
            // cancelled: openraft must be shut down, or tasks that wait for it would hang.
            _ = stopped.until(Option::is_some) => return Ok(()),
            membership = self.belong() => membership?,
        };
        let turned_away = self.turned_away(membership);
        tokio::pin!(turned_away);
        let rivals = Rivals::default();
        let raft = self.start(membership, rivals.clone()).await?;
        self.waits.set(None);
        let mut shown = Shown { group: raft.server_metrics(), log: raft.data_metrics() };
        let mut serving = Serving::new(raft.clone(), self.observed.clone(), rivals);
        let (mut changing, mut resigned): (Option<JoinHandle<()>>, _) = (None, 0);
        let (mut outcome, mut ticks) = (Ok(()), Ticks::default());
        loop {
            let status = self.seen(&shown, membership);
            let is_changing = changing.as_ref().is_some_and(|change| !change.is_finished());
            if status.is_leader_ready && !is_changing && shown.is_half_changed() {
                changing = Some(finish_change(&raft));
            }
            let votes = status.voters.contains(&NodeId(membership.node));
            if status.is_leader_ready && !status.is_joint && !votes && resigned < status.term {
                resigned = status.term;
                tokio::spawn(hand_over(raft.clone()));
            }
            raft.runtime_config().tick(ticks.are_needed(&status));
            let leader = shown.leader();
            self.status.set(status);
            tokio::select! {
                biased;
                _ = self.stopped.until(Option::is_some) => break,
                () = ticks.miss() => {}
                Some(incoming) = self.reached.requests.recv() => {
                    serving.request(incoming).into_iter().for_each(|leader| ticks.hear(leader));
                }
                Some(incoming) = self.reached.pieces.recv() => serving.piece(incoming),
                Some(incoming) = self.reached.door.recv() => self.open(incoming, membership),
                Some(proposal) = self.proposals.next(), if leader.is_some() => {
                    if let Some(leader) = leader {
                        self.proposals.hand_on(proposal, leader, &raft, &self.reached.network);
                    }
                }
                Some(change) = self.changes.recv() => changing = Some(reconfigure(&raft, change)),
                why = &mut turned_away => {
                    outcome = Err(why);
                    break;
                }
                changed = shown.group.changed() => changed.map_err(|_| fate(&raft))?,
                changed = shown.log.changed() => changed.map_err(|_| fate(&raft))?,
            }
        }
        raft.shutdown().await.map_err(|error| error.to_string())?;
        outcome
    }

    /// Resolves with a reason if the cluster refuses this boot. Applies only to a node that knows
    /// no members, and so can learn this only from its seeds.
    fn turned_away(&self, membership: Membership) -> impl Future<Output = String> + use<N, C> {
        let asks = self.membership.is_some() && !self.knows_others && membership.node != FOUNDER;
        let Search { said, seeds, .. } = self.search.clone();
        let network = self.reached.network.clone();
        async move {
            match asks {
                true => turned_away(network, said, seeds).await,
                false => std::future::pending().await,
            }
        }
    }

    /// Returns the stored cluster membership, or else bootstraps or joins a cluster and stores it.
    async fn belong(&mut self) -> Result<Membership, String> {
        let membership = match self.membership {
            Some(membership) => membership,
            None => {
                let Search { said, seeds, founds, fresh, .. } = self.search.clone();
                let newcomer = Newcomer {
                    network: &self.reached.network,
                    door: &mut self.reached.door,
                    said,
                    seeds,
                    founds,
                    fresh,
                    waits: &self.waits,
                };
                let membership = newcomer.enter().await?;
                let cell = stored::write_cell(Cell::Membership, &membership);
                self.disk.sync(vec![cell]).await.map_err(|error| error.to_string())?;
                membership
            }
        };
        self.reached.network.belong(membership.cluster);
        self.look_for_original().await?;
        Ok(membership)
    }

    /// Fails if this node is a copy of one that still runs at its registered address.
    ///
    /// A copy has its original's vote, and no other node would refuse the copy of a sole voter. So
    /// a node that has moved checks its previous address itself.
    async fn look_for_original(&self) -> Result<(), String> {
        let Some(address) = self.moved_from else {
            return Ok(());
        };
        let disk = self.search.said.disk;
        let ask = Bytes::from(wire::encode(&DoorAsk::Seed(SeedQuestion { disk })));
        let asked = self.reached.network.call((address, disk), Lane::Join, ask, LOOK_WAIT).await;
        match asked {
            Ok(_) => Err(JoinRefused::Copied(address).to_string()),
            Err(error) => {
                tracing::info!(%address, %error, "node address changed; no response at the previous address");
                Ok(())
            }
        }
    }

    fn place(&self) -> Place {
        Place { disk: self.search.said.disk, address: self.search.said.address }
    }

    async fn start(&mut self, membership: Membership, rivals: Rivals) -> Result<Raft, String> {
        self.observed.is_member(membership.node);
        let recovered = std::mem::take(&mut self.recovered);
        self.observed.tell(|| RaftEvent::Started);
        self.observed.tell(|| RaftEvent::Recovered(recovered));
        let config = kinds::config(self.search.snapshot_entries)
            .validate()
            .map_err(|error| error.to_string())?;
        let (log, metadata) = (self.log.clone(), self.metadata.clone());
        let routes = Routes { network: self.reached.network.clone(), rivals };
        let raft = Raft::new(membership.node, Arc::new(config), routes, log, metadata);
        let raft = raft.await.map_err(|error| error.to_string())?;
        let initialized = raft.is_initialized().await.map_err(|error| error.to_string())?;
        if membership.node == FOUNDER && !initialized {
            let members = BTreeMap::from([(membership.node, self.place())]);
            raft.initialize(members).await.map_err(|error| error.to_string())?;
        } else if self.is_alone {
            raft.trigger().elect(false).await.map_err(|error| error.to_string())?;
        }
        Ok(raft)
    }

    /// Handles a request on the join lane.
    fn open(&self, incoming: Incoming, membership: Membership) {
        let (ask, Some(answer)) = (wire::decode(&incoming.body), incoming.answer) else {
            return;
        };
        match ask {
            Ok(DoorAsk::Seed(_)) => {
                let disk = self.search.said.disk;
                let told = SeedAnswer { disk, cluster: Some(membership.cluster), set: None };
                answer.answer(wire::encode(&told).into());
            }
            Ok(DoorAsk::Locate) => answer.answer(self.search.discovery.on_locate(&incoming.from)),
            // If the queue is full, the joining node retries.
            Ok(DoorAsk::Join(said)) => drop(self.visitors.try_send(Visitor { said, answer })),
            Err(error) => tracing::debug!(%error, "failed to decode a request on the join lane"),
        }
    }

    /// Builds the Raft status from openraft's metrics.
    fn seen(&self, shown: &Shown, membership: Membership) -> RaftStatus {
        let (group, log) = shown.borrow();
        let members = group.membership_config.membership();
        let voters: BTreeSet<_> = members.voter_ids().map(NodeId).collect();
        let sets = members.get_joint_config();
        let is_undecided = |id: &&NodeId| !sets.iter().all(|set| set.contains(&id.0));
        let undecided = voters.iter().filter(is_undecided).copied().collect();
        let leads = group.state.is_leader();
        let term = |id: LogId| id.committed_leader_id().term;
        // A leader may append to the log before its own vote is durable.
        let current = group.vote.leader_id.term.max(log.last_log.map_or(0, term));
        let matched = |id: &u64| {
            let replication = log.replication.as_ref()?;
            Some(replication.get(id)?.as_ref()?.index)
        };
        // A sole voter needs no acknowledgements.
        let alone = voters.len() == 1 && voters.contains(&NodeId(membership.node));
        let acked = log.last_quorum_acked.filter(|_| leads && !alone);
        let quorum_acked = acked.map(|at| {
            let now = self.clock.now().since_start;
            let acked = now.0.saturating_sub(at.elapsed().as_micros() as u64);
            Time(acked - acked % QUORUM_GRAIN)
        });
        RaftStatus {
            leader: group.current_leader.map(NodeId),
            term: current,
            is_leader_ready: leads && log.last_applied.is_some_and(|id| term(id) == current),
            quorum_acked,
            is_joint: sets.len() > 1 || *group.membership_config.log_id() > log.last_applied,
            learners: members
                .learner_ids()
                .map(|id| (NodeId(id), matched(&id).unwrap_or(0)))
                .collect(),
            voters,
            undecided,
            applied: ChangeIndex(log.last_applied.map_or(0, |id| id.index)),
        }
    }
}

type Borrowed<'a, T> = RwLockReadGuard<'a, T>;

/// Openraft's server metrics (membership, leader) and data metrics (log progress). These notify
/// only on change, whereas `Raft::metrics` notifies on every pass of openraft's loop.
struct Shown {
    group: Watcher<RaftServerMetrics<Kinds>>,
    log: Watcher<RaftDataMetrics<Kinds>>,
}

impl Shown {
    /// Borrows both. The log metrics are at least as new as the server metrics, because openraft
    /// publishes them first.
    fn borrow(
        &self,
    ) -> (Borrowed<'_, RaftServerMetrics<Kinds>>, Borrowed<'_, RaftDataMetrics<Kinds>>) {
        let group = self.group.borrow_watched();
        (group, self.log.borrow_watched())
    }

    /// The destination of proposals: `None` if the leader is unknown, and `Some(None)` if it is
    /// this node.
    fn leader(&self) -> Option<Option<Place>> {
        let group = self.group.borrow_watched();
        let leader = group.current_leader?;
        if leader == group.id {
            return Some(None);
        }
        let place = group.membership_config.membership().get_node(&leader).copied();
        place.map(Some)
    }

    /// Whether a joint configuration is committed and the step to the final one has not begun.
    fn is_half_changed(&self) -> bool {
        let (group, log) = self.borrow();
        let members = &group.membership_config;
        members.membership().get_joint_config().len() > 1 && *members.log_id() <= log.last_applied
    }
}

/// Completes a voter change that is stuck in the joint configuration, which blocks all other
/// membership changes. This happens if another leader began the change, or this one could not
/// confirm its leadership for the second step.
fn finish_change(raft: &Raft) -> JoinHandle<()> {
    let raft = raft.clone();
    tokio::spawn(async move {
        // With an empty change, openraft performs just the remaining step.
        let nobody = ChangeMembers::AddVoterIds(BTreeSet::new());
        match raft.change_membership(nobody, true).await {
            Ok(_) => tracing::info!("completed an interrupted Raft voter change"),
            Err(error) => tracing::debug!(%error, "failed to complete an interrupted Raft voter change"),
        }
    })
}

/// Transfers Raft leadership to the voter with the longest log.
///
/// Used when this node is about to stop or is no longer a voter: openraft keeps a leader that was
/// demoted by a change that another leader began, and that leader receives no heartbeats. If the
/// transfer is lost, the voters time out and elect a new leader.
async fn hand_over(raft: Raft) {
    let successor = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = |id: &u64| metrics.replication.as_ref()?.get(id).copied().flatten();
        let members = metrics.membership_config.membership();
        members.voter_ids().filter(|id| *id != metrics.id).max_by_key(matched)
    };
    let Some(successor) = successor else { return };
    match raft.trigger().transfer_leader(successor).await {
        Ok(()) => tracing::info!(successor, "transferring Raft leadership"),
        Err(error) => tracing::debug!(%error, successor, "failed to transfer Raft leadership"),
    }
}

/// Changes the Raft membership. Has no effect unless this node is the leader and no other change is
/// in progress.
fn reconfigure(raft: &Raft, change: RaftChange) -> JoinHandle<()> {
    let raft = raft.clone();
    tokio::spawn(async move {
        let changed = match change.clone() {
            RaftChange::AddLearner { node, disk, address } => {
                raft.add_learner(node.0, Place { disk, address }, false).await
            }
            RaftChange::Voters(voters) => {
                let voters = voters.into_iter().map(|node| node.0).collect();
                raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), true).await
            }
            RaftChange::Remove(node) => {
                let nodes = [node.0].into();
                raft.change_membership(ChangeMembers::RemoveNodes(nodes), true).await
            }
            RaftChange::HandOver => return hand_over(raft).await,
        };
        match changed {
            Ok(_) => tracing::info!(?change, "Raft membership changed"),
            Err(error) => tracing::debug!(%error, ?change, "failed to change Raft membership"),
        }
    })
}

/// Describes why openraft stopped.
fn fate(raft: &Raft) -> String {
    let why = match &raft.metrics().borrow_watched().running_state {
        Ok(()) => "Raft stopped without an error".to_owned(),
        Err(fatal) => fatal.to_string(),
    };
    format!("consensus on the metadata failed: {why}")
}
