//! The forecasters of one series, at steps of a second, a minute and an hour.

use std::time::Duration;

use sprawl_core::insight::forecast::{Forecast, Forecaster, Peak};
use sprawl_core::insight::series::{Point, Resolution};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::rfc3339;

use super::report::{Estimate, ForecastPoint, MemberModel, ModelState, Prediction, ResourceModel};
use super::resource::Resource;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
/// The longest horizon of a prediction.
pub(super) const HORIZON_MAX: Duration = Duration::from_secs(7 * DAY);
/// The maximum number of points in the path of a prediction.
const POINTS_MAX: u64 = 60;
/// The longest gap, in seconds, that is filled by repeating a value. Large clusters are sampled
/// less often than once a second.
const FILLED_GAP_MAX: u64 = 5;
/// An interval within this share of the smallest anomaly is useful even around zero.
const TOLERATED_SHARE: f64 = 0.25;

/// The parameters of one forecaster.
pub(super) struct Scale {
    pub(super) resolution: Resolution,
    /// The history from which it is fitted, in seconds.
    pub(super) history: u64,
    /// The horizons at which errors are tracked, in seconds. The last is the longest that this
    /// scale is chosen for if a coarser one is ready.
    horizons: [u64; 3],
}

/// The scales, finest first.
pub(super) const SCALES: [Scale; 3] = [
    Scale { resolution: Resolution::Second, history: 900, horizons: [1, 30, 300] },
    Scale { resolution: Resolution::Minute, history: 3 * DAY, horizons: [60, HOUR, 6 * HOUR] },
    Scale { resolution: Resolution::Hour, history: 60 * DAY, horizons: [HOUR, DAY, 7 * DAY] },
];

/// The stored points of a series, for each of [`SCALES`].
pub(super) type StoredSeries = [Vec<Point>; 3];

/// The forecasters of one series.
#[derive(Debug)]
pub(super) struct SeriesModel {
    resource: Resource,
    levels: [Level; 3],
}

#[derive(Debug)]
struct Level {
    forecaster: Forecaster,
    step: Duration,
    reach: Duration,
    /// The start of the latest step that the forecaster has seen.
    latest: Option<WallTime>,
    /// The start, the sum and the count of the step that is in progress.
    open: (WallTime, f64, u32),
}

impl SeriesModel {
    /// Creates the model and fits it to stored points, which can take many milliseconds.
    pub(super) fn fit(resource: Resource, stored: &StoredSeries) -> Self {
        let levels = std::array::from_fn(|at| {
            let step = SCALES[at].resolution.step();
            let horizons = SCALES[at].horizons;
            let mut level = Level {
                forecaster: Forecaster::new(step, &horizons.map(Duration::from_secs)),
                step,
                reach: Duration::from_secs(horizons[2]),
                latest: None,
                open: (WallTime(0), 0.0, 0),
            };
            stored[at].iter().for_each(|point| level.observe(point.time, point.value));
            level
        });
        Self { resource, levels }
    }

    /// Learns the value of the second that starts at `time`.
    pub(super) fn observe(&mut self, time: WallTime, value: f64) {
        if !value.is_finite() {
            return;
        }
        let [seconds, coarser @ ..] = &mut self.levels;
        let gap = seconds.latest.map_or(0, |latest| time.0.saturating_sub(latest.0) / 1_000);
        for back in (1..if gap <= FILLED_GAP_MAX { gap } else { 0 }).rev() {
            seconds.observe(WallTime(time.0 - back * 1_000), value);
        }
        seconds.observe(time, value);
        for level in coarser {
            let start = WallTime(time.0 - time.0 % level.step.as_millis() as u64);
            if level.open.0 != start {
                let (closed, sum, count) = std::mem::replace(&mut level.open, (start, 0.0, 0));
                if count > 0 {
                    level.observe(closed, sum / f64::from(count));
                }
            }
            level.open.1 += value;
            level.open.2 += 1;
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.levels.iter().any(Level::is_ready)
    }

    pub(super) fn peak(&self, horizon: Duration) -> Option<Peak> {
        let peak = self.level_for(horizon)?.forecaster.peak(horizon)?;
        Some(Peak { expected: self.resource.clamp(peak.expected), ..peak })
    }

    /// Forecasts the value at `horizon` after `now`. Gives no estimate if its interval is useless.
    pub(super) fn predict(&self, now: WallTime, horizon: Duration, partial: bool) -> Prediction {
        let learning = Prediction { estimate: None, partial, points: Vec::new() };
        let Some(level) = self.level_for(horizon) else { return learning };
        // A forecaster counts from its latest sample, which is up to two steps old.
        let age = Duration::from_millis(now.0.saturating_sub(level.latest.unwrap_or(now).0));
        let ahead = horizon + level.step * (age.as_secs() / level.step.as_secs()) as u32;
        let forecaster = &level.forecaster;
        if !forecaster.is_informative(ahead, TOLERATED_SHARE * self.resource.min_deviation()) {
            return learning;
        }
        let estimate = forecaster.forecast(ahead).map(|forecast| Estimate {
            point: self.point(&forecast),
            peak: self.resource.clamp(
                forecaster
                    .peak(ahead)
                    .map_or(forecast.upper, |peak| peak.upper.max(forecast.upper)),
            ),
            confidence: forecast.confidence,
            model: forecast.model.to_owned(),
            period_seconds: forecaster.status().period.map(|period| period.as_secs_f64()),
        });
        let count = (ahead.as_secs() / level.step.as_secs()).clamp(1, POINTS_MAX);
        let path = forecaster.path(ahead, count as usize);
        let future = path.iter().filter(|forecast| forecast.time >= now);
        Prediction { estimate, partial, points: future.map(|one| self.point(one)).collect() }
    }

    pub(super) fn status(&self) -> impl Iterator<Item = ResourceModel> {
        self.levels.iter().map(|level| {
            let status = level.forecaster.status();
            let is_ready = level.is_ready();
            let models = if is_ready { status.models.as_slice() } else { &[] };
            let members = models.iter().map(|model| MemberModel {
                name: model.name.to_owned(),
                weight: model.weight,
                error: model.error,
            });
            ResourceModel {
                resource: self.resource.name().to_owned(),
                status: ModelState::of(is_ready),
                samples: status.samples,
                step_seconds: level.step.as_secs(),
                period_seconds: status.period.map(|period| period.as_secs_f64()),
                trend_per_hour: is_ready.then_some(status.trend_per_second * HOUR as f64),
                coverage: status.coverage,
                members: members.collect(),
            }
        })
    }

    /// Chooses the finest ready forecaster that reaches `horizon`, or else the coarsest ready one.
    fn level_for(&self, horizon: Duration) -> Option<&Level> {
        let ready = || self.levels.iter().filter(|level| level.is_ready());
        ready().find(|level| horizon <= level.reach).or_else(|| ready().next_back())
    }

    fn point(&self, forecast: &Forecast) -> ForecastPoint {
        ForecastPoint {
            time: rfc3339(forecast.time),
            value: self.resource.clamp(forecast.value),
            lower: self.resource.clamp(forecast.lower),
            upper: self.resource.clamp(forecast.upper),
        }
    }
}

impl Level {
    fn observe(&mut self, time: WallTime, value: f64) {
        self.forecaster.observe(time, value);
        self.latest = Some(time);
    }

    fn is_ready(&self) -> bool {
        self.forecaster.forecast(self.step).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_000_000;

    fn model(seconds: u64, every: usize) -> SeriesModel {
        let mut model = SeriesModel::fit(Resource::Cpu, &StoredSeries::default());
        for second in (START..START + seconds).step_by(every) {
            model.observe(WallTime(second * 1_000), 40.0);
        }
        model
    }

    #[test]
    fn first_forecast_exists_within_two_minutes_even_with_sparse_samples() {
        let predict = |seconds| {
            let now = WallTime((START + seconds) * 1_000);
            model(seconds, 5).predict(now, Duration::from_secs(HOUR), false).estimate
        };
        assert!(predict(20).is_none());
        assert!((predict(100).expect("a forecast").point.value - 40.0).abs() < 1.0);
    }

    #[test]
    fn useless_interval_gives_no_estimate() {
        let mut model = SeriesModel::fit(Resource::MessageRate, &StoredSeries::default());
        for second in 0..720 {
            let rate = 500.0 + (second * second * second % 1_009) as f64;
            model.observe(WallTime((START + second) * 1_000), rate);
        }
        let now = WallTime((START + 720) * 1_000);
        let [near, far] = [60, HOUR].map(|it| model.predict(now, Duration::from_secs(it), false));
        assert!(near.estimate.is_some() && far.estimate.is_none() && far.points.is_empty());
    }

    #[test]
    fn forecaster_is_chosen_by_horizon_and_data() {
        let model = model(3 * HOUR, 1);
        let step = |horizon| model.level_for(Duration::from_secs(horizon)).map(|one| one.step);
        let seconds = [60, HOUR, DAY].map(|horizon| step(horizon).expect("ready").as_secs());
        assert_eq!(seconds, [1, 60, 60]);
    }
}
