//! The range that a signal has kept, with forgetting.
//!
//! The range covers the latest 2,048 samples or so, and any extreme that has recurred within 4,096.
//! To keep the state small, only the lowest and the highest value of each block of 256 samples are
//! stored. An extreme has recurred if two blocks have reached it.

use std::collections::VecDeque;

/// The number of samples that are summarized, and forgotten, together.
pub(super) const BLOCK_SAMPLES: u64 = 256;
/// The number of full blocks that are remembered.
pub(super) const BLOCKS_MAX: usize = 16;
/// The number of full blocks for which an extreme counts although no other block has reached it.
pub(super) const RECENT_BLOCKS: usize = 8;

/// The lowest and highest values that are recent or have recurred, and the recent mean.
#[derive(Clone, Debug, Default)]
pub(super) struct Envelope {
    samples: u64,
    mean: f64,
    /// The extremes of the block that is being filled.
    current: Extremes,
    /// The extremes of the full blocks, oldest first.
    blocks: VecDeque<Extremes>,
    /// The extremes that count among those of `blocks`.
    remembered: Extremes,
}

#[derive(Clone, Copy, Debug)]
struct Extremes {
    low: f64,
    high: f64,
}

impl Default for Extremes {
    /// Returns the extremes of no values.
    fn default() -> Self {
        Self { low: f64::INFINITY, high: f64::NEG_INFINITY }
    }
}

impl Extremes {
    fn union(self, other: Self) -> Self {
        Self { low: self.low.min(other.low), high: self.high.max(other.high) }
    }
}

impl Envelope {
    /// Returns the number of values that were ever learned.
    pub(super) fn samples(&self) -> u64 {
        self.samples
    }

    /// Returns the mean of about the latest block of values.
    pub(super) fn mean(&self) -> f64 {
        self.mean
    }

    /// Returns the lower and the upper bound. They are infinite until a value is learned.
    pub(super) fn bounds(&self) -> (f64, f64) {
        let Extremes { low, high } = self.remembered.union(self.current);
        (low, high)
    }

    pub(super) fn learn(&mut self, value: f64) {
        self.samples += 1;
        self.mean += (value - self.mean) / self.samples.min(BLOCK_SAMPLES) as f64;
        self.current = self.current.union(Extremes { low: value, high: value });
        if self.samples.is_multiple_of(BLOCK_SAMPLES) {
            self.close_block();
        }
    }

    fn close_block(&mut self) {
        if self.blocks.len() == BLOCKS_MAX {
            self.blocks.pop_front();
        }
        self.blocks.push_back(std::mem::take(&mut self.current));
        // `first` collects the most extreme values, and `second` the runners-up, which are the
        // furthest that two different blocks have reached.
        let mut first = Extremes::default();
        let mut second = Extremes::default();
        for block in &self.blocks {
            let low = first.low.max(block.low);
            let high = first.high.min(block.high);
            second = second.union(Extremes { low, high });
            first = first.union(*block);
        }
        let recent = self.blocks.iter().rev().take(RECENT_BLOCKS).copied();
        self.remembered = recent.fold(second, Extremes::union);
    }
}
