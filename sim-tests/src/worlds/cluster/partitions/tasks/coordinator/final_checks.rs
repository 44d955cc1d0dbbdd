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
use super::clients::ClientContext;
use super::rules::{self, OffsetsModel};

const SETTLE_LIMIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(context: &ClientContext) {
    let cluster = &context.cluster;
    match eventually(context, || read_back(context)).await {
        Ok(()) => context.records.borrow().check(&context.recorder.borrow().markers, cluster),
        Err(problem) => cluster.violated("TransactionsEnd", problem),
    }
    for group in 0..context.plan.groups() {
        if let Err(problem) = eventually(context, || read_offsets(context, group)).await {
            cluster.violated("EveryRequestResolves", problem);
        }
    }
    repeat_offset_writes(context).await;
    let histories = context.recorder.borrow().histories();
    for (id, calls) in &histories.transactions {
        let verdict = rules::check_transactions(calls, cluster).and_then(|()| {
            rules::check_markers(calls, &context.recorder.borrow().confirmations, cluster)
        });
        if let Err(problem) = verdict {
            cluster.violated("TransactionFollowsProtocol", format!("id '{id}' {problem}"));
        }
    }
    for (group, mut calls) in histories.groups {
        let name = &group.0;
        // Once a group is deleted, each coordinator drops it when its own view says so.
        let deleted_at = context.deleted.borrow().get(&group).copied();
        calls.retain(|call| deleted_at.is_none_or(|at| call.at < at));
        if let Err(problem) = rules::check_resets(&calls, cluster) {
            cluster.violated("ResetNeedsEmptyGroup", format!("group '{name}' {problem}"));
        }
        if context.plan.rolling.is_empty() {
            if let Err(problem) = rules::check_classic(&calls, &context.plan, cluster) {
                cluster
                    .violated("ClassicGroupFollowsProtocol", format!("group '{name}' {problem}"));
            }
            if let Err(problem) = rules::check_consumers(&calls, &context.plan, cluster) {
                cluster
                    .violated("ConsumerGroupFollowsProtocol", format!("group '{name}' {problem}"));
            }
        } else if let Err(problem) = rules::check_mixed(&calls, &context.plan, cluster) {
            cluster.violated("MixedGroupKeepsOwners", format!("group '{name}' {problem}"));
        }
        let checked = match OffsetsModel::after(&calls, cluster) {
            Ok(model) if deleted_at.is_none() => {
                eventually(context, || check_cursors(context, &group, &model)).await
            }
            other => other.map(drop),
        };
        if let Err(problem) = checked {
            cluster.violated("FetchedOffsetIsCurrent", format!("group '{name}' {problem}"));
        }
    }
}

/// Repeats a check until it succeeds, or the time is up.
async fn eventually<F>(context: &ClientContext, check: impl Fn() -> F) -> Result<(), String>
where
    F: Future<Output = Result<(), String>>,
{
    let deadline = context.cluster.now() + SETTLE_LIMIT;
    while let Err(problem) = check().await {
        if context.cluster.now() >= deadline {
            return Err(format!("after {SETTLE_LIMIT:?}: {problem}"));
        }
        context.cluster.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Reads all pages of the coordinator's listing. Returns `None` if a reply does not arrive.
async fn list_transactions(context: &ClientContext) -> Option<Vec<TransactionSummary>> {
    let mut all: Vec<TransactionSummary> = Vec::new();
    loop {
        let after = all.last().map(|last| last.id.clone());
        let page: Vec<TransactionSummary> = context
            .call(TransactionRequest::listing(0, after, context.cluster.view().level))
            .await?;
        if page.is_empty() {
            return Some(all);
        }
        all.extend(page);
    }
}

/// Checks that no transaction is in progress, and reads each partition as a committed reader.
async fn read_back(context: &ClientContext) -> Result<(), String> {
    if context.plan.producers.is_empty() {
        return Ok(());
    }
    let listed = list_transactions(context).await;
    let listed = listed.ok_or("the transaction coordinator does not answer")?;
    if let Some(active) = listed.iter().find(|summary| summary.is_active) {
        return Err(format!("the transaction of '{}' is still in progress", active.id));
    }
    let mut visible = BTreeSet::new();
    for partition in context.partitions() {
        let id = partition.id;
        let (offsets, stable) =
            context.read_committed(id).await.ok_or("a partition cannot be read")?;
        if stable < context.records.borrow().end(id) {
            return Err(format!("the last stable offset of partition {id} stays at {stable}"));
        }
        visible.extend(offsets.into_iter().map(|offset| (id, offset)));
    }
    context.records.borrow_mut().read_back = visible;
    Ok(())
}

/// Delivers late copies of some writes to the cursors. During the run, the next commit would hide
/// the effect of such a copy.
async fn repeat_offset_writes(context: &ClientContext) {
    let writes = context.recorder.borrow().offset_writes.clone();
    for request in context.cluster.rng().shuffled(writes.into_iter()).into_iter().take(3) {
        context.cluster.request(request).await;
    }
}

/// Gives the rules a last look at a group.
async fn read_offsets(context: &ClientContext, group: usize) -> Result<(), String> {
    let partitions = context.partitions().iter().map(|partition| partition.id).collect();
    let reply = context.ask_group(group, context.offsets(OffsetsAction::Read(partitions))).await;
    reply.map(drop).ok_or_else(|| "the group coordinator does not answer".to_owned())
}

async fn check_cursors(
    context: &ClientContext,
    group: &GroupId,
    model: &OffsetsModel,
) -> Result<(), String> {
    for Partition { id, topic, number, .. } in context.partitions() {
        let (subscription, created) = group.clone();
        let action = CursorAction::ReadOffset;
        let command = Command::Cursor(CursorCommand { subscription, created, action });
        let command = PartitionCommand { topic, partition: number, of: None, command };
        let response = context.cluster.request(Request::Command(Box::new(command))).await;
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
