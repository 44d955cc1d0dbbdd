//! The chance that a failure takes all nodes of some replica set, and the size of that loss.
//!
//! Few possible failures are all counted. Of many, a uniform sample would miss rare losses, so the
//! sample is drawn from the failures that lose something, as by Karp, Luby and Madras (1989):
//! choose a set in proportion to its own chance of failing, and then fail it and random other
//! nodes. A failure that takes `n` sets is drawn `n` times too often, and so has the weight `1/n`.
//! The chance of any loss is the mean weight times the sum of the sets' own chances.

use crate::rng::SeededRng;

/// The number of steps that one calculation aims not to exceed. They take a few milliseconds.
const STEPS_MAX: usize = 1 << 21;
/// The bounds on the size of a sample.
const SAMPLES_MIN: usize = 256;
const SAMPLES_MAX: usize = 16_384;
/// The number of failures that one pass over the sets examines: one for each bit of a word.
const BATCH_BITS: usize = u64::BITS as usize;

/// Data that is lost if all of some nodes fail.
pub(super) struct Exposure {
    /// The distinct numbers of the nodes.
    pub(super) nodes: Vec<usize>,
    pub(super) partitions: u64,
    pub(super) bytes: u64,
}

/// The chance of a loss, and its size if it happens.
#[derive(Default)]
pub(super) struct Loss {
    pub(super) chance: f64,
    pub(super) mean_partitions: f64,
    pub(super) worst_partitions: u64,
    pub(super) mean_bytes: f64,
    pub(super) worst_bytes: u64,
    pub(super) is_sampled: bool,
}

impl Loss {
    /// Examines equally likely failures among `nodes` nodes.
    pub(super) fn of_listed(sets: &[Exposure], nodes: usize, failures: &[Vec<usize>]) -> Self {
        let sets: Vec<&Exposure> = sets.iter().collect();
        let mut tally = Tally::new(&sets, nodes, false);
        for failed in failures {
            tally.add(failed);
        }
        tally.finish()
    }

    /// Examines the failure of any `failed` of `nodes` nodes.
    pub(super) fn of_random(sets: &[Exposure], nodes: usize, failed: usize) -> Self {
        assert!(failed <= nodes, "{failed} of {nodes} nodes cannot fail");
        let sets: Vec<&Exposure> = sets.iter().filter(|set| set.nodes.len() <= failed).collect();
        if sets.is_empty() {
            return Self::default();
        }
        let chances: Vec<f64> =
            sets.iter().map(|set| chance_of_all(set.nodes.len(), nodes, failed)).collect();
        let mean_sets_lost: f64 = chances.iter().sum();
        let replicas: usize = sets.iter().map(|set| set.nodes.len()).sum();
        let steps_each = 1 + failed + (nodes + replicas) / BATCH_BITS + mean_sets_lost as usize;
        let affordable = (STEPS_MAX / steps_each).max(SAMPLES_MIN);
        if combinations(nodes, failed) <= affordable as f64 {
            count_all(&sets, nodes, failed)
        } else {
            sample(&sets, &chances, nodes, failed, affordable.min(SAMPLES_MAX))
        }
    }
}

/// Returns the chance that `size` given nodes are all among `failed` random ones of `nodes`.
fn chance_of_all(size: usize, nodes: usize, failed: usize) -> f64 {
    (0..size).map(|at| (failed - at) as f64 / (nodes - at) as f64).product()
}

/// Returns the binomial coefficient, approximately.
fn combinations(nodes: usize, failed: usize) -> f64 {
    (0..failed.min(nodes - failed)).map(|at| (nodes - at) as f64 / (at + 1) as f64).product()
}

/// Goes through all failures in lexicographic order.
fn count_all(sets: &[&Exposure], nodes: usize, size: usize) -> Loss {
    let mut tally = Tally::new(sets, nodes, false);
    let mut failed: Vec<usize> = (0..size).collect();
    tally.add(&failed);
    while let Some(at) = (0..size).rfind(|at| failed[*at] < nodes - size + *at) {
        let first = failed[at] + 1;
        for (step, node) in failed[at..].iter_mut().enumerate() {
            *node = first + step;
        }
        tally.add(&failed);
    }
    tally.finish()
}

/// Draws a fixed sample of the failures that lose something. `chances` has that of each set.
fn sample(sets: &[&Exposure], chances: &[f64], nodes: usize, size: usize, samples: usize) -> Loss {
    let mut total = 0.0_f64;
    let mut running_totals = Vec::new();
    for chance in chances {
        total += chance;
        running_totals.push(total);
    }
    let mut tally = Tally::new(sets, nodes, true);
    let mut rng = SeededRng::new(0);
    let mut order: Vec<usize> = (0..nodes).collect();
    let mut failed: Vec<usize> = Vec::new();
    for draw in 0..samples {
        // Systematic sampling: evenly spaced points select each set in proportion to its
        // probability, with lower variance than independent random draws.
        let point = total * (draw as f64 + 0.5) / samples as f64;
        let chosen = running_totals.partition_point(|sum| *sum < point).min(sets.len() - 1);
        let forced = &sets[chosen].nodes;
        failed.clone_from(forced);
        let mut shuffled = 0;
        while failed.len() < size {
            order.swap(shuffled, shuffled + rng.below(nodes - shuffled));
            if !forced.contains(&order[shuffled]) {
                failed.push(order[shuffled]);
            }
            shuffled += 1;
        }
        tally.add(&failed);
    }
    let mut loss = tally.finish();
    // The sample may have missed the likeliest set, or the largest.
    let likeliest = chances.iter().copied().fold(0.0, f64::max);
    loss.chance = (loss.chance * total).max(likeliest).min(1.0);
    for set in sets {
        loss.worst_partitions = loss.worst_partitions.max(set.partitions);
        loss.worst_bytes = loss.worst_bytes.max(set.bytes);
    }
    loss
}

/// The losses of one failure.
#[derive(Clone, Copy, Default)]
struct Outcome {
    sets: u64,
    partitions: u64,
    bytes: u64,
}

/// Sums the losses of failures.
struct Tally<'a> {
    sets: &'a [&'a Exposure],
    /// Whether the failures come from [`sample`], and so need weights.
    is_sampled: bool,
    /// For each node, a bit for each pending failure that includes it.
    fails_in: Vec<u64>,
    pending: usize,
    failures: usize,
    /// The weighted sums over the failures that lose something.
    weight: f64,
    partitions: f64,
    bytes: f64,
    worst_partitions: u64,
    worst_bytes: u64,
}

impl<'a> Tally<'a> {
    fn new(sets: &'a [&'a Exposure], nodes: usize, is_sampled: bool) -> Self {
        Self {
            sets,
            is_sampled,
            fails_in: vec![0; nodes],
            pending: 0,
            failures: 0,
            weight: 0.0,
            partitions: 0.0,
            bytes: 0.0,
            worst_partitions: 0,
            worst_bytes: 0,
        }
    }

    fn add(&mut self, failed: &[usize]) {
        for node in failed {
            self.fails_in[*node] |= 1_u64 << self.pending;
        }
        self.pending += 1;
        self.failures += 1;
        if self.pending == BATCH_BITS {
            self.examine_pending();
        }
    }

    fn examine_pending(&mut self) {
        let all = u64::MAX >> (BATCH_BITS - self.pending);
        let mut outcomes = [Outcome::default(); BATCH_BITS];
        for set in self.sets {
            let mut lost_in = set.nodes.iter().fold(all, |bits, node| bits & self.fails_in[*node]);
            while lost_in != 0 {
                let outcome = &mut outcomes[lost_in.trailing_zeros() as usize];
                outcome.sets += 1;
                outcome.partitions = outcome.partitions.saturating_add(set.partitions);
                outcome.bytes = outcome.bytes.saturating_add(set.bytes);
                lost_in &= lost_in - 1;
            }
        }
        for outcome in outcomes.iter().filter(|outcome| outcome.sets > 0) {
            let weight = if self.is_sampled { 1.0 / outcome.sets as f64 } else { 1.0 };
            self.weight += weight;
            self.partitions += weight * outcome.partitions as f64;
            self.bytes += weight * outcome.bytes as f64;
            self.worst_partitions = self.worst_partitions.max(outcome.partitions);
            self.worst_bytes = self.worst_bytes.max(outcome.bytes);
        }
        self.fails_in.fill(0);
        self.pending = 0;
    }

    /// Returns the loss, with the mean weight as its chance.
    fn finish(mut self) -> Loss {
        if self.pending > 0 {
            self.examine_pending();
        }
        if self.weight <= 0.0 {
            return Loss::default();
        }
        Loss {
            chance: self.weight / self.failures as f64,
            mean_partitions: self.partitions / self.weight,
            worst_partitions: self.worst_partitions,
            mean_bytes: self.bytes / self.weight,
            worst_bytes: self.worst_bytes,
            is_sampled: self.is_sampled,
        }
    }
}
