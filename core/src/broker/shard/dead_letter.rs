//! Publishes the dead letters that partitions have queued, and reports the results back.

use super::{InputContext, Shard};
use crate::broker::command::{AppendBatch, Command, PartitionCommand};
use crate::broker::dead_letter_gate::{Allowances, UsageByTopic};
use crate::broker::event::ShardEffect;
use crate::broker::log::{AppendOptions, PublishRequest};
use crate::broker::partition::DEAD_LETTERS_MAX;
use crate::broker::request::{ReplyTo, Request, Response, target_of};
use crate::broker::status::QueueCounters;
use crate::cluster::event::Report;
use crate::error::Refused;
use crate::ids::RequestId;

impl Shard {
    /// Replaces the numbers of dead letters that quotas allow, and returns the usage since the
    /// previous call. Those that have waited start with the next input.
    pub fn renew_dead_letter_allowances(&mut self, allowances: Allowances) -> UsageByTopic {
        self.resources.dead_letter_gate.renew(allowances)
    }

    /// Returns the numbers of redriven and lost messages.
    #[must_use]
    pub fn queue_counters(&self) -> QueueCounters {
        self.resources.queue_counters
    }

    /// Retries the partitions whose dead letters have waited for a grant or an allowance.
    pub(super) fn resume_dead_letters(&mut self, ctx: &mut InputContext<'_>) {
        while let Some(id) = self.resources.dead_letter_gate.pop_released() {
            self.with_partition(id, ctx, |partition, ctx| partition.start_dead_letters(ctx));
        }
    }

    pub(super) fn publish_dead_letters(&mut self, ctx: &mut InputContext<'_>) {
        while let Some((id, request)) =
            self.resources.dead_letters.start_next(|| self.request_ids.allocate())
        {
            let reply = ReplyTo::DeadLetter(id);
            if request.message.is_published {
                self.publish(reply, request, ctx);
            } else {
                self.append_dead_letter(reply, request, ctx);
            }
        }
    }

    /// Sends a dead letter that no publish can carry between nodes as an append (rule A7). If the
    /// topic is missing, requests its creation and fails, so that the source partition retries.
    fn append_dead_letter(
        &mut self,
        reply: ReplyTo,
        route: PublishRequest,
        ctx: &mut InputContext<'_>,
    ) {
        let target = target_of(&self.view, &route).and_then(|id| self.view.partitions.get(&id));
        let Some(partition) = target.map(|partition| partition.number) else {
            ctx.effects.push(ShardEffect::Report(Report::InternalTopicWanted(route.topic)));
            return self.reject(reply, Refused::NotReady, ctx);
        };
        let options = AppendOptions { priority: route.options.priority, ..Default::default() };
        let batch = AppendBatch::new(route.source.client(), vec![route.message]);
        let command = Command::Append(AppendBatch { options: vec![options], ..batch });
        let command = PartitionCommand { topic: route.topic, partition, of: None, command };
        self.serve(reply, Request::Command(command.into()), ctx);
    }

    /// Passes the result of a dead letter's publish to its source partition, and resumes the
    /// partitions that `DEAD_LETTERS_MAX` held back.
    pub(super) fn on_dead_letter_done(
        &mut self,
        id: RequestId,
        response: &Response,
        ctx: &mut InputContext<'_>,
    ) {
        let is_stored = matches!(response, Response::Published { .. } | Response::Command(_));
        if let Some(source) = self.resources.dead_letters.finish(id) {
            self.with_partition(source.partition, ctx, |partition, ctx| {
                partition.on_dead_letter_done(&source, is_stored, ctx);
            });
        }
        while self.resources.dead_letters.pending() < DEAD_LETTERS_MAX.get()
            && let Some(deferred) = self.resources.dead_letters.pop_deferred()
        {
            self.with_partition(deferred, ctx, |partition, ctx| partition.start_dead_letters(ctx));
        }
    }
}
