//! The checks after healing: transactions end, the logs and cursors hold what they should, and
//! every recorded call follows the rules.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, PartitionCommand,
};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::tasks::groups::OffsetsAction;
use sprawl_core::tasks::transactions::{TransactionRequest, TransactionSummary};

use super::calls::GroupId;
use super::clients::Scene;
use super::rules::{self, OffsetsModel};

const SETTLE_LIMIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(scene: &Scene) {
    let cluster = &scene.cluster;
    match eventually(scene, || read_back(scene)).await {
        Ok(()) => scene.records.borrow().check(&scene.recorder.borrow().markers, cluster),
        Err(problem) => cluster.violated("TransactionsEnd", problem),
    }
    for group in 0..scene.plan.groups() {
        if let Err(problem) = eventually(scene, || read_offsets(scene, group)).await {
            cluster.violated("EveryRequestResolves", problem);
        }
    }
    repeat_offset_writes(scene).await;
    let histories = scene.recorder.borrow().histories();
    for (id, calls) in &histories.transactions {
        let verdict = rules::check_transactions(calls, cluster).and_then(|()| {
            rules::check_markers(calls, &scene.recorder.borrow().confirmations, cluster)
        });
        if let Err(problem) = verdict {
            cluster.violated("TransactionFollowsProtocol", format!("id '{id}' {problem}"));
        }
    }
    for (group, mut calls) in histories.groups {
        let name = &group.0;
        // Once a group is deleted, each coordinator drops it when its own view says so.
        let deleted_at = scene.deleted.borrow().get(&group).copied();
        calls.retain(|call| deleted_at.is_none_or(|at| call.at < at));
        if scene.plan.rolling.is_empty() {
            if let Err(problem) = rules::check_classic(&calls, &scene.plan, cluster) {
                cluster
                    .violated("ClassicGroupFollowsProtocol", format!("group '{name}' {problem}"));
            }
            if let Err(problem) = rules::check_consumers(&calls, &scene.plan, cluster) {
                cluster
                    .violated("ConsumerGroupFollowsProtocol", format!("group '{name}' {problem}"));
            }
        } else if let Err(problem) = rules::check_mixed(&calls, &scene.plan, cluster) {
            cluster.violated("MixedGroupKeepsOwners", format!("group '{name}' {problem}"));
        }
        let checked = match OffsetsModel::after(&calls, cluster) {
            Ok(model) if deleted_at.is_none() => {
                eventually(scene, || check_cursors(scene, &group, &model)).await
            }
            other => other.map(drop),
        };
        if let Err(problem) = checked {
            cluster.violated("FetchedOffsetIsCurrent", format!("group '{name}' {problem}"));
        }
    }
}

/// Repeats a check until it succeeds, or the time is up.
async fn eventually<F>(scene: &Scene, check: impl Fn() -> F) -> Result<(), String>
where
    F: Future<Output = Result<(), String>>,
{
    let deadline = scene.cluster.now() + SETTLE_LIMIT;
    while let Err(problem) = check().await {
        if scene.cluster.now() >= deadline {
            return Err(format!("after {SETTLE_LIMIT:?}: {problem}"));
        }
        scene.cluster.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Reads all pages of the coordinator's listing. Returns `None` if a reply does not arrive.
async fn list_transactions(scene: &Scene) -> Option<Vec<TransactionSummary>> {
    let mut all: Vec<TransactionSummary> = Vec::new();
    loop {
        let after = all.last().map(|last| last.id.clone());
        let page: Vec<TransactionSummary> =
            scene.call(TransactionRequest::listing(0, after)).await?;
        if page.is_empty() {
            return Some(all);
        }
        all.extend(page);
    }
}

/// Checks that no transaction is in progress, and reads each partition as a committed reader.
async fn read_back(scene: &Scene) -> Result<(), String> {
    if scene.plan.producers.is_empty() {
        return Ok(());
    }
    let listed = list_transactions(scene).await;
    let listed = listed.ok_or("the transaction coordinator does not answer")?;
    if let Some(active) = listed.iter().find(|summary| summary.is_active) {
        return Err(format!("the transaction of '{}' is still in progress", active.id));
    }
    let mut visible = BTreeSet::new();
    for partition in scene.partitions() {
        let id = partition.id;
        let (offsets, stable) =
            scene.read_committed(id).await.ok_or("a partition cannot be read")?;
        if stable < scene.records.borrow().end(id) {
            return Err(format!("the last stable offset of partition {id} stays at {stable}"));
        }
        visible.extend(offsets.into_iter().map(|offset| (id, offset)));
    }
    scene.records.borrow_mut().read_back = visible;
    Ok(())
}

/// Delivers late copies of some writes to the cursors. During the run, the next commit would hide
/// the effect of such a copy.
async fn repeat_offset_writes(scene: &Scene) {
    let writes = scene.recorder.borrow().offset_writes.clone();
    for request in scene.cluster.rng().shuffled(writes.into_iter()).into_iter().take(3) {
        scene.cluster.request(request).await;
    }
}

/// Gives the rules a last look at a group.
async fn read_offsets(scene: &Scene, group: usize) -> Result<(), String> {
    let partitions = scene.partitions().iter().map(|partition| partition.id).collect();
    let reply = scene.ask_group(group, scene.offsets(OffsetsAction::Read(partitions))).await;
    reply.map(drop).ok_or_else(|| "the group coordinator does not answer".to_owned())
}

async fn check_cursors(scene: &Scene, group: &GroupId, model: &OffsetsModel) -> Result<(), String> {
    for Partition { id, topic, number, .. } in scene.partitions() {
        let (subscription, created) = group.clone();
        let action = CursorAction::ReadOffset;
        let command = Command::Cursor(CursorCommand { subscription, created, action });
        let command = PartitionCommand { topic, partition: number, command };
        let response = scene.cluster.request(Request::Command(Box::new(command))).await;
        if let Response::Command(response) = &response
            && let CommandResponse::Offset(found) = &**response
        {
            model.check_cursor(id, found.as_ref())?;
        } else {
            return Err(format!("the cursor of partition {id} cannot be read"));
        }
    }
    Ok(())
}
