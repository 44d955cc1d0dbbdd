//! A leader's preparation for a planned move or shutdown (rule S9).
//!
//! During a handover the leader writes acknowledgements and leases to the log at once, and
//! confirms a settlement only when it is committed.
//!
//! At other times, it confirms acknowledgements before it writes them, and keeps leases in memory.
//! Without a handover, the next leader would therefore deliver those messages again. A handover
//! ends when this replica stops leading, or after a timeout if the leadership does not move.
//!
//! # S9. A planned handover transfers delivery state
//!
//! The next leader resumes each lease. If the handover's entries arrive too late or find no space,
//! messages are redelivered as after a crash.
//!
//! *Without it:* every rolling restart redelivers acknowledged messages, and leases messages to a
//! second worker while the first still holds them.

use std::collections::VecDeque;
use std::time::Duration;

use super::Partition;
use crate::broker::context::Context;
use crate::ids::{EntryIndex, RequestId};
use crate::level::SETTINGS_LEVEL;
use crate::marks::rare_branch;
use crate::time::Time;

/// The time after which a handover ends if the controller has not moved the leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// A handover in progress.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The time at which the handover times out; `None` during a shutdown, which has no timeout.
    until: Option<Time>,
    /// The last entry that may hold delivery state.
    written: EntryIndex,
    /// Settlements that wait for the commit of an entry, each with its deadline.
    held: VecDeque<(EntryIndex, Time, RequestId)>,
}

impl Handover {
    pub(super) fn wakeup(&self) -> Option<Time> {
        let until = self.until?;
        Some(self.held.front().map_or(until, |&(_, deadline, _)| deadline.min(until)))
    }
}

impl Partition {
    /// Whether this replica leads and has subscriptions.
    pub(in crate::broker) fn has_delivery_state(&self) -> bool {
        self.replica.leading() && !self.replica.state.cursors.is_empty()
    }

    /// Starts a handover, or prolongs the current one.
    pub(in crate::broker) fn begin_handover(&mut self, is_shutdown: bool, ctx: &mut Context<'_>) {
        let until = ctx.now.since_start + HANDOVER_TIMEOUT;
        let handover = self.handover.get_or_insert_with(|| {
            rare_branch("handover-begun", Some(self.view.id));
            self.deliveries.begin_handover();
            let written = self.replica.last();
            Handover { until: Some(until), written, held: VecDeque::new() }
        });

        // A shutdown never times out, and a later query from the controller does not change that.
        if is_shutdown {
            handover.until = None;
            self.deliveries.pause();
        } else if handover.until.is_some() {
            handover.until = Some(until);
        }
        self.write_delivery_state(ctx);
    }

    /// Whether all delivery state that was written for the next leader is committed.
    pub(in crate::broker) fn is_drained(&self) -> bool {
        self.handover.as_ref().is_none_or(|handover| handover.written <= self.replica.commit())
    }

    /// Writes the acknowledgements and leases that are only in memory, during a handover.
    pub(super) fn write_delivery_state(&mut self, ctx: &mut Context<'_>) {
        if self.handover.is_none() || !ctx.may_record() {
            return;
        }
        let mut records = self.deliveries.flush_now();
        let leases = self.deliveries.flush_leases(ctx.input_time());
        if ctx.resources.view.level >= SETTINGS_LEVEL {
            records.extend(leases);
        }
        if !records.is_empty() {
            self.write_control_records(records, ctx);
            let last = self.replica.last();
            if let Some(handover) = &mut self.handover {
                handover.written = last;
            }
        }
    }

    /// Defers the response to a settle request until its effects are committed. Returns `false`
    /// if the response need not wait.
    pub(in crate::broker) fn hold_settlement(
        &mut self,
        request: RequestId,
        ctx: &mut Context<'_>,
    ) -> bool {
        self.write_delivery_state(ctx);
        let last = self.replica.last();
        if self.hold_until_committed(request, ctx) {
            if let Some(handover) = &mut self.handover {
                handover.written = last;
            }
            return true;
        }
        let Some(handover) = &mut self.handover else { return false };
        if last <= self.replica.commit() {
            return false;
        }
        handover.written = last;
        handover.held.push_back((last, ctx.now.since_start + HANDOVER_TIMEOUT, request));
        true
    }

    /// Confirms the held settlements whose entries are committed. If the handover times out,
    /// leadership has not moved, so the rest are confirmed without a commit, as outside a handover
    /// (rule S3).
    pub(super) fn advance_handover(&mut self, ctx: &mut Context<'_>) {
        let Some(handover) = &mut self.handover else { return };
        let now = ctx.now.since_start;
        let commit = self.replica.commit();
        let is_over = handover.until.is_some_and(|until| until <= now);
        let times_out = handover.until.is_some();
        while let Some((.., request)) = handover.held.pop_front_if(|(index, deadline, _)| {
            *index <= commit || is_over || times_out && *deadline <= now
        }) {
            ctx.resources.settlements.push_back((request, true));
        }
        if is_over {
            self.handover = None;
            self.deliveries.end_handover();
        }
    }

    /// Ends the handover because this replica no longer leads. The outcome of the settlements
    /// that still wait is unknown.
    pub(super) fn abandon_handover(&mut self, ctx: &mut Context<'_>) {
        for (.., request) in self.handover.take().unwrap_or_default().held {
            ctx.resources.settlements.push_back((request, false));
        }
    }
}
