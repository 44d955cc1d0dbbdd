//! The workload of `--backups` plans: a client that makes and deletes backups over HTTP, and one
//! that writes a chain of messages meanwhile. The seed draws the chain's width, the options of each
//! backup, and the step of a backup or a deletion at which its node fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use madsim::runtime::{Handle, NodeHandle};
use serde_json::{Value, json};
use sprawl_core::broker::command::{AppendBatch, Command, PartitionCommand};
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{ConfigPatch, Durability};
use sprawl_core::ids::{Source, TopicName};
use tokio::time::{sleep, timeout};

use super::endpoints::Endpoints;
use super::kafka::KafkaWorkload;
use super::machine::Machine;
use super::messaging::MessageHistory;
use super::mqtt::MqttWorkload;
use super::observer::ClusterObserver;
use super::steps::{BackupSigns, BackupStep, is_reached};
use super::world::World;
use crate::client::HttpResult;
use crate::invariants::backups::Chain;
use crate::plan::SimRng;

/// RNG streams of the operator, of the chain's writer and of the chain's width.
const OPERATOR_STREAM: u64 = 79_000;
const WRITER_STREAM: u64 = 79_001;
const WIDTH_STREAM: u64 = 79_002;
/// The address of the clients' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 9];
/// The topic of the chain, and the choices for its number of partitions.
pub(super) const CHAIN: &str = "backups.chain";
const CHAIN_PARTITIONS: [u32; 6] = [1, 2, 3, 4, 4, 6];
/// The number of complete backups beyond which one is always deleted.
const KEPT_MAX: u64 = 2;
/// Percentage of operations whose node is killed or paused, if the plan has faults.
const AIMED_PERCENT: u64 = 30;
/// The writes of the chain at a step of a cut.
const BURST: u64 = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The writes that were acknowledged before a backup was requested.
#[derive(Clone)]
pub(super) struct AcknowledgedWrites {
    pub(super) chain: Chain,
    pub(super) messages: BTreeSet<String>,
    pub(super) records: BTreeSet<u64>,
    /// The messages for the sleeping MQTT session, if it exists.
    pub(super) queued: Option<BTreeSet<usize>>,
}

/// The clients of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct BackupWorkload {
    has_faults: bool,
    chain_partitions: u32,
    endpoints: Endpoints,
    observer: ClusterObserver,
    pub(super) signs: BackupSigns,
    messages: MessageHistory,
    kafka: Option<KafkaWorkload>,
    mqtt: Option<MqttWorkload>,
    /// The machine on which the clients run.
    pub(super) clients: NodeHandle,
    state: Arc<Mutex<WorkloadState>>,
}

#[derive(Default)]
pub(super) struct WorkloadState {
    /// The requested backups whose deletion was not requested.
    pub(super) requested: BTreeMap<String, AcknowledgedWrites>,
    /// Those of them that were reported complete.
    pub(super) complete: BTreeSet<String>,
    pub(super) chain: Chain,
    /// Whether the last backup is wanted, and whether it is complete.
    pub(super) is_ending: bool,
    pub(super) has_ended: bool,
    pub(super) latest_error: String,
    pub(super) deleted: u64,
    pub(super) restored: u64,
}

impl BackupWorkload {
    /// Starts the clients.
    pub(super) fn start(world: &World) -> Self {
        let clients = Handle::current().create_node().name("backups").ip(CLIENTS_IP.into()).build();
        let rng = |stream| SimRng::new(world.plan.seed, stream);
        let workload = Self {
            has_faults: !world.plan.faults.is_empty(),
            chain_partitions: rng(WIDTH_STREAM).pick(&CHAIN_PARTITIONS),
            endpoints: world.endpoints.clone(),
            observer: world.observer.clone(),
            signs: BackupSigns {
                endpoints: world.endpoints.clone(),
                observer: world.observer.clone(),
                store: world.object_store.clone().expect("a plan with backups has a store"),
            },
            messages: world.messages.clone(),
            kafka: world.kafka.clone(),
            mqtt: world.mqtt.clone(),
            clients,
            state: Arc::default(),
        };
        workload.clients.spawn(workload.clone().operate(rng(OPERATOR_STREAM)));
        workload.clients.spawn(workload.clone().write_chain(rng(WRITER_STREAM)));
        world.mqtt.iter().for_each(MqttWorkload::start_sleeper);
        workload
    }

    pub(super) fn state(&self) -> MutexGuard<'_, WorkloadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Kills the clients, and returns how often each event occurred.
    pub(super) fn finish(&self) -> Vec<(&'static str, u64)> {
        Handle::current().kill(self.clients.id());
        let state = self.state();
        vec![("deletions", state.deleted), ("restores", state.restored)]
    }

    /// Makes backups until the faults heal, and later a last one.
    async fn operate(self, mut rng: SimRng) {
        for number in 0.. {
            sleep(Duration::from_millis(rng.log_range(100, 3_000))).await;
            let is_last = self.state().is_ending;
            if self.endpoints.is_closed() && !is_last {
                continue;
            }
            let result = self.back_up(format!("b{number}"), &mut rng).await;
            let is_complete = result.map_err(|error| self.state().latest_error = error).is_ok();
            self.delete_one(&mut rng).await;
            if is_complete && is_last {
                return self.state().has_ended = true;
            }
        }
    }

    async fn back_up(&self, name: String, rng: &mut SimRng) -> Result<(), String> {
        let machine = self.pick(rng).ok_or("no node runs")?;
        let chain = self.state().chain.clone();
        let acked_writes = AcknowledgedWrites {
            chain,
            messages: self.messages.acknowledged(),
            records: self.kafka.iter().flat_map(KafkaWorkload::committed).collect(),
            queued: self.mqtt.as_ref().and_then(MqttWorkload::queued),
        };
        self.state().requested.insert(name.clone(), acked_writes);
        let body = json!({"name": name, "full": rng.percent(15), "no_archive": rng.percent(30)});
        let request = ("POST", "/backups", body);
        let result = self.perform(machine.number, request, &BackupStep::OF_BACKUP, rng).await;
        if result.is_ok() {
            self.state().complete.insert(name);
        }
        result
    }

    /// Starts an operation, and waits for its outcome. Its node may fail at one of the `steps`.
    async fn perform(
        &self,
        machine: usize,
        request: (&str, &str, Value),
        steps: &[BackupStep],
        rng: &mut SimRng,
    ) -> Result<(), String> {
        let Self { endpoints, observer, .. } = self;
        let (method, path, body) = request;
        let own = rng.fork();
        let operation = async {
            let number = begin(endpoints, observer, machine, method, path, body).await?;
            await_outcome(endpoints, observer, number, own).await
        };
        let operation = operation.shared();
        let step = rng.pick(steps);
        if self.has_faults
            && !endpoints.is_closed()
            && rng.percent(AIMED_PERCENT)
            && is_reached(self.signs.await_step(step, rng), operation.clone()).await
            && let Some(machine) = endpoints.aim(|one| one.number == machine)
        {
            observer.log_world(&format!("a fault is aimed at machine {}", machine.number));
            machine.disrupt(rng.range(0, 2), Duration::from_millis(rng.log_range(10, 3_000)));
        }
        operation.await
    }

    async fn delete_one(&self, rng: &mut SimRng) {
        let complete = Vec::from_iter(self.state().complete.clone());
        let kept = rng.range(1, KEPT_MAX) as usize;
        let Some(machine) = self.pick(rng) else { return };
        if complete.len() <= kept {
            return;
        }
        let name = &complete[rng.range(0, complete.len() as u64 - 1) as usize];
        self.state().complete.remove(name);
        self.state().requested.remove(name);
        let path = format!("/backups/{name}");
        let request = ("DELETE", path.as_str(), Value::Null);
        let result = self.perform(machine.number, request, &BackupStep::OF_DELETION, rng).await;
        self.state().deleted += u64::from(result.is_ok());
    }

    /// Writes to one partition after another: slowly, and in a burst at each step of a cut. Each
    /// write goes to its leader, which answers at once, so that the chain outruns the holds.
    async fn write_chain(self, mut rng: SimRng) {
        let topic: TopicName = CHAIN.parse().expect("the topic name is valid");
        self.create_chain(&topic, &mut rng).await;
        let cut_steps = self.observer.cut_steps();
        let mut number = 0;
        while !self.state().has_ended {
            let is_cutting = timeout(POLL_INTERVAL * 2, cut_steps.notified()).await.is_ok();
            for _ in 0..if is_cutting { BURST } else { 1 } {
                number += 1;
                let view = self.observer.newest_view();
                let partition = number as u32 % self.chain_partitions;
                let leader = view.partition_number(&topic, partition).and_then(|it| it.led_by());
                let mut nodes = self.endpoints.all().into_iter().filter_map(|it| it.handle());
                let Some(node) = nodes.find(|it| Some(it.identity().disk) == leader) else {
                    continue;
                };
                let request = append(&topic, partition, number);
                let response = timeout(RESPONSE_TIMEOUT, node.request(request)).await;
                let Ok(Response::Command(_)) = response else { break };
                if self.state().has_ended {
                    return;
                }
                self.state().chain.0.insert(number);
                // The shortest sleep of the runtime.
                sleep(Duration::from_millis(1)).await;
            }
        }
    }

    async fn create_chain(&self, name: &TopicName, rng: &mut SimRng) {
        let partitions = Some(self.chain_partitions);
        let durability = Some(Durability::Leader);
        while !self.observer.newest_view().topics.contains_key(name) {
            sleep(POLL_INTERVAL).await;
            let Some(node) = self.pick(rng).and_then(|machine| machine.handle()) else { continue };
            let patch = ConfigPatch { partitions, durability, ..ConfigPatch::default() };
            let create = ControlRequest::ConfigureTopic { name: name.clone(), patch, reset: false };
            _ = timeout(RESPONSE_TIMEOUT, node.control(create)).await;
        }
    }

    fn pick(&self, rng: &mut SimRng) -> Option<Machine> {
        pick_server(&self.endpoints, rng)
    }
}

/// Picks a machine that serves HTTP.
fn pick_server(endpoints: &Endpoints, rng: &mut SimRng) -> Option<Machine> {
    let mut all = endpoints.all();
    all.retain(|machine| machine.handle().is_some());
    let last = all.len().checked_sub(1)?;
    Some(all.swap_remove(rng.range(0, last as u64) as usize))
}

/// Starts an operation, and returns its number.
pub(super) async fn begin(
    endpoints: &Endpoints,
    observer: &ClusterObserver,
    machine: usize,
    method: &str,
    path: &str,
    body: Value,
) -> Result<u64, String> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let mut http = endpoints.admin_client(machine);
    let result = http.request(method, path, &[], body.into(), RESPONSE_TIMEOUT * 4).await;
    observer.log_client(&format!("{method} {path}: {result:?}"));
    let number = match &result {
        HttpResult::Response(202, operation) => operation["number"].as_u64(),
        _ => None,
    };
    number.ok_or_else(|| format!("{method} {path} should start an operation, but got {result}"))
}

/// Waits until an operation has ended. The error describes its failure.
pub(super) async fn await_outcome(
    endpoints: &Endpoints,
    observer: &ClusterObserver,
    number: u64,
    mut rng: SimRng,
) -> Result<(), String> {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(machine) = pick_server(endpoints, &mut rng) else { continue };
        let mut http = endpoints.admin_client(machine.number);
        let result = http.get("/backup-operations", RESPONSE_TIMEOUT).await;
        let mut all =
            result.ok().and_then(|list| list["operations"].as_array()).into_iter().flatten();
        if let Some(ended) = all.find(|one| one["number"] == number && one["status"] != "running") {
            observer.log_client(&format!("an operation has ended: {ended}"));
            return if ended["status"] == "complete" { Ok(()) } else { Err(ended.to_string()) };
        }
    }
}

fn append(topic: &TopicName, partition: u32, number: u64) -> Request {
    let message = Message { payload: Some(number.to_string().into()), ..Default::default() };
    let batch = AppendBatch::new(Source(WRITER_STREAM), vec![message]);
    let topic = topic.clone();
    Request::Command(Box::new(PartitionCommand {
        topic,
        partition,
        of: None,
        command: Command::Append(batch),
    }))
}
