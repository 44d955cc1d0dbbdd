//! Publishes the dead letters that partitions have queued, and reports the results back.

use super::{InputContext, Shard};
use crate::broker::partition::DEAD_LETTERS_MAX;
use crate::broker::request::{ReplyTo, Response};
use crate::ids::RequestId;

impl Shard {
    pub(super) fn publish_dead_letters(&mut self, ctx: &mut InputContext<'_>) {
        while let Some((id, message)) =
            self.resources.dead_letters.start_next(|| self.request_ids.allocate())
        {
            self.publish(ReplyTo::DeadLetter(id), message, ctx);
        }
    }

    /// Passes the result of a dead letter's publish to its source partition, and resumes the
    /// partitions that `DEAD_LETTERS_MAX` held back.
    pub(super) fn on_dead_letter_done(
        &mut self,
        id: RequestId,
        response: &Response,
        ctx: &mut InputContext<'_>,
    ) {
        let is_stored = matches!(response, Response::Published { .. });
        if let Some(source) = self.resources.dead_letters.finish(id) {
            self.with_partition(source.partition, ctx, |partition, ctx| {
                partition.on_dead_letter_done(&source, is_stored, ctx);
            });
        }
        while self.resources.dead_letters.pending() < DEAD_LETTERS_MAX
            && let Some(deferred) = self.resources.dead_letters.pop_deferred()
        {
            self.with_partition(deferred, ctx, |partition, ctx| partition.start_dead_letters(ctx));
        }
    }
}
