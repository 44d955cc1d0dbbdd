//! The main loop of a cluster run: starts the machines, injects the faults, heals them, and runs
//! the final checks.

use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Handle;

use super::backups::BackupWorkload;
use super::connectors::ConnectorsWorkload;
use super::endpoints::Endpoints;
use super::event::Event;
use super::groups::GroupWorkload;
use super::kafka::KafkaWorkload;
use super::lifecycle::LifecycleWorkload;
use super::machine::{Machine, MachineState};
use super::memory::MemoryWorkload;
use super::messaging::{MessageHistory, SubscriberCounts, Subscribers};
use super::metadata_clients::MetadataHistory;
use super::mqtt::MqttWorkload;
use super::observer::ClusterObserver;
use super::plan::ClusterPlan;
use super::replicas::ReplicaChecker;
use super::schemas::SchemasWorkload;
use super::security::SecurityWorkload;
use super::streams::StreamsWorkload;
use super::waits::WaitChecks;
use super::{Outcome, final_checks, load_reports, metadata_clients, size_reports};
use crate::env::net::{LinkConfig, SimNetwork};
use crate::env::object_store::SimObjectStore;
use crate::invariants::{DiskDefect, Findings};
use crate::plan::SimRng;
use crate::until::StopCondition;

/// The RNG streams that a run uses in addition to those of its plan.
#[repr(u64)]
enum RngStream {
    Net = 30_000,
    Clients = 31_000,
    Publishers = 32_000,
    Readers = 33_000,
    Subscribers = 34_000,
    Bucket = 35_000,
    Attributes = 36_000,
    Pipeline = 37_000,
    Load = 38_000,
    Sizes = 38_250,
    Congestion = 38_500,
}

/// Delay before a process that exited on its own is restarted.
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// Downtime of a node during its upgrade.
const UPGRADE_DOWNTIME: Duration = Duration::from_millis(100);
/// Interval at which the machines are supervised.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The machines, network, clients and checkers of a cluster run.
pub(super) struct World {
    pub(super) plan: Arc<ClusterPlan>,
    pub(super) net: SimNetwork,
    pub(super) object_store: Option<SimObjectStore>,
    pub(super) observer: ClusterObserver,
    pub(super) findings: Findings,
    pub(super) machines: Vec<Machine>,
    pub(super) endpoints: Endpoints,
    pub(super) metadata: MetadataHistory,
    pub(super) messages: MessageHistory,
    pub(super) subscribers: Subscribers,
    pub(super) groups: Option<GroupWorkload>,
    pub(super) lifecycle: Option<LifecycleWorkload>,
    pub(super) security: Option<SecurityWorkload>,
    pub(super) kafka: Option<KafkaWorkload>,
    pub(super) mqtt: Option<MqttWorkload>,
    pub(super) streams: Option<StreamsWorkload>,
    pub(super) connectors: Option<ConnectorsWorkload>,
    pub(super) schemas: Option<SchemasWorkload>,
    pub(super) backups: Option<BackupWorkload>,
    pub(super) waits: Option<WaitChecks>,
    pub(super) memory: Option<MemoryWorkload>,
    pub(super) replicas: ReplicaChecker,
    pub(super) outcome: Outcome,
    /// Raft members whose disks were destroyed.
    pub(super) destroyed: std::collections::BTreeSet<sprawl_core::ids::NodeId>,
    /// The tasks of ongoing faults, which healing aborts.
    pub(super) active_faults: Vec<tokio::task::JoinHandle<()>>,
    /// The faults that wait for the fault budget.
    pub(super) deferred_faults: Vec<Event>,
    /// The time by which all topics were writable after healing.
    pub(super) writable_at: Duration,
    /// The task that sends load reports, while it runs.
    pub(super) load_reports: Option<tokio::task::JoinHandle<()>>,
    /// The task that reports the sizes of partitions, while it runs.
    pub(super) size_reports: Option<tokio::task::JoinHandle<()>>,
    pub(super) began: tokio::time::Instant,
}

/// Creates the network with the baseline quality of its links.
fn network(plan: &ClusterPlan) -> SimNetwork {
    let link = &plan.link;
    let knobs = LinkConfig {
        tail_permille: link.tail_permille,
        tail_us_max: link.tail_us_max,
        loss_permille: link.loss_permille,
        duplicate_permille: link.duplicate_permille,
        ..LinkConfig::reliable(link.latency_us)
    };
    let net = SimNetwork::new(knobs, SimRng::new(plan.seed, RngStream::Net as u64));
    if plan.adaptive {
        shorten_links_within_zones(&net, plan);
    }
    net
}

/// Divides the latency between the initial machines of one zone by four, until the faults heal.
fn shorten_links_within_zones(net: &SimNetwork, plan: &ClusterPlan) {
    let count = plan.starts_ms.len();
    let (min, max) = plan.link.latency_us;
    let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
    for (from, to) in pairs.filter(|(from, to)| plan.zone_of(*from) == plan.zone_of(*to)) {
        let from = super::machine::ip(from);
        let to = super::machine::ip(to);
        net.set(from, to, |link| link.latency_us = (min / 4, max / 4));
    }
}

impl World {
    /// Creates a world with no machines yet.
    pub(super) fn new(plan: ClusterPlan, findings: Findings, observer: ClusterObserver) -> Self {
        let began = tokio::time::Instant::now();
        plan.limits.install();
        findings.lock().skew.planned = plan.clock_error();
        let net = network(&plan);
        let rng = SimRng::new(plan.seed, RngStream::Bucket as u64);
        let object_store =
            plan.bucket.clone().map(|plan| SimObjectStore::new(plan, rng, began, findings.clone()));
        let plan = Arc::new(plan);
        let endpoints = Endpoints::new(plan.security.is_some());
        let metadata = MetadataHistory::new(endpoints.clone(), findings.clone(), observer.clone());
        let messages = MessageHistory::new(endpoints.clone(), findings.clone(), observer.clone());
        let subscribers = Subscribers::new(messages.clone(), began, object_store.is_some());
        let replicas = ReplicaChecker::new(findings.clone(), observer.clone());
        let groups = plan.groups.as_ref().map(|plan| {
            GroupWorkload::new(plan, endpoints.clone(), findings.clone(), observer.clone())
        });
        let lifecycle = plan.lifecycle.as_ref().map(|lifecycle| {
            let endpoints = endpoints.clone();
            let findings = findings.clone();
            LifecycleWorkload::new(lifecycle, plan.seed, endpoints, findings, observer.clone())
        });
        let security = plan.security.as_ref().map(|security| {
            SecurityWorkload::new(
                security,
                plan.seed,
                endpoints.clone(),
                object_store.clone(),
                findings.clone(),
                observer.clone(),
            )
        });
        let kafka = plan.kafka.as_ref().map(|kafka| {
            let endpoints = endpoints.clone();
            let findings = findings.clone();
            KafkaWorkload::new(kafka, &plan, endpoints, findings, observer.clone())
        });
        let mqtt = plan.mqtt.as_ref().map(|mqtt| {
            let endpoints = endpoints.clone();
            let findings = findings.clone();
            MqttWorkload::new(mqtt, &plan, endpoints, findings, observer.clone())
        });
        let streams = plan.streams.as_ref().map(|streams| {
            let endpoints = endpoints.clone();
            let findings = findings.clone();
            StreamsWorkload::new(streams, plan.seed, endpoints, findings, observer.clone())
        });
        let connectors = plan.connectors.as_ref().map(|connectors| {
            let endpoints = endpoints.clone();
            let findings = findings.clone();
            ConnectorsWorkload::new(connectors, plan.seed, endpoints, findings, observer.clone())
        });
        let schemas = plan.schemas.as_ref().map(|schemas| {
            let endpoints = endpoints.clone();
            let findings = findings.clone();
            SchemasWorkload::new(schemas, plan.seed, endpoints, findings, observer.clone())
        });
        Self {
            plan,
            net,
            object_store,
            observer,
            findings,
            machines: Vec::new(),
            endpoints,
            metadata,
            messages,
            subscribers,
            groups,
            lifecycle,
            security,
            kafka,
            mqtt,
            streams,
            connectors,
            schemas,
            backups: None,
            waits: None,
            memory: None,
            replicas,
            outcome: Outcome::default(),
            destroyed: Default::default(),
            active_faults: Vec::new(),
            deferred_faults: Vec::new(),
            writable_at: Duration::ZERO,
            load_reports: None,
            size_reports: None,
            began,
        }
    }

    pub(super) async fn run(
        plan: ClusterPlan,
        findings: Findings,
        observer: ClusterObserver,
        until: StopCondition,
    ) -> Outcome {
        let mut world = Self::new(plan, findings.clone(), observer);
        until.drive(&findings, world.execute_plan()).await;
        world.finish().await
    }

    /// Executes the plan, heals all faults, and runs the final checks.
    async fn execute_plan(&mut self) {
        self.start_machines();
        if self.plan.load {
            let rng = SimRng::new(self.plan.seed, RngStream::Load as u64);
            let reports = load_reports::run(self.endpoints.clone(), self.plan.routing, rng);
            self.load_reports = Some(tokio::spawn(reports));
        }
        if self.plan.sizes {
            let rng = SimRng::new(self.plan.seed, RngStream::Sizes as u64);
            self.size_reports = Some(tokio::spawn(size_reports::run(self.endpoints.clone(), rng)));
        }
        let age = Duration::from_millis(self.plan.age_ms);
        if age > Duration::ZERO {
            tokio::spawn(self.messages.clone().run_aging_phase(age, self.plan.seed));
            self.run_until(age).await;
        }
        self.start_workload();
        if self.plan.routing && !self.plan.faults.is_empty() {
            self.congest_links(SimRng::new(self.plan.seed, RngStream::Congestion as u64));
        }
        if !self.plan.aimed.is_empty() {
            self.aim_faults();
        }
        for fault in self.plan.faults.clone() {
            self.run_until(age + Duration::from_millis(fault.at_ms)).await;
            self.inject(&fault.what);
        }
        self.run_until(age + Duration::from_millis(self.plan.chaos_ms)).await;
        self.heal();
        super::liveness::run(self).await;
        final_checks::run(self).await;
    }

    /// Adds a machine without starting it.
    pub(super) fn add_machine(&mut self) -> Machine {
        let machine = self.new_machine(self.machines.len(), &self.observer);
        self.machines.push(machine.clone());
        self.endpoints.add(&machine);
        machine
    }

    /// Creates a machine that reports to `observer`.
    pub(super) fn new_machine(&self, number: usize, observer: &ClusterObserver) -> Machine {
        let deployment = self.security.as_ref().map(|security| security.deployment.clone());
        Machine::new(
            number,
            &self.plan,
            &self.net,
            &self.object_store,
            observer,
            deployment,
            self.began,
        )
    }

    /// Starts the initial machines.
    pub(super) fn start_machines(&mut self) {
        for start_ms in self.plan.starts_ms.clone() {
            let machine = self.add_machine();
            machine.set_state(MachineState::Faulted);
            machine.start_after(Duration::from_millis(start_ms));
        }
        tokio::spawn(self.replicas.clone().run(self.endpoints.clone()));
    }

    /// Starts the metadata clients, readers, publishers and subscribers.
    fn start_workload(&mut self) {
        for client in 0..u64::from(self.plan.clients) {
            let rng = SimRng::new(self.plan.seed, RngStream::Clients as u64 + client);
            let pause_ms = self.plan.change_pause_ms;
            tokio::spawn(metadata_clients::run_client(
                self.metadata.clone(),
                client,
                pause_ms,
                rng,
            ));
        }
        for client in 0..u64::from(self.plan.clients) {
            let rng = SimRng::new(self.plan.seed, RngStream::Readers as u64 + client);
            tokio::spawn(self.messages.clone().run_reader(self.plan.pause_ms, rng));
        }
        for client in 0..u64::from(self.plan.clients) * 2 {
            let rng = SimRng::new(self.plan.seed, RngStream::Publishers as u64 + client);
            let attributes = SimRng::new(self.plan.seed, RngStream::Attributes as u64 + client);
            tokio::spawn(self.messages.clone().publish(client, self.plan.clone(), rng, attributes));
        }
        if let Some(pipeline) = self.plan.workload.pipeline {
            let rng = SimRng::new(self.plan.seed, RngStream::Pipeline as u64);
            tokio::spawn(self.messages.clone().pipeline(pipeline, self.plan.pause_ms, rng));
        }
        tokio::spawn(self.messages.clone().enable_early_ack(self.plan.early, self.plan.seed));
        tokio::spawn(self.messages.clone().lower_min_isr(self.plan.alone, self.plan.seed));
        if self.object_store.is_some() {
            tokio::spawn(self.messages.clone().enable_compaction(self.plan.seed));
        }
        for (number, plan) in self.plan.subscribers.iter().enumerate() {
            let rng = SimRng::new(self.plan.seed, RngStream::Subscribers as u64 + number as u64);
            tokio::spawn(self.subscribers.clone().subscribe(number, plan.clone(), rng));
        }
        if let Some(count) = self.plan.backlog {
            tokio::spawn(self.messages.clone().publish_backlog(count, self.plan.seed));
        }
        if self.plan.overlap {
            tokio::spawn(self.messages.clone().run_purger(self.plan.seed));
        }
        self.groups.iter().for_each(|groups| groups.start(self.plan.seed));
        self.lifecycle.iter().for_each(LifecycleWorkload::start);
        self.security.iter().for_each(SecurityWorkload::start);
        self.kafka.iter().for_each(KafkaWorkload::start);
        self.mqtt.iter().for_each(MqttWorkload::start);
        self.streams.iter().for_each(StreamsWorkload::start);
        self.connectors.iter().for_each(ConnectorsWorkload::start);
        self.memory = MemoryWorkload::start(self);
        self.schemas.iter().for_each(SchemasWorkload::start);
        self.backups = self.plan.backups.then(|| BackupWorkload::start(self));
    }

    /// Advances to `time`, restarting any process that exits in the meantime.
    pub(super) async fn run_until(&mut self, time: Duration) {
        while self.began.elapsed() < time {
            self.supervise();
            self.inject_deferred();
            let left = time.saturating_sub(self.began.elapsed());
            tokio::time::sleep(left.min(POLL_INTERVAL)).await;
        }
    }

    /// Upgrades each old node whose scheduled upgrade time has passed, using a controlled shutdown
    /// as soon as that is safe.
    fn upgrade(&self) {
        let passed = self.began.elapsed();
        // Like a fault, a restart waits until the cluster has rejected a rolled-back disk.
        let awaits_rejection = self.machines.iter().any(Machine::is_rolled_back);
        for (machine, at_ms) in self.machines.iter().zip(&self.plan.upgrades_ms) {
            if passed < Duration::from_millis(self.plan.age_ms + at_ms) {
                continue;
            }
            machine.upgrade();
            if machine.is_old()
                && machine.state() == MachineState::Up
                && !awaits_rejection
                && self.may_shut_down(machine)
            {
                machine.stop(UPGRADE_DOWNTIME);
            }
        }
    }

    /// Restarts the next node that has an earlier step of the TLS rollout, once that is safe.
    fn roll_out_tls(&self) {
        let Some(security) = &self.security else { return };
        if let Some(machine) = security.next_restart(|machine| self.may_shut_down(machine)) {
            machine.stop(UPGRADE_DOWNTIME);
        }
    }

    fn supervise(&mut self) {
        self.observer.log_cuts(self.machines.len(), || self.net.cut_links());
        self.watch_health();
        self.upgrade();
        self.roll_out_tls();
        for machine in &self.machines {
            if let Some(defect) = machine.disk_defect() {
                self.replace_disk(machine, defect);
                continue;
            }
            let Some(exit) = machine.exit() else { continue };
            exit.check(&self.findings);
            if exit.is_outdated() {
                machine.upgrade();
            }
            if exit.is_decommissioned() {
                machine.kill(false);
                machine.set_state(MachineState::Gone);
            } else if machine.state() == MachineState::Up {
                // A paused machine is handled after it resumes.
                machine.restart(false, RESTART_DELAY);
            }
        }
    }

    /// Checks that a process on a corrupt or rolled-back disk exits with the right error, then
    /// replaces the disk as that error advises.
    fn replace_disk(&self, machine: &Machine, defect: DiskDefect) {
        if let Some(node) = machine.handle() {
            defect.check_running(machine.number, &self.findings);
            if node.view().nodes.has_registered(node.identity().disk, node.identity().boot) {
                defect.on_serving(machine.number, &self.findings);
            }
        }
        let Some(exit) = machine.exit() else { return };
        defect.check_exit(&exit, &self.findings);
        machine.set_state(MachineState::Faulted);
        machine.kill(false);
        machine.wipe();
        machine.start_after(RESTART_DELAY);
    }

    /// Ends every fault.
    fn heal(&mut self) {
        self.observer.log_world("all faults are healed");
        self.outcome.operations = self.operations();
        self.outcome.stored_before_healing = self.messages.counts().0;
        self.outcome.healed_while_moving = self.is_address_change_pending();
        self.endpoints.close();
        self.memory.iter().for_each(MemoryWorkload::stop);
        self.observer.count_marks(false);
        self.deferred_faults.clear();
        self.active_faults.drain(..).for_each(|fault| fault.abort());
        self.net.heal();
        self.object_store.iter().for_each(SimObjectStore::heal);
        for machine in &self.machines {
            machine.disk().heal();
            machine.memory.heal();
            machine.upgrade();
            match machine.state() {
                // The process is either paused or dead.
                MachineState::Faulted if machine.handle().is_some() => {
                    machine.pause(false);
                    machine.set_state(MachineState::Up);
                }
                // A process that was killed at this instant needs time to be dropped.
                MachineState::Faulted | MachineState::New => {
                    machine.set_state(MachineState::Faulted);
                    machine.start_after(Duration::from_millis(1));
                }
                MachineState::Up | MachineState::Gone => {}
            }
            if machine.is_old() && machine.state() == MachineState::Up {
                machine.restart(false, Duration::from_millis(1));
            }
        }
    }

    /// Returns the number of client operations so far.
    fn operations(&self) -> u64 {
        let (committed, unknown) = self.metadata.counts();
        let SubscriberCounts { delivered, acked, nacked, .. } = self.subscribers.counts();
        let messages = self.messages.counts().0 + self.messages.observed();
        committed + unknown + messages + delivered + acked + nacked
    }

    /// Kills all machines, and collects the statistics of the run.
    pub(super) async fn finish(mut self) -> Outcome {
        self.end_wait_checks();
        if let Some(security) = &self.security {
            security.kill_clients();
            self.outcome.security = security.deployment.counts();
        }
        self.outcome.lifecycle.extend(self.lifecycle.iter().flat_map(LifecycleWorkload::finish));
        self.outcome.kafka = self.kafka.iter().flat_map(KafkaWorkload::finish).collect();
        self.outcome.mqtt = self.mqtt.iter().flat_map(MqttWorkload::finish).collect();
        self.outcome.streams = self.streams.iter().flat_map(StreamsWorkload::finish).collect();
        self.outcome.connectors =
            self.connectors.iter().flat_map(ConnectorsWorkload::finish).collect();
        self.outcome.schemas = self.schemas.iter().flat_map(SchemasWorkload::finish).collect();
        self.outcome.backups = self.backups.iter().flat_map(BackupWorkload::finish).collect();
        self.outcome.memory = self.memory.iter().flat_map(|one| one.finish(&self)).collect();
        self.outcome.workloads = self.plan.workloads();
        for machine in &self.machines {
            machine.kill(false);
        }
        if let Some(id) = self.machines.first().and_then(Machine::id) {
            Handle::current().kill(id);
        }
        // A task's resources are freed when it is killed, not when the runtime is dropped.
        tokio::time::sleep(Duration::from_millis(100)).await;
        for class in self.observer.fired_triggers() {
            *self.outcome.faults.entry(class).or_insert(0) += 1;
        }
        self.outcome.has_faults = !self.plan.faults.is_empty();
        for what in self.plan.faults.iter().map(|fault| &fault.what) {
            let is_unsure = what.is_triggered() || what.awaits_budget() || what.needs_four_nodes();
            self.outcome.planned.insert(what.class(), is_unsure);
        }
        self.outcome.nodes = self.machines.len() as u64;
        (self.outcome.changes_committed, self.outcome.changes_unknown) = self.metadata.counts();
        self.outcome.messages = self.messages.counts();
        self.outcome.subscribers = self.subscribers.counts();
        self.outcome.features = self.messages.feature_counts();
        self.outcome.groups = self.groups.iter().flat_map(GroupWorkload::counts).collect();
        self.outcome.limits_reached = self.plan.limits.reached();
        self.outcome.observed = self.messages.observed();
        (self.outcome.removed, self.outcome.lost_unsynced) = self.messages.removed();
        self.outcome.snapshots_installed =
            self.machines.iter().map(Machine::snapshots_installed).sum();
        let moves = self.observer.moves();
        self.outcome.moved = (moves.replicas, moves.leaderships, moves.backfilling);
        self.outcome.simulated = self.began.elapsed();
        self.outcome
    }
}
