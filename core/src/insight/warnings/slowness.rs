//! Detects a disk or a link that stays slow.

use std::time::Duration;

/// The write latency from which a disk is slow. It is far above that of a rotating disk.
const DISK_LATENCY_MAX: Duration = Duration::from_millis(200);
/// A link is slow if its round trip exceeds twice the usual one by this much.
const LINK_DELAY_MAX: Duration = Duration::from_millis(50);
/// The rise of the usual round trip with each sample, so that a new route is accepted in the end.
const LINK_DRIFT: Duration = Duration::from_micros(10);
/// The number by which slow samples must outnumber the others to raise a warning.
const SLOW_SAMPLES: u32 = 6;

/// The write latency of one disk.
#[derive(Debug, Default)]
pub struct SlowDisk(Debounce);

impl SlowDisk {
    /// Records the latency, or `None` if nothing was written. Returns whether the disk is slow.
    pub fn observe(&mut self, latency: Option<Duration>) -> bool {
        self.0.observe(latency.is_some_and(|latency| latency >= DISK_LATENCY_MAX))
    }
}

/// The round trips to one peer.
#[derive(Debug, Default)]
pub struct SlowLink {
    usual: Option<Duration>,
    debounce: Debounce,
}

impl SlowLink {
    /// Records a round trip. Returns the usual one if the link is slow.
    pub fn observe(&mut self, round_trip: Duration) -> Option<Duration> {
        let usual = self.usual.map_or(round_trip, |usual| round_trip.min(usual + LINK_DRIFT));
        self.usual = Some(usual);
        self.debounce.observe(round_trip >= usual * 2 + LINK_DELAY_MAX).then_some(usual)
    }
}

#[derive(Debug, Default)]
struct Debounce {
    score: u32,
    is_raised: bool,
}

impl Debounce {
    fn observe(&mut self, is_slow: bool) -> bool {
        self.score = self.score.saturating_add_signed(if is_slow { 1 } else { -1 });
        self.score = self.score.min(SLOW_SAMPLES);
        self.is_raised =
            self.score > if self.is_raised { SLOW_SAMPLES / 2 } else { SLOW_SAMPLES - 1 };
        self.is_raised
    }
}
