//! Estimates the time until a disk is full, or until retention reaches unread messages.

use std::collections::VecDeque;
use std::time::Duration;

use super::stall::Progress;

/// The numbers of samples over which a trend is sought: 90 seconds, 10 minutes and an hour.
const WINDOWS: [usize; 3] = [9, 60, 360];
/// A trend is extended by at most this multiple of the time for which it has lasted.
const REACH_FACTOR: f64 = 24.0;
/// The share of a retention limit from which unread messages are at risk.
const RISK_SHARE: f64 = 0.5;

/// The trend of a headroom, such as free bytes.
#[derive(Debug, Default)]
pub struct Countdown {
    /// The time in seconds and the headroom, newest first.
    samples: VecDeque<(f64, f64)>,
    is_running: bool,
}

impl Countdown {
    /// Records the headroom. Returns the time until none is left, if it falls steadily.
    pub fn observe(&mut self, now: Duration, headroom: f64) -> Option<Duration> {
        self.samples.push_front((now.as_secs_f64(), headroom));
        self.samples.truncate(WINDOWS[2]);
        let left = WINDOWS.iter().find_map(|window| self.time_left(*window, headroom.max(0.0)));
        self.is_running = left.is_some();
        left
    }

    fn time_left(&self, window: usize, headroom: f64) -> Option<Duration> {
        let span = self.samples.front()?.0 - self.samples.get(window - 1)?.0;
        let third = window / 3;
        // The lowest points of a sawtooth are level, and one step lowers only one of two pairs.
        let [new, middle, old] = [0, third, third * 2].map(|first| {
            self.samples.range(first..first + third).fold(f64::MAX, |low, one| low.min(one.1))
        });
        let seconds = span / (window - 1) as f64 * third as f64;
        let rate = (old - middle).min(middle - new) / seconds;
        // A running countdown reaches further, so that it does not flap.
        let reach = span * REACH_FACTOR * if self.is_running { 1.5 } else { 1.0 };
        let is_near = rate > 0.0 && headroom <= rate * reach && headroom < middle;
        is_near.then(|| Duration::from_secs((headroom / rate) as u64))
    }
}

/// The distance between one consumer and the retention limit of one partition.
#[derive(Debug, Default)]
pub struct RetentionRisk {
    countdown: Countdown,
    previous: Option<Progress>,
    is_losing: bool,
}

impl RetentionRisk {
    /// Records the `share` of the limit that the unread messages have reached, by age or by size.
    /// Returns the time until some are deleted, which is zero once that has begun.
    pub fn observe(&mut self, now: Duration, progress: Progress, share: f64) -> Option<Duration> {
        let previous = self.previous.replace(progress).unwrap_or(progress);
        self.is_losing = progress.was_pushed(previous) || self.is_losing && progress.is_at_start();
        let left = self.countdown.observe(now, 1.0 - share);
        let left = if self.is_losing { Some(Duration::ZERO) } else { left };
        if share >= RISK_SHARE { left } else { None }
    }
}
