//! The keys of the task's rows, and the budget of its table. Keys are stored forms.
//!
//! The task checks its limits before it writes, so the writes here cannot fail (rule H9).
//!
//! # H9. Queues leave space in the table
//!
//! The task keeps consuming when a delivery does not fit. A delayed message waits for room (H12).
//! For a session from before cursors existed, any other message is dropped and counted.
//!
//! *Without it:* absent clients fill the table, and the inputs stop for all sessions.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::reply::SessionCounters;
use crate::small_limits::Limit;
use crate::tasks::runtime::{Holder, TableLayout, TaskContext};
use crate::wire;

/// The prefix of a session's row, which the client id follows.
pub(super) const SESSION: &[u8] = b"c";
/// The prefix of the rows that belong to a session, which its [`SessionId`] follows.
pub(super) const SESSION_PART: &[u8] = b"d";
/// The key of the latest session epoch.
pub(super) const LAST_EPOCH: &[u8] = b"e";
/// The key of the message that is being queued for more sessions than one step can write.
pub(super) const FANOUT: &[u8] = b"f";
/// The key of the names of the Sprawl topics that the task consumes.
pub(super) const SOURCES: &[u8] = b"i";
/// The prefix of a delayed message's row.
pub(super) const DELAYED: &[u8] = b"l";
/// The prefix of a row of marks.
pub(super) const MARKS: &[u8] = b"m";
/// The key of the [`SessionCounters`].
const COUNTERS: &[u8] = b"n";
/// The prefix of a retained message's row.
pub(super) const RETAINED: &[u8] = b"r";

/// The division of the table.
pub(super) const LAYOUT: TableLayout = TableLayout {
    paged: &[SESSION, SESSION_PART, DELAYED, MARKS, RETAINED],
    has_own_limits: true,
    holder_of: Some(holder_of),
};

/// The maximum number of rows that one activity writes or deletes in a step.
pub(super) const STEP_WRITES_MAX: Limit<usize> = Limit::new(1_000, "mqtt-step-rows", &[1, 2]);
/// The table size from which nothing is queued for sessions without a connection.
pub(super) const OFFLINE_TABLE_BYTES_MAX: usize = 256 << 20;
/// The table size from which new sessions, subscriptions and QoS 2 messages are refused.
pub(super) const GROWTH_TABLE_BYTES_MAX: usize = 352 << 20;
/// The table size from which nothing is queued. A full table would stop the inputs.
pub(super) const ONLINE_TABLE_BYTES_MAX: usize = 416 << 20;
/// The table size from which a known client may not set a will.
pub(super) const WILL_TABLE_BYTES_MAX: usize = 424 << 20;
/// The end of the reserve, in which those who hold little may exceed the other limits.
pub(super) const RESERVE_TABLE_BYTES_MAX: usize = 440 << 20;

/// The identity of a session: the epoch of the connection that created it.
pub(super) type SessionId = u64;

/// A kind of row that belongs to a session.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum Part {
    /// The cursors and the window.
    Progress = b'k',
    /// A packet id of the client that awaits PUBREL.
    Unreleased = b'p',
    /// A queued delivery, by position.
    Queue = b'q',
    /// A subscription that one of QoS 0 has replaced, while it has a backlog; by filter.
    Replaced = b'r',
    /// A subscription, by filter.
    Subscription = b's',
    /// The will.
    Will = b'w',
    /// The owner of the will.
    WillOwner = b'x',
}

impl Part {
    /// The key of a row, or with an empty `name` the prefix of all such rows.
    pub(super) fn key(self, session: SessionId, name: &[u8]) -> Vec<u8> {
        [&parts_prefix(session)[..], &[self as u8], name].concat()
    }
}

/// The prefix of all rows that belong to a session.
pub(super) fn parts_prefix(session: SessionId) -> Vec<u8> {
    [SESSION_PART, &session.to_be_bytes()].concat()
}

/// Returns the session of a part, or the Sprawl topic of a retained message.
pub(super) fn holder_of(key: &[u8]) -> Option<Holder> {
    let number = match key.strip_prefix(SESSION_PART) {
        Some(rest) => rest.first_chunk(),
        None => key.strip_prefix(RETAINED)?.last_chunk(),
    };
    Some(Holder::numbered(u64::from_be_bytes(*number?)))
}

/// Returns the size of the rows of all sessions, which the five sizes above limit.
pub(super) fn used_bytes(ctx: &TaskContext<'_>) -> usize {
    ctx.table_bytes() - ctx.paged(MARKS).bytes - ctx.paged(DELAYED).bytes
}

pub(super) fn read<T: DeserializeOwned>(key: &[u8], ctx: &TaskContext<'_>) -> Option<T> {
    wire::decode_any(&ctx.read(key)?).ok()
}

pub(super) fn write(key: &[u8], value: &impl Serialize, ctx: &mut TaskContext<'_>) {
    ctx.put(key, wire::encode(value)).expect("the step and the table were checked for space");
}

/// Like [`write`], with tagged fields if the cluster's level allows them.
pub(super) fn write_tagged(key: &[u8], value: &impl Serialize, ctx: &mut TaskContext<'_>) {
    let row = wire::encode_at(ctx.view.level, value);
    ctx.put(key, row).expect("the step and the table were checked for space");
}

pub(super) fn delete(key: &[u8], ctx: &mut TaskContext<'_>) {
    ctx.delete(key).expect("the step was checked for space");
}

pub(super) fn counters(ctx: &TaskContext<'_>) -> SessionCounters {
    read(COUNTERS, ctx).unwrap_or_default()
}

/// Adds `amount` to a counter.
pub(super) fn count(
    counter: fn(&mut SessionCounters) -> &mut u64,
    amount: u64,
    ctx: &mut TaskContext<'_>,
) {
    if amount > 0 {
        let mut counters = counters(ctx);
        let total = counter(&mut counters);
        *total = total.saturating_add(amount);
        write(COUNTERS, &counters, ctx);
    }
}
