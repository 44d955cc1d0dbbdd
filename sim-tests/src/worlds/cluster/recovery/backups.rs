//! BackupRestores, against an exact model: a cluster makes one to three backups of a growing
//! history, deletes some, and one of the others is restored.
//!
//! Each operation may meet a fault at one of its steps, and administration at another. It may then
//! fail, but it must end, and its repeat must succeed.

use std::time::Duration;

use futures_util::FutureExt as _;
use serde_json::{Value, json};
use sprawl_core::cluster::backups::Operation;
use sprawl_core::cluster::event::ControlRequest;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{BACKOFF, Cluster, TOPIC, topic_name};
use super::workload::{Moment, Workload};
use super::{NODES, Scenario};
use crate::client::HttpResult;
use crate::plan::SimRng;
use crate::worlds::cluster::backups::await_outcome;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::steps::{BackupSigns, BackupStep, is_reached};

/// The events that are counted, besides the faults at each step.
const COUNTED: [&str; 12] = [
    "backups",
    "deleted backups",
    "restored clusters",
    "restored topics",
    "repeated operations",
    "second operations",
    "purges beside a backup",
    "changes beside an operation",
    "deletions of a topic during its restore",
    "outages of the store",
    "isolated nodes",
    "stopped nodes",
];
/// Percentage of operations that meet a fault, and of those that meet administration.
const FAULT_PERCENT: u64 = 70;
const ADMINISTRATION_PERCENT: u64 = 70;
/// Time limit for an operation.
const OPERATION_LIMIT: Duration = Duration::from_secs(300);
/// The time for which a node may refuse an operation because it has yet to end its part in an
/// earlier one, which another node has completed.
const BUSY_TIME: Duration = Duration::from_secs(15);
/// The downtime of a restored partition's leader, which is long enough for a failover.
const FAILOVER_TIME: Duration = Duration::from_secs(4);

/// An HTTP request: its method, path and body.
type Call = (&'static str, String, Value);

/// What an administrator does during an operation.
#[derive(Clone, Debug)]
enum Administration {
    /// Asks for another operation, which must not run at the same time.
    Second(Call),
    /// Purges the topic below an offset.
    Purge(u64),
    /// Deletes the topic, which is the only way to cancel its restore.
    Cancel,
    /// Sends a request whose outcome the model need not know.
    Change(Call),
}

/// The place into which a backup is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    WholeCluster,
    /// A new cluster, which gets one topic.
    TopicElsewhere,
    /// The cluster that made the backup, after the topic was deleted.
    TopicInPlace,
}

/// Returns the events of this scenario.
pub(super) fn counted() -> impl Iterator<Item = &'static str> {
    let steps = [&BackupStep::OF_BACKUP[..], &BackupStep::OF_RESTORE, &BackupStep::OF_DELETION];
    steps.concat().into_iter().map(BackupStep::fault_event).chain(COUNTED)
}

impl Scenario {
    pub(super) async fn back_up_and_restore(
        &mut self,
        mut workload: Workload,
    ) -> Result<(), String> {
        let mut rng = self.rng.clone();
        let nodes = rng.pick(&[1, NODES]);
        let original = self.start_cluster("the cluster that is backed up", nodes);
        original.await_ready().await?;
        workload.set_up(&original, nodes as u32).await?;
        let mut backups = Vec::new();
        for number in 0..rng.range(1, 3) {
            workload.extend(&original).await?;
            backups.push(back_up(&original, &mut workload, number, &mut rng).await?);
        }
        // The clients remember more than the backup has.
        workload.extend(&original).await?;
        let mut backups = rng.shuffled(backups.into_iter());
        let (name, moment) = backups.pop().expect("there is a backup");
        for (other, _) in backups {
            if rng.percent(75) {
                delete(&original, &other, &mut rng).await?;
            }
        }

        let destination = rng.pick(&[
            Destination::WholeCluster,
            Destination::TopicElsewhere,
            Destination::TopicInPlace,
        ]);
        let cluster = if destination == Destination::TopicInPlace {
            original.control(ControlRequest::DeleteTopic { name: topic_name() }).await?;
            original
        } else {
            original.kill();
            let findings = self.findings.for_cluster("the object store of the restore");
            self.store = self.store.with_only_backups(findings);
            let cluster = self.start_cluster("the cluster that restores", rng.pick(&[1, NODES]));
            cluster.await_ready().await?;
            cluster
        };
        cluster.settle().await?;
        restore(&cluster, &name, destination, &mut rng).await?;
        if rng.percent(30) {
            delete(&cluster, &name, &mut rng).await?;
        }
        if rng.percent(50) {
            cluster.leading_machine()?.restart(rng.percent(50), FAILOVER_TIME);
            sleep(FAILOVER_TIME).await;
            cluster.settle().await?;
        }
        workload.return_to(moment, &cluster).await?;
        workload.check_recovered(&cluster, destination == Destination::WholeCluster).await
    }
}

/// Makes a backup, and returns its name and what it must hold.
async fn back_up(
    cluster: &Cluster,
    workload: &mut Workload,
    number: u64,
    rng: &mut SimRng,
) -> Result<(String, Moment), String> {
    let full = rng.percent(25);
    let no_archive = rng.percent(40);
    let request = |name: &str| -> Call {
        let body = json!({"name": name, "full": full, "no_archive": no_archive});
        ("POST", "/backups".to_owned(), body)
    };
    let mut moment = workload.moment();
    let administration = match rng.range(0, 3) {
        0 => Administration::Second(request(&format!("b{number}-second"))),
        1 => Administration::Purge(workload.pick_purge()),
        // A move of keys waits for an open transaction, and a backup for the move.
        2 if !workload.has_open_transaction() => {
            let body = json!({"partitions": number + 2});
            Administration::Change(("PATCH", format!("/topics/{TOPIC}"), body))
        }
        _ => unrelated_change(rng),
    };
    let mut name = format!("b{number}");
    let steps = &BackupStep::OF_BACKUP;
    let attempt = disturb(cluster, &request(&name), steps, administration, rng).await?;
    if let Some(Administration::Purge(below)) = attempt.administered {
        workload.on_purged(below);
        moment.may_start_at(below);
    }
    if !attempt.is_complete {
        // A backup that was given up may still be complete, and its name is then taken.
        name = format!("b{number}-again");
        moment = workload.moment();
        repeat(cluster, &request(&name), rng).await?;
    }
    cluster.count("backups");
    Ok((name, moment))
}

/// Deletes a backup. If that fails, its summary or some of its objects stay.
async fn delete(cluster: &Cluster, name: &str, rng: &mut SimRng) -> Result<(), String> {
    let request = ("DELETE", format!("/backups/{name}"), Value::Null);
    let body = json!({"name": format!("{name}-beside-deletion")});
    let second = Administration::Second(("POST", "/backups".to_owned(), body));
    if disturb(cluster, &request, &BackupStep::OF_DELETION, second, rng).await?.is_complete {
        if cluster.store.backups().contains(name) {
            return Err(format!("backup {name} exists after its deletion"));
        }
        cluster.count("deleted backups");
    }
    Ok(())
}

async fn restore(
    cluster: &Cluster,
    name: &str,
    destination: Destination,
    rng: &mut SimRng,
) -> Result<(), String> {
    let is_whole = destination == Destination::WholeCluster;
    let body = if is_whole { json!({}) } else { json!({"topics": [{"topic": TOPIC}]}) };
    let request = ("POST", format!("/backups/{name}/restore"), body);
    let verification = ("POST", format!("/backups/{name}/verify"), Value::Null);
    let administration = match rng.range(0, 4) {
        0 => Administration::Second(request.clone()),
        1 => Administration::Second(verification.clone()),
        // A whole backup needs an empty cluster, and does not bring a deleted topic back.
        _ if is_whole => change_of_settings(rng),
        2 => unrelated_change(rng),
        _ => Administration::Cancel,
    };
    let attempt = disturb(cluster, &request, &BackupStep::OF_RESTORE, administration, rng).await?;
    let is_cancelled = matches!(attempt.administered, Some(Administration::Cancel));
    // The repeat of a complete restore must change nothing.
    if !attempt.is_complete || is_cancelled || rng.percent(25) {
        repeat(cluster, &request, rng).await?;
    }
    if rng.percent(25) {
        repeat(cluster, &verification, rng).await?;
    }
    cluster.count(if is_whole { "restored clusters" } else { "restored topics" });
    Ok(())
}

fn unrelated_change(rng: &mut SimRng) -> Administration {
    let path = format!("/topics/other-{}", rng.range(0, 1));
    Administration::Change(match rng.range(0, 4) {
        0 | 1 => ("PUT", path, json!({"partitions": rng.range(1, 3)})),
        2 => ("DELETE", path, Value::Null),
        3 => ("POST", "/cluster/rebalance".to_owned(), Value::Null),
        _ => return change_of_settings(rng),
    })
}

fn change_of_settings(rng: &mut SimRng) -> Administration {
    let body = json!({"max_message_bytes": rng.range(1_024, 4_096)});
    Administration::Change(("PATCH", format!("/topics/{TOPIC}"), body))
}

/// The result of an operation that was open to faults and administration.
struct Attempt {
    is_complete: bool,
    /// The administration, if it took place.
    administered: Option<Administration>,
}

/// Runs an operation, and aims a fault and the administration at two of its steps.
async fn disturb(
    cluster: &Cluster,
    request: &Call,
    steps: &[BackupStep],
    administration: Administration,
    rng: &mut SimRng,
) -> Result<Attempt, String> {
    let asked = cluster.pick(rng);
    let signs = &BackupSigns {
        endpoints: cluster.endpoints.clone(),
        observer: cluster.observer.clone(),
        store: cluster.store.clone(),
    };
    let operation = perform(cluster, &asked, request, rng.fork()).shared();
    let mut own = rng.fork();
    let fault = async {
        let step = own.pick(steps);
        let strikes = own.percent(FAULT_PERCENT)
            && is_reached(signs.await_step(step, &mut own), operation.clone()).await;
        if strikes {
            cluster.count(step.fault_event());
            cluster.strike(&asked, true, &mut own).await;
        }
        strikes
    };
    let beside = async {
        let step = rng.pick(steps);
        if !rng.percent(ADMINISTRATION_PERCENT)
            || !is_reached(signs.await_step(step, rng), operation.clone()).await
        {
            return Ok(None);
        }
        administer(cluster, &administration, rng).await.map(|()| Some(administration))
    };
    let (outcome, has_struck, administered) = tokio::join!(operation.clone(), fault, beside);
    let administered = administered?;
    let may_fail = has_struck || matches!(administered, Some(Administration::Cancel));
    let outcome = outcome.ok_or_else(|| format!("{} {} does not end", request.0, request.1))?;
    cluster.settle().await?;
    match outcome {
        Err(failure) if !may_fail => Err(format!("an operation fails without a fault: {failure}")),
        outcome => Ok(Attempt { is_complete: outcome.is_ok(), administered }),
    }
}

async fn administer(
    cluster: &Cluster,
    administration: &Administration,
    rng: &mut SimRng,
) -> Result<(), String> {
    let machine = cluster.pick(rng);
    match administration {
        Administration::Second((method, path, body)) => {
            cluster.count("second operations");
            cluster.call(&machine, method, path, body).await;
            let view = cluster.observer.newest_view();
            if Operation::all(&view).filter(|one| one.outcome.is_none()).count() > 1 {
                return Err(format!("{method} {path} runs beside another operation"));
            }
        }
        Administration::Purge(below) => {
            cluster.count("purges beside a backup");
            cluster.purge(&topic_name(), 0, *below).await?;
        }
        Administration::Cancel => {
            cluster.count("deletions of a topic during its restore");
            cluster.call(&machine, "DELETE", &format!("/topics/{TOPIC}"), &Value::Null).await;
        }
        Administration::Change((method, path, body)) => {
            cluster.count("changes beside an operation");
            cluster.call(&machine, method, path, body).await;
        }
    }
    Ok(())
}

/// Runs an operation that nothing disturbs, and that must therefore succeed.
async fn repeat(cluster: &Cluster, request: &Call, rng: &mut SimRng) -> Result<(), String> {
    cluster.count("repeated operations");
    let outcome = perform(cluster, &cluster.pick(rng), request, rng.fork()).await;
    let outcome = outcome.unwrap_or_else(|| Err("it does not end".to_owned()));
    outcome
        .map_err(|failure| format!("{} {} fails when repeated: {failure}", request.0, request.1))?;
    cluster.settle().await
}

/// Returns the outcome of an operation, or `None` if it does not end.
async fn perform(
    cluster: &Cluster,
    machine: &Machine,
    request: &Call,
    rng: SimRng,
) -> Option<Result<(), String>> {
    let Cluster { endpoints, observer, .. } = cluster;
    let outcome = async {
        let number = begin(cluster, machine, request).await?;
        await_outcome(endpoints, observer, number, rng).await
    };
    timeout(OPERATION_LIMIT, outcome).await.ok()
}

/// Starts an operation, and returns its number.
async fn begin(cluster: &Cluster, machine: &Machine, request: &Call) -> Result<u64, String> {
    let (method, path, body) = request;
    let started = Instant::now();
    loop {
        match cluster.call(machine, method, path, body).await {
            HttpResult::Response(202, operation) => {
                return operation["number"].as_u64().ok_or(format!("{operation} has no number"));
            }
            HttpResult::Response(409, _) if started.elapsed() < BUSY_TIME => sleep(BACKOFF).await,
            result => return Err(format!("{method} {path} gets {result}")),
        }
    }
}
