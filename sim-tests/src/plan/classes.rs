//! Fault classes and their scheduling. Each class is disabled in half of the seeds (swarm testing).

use super::Draw;

/// A fault class: the maximum number of its faults per run, and the function that samples one.
pub(crate) struct Class<F> {
    pub(crate) most: u64,
    pub(crate) draw: fn(&mut Draw) -> F,
}

/// Returns the faults of a seed with their times, sorted by time. Each class has its own RNG
/// stream, numbered from `stream`.
pub(crate) fn schedule<F>(
    seed: u64,
    stream: u64,
    classes: &[Class<F>],
    (first_ms, last_ms): (u64, u64),
) -> Vec<(u64, F)> {
    let mut faults = Vec::new();
    for (stream, Class { most, draw }) in (stream..).zip(classes) {
        let mut dice = Draw::new(seed, stream);
        if dice.percent(50) {
            continue;
        }
        for _ in 0..dice.log_range(1, *most) {
            let at_ms = dice.range(first_ms, last_ms);
            faults.push((at_ms, draw(&mut dice)));
        }
    }
    faults.sort_by_key(|(at_ms, _)| *at_ms);
    faults
}
