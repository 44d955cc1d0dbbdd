//! BackupCompletes and BackupRestores: the healed cluster makes a backup; and after all disks and
//! the live archive are destroyed, each complete backup restores into a new cluster, in which the
//! checks of messages, transactions, jobs and sessions pass.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt as _;
use serde_json::json;
use sprawl_core::broker::request::Response;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_io::handle::NodeHandle;
use tokio::time::{sleep, timeout};

use super::trouble::Trouble;
use super::{CONVERGE_LIMIT, DRAIN_LIMIT, running_nodes, wait_until};
use crate::env::object_store::SimObjectStore;
use crate::invariants::backups::check_holds;
use crate::plan::SimRng;
use crate::worlds::cluster::backups::{
    AcknowledgedWrites, BackupWorkload, CHAIN, await_outcome, begin,
};
use crate::worlds::cluster::endpoints::{Endpoints, RestoredCluster};
use crate::worlds::cluster::machine::{Machine, MachineState};
use crate::worlds::cluster::messaging::fetch;
use crate::worlds::cluster::observer::ClusterObserver;
use crate::worlds::cluster::steps::{BackupSigns, BackupStep, is_reached};
use crate::worlds::cluster::world::World;

/// RNG stream of the first restore. The others follow.
const FIRST_STREAM: u64 = 79_100;
/// RNG stream of the restore into the running cluster, and the topic that it creates.
const LIVE_STREAM: u64 = 79_099;
const CHAIN_COPY: &str = "backups.copy";
/// Time limit for a backup or a restore. Each may move thousands of small objects.
const OPERATION_LIMIT: Duration = Duration::from_secs(300);
/// Longest time for which the workloads go on for the last backup.
const HEALED_ACTIVITY: Duration = Duration::from_secs(15);
/// Percentage of restores whose node loses power at one of their steps.
const INTERRUPTED_PERCENT: u64 = 70;
/// The longest wait for the step of a restore at which the running cluster gets into trouble.
const STEP_WAIT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const UNREADABLE_CHAIN: &str = "the chain of the backups workload cannot be read";

/// A new cluster of one node.
#[derive(Clone)]
struct NewCluster {
    machine: Machine,
    endpoints: Endpoints,
    observer: ClusterObserver,
    store: SimObjectStore,
}

/// Starts the last backup, and gives it some time while the workloads still run.
pub(super) async fn begin_last_backup(world: &mut World) {
    let Some(backups) = world.backups.clone() else { return };
    backups.state().is_ending = true;
    let limit = world.began.elapsed() + HEALED_ACTIVITY;
    wait_until(world, limit, |_| backups.state().has_ended).await;
}

/// Waits for the last backup. No cut succeeds while a workload keeps key ranges moving.
pub(super) async fn await_last_backup(world: &mut World) {
    let Some(backups) = world.backups.clone() else { return };
    let limit = world.began.elapsed() + OPERATION_LIMIT;
    if !wait_until(world, limit, |_| backups.state().has_ended).await {
        let detail =
            format!("the healed cluster makes no backup: {}", backups.state().latest_error);
        return world.findings.violated("BackupCompletes", detail);
    }
    // The chain's leaders acknowledge alone, so faults lose some of its writes.
    let Some((_, node)) = running_nodes(world).pop() else { return };
    match timeout(CONVERGE_LIMIT, read_chain(&node, CHAIN)).await {
        Ok(kept) => backups.state().chain.0.retain(|number| kept.contains(number)),
        Err(_) => world.findings.violated("EveryRequestResolves", UNREADABLE_CHAIN.to_owned()),
    }
}

/// Restores the chain under another name into the running cluster, while that is in trouble.
pub(super) async fn restore_beside_clients(world: &mut World) {
    if !world.plan.overlap {
        return;
    }
    let Some(backups) = world.backups.clone() else { return };
    let Some(name) = backups.state().complete.last().cloned() else { return };
    let acked_writes = backups.state().requested[&name].clone();
    // An early backup may precede the topic.
    if acked_writes.chain.0.is_empty() {
        return;
    }
    if let Err(failure) = restore_copy(world, &backups, &name, &acked_writes).await {
        let detail = format!("backup {name}, into the running cluster: {failure}");
        world.findings.violated("BackupRestores", detail);
    }
}

async fn restore_copy(
    world: &mut World,
    backups: &BackupWorkload,
    name: &str,
    acked_writes: &AcknowledgedWrites,
) -> Result<(), String> {
    let mut rng = SimRng::new(world.plan.seed, LIVE_STREAM);
    let (machine, _) = running_nodes(world).pop().ok_or("no node runs")?;
    let path = format!("/backups/{name}/restore");
    let body = json!({"topics": [{"topic": CHAIN, "as": CHAIN_COPY}]});
    let endpoints = world.endpoints.clone();
    let observer = world.observer.clone();
    let begun = backups.clients.spawn(async move {
        begin(&endpoints, &observer, machine.number, "POST", &path, body).await
    });
    let number = begun.await.expect("the clients are not killed")?;
    let step = rng.pick(&BackupStep::OF_RESTORE);
    is_reached(backups.signs.await_step(step, &mut rng), sleep(STEP_WAIT)).await;
    Trouble::start(world, "restore", &mut rng).end(world).await;

    let endpoints = world.endpoints.clone();
    let observer = world.observer.clone();
    let ended = backups
        .clients
        .spawn(async move { await_outcome(&endpoints, &observer, number, rng).await });
    let ended = timeout(OPERATION_LIMIT, ended).await.map_err(|_| "the restore does not end")?;
    ended.expect("the clients are not killed")?;
    let (_, node) = running_nodes(world).pop().ok_or("no node runs")?;
    check_chain(world, backups, acked_writes, &node, CHAIN_COPY).await
}

pub(super) async fn restore_each(world: &World) {
    let Some((backups, store)) = world.backups.as_ref().zip(world.object_store.as_ref()) else {
        return;
    };
    for machine in world.machines.iter().filter(|machine| machine.state() != MachineState::Gone) {
        machine.set_state(MachineState::Gone);
        machine.kill(true);
    }
    let stored = store.backups();
    let requested = backups.state().requested.clone();
    if let Some(name) = backups.state().complete.difference(&stored).next() {
        world.findings.violated("BackupRestores", format!("the complete backup {name} is gone"));
    }
    let complete = requested.iter().filter(|(name, _)| stored.contains(*name));
    for (position, (name, acked_writes)) in complete.enumerate() {
        let (observer, findings) = world.observer.for_second_cluster("a restored backup");
        // Earlier checks have used the next two numbers.
        let machine = world.new_machine(world.machines.len() + 2 + position, &observer);
        let store = store.with_only_backups(findings);
        let machine = machine.bootstrapping().with_object_store(store.clone());
        let endpoints = Endpoints::new(world.plan.security.is_some());
        endpoints.add(&machine);
        endpoints.close();
        let cluster = NewCluster { machine, endpoints, observer, store };
        let rng = SimRng::new(world.plan.seed, FIRST_STREAM + position as u64);
        let restore = backups.clients.spawn(cluster.clone().restore(name.clone(), rng));
        let result = match timeout(OPERATION_LIMIT, restore).await {
            Ok(Ok(Ok(()))) => cluster.check(world, backups, acked_writes).await,
            Ok(Ok(Err(failure))) => Err(failure),
            _ => Err("the restore does not end".to_owned()),
        };
        cluster.machine.set_state(MachineState::Gone);
        cluster.machine.kill(false);
        world.observer.log_client(&format!("restored {name}: {:?}", cluster.observer.chain()));
        if let Err(failure) = result {
            return world.findings.violated("BackupRestores", format!("backup {name}: {failure}"));
        }
        backups.state().restored += 1;
    }
}

impl NewCluster {
    async fn restore(self, name: String, mut rng: SimRng) -> Result<(), String> {
        self.machine.start();
        while self.machine.handle().is_none() {
            sleep(RETRY_INTERVAL).await;
        }
        sleep(Duration::from_secs(1)).await;
        let path = format!("/backups/{name}/restore");
        let number =
            begin(&self.endpoints, &self.observer, self.machine.number, "POST", &path, json!({}))
                .await?;
        let Self { machine, endpoints, observer, store } = self;
        let signs = BackupSigns { endpoints, observer, store };
        let outcome = await_outcome(&signs.endpoints, &signs.observer, number, rng.fork()).shared();
        let step = rng.pick(&BackupStep::OF_RESTORE);
        if rng.percent(INTERRUPTED_PERCENT)
            && is_reached(signs.await_step(step, &mut rng), outcome.clone()).await
        {
            machine.restart(true, RETRY_INTERVAL);
        }
        outcome.await?;
        // The power may have failed after the restore had recorded its outcome.
        while machine.handle().is_none() {
            sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    async fn check(
        &self,
        world: &World,
        backups: &BackupWorkload,
        acked_writes: &AcknowledgedWrites,
    ) -> Result<(), String> {
        let node = self.machine.handle().ok_or("the node has stopped")?;
        check_chain(world, backups, acked_writes, &node, CHAIN).await?;
        world.messages.check_restored(&node, &acked_writes.messages, CONVERGE_LIMIT).await?;
        let cluster = RestoredCluster {
            endpoints: &self.endpoints,
            observer: &self.observer,
            clients: &backups.clients,
        };
        let checks = [
            (
                "transactions",
                world.kafka.as_ref().map(|it| it.check_restored(cluster, &acked_writes.records)),
            ),
            (
                "sessions",
                world
                    .mqtt
                    .as_ref()
                    .zip(acked_writes.queued.as_ref())
                    .map(|(it, due)| it.check_restored(cluster, due)),
            ),
            ("jobs", world.streams.as_ref().map(|it| it.check_restored(cluster, DRAIN_LIMIT))),
        ];
        for (what, check) in checks.into_iter().filter_map(|(what, check)| Some((what, check?))) {
            let checked = timeout(DRAIN_LIMIT * 3, check).await;
            drop(checked.map_err(|_| format!("its {what} cannot be read back"))?);
        }
        Ok(())
    }
}

/// Checks that a restored chain is a consistent cut, and has the promised writes.
async fn check_chain(
    world: &World,
    backups: &BackupWorkload,
    acked_writes: &AcknowledgedWrites,
    node: &NodeHandle,
    name: &str,
) -> Result<(), String> {
    let chain = timeout(CONVERGE_LIMIT, read_chain(node, name)).await;
    let chain = chain.map_err(|_| UNREADABLE_CHAIN)?;
    backups.state().chain.check_cut(&chain, &world.findings);
    let due = &acked_writes.chain.0 & &backups.state().chain.0;
    check_holds("the write", &due, &chain, &world.findings);
    Ok(())
}

/// Returns the numbers of the chain's writes.
async fn read_chain(node: &NodeHandle, name: &str) -> BTreeSet<u64> {
    let topic: TopicName = name.parse().expect("the topic name is valid");
    let partitions = node.view().topics.get(&topic).map_or(0, |it| it.partitions.len() as u32);
    let mut all = BTreeSet::new();
    let mut number = 0;
    let mut from = Offset(0);
    while number < partitions {
        let response = node.request(fetch(&topic, number, from, 1_000, Duration::ZERO)).await;
        let Response::Fetched { records, next, end, .. } = response else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        all.extend(records.iter().filter_map(|record| {
            let payload = record.message().ok().flatten()?.payload?;
            str::from_utf8(&payload).ok()?.parse::<u64>().ok()
        }));
        (number, from) = if next < end { (number, next) } else { (number + 1, Offset(0)) };
    }
    all
}
