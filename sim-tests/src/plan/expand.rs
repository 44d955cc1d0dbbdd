//! Expands a seed to a single-node plan. Each fault class is disabled in half of the seeds.

use super::object_store::ObjectStorePlan;
use super::{
    DiskLatency, Fault, FaultClass, FaultKind, FeatureMix, NodeConfig, NodePlan, PublisherPlan,
    SimRng, SubscriberPlan, TopicPlan, VERSION, features, schedule,
};

/// Duration of the fault phase.
pub(super) const CHAOS_MS: u64 = 60_000;
/// Maximum local retention of uploaded data.
const LOCAL_RETENTION_MS_MAX: u64 = 10_000;
/// Earliest time of a fault, which gives the clients time to start.
const FIRST_FAULT_MS: u64 = 1_500;

/// The RNG streams used to expand a seed.
#[repr(u64)]
enum RngStream {
    Config = 1,
    Workload = 2,
    Disk = 3,
    ObjectStore = 4,
    /// The first of consecutive streams, one per fault class.
    Faults = 16,
}

pub(crate) const CLASSES: [FaultClass<FaultKind>; 13] = [
    FaultClass {
        count_max: 8,
        sample: |rng| FaultKind::Crash { down_ms: rng.log_range(10, 4_000) },
    },
    FaultClass {
        count_max: 8,
        sample: |rng| FaultKind::PowerFailure { down_ms: rng.log_range(50, 6_000) },
    },
    FaultClass {
        count_max: 5,
        sample: |rng| FaultKind::Pause { for_ms: rng.log_range(20, 8_000) },
    },
    FaultClass { count_max: 6, sample: clock_jump },
    FaultClass { count_max: 3, sample: |_| FaultKind::SyncError },
    FaultClass {
        count_max: 4,
        sample: |rng| FaultKind::NoSpace { for_ms: rng.log_range(50, 8_000) },
    },
    FaultClass {
        count_max: 12,
        sample: |rng| FaultKind::Stall { for_ms: rng.log_range(20, 5_000) },
    },
    FaultClass { count_max: 4, sample: |rng| FaultKind::BitFlip { pick: rng.range(0, u64::MAX) } },
    FaultClass { count_max: 5, sample: |rng| FaultKind::Cut { for_ms: rng.log_range(20, 5_000) } },
    FaultClass {
        count_max: 3,
        sample: |rng| FaultKind::Misdirect { pick: rng.range(0, u64::MAX) },
    },
    FaultClass {
        count_max: 8,
        sample: |rng| FaultKind::PowerAnswered {
            repeat: rng.percent(50),
            down_ms: rng.log_range(50, 2_000),
        },
    },
    FaultClass {
        count_max: 3,
        sample: |rng| FaultKind::LostWrite { pick: rng.range(0, u64::MAX) },
    },
    FaultClass {
        count_max: 3,
        sample: |rng| FaultKind::BadSector { pick: rng.range(0, u64::MAX) },
    },
];

/// Returns the names of all fault classes.
pub(crate) fn classes() -> Vec<&'static str> {
    let class_name =
        |(at, class): (u64, FaultClass<FaultKind>)| (class.sample)(&mut SimRng::new(1, at)).class();
    (0..).zip(CLASSES).map(class_name).collect()
}

fn clock_jump(rng: &mut SimRng) -> FaultKind {
    let distance_ms = rng.log_range(10, 3_600_000) as i64;
    FaultKind::ClockJump { by_ms: if rng.percent(50) { distance_ms } else { -distance_ms } }
}

pub(super) fn plan(seed: u64, calm: bool) -> NodePlan {
    let mut work = SimRng::new(seed, RngStream::Workload as u64);
    let topics = work.range(1, 3) as u32;
    let publishers = (0..work.range(2, 4)).map(|_| publisher(&mut work, topics)).collect();
    let subscribers = (0..work.range(1, 3)).map(|_| subscriber(&mut work, topics)).collect();
    let mut plan = NodePlan {
        version: VERSION,
        seed,
        knobs: node_config(&mut SimRng::new(seed, RngStream::Config as u64)),
        topics,
        keeping: vec![TopicPlan::default(); topics as usize],
        publishers,
        greedy: None,
        subscribers,
        readers: work.range(1, 2) as u32,
        administrator: None,
        disk: disk_latency(&mut SimRng::new(seed, RngStream::Disk as u64)),
        segments: None,
        memory_limit: None,
        bucket: {
            let mut rng = SimRng::new(seed, RngStream::ObjectStore as u64);
            ObjectStorePlan::sample(&mut rng, calm, CHAOS_MS, LOCAL_RETENTION_MS_MAX)
        },
        chaos_ms: CHAOS_MS,
        faults: if calm { Vec::new() } else { faults(seed) },
    };
    features::sample(&mut plan);
    plan
}

/// Samples a node configuration. Each setting takes its minimum, its default, its maximum, or a
/// value in between.
fn node_config(rng: &mut SimRng) -> NodeConfig {
    let mut knob = |min: u64, default: u64, max: u64| match rng.range(0, 3) {
        0 => min,
        1 => default,
        2 => max,
        _ => rng.log_range(min, max),
    };
    NodeConfig {
        shards: knob(1, 2, 4) as u16,
        cache_bytes: knob(1, 64 << 20, 64 << 20) as usize,
        in_flight_bytes: knob(4 << 10, 64 << 20, 64 << 20) as usize,
        checkpoint_entries: knob(1, 4_096, 4_096),
        waiting_bytes: 128 << 20,
        adaptive: false,
    }
}

fn publisher(rng: &mut SimRng, topics: u32) -> PublisherPlan {
    PublisherPlan {
        topic: rng.range(0, u64::from(topics) - 1) as u32,
        at_ms: 0,
        pause_ms: rng.log_range(20, 300),
        payload_bytes_min: 16,
        payload_bytes_max: rng.log_range(16, 4_096) as usize,
        keyed_percent: rng.pick(&[0, 50, 100]),
        twice_percent: rng.pick(&[0, 5, 50]),
        patience_ms: rng.log_range(200, 12_000),
        breaks_percent: 0,
        batch_max: 1,
        lines_percent: 0,
        light: false,
        numbered: false,
        renames_percent: 0,
        again_percent: 0,
        has_lane: false,
        mix: FeatureMix::default(),
    }
}

fn subscriber(rng: &mut SimRng, topics: u32) -> SubscriberPlan {
    let mut subscribed = Vec::new();
    for topic in 0..topics {
        if rng.percent(60) {
            subscribed.push(topic);
        }
    }
    if subscribed.is_empty() {
        subscribed.push(rng.range(0, u64::from(topics) - 1) as u32);
    }
    SubscriberPlan {
        topics: subscribed,
        latest: rng.percent(50),
        at_ms: rng.pick(&[0, 0, 1_000, 20_000]),
        ack_wait_ms: rng.log_range(300, 10_000),
        forgets_percent: rng.pick(&[0, 10, 40]),
        work_ms: rng.log_range(1, 1_500),
        max: rng.log_range(1, 200),
        idle_ms: 0,
        pattern: None,
        filter: None,
        max_deliver: None,
        backoff_ms: Vec::new(),
        nacks_percent: 0,
        nack_delay_ms: 0,
        rejects_percent: 0,
        extends_percent: 0,
        breaks_percent: 0,
    }
}

fn disk_latency(rng: &mut SimRng) -> DiskLatency {
    let sync_us_min = rng.log_range(50, 5_000);
    let sync_us_max = rng.log_range(sync_us_min, 60_000);
    DiskLatency { sync_us_min, sync_us_max, read_us_max: rng.log_range(50, 20_000) }
}

pub(super) fn faults(seed: u64) -> Vec<Fault> {
    let faults = schedule(seed, RngStream::Faults as u64, &CLASSES, FIRST_FAULT_MS, CHAOS_MS);
    faults.into_iter().map(|(at_ms, what)| Fault { at_ms, what }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_deterministic_and_round_trips_through_json() {
        for seed in 0..200 {
            let plan = plan(seed, false);
            assert_eq!(plan, super::plan(seed, false));
            let text = serde_json::to_string(&plan).expect("a plan serializes to JSON");
            assert_eq!(
                serde_json::from_str::<NodePlan>(&text).expect("a serialized plan parses"),
                plan
            );
        }
    }

    #[test]
    fn every_fault_class_is_enabled_in_some_seeds_only() {
        for class in classes() {
            let has = |seed| plan(seed, false).faults.iter().any(|f| f.what.class() == class);
            let on = (0..100).filter(|&seed| has(seed)).count();
            assert!((25..75).contains(&on), "{class} is enabled in {on} of 100 seeds");
        }
    }
}
