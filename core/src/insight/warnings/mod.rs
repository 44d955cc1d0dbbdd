//! Detectors that warn before harm is done.
//!
//! Each detector watches one thing, and expects a sample every [`SAMPLE_INTERVAL`]. Times are
//! durations on a monotonic clock, so a step of the wall clock raises nothing.

use std::time::Duration;

mod countdown;
mod hot_key;
mod pauses;
mod silence;
mod slowness;
mod stall;

pub use countdown::{Countdown, RetentionRisk};
pub use hot_key::{KeySamples, is_skewed};
pub use silence::Silence;
pub use slowness::{SlowDisk, SlowLink};
pub use stall::{Progress, Stall};

/// The time between the samples of a detector.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
