//! The detectors behind warnings, each against the cases that resemble its problem.

use std::time::Duration;

use sprawl_core::insight::warnings::{
    Countdown, KeySamples, Progress, RetentionRisk, SAMPLE_INTERVAL, Silence, SlowDisk, SlowLink,
    Stall, is_skewed,
};

/// Returns the samples at which a topic counts as silent.
fn silent_at(samples: u32, is_active: impl Fn(u32) -> bool) -> Vec<u32> {
    let mut silence = Silence::default();
    let is_silent = |at: &u32| {
        silence.observe(SAMPLE_INTERVAL * *at, 500 * u64::from(is_active(*at)));
        silence.overdue().is_some()
    };
    (0..samples).filter(is_silent).collect()
}

fn countdown(samples: u32, headroom: impl Fn(u32) -> u32) -> Vec<Option<u64>> {
    let mut countdown = Countdown::default();
    let left = |at| countdown.observe(SAMPLE_INTERVAL * at, f64::from(headroom(at)));
    (0..samples).map(left).map(|left| left.map(|left| left.as_secs())).collect()
}

#[test]
fn single_import_is_not_missed_and_a_retired_topic_is_forgotten() {
    assert!(silent_at(1_000, |at| (50..55).contains(&at)).is_empty());
    assert_eq!(silent_at(1_000, |at| at <= 20), (27..117).collect::<Vec<_>>());
}

#[test]
fn two_outages_do_not_hide_the_third() {
    assert!(silent_at(300, |at| at % 100 <= 50).contains(&257));
}

#[test]
fn weekend_is_usual_from_the_second_week() {
    let day = 8_640;
    let silent = silent_at(21 * day, |at| at / day % 7 < 5 && at % day < day / 3);
    assert!(silent.last().is_some_and(|at| *at < 7 * day), "{:?}", silent.last());
}

#[test]
fn delayed_messages_are_no_stall() {
    for (delayed, is_stalled) in [(5, false), (4, true)] {
        let mut stall = Stall::default();
        for at in 0..20 {
            stall.observe(SAMPLE_INTERVAL * at, Progress::new(0..9, 5, delayed));
        }
        assert_eq!(stall.overdue().is_some(), is_stalled);
    }
}

#[test]
fn countdown_follows_fast_and_slow_trends() {
    assert_eq!(countdown(11, |at| 1_000 - 10 * at)[10], Some(900));
    assert_eq!(countdown(401, |at| 50_000 - 10 * at)[400], Some(46_000));
}

#[test]
fn countdown_ignores_a_step_a_sawtooth_and_a_distant_end() {
    let step = countdown(800, |at| if at < 400 { 9_000 } else { 100 });
    let sawtooth = countdown(800, |at| 5_000 - 10 * (at % 20));
    let distant = countdown(800, |at| 1_000_000 - at);
    assert_eq!([step, sawtooth, distant].iter().flatten().flatten().count(), 0);
}

#[test]
fn countdown_ends_when_space_is_freed() {
    let left = countdown(101, |at| if at < 100 { 2_000 - 10 * at } else { 5_000 });
    assert_eq!(left[99..], [Some(1_010), None]);
}

#[test]
fn retention_counts_down_for_a_stalled_consumer_but_not_for_a_replay() {
    let mut stalled = RetentionRisk::default();
    let mut replay = RetentionRisk::default();
    for at in 0..200_u32 {
        let now = SAMPLE_INTERVAL * at;
        let end = u64::from(at);
        let unread = end.min(128);
        let progress = Progress::new(end - unread..end, unread, 0);
        let left = stalled.observe(now, progress, unread as f64 / 128.0);
        assert_eq!(left.is_some(), at >= 64);
        assert!(left.is_none_or(|left| left.as_secs().abs_diff((128 - unread) * 10) <= 1));
        let progress = Progress::new(end..end + 500, 500 - end, 0);
        assert_eq!(replay.observe(now, progress, (500 - end) as f64 / 500.0), None);
    }
}

#[test]
fn hot_key_needs_a_skewed_partition_and_a_lasting_majority() {
    assert!(is_skewed(700.0, 1_000.0, 4));
    assert!(!is_skewed(300.0, 1_000.0, 4) && !is_skewed(7.0, 10.0, 4) && !is_skewed(1e3, 1e3, 1));
    let hot_key = |key: fn(u64) -> Option<u64>| {
        let mut samples = KeySamples::default();
        for first in (0..48).step_by(8) {
            assert_eq!(samples.hot_key(), None);
            samples.observe((first..first + 8).map(|offset| (offset, key(offset))).collect());
        }
        samples.hot_key()
    };
    assert_eq!(hot_key(|offset| Some(u64::from(offset % 4 == 3))), Some((0.75, 46)));
    assert_eq!(hot_key(|offset| Some(offset / 8)), None);
    assert_eq!(hot_key(|_| None), None);
}

#[test]
fn slowness_must_last_and_distance_is_not_slowness() {
    let mut disk = SlowDisk::default();
    let mut link = SlowLink::default();
    for at in 0..60 {
        let is_slow = at == 5 || (20..40).contains(&at);
        let latency = Duration::from_millis(if is_slow { 400 } else { 120 });
        let expected = (25..42).contains(&at);
        assert_eq!(disk.observe(Some(latency)), expected, "{at}");
        assert_eq!(link.observe(latency).is_some(), expected, "{at}");
    }
}
