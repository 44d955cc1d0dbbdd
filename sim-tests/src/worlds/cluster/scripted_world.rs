//! The machines of a scripted test. They have the step-by-step checkers of the cluster world, but
//! no workload and no planned faults: the test decides what happens.
//!
//! All methods must be called inside the madsim runtime.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::{AdaptiveOptions, ShardOptions};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::DeletionRule;
use sprawl_core::insight::thresholds::Thresholds;
use sprawl_io::data_dir::Name;
use sprawl_io::start::{Cluster, Options};
use sprawl_server_service::settings::{Features, InsightSettings, MonitorSettings};

use super::ClusterPlan;
use super::endpoints::Endpoints;
use super::machine::{Machine, Overrides, PEER_PORT, ip, ip_in};
use super::mqtt_plan::MqttPlan;
use super::observer::ClusterObserver;
use super::protocol_process::MQTT_PORT;
use super::replicas::ReplicaChecker;
use super::secure_process::{Deployment, HTTP_PORT};
use super::security_plan::{SecurityPlan, TLS_STEPS};
use crate::env::net::{LinkConfig, SimNetwork};
use crate::env::object_store::SimObjectStore;
use crate::event_log::EventLog;
use crate::explain::Timeline;
use crate::invariants::{Findings, ProcessExit};
use crate::plan::{DiskLatency, MemoryLevel, ObjectStorePlan, SimRng};

/// The RNG stream of the network.
const NET_STREAM: u64 = 30_000;
/// The RNG stream of the object store.
const STORE_STREAM: u64 = 35_000;
/// An object store without faults.
const STORE_PLAN: ObjectStorePlan = ObjectStorePlan {
    segment_bytes: 1 << 20,
    segment_age_ms: 600_000,
    keep_ms: 600_000,
    linger_ms: 600_000,
    answer_us_max: 20_000,
    fail_permille: 0,
    away_ms: Vec::new(),
    lost_permille: 0,
    astray_percent: 0,
};
/// The range of the latency between two nodes, in microseconds.
const LINK_LATENCY_US: (u64, u64) = (200, 2_000);
const DISK_LATENCY: DiskLatency =
    DiskLatency { sync_us_min: 500, sync_us_max: 5_000, read_us_max: 500 };
/// More than one, so that requests also pass between the shards of a node.
const SHARDS: u16 = 2;
/// The subnet to which a machine moves.
const OTHER_SUBNET: u8 = 2;

/// The settings for the whole of a scripted test.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Setup {
    pub(crate) seed: u64,
    pub(crate) machines: usize,
    /// Whether the nodes require authentication, use peer TLS, and encrypt their disks.
    pub(crate) is_secured: bool,
    pub(crate) has_object_store: bool,
    /// Whether the nodes listen for MQTT clients.
    pub(crate) has_mqtt: bool,
    /// The memory limit of each node, in bytes.
    pub(crate) memory_limit: Option<usize>,
}

/// The machines of a scripted test and their network. A machine is identified by its number.
pub(crate) struct ScriptedWorld {
    net: SimNetwork,
    observer: ClusterObserver,
    endpoints: Endpoints,
    machines: Vec<Machine>,
}

impl ScriptedWorld {
    /// Creates the machines without starting them. The tasks of the network and of the checkers run
    /// on the calling madsim node.
    pub(crate) fn new(setup: Setup, event_log: EventLog, findings: Findings) -> Self {
        let observer = ClusterObserver::new(findings.clone(), event_log, Timeline::default());
        let link = LinkConfig::reliable(LINK_LATENCY_US);
        let net = SimNetwork::new(link, SimRng::new(setup.seed, NET_STREAM));
        let plan = Arc::new(ClusterPlan {
            shards: SHARDS,
            disk: DISK_LATENCY,
            routing: true,
            // This only opens the listener. The plan's clients do not run.
            mqtt: setup.has_mqtt.then(|| MqttPlan::of_seed(setup.seed, false)),
            memory_limit: setup.memory_limit,
            ..ClusterPlan::of_seed(setup.seed, Some(setup.machines as u32), true)
        });
        let deployment = setup.is_secured.then(|| secure_deployment(setup.seed));
        let endpoints = Endpoints::new(setup.is_secured);
        let began = tokio::time::Instant::now();
        let store = setup.has_object_store.then(|| {
            let rng = SimRng::new(setup.seed, STORE_STREAM);
            SimObjectStore::new(STORE_PLAN, rng, began, findings.clone())
        });
        for number in 0..setup.machines {
            let deployment = deployment.clone();
            endpoints.add(&Machine::new(number, &plan, &net, &store, &observer, deployment, began));
        }
        tokio::spawn(ReplicaChecker::new(findings, observer.clone()).run(endpoints.clone()));
        Self { net, observer, machines: endpoints.all(), endpoints }
    }

    /// Returns the administrator's token if the nodes require authentication.
    pub(crate) fn admin_token(&self) -> Option<&'static str> {
        self.endpoints.admin_token()
    }

    /// Returns the address for clients, which never changes.
    pub(crate) fn http_address(&self, number: usize) -> SocketAddr {
        (ip(number), HTTP_PORT).into()
    }

    /// Returns the address for MQTT clients, which never changes.
    pub(crate) fn mqtt_address(&self, number: usize) -> SocketAddr {
        (ip(number), MQTT_PORT).into()
    }

    /// Returns the name of a machine's node. As in production, it is the first peer address.
    pub(crate) fn name(&self, number: usize) -> String {
        SocketAddr::new(ip(number), PEER_PORT).to_string()
    }

    /// Starts a process that has the default options of the `sprawl` binary, and these machines as
    /// its seeds.
    pub(crate) fn start(&self, number: usize, seeds: &[usize]) {
        let peer_address = |seed: &usize| (self.machines[*seed].address(), PEER_PORT).into();
        let seeds: BTreeSet<SocketAddr> = seeds.iter().map(peer_address).collect();
        let http = self.http_address(number);
        let configure = Arc::new(move |options: &mut Options| {
            let address = options.cluster.address;
            options.name = Name::Default(address.to_string());
            options.budget =
                ShardOptions { adaptive: AdaptiveOptions::ALL, ..ShardOptions::default() };
            options.cluster = Cluster {
                seeds: seeds.clone(),
                gossips_by_zone: true,
                key: options.cluster.key.take(),
                ..Cluster::alone(address, http)
            };
        });
        self.machines[number].start_with(Overrides { configure, features: production_features() });
    }

    pub(crate) fn kill(&self, number: usize) {
        self.machines[number].kill(false);
    }

    /// Requests a controlled shutdown, and waits for it to finish.
    pub(crate) async fn shut_down(&self, number: usize) {
        self.machines[number].shut_down().await;
    }

    /// Asks a node for the metadata change with which the Kafka listener creates a group.
    pub(crate) async fn create_kafka_group(&self, number: usize, id: &str, topics: &[&str]) {
        let id = id.parse().expect("a valid id");
        let topics = topics.iter().map(|name| name.parse().expect("a valid name")).collect();
        let node = self.machines[number].handle().expect("the node runs");
        node.control(ControlRequest::ExtendGroup { id, topics }).await;
    }

    /// Asks a node for the setting that the Kafka listener stores for
    /// `unclean.leader.election.enable`. Returns whether it is in effect.
    pub(crate) async fn allow_unclean_election(&self, number: usize, topic: &str) -> bool {
        let topic = topic.parse().expect("a valid name");
        let node = self.machines[number].handle().expect("the node runs");
        let update = DeletionRule::UncleanElection.turn_on(&topic);
        node.control(ControlRequest::Set(vec![update])).await;
        self.observer.newest_view().allows_unclean_election(&topic)
    }

    pub(crate) fn set_paused(&self, number: usize, is_paused: bool) {
        self.machines[number].pause(is_paused);
    }

    pub(crate) fn stall_disk(&self, number: usize, duration: Duration) {
        let until = tokio::time::Instant::now() + duration;
        self.machines[number].disk().lock().stalled_until = Some(until);
    }

    pub(crate) fn exhaust_memory(&self, number: usize, duration: Duration) {
        let memory = &self.machines[number].memory;
        memory.press(MemoryLevel::Exhausted, duration).expect("the node has a memory limit");
    }

    /// Returns why a process exited on its own, if it did.
    pub(crate) fn exit(&self, number: usize) -> Option<ProcessExit> {
        self.machines[number].exit()
    }

    /// Replaces a machine's disk by an empty one. Its process must be dead.
    pub(crate) fn wipe(&self, number: usize) {
        self.machines[number].wipe();
    }

    /// Gives a machine another peer address. Its process must be dead.
    pub(crate) fn change_address(&self, number: usize) {
        let address = ip_in(OTHER_SUBNET, number);
        self.observer.log_world(&format!("machine {number} moves to {address}"));
        self.net.assign(ip(number), address);
    }

    /// Cuts the links between a machine and all others, in both directions.
    pub(crate) fn cut_off(&self, number: usize) {
        self.observer.log_world(&format!("machine {number} is cut off"));
        let others: Vec<IpAddr> = self.ips().filter(|other| *other != ip(number)).collect();
        self.net.partition(&[ip(number)], &others);
    }

    /// Cuts the link between two machines, in both directions.
    pub(crate) fn cut_link(&self, one: usize, other: usize) {
        self.observer.log_world(&format!("the link of machines {one} and {other} is cut"));
        self.net.partition(&[ip(one)], &[ip(other)]);
    }

    /// Sets the one-way latency of all links between machines.
    pub(crate) fn set_latency(&self, latency: Duration) {
        self.observer.log_world(&format!("all links have a latency of {latency:?}"));
        let latency_us = latency.as_micros() as u64;
        for from in self.ips() {
            for to in self.ips().filter(|to| *to != from) {
                self.net.set(from, to, |link| link.latency_us = (latency_us, latency_us));
            }
        }
    }

    /// Restores all links.
    pub(crate) fn heal_network(&self) {
        self.observer.log_world("the network is healed");
        self.net.heal();
    }

    /// Whether the metadata Raft group has `count` voters, and no change of that number is pending.
    pub(crate) fn has_committed_voters(&self, count: usize) -> bool {
        let sets = self.observer.voters();
        !sets.is_empty() && sets.iter().all(|voters| voters.len() == count)
    }

    /// Returns the hash of every input and effect of every node so far.
    pub(crate) fn chain_hash(&self) -> u64 {
        self.observer.chain().0
    }

    fn ips(&self) -> impl Iterator<Item = IpAddr> {
        (0..self.machines.len()).map(ip)
    }
}

/// Returns the optional features that the `sprawl` binary turns on. Automatic splits need the
/// monitor, and so do the queries with which a node learns whether its view lags.
fn production_features() -> Features {
    let insight = InsightSettings {
        balances_by_load: true,
        node_price: None,
        webhook: None,
        thresholds: Thresholds::default(),
        threshold_source: None,
    };
    Features {
        insight: Some(insight),
        monitor: Some(MonitorSettings::default()),
        ..Features::default()
    }
}

/// Returns the keys of a cluster that requires peer TLS from its first start.
fn secure_deployment(seed: u64) -> Deployment {
    let plan = SecurityPlan {
        starts_keyless: false,
        tls_step: TLS_STEPS,
        wrong_key_percent: 0,
        ..SecurityPlan::of_seed(seed, false)
    };
    Deployment::new(&plan, seed)
}
