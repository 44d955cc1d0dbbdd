//! Times in milliseconds since 1970, and the spellings of times and durations in requests.

use std::time::Duration;

use serde_json::{Value, json};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::rfc3339;

use crate::env::clock::wall;
use crate::plan::SimRng;
use crate::time::elapsed;

pub(super) const HOUR: u64 = 3_600_000;
pub(super) const DAY: u64 = 24 * HOUR;
/// The most by which cluster time differs from the client's clock.
pub(super) const CLOCK_ERROR: u64 = 10;

/// The times between which a node has done something, or will do it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub(super) earliest: u64,
    pub(super) latest: u64,
}

impl Window {
    pub(super) fn at(time: u64) -> Self {
        Self { earliest: time, latest: time }
    }

    /// The window of a request that was sent at this time, and has just been answered.
    pub(super) fn since(sent: u64) -> Self {
        Self { earliest: sent - CLOCK_ERROR, latest: now() + CLOCK_ERROR }
    }

    pub(super) fn later(self, by: u64) -> Self {
        Self { earliest: self.earliest + by, latest: self.latest + by }
    }

    pub(super) fn has_passed(self, now: u64) -> bool {
        self.latest < now
    }
}

pub(super) fn now() -> u64 {
    wall(elapsed().as_millis() as u64).0
}

pub(super) async fn sleep(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

/// Returns a duration as responses show it.
pub(super) fn seconds(millis: u64) -> Value {
    json!(millis as f64 / 1_000.0)
}

/// The inverse of [`seconds`]. Returns `None` for `null`.
pub(super) fn millis(seconds: &Value) -> Option<u64> {
    seconds.as_f64().map(|seconds| (seconds * 1_000.0).round() as u64)
}

/// Spells a duration for a query or a header.
pub(super) fn span_text(rng: &mut SimRng, millis: u64) -> String {
    let whole = millis / 1_000;
    match rng.range(0, 3) {
        0 if millis.is_multiple_of(1_000) => format!("PT{whole}S"),
        1 if millis.is_multiple_of(1_000) => format!("{}m{}s", whole / 60, whole % 60),
        2 => seconds(millis).to_string(),
        _ => format!("{millis}ms"),
    }
}

/// Spells a duration for a JSON body.
pub(super) fn span(rng: &mut SimRng, millis: u64) -> Value {
    if rng.percent(30) { seconds(millis) } else { span_text(rng, millis).into() }
}

/// Returns a time as responses show it.
pub(super) fn shown_time(time: u64) -> String {
    rfc3339(WallTime(time))
}

/// Spells a time in UTC, or in the zone east of it.
pub(super) fn time_text(rng: &mut SimRng, time: u64) -> String {
    if rng.percent(30) { shown_time(time + HOUR).replace('Z', "+01:00") } else { shown_time(time) }
}
