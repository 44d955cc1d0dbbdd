//! MonitoringTellsTheTruth: each node's `/health` and `/metrics` agree with the lasting faults, and
//! with the results of clients' requests.
//!
//! Failure detectors take time, and so do alerts. A mistake therefore counts only if the same node
//! makes it in every round until the time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use madsim::runtime::Handle;
use serde_json::Value;
use sprawl_io::handle::NodeHandle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::alerts::{Scrape, Truth};
use super::faults::Damage;
use super::health::find_unserved;
use crate::client::{HttpClient, HttpResult};
use crate::invariants::wording;
use crate::limits::Limit;
use crate::worlds::cluster::final_checks::wait_until;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::world::World;

const CLIENTS_IP: [u8; 4] = [10, 0, 1, 90];
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// A node that hears no other one slows its gossip probes, and so is the last to know.
const MISTAKE_LIMIT: Duration = Duration::from_secs(120);
/// The findings that tell an operator that requests fail.
const OUTAGE_CODES: [&str; 2] = ["partitions_leaderless", "partitions_frozen"];
/// The tables that a watch on another node occupies. If one is small, long polls can keep it full,
/// and the callers retry for as long as that lasts.
const CALL_LIMITS: [Limit; 3] = [Limit::PeerCalls, Limit::InboundRequests, Limit::PendingPulls];

/// The responses of one node.
struct Report {
    health: Value,
    metrics: Scrape,
}

pub(super) async fn check(world: &mut World, damage: &Damage) {
    let clients = Handle::current().create_node().name("monitor").ip(CLIENTS_IP.into()).build();
    let machines = [damage.healthy.clone(), damage.cut_off()].concat();
    let deadline = world.began.elapsed() + MISTAKE_LIMIT;
    let mut latest: BTreeMap<usize, Report> = BTreeMap::new();
    let mut lasting: Option<BTreeSet<(usize, String)>> = None;
    let mut rejected_before = count_rejected_calls();
    loop {
        let truth = find_truth(world, &damage.healthy, rejected_before).await;
        rejected_before += truth.rejected_calls;
        let mut mistakes = BTreeSet::new();
        for machine in &machines {
            let Some(node) = machine.running_node() else { continue };
            let number = machine.number;
            let task = clients.spawn(ask(world.endpoints.admin_client(number)));
            let Some(report) = finish(world, task).await else {
                mistakes.insert((number, "it does not answer /health and /metrics".to_owned()));
                continue;
            };
            let found = if damage.healthy.iter().any(|one| one.number == number) {
                report.mistakes_in_majority(&node, latest.get(&number), &truth)
            } else {
                report.mistakes_in_minority(&node, &damage.healthy)
            };
            mistakes.extend(found.into_iter().map(|mistake| (number, mistake)));
            latest.insert(number, report);
        }
        mistakes.retain(|mistake| lasting.as_ref().is_none_or(|all| all.contains(mistake)));
        let Some(&(first, _)) = mistakes.first() else { break };
        let summary = describe_mistakes(&mistakes, &truth);
        world.observer.log_world(&format!("monitoring is wrong: {summary}"));
        if world.began.elapsed() >= deadline {
            let findings = latest.get(&first).map(Report::describe_findings);
            let findings = wording::optional(findings, "unknown");
            let detail = format!(
                "monitoring has been wrong for {MISTAKE_LIMIT:?}: {summary}; the health findings \
                 of machine {first} are {findings}"
            );
            world.findings.violated("MonitoringTellsTheTruth", detail);
            break;
        }
        lasting = Some(mistakes);
        world.run_until(world.began.elapsed() + ROUND_INTERVAL).await;
    }
    Handle::current().kill(clients.id());
}

fn describe_mistakes(mistakes: &BTreeSet<(usize, String)>, truth: &Truth) -> String {
    let clauses: Vec<String> = mistakes
        .iter()
        .map(|(number, mistake)| format!("on machine {number}, {mistake}"))
        .collect();
    format!("{}; in fact, {}", clauses.join("; "), truth.describe())
}

/// Returns the number of calls that small limits have rejected in this run, on all nodes.
fn count_rejected_calls() -> u64 {
    CALL_LIMITS.into_iter().map(Limit::times_reached).sum()
}

async fn find_truth(world: &mut World, healthy: &[Machine], rejected_before: u64) -> Truth {
    let nodes: Vec<NodeHandle> = healthy.iter().filter_map(Machine::handle).collect();
    let disks: BTreeSet<_> = nodes.iter().map(|node| node.identity().disk).collect();
    let partitions: Vec<_> = world.observer.newest_view().partitions.values().cloned().collect();
    let task = tokio::spawn(find_unserved(nodes, partitions));
    let failed = finish(world, task).await;
    let view = world.observer.newest_view();
    let unserved = failed.iter().filter_map(|id| view.partitions.get(id));
    let plan = &world.plan;
    Truth {
        lost_nodes: view.nodes.keys().filter(|disk| !disks.contains(*disk)).count(),
        unserved: unserved.map(|one| format!("{}/{}", one.topic, one.number)).collect(),
        lacks_replicas: view.partitions.values().any(|one| view.is_under_replicated(one)),
        has_corruption: !world.observer.corrupt_partitions().is_empty(),
        provokes_failures: plan.security.is_some()
            || plan.streams.is_some()
            || plan.connectors.is_some()
            || plan.backups,
        has_audit_log: plan.security.is_some(),
        rejected_calls: count_rejected_calls() - rejected_before,
    }
}

/// Supervises the machines until a task has ended.
async fn finish<T: Send + Sync + 'static>(world: &mut World, task: JoinHandle<T>) -> T {
    wait_until(world, Duration::MAX, |_| task.is_finished()).await;
    task.await.expect("the check is not cancelled")
}

async fn ask(mut http: HttpClient) -> Option<Report> {
    let HttpResult::Response(_, health) = http.get("/health", RESPONSE_TIMEOUT).await else {
        return None;
    };
    let scrape = async {
        let response = http.send("GET", "/metrics", &[], Bytes::new()).await?;
        let body = response.into_body().collect().await.ok()?.to_bytes();
        Some(Scrape::parse(&String::from_utf8_lossy(&body)))
    };
    let metrics = timeout(RESPONSE_TIMEOUT, scrape).await.ok().flatten()?;
    Some(Report { health, metrics })
}

impl Report {
    fn has(&self, code: &str) -> bool {
        self.health["findings"].as_array().into_iter().flatten().any(|one| one["code"] == code)
    }

    fn describe_findings(&self) -> String {
        let findings = self.health["findings"].as_array().into_iter().flatten();
        wording::list(findings.map(|finding| {
            let code = finding["code"].as_str().unwrap_or_default();
            let status = finding["status"].as_str().unwrap_or_default();
            let detail = finding["detail"].as_str().unwrap_or_default();
            format!("{code} ({status}: {detail})")
        }))
    }

    fn mistakes_in_majority(
        &self,
        node: &NodeHandle,
        previous: Option<&Self>,
        truth: &Truth,
    ) -> Vec<String> {
        let empty = Scrape::default();
        let mut all = self.metrics.mistakes(previous.map_or(&empty, |it| &it.metrics), truth);
        if truth.serves_all() {
            all.extend(self.metrics.missing_lags(&node.view(), node.identity().disk));
        }
        if self.has("nodes_down") != (truth.lost_nodes > 0) {
            all.push("health is wrong about nodes_down".to_owned());
        }
        let reports_outage = OUTAGE_CODES.iter().any(|code| self.has(code));
        if truth.serves_all() && (reports_outage || self.health["status"] == "critical") {
            all.push("health reports an outage, but every partition is served".to_owned());
        }
        if !truth.unserved.is_empty() && !truth.has_corruption && !reports_outage {
            all.push("health reports no unserved partition".to_owned());
        }
        all
    }

    /// To a node that is cut off, the cluster looks as if it had lost its quorum.
    fn mistakes_in_minority(&self, node: &NodeHandle, healthy: &[Machine]) -> Vec<String> {
        let mut all = Vec::new();
        if self.metrics.value("sprawl_raft_has_leader") != Some(0.0) {
            all.push("it is cut off, but does not report the lack of a controller".to_owned());
        }
        let first = &self.health["incidents"][0];
        if first["code"] != "nodes_down" || first["status"] != "critical" {
            all.push("it is cut off, but does not lead with a critical nodes_down".to_owned());
        }
        let beyond: BTreeSet<_> =
            healthy.iter().filter_map(|one| Some(one.handle()?.identity().disk)).collect();
        let view = node.view();
        let lacks_leader = view.partitions.values().any(|one| beyond.contains(&one.leader));
        let is_reported = self.has("partitions_leaderless")
            && self.metrics.value("sprawl_partitions_leaderless") > Some(0.0);
        if lacks_leader && !is_reported {
            all.push("it is cut off from leaders, but reports no leaderless partition".to_owned());
        }
        all
    }
}
