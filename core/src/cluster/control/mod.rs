//! The control state machine of a node. It registers this boot, proposes admin requests to the
//! metadata log, publishes each new view to the shards, and runs the controller while the node is
//! the Raft leader.

mod admin;
mod creation;
mod expiry;
mod heartbeat;
mod registration;
mod replicas;
mod resize;
mod shutdown;
mod start_offsets;
mod subscribe;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use admin::{
    CHANGE_WAIT, CHANGES_MAX, CREATIONS_MAX, DEFERRED_REQUESTS_MAX, SUBSCRIBE_WAIT, SUBSCRIBES_MAX,
};
pub use heartbeat::HEARTBEAT_INTERVAL;
pub use shutdown::HANDOVER_TIMEOUT;

use super::boot_history::BootHistory;
use super::controller::{Controller, is_registered};
use super::creation::CreationPolicy;
use super::event::{ControlEffect, ControlInput, ControlResponse};
use super::liveness::LivenessMap;
use super::message::ControlMessage;
use super::metadata::{Change, Registration, View};
use super::time::{ClusterClock, VoterClocks};
use crate::error::Refused;
use crate::ids::{Boot, ClusterId, DiskId, RequestId, SubscriptionId, TopicName};
use crate::state_machine::{DiskSpace, InvariantViolation, Machine};
use crate::time::{Now, Time, WallTime};
use admin::{PendingChange, ReceivedRequest, reject};
use creation::propose_default_topic;
use registration::PendingRegistration;
use replicas::ReplicaRequests;
use shutdown::ControlledShutdown;
use start_offsets::{CommittedStarts, REMOTE_WAITERS_MAX, RemoteWaiter};
use subscribe::PendingSubscribe;

/// The retry interval for proposing a topic that was requested and does not exist yet.
const CREATE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The initial state of a control machine.
#[derive(Debug)]
pub struct ControlInit {
    /// The registration of this node and boot.
    pub said: Registration,
    /// The id of the cluster to bootstrap; `None` if the node joins a cluster or already belongs to
    /// one.
    pub founds: Option<ClusterId>,
    /// The metadata recovered from disk.
    pub view: Arc<View>,
    /// The monotonic and wall clocks at startup.
    pub origin: Now,
    /// The newest timestamp stored on the disk, which is a lower bound on cluster time.
    pub newest: WallTime,
}

/// The control state machine.
///
/// Invariants, checked by `check`: (1) the metadata view's invariants hold; (2) pending requests
/// and the controller's state are within their limits.
#[derive(Debug)]
pub struct Control {
    registration: Registration,
    history: BootHistory,
    bootstrap_cluster: Option<ClusterId>,
    view: Arc<View>,
    controller: Controller,
    joining: PendingRegistration,
    liveness: Arc<LivenessMap>,
    /// The time of the next tick; `None` on an idle single node.
    tick_at: Option<Time>,
    /// The time of the next heartbeat.
    heartbeat_at: Time,
    /// The time of the next correction of cluster time.
    correct_at: Time,
    /// The last time at which a voter reported being the active controller.
    controller_seen_at: Option<Time>,
    /// The last tick at which this node was the active controller.
    controlled_at: Time,
    /// Whether the shards were last told that the controller is lost.
    is_controller_lost: bool,
    space: DiskSpace,
    /// Whether a full disk still has room for the changes that consumers need (rule X2).
    has_reserve: bool,
    policy: CreationPolicy,
    failed: bool,
    /// Requests that wait for this boot's registration, in arrival order.
    deferred: VecDeque<ReceivedRequest>,
    /// Topics that were requested and do not exist yet, each with the time of its next proposal.
    creating: BTreeMap<TopicName, Time>,
    pending_subscribes: BTreeMap<RequestId, PendingSubscribe>,
    deadlines: BTreeSet<(Time, RequestId)>,
    /// The partitions that have committed each subscription's start offset.
    committed_starts: CommittedStarts,
    /// Other nodes that wait for start offsets to be committed.
    remote_waiters: BTreeMap<(SubscriptionId, DiskId), RemoteWaiter>,
    pending_changes: BTreeMap<RequestId, PendingChange>,
    replicas: ReplicaRequests,
    /// The controlled shutdown, if one is in progress.
    shutdown: Option<ControlledShutdown>,
    clock: ClusterClock,
    clocks: VoterClocks,
    /// The last use of each subscription on this node during this boot.
    last_used: BTreeMap<SubscriptionId, WallTime>,
    /// The time of the next sweep for expired subscriptions.
    sweep_at: Option<Time>,
    /// The time of this node's first expiry sweep since it last became the active controller. The
    /// grace period before it deletes subscriptions starts then.
    expiring_since: Option<WallTime>,
    /// The number of messages from other nodes that were invalid or stale.
    ignored: u64,
    /// The time of the current input.
    now: Time,
}

impl Control {
    /// Creates a control machine from the state on disk. It starts registering when first woken.
    #[must_use]
    pub fn recover(init: ControlInit) -> Self {
        let ControlInit { said: registration, founds: bootstrap_cluster, view, origin, newest } =
            init;
        let mut controller = Controller::new(registration.disk);
        controller.on_view(&view, origin);
        Self {
            registration,
            history: BootHistory::default(),
            bootstrap_cluster,
            view,
            controller,
            joining: PendingRegistration::default(),
            liveness: Arc::default(),
            tick_at: Some(Time(0)),
            heartbeat_at: Time(0),
            correct_at: Time(0),
            controller_seen_at: None,
            controlled_at: Time(0),
            is_controller_lost: false,
            space: DiskSpace::Free,
            has_reserve: false,
            policy: CreationPolicy::default(),
            failed: false,
            deferred: VecDeque::new(),
            creating: BTreeMap::new(),
            pending_subscribes: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            committed_starts: CommittedStarts::default(),
            remote_waiters: BTreeMap::new(),
            pending_changes: BTreeMap::new(),
            replicas: ReplicaRequests::default(),
            shutdown: None,
            clock: ClusterClock::new(origin),
            clocks: VoterClocks::after(newest),
            last_used: BTreeMap::new(),
            sweep_at: None,
            expiring_since: None,
            ignored: 0,
            now: origin.since_start,
        }
    }

    /// Switches to a newer view, which results from one change or from a snapshot.
    fn set_view(&mut self, view: Arc<View>, now: Now, effects: &mut Vec<ControlEffect>) {
        assert!(view.version >= self.view.version, "the metadata version must not decrease");
        // Most changes concern partitions, and must not cost a pass over the nodes.
        if !view.nodes.ptr_eq(&self.view.nodes) {
            self.controller.on_view(&view, now);
        }
        let awaited_level = self.registered() && !self.has_usable_level();
        self.view = view;
        self.halt_if_superseded(effects);
        if awaited_level && self.is_serving() {
            self.propose_wanted_topics(effects);
        }
        self.try_start(now, effects);
        self.publish_view(effects);
        self.complete_joins(now, effects);
    }

    /// Publishes the view. The shards get it only if it cannot make them serve too early.
    fn publish_view(&self, effects: &mut Vec<ControlEffect>) {
        let view = self.view.clone();
        let awaits_time = is_registered(&view, &self.registration) && !self.registered();
        let waits = awaits_time || !self.has_usable_level();
        effects.push(if waits {
            ControlEffect::PublishNodes(view)
        } else {
            ControlEffect::PublishView(view)
        });
    }

    /// Advances the pending requests after the view has changed.
    fn after_view_change(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        self.schedule_sweep();
        self.advance_shutdown(now, effects);
        self.complete_subscribes(effects);
        self.query_starts(now, effects);
        if self.registered() {
            self.serve_deferred(now, effects);
        }
    }

    /// Starts serving if this boot is registered and was only waiting for cluster time.
    fn start_if_time_known(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.try_start(now, effects) {
            self.publish_view(effects);
            self.after_view_change(now, effects);
        }
    }

    /// Installs a metadata snapshot, which skips over individual changes. Clients waiting for a
    /// skipped change get an unknown outcome at their deadline.
    fn on_snapshot_installed(
        &mut self,
        view: Arc<View>,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        self.set_view(view, now, effects);
        let view = &self.view;
        self.creating.retain(|name, _| !view.topics.contains_key(name));
        self.committed_starts.retain(view);
        self.last_used.retain(|id, _| view.subscriptions.contains_key(id));
        self.after_view_change(now, effects);
    }

    fn on_change_committed(
        &mut self,
        change: &Change,
        view: Arc<View>,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        if let Change::DeleteTopic { name, .. } = change {
            self.committed_starts.remove_deleted(name, &self.view, &view);
        }
        self.set_view(view, now, effects);
        if let Change::CreateTopic { name, .. } = change {
            self.creating.remove(name);
        }
        if let Change::Unsubscribe { id, .. } = change
            && !self.view.subscriptions.contains_key(id)
        {
            self.committed_starts.remove(id);
            self.last_used.remove(id);
        }
        if let Change::ConfigureGroup { id, .. } = change {
            self.committed_starts.retain_consumed(id, &self.view);
        }
        if let Change::Mirrored(mirrored) = change
            && let Some(Change::ConfigureGroup { id, .. }) = mirrored.open()
        {
            self.committed_starts.retain_consumed(&id, &self.view);
        }
        let completed = self.pending_changes.extract_if(.., |_, waiting| waiting.change == *change);
        for (id, pending) in completed.collect::<Vec<_>>() {
            let response = self.outcome(&pending.change);
            if response == ControlResponse::Done
                && let Some(change) = self.creation_correction(&pending)
            {
                effects.push(ControlEffect::Propose(change.clone()));
                self.pending_changes.insert(id, PendingChange { change, ..pending });
                continue;
            }
            self.deadlines.remove(&(pending.deadline, id));
            effects.push(ControlEffect::Reply { id, response });
        }
        self.after_view_change(now, effects);
    }

    fn on_message(
        &mut self,
        from: DiskId,
        boot: Boot,
        message: ControlMessage,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        match message {
            ControlMessage::Heartbeat(heartbeat) => {
                self.on_heartbeat(from, boot, &heartbeat, now, effects)
            }
            ControlMessage::HeartbeatResponse(answer) => {
                self.on_heartbeat_response(from, &answer, now, effects);
            }
            ControlMessage::Join(attempt) => {
                self.on_join_request(from, boot, *attempt, now, effects);
            }
            ControlMessage::JoinResponse { disk, boot, response } => {
                self.on_join_response(disk, boot, response, now, effects);
            }
            ControlMessage::StartsQuery(request) => {
                self.on_starts_request(from, request, now, effects)
            }
            ControlMessage::StartsCommitted(begun) => self.on_starts_response(begun, now, effects),
            ControlMessage::LogEndsQuery(ask) => self.on_log_ends_request(from, ask, effects),
            ControlMessage::LogEnds(ends) => self.on_log_ends_response(from, ends, now, effects),
            ControlMessage::ReplicaReport(report) => self.on_replica_report(from, &report),
            ControlMessage::Shutdown => self.controller.on_shutdown_announced(from, boot, now),
            ControlMessage::Rebalance => self.controller.failover().rebalance(),
        }
    }

    /// Returns the cluster's feature level, as far as this node knows it.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.view.level
    }

    /// Runs the periodic work. Messages that arrived earlier have been handled by now.
    fn tick(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        self.halt_if_superseded(effects);
        self.correct_time(now, effects);
        self.start_if_time_known(now, effects);
        self.send_heartbeats(now, effects);
        self.report_controller_loss(now, effects);
        self.try_register(now, effects);
        let time = self.clock.at(now);
        self.controller.decide(&self.view, now, time, effects);
        self.retry_reports(now, effects);
        self.advance_shutdown(now, effects);
        if self.is_serving() {
            for (name, retry_at) in &mut self.creating {
                if *retry_at <= now.since_start {
                    *retry_at = now.since_start + CREATE_RETRY_INTERVAL;
                    effects.push(propose_default_topic(name.clone(), &self.view));
                }
            }
        }
        self.tick_at = self.tick_interval().map(|interval| now.since_start + interval);
    }

    /// Schedules a tick if one is needed and none is scheduled.
    fn ensure_tick_scheduled(&mut self) {
        if self.tick_at.is_none() && self.tick_interval().is_some() {
            self.tick_at = Some(self.now);
        }
    }

    fn on_wake(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        if self.tick_at.is_some_and(|at| at <= now.since_start) {
            self.tick(now, effects);
        }
        let is_late = |deferred: &mut ReceivedRequest| deferred.deadline() <= now.since_start;
        while let Some(ReceivedRequest { id, .. }) = self.deferred.pop_front_if(is_late) {
            reject(id, Refused::NotReady, effects);
        }
        while let Some(&(deadline, id)) = self.deadlines.first() {
            if deadline > now.since_start {
                break;
            }
            self.deadlines.pop_first();
            self.pending_subscribes.remove(&id);
            self.pending_changes.remove(&id);
            effects.push(ControlEffect::Reply { id, response: ControlResponse::Unknown });
        }
        self.query_starts(now, effects);
        self.advance_shutdown(now, effects);
        self.propose_isr_changes(now, effects);
        if self.sweep_at.is_some_and(|at| at <= now.since_start) {
            self.sweep(now, effects);
        }
    }
}

impl Machine for Control {
    type Input = ControlInput;
    type Effect = ControlEffect;

    fn handle(&mut self, now: Now, input: ControlInput, effects: &mut Vec<ControlEffect>) {
        if self.failed {
            return;
        }
        crate::zoo::sit(self.registration.disk.0);
        self.now = now.since_start;
        if let Some(at) = self.tick_at {
            self.controller.on_late_wake(now.since_start.since(at), now);
        }
        match input {
            ControlInput::Requested { id, request } => self.on_request(id, request, now, effects),
            ControlInput::Decided { index, change, view } => {
                assert_eq!(
                    index, view.version,
                    "the view must be the result of the committed change"
                );
                self.on_change_committed(&change, view, now, effects);
            }
            ControlInput::Installed { view } => self.on_snapshot_installed(view, now, effects),
            ControlInput::Raft(status) => {
                let known = self.controller.status();
                let leads = status.leader.is_some();
                let is_new = leads && (known.term, known.leader) != (status.term, status.leader);
                self.controller.on_raft_status(status, &self.view, now);
                if is_new {
                    self.requeue_proposals();
                }
                self.tick(now, effects);
            }
            ControlInput::Received { from: (disk, boot), message } => {
                self.on_message(disk, boot, message, now, effects)
            }
            ControlInput::Liveness(liveness) => self.liveness = liveness,
            ControlInput::Reported { from: _, report } => {
                self.on_shard_report(report, now, effects)
            }
            ControlInput::DiskSpace(space) => {
                self.space = space;
                self.controller.set_disk_full(space == DiskSpace::Full);
            }
            ControlInput::DiskFailed => self.failed = true,
            ControlInput::Woke => self.on_wake(now, effects),
        }
        self.ensure_tick_scheduled();
    }

    fn wakeup(&self) -> Option<Time> {
        if self.failed {
            return None;
        }
        let deadline = self.deadlines.first().map(|&(deadline, _)| deadline);
        let deferred = self.deferred.front().map(ReceivedRequest::deadline);
        let ask = self.next_start_query_at();
        let adjust = self.replicas.wakeup();
        let next =
            [deadline, deferred, ask, adjust, self.sweep_at, self.tick_at, self.shutdown_wakeup()];
        next.into_iter().flatten().min()
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        let violation = |detail| InvariantViolation { invariant: "BoundsHold", detail };
        self.controller.check().map_err(violation)?;
        let bounds = [
            ("pending subscribe requests", self.pending_subscribes.len(), SUBSCRIBES_MAX.normal()),
            ("pending topic creations", self.creating.len(), CREATIONS_MAX.normal()),
            (
                "requests waiting for registration",
                self.deferred.len(),
                DEFERRED_REQUESTS_MAX.normal(),
            ),
            (
                "nodes waiting for start offsets",
                self.remote_waiters.len(),
                REMOTE_WAITERS_MAX.normal(),
            ),
            ("pending metadata changes", self.pending_changes.len(), CHANGES_MAX.normal()),
            (
                "deadlines",
                self.deadlines.len(),
                self.pending_subscribes.len() + self.pending_changes.len(),
            ),
        ];
        match bounds.iter().find(|(_, len, max)| len > max) {
            Some((what, len, max)) => Err(violation(format!("{len} {what}; the limit is {max}"))),
            None => Ok(()),
        }
    }
}
