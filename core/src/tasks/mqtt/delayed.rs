//! The messages that were published with a delay, until they are due (rule H12).
//!
//! A row's key is a stored form: the due time, the partition's id and the offset.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::rows::{self, DELAYED};
use super::subscription::LogPosition;
use crate::tasks::runtime::TaskContext;
use crate::time::{Time, WallTime};

/// The longest sleep, because the wall clock may jump meanwhile.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The timer of the first row.
#[derive(Debug, Default)]
pub(super) struct Delayed {
    pub(super) at: Option<Time>,
}

impl Delayed {
    pub(super) fn load(ctx: &TaskContext<'_>) -> Self {
        Self { at: (ctx.paged(DELAYED).rows > 0).then_some(Time(0)) }
    }

    pub(super) fn add(
        &mut self,
        (due, position): (WallTime, &LogPosition),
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
