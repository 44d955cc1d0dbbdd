//! Fault classes and their scheduling. Each class is disabled in half of the seeds (swarm testing).

use super::SimRng;

/// A fault class: the maximum number of its faults per run, and the function that samples one.
pub(crate) struct FaultClass<F> {
    pub(crate) count_max: u64,
    pub(crate) sample: fn(&mut SimRng) -> F,
}

/// Returns the faults of a seed with their times, sorted by time. Each class has its own RNG
/// stream, numbered from `stream`.
pub(crate) fn schedule<F>(
    seed: u64,
    stream: u64,
    classes: &[FaultClass<F>],
    first_ms: u64,
    last_ms: u64,
) -> Vec<(u64, F)> {
    let mut faults = Vec::new();
    for (stream, FaultClass { count_max, sample }) in (stream..).zip(classes) {
        let mut rng = SimRng::new(seed, stream);
        if rng.percent(50) {
            continue;
        }
        for _ in 0..rng.log_range(1, *count_max) {
            let at_ms = rng.range(first_ms, last_ms);
            faults.push((at_ms, sample(&mut rng)));
        }
    }
    faults.sort_by_key(|(at_ms, _)| *at_ms);
    faults
}
