//! Tests of forecasts on synthetic series.

use std::f64::consts::TAU;
use std::time::Duration;

use super::{Forecast, Forecaster, PeakTracker};
use crate::time::WallTime;

const SECOND: Duration = Duration::from_secs(1);

fn at(second: u64) -> WallTime {
    WallTime(1_700_000_000_000 + second * 1000)
}

/// Uniform in -1..1, and a function of `index` alone (SplitMix64).
fn noise(index: u64) -> f64 {
    let mut x = (index + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((x ^ (x >> 31)) >> 11) as f64 / (1u64 << 52) as f64 - 1.0
}

fn wave(second: u64, period: u64) -> f64 {
    1000.0 + 500.0 * (TAU * second as f64 / period as f64).sin()
}

fn trained(samples: u64, series: impl Fn(u64) -> f64) -> Forecaster {
    let mut forecaster = Forecaster::new(SECOND, &[60 * SECOND]);
    (0..samples).for_each(|second| forecaster.observe(at(second), series(second)));
    forecaster
}

fn ahead(forecaster: &Forecaster, seconds: u32) -> Forecast {
    forecaster.forecast(seconds * SECOND).expect("enough samples")
}

#[track_caller]
fn assert_near(actual: f64, expected: f64, tolerance: f64) {
    assert!((actual - expected).abs() <= tolerance, "{actual} is not {expected} ± {tolerance}");
}

#[test]
fn nothing_is_predicted_while_learning() {
    for samples in [0, 1, 29] {
        let forecaster = trained(samples, |_| 5.0);
        assert_eq!(forecaster.forecast(SECOND), None);
        assert_eq!(forecaster.peak(SECOND), None);
        assert_eq!(forecaster.path(SECOND, 3), []);
        assert_eq!(forecaster.status().samples, samples);
    }
    let forecast = ahead(&trained(30, |_| 5.1), 3600);
    assert_eq!((forecast.lower, forecast.value, forecast.upper), (5.1, 5.1, 5.1));
    assert!(forecast.confidence < 0.01);
}

#[test]
fn short_period_is_followed_within_a_minute() {
    let square = |second| if second % 10 < 5 { 1500.0 } else { 500.0 };
    let pulse = |second| if second % 10 == 3 { 1500.0 } else { 100.0 };
    let shapes: [&dyn Fn(u64) -> f64; 3] = [&|second| wave(second, 10), &square, &pulse];
    for shape in shapes {
        let forecaster = trained(60, |second| shape(second) + 40.0 * noise(second));
        assert_eq!(forecaster.status().period, Some(10 * SECOND));
        for (forecast, second) in forecaster.path(30 * SECOND, 30).iter().zip(60..) {
            assert_eq!(forecast.time, at(second));
            assert_near(forecast.value, shape(second), 120.0);
        }
    }
}

#[test]
fn long_periods_are_found_after_a_few_cycles() {
    for period in [60, 300, 1500] {
        let forecaster = trained(5 * period, |second| wave(second, period) + 30.0 * noise(second));
        let found = forecaster.status().period.expect("a period");
        assert_near(found.as_secs_f64(), period as f64, period as f64 / 50.0);
        let forecast = ahead(&forecaster, period as u32 / 4);
        assert_near(forecast.value, 1500.0, 60.0);
    }
}

#[test]
fn period_need_not_be_a_whole_number_of_steps() {
    let forecaster = trained(300, |second| wave(4 * second, 49) + 20.0 * noise(second));
    assert_near(forecaster.status().period.expect("a period").as_secs_f64(), 12.25, 0.05);
    for (forecast, second) in forecaster.path(30 * SECOND, 30).iter().zip(300..) {
        assert_near(forecast.value, wave(4 * second, 49), 100.0);
    }
}

#[test]
fn single_burst_stops_raising_the_peak() {
    let forecaster = trained(500, |n| if n == 100 { 9000.0 } else { 100.0 + noise(n) });
    assert_near(forecaster.peak(600 * SECOND).expect("enough samples").upper, 100.0, 10.0);
}

#[test]
fn period_is_found_under_a_trend_and_a_burst() {
    let burst = |second| if (70..75).contains(&second) { 50_000.0 } else { 0.0 };
    let forecaster = trained(120, |second| wave(second, 10) + 5.0 * second as f64 + burst(second));
    assert_eq!(forecaster.status().period, Some(10 * SECOND));
    assert_near(ahead(&forecaster, 3).value, wave(122, 10) + 610.0, 150.0);
}

#[test]
fn period_is_forgotten_when_it_ends() {
    let forecaster = trained(1200, |n| if n < 200 { wave(n, 10) } else { 100.0 + noise(n) });
    assert_eq!(forecaster.status().period, None);
}

#[test]
fn noise_and_lines_have_no_period() {
    for seed in 0..20 {
        assert_eq!(trained(200, |second| noise(seed * 1000 + second)).status().period, None);
    }
    assert_eq!(trained(200, |second| 0.1 * second as f64).status().period, None);
}

#[test]
fn trend_is_extrapolated() {
    let forecaster = trained(600, |second| 100.0 + 2.0 * second as f64 + 5.0 * noise(second));
    assert_near(forecaster.status().trend_per_second, 2.0, 0.05);
    let forecast = ahead(&forecaster, 301);
    assert_near(forecast.value, 1900.0, 15.0);
    assert_eq!(forecast.model, "linear_trend");
}

#[test]
fn burst_is_reported_and_leaves_no_trace() {
    let series = |n| if (300..305).contains(&n) { 10_000.0 } else { 100.0 + 10.0 * noise(n) };
    assert!(!trained(300, series).status().is_bursting);
    assert!(trained(305, series).status().is_bursting);
    let after = trained(320, series);
    assert!(!after.status().is_bursting);
    assert_near(after.status().trend_per_second, 0.0, 0.1);
    for seconds in [1, 10, 60] {
        assert_near(ahead(&after, seconds).value, 100.0, 10.0);
    }
}

#[test]
fn lasting_shift_is_followed() {
    let series = |second| if second < 300 { 0.0 } else { 500.0 + 10.0 * noise(second) };
    assert_near(ahead(&trained(330, series), 5).value, 500.0, 30.0);
    assert!(!trained(420, series).status().is_bursting);
}

#[test]
fn intervals_cover_nine_in_ten() {
    let series = |second| 100.0 + 10.0 * noise(second) + 20.0 * noise(second / 7 + 9999).powi(3);
    let mut forecaster = trained(500, series);
    let mut covered = [0.0; 3];
    for second in 500..3500 {
        forecaster.observe(at(second), series(second));
        for (count, seconds) in covered.iter_mut().zip([1, 20, 60]) {
            let forecast = ahead(&forecaster, seconds);
            let actual = series(second + u64::from(seconds));
            *count += f64::from(u8::from((forecast.lower..=forecast.upper).contains(&actual)));
        }
    }
    covered.iter().for_each(|count| assert_near(count / 3000.0, 0.9, 0.03));
    let status = forecaster.status();
    assert_near(status.coverage.expect("outcomes"), 0.9, 0.03);
    assert_near(status.models.iter().map(|model| model.weight).sum(), 1.0, 1e-9);
}

#[test]
fn far_horizons_are_wide_and_uncertain() {
    let forecaster = trained(120, |second| 100.0 + 5.0 * noise(second));
    let near = ahead(&forecaster, 5);
    let far = ahead(&forecaster, 3600);
    assert!(near.confidence > 0.85 && far.confidence < 0.01, "{near:?} {far:?}");
    assert!(far.upper - far.lower > 5.0 * (near.upper - near.lower));
}

#[test]
fn only_series_with_negative_values_get_negative_forecasts() {
    let falling = |second| 100.0 - second as f64;
    let forecast = ahead(&trained(100, falling), 60);
    assert!(forecast.lower >= 0.0 && forecast.value < 1.0, "{forecast:?}");
    assert_near(ahead(&trained(200, falling), 60).value, -159.0, 1.0);
}

#[test]
fn peak_finds_a_narrow_periodic_maximum() {
    let forecaster = trained(400, |n| 10.0 * noise(n) + if n % 20 == 7 { 900.0 } else { 100.0 });
    let peak = forecaster.peak(3600 * SECOND).expect("enough samples");
    assert_near(peak.expected, 900.0, 30.0);
    assert_eq!((peak.time.0 - at(0).0) % 20_000, 7000);
    assert!(peak.upper >= peak.expected);
}

#[test]
fn peak_allows_for_irregular_bursts() {
    let forecaster = trained(1000, |second| if noise(second) > 0.94 { 800.0 } else { 0.0 });
    let peak = forecaster.peak(60 * SECOND).expect("enough samples");
    assert!(peak.expected < 100.0 && peak.upper >= 800.0, "{peak:?}");
}

#[test]
fn gaps_keep_the_phase() {
    let series = |n| if n % 7 == 0 || (100..133).contains(&n) { f64::NAN } else { wave(n, 10) };
    assert_near(ahead(&trained(160, series), 3).value, wave(162, 10), 30.0);
}

#[test]
fn repeats_are_averaged_and_late_samples_ignored() {
    let mut forecaster = trained(100, |second| wave(second, 10));
    let mut other = forecaster.clone();
    forecaster.observe(at(100), 900.0);
    forecaster.observe(at(100), 1100.0);
    forecaster.observe(at(50), 1e9);
    other.observe(at(100), 1000.0);
    assert_eq!(forecaster.status().samples, 101);
    assert_near(ahead(&forecaster, 10).value, ahead(&other, 10).value, 1.0);
}

#[test]
fn learning_resumes_after_the_clock_is_set_back() {
    let mut forecaster = trained(100, |_| 1.0);
    forecaster.observe(WallTime(u64::MAX), 1.0);
    (100..300).for_each(|second| forecaster.observe(at(second), 50.0));
    let forecast = ahead(&forecaster, 1);
    assert_eq!(forecast.time, at(300));
    assert_near(forecast.value, 50.0, 1.0);
}

#[test]
fn extreme_input_gives_finite_ordered_forecasts() {
    let values = [0.0, -0.0, 1e30, -1e30, 1e-300, f64::MAX, f64::NAN, f64::INFINITY, 7.0];
    let horizons = [Duration::ZERO, SECOND, 90 * SECOND, Duration::MAX];
    for step in horizons {
        let mut forecaster = Forecaster::new(step, &horizons);
        for index in 0..400 {
            let time = WallTime(index * (step.as_millis() as u64).clamp(1, 90_000));
            forecaster.observe(time, values[((noise(index) + 1.0) * 4.5) as usize]);
        }
        assert_eq!(forecaster.forecast(SECOND).is_some(), step != Duration::MAX);
        for forecast in horizons.iter().flat_map(|horizon| forecaster.path(*horizon, 3)) {
            assert!(forecast.lower <= forecast.value && forecast.value <= forecast.upper);
            assert!((forecast.upper - forecast.lower).is_finite());
            assert!((0.0..=1.0).contains(&forecast.confidence));
        }
        assert!(forecaster.peak(Duration::MAX).is_none_or(|peak| peak.upper.is_finite()));
        assert!(forecaster.status().trend_per_second.is_finite());
    }
}

#[test]
fn peak_tracker_remembers_a_peak_longer_than_its_mean() {
    assert!(size_of::<PeakTracker>() < 64);
    let mut tracker = PeakTracker::default();
    tracker.observe(at(0), 1000.0);
    tracker.observe(at(0), f64::NAN);
    (1..=900).for_each(|second| tracker.observe(at(second), 10.0));
    assert_near(tracker.mean(), 10.0, 0.1);
    assert_near(tracker.peak(), 505.0, 20.0);
}

#[test]
fn forecast_keeps_both_trend_and_period() {
    let bursts: fn(u64) -> f64 = |second| if second % 60 < 10 { 1000.0 } else { 0.0 };
    for shape in [bursts, |second| wave(second, 60)] {
        for slope in [1.0, -1.0, 0.0] {
            let load = |second| 1000.0 + slope * second as f64 + shape(second);
            let forecaster = trained(600, |second| load(second) + 10.0 * noise(second));
            assert_near(forecaster.status().trend_per_second, slope, 0.1);
            for seconds in [5, 60, 245, 300] {
                assert_near(
                    ahead(&forecaster, seconds).value,
                    load(599 + u64::from(seconds)),
                    40.0,
                );
            }
        }
    }
}

#[test]
fn slow_growth_is_found_under_a_short_noisy_period() {
    let load = |second| wave(4 * second, 49) + 0.5 * second as f64 + 40.0 * noise(second);
    assert_near(trained(600, load).status().trend_per_second, 0.5, 0.2);
}

#[test]
fn step_in_a_periodic_load_is_not_growth() {
    let load = |second| wave(second, 60) + noise(second) + if second < 600 { 0.0 } else { 900.0 };
    for samples in [630, 660, 720] {
        // Taken for the growth of a cycle, the step would be a trend of 15.
        assert_near(trained(samples, load).status().trend_per_second, 0.0, 1.0);
    }
}

#[test]
fn wide_interval_is_informative_only_after_several_horizons() {
    let bursty = trained(720, |second| if noise(second) > 0.7 { 3000.0 } else { 700.0 });
    assert!(bursty.is_informative(60 * SECOND, 0.0));
    assert!(!bursty.is_informative(3600 * SECOND, 0.0));
    assert!(bursty.is_informative(3600 * SECOND, 1e6));
    assert!(trained(720, |second| 700.0 + noise(second)).is_informative(3600 * SECOND, 0.0));
    assert!(!trained(10, |_| 700.0).is_informative(SECOND, 1e6));
}
