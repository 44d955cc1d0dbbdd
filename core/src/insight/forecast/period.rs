//! Period detection by autocorrelation, at three resolutions.

use super::window::Window;

/// Slots per point at each resolution.
const SCALES: [usize; 3] = [1, 6, 24];
/// The most points that one search reads.
const POINTS_MAX: usize = 512;
const POINTS_MIN: usize = 24;
/// A period must fit this many times into the points.
const CYCLES_MIN: usize = 3;
/// The least autocorrelation, and the least rise from the trough before it, of a period.
const STRENGTH_MIN: f64 = 0.3;
/// A longer lag must be stronger by this factor to be preferred; otherwise it is a multiple.
const MULTIPLE_MARGIN: f64 = 1.15;
/// The most multiples of a period that its fraction is estimated from.
const MULTIPLES_MAX: usize = 12;
/// A period is forgotten after this many searches in a row did not find one.
const MISSES_MAX: u8 = 4;

#[derive(Clone, Copy, Debug)]
struct Period {
    /// Need not be whole: a load generator does not keep step with the sampler.
    slots: f64,
    strength: f64,
}

/// The search at one resolution.
#[derive(Clone, Copy, Debug, Default)]
struct Search {
    found: Option<Period>,
    misses: u8,
    samples_until_next: usize,
}

/// Finds up to two periods: a short one, and one longer than the finest search can see.
#[derive(Clone, Debug, Default)]
pub(super) struct PeriodDetector {
    searches: [Search; SCALES.len()],
}

impl PeriodDetector {
    /// Runs the searches that are due. Call once per sample.
    pub(super) fn on_sample(&mut self, window: &Window) {
        let mut covered = 1;
        for (search, scale) in self.searches.iter_mut().zip(SCALES) {
            let shortest = covered + 1;
            covered = scale * POINTS_MAX / CYCLES_MIN;
            search.samples_until_next = search.samples_until_next.saturating_sub(1);
            let points = (window.len() / scale).min(POINTS_MAX);
            let is_in_reach = points >= POINTS_MIN && window.len() >= shortest * CYCLES_MIN;
            if search.samples_until_next > 0 || !is_in_reach {
                continue;
            }
            search.samples_until_next = points * scale / 8;
            search.update(find(window, scale, points, shortest));
        }
    }

    /// The short and the long period, in slots.
    pub(super) fn periods(&self) -> [Option<f64>; 2] {
        let [short, long @ ..] = &self.searches;
        [short.found.map(|period| period.slots), strongest(long)]
    }

    pub(super) fn strongest(&self) -> Option<f64> {
        strongest(&self.searches)
    }
}

impl Search {
    fn update(&mut self, period: Option<Period>) {
        self.misses = if period.is_some() { 0 } else { self.misses.saturating_add(1) };
        if period.is_some() || self.misses >= MISSES_MAX {
            self.found = period;
        }
    }
}

fn strongest(searches: &[Search]) -> Option<f64> {
    let periods = searches.iter().filter_map(|search| search.found);
    periods.reduce(prefer_shorter).map(|period| period.slots)
}

fn prefer_shorter(shorter: Period, longer: Period) -> Period {
    if longer.strength > shorter.strength * MULTIPLE_MARGIN { longer } else { shorter }
}

/// Searches both the values, which show rare spikes, and their ranks, which ignore bursts.
fn find(window: &Window, scale: usize, points: usize, shortest: usize) -> Option<Period> {
    let values: Vec<Option<f64>> = (0..points)
        .map(|point| mean((point * scale..(point + 1) * scale).filter_map(|age| window.get(age))))
        .collect();
    let present = values.iter().flatten().count();
    if present < POINTS_MIN {
        return None;
    }
    let threshold = STRENGTH_MIN.max(3.5 / (present as f64).sqrt());
    let period = [ranks(&values), values]
        .iter()
        .filter_map(|series| best_lag(&autocorrelation(&detrend(series)?), threshold))
        .max_by(|a, b| a.strength.total_cmp(&b.strength))?;
    let slots = match scale {
        1 => period.slots,
        _ => refine(window, (period.slots * scale as f64).round() as usize, scale - 1) as f64,
    };
    (slots >= shortest as f64).then_some(Period { slots, ..period })
}

fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    (count > 0.0).then(|| sum / count)
}

fn ranks(values: &[Option<f64>]) -> Vec<Option<f64>> {
    let mut sorted: Vec<f64> = values.iter().flatten().copied().collect();
    sorted.sort_unstable_by(f64::total_cmp);
    let rank = |value: f64| {
        let below = sorted.partition_point(|other| *other < value);
        (below + sorted.partition_point(|other| *other <= value)) as f64
    };
    values.iter().map(|value| value.map(rank)).collect()
}

/// The residuals from the least-squares line, with 0 in gaps. `None` if only rounding is left.
fn detrend(values: &[Option<f64>]) -> Option<Vec<f64>> {
    let points = || values.iter().enumerate().filter_map(|(x, y)| Some((x as f64, (*y)?)));
    let mean_x = mean(points().map(|p| p.0))?;
    let mean_y = mean(points().map(|p| p.1))?;
    let covariance = mean(points().map(|(x, y)| (x - mean_x) * (y - mean_y)))?;
    let slope = covariance / mean(points().map(|(x, _)| (x - mean_x).powi(2)))?;
    let residual = |x: usize, y: f64| y - mean_y - slope * (x as f64 - mean_x);
    let residuals: Vec<f64> =
        values.iter().enumerate().map(|(x, y)| y.map_or(0.0, |y| residual(x, y))).collect();
    let rounding = 1e-9 * mean(points().map(|(_, y)| y.abs()))?;
    residuals.iter().any(|residual| residual.abs() > rounding).then_some(residuals)
}

/// The autocorrelation at every lag up to twice the longest period.
fn autocorrelation(series: &[f64]) -> Vec<f64> {
    let len = series.len();
    let mut sums = vec![0.0; 2 * (len / CYCLES_MIN + 1)];
    // With the lags in the inner loop, the additions are independent and can be vectorized.
    for (index, value) in series.iter().enumerate() {
        sums.iter_mut().zip(&series[index..]).for_each(|(sum, other)| *sum += value * other);
    }
    let variance = (sums[0] / len as f64).max(f64::MIN_POSITIVE);
    sums.iter().enumerate().map(|(lag, sum)| sum / (len - lag) as f64 / variance).collect()
}

/// The first strong peak that recurs at twice its lag, unless a later one is clearly stronger.
fn best_lag(correlation: &[f64], threshold: f64) -> Option<Period> {
    let trough = |from: usize, to: usize| correlation[from..to].iter().copied().fold(1.0, f64::min);
    (2..correlation.len() / 2)
        .filter(|&lag| correlation[lag] >= threshold)
        .filter(|&lag| {
            correlation[lag / 2 + 1..lag + lag / 2 + 1].iter().all(|c| *c <= correlation[lag])
        })
        .filter(|&lag| correlation[lag] - trough(1, lag) >= threshold)
        .filter(|&lag| correlation[2 * lag] >= threshold / 2.0)
        .filter(|&lag| correlation[2 * lag] - trough(lag, 2 * lag) >= threshold / 2.0)
        .map(|lag| Period {
            slots: fractional(correlation, lag),
            strength: correlation[lag].min(1.0),
        })
        .reduce(prefer_shorter)
}

/// Follows the peak at `lag` through its multiples. If they drift clearly away from the whole
/// multiples, the drift gives the fraction.
fn fractional(correlation: &[f64], lag: usize) -> f64 {
    let mut peak = lag;
    let mut cycles = 1;
    while cycles < MULTIPLES_MAX && peak.max(cycles * lag) + lag + 1 < correlation.len() {
        let next = peak + lag;
        let higher = |a: usize, b: usize| if correlation[b] > correlation[a] { b } else { a };
        peak = higher(higher(next, next - 1), next + 1);
        cycles += 1;
    }
    // Compares the mismatch, 1 - correlation, so that noise needs a larger gain.
    let gain = correlation[peak] - correlation[cycles * lag];
    let is_clear = gain > (0.25 * (1.0 - correlation[peak])).max(0.03);
    if is_clear { (peak as f64 / cycles as f64).max(2.0) } else { lag as f64 }
}

/// The lag within `radius` of `lag` at which the series differs least from itself.
fn refine(window: &Window, lag: usize, radius: usize) -> usize {
    if radius == 0 {
        return lag;
    }
    let difference = |candidate: usize| {
        let at = |age| Some((window.get(age)? - window.get(age + candidate)?).abs());
        mean((0..window.len().min(4 * lag)).filter_map(at)).unwrap_or(f64::MAX)
    };
    let candidates = (lag - radius..=lag + radius).map(|lag| (lag, difference(lag)));
    candidates.min_by(|a, b| a.1.total_cmp(&b.1)).map_or(lag, |best| best.0)
}
