//! Reconciles SprawlClusters: applies their objects, observes their nodes, performs the planner's
//! next step, and reports the status.

mod autoscaler;
mod ingress;
pub mod names;
mod objects;
mod peer_tls;
mod planner;
mod pod;
mod pod_services;
mod volumes;
mod workload;

use std::time::Duration;

use kube::ResourceExt as _;

use self::planner::{Observed, Step};
use self::volumes::Volumes;
use self::workload::Workload;
use crate::context::{Scope, has_finalizer, is_deleted};
use crate::error::Result;
use crate::resources::{
    DeletionPolicy, SprawlCluster, SprawlClusterStatus as Status, now, parse_time, rfc3339,
};

/// The time between observations of a cluster that is changing, and of one that is not.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

pub async fn reconcile(scope: Scope, cluster: SprawlCluster) -> Result<Duration> {
    let deletes_claims = cluster.spec.deletion_policy == DeletionPolicy::Delete;
    if is_deleted(&cluster) {
        if deletes_claims && has_finalizer(&cluster) {
            Volumes::list(&scope, &cluster).await?.delete_all().await?;
        }
        scope.set_finalizer(&cluster, false).await?;
        return Ok(IDLE_INTERVAL);
    }
    scope.set_finalizer(&cluster, deletes_claims).await?;
    let old = cluster.status.clone().unwrap_or_default();
    let mut status = old.clone();
    let result = converge(&scope, &cluster, &mut status).await;
    if let Err(error) = &result {
        set_progress(&mut status, false, error.reason(), &error.to_string());
    }
    status.selector = Some(names::selector(&cluster.name_any()));
    status.observed_generation = cluster.metadata.generation;
    status.conditions.observe(cluster.metadata.generation);
    if status != old {
        scope.write_status(&cluster, &status).await?;
        scope.report_readiness(&cluster, &old.conditions, &status.conditions).await;
    }
    result
}

async fn converge(scope: &Scope, cluster: &SprawlCluster, status: &mut Status) -> Result<Duration> {
    let spec = &cluster.spec;
    let mut workload = Workload::read(scope, cluster).await?;
    let replicas = workload.replicas();
    let in_use = workload.volumes.replicas_in_use();
    let target = match &spec.autoscaling {
        Some(limits) => {
            let size = status.target_replicas.or(replicas).unwrap_or(spec.replicas.max(in_use));
            autoscaler::clamp(limits, size)
        }
        None => spec.replicas,
    };
    status.target_replicas = Some(target);
    // The nodes on retained claims may be needed for a quorum, so all of them start.
    let size = replicas.unwrap_or(target.max(in_use));
    let applied = if spec.paused { Ok(()) } else { workload.apply(size).await };
    let observed = workload.observe(status.cluster_id.clone()).await;
    report_nodes(&observed, status);
    applied?;
    if spec.paused {
        set_progress(status, false, "Paused", "spec.paused is set");
        return Ok(IDLE_INTERVAL);
    }
    if replicas.is_none() {
        status.last_scale_time = Some(rfc3339(now()));
        scope.event(cluster, "Created", &format!("created a StatefulSet of {size} pods")).await;
    }
    for (ordinal, view) in observed.unrecorded() {
        workload.volumes.record(ordinal, view).await?;
    }
    workload.volumes.expand(size, &mut status.conditions).await?;

    let deletes_claims = spec.storage.scale_down_policy == DeletionPolicy::Delete;
    let mut step = planner::plan(&observed, target, deletes_claims);
    if let Step::Resize(_) = step {
        // Written first, so that a crash cannot skip the cooldown.
        status.last_scale_time = Some(rfc3339(now()));
        let mut stored = cluster.status.clone().unwrap_or_default();
        stored.last_scale_time.clone_from(&status.last_scale_time);
        scope.write_status(cluster, &stored).await?;
    }
    let message = workload.perform(&mut step, &observed).await?;
    match step {
        Step::Done => set_progress(status, false, "Stable", &message),
        Step::Halt(_) => set_progress(status, false, "SplitCluster", &message),
        _ => {
            let phase = continued_phase(status, planner::phase(&observed, target));
            set_progress(status, true, &phase, &message);
        }
    }
    if let Some(note) = autoscale(cluster, &workload, &observed, &step, status).await {
        scope.event(cluster, "Autoscaled", &note).await;
    }
    Ok(match step {
        Step::Done | Step::Halt(_) => IDLE_INTERVAL,
        Step::Wait(_) => BUSY_INTERVAL,
        _ => Duration::ZERO,
    })
}

/// Sets the target and the condition `Autoscaling`, and describes a change of the target. Only the
/// next reconciliation acts on it, so a target is always stored before it takes effect.
async fn autoscale(
    cluster: &SprawlCluster,
    workload: &Workload<'_>,
    observed: &Observed,
    step: &Step,
    status: &mut Status,
) -> Option<String> {
    let Some(limits) = &cluster.spec.autoscaling else {
        status.conditions.remove("Autoscaling");
        return None;
    };
    if *step != Step::Done {
        status.conditions.set("Autoscaling", false, "ClusterBusy", "the cluster is not ready");
        return None;
    }
    let advice = match workload.advice(observed).await {
        Ok(advice) => advice,
        Err(error) => {
            status.conditions.set("Autoscaling", false, "NoAdvice", &error.to_string());
            return None;
        }
    };
    let scaled_at = parse_time(status.last_scale_time.get_or_insert_with(|| rfc3339(now())));
    let size = observed.replicas;
    let decision = autoscaler::decide(limits, size, &advice, scaled_at.unwrap_or_default(), now());
    let reason = decision.reason;
    let message = &decision.message;
    status.conditions.set("Autoscaling", decision.follows_advice(), reason, message);
    if decision.target == size {
        return None;
    }
    status.target_replicas = Some(decision.target);
    let phase = if decision.target > size { "ScalingUp" } else { "ScalingDown" };
    set_progress(status, true, phase, message);
    Some(decision.message)
}

/// Sets the pod counts, the cluster id and the condition `Available`.
fn report_nodes(observed: &Observed, status: &mut Status) {
    let pods = || observed.pods.values().filter(|pod| !pod.is_terminating);
    status.replicas = Some(observed.replicas);
    status.ready_replicas = Some(pods().filter(|pod| pod.is_ready).count() as u32);
    status.updated_replicas = Some(pods().filter(|pod| !pod.is_outdated).count() as u32);
    let (reason, message) = match (observed.split(), observed.controller()) {
        (Some(message), _) => ("SplitCluster", message),
        (None, None) => ("NoController", observed.missing_controller()),
        (None, Some(view)) => {
            status.cluster_id.clone_from(&view.cluster_id);
            match view.partitions.leaderless {
                0 => ("Available", "every partition has a leader".into()),
                count => ("PartitionsLeaderless", format!("{count} partitions have no leader")),
            }
        }
    };
    status.conditions.set("Available", reason == "Available", reason, &message);
}

/// Keeps the phase of a change until the cluster has settled after its last step.
fn continued_phase(status: &Status, phase: &str) -> String {
    let previous = status.conditions.get("Progressing").filter(|one| one.status == "True");
    match previous {
        Some(one) if phase == "Recovering" => one.reason.clone(),
        Some(one) if phase == "ScalingUp" && one.reason == "Creating" => one.reason.clone(),
        _ => phase.into(),
    }
}

/// Sets the conditions `Progressing` and `Ready`.
fn set_progress(status: &mut Status, is_progressing: bool, reason: &str, message: &str) {
    let is_ready = reason == "Stable";
    status.conditions.set("Ready", is_ready, if is_ready { "Ready" } else { reason }, message);
    status.conditions.set("Progressing", is_progressing, reason, message);
}
