//! The family of models: levels, medians, trends and seasonal profiles.
//!
//! The plain models are the latest value, smoothed levels, medians and two trends. The seasonal
//! models take the median of past cycles at the same phase. They exist for a day, for a week, and
//! for up to two periods that autocorrelation finds (`period`). A false period costs little,
//! because its models predict badly and so earn no weight in the blend.
//!
//! Past cycles are read from a window of the last 10,240 slots. At one-second steps that is less
//! than a day, so there is no daily model.

use std::ops::Range;

use super::period::PeriodDetector;
use super::window::{SortedWindow, Window, median};

const DAY_MS: u64 = 86_400_000;
const SMOOTHING_RATES: [f64; 4] = [0.5, 0.2, 0.05, 0.01];
const MEDIAN_LENGTHS: [usize; 4] = [5, 16, 64, 512];
/// A profile is the median of at most this many past cycles.
const CYCLES_MAX: usize = 7;
/// A smooth profile also reads at most this many slots on each side.
const NEIGHBOURS_MAX: usize = 3;
/// The most values from which a profile or its growth is the median.
const MEDIAN_VALUES_MAX: usize = CYCLES_MAX * (2 * NEIGHBOURS_MAX + 1);
/// Short periods are compared across up to this many slots, because noise hides one cycle's growth.
const GROWTH_LAG: usize = 100;
/// Growth is measured over this many lags, so that a single step does not count as growth.
const GROWTH_LAGS: usize = 4;
/// Errors beyond this many mean absolute errors are clipped before a model learns from them.
const CLIP: f64 = 3.0;

const PLAIN_MODELS: usize = 11;
const MODELS_PER_SEASON: usize = 6;
const SEASONS: usize = 4;
pub(super) const MODELS: usize = PLAIN_MODELS + SEASONS * MODELS_PER_SEASON;
pub(super) const NAIVE: usize = 0;
pub(super) const LONG_MEDIAN: usize = 8;

/// In the order of [`Models::predict`].
#[rustfmt::skip]
pub(super) const NAMES: [&str; MODELS] = [
    "naive", "level_2", "level_5", "level_20", "level_100",
    "median_5", "median_16", "median_64", "median_512", "damped_trend", "linear_trend",
    "periodic_profile", "periodic_smooth", "periodic_shifted", "periodic_fast", "periodic_slow",
    "periodic_trend",
    "cycle_profile", "cycle_smooth", "cycle_shifted", "cycle_fast", "cycle_slow",
    "cycle_trend",
    "daily_profile", "daily_smooth", "daily_shifted", "daily_fast", "daily_slow",
    "daily_trend",
    "weekly_profile", "weekly_smooth", "weekly_shifted", "weekly_fast", "weekly_slow",
    "weekly_trend",
];

/// One value per model; NaN where a model has nothing to go on.
pub(super) type Predictions = [f64; MODELS];

#[derive(Clone, Debug)]
pub(super) struct Models {
    window: Window,
    samples: u64,
    latest: f64,
    levels: [Level; SMOOTHING_RATES.len()],
    medians: [SortedWindow; MEDIAN_LENGTHS.len()],
    damped: DampedTrend,
    line: Line,
    detector: PeriodDetector,
    seasons: [Season; SEASONS],
}

impl Models {
    pub(super) fn new(step_ms: u64) -> Self {
        let calendar = |millis: u64| {
            Season::new(Some(millis as f64 / step_ms as f64).filter(|slots| *slots >= 2.0))
        };
        Self {
            window: Window::default(),
            samples: 0,
            latest: 0.0,
            levels: SMOOTHING_RATES.map(Level::new),
            medians: MEDIAN_LENGTHS.map(SortedWindow::new),
            damped: DampedTrend::default(),
            line: Line::default(),
            detector: PeriodDetector::default(),
            seasons: [Season::new(None), Season::new(None), calendar(DAY_MS), calendar(7 * DAY_MS)],
        }
    }

    /// Learns the value of a new slot, `elapsed` slots after the previous one.
    ///
    /// Returns the models whose past errors no longer count because their period has changed.
    pub(super) fn learn(&mut self, elapsed: u64, value: f64) -> Vec<Range<usize>> {
        self.window.push(elapsed - 1, value);
        self.latest = value;
        self.samples += 1;
        self.levels.iter_mut().for_each(|level| level.learn(value));
        self.medians.iter_mut().for_each(|median| median.push(value));
        self.damped.learn(elapsed as f64, value, self.samples);
        self.line.learn(elapsed as f64, value);
        self.detector.on_sample(&self.window);
        let mut changed = Vec::new();
        for (index, period) in self.detector.periods().into_iter().enumerate() {
            let season = &mut self.seasons[index];
            // An estimate that moves by up to a tenth is still the same period.
            if season.period.zip(period).is_some_and(|(old, new)| (old - new).abs() <= old / 10.0) {
                season.period = period;
            } else if season.period != period {
                *season = Season::new(period);
                let first = PLAIN_MODELS + index * MODELS_PER_SEASON;
                changed.push(first..first + MODELS_PER_SEASON);
            }
        }
        self.seasons.iter_mut().for_each(|season| season.learn(&self.window, value));
        changed
    }

    /// Corrects the value of the newest slot. Levels, medians and trends keep its first value.
    pub(super) fn revise(&mut self, value: f64) {
        self.seasons.iter_mut().for_each(|season| season.shift += value - self.latest);
        self.latest = value;
        self.window.replace_newest(value);
    }

    /// Every model's prediction for `ahead` slots after the newest.
    pub(super) fn predict(&self, ahead: u64) -> Predictions {
        let plain = std::iter::once(self.latest)
            .chain(self.levels.iter().map(|level| level.value))
            .chain(self.medians.iter().map(|median| median.quantile(0.5)))
            .chain([self.damped.predict(ahead as f64), self.line.predict(ahead as f64)]);
        let seasonal = self.seasons.iter().flat_map(|season| season.predict(&self.window, ahead));
        let mut predictions = [f64::NAN; MODELS];
        predictions.iter_mut().zip(plain.chain(seasonal)).for_each(|(to, value)| *to = value);
        predictions
    }

    pub(super) fn window(&self) -> &Window {
        &self.window
    }

    pub(super) fn samples(&self) -> u64 {
        self.samples
    }

    /// The strongest period. An estimate within 2 % of a day or a week is taken to be that.
    pub(super) fn period(&self) -> Option<f64> {
        let found = self.detector.strongest()?;
        let [_, _, day, week] = self.seasons.map(|season| season.period);
        let is_near = |period: &f64| (period - found).abs() <= period / 50.0;
        Some(day.into_iter().chain(week).find(is_near).unwrap_or(found))
    }

    /// The growth over whole cycles if there is a period, because a line tilts with the phase.
    pub(super) fn trend_per_slot(&self) -> f64 {
        let growth = self.period().and_then(|period| growth_per_slot(&self.window, period));
        growth.unwrap_or_else(|| self.line.slope())
    }

    /// A quantile of the last few hundred samples.
    pub(super) fn quantile(&self, level: f64) -> f64 {
        self.medians[MEDIAN_LENGTHS.len() - 1].quantile(level)
    }
}

/// Clips errors to a multiple of their recent size. The limit grows while errors keep exceeding
/// it, so a burst has little effect and a lasting shift gets through.
#[derive(Clone, Copy, Debug, Default)]
struct Clipper {
    scale: f64,
    count: f64,
}

impl Clipper {
    const MEMORY: f64 = 16.0;

    fn clip(&mut self, error: f64) -> f64 {
        self.count = (self.count + 1.0).min(Self::MEMORY);
        let limit = CLIP * self.scale;
        let clipped = if self.count < Self::MEMORY { error } else { error.clamp(-limit, limit) };
        // The small share of the full error lets the scale recover from zero.
        let size = (2.0 * clipped.abs()).min(error.abs()).max(0.05 * error.abs());
        self.scale += (size - self.scale) / self.count;
        clipped
    }
}

/// Exponential smoothing with clipped errors. It starts as a plain mean.
#[derive(Clone, Copy, Debug)]
struct Level {
    rate: f64,
    value: f64,
    count: f64,
    clipper: Clipper,
}

impl Level {
    fn new(rate: f64) -> Self {
        Self { rate, value: 0.0, count: 0.0, clipper: Clipper::default() }
    }

    fn learn(&mut self, value: f64) {
        self.count += 1.0;
        if self.count == 1.0 {
            self.value = value;
        } else {
            self.value += self.rate.max(1.0 / self.count) * self.clipper.clip(value - self.value);
        }
    }
}

/// Holt's method with a slope that fades.
#[derive(Clone, Copy, Debug, Default)]
struct DampedTrend {
    level: f64,
    slope: f64,
    clipper: Clipper,
}

impl DampedTrend {
    const DAMPING: f64 = 0.9;

    fn learn(&mut self, elapsed: f64, value: f64, samples: u64) {
        if samples == 1 {
            self.level = value;
            return;
        }
        let predicted = self.predict(elapsed);
        let error = self.clipper.clip(value - predicted);
        self.level = predicted + 0.7 * error;
        self.slope = self.slope * Self::DAMPING.powf(elapsed) + 0.25 * error / elapsed;
    }

    fn predict(&self, ahead: f64) -> f64 {
        let reach = Self::DAMPING * (1.0 - Self::DAMPING.powf(ahead)) / (1.0 - Self::DAMPING);
        self.level + self.slope * reach
    }
}

/// A least-squares line with exponentially fading weights and clipped errors.
#[derive(Clone, Copy, Debug, Default)]
struct Line {
    weight: f64,
    /// The weighted mean age of the samples, in slots.
    age: f64,
    mean: f64,
    variance: f64,
    covariance: f64,
    clipper: Clipper,
}

impl Line {
    const RETENTION: f64 = 1.0 - 1.0 / 128.0;

    fn learn(&mut self, elapsed: f64, mut value: f64) {
        if self.variance > 0.0 {
            let predicted = self.predict(elapsed);
            value = predicted + self.clipper.clip(value - predicted);
        }
        let retention = Self::RETENTION.powf(elapsed);
        self.weight = self.weight * retention + 1.0;
        let distance = self.age + elapsed;
        self.age = distance * (1.0 - 1.0 / self.weight);
        self.variance = self.variance * retention + distance * self.age;
        self.covariance = self.covariance * retention + (value - self.mean) * self.age;
        self.mean += (value - self.mean) / self.weight;
    }

    fn slope(&self) -> f64 {
        if self.variance > 0.0 { self.covariance / self.variance } else { 0.0 }
    }

    fn predict(&self, ahead: f64) -> f64 {
        self.mean + self.slope() * (self.age + ahead)
    }
}

/// Profiles of one period, and how far the series has lately been from them.
#[derive(Clone, Copy, Debug)]
struct Season {
    period: Option<f64>,
    /// The trend per slot, once two cycles are kept.
    growth: Option<f64>,
    shift: f64,
    fast: Level,
    slow: Level,
}

impl Season {
    fn new(period: Option<f64>) -> Self {
        Self { period, growth: None, shift: 0.0, fast: Level::new(0.3), slow: Level::new(0.05) }
    }

    fn learn(&mut self, window: &Window, value: f64) {
        self.growth = self.period.and_then(|period| growth_per_slot(window, period));
        if let Some((exact, smooth)) = self.profiles(window, 0) {
            self.shift = value - exact;
            self.fast.learn(value - smooth);
            self.slow.learn(value - smooth);
        }
    }

    fn predict(&self, window: &Window, ahead: u64) -> [f64; MODELS_PER_SEASON] {
        self.profiles(window, ahead).map_or([f64::NAN; MODELS_PER_SEASON], |(exact, smooth)| {
            let fast = smooth + self.fast.value;
            let slow = smooth + self.slow.value;
            let grown = self.grown_profile(window, ahead).unwrap_or(f64::NAN);
            [exact, smooth, exact + self.shift, fast, slow, grown]
        })
    }

    /// The median of past cycles at the phase of `ahead`, each continued along the trend.
    fn grown_profile(&self, window: &Window, ahead: u64) -> Option<f64> {
        let growth = self.growth?;
        let grown = |age: usize| Some(window.get(age)? + growth * (age as f64 + ahead as f64));
        median_of(ages_in_phase(self.period?, ahead).filter_map(grown))
    }

    /// The median of past cycles at the phase of `ahead`, without and with neighbouring slots.
    fn profiles(&self, window: &Window, ahead: u64) -> Option<(f64, f64)> {
        let period = self.period.filter(|period| *period <= window.len() as f64)?;
        let ages = ages_in_phase(period, ahead);
        let exact = median_at(window, ages.clone());
        let radius = (period as usize / 64).min(NEIGHBOURS_MAX);
        let smooth = if radius == 0 {
            exact
        } else {
            median_at(window, ages.flat_map(|age| age.saturating_sub(radius)..age + radius + 1))
        }?;
        Some((exact.unwrap_or(smooth), smooth))
    }
}

/// The ages of the latest slots that have the same phase as the slot `ahead`.
fn ages_in_phase(period: f64, ahead: u64) -> impl Iterator<Item = usize> + Clone {
    let phase = ahead as f64 % period;
    let first = if phase < 0.5 && ahead > 0 { -phase } else { period - phase };
    (0..CYCLES_MAX).map(move |cycle| (first + cycle as f64 * period + 0.5) as usize)
}

/// The median slope between slots that are whole periods apart, in which the period cancels out.
fn growth_per_slot(window: &Window, period: f64) -> Option<f64> {
    let cycles = (GROWTH_LAG.min(window.len() / GROWTH_LAGS) as f64 / period).floor().max(1.0);
    let lag = (cycles * period).round() as usize;
    let available = window.len().checked_sub(lag).filter(|available| *available >= lag)?;
    let span = available.min(GROWTH_LAGS * lag);
    let ages = (0..span).step_by(span.div_ceil(MEDIAN_VALUES_MAX).max(1));
    let changes = ages.filter_map(|age| Some(window.get(age)? - window.get(age + lag)?));
    Some(median_of(changes)? / lag as f64)
}

fn median_at(window: &Window, ages: impl Iterator<Item = usize>) -> Option<f64> {
    median_of(ages.filter_map(|age| window.get(age)))
}

fn median_of(present: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values = [0.0; MEDIAN_VALUES_MAX];
    let count = values.iter_mut().zip(present).map(|(to, value)| *to = value).count();
    median(&mut values[..count])
}
