//! The broker features that the clients of a run use. Each feature is disabled in half of the
//! seeds.

use super::{AdminPlan, FaultKind, FeatureMix, Filter, GreedyPlan, NodePlan, SimRng};

/// The first of consecutive RNG streams, one per feature.
const FIRST_STREAM: u64 = 64;

/// Adds a feature with random parameters to a plan.
type Feature = fn(&mut NodePlan, &mut SimRng);

const FEATURES: [Feature; 23] = [
    |plan, rng| plan.publishers.iter_mut().for_each(|one| one.mix.ttl = usage_percent(rng)),
    |plan, rng| plan.publishers.iter_mut().for_each(|one| one.mix.delay = usage_percent(rng)),
    |plan, rng| plan.publishers.iter_mut().for_each(|one| one.mix.priority = usage_percent(rng)),
    |plan, rng| plan.publishers.iter_mut().for_each(|one| one.mix.expected = rng.pick(&[0, 5, 30])),
    |plan, rng| plan.publishers.iter_mut().for_each(|one| one.mix.raw = usage_percent(rng)),
    batches,
    poison,
    filter,
    pattern,
    |plan, rng| {
        plan.subscribers.iter_mut().for_each(|one| one.max_deliver = Some(rng.log_range(1, 8)));
    },
    backoff,
    nacks,
    extend,
    retention,
    administrator,
    aborts,
    late_topic,
    bulk,
    greedy,
    sequence_numbers,
    compaction,
    outage,
    lanes,
];

/// Enables each feature with a probability of one half.
pub(super) fn sample(plan: &mut NodePlan) {
    for (stream, feature) in (FIRST_STREAM..).zip(FEATURES) {
        let mut rng = SimRng::new(plan.seed, stream);
        if rng.percent(50) {
            feature(plan, &mut rng);
        }
    }
}

/// Samples the percentage of a client's messages that use a feature.
fn usage_percent(rng: &mut SimRng) -> u64 {
    rng.pick(&[0, 5, 30, 100])
}

fn batches(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.publishers {
        one.batch_max = rng.log_range(1, 50);
        one.lines_percent = rng.pick(&[0, 50, 100]);
    }
}

/// Makes clients abort requests midway.
fn aborts(plan: &mut NodePlan, rng: &mut SimRng) {
    plan.publishers.iter_mut().for_each(|one| one.breaks_percent = rng.pick(&[0, 5, 30]));
    plan.subscribers.iter_mut().for_each(|one| one.breaks_percent = rng.pick(&[0, 5, 30]));
}

/// Delays the creation of one topic until the workload is running.
fn late_topic(plan: &mut NodePlan, rng: &mut SimRng) {
    let topic = rng.range(0, u64::from(plan.topics) - 1) as u32;
    let at_ms = rng.log_range(1_000, 30_000);
    for one in plan.publishers.iter_mut().filter(|one| one.topic == topic) {
        one.at_ms = at_ms;
    }
}

/// Adds large messages, and a late subscriber that never settles its deliveries.
fn bulk(plan: &mut NodePlan, rng: &mut SimRng) {
    if !rng.percent(20) {
        return;
    }
    let publisher = &mut plan.publishers[0];
    let subscriber = &mut plan.subscribers[0];
    publisher.payload_bytes_min = 512 << 10;
    publisher.payload_bytes_max = 1 << 20;
    publisher.pause_ms = rng.range(800, 1_500);
    publisher.batch_max = 1;
    publisher.twice_percent = 0;
    publisher.patience_ms = rng.range(2_000, 12_000);
    subscriber.topics = vec![publisher.topic];
    subscriber.latest = false;
    subscriber.at_ms = rng.range(35_000, 45_000);
    subscriber.ack_wait_ms = rng.range(10_000, 20_000);
    subscriber.forgets_percent = 100;
    subscriber.work_ms = 1;
    subscriber.max = 200;
    subscriber.filter = None;
    subscriber.pattern = None;
}

/// Adds a greedy client that overloads a slow disk and overflows the admission queue. The other
/// clients' requests are made small enough to fit in the half of the queue that the greedy client
/// cannot use.
fn greedy(plan: &mut NodePlan, rng: &mut SimRng) {
    if !rng.percent(60) {
        return;
    }
    let queue_bytes = rng.log_range(48 << 10, 128 << 10) as usize;
    plan.knobs.waiting_bytes = queue_bytes;
    plan.knobs.in_flight_bytes = rng.log_range(4 << 10, queue_bytes as u64 / 4) as usize;
    plan.disk.sync_us_min = rng.log_range(5_000, 40_000);
    plan.disk.sync_us_max = rng.log_range(plan.disk.sync_us_min, 60_000);
    let mut publisher = plan.publishers[0].clone();
    publisher.at_ms = 0;
    publisher.mix = FeatureMix::default();
    publisher.batch_max = 1;
    publisher.twice_percent = 0;
    publisher.breaks_percent = 0;
    publisher.payload_bytes_min = queue_bytes / 16;
    publisher.payload_bytes_max = queue_bytes / 10;
    plan.greedy = Some(GreedyPlan {
        publisher,
        connections: rng.range(32, 64),
        every_ms: rng.range(8_000, 20_000),
        messages: rng.range(1, 3),
    });
    for one in &mut plan.publishers {
        one.light = true;
        one.batch_max = 1;
        one.twice_percent = 0;
        one.breaks_percent = 0;
        one.payload_bytes_min = 16;
        one.payload_bytes_max = 256;
        one.patience_ms = 16_000;
    }
}

/// Makes publishers number their messages, and rely on sequence numbers instead of ids for
/// deduplication.
fn sequence_numbers(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.publishers {
        one.numbered = rng.percent(70);
        if one.numbered {
            one.renames_percent = rng.pick(&[0, 30, 100]);
            one.again_percent = rng.pick(&[0, 2, 10]);
        }
    }
}

/// Makes some publishers send their ids in a lane, as the SDKs do.
fn lanes(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.publishers {
        one.has_lane = !one.numbered && !one.light && rng.percent(50);
    }
}

/// Extends the last crash's downtime beyond the dedup window while clients keep retrying. Later
/// faults are postponed accordingly.
fn outage(plan: &mut NodePlan, rng: &mut SimRng) {
    let longer_ms = rng.log_range(120_000, 900_000);
    let crash = plan.faults.iter().rposition(|fault| matches!(fault.what, FaultKind::Crash { .. }));
    let Some(crash) = crash else { return };
    if !rng.percent(50) {
        return;
    }
    if let FaultKind::Crash { down_ms } = &mut plan.faults[crash].what {
        *down_ms += longer_ms;
    }
    plan.faults[crash + 1..].iter_mut().for_each(|fault| fault.at_ms += longer_ms);
    plan.chaos_ms += longer_ms;
}

fn poison(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.publishers {
        one.mix.poison = rng.pick(&[0, 1, 5]);
    }
}

fn filter(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.publishers {
        one.mix.kind = rng.pick(&[50, 90]);
    }
    for one in &mut plan.subscribers {
        let digit = rng.range(0, 9);
        one.filter = match rng.range(0, 4) {
            0 => None,
            1 => Some(Filter::Kinds(vec!["a".to_owned(), "b".to_owned()])),
            2 => Some(Filter::NoKind),
            3 => Some(Filter::KeyPrefix(format!("k{digit}"))),
            _ => Some(Filter::Keys((0..=digit).map(|digit| format!("k{digit}")).collect())),
        };
    }
}

fn pattern(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.subscribers {
        if rng.percent(60) {
            let pattern = rng.pick(&["topic.*", "topic.>"]);
            one.pattern = Some(pattern.to_owned());
            one.topics = (0..plan.topics).collect();
        }
    }
}

fn backoff(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.subscribers {
        one.backoff_ms = (0..rng.range(0, 3)).map(|_| rng.log_range(1, 2_000)).collect();
    }
}

fn nacks(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.subscribers {
        one.nacks_percent = rng.pick(&[0, 2, 20]);
        one.nack_delay_ms = rng.pick(&[0, 100, 3_000]);
        one.rejects_percent = rng.pick(&[0, 1, 10]);
    }
}

fn extend(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.subscribers {
        one.extends_percent = rng.pick(&[10, 60]);
        one.idle_ms = rng.pick(&[0, 500, 3_000]);
    }
}

fn retention(plan: &mut NodePlan, rng: &mut SimRng) {
    for one in &mut plan.keeping {
        one.retention_ms = rng.percent(60).then(|| rng.log_range(1_000, 40_000));
        one.retention_bytes = rng.percent(30).then_some(1 << 20);
    }
}

/// Enables compaction on most topics, if the run has an object store.
fn compaction(plan: &mut NodePlan, rng: &mut SimRng) {
    if plan.bucket.is_some() {
        plan.keeping.iter_mut().for_each(|one| one.compacts = rng.percent(80));
    }
}

fn administrator(plan: &mut NodePlan, rng: &mut SimRng) {
    plan.administrator = Some(AdminPlan {
        pause_ms: rng.log_range(100, 5_000),
        purges: rng.percent(60),
        redrives: rng.percent(60),
        deletes: rng.percent(80),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a plan uses a feature.
    type Use = fn(&NodePlan) -> bool;

    #[test]
    fn every_feature_is_enabled_in_some_seeds_only() {
        let plan = |seed| NodePlan::of_seed(seed, true);
        let uses: [(&str, Use); 8] = [
            ("a ttl", |plan| plan.publishers.iter().any(|one| one.mix.ttl > 0)),
            ("a delay", |plan| plan.publishers.iter().any(|one| one.mix.delay > 0)),
            ("batches", |plan| plan.publishers.iter().any(|one| one.batch_max > 1)),
            ("a filter", |plan| plan.subscribers.iter().any(|one| one.filter.is_some())),
            ("retention", |plan| plan.keeping.iter().any(|one| one.retention_ms.is_some())),
            ("numbers", |plan| plan.publishers.iter().any(|one| one.numbered)),
            ("a greedy client", |plan| plan.greedy.is_some()),
            ("an administrator", |plan| plan.administrator.is_some()),
        ];
        for (what, used) in uses {
            let on = (0..100).filter(|&seed| used(&plan(seed))).count();
            assert!((20..75).contains(&on), "{what} is enabled in {on} of 100 seeds");
        }
    }
}
