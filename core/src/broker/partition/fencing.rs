//! Responses that only the current leader may give (rule R9).
//!
//! An isolated leader does not know that it was replaced, so its end offset may be stale. A
//! response that says "the log ends before your offset" therefore waits for the commit of an entry
//! that was appended after the request arrived. A replaced leader cannot commit such an entry.
//!
//! A response that says only "nothing is new" may be a few seconds old, and needs no commit
//! (rule R11).

use std::collections::VecDeque;
use std::time::Duration;

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::log::ControlRecord;
use crate::broker::request::{ReplyTo, Response};
use crate::error::Refused;
use crate::ids::{EntryIndex, Epoch};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The longest wait for the commit that confirms leadership. The request is then rejected as not
/// ready.
const FENCE_WAIT: Duration = Duration::from_secs(3);
/// The time without a response from the controller or the ISR after which a replica is in doubt. A
/// node notices the loss of the controller after 3 s, which leaves time for several probes.
const PROOF_AGE_MAX: Duration = Duration::from_secs(5);
/// The maximum waiting responses per partition.
const FENCED_MAX: Limit<usize> = Limit::new(16_384, "fenced-responses", &[8, 16]);

/// Responses that wait for a commit, in arrival order.
#[derive(Debug, Default)]
pub(super) struct FencedResponses(VecDeque<FencedResponse>);

#[derive(Debug)]
struct FencedResponse {
    /// The entry whose commit confirms the leadership.
    index: EntryIndex,
    since: Time,
    reply: ReplyTo,
    response: Response,
}

impl FencedResponses {
    /// The next time to run `on_timer`: immediately if the oldest response needs an entry
    /// beyond `last`, the end of the log, and otherwise at that response's timeout.
    pub(super) fn wakeup(&self, last: EntryIndex) -> Option<Time> {
        let first = self.0.front()?;
        Some(if first.index > last { first.since } else { first.since + FENCE_WAIT })
    }

    /// Refuses every waiting request: this node no longer leads the partition.
    pub(super) fn abandon(&mut self, ctx: &mut Context<'_>) {
        self.0.drain(..).for_each(|fenced| ctx.refuse(fenced.reply, Refused::NotReady));
    }

    /// Sends a response once this node is confirmed to be the leader.
    pub(super) fn respond(
        &mut self,
        reply: ReplyTo,
        response: Response,
        log: &PartitionLog,
        ctx: &mut Context<'_>,
    ) {
        if log.view.replicas.len() <= 1 {
            // No other node can have taken over.
            ctx.respond(reply, response);
        } else if log.view.frozen {
            ctx.refuse(reply, Refused::Frozen);
        } else if FENCED_MAX.is_reached(self.0.len()) {
            ctx.refuse(
                reply,
                Refused::Overloaded(
                    "16384 requests already wait for the partition's leader to be confirmed; retry \
                 later",
                ),
            );
        } else {
            // The commit of an existing entry would prove nothing: the followers may have
            // acknowledged it before another leader took over.
            let index = log.replica.last().next();
            let since = ctx.now.since_start;
            self.0.push_back(FencedResponse { index, since, reply, response });
        }
    }

    /// Sends the waiting responses for which a commit has confirmed this node's leadership.
    pub(super) fn release(&mut self, log: &PartitionLog, ctx: &mut Context<'_>) {
        let commit = log.replica.commit();
        while let Some(fenced) = self.0.pop_front_if(|fenced| fenced.index <= commit) {
            ctx.respond(fenced.reply, fenced.response);
        }
    }

    /// Rejects requests that timed out. Appends a no-op entry to confirm leadership, if none has
    /// been appended since the oldest remaining request arrived.
    pub(super) fn on_timer(&mut self, log: &mut PartitionLog, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        while let Some(fenced) = self.0.pop_front_if(|one| one.since + FENCE_WAIT <= now) {
            ctx.refuse(fenced.reply, Refused::NotReady);
        }
        if !log.replica.leading() {
            self.abandon(ctx);
        } else if self.0.front().is_some_and(|first| first.index > log.replica.last()) {
            log.write_control_records(vec![ControlRecord::NO_OP], ctx);
        }
    }
}

impl Partition {
    /// Sends a task's response once this node is confirmed to be the leader.
    pub(in crate::broker) fn respond_fenced(
        &mut self,
        reply: ReplyTo,
        response: Response,
        ctx: &mut Context<'_>,
    ) {
        self.fenced.respond(reply, response, &self.log, ctx);
    }

    /// Asks the silent followers to confirm that this node still leads (rule R11).
    pub(in crate::broker) fn probe_followers(&mut self, ctx: &mut Context<'_>) {
        self.replicate(ctx, |replication, repl_ctx| replication.probe(repl_ctx));
    }
}

impl PartitionLog {
    pub(in crate::broker) fn needs_probe(&self, now: Time) -> bool {
        self.replication.needs_probe(now)
    }

    /// Whether another leader may long have had messages that this replica lacks (rule R11).
    /// `controller_lost_at` is the last contact with the controller, if the node has lost it.
    pub(in crate::broker) fn is_in_doubt(
        &self,
        controller_lost_at: Option<Time>,
        now: Time,
    ) -> bool {
        let Some(contact) = controller_lost_at else { return false };
        let proof = self.replication.confirmed_at(now).map_or(contact, |at| at.max(contact));
        self.view.replicas.len() > 1
            && now.since(proof) > PROOF_AGE_MAX
            && !is_planted("isolated-leader-reports-its-end")
    }

    /// The leader epoch in which this partition's task runs on this node, if it does (rule J1).
    pub(in crate::broker) fn task_epoch(&self) -> Option<Epoch> {
        (self.view.topic.is_internal() && self.replica.serving()).then(|| self.replica.epoch())
    }
}
