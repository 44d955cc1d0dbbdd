//! Runs many seeds in parallel.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};

use super::parse_duration;
use crate::worlds::on_new_thread;

/// The interval between lines of progress where no terminal shows the bar, as in a CI log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(120);

/// The seeds to run, and the parallelism.
#[derive(Args, Clone, Debug)]
pub(super) struct Sweep {
    /// Number of seeds
    #[arg(long, default_value_t = 100)]
    pub(super) seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    pub(super) from: u64,
    /// Number of parallel runs [default: one per core]
    #[arg(long)]
    jobs: Option<usize>,
    /// Afterwards, continue from this seed until the budget is used up
    #[arg(long, value_name = "SEED", requires = "budget")]
    then_from: Option<u64>,
    /// Start no more seeds after this much real time. With --then-from, the first --seeds always
    /// run
    #[arg(long, value_parser = parse_duration)]
    budget: Option<Duration>,
}

/// A sequence of seeds, in the order in which they start.
pub(super) struct SeedSequence {
    first: Range<u64>,
    then_from: Option<u64>,
}

impl From<Range<u64>> for SeedSequence {
    fn from(first: Range<u64>) -> Self {
        Self { first, then_from: None }
    }
}

impl SeedSequence {
    /// Returns the seed at position `number`.
    fn nth(&self, number: u64) -> Option<u64> {
        match number.checked_sub(self.first.end - self.first.start) {
            None => Some(self.first.start + number),
            Some(more) => self.then_from?.checked_add(more),
        }
    }

    /// Whether the seed at position `number` runs even after the budget is used up. This holds for
    /// the first range if `then_from` is set.
    fn is_mandatory(&self, number: u64) -> bool {
        self.then_from.is_some() && number < self.first.end - self.first.start
    }
}

impl Sweep {
    /// Returns a sweep that starts at `from` and runs until `budget` is used up.
    pub(super) fn endless(from: u64, budget: Duration) -> Self {
        Self { seeds: u64::MAX - from, from, jobs: None, then_from: None, budget: Some(budget) }
    }

    /// Runs all seeds with a progress bar. `done` receives each result, and may print.
    pub(super) fn run<T: Send>(
        &self,
        run: impl Fn(u64) -> T + Sync,
        mut done: impl FnMut(u64, T) + Send,
    ) {
        let bar = ProgressBar::new(self.seeds).with_style(
            ProgressStyle::with_template("{bar:30} {pos}/{len} seeds, {elapsed} of {duration}")
                .expect("the template is valid"),
        );
        let first = self.from..self.from.saturating_add(self.seeds);
        let seeds = SeedSequence { first, then_from: self.then_from };
        let mut reported = Instant::now();
        run_parallel(seeds, self.jobs, self.budget, run, |seed, outcome| {
            // The number of additional seeds is not known in advance.
            if bar.position() == self.seeds {
                bar.inc_length(1);
            }
            bar.inc(1);
            if bar.is_hidden() && reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                eprintln!("progress: {} seeds have run", bar.position());
            }
            bar.suspend(|| done(seed, outcome));
            true
        });
        bar.finish_and_clear();
    }
}

/// Runs each seed on a new thread, until the seeds or the budget run out, or `done` returns false.
pub(super) fn run_parallel<T: Send>(
    seeds: impl Into<SeedSequence>,
    jobs: Option<usize>,
    budget: Option<Duration>,
    run: impl Fn(u64) -> T + Sync,
    done: impl FnMut(u64, T) -> bool + Send,
) {
    let jobs = jobs.or(std::thread::available_parallelism().ok().map(Into::into)).unwrap_or(1);
    let seeds = seeds.into();
    let next = AtomicU64::new(0);
    let started = Instant::now();
    let done = Mutex::new((done, true));
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let late = budget.is_some_and(|budget| started.elapsed() > budget);
                    if late && !seeds.is_mandatory(number) {
                        return;
                    }
                    let Some(seed) = seeds.nth(number) else { return };
                    let outcome = catch_unwind(AssertUnwindSafe(|| on_new_thread(|| run(seed))));
                    let mut done = done.lock().unwrap_or_else(PoisonError::into_inner);
                    let (callback, keep_going) = &mut *done;
                    let Ok(outcome) = outcome else {
                        eprintln!("the simulator panicked outside the run of seed {seed}");
                        *keep_going = false;
                        return;
                    };
                    *keep_going = *keep_going && callback(seed, outcome);
                    if !*keep_going {
                        return;
                    }
                }
            });
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additional_seeds_follow_the_requested_range() {
        let seeds = SeedSequence { first: 5..7, then_from: Some(100) };
        let all: Vec<_> = (0..4).filter_map(|number| seeds.nth(number)).collect();
        assert_eq!(all, [5, 6, 100, 101]);
        assert_eq!([0, 1, 2].map(|number| seeds.is_mandatory(number)), [true, true, false]);
        let seeds = SeedSequence::from(5..7);
        assert_eq!(seeds.nth(1), Some(6));
        assert_eq!(seeds.nth(2), None);
        assert!(!seeds.is_mandatory(0));
    }
}
