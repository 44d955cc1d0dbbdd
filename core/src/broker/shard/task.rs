//! Connects the `_sys` partitions that this shard serves to the node's task host (rules J1, J5).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{InputContext, RequestIds, Shard, check_limit};
use crate::broker::command::{CommandResponse, TaskCall};
use crate::broker::context::Context;
use crate::broker::event::{Freshness, ShardEffect, TaskMessage, TaskOutcome};
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{EntryIndex, Epoch, PartitionId, RequestId};
use crate::small_limits::Limit;
use crate::time::Time;

/// The maximum calls per shard that wait for a task.
const TASK_CALLS_MAX: Limit<usize> = Limit::new(16_384, "task-calls", &[24, 48]);
/// The time for which a confirmation of the leadership serves [`Freshness::Recent`] reads.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(5);

/// The tasks that run on this shard's partitions, and the calls to them.
#[derive(Debug, Default)]
pub(super) struct TaskLinks {
    running: BTreeMap<PartitionId, RunningTask>,
    calls: BTreeMap<RequestId, PendingCall>,
    /// Whether the task host gets every view from this shard, to follow tables (rule J10).
    pub(super) is_following: bool,
    /// The partitions whose tables the task host is still folding.
    pub(super) cold: BTreeSet<PartitionId>,
}

#[derive(Debug)]
struct RunningTask {
    epoch: Epoch,
    /// An entry whose commit proves that this node still led at the given time.
    confirmation: Option<(EntryIndex, Time)>,
}

#[derive(Debug)]
struct PendingCall {
    reply: ReplyTo,
    partition: PartitionId,
    epoch: Epoch,
}

impl TaskLinks {
    /// Starts or stops a partition's task, so that it runs in exactly the leader epoch `epoch`.
    pub(super) fn set_epoch(
        &mut self,
        partition: PartitionId,
        epoch: Option<Epoch>,
        view: &Arc<View>,
        effects: &mut Vec<ShardEffect>,
    ) {
        if self.running.get(&partition).map(|task| task.epoch) == epoch {
            return;
        }
        if self.running.remove(&partition).is_some() {
            effects.push(ShardEffect::Task(TaskMessage::Stop { partition }));
        }
        if let Some(epoch) = epoch {
            self.running.insert(partition, RunningTask { epoch, confirmation: None });
            self.send_view(view, effects);
            effects.push(ShardEffect::Task(TaskMessage::Start { partition, epoch }));
        }
    }

    /// Passes a view to the task host, if it needs one from this shard.
    pub(super) fn send_view(&self, view: &Arc<View>, effects: &mut Vec<ShardEffect>) {
        if !self.running.is_empty() || self.is_following {
            effects.push(ShardEffect::Task(TaskMessage::View(view.clone())));
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_limit("calls to tasks", self.calls.len(), TASK_CALLS_MAX.normal())
    }

    /// Passes a call to the task of a partition.
    pub(super) fn call(
        &mut self,
        partition: PartitionId,
        reply: ReplyTo,
        call: TaskCall,
        request_ids: &mut RequestIds,
        ctx: &mut Context<'_>,
    ) {
        let Some(epoch) = self.running.get(&partition).map(|task| task.epoch) else {
            return ctx.refuse(reply, Refused::NotReady);
        };
        if TASK_CALLS_MAX.is_reached(self.calls.len()) {
            let error = Refused::Overloaded("16384 calls to tasks are in progress; retry later");
            return ctx.refuse(reply, error);
        }
        let id = request_ids.allocate();
        let own = ctx.resources.view.partitions.get(&partition);
        let disk = own.map_or(ctx.resources.disk, |own| ctx.resources.space_for(&own.topic));
        self.calls.insert(id, PendingCall { reply, partition, epoch });
        ctx.effects.push(ShardEffect::Task(TaskMessage::Call { id, partition, call, disk }));
    }
}

impl Shard {
    /// Names the partitions whose tasks could not start soon on this node. The controller prefers
    /// other leaders for them (rule J10).
    pub fn set_cold_tables(&mut self, partitions: BTreeSet<PartitionId>) {
        self.tasks.cold = partitions;
    }

    pub(super) fn on_task_done(
        &mut self,
        id: RequestId,
        outcome: TaskOutcome,
        ctx: &mut InputContext<'_>,
    ) {
        let Some(call) = self.tasks.calls.remove(&id) else { return };
        let response_of = |reply| Response::Command(Box::new(CommandResponse::Task(reply)));
        match outcome {
            TaskOutcome::Written(reply) => self.respond(call.reply, response_of(reply), ctx),
            TaskOutcome::Read(reply, freshness) => {
                self.respond_as_leader(&call, response_of(reply), freshness, ctx);
            }
            TaskOutcome::Refused(error) => self.reject(call.reply, error, ctx),
            TaskOutcome::Unknown => self.respond(call.reply, Response::Unknown, ctx),
        }
    }

    /// Responds to a read once the leadership is confirmed to the degree that it asks for.
    fn respond_as_leader(
        &mut self,
        call: &PendingCall,
        response: Response,
        freshness: Freshness,
        ctx: &mut InputContext<'_>,
    ) {
        let task = self.tasks.running.get_mut(&call.partition);
        let task = task.filter(|task| task.epoch == call.epoch);
        let Some((task, partition)) = task.zip(self.partitions.get(call.partition)) else {
            return self.reject(call.reply, Refused::NotReady, ctx);
        };
        let now = ctx.now.since_start;
        task.confirmation.take_if(|(_, at)| now.since(*at) >= CONFIRMATION_AGE_MAX);
        let (index, _) =
            *task.confirmation.get_or_insert((partition.log.replica.last().next(), now));
        if freshness == Freshness::Recent && index <= partition.log.replica.commit() {
            return self.respond(call.reply, response, ctx);
        }
        self.with_partition(call.partition, ctx, |partition, ctx| {
            partition.respond_fenced(call.reply, response, ctx);
        });
    }
}
