//! Removes what no trim of messages removes: idle Kafka producers, and the control records of a
//! partition without messages. The leader's retention check does this work.

use std::time::Duration;

use super::archive::minus;
use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::log::ControlRecord;
use crate::ids::{EntryIndex, Offset};
use crate::time::Time;
use crate::zoo::is_planted;

/// The shortest time for which an idle Kafka producer is remembered. It is the default of Kafka's
/// `producer.id.expiration.ms`.
const PRODUCER_EXPIRY: Duration = Duration::from_secs(24 * 3_600);
/// The time that a new leader gives producers to retry, since an outage may have kept them idle.
const RETRY_GRACE: Duration = Duration::from_secs(1_800);
/// The size and the age from which a log without messages is trimmed.
const EMPTY_LOG_BYTES: usize = 16 << 10;
const EMPTY_LOG_AGE: Duration = Duration::from_secs(3_600);

/// The leader's schedule for the removal of idle state.
#[derive(Debug, Default)]
pub(super) struct IdleState {
    /// The time at which the producers expire that have no message from this offset on. The log
    /// cannot tell their age once retention or a purge has removed their messages.
    producers_expire: Option<(Time, Offset)>,
    /// Whether this leader has looked for producers that became idle under earlier leaders.
    has_checked_log: bool,
    /// The entry of this leader's last `TrimEmpty`.
    trimmed_at: EntryIndex,
}

impl IdleState {
    /// Returns the time for the next call of `remove_idle_state`.
    pub(super) fn plan(&mut self, log: &PartitionLog, ctx: &Context<'_>) -> Option<Time> {
        if !may_remove_idle_state(log, ctx) {
            return None;
        }
        let now = ctx.now.since_start;
        let state = &log.replica.state;
        // The first Kafka producer starts the index of create times.
        if state.create_times.is_some() && !state.writers.is_empty() {
            if !self.has_checked_log {
                self.has_checked_log = true;
                // Otherwise no producer would expire while leaders change daily.
                let below = overdue_producers_below(log, ctx);
                self.producers_expire = below.map(|below| (now + RETRY_GRACE, below));
            }
            self.producers_expire.get_or_insert((now + PRODUCER_EXPIRY, state.end));
        }
        if self.is_empty_log_too_long(log, ctx) {
            return Some(now);
        }
        self.producers_expire.map(|(at, _)| at)
    }

    pub(super) fn remove_idle_state(&mut self, log: &mut PartitionLog, ctx: &mut Context<'_>) {
        if !may_remove_idle_state(log, ctx) {
            return;
        }
        let now = ctx.now.since_start;
        if let Some((_, below)) = self.producers_expire.take_if(|(at, _)| *at <= now)
            && !log.replica.state.idle_producers(below).is_empty()
            && !is_planted("idle-producers-stay")
        {
            log.write_control_records(vec![ControlRecord::ExpireProducers { below }], ctx);
        }
        if self.is_empty_log_too_long(log, ctx) {
            log.write_control_records(vec![ControlRecord::TrimEmpty], ctx);
            self.trimmed_at = log.replica.last();
        }
    }

    /// Whether the log has no message, and enough control records to be worth a checkpoint.
    fn is_empty_log_too_long(&self, log: &PartitionLog, ctx: &Context<'_>) -> bool {
        let state = &log.replica.state;
        if state.start < log.replica.log_end()
            || state.applied < self.trimmed_at
            || log.replica.begins_at_or_after(minus(ctx.cluster_time, EMPTY_LOG_AGE))
            || is_planted("empty-log-never-trimmed")
        {
            return false;
        }
        // A trim leaves the newest block.
        let removable = state.time_index.bytes() - state.time_index.bytes_from(state.applied);
        removable >= EMPTY_LOG_BYTES.max(log.replica.state_bytes()) as u64
    }
}

/// The offset below which all messages are older than `PRODUCER_EXPIRY`, if that makes some
/// producer idle.
fn overdue_producers_below(log: &PartitionLog, ctx: &Context<'_>) -> Option<Offset> {
    let state = &log.replica.state;
    let cutoff = minus(ctx.cluster_time, PRODUCER_EXPIRY);
    let below = if state.time_index.newest().is_some_and(|newest| newest < cutoff) {
        state.end
    } else {
        state.time_index.keep_from(Some(cutoff), None, state.end)?
    };
    (!state.idle_producers(below).is_empty()).then_some(below)
}

fn may_remove_idle_state(log: &PartitionLog, ctx: &Context<'_>) -> bool {
    !log.view.frozen && ctx.may_write()
}
