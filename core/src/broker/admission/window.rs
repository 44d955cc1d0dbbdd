//! An adaptive limit on the bytes in flight to the disk, driven by commit latency.
//!
//! One probe runs at a time. It marks the bytes submitted so far, and ends when they are all
//! durable. If a probe is faster than the target and a publish had to wait, the window grows by a
//! quarter. If a probe is slower, the window shrinks in proportion. A fast disk thus gets large
//! batches, and a slow disk gets no queue that only adds latency. The target is four times the
//! disk's fastest commit, which a smaller window could not improve on.

use std::time::Duration;

use crate::small_limits::Limit;
use crate::time::Time;

/// The initial window in bytes, clamped to the window's bounds.
const LIMIT_START: Limit<usize> = Limit::new(1 << 20, "admission-window-bytes", &[4_000, 16_000]);
/// The smallest factor by which one probe multiplies the window.
const SHRINK_FACTOR_MIN: f64 = 0.125;
/// The bounds of the latency target, above which the window shrinks.
const TARGET_MIN: Duration = Duration::from_millis(10);
const TARGET_MAX: Duration = Duration::from_millis(250);
/// The latency target as a multiple of the fastest commit.
const TARGET_FACTOR: u32 = 4;
/// The estimate of the fastest commit rises by `1 / DECAY_PROBES` with each probe during which no
/// publish waited, so that it follows a disk that slows down.
const DECAY_PROBES: u32 = 64;
/// The time without writes after which a latency above [`TARGET_MAX`] is no longer reported.
const SLOW_LATENCY_KEPT: Duration = Duration::from_secs(120);
/// The lower bound of the estimated write rate, in bytes per second.
pub(super) const RATE_MIN: u64 = 1 << 20;

/// An adaptive limit on the bytes in flight to the disk.
#[derive(Debug)]
pub(super) struct AdmissionWindow {
    limit: usize,
    min: usize,
    max: usize,
    probe: Option<Probe>,
    /// Whether a publish has had to wait since the last probe ended.
    saturated: bool,
    fastest: Duration,
    /// The smoothed latency; `None` once it has expired.
    latency: Option<Duration>,
    /// The time at which the last probe ended.
    measured_at: Time,
    /// The smoothed write rate in bytes per second, measured only while saturated.
    rate: Option<u64>,
}

/// A latency measurement in progress.
#[derive(Clone, Copy, Debug)]
struct Probe {
    began: Time,
    /// The probe ends when this many bytes are durable.
    mark: u64,
    /// The durable bytes at the start of the probe.
    durable: u64,
}

impl AdmissionWindow {
    /// Creates a window that stays between `min` and `max` bytes.
    pub(super) fn new(min: usize, max: usize) -> Self {
        let limit = LIMIT_START.get().max(min).min(max);
        Self {
            limit,
            min: min.min(max),
            max,
            probe: None,
            saturated: false,
            fastest: TARGET_MIN,
            latency: Some(Duration::ZERO),
            measured_at: Time(0),
            rate: None,
        }
    }

    /// Whether more bytes may be submitted. Writes are not split, so the last may exceed the
    /// window.
    pub(super) fn is_open(&self, in_flight: usize) -> bool {
        in_flight < self.limit
    }

    /// Records that a publish had to wait for the window.
    pub(super) fn mark_saturated(&mut self) {
        self.saturated = true;
    }

    /// Ends the latency probe once its bytes are durable, resizes the window, and starts the next
    /// probe. `submitted` is the total bytes sent to the disk, of which `in_flight` are not yet
    /// durable.
    pub(super) fn observe(&mut self, now: Time, submitted: u64, in_flight: usize) {
        if self.wakeup().is_some_and(|at| at <= now) {
            self.latency = None;
        }
        let durable = submitted - in_flight as u64;
        if let Some(probe) = self.probe
            && durable >= probe.mark
        {
            self.probe = None;
            self.measured_at = now;
            let elapsed = now.since(probe.began).max(Duration::from_micros(1));
            self.adjust(elapsed, durable - probe.durable);
            self.saturated = false;
        }
        if self.probe.is_none() && in_flight > 0 {
            self.probe = Some(Probe { began: now, mark: submitted, durable });
        }
    }

    /// Returns the time at which a high latency expires. An idle shard would otherwise report it
    /// long after the disk has recovered.
    pub(super) fn wakeup(&self) -> Option<Time> {
        let expires = self.probe.is_none() && self.latency() > TARGET_MAX;
        expires.then(|| self.measured_at + SLOW_LATENCY_KEPT)
    }

    fn adjust(&mut self, elapsed: Duration, bytes: u64) {
        self.latency = Some(self.latency.map_or(elapsed, |old| (old * 7 + elapsed) / 8));
        // The minimum window measures only the disk. A larger, saturated window also measures its
        // own queueing delay, which must not raise the target.
        self.fastest = match self.saturated {
            _ if self.limit <= self.min => elapsed,
            true => self.fastest.min(elapsed),
            false => (self.fastest + self.fastest / DECAY_PROBES).min(elapsed),
        };
        if self.saturated {
            let rate = bytes as f64 / elapsed.as_secs_f64();
            self.rate = Some(self.rate.map_or(rate as u64, |old| (old * 7 + rate as u64) / 8));
        }
        let target = (self.fastest * TARGET_FACTOR).clamp(TARGET_MIN, TARGET_MAX);
        if elapsed > target {
            let share = (target.as_secs_f64() / elapsed.as_secs_f64()).max(SHRINK_FACTOR_MIN);
            self.limit = ((self.limit as f64 * share) as usize).max(self.min);
        } else if self.saturated {
            self.limit = (self.limit + self.limit / 4).min(self.max);
        }
    }

    /// Returns the current size of the window, in bytes.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the smoothed commit latency, or zero if it has expired.
    pub(super) fn latency(&self) -> Duration {
        self.latency.unwrap_or_default()
    }

    /// Returns the smoothed write rate under saturation, in bytes per second; never 0. Returns
    /// `None` until a probe has ended during which a publish waited.
    pub(super) fn rate(&self) -> Option<u64> {
        self.rate.map(|rate| rate.max(RATE_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: usize = 64 << 10;

    /// Runs a window against a saturated disk with `delay` per commit and `rate` bytes per second.
    fn converge(delay: Duration, rate: usize) -> AdmissionWindow {
        let mut window = AdmissionWindow::new(MIN, 64 << 20);
        let mut now = Time(1);
        let mut submitted = 0;
        for _ in 0..400 {
            let batch = window.limit();
            submitted += batch as u64;
            window.observe(now, submitted, batch);
            window.mark_saturated();
            now = now + delay + Duration::from_secs_f64(batch as f64 / rate as f64);
            window.observe(now, submitted, 0);
        }
        window
    }

    #[test]
    fn a_fast_disk_gets_large_batches() {
        let window = converge(Duration::from_micros(200), 400 << 20);
        assert!(window.limit() > 2 << 20, "{}", window.limit());
        assert!(window.latency() < 5 * TARGET_MIN, "{:?}", window.latency());
        let rate = window.rate().expect("the window was saturated") >> 20;
        assert!((300..=400).contains(&rate), "{rate} MiB/s");
    }

    #[test]
    fn a_slow_disk_gets_no_long_queue() {
        let window = converge(Duration::from_millis(5), 10 << 20);
        assert!(window.limit() < 1 << 20, "{}", window.limit());
        assert!(window.latency() < 5 * TARGET_MIN, "{:?}", window.latency());
    }

    #[test]
    fn a_disk_with_slow_syncs_is_not_starved() {
        let window = converge(Duration::from_millis(60), 100 << 20);
        let rate = window.rate().expect("the window was saturated") >> 20;
        assert!(rate > 30, "{rate} of 100 MiB/s");
    }

    #[test]
    fn high_latency_expires_only_while_idle() {
        let slow = Duration::from_secs(8);
        let mut window = AdmissionWindow::new(MIN, 64 << 20);
        window.observe(Time(1), 1, 1);
        window.observe(Time(1) + slow, 1, 0);
        let expiry = window.wakeup().expect("the latency is high");
        window.observe(expiry, 1, 0);
        assert_eq!((window.latency(), window.wakeup()), (Duration::ZERO, None));

        // A disk that is still slow shows with the next write, and for as long as one hangs.
        window.observe(expiry, 2, 1);
        window.observe(expiry + slow, 3, 1);
        window.observe(expiry + 2 * SLOW_LATENCY_KEPT, 3, 1);
        assert_eq!(window.latency(), slow);
    }

    #[test]
    fn window_stays_within_its_bounds() {
        assert!(converge(Duration::from_secs(2), 1 << 20).limit() >= MIN);
        assert!(converge(Duration::from_micros(1), usize::MAX).limit() <= 64 << 20);
        assert_eq!(AdmissionWindow::new(MIN, 1_000).limit(), 1_000);
    }

    #[test]
    fn window_does_not_grow_unless_saturated() {
        let mut window = AdmissionWindow::new(MIN, 64 << 20);
        for step in 0..100 {
            window.observe(Time(step * 2_000 + 1), step + 1, 1);
            window.observe(Time(step * 2_000 + 1_001), step + 1, 0);
        }
        assert_eq!(window.limit(), LIMIT_START.normal());
    }
}
