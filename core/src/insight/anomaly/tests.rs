//! Tests of the detector on synthetic series.

use std::f64::consts::TAU;

use super::envelope::{BLOCK_SAMPLES, BLOCKS_MAX, RECENT_BLOCKS};
use super::*;

const SECOND: u64 = 1_000;
const FIVE_MINUTES: u64 = 300_000;

/// Returns reproducible, roughly normal noise with a standard deviation of 1.
fn noise(index: u64) -> f64 {
    let uniform = |stream: u64| {
        let mut bits = (index * 12 + stream + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits >> 11) as f64 / (1_u64 << 53) as f64
    };
    (0..12).map(uniform).sum::<f64>() - 6.0
}

/// Returns a noisy load between about 50 and 150.
fn periodic(index: u64, period: u64) -> f64 {
    100.0 + 50.0 * (TAU * index as f64 / period as f64).sin() + 3.0 * noise(index)
}

/// Returns the index and kind of each alarm in the first `count` samples of a series.
fn alarms(step: u64, count: u64, series: impl Fn(u64) -> f64) -> Vec<(u64, AnomalyKind)> {
    let mut detector = AnomalyDetector::new(0.0);
    let mut observe = |index| detector.observe(WallTime(index * step), series(index));
    (0..count).filter_map(|index| Some((index, observe(index)?.kind))).collect()
}

#[test]
fn periodic_load_raises_no_alarm() {
    for period in [5, 10, 20, 30, 60, 120, 300] {
        for phase in [0, period / 4, period / 2] {
            let found = alarms(SECOND, 5_000, |index| periodic(index + phase, period));
            assert_eq!(found, [], "period {period}, phase {phase}");
        }
    }
}

#[test]
fn square_wave_raises_no_alarm() {
    for half in [5, 10, 15, 20] {
        let series = |index| noise(index) + if index / half % 2 == 0 { 20.0 } else { 200.0 };
        assert_eq!(alarms(SECOND, 5_000, series), [], "half period {half}");
    }
}

#[test]
fn noise_and_a_daily_cycle_raise_no_alarm_in_two_days_of_seconds() {
    assert_eq!(alarms(SECOND, 2 * 86_400, |index| periodic(index, 86_400)), []);
}

#[test]
fn early_fivefold_burst_raises_one_alarm() {
    for period in [10, 20, 30, 60] {
        for start in 40..70 {
            let factor = |index| if (start..start + 8).contains(&index) { 5.0 } else { 1.0 };
            let found = alarms(SECOND, 300, |index| factor(index) * periodic(index, period));
            let is_found = matches!(found[..], [(at, AnomalyKind::Spike)] if at - start < 8);
            assert!(is_found, "period {period}, start {start}: {found:?}");
        }
    }
}

#[test]
fn burst_is_flagged_soon_after_load_starts_on_an_idle_node() {
    let series = |index| match index {
        0..100 => 0.0,
        120..130 => 5.0 * periodic(index, 20),
        _ => periodic(index, 20),
    };
    assert_eq!(alarms(SECOND, 400, series), [(100, AnomalyKind::Spike), (120, AnomalyKind::Spike)]);
}

#[test]
fn single_extreme_is_forgotten() {
    let later = (RECENT_BLOCKS as u64 + 1) * BLOCK_SAMPLES + 100;
    let series = |index| match index {
        100 => 1e6,
        _ if index == later => 500.0,
        _ => periodic(index, 20),
    };
    let expected = [(100, AnomalyKind::Spike), (later, AnomalyKind::Spike)];
    assert_eq!(alarms(SECOND, later + 100, series), expected);
}

#[test]
fn recurring_extreme_is_normal_until_it_leaves_the_memory() {
    let later = 3_000 + (BLOCKS_MAX as u64 + 1) * BLOCK_SAMPLES;
    let series =
        |index| if [100, 600, 3_000, later].contains(&index) { 500.0 } else { periodic(index, 20) };
    let expected = [(100, AnomalyKind::Spike), (later, AnomalyKind::Spike)];
    assert_eq!(alarms(SECOND, later + 100, series), expected);
}

#[test]
fn each_signal_names_its_kind() {
    let first_kind = |changed: &dyn Fn(u64) -> f64, period| {
        let series = |index| if index < 3_000 { periodic(index, period) } else { changed(index) };
        let found = alarms(FIVE_MINUTES, 3_100, series);
        found.into_iter().find(|(index, _)| *index >= 3_000).map(|(_, kind)| kind)
    };
    assert_eq!(first_kind(&|_| 0.0, 8), Some(AnomalyKind::Drop));
    assert_eq!(
        first_kind(&|index| periodic(index, 8).max(100.0), 8),
        Some(AnomalyKind::LevelShift)
    );
    assert_eq!(first_kind(&|index| periodic(index + 144, 288), 288), Some(AnomalyKind::Seasonal));
}

#[test]
fn frozen_series_is_a_change_of_volatility() {
    let series = |index| if index < 2_000 { 100.0 + noise(index) } else { 100.0 };
    let found = alarms(SECOND, 2_100, series);
    assert!(matches!(found[..], [(2_000..2_032, AnomalyKind::Volatility)]), "{found:?}");
}

#[test]
fn small_deviations_and_rounding_errors_are_not_flagged() {
    let mut detector = AnomalyDetector::new(10.0);
    for index in 0..200 {
        let value = if index == 100 { 9.0 } else { 0.0 };
        assert_eq!(detector.observe(WallTime(index * SECOND), value), None);
    }
    let anomaly = detector.observe(WallTime(200 * SECOND), 50.0).expect("an anomaly");
    assert_eq!((anomaly.time, anomaly.value), (WallTime(200 * SECOND), 50.0));
    assert!(anomaly.expected < 0.1 && (0.5..=1.0).contains(&anomaly.score), "{anomaly:?}");
    assert_eq!(alarms(SECOND, 500, |index| if index < 300 { 0.3 } else { 0.1 + 0.2 }), []);
}

#[test]
fn extreme_values_and_disordered_times_give_finite_results() {
    let values = [f64::NAN, f64::INFINITY, f64::MAX, 1e300, -1e300, 5e-324];
    let mut detector = AnomalyDetector::new(f64::NAN);
    let mut count = 0;
    for index in 0..3_000 {
        let time = WallTime([0, u64::MAX, 7, 7][index % 4]);
        let value = if index < 1_000 { 0.0 } else { values[index % values.len()] };
        if let Some(found) = detector.observe(time, value) {
            assert!([found.value, found.expected, found.score].iter().all(|it| it.is_finite()));
            count += 1;
        }
    }
    assert!(count > 0);
}

#[test]
fn explanation_has_the_numbers() {
    let explain = |kind, value, expected| {
        let anomaly = Anomaly { time: WallTime(0), value, expected, score: 0.9, kind };
        anomaly.explain("The rate", &|value| format!("{value}/s"))
    };
    let spike = explain(AnomalyKind::Spike, 500.0, 100.0);
    assert_eq!(spike, "The rate rose to 500/s, 5.0 times the usual 100/s.");
    let from_idle = explain(AnomalyKind::Spike, 5.0, 0.0);
    assert_eq!(from_idle, "The rate rose to 5/s, above the usual 0/s.");
    let seasonal = explain(AnomalyKind::Seasonal, 20.0, 90.0);
    assert_eq!(seasonal, "The rate averaged 20/s, below the usual 90/s for this time of day.");
}

#[test]
fn outage_is_one_drop_despite_earlier_zeros() {
    let shapes: [fn(u64) -> f64; 4] = [
        |_| 1_000.0,
        |index| 100.0 + index as f64,
        |index| periodic(index, 600),
        |index| if index % 300 < 10 { 5_000.0 } else { 1_000.0 },
    ];
    for (number, shape) in shapes.into_iter().enumerate() {
        // A late start, a restart of the producers, and an earlier outage.
        for zeros in [0..300, 1_200..1_220, 600..1_200] {
            let is_zero = |index| zeros.contains(&index) || index >= 1_800;
            let load = |index| shape(index) * (1.0 + 0.02 * noise(index));
            let mut found = alarms(SECOND, 2_400, |at| if is_zero(at) { 0.0 } else { load(at) });
            found.retain(|(index, kind)| *index >= 1_800 && *kind != AnomalyKind::Volatility);
            let is_found = matches!(found[..], [(..=1_830, AnomalyKind::Drop)]);
            assert!(is_found, "shape {number}, zeros at {zeros:?}: {found:?}");
        }
    }
}

#[test]
fn recurring_pause_is_an_outage_only_at_twice_its_length() {
    let series = |index| if index < 6_000 && index % 120 < 20 { 500.0 } else { 0.0 };
    let mut found = alarms(SECOND, 7_000, series);
    found.retain(|(index, _)| *index >= 240);
    assert_eq!(found, [(6_100, AnomalyKind::Drop)]);
}
