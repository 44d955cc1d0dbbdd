//! The messages that were published with a delay, until they are due (rule H12).
//!
//! A row's key is a stored form: the due time, the partition's id and the offset. That of a
//! [`Deferred`] also has its first session.
//!
//! # H12. A delayed message leaves the order of the log
//!
//! Cursors pass it. The task keeps a row until the message is due, and then queues or retains it.
//!
//! *Without it:* a command for tomorrow arrives at once, or holds back all later ones.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::queue::QueueRow;
use super::rows::{self, DELAYED, SessionId};
use super::subscription::{DeliveryOptions, LogPosition};
use crate::tasks::runtime::TaskContext;
use crate::time::{Time, WallTime};
use crate::wire;

/// The longest sleep, because the clock may be corrected meanwhile.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The pause before a deferred message is tried again, in milliseconds. It grows with the number of
/// rows, which bounds the rate of writes.
const RETRY_MILLIS_PER_ROW: u64 = 10;
const RETRY_MILLIS_MIN: u64 = 5_000;
const RETRY_MILLIS_MAX: u64 = 300_000;

/// The timer of the first row.
#[derive(Debug, Default)]
pub(super) struct Delayed {
    pub(super) at: Option<Time>,
}

/// A message that is due, and the sessions whose queues had no room for it. It costs a few bytes
/// for each of them. This is a stored form.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Deferred {
    message: LogPosition,
    expires_at: Option<WallTime>,
    sessions: Vec<(SessionId, DeliveryOptions)>,
}

impl Deferred {
    /// Combines the deliveries of one message, unless there are none.
    pub(super) fn of(rows: Vec<(SessionId, QueueRow)>) -> Option<Self> {
        let (_, first) = rows.first()?;
        let message = first.message.clone();
        let expires_at = first.expires_at;
        let sessions = rows.into_iter().map(|(id, row)| (id, row.options)).collect();
        Some(Self { message, expires_at, sessions })
    }

    /// Returns `None` for another kind of row.
    pub(super) fn decode(key: &[u8], row: &[u8]) -> Option<Self> {
        if key.len() != DELAYED.len() + size_of::<[u64; 4]>() {
            return None;
        }
        wire::decode(row).ok()
    }

    pub(super) fn store(&self, ctx: &mut TaskContext<'_>) {
        let pause = ctx.paged(DELAYED).rows as u64 * RETRY_MILLIS_PER_ROW;
        let due = ctx.now.wall.0 + pause.clamp(RETRY_MILLIS_MIN, RETRY_MILLIS_MAX);
        let numbers = [due, self.message.partition.0, self.message.offset.0, self.sessions[0].0];
        rows::write(&[DELAYED, numbers.map(u64::to_be_bytes).as_flattened()].concat(), self, ctx);
    }

    pub(super) fn into_rows(self) -> impl Iterator<Item = (SessionId, QueueRow)> {
        let Self { message, expires_at, sessions } = self;
        sessions.into_iter().map(move |(id, options)| {
            (id, QueueRow { message: message.clone(), options, expires_at, is_received: false })
        })
    }
}

impl Delayed {
    pub(super) fn load(ctx: &TaskContext<'_>) -> Self {
        Self { at: (ctx.paged(DELAYED).rows > 0).then_some(Time(0)) }
    }

    pub(super) fn add(
        &mut self,
        due: WallTime,
        position: &LogPosition,
        row: &impl Serialize,
        ctx: &mut TaskContext<'_>,
    ) {
        let numbers = [due.0, position.partition.0, position.offset.0].map(u64::to_be_bytes);
        rows::write(&[DELAYED, numbers.as_flattened()].concat(), row, ctx);
        self.at = Some(Time(0));
    }

    /// Returns the key and the value of a row that is due. The caller deletes it.
    pub(super) fn due(&mut self, ctx: &TaskContext<'_>) -> Option<(Bytes, Bytes)> {
        self.at.take_if(|at| *at <= ctx.now.since_start)?;
        let (key, value) = ctx.scan_paged(DELAYED, &[]).next()?;
        let due = u64::from_be_bytes(*key[DELAYED.len()..].first_chunk()?);
        let left = Duration::from_millis(due.saturating_sub(ctx.now.wall.0));
        self.at = Some(ctx.now.since_start + left.min(CHECK_INTERVAL_MAX));
        left.is_zero().then_some((key, value))
    }
}
