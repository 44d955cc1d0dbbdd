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
use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::delivery::Deliveries;
use crate::ids::{EntryIndex, RequestId};
use crate::marks::rare_branch;
use crate::time::Time;

/// The time after which a handover ends if the controller has not moved the leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The leader's handover, if one is in progress.
#[derive(Debug, Default)]
pub(super) struct HandoverState {
    current: Option<Handover>,
}

#[derive(Debug, Default)]
struct Handover {
    /// The time at which the handover times out; `None` during a shutdown, which has no timeout.
    until: Option<Time>,
    /// The last entry that may hold delivery state.
    written: EntryIndex,
    /// Settlements that wait for the commit of an entry, each with its deadline.
    held: VecDeque<(EntryIndex, Time, RequestId)>,
}

impl HandoverState {
    pub(super) fn is_active(&self) -> bool {
        self.current.is_some()
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let handover = self.current.as_ref()?;
        let until = handover.until?;
        Some(handover.held.front().map_or(until, |&(_, deadline, _)| deadline.min(until)))
    }

    /// Writes the acknowledgements and leases that are only in memory, during a handover.
    pub(super) fn write_delivery_state(
        &mut self,
        log: &mut PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        if self.current.is_none() || !ctx.may_record() {
            return;
        }
        let mut records = deliveries.flush_now();
        records.extend(deliveries.flush_leases(ctx.input_time()));
        if !records.is_empty() {
            log.write_control_records(records, ctx);
            let last = log.replica.last();
            if let Some(handover) = &mut self.current {
                handover.written = last;
            }
        }
    }

    /// Confirms the held settlements whose entries are committed. If the handover times out,
    /// leadership has not moved, so the rest are confirmed without a commit, as outside a handover
    /// (rule S3).
    pub(super) fn advance(
        &mut self,
        log: &PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        let Some(handover) = &mut self.current else { return };
        let now = ctx.now.since_start;
        let commit = log.replica.commit();
        let is_over = handover.until.is_some_and(|until| until <= now);
        let times_out = handover.until.is_some();
        while let Some((.., request)) = handover.held.pop_front_if(|(index, deadline, _)| {
            *index <= commit || is_over || times_out && *deadline <= now
        }) {
            ctx.resources.settlements.push_back((request, true));
        }
        if is_over {
            self.current = None;
            deliveries.end_handover();
        }
    }

    /// Ends the handover because this replica no longer leads. The outcome of the settlements
    /// that still wait is unknown.
    pub(super) fn abandon(&mut self, ctx: &mut Context<'_>) {
        for (.., request) in self.current.take().unwrap_or_default().held {
            ctx.resources.settlements.push_back((request, false));
        }
    }
}

impl Partition {
    /// Starts a handover, or prolongs the current one.
    pub(in crate::broker) fn begin_handover(&mut self, is_shutdown: bool, ctx: &mut Context<'_>) {
        let until = ctx.now.since_start + HANDOVER_TIMEOUT;
        let handover = self.handover.current.get_or_insert_with(|| {
            rare_branch("handover-begun", Some(self.log.view.id));
            self.deliveries.begin_handover();
            let written = self.log.replica.last();
            Handover { until: Some(until), written, held: VecDeque::new() }
        });

        // A shutdown never times out, and a later query from the controller does not change that.
        if is_shutdown {
            handover.until = None;
            self.deliveries.pause();
        } else if handover.until.is_some() {
            handover.until = Some(until);
        }
        self.handover.write_delivery_state(&mut self.log, &mut self.deliveries, ctx);
    }

    /// Whether all delivery state that was written for the next leader is committed.
    pub(in crate::broker) fn is_drained(&self) -> bool {
        self.handover
            .current
            .as_ref()
            .is_none_or(|handover| handover.written <= self.log.replica.commit())
    }

    /// Defers the response to a settle request until its effects are committed. Returns `false`
    /// if the response need not wait.
    pub(in crate::broker) fn hold_settlement(
        &mut self,
        request: RequestId,
        ctx: &mut Context<'_>,
    ) -> bool {
        self.handover.write_delivery_state(&mut self.log, &mut self.deliveries, ctx);
        let last = self.log.replica.last();
        if self.cursor_requests.hold_until_committed(request, &self.log, ctx) {
            if let Some(handover) = &mut self.handover.current {
                handover.written = last;
            }
            return true;
        }
        let Some(handover) = &mut self.handover.current else { return false };
        if last <= self.log.replica.commit() {
            return false;
        }
        handover.written = last;
        handover.held.push_back((last, ctx.now.since_start + HANDOVER_TIMEOUT, request));
        true
    }
}

impl PartitionLog {
    /// Whether this replica leads and has subscriptions.
    pub(in crate::broker) fn has_delivery_state(&self) -> bool {
        self.replica.leading() && !self.replica.state.cursors.is_empty()
    }
}
