//! The shard state machine: one shard's partitions, and the requests that enter the node there.
//!
//! [`Shard`] owns one state type per concern. These types never call back into the shard: they
//! return completions, which the shard dispatches. Responses are queued, and delivered at the end
//! of each input.
//!
//! Each input is handled in two steps. `on_input` passes it to its handler, which reaches a
//! partition through `with_partition`. `finish_input` then runs the work that this has unblocked.
//! The shard does no I/O: it emits effects, whose results return as later inputs.
//!
//! A publish thus takes several inputs. `Requested` routes, admits and appends it (`dispatch`,
//! `ordering`, `publish`), which emits a write and messages to the followers. `Stored` and
//! `Replicated` report their syncs. Under `fsync` durability, the last of these emits the reply.

mod auto_create;
mod batch;
mod checkpoints;
mod client_traffic;
mod command;
mod controller_loss;
mod dead_letter;
mod dedup_budget;
mod dispatch;
mod eviction;
mod follower_read;
mod forward;
mod handover;
mod integrity;
mod keepalive;
mod local;
mod ordering;
mod partitions;
mod peer_request;
mod placement;
mod publish;
mod pull;
mod pull_queues;
mod pull_state;
mod pull_turns;
mod ranges;
mod remote_watch;
mod settlement;
mod sibling;
mod storage;
mod task;
mod view;
mod watchers;

use std::sync::Arc;

use super::activity::{Activity, ActivityMeter};
use super::admission::Admission;
use super::context::{Context, ShardResources};
use super::event::{ShardEffect, ShardInput};
use super::log::Replica;
use super::options::ShardOptions;
use super::partition::Partition;
use super::replication::NodeBoot;
use super::replication::message::ReplicaMessage;
use super::replication::rate_share::RateShare;
use super::request::{ReplyTo, Response};
use super::routing::AWAITING_TOPIC_MAX;
use super::routing::forwarder::Forwarder;
use super::routing::sequencer::Sequencer;
use super::routing::topic_wait::TopicWaiters;
use super::rpc::{HOPS_MAX, Hops};
use super::status::ShardStatus;
use crate::cluster::metadata::View;
use crate::ids::{Boot, DiskId, Epoch, PartitionId, RequestId, ShardId};
use crate::state_machine::{InvariantViolation, Machine};
use crate::time::{Now, Time, WallTime};
use crate::zoo::is_planted;
use batch::Batches;
use client_traffic::ClientMeter;
use dedup_budget::DedupBudget;
pub use dedup_budget::DedupUsage;
use keepalive::Keepalive;
use local::LogWatches;
pub use partitions::Partitions;
use peer_request::InboundRequests;
use placement::Placement;
use pull_state::Pulls;
use settlement::SettleRequests;
use sibling::SiblingRequests;
use task::TaskLinks;
use watchers::Watchers;

/// The initial state and configuration of a shard.
#[derive(Debug)]
pub struct ShardSeed {
    /// The shard's index within its node.
    pub me: ShardId,
    /// The number of shards in the node.
    pub shards: u16,
    /// The node and its current boot.
    pub node: (DiskId, Boot),
    /// The shard's limits and thresholds.
    pub options: ShardOptions,
    /// Both clocks at node start. Cluster time advances from here by the monotonic clock.
    pub origin: Now,
    /// The shard's replicas recovered from disk, each with the highest epoch it has accepted.
    pub replicas: Vec<(Replica, Epoch)>,
    /// The RNG seed for the backoff jitter of forwarded requests.
    pub seed: u64,
}

/// A state machine that shares nothing with the node's other shards except the metadata view.
#[derive(Debug)]
pub struct Shard {
    placement: Placement,
    view: Arc<View>,
    partitions: Partitions,
    resources: ShardResources,
    admission: Admission,
    request_ids: RequestIds,
    topic_waiters: TopicWaiters,
    sequencer: Sequencer,
    batches: Batches,
    settle_requests: SettleRequests,
    pulls: Pulls,
    watchers: Watchers,
    log_watches: LogWatches,
    keepalive: Keepalive,
    sibling_requests: SiblingRequests,
    forwarder: Forwarder,
    inbound_requests: InboundRequests,
    tasks: TaskLinks,
    dedup_budget: DedupBudget,
    client_meter: Option<ClientMeter>,
    /// The time of the next round of probes, while the controller is lost.
    probe_at: Option<Time>,
    /// Set when a disk sync fails. The shard then ignores all inputs.
    failed: bool,
    last_input: Time,
}

/// The time of the current input, and the sink for its effects.
struct InputContext<'a> {
    now: Now,
    effects: &'a mut Vec<ShardEffect>,
}

/// The final response to a request, and its receiver.
type Completion = (ReplyTo, Response);

/// The allocator of ids for the requests that this shard tracks.
#[derive(Debug, Default)]
struct RequestIds {
    last: RequestId,
}

impl RequestIds {
    fn allocate(&mut self) -> RequestId {
        self.last = self.last.next();
        self.last
    }
}

impl Shard {
    /// Creates a shard from its state on disk. It leads no partition until a view assigns one.
    #[must_use]
    pub fn recover(init: ShardSeed) -> Self {
        let ShardSeed { me, shards, node, options, origin, replicas, seed } = init;
        let mut resources = ShardResources::new(options, origin);
        resources.transfer_slots.rate_share = RateShare::new(shards);
        Self {
            placement: Placement { shard: me, shard_count: shards, node },
            view: Arc::default(),
            partitions: Partitions::new(replicas),
            resources,
            admission: Admission::new(&options, format!("{}-{}-{}", node.0, node.1, me.0)),
            request_ids: RequestIds::default(),
            topic_waiters: TopicWaiters::default(),
            sequencer: Sequencer::default(),
            batches: Batches::default(),
            settle_requests: SettleRequests::default(),
            pulls: Pulls::default(),
            watchers: Watchers::default(),
            log_watches: LogWatches::default(),
            keepalive: Keepalive::default(),
            sibling_requests: SiblingRequests::default(),
            forwarder: Forwarder::new(seed),
            inbound_requests: InboundRequests::default(),
            tasks: TaskLinks::default(),
            dedup_budget: DedupBudget::new(),
            client_meter: None,
            probe_at: None,
            failed: false,
            last_input: origin.since_start,
        }
    }

    /// Returns the shard's index within its node.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.placement.shard
    }

    /// The cluster's feature level in the shard's view.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.view.level
    }

    /// Returns this shard's estimate of cluster time.
    #[must_use]
    pub fn cluster_time(&self, now: Now) -> WallTime {
        self.resources.clock.at(now)
    }

    /// Returns the bytes of publishes that are in the admission queue or not yet durable.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.admission.waiting_bytes() + self.resources.budget.in_flight
    }

    /// Returns the shard's partitions, for inspection.
    #[must_use]
    pub fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    /// Returns the shard's partitions, for repairs and settings.
    pub fn partitions_mut(&mut self) -> &mut Partitions {
        &mut self.partitions
    }

    /// Returns the replicas that the last input touched, for invariant checkers.
    pub fn touched(&self) -> impl Iterator<Item = &Replica> {
        self.partitions.touched().map(|partition| &partition.log.replica)
    }

    /// Returns the replica of a partition that the shard hosts, for invariant checkers.
    #[must_use]
    pub fn replica(&self, id: PartitionId) -> Option<&Replica> {
        self.partitions.get(id).map(|partition| &partition.log.replica)
    }

    /// Returns the disk id and boot of the shard's node, for invariant checkers.
    #[must_use]
    pub fn node(&self) -> (DiskId, Boot) {
        self.placement.node
    }

    /// Returns the shard's metadata view, for invariant checkers.
    #[must_use]
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns the shard's partition states, counters and memory usage.
    #[must_use]
    pub fn status(&self) -> ShardStatus {
        ShardStatus {
            view: self.view.version,
            disk: self.resources.disk,
            partitions: self.partitions.iter().map(|(_, one)| one.status(&self.view)).collect(),
            counters: self.resources.counters.clone(),
            lookups: self.forwarder.dht.lookups(),
            admission: self.admission.status(),
            in_flight_bytes: self.resources.budget.in_flight as u64,
            cached_bytes: self.resources.budget.cached as u64,
            adaptive: self.resources.adaptive_status(),
        }
    }

    /// Returns the traffic since the previous call, and the current backlogs. The shard starts
    /// counting at the first call; later calls visit only the partitions that had work to do.
    pub fn take_activity(&mut self) -> Activity {
        let partitions = &self.partitions;
        let meter = self.resources.activity.get_or_insert_with(|| {
            let mut meter = ActivityMeter::default();
            partitions.iter().for_each(|(id, _)| meter.on_changed(id));
            meter
        });
        meter.take(|id| partitions.get(id).map(|one| one.backlogs(&self.view)).unwrap_or_default())
    }

    /// Runs `work` on a partition, then updates its timer, keepalive and watchers. Returns `None`
    /// if this shard does not host the partition.
    fn with_partition<R>(
        &mut self,
        id: PartitionId,
        ctx: &mut InputContext<'_>,
        work: impl FnOnce(&mut Partition, &mut Context<'_>) -> R,
    ) -> Option<R> {
        let mut context = self.resources.context(ctx.now, ctx.effects);
        let (result, partition) = self.partitions.update(id, &mut context, work)?;
        self.tasks.set_epoch(id, partition.log.task_epoch(), &self.view, ctx.effects);
        if !self.log_watches.is_empty() {
            self.log_watches.on_change(id, Some(partition));
        }
        if partition.has_leases() {
            self.keepalive.track(id);
        }
        self.watchers.set_offline(id, partition.log.offline_error().is_some());
        for (subscription, is_available) in partition.refresh() {
            self.watchers.set_available(subscription, id, is_available, ctx.now.since_start);
        }
        Some(result)
    }

    fn on_input(&mut self, input: ShardInput, ctx: &mut InputContext<'_>) {
        match input {
            ShardInput::NewView(view) => self.on_view(view, ctx),
            ShardInput::Requested { id, request } => {
                if let Some(meter) = &mut self.client_meter {
                    meter.on_request(&request, &self.view);
                }
                self.serve(ReplyTo::Client(id), request, ctx);
            }
            ShardInput::Asked { id, from, ask } => self.on_peer_request(id, from, ask, ctx),
            ShardInput::Called { call, result } => self.on_call_done(call, result, ctx),
            ShardInput::Received { from, message } => self.on_sibling_message(from, message, ctx),
            ShardInput::Replicated { from, messages } => {
                self.on_replica_messages(from, messages, ctx);
            }
            ShardInput::LogEndsAsked { by, ask } => self.on_log_ends_request(by, &ask, ctx),
            ShardInput::Stored(writes) => {
                for (id, number) in writes {
                    self.with_partition(id, ctx, |partition, ctx| partition.on_stored(number, ctx));
                }
            }
            ShardInput::ReadDone { read, result } => self.on_read_done(read, result, ctx),
            ShardInput::Sought { read, result } => self.on_seek_done(read, result, ctx),
            ShardInput::Archived { partition, number, result } => {
                self.with_partition(partition, ctx, |partition, ctx| {
                    partition.on_archive_done(number, result, ctx);
                });
            }
            ShardInput::Timed(clock) => self.resources.clock = clock,
            ShardInput::DiskSpace(space) => self.on_disk_space(space, ctx),
            ShardInput::ControllerLost(since) => self.on_controller_lost(since, ctx),
            ShardInput::DiskFailed => self.failed = true,
            ShardInput::Woke => self.on_timer(ctx),
            ShardInput::Latencies(all) => self.resources.transfer_slots.sources.set_latencies(all),
            ShardInput::TaskDone { id, outcome } => self.on_task_done(id, outcome, ctx),
        }
    }

    /// Delivers replication messages from another node to this shard's replicas.
    fn on_replica_messages(
        &mut self,
        from: NodeBoot,
        messages: Vec<(PartitionId, ReplicaMessage)>,
        ctx: &mut InputContext<'_>,
    ) {
        for (id, message) in messages {
            if self.partitions.contains(id) {
                self.with_partition(id, ctx, |partition, ctx| {
                    partition.on_replica_message(from, message, ctx);
                });
            } else {
                self.partitions.buffer_early_message(id, from, message);
            }
        }
    }

    fn on_timer(&mut self, ctx: &mut InputContext<'_>) {
        for id in self.partitions.take_due(ctx.now.since_start) {
            self.with_partition(id, ctx, |partition, ctx| {
                partition.timer = None;
                partition.on_timer(ctx);
            });
        }
        self.probe_followers_if_due(ctx);
        self.retry_due(ctx);
        self.expire_topic_waiters(ctx);
        self.expire_pulls(ctx);
        self.expire_turns(ctx);
        self.shed_expired(ctx);
    }

    /// Runs the work that an input has queued or unblocked, until none is left.
    fn finish_input(&mut self, ctx: &mut InputContext<'_>) {
        self.drain_admission(ctx);
        self.bound_replay(ctx);
        self.bound_dedup_windows(ctx);
        self.publish_load_event(ctx);
        self.resume_dead_letters(ctx);

        // These steps feed each other. For example, the response to a dead letter settles its
        // original, which may make room for a waiting pull.
        loop {
            self.release_settlements(ctx);
            self.resume_fruitless_pulls(ctx);
            self.log_watches
                .complete(&self.partitions, &mut self.resources.context(ctx.now, ctx.effects));
            self.deliver_responses(ctx);
            // Planted bug: dead letters are batched while their originals are already settled.
            if !is_planted("buried-after-done") || self.resources.dead_letters.queued() >= 4 {
                self.publish_dead_letters(ctx);
            }
            let has_sent = self.send_range_calls(ctx);
            let has_notified = self.notify_watchers(ctx);
            let resources = &self.resources;
            if !has_sent
                && !has_notified
                && resources.responses.is_empty()
                && resources.settlements.is_empty()
                && resources.fruitless_pulls.is_empty()
                && !self.log_watches.has_ready()
            {
                break;
            }
        }

        self.keepalive.report_if_due(
            &self.partitions,
            &self.pulls,
            &mut self.watchers,
            &self.view,
            ctx,
        );
        self.partitions.evict(&mut self.resources, self.admission.waiting_bytes(), ctx.now);
    }

    /// Checks the limits on pending requests.
    fn check_requests(&self) -> Result<(), String> {
        self.sequencer.check()?;
        check_limit(
            "messages waiting for topics",
            self.topic_waiters.len(),
            AWAITING_TOPIC_MAX.normal(),
        )?;
        self.pulls.check()?;
        self.sibling_requests.check()?;
        self.settle_requests.check()?;
        self.batches.check()?;
        self.inbound_requests.check()?;
        self.tasks.check()?;
        self.log_watches.check()?;
        self.forwarder.check()
    }
}

impl Machine for Shard {
    type Input = ShardInput;
    type Effect = ShardEffect;

    fn handle(&mut self, now: Now, input: ShardInput, effects: &mut Vec<ShardEffect>) {
        if self.failed {
            return;
        }
        self.partitions.clear_touched();

        // A late timer shows that this shard is itself delayed. That raises the stall limit, so
        // that followers are not blamed for the delay (rule P4c).
        let due = self.partitions.wakeup();
        let at = now.since_start;
        if let Some(due) = due.filter(|due| (Time(1)..at).contains(due)) {
            let delay = at.since(due.max(self.last_input));
            self.resources.transfer_slots.stall_limit.on_delay(delay, at);
        }
        self.last_input = at;

        let mut ctx = InputContext { now, effects };
        self.on_input(input, &mut ctx);
        self.finish_input(&mut ctx);
    }

    fn wakeup(&self) -> Option<Time> {
        if self.failed {
            return None;
        }
        let wakeups = [
            self.topic_waiters.wakeup(),
            self.pulls.wakeup(),
            self.forwarder.wakeup(),
            self.admission.wakeup(),
            self.partitions.wakeup(),
            self.keepalive.wakeup(),
            self.log_watches.wakeup(),
            self.probe_at,
        ];
        wakeups.into_iter().flatten().min()
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        let violation = |detail| InvariantViolation { invariant: "BoundsHold", detail };
        self.partitions.touched().try_for_each(Partition::check).map_err(violation)?;
        self.check_requests().map_err(violation)?;
        if let Some(Hops { left, taken }) = self.inbound_requests.miscounted_hops() {
            let detail = format!(
                "a forwarded request has taken {taken} hops and may take {left} more, but the two \
                 must add up to {HOPS_MAX}"
            );
            return Err(InvariantViolation { invariant: "HopBound", detail });
        }
        self.admission.check().map_err(violation)?;
        self.watchers.check().map_err(violation)
    }
}

fn check_limit(name: &str, len: usize, limit: usize) -> Result<(), String> {
    if len > limit { Err(format!("{len} {name}, the limit is {limit}")) } else { Ok(()) }
}
