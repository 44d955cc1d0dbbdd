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
use sprawl_core::cluster::bootstrap::{SeedRequest, SeedResponse};
use sprawl_core::cluster::consensus::{RaftChange, RaftStatus};
use sprawl_core::cluster::message::JoinError;
use sprawl_core::ids::{ChangeIndex, NodeId};
use sprawl_core::testing::raft_model::{RaftEvent, Recovered};
use sprawl_core::time::Time;
use sprawl_core::wire;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::bootstrap::{BOOTSTRAP_NODE_ID, Joiner, wait_for_refusal};
use super::events::EventReporter;
use super::log::{LogStore, MetadataWriter};
use super::network::ClientFactory;
use super::proposals::Proposals;
use super::rpc_server::RpcServer;
use super::state_machine::MetadataStateMachine;
use super::stored::Membership;
use super::ticks::Ticks;
use super::tie_breaker::TieBreaker;
use super::type_config::{LogId, RaftNode, TypeConfig};
use super::watch::Watcher;
use super::{
    AppliedState, BadMetadata, BootstrapConfig, CHANGES_MAX, JOIN_REQUESTS_MAX, PROPOSALS_MAX,
    PendingJoin, Raft, RaftHandle, StoredState, stored, type_config,
};
use crate::call::{ExitReason, halt};
use crate::clock::Clock;
use crate::halt::HaltCause;
use crate::join::JoinRequest;
use crate::peer::{Inbound, Incoming, Lane, Network};
use crate::storage::Cell;
use crate::sync::watch::{WatchReceiver, WatchSender};
use crate::writer::WriterHandle;

/// Timeout of the request that a moved node sends to its previous address.
const PREVIOUS_ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Granularity, in microseconds, to which the time of the last quorum acknowledgement is rounded.
/// Rounding avoids sending the control loop a new status for every acknowledgement, and is still
/// far more precise than needed.
const QUORUM_ACK_GRANULARITY: u64 = 50_000;

/// The network, and the inbound lanes that the Raft member serves.
pub(crate) struct RaftLanes<N> {
    network: N,
    join_lane: mpsc::Receiver<Incoming>,
    requests: mpsc::Receiver<Incoming>,
    snapshot_chunks: mpsc::Receiver<Incoming>,
}

impl<N> RaftLanes<N> {
    pub(crate) fn new(network: N, inbound: &mut Inbound) -> Self {
        Self {
            network,
            join_lane: inbound.lane(Lane::Join),
            requests: inbound.lane(Lane::Raft),
            snapshot_chunks: inbound.lane(Lane::Snapshot),
        }
    }
}

/// This node's member of the metadata Raft group.
pub(crate) struct RaftMember<N, C> {
    membership: Option<Membership>,
    /// Whether this node is the only voter, and so can elect itself immediately.
    is_alone: bool,
    /// The node's last registered address, if it differs from the current one.
    moved_from: Option<SocketAddr>,
    /// Whether the committed metadata on disk lists any nodes.
    knows_others: bool,
    bootstrap: BootstrapConfig,
    clock: C,
    log: LogStore,
    metadata: MetadataStateMachine,
    writer: MetadataWriter,
    events: EventReporter,
    /// The Raft state found on disk at the start, for the observer.
    recovered: Recovered,
    lanes: RaftLanes<N>,
    proposals: Proposals,
    changes: mpsc::Receiver<RaftChange>,
    join_requests: mpsc::Sender<PendingJoin>,
    status: WatchSender<RaftStatus>,
    wait_reason: WatchSender<Option<String>>,
    stop: WatchSender<Option<ExitReason>>,
    stopped: WatchReceiver<Option<ExitReason>>,
}

/// The member's clock, its access to the disk, and the reporter of its events.
pub(crate) struct MemberIo<C> {
    pub(crate) clock: C,
    pub(crate) writer: WriterHandle,
    pub(crate) events: EventReporter,
}

impl<N: Network, C: Clock> RaftMember<N, C> {
    /// Creates the member from its stored state, along with the control loop's handle to it.
    pub(crate) fn new(
        mut stored: StoredState,
        applied: AppliedState,
        bootstrap: BootstrapConfig,
        lanes: RaftLanes<N>,
        MemberIo { clock, writer, events }: MemberIo<C>,
        stop: WatchSender<Option<ExitReason>>,
    ) -> Result<(Self, RaftHandle), BadMetadata> {
        // Bounded by the changes that the disk can commit while the control loop is busy.
        let (decide, decisions) = mpsc::unbounded_channel();
        let (propose, proposed) = mpsc::channel(PROPOSALS_MAX.get());
        let (change, changes) = mpsc::channel(CHANGES_MAX);
        let (join_sender, join_requests) = mpsc::channel(JOIN_REQUESTS_MAX.get());
        let membership = stored.membership;
        let all = stored.apply_all()?;
        let is_alone = membership.is_some_and(|me| all.voters().eq([me.node]));
        let disk = MetadataWriter::new(writer);
        let registration = &bootstrap.registration;
        // The stored commit index lags, so the last registration may lie beyond it.
        let registered_at = all.view.nodes.get(&registration.disk).map(|node| node.address);
        let moved_from = registered_at.filter(|address| *address != registration.address);
        let knows_others = !applied.view.nodes.is_empty();
        let recovered = events.recovered(&stored);
        let snapshot = stored.snapshot.take();
        let log = LogStore::new(&mut stored, disk.clone(), events.clone());
        let version = ChangeIndex(applied.view.log_index());
        let metadata =
            MetadataStateMachine::new(applied, snapshot, decide, disk.clone(), events.clone());
        let status = WatchSender::new(RaftStatus { applied: version, ..RaftStatus::default() });
        let wait_reason = WatchSender::new(Some("the node has just started".to_owned()));
        let group = RaftHandle {
            proposals: propose,
            changes: change,
            decisions,
            join_requests,
            status: status.subscribe(),
            wait_reason: wait_reason.subscribe(),
        };
        let member = Self {
            membership,
            is_alone,
            moved_from,
            knows_others,
            bootstrap,
            clock,
            log,
            metadata,
            writer: disk,
            events,
            recovered,
            lanes,
            proposals: Proposals::new(proposed),
            changes,
            join_requests: join_sender,
            status,
            wait_reason,
            stopped: stop.subscribe(),
            stop,
        };
        Ok((member, group))
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        if let Err(why) = self.run_raft().await
            // An earlier reason, such as a disk failure, takes precedence.
            && halt(&self.stop, why.clone())
        {
            tracing::error!(why = why.to_string(), "halting the node");
        }
    }

    async fn run_raft(&mut self) -> Result<(), HaltCause> {
        let mut stopped = self.stop.subscribe();
        let membership = tokio::select! {
            biased;
            // Joining can wait forever, so it is cancelled on stop. The later steps are not
            // cancelled: openraft must be shut down, or tasks that wait for it would hang.
            _ = stopped.wait_for(Option::is_some) => return Ok(()),
            membership = self.ensure_cluster() => membership?,
        };
        let refusal = self.refusal(membership);
        tokio::pin!(refusal);
        let tie_breaker = TieBreaker::default();
        let raft = self.start(membership, tie_breaker.clone()).await?;
        self.wait_reason.set(None);
        let mut metrics =
            MetricsWatchers { group: raft.server_metrics(), log: raft.data_metrics() };
        let mut rpc_server = RpcServer::new(raft.clone(), self.events.clone(), tie_breaker);
        let mut changing: Option<JoinHandle<()>> = None;
        let mut resigned = 0;
        let mut outcome = Ok(());
        let mut ticks = Ticks::default();
        loop {
            let status = self.current_status(&metrics, membership);
            let is_changing = changing.as_ref().is_some_and(|change| !change.is_finished());
            if status.is_leader_ready && !is_changing && metrics.is_in_joint_config() {
                changing = Some(finish_change(&raft));
            }
            let is_voter = status.voters.contains(&NodeId(membership.node));
            if status.is_leader_ready && !status.is_joint && !is_voter && resigned < status.term {
                resigned = status.term;
                tokio::spawn(transfer_leadership(raft.clone()));
            }
            raft.runtime_config().tick(ticks.are_needed(&status));
            let leader = metrics.leader();
            self.status.set(status);
            tokio::select! {
                biased;
                _ = self.stopped.wait_for(Option::is_some) => break,
                () = ticks.wait_for_expiry() => {}
                Some(incoming) = self.lanes.requests.recv() => {
                    rpc_server
                        .on_request(incoming)
                        .into_iter()
                        .for_each(|leader| ticks.on_leader_message(leader));
                }
                Some(incoming) = self.lanes.snapshot_chunks.recv() => {
                    rpc_server.on_snapshot_message(incoming);
                }
                Some(incoming) = self.lanes.join_lane.recv() => {
                    self.on_join_request(incoming, membership);
                }
                Some(proposal) = self.proposals.next(), if leader.is_some() => {
                    if let Some(leader) = leader {
                        self.proposals.submit(proposal, leader, &raft, &self.lanes.network);
                    }
                }
                Some(change) = self.changes.recv() => changing = Some(reconfigure(&raft, change)),
                why = &mut refusal => {
                    outcome = Err(why.into());
                    break;
                }
                changed = metrics.group.changed() => changed.map_err(|_| failure_reason(&raft))?,
                changed = metrics.log.changed() => changed.map_err(|_| failure_reason(&raft))?,
            }
        }
        raft.shutdown().await.map_err(lifecycle_error)?;
        self.metadata.close();
        outcome
    }

    /// Returns a future that resolves with the reason if the cluster refuses this boot. Only a node
    /// that knows no members, and so must ask its seeds, needs this check; on other nodes the
    /// future never resolves.
    fn refusal(&self, membership: Membership) -> impl Future<Output = JoinError> + use<N, C> {
        let needs_seeds =
            self.membership.is_some() && !self.knows_others && membership.node != BOOTSTRAP_NODE_ID;
        let BootstrapConfig { registration, seeds, .. } = self.bootstrap.clone();
        let network = self.lanes.network.clone();
        async move {
            match needs_seeds {
                true => wait_for_refusal(network, registration, seeds).await,
                false => std::future::pending().await,
            }
        }
    }

    /// Returns the stored cluster membership, or else bootstraps or joins a cluster and stores it.
    async fn ensure_cluster(&mut self) -> Result<Membership, HaltCause> {
        let membership = match self.membership {
            Some(membership) => membership,
            None => {
                let BootstrapConfig {
                    registration, seeds, force_bootstrap, new_cluster_id, ..
                } = self.bootstrap.clone();
                let joiner = Joiner {
                    network: &self.lanes.network,
                    join_lane: &mut self.lanes.join_lane,
                    registration,
                    seeds,
                    force_bootstrap,
                    new_cluster_id,
                    wait_reason: &self.wait_reason,
                };
                let membership = joiner.run().await?;
                let cell = stored::write_cell(Cell::Membership, &membership);
                self.writer.sync(vec![cell]).await.map_err(lifecycle_error)?;
                membership
            }
        };
        self.lanes.network.belong(membership.cluster);
        self.check_previous_address().await?;
        Ok(membership)
    }

    /// Fails if this node was started from a copy of a data directory whose original still runs at
    /// the registered address.
    ///
    /// A copy could cast its original's Raft vote, and if the original is the sole voter, no other
    /// node would refuse the copy. A node whose address has changed therefore checks its previous
    /// address itself.
    async fn check_previous_address(&self) -> Result<(), HaltCause> {
        let Some(address) = self.moved_from else {
            return Ok(());
        };
        let disk = self.bootstrap.registration.disk;
        let request = Bytes::from(wire::encode(&JoinRequest::Seed(SeedRequest { disk })));
        let result = self
            .lanes
            .network
            .call((address, disk), Lane::Join, request, PREVIOUS_ADDRESS_TIMEOUT)
            .await;
        match result {
            Ok(_) => Err(JoinError::Copied(address).into()),
            Err(error) => {
                tracing::info!(%address, %error, "node address changed; no response at the \
                     previous address");
                Ok(())
            }
        }
    }

    fn raft_node(&self) -> RaftNode {
        RaftNode {
            disk: self.bootstrap.registration.disk,
            address: self.bootstrap.registration.address,
        }
    }

    async fn start(
        &mut self,
        membership: Membership,
        tie_breaker: TieBreaker,
    ) -> Result<Raft, HaltCause> {
        self.events.set_member_id(membership.node);
        let recovered = std::mem::take(&mut self.recovered);
        self.events.emit(|| RaftEvent::Started);
        self.events.emit(|| RaftEvent::Recovered(recovered));
        let config = type_config::config(self.bootstrap.snapshot_entries)
            .validate()
            .map_err(lifecycle_error)?;
        let log = self.log.clone();
        let metadata = self.metadata.clone();
        let network_factory = ClientFactory { network: self.lanes.network.clone(), tie_breaker };
        let raft = Raft::new(membership.node, Arc::new(config), network_factory, log, metadata);
        let raft = raft.await.map_err(lifecycle_error)?;
        let initialized = raft.is_initialized().await.map_err(lifecycle_error)?;
        if membership.node == BOOTSTRAP_NODE_ID && !initialized {
            let members = BTreeMap::from([(membership.node, self.raft_node())]);
            raft.initialize(members).await.map_err(lifecycle_error)?;
        } else if self.is_alone {
            raft.trigger().elect(false).await.map_err(lifecycle_error)?;
        }
        Ok(raft)
    }

    /// Handles a request on the join lane.
    fn on_join_request(&self, incoming: Incoming, membership: Membership) {
        let (request, Some(answer)) = (wire::decode(&incoming.body), incoming.answer) else {
            return;
        };
        match request {
            Ok(JoinRequest::Seed(_)) => {
                let disk = self.bootstrap.registration.disk;
                let response = SeedResponse { disk, cluster: Some(membership.cluster), set: None };
                answer.answer(wire::encode(&response).into());
            }
            Ok(JoinRequest::Locate) => {
                answer.answer(self.bootstrap.discovery.on_locate(&incoming.from))
            }
            // If the queue is full, the joining node retries.
            Ok(JoinRequest::Join(registration)) => {
                drop(self.join_requests.try_send(PendingJoin { registration, responder: answer }))
            }
            Err(error) => tracing::debug!(%error, "failed to decode a request on the join lane"),
        }
    }

    /// Builds the Raft status from openraft's metrics.
    fn current_status(&self, metrics: &MetricsWatchers, membership: Membership) -> RaftStatus {
        let (group, log) = metrics.borrow();
        let members = group.membership_config.membership();
        let voters: BTreeSet<_> = members.voter_ids().map(NodeId).collect();
        let sets = members.get_joint_config();
        let is_undecided = |id: &&NodeId| !sets.iter().all(|set| set.contains(&id.0));
        let undecided = voters.iter().filter(is_undecided).copied().collect();
        let is_leader = group.state.is_leader();
        let term = |id: LogId| id.committed_leader_id().term;
        // A leader may append to the log before its own vote is durable.
        let current = group.vote.leader_id.term.max(log.last_log.map_or(0, term));
        let matched = |id: &u64| {
            let replication = log.replication.as_ref()?;
            Some(replication.get(id)?.as_ref()?.index)
        };
        // A sole voter needs no acknowledgements.
        let alone = voters.len() == 1 && voters.contains(&NodeId(membership.node));
        let acked = if is_leader && !alone { log.last_quorum_acked } else { None };
        let quorum_acked = acked.map(|at| {
            let now = self.clock.now().since_start;
            let acked = now.0.saturating_sub(at.elapsed().as_micros() as u64);
            Time(acked - acked % QUORUM_ACK_GRANULARITY)
        });
        RaftStatus {
            leader: group.current_leader.map(NodeId),
            term: current,
            is_leader_ready: is_leader && log.last_applied.is_some_and(|id| term(id) == current),
            quorum_acked,
            is_joint: sets.len() > 1 || *group.membership_config.log_id() > log.last_applied,
            learners: members
                .non_write_voter_ids()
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
struct MetricsWatchers {
    group: Watcher<RaftServerMetrics<TypeConfig>>,
    log: Watcher<RaftDataMetrics<TypeConfig>>,
}

impl MetricsWatchers {
    /// Borrows the server metrics and the log metrics. The log metrics are at least as new, because
    /// openraft publishes them first.
    fn borrow(
        &self,
    ) -> (Borrowed<'_, RaftServerMetrics<TypeConfig>>, Borrowed<'_, RaftDataMetrics<TypeConfig>>)
    {
        let group = self.group.borrow_watched();
        (group, self.log.borrow_watched())
    }

    /// The destination of proposals: `None` if the leader is unknown, and `Some(None)` if it is
    /// this node.
    fn leader(&self) -> Option<Option<RaftNode>> {
        let group = self.group.borrow_watched();
        let leader = group.current_leader?;
        if leader == group.id {
            return Some(None);
        }
        let node = group.membership_config.membership().get_node(&leader).copied();
        node.map(Some)
    }

    /// Whether a joint configuration is committed and the step to the final one has not begun.
    fn is_in_joint_config(&self) -> bool {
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
        let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
        match raft.change_membership(no_change, true).await {
            Ok(_) => tracing::info!("completed an interrupted Raft voter change"),
            Err(error) => {
                tracing::debug!(%error, "failed to complete an interrupted Raft voter change")
            }
        }
    })
}

/// Transfers Raft leadership to the voter with the longest log.
///
/// Used when this node is about to stop or is no longer a voter: openraft keeps a leader that was
/// demoted by a change that another leader began, and that leader receives no heartbeats. If the
/// transfer is lost, the voters time out and elect a new leader.
async fn transfer_leadership(raft: Raft) {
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
                raft.add_learner(node.0, RaftNode { disk, address }, false).await
            }
            RaftChange::Voters(voters) => {
                let voters = voters.into_iter().map(|node| node.0).collect();
                raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), true).await
            }
            RaftChange::Remove(node) => {
                let nodes = [node.0].into();
                raft.change_membership(ChangeMembers::RemoveNodes(nodes), true).await
            }
            RaftChange::HandOver => return transfer_leadership(raft).await,
        };
        match changed {
            Ok(_) => tracing::info!(?change, "Raft membership changed"),
            Err(error) => tracing::debug!(%error, ?change, "failed to change Raft membership"),
        }
    })
}

/// Describes why openraft stopped.
fn failure_reason(raft: &Raft) -> HaltCause {
    let why = match &raft.metrics().borrow_watched().running_state {
        Ok(()) => "Raft stopped without an error".to_owned(),
        Err(fatal) => fatal.to_string(),
    };
    HaltCause::ConsensusFailed(why)
}

fn lifecycle_error(error: impl ToString) -> HaltCause {
    HaltCause::RaftLifecycle(error.to_string())
}
