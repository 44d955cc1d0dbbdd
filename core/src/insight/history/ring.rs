//! The points of one series at each resolution. The types are part of the history file's format.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::insight::series::Resolution;

/// The number of steps that are kept of a node's own series: an hour, two days and five weeks.
pub(super) const NODE_STEPS_MAX: [u32; 3] = [3_600, 2 * 24 * 60, 5 * 7 * 24];
/// The number of steps that are kept of other series, which have 15 minutes of seconds.
pub(super) const STEPS_MAX: [u32; 3] = [900, NODE_STEPS_MAX[1], NODE_STEPS_MAX[2]];

/// The number of a step since 1970, and the sum of the samples in it.
type Slot = (u32, f32);

/// One ring per resolution, oldest step first. A step whose samples were all zero has no slot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Rings([VecDeque<Slot>; 3]);

/// The number of the step that contains `second`.
pub(super) fn step_of(second: u32, resolution: Resolution) -> u32 {
    second / resolution.step().as_secs() as u32
}

impl Rings {
    /// Adds a sample. `second` must not precede that of an earlier sample.
    pub(super) fn add(&mut self, second: u32, value: f32, steps_max: [u32; 3]) {
        self.expire(second, steps_max);
        for (ring, resolution) in self.0.iter_mut().zip(Resolution::ALL) {
            let step = step_of(second, resolution);
            if let Some((_, sum)) = ring.back_mut().filter(|(last, _)| *last == step) {
                *sum = (*sum + value).min(f32::MAX);
                continue;
            }
            make_room(ring);
            ring.push_back((step, value));
        }
    }

    /// Copies the steps that contain `second` or follow it.
    pub(super) fn excerpt(&self, second: u32) -> Self {
        Self(Resolution::ALL.map(|one| self.since(one, step_of(second, one)).collect()))
    }

    /// Adds another version of this series. A step's sum only grows, so the higher one is newer.
    pub(super) fn merge(&mut self, other: &Self) {
        for (ring, slots) in self.0.iter_mut().zip(&other.0) {
            for &(step, sum) in slots {
                match ring.binary_search_by_key(&step, |slot| slot.0) {
                    Ok(at) => ring[at].1 = ring[at].1.max(sum),
                    Err(at) => {
                        make_room(ring);
                        ring.insert(at, (step, sum));
                    }
                }
            }
        }
    }

    /// Removes the steps that are too old at `second`.
    pub(super) fn expire(&mut self, second: u32, steps_max: [u32; 3]) {
        for ((ring, resolution), kept) in self.0.iter_mut().zip(Resolution::ALL).zip(steps_max) {
            let first = step_of(second, resolution).saturating_sub(kept - 1);
            while ring.pop_front_if(|(step, _)| *step < first).is_some() {}
        }
    }

    /// Removes the steps that contain `second` or follow it.
    pub(super) fn truncate(&mut self, second: u32) {
        for (ring, resolution) in self.0.iter_mut().zip(Resolution::ALL) {
            while ring.pop_back_if(|(step, _)| *step >= step_of(second, resolution)).is_some() {}
        }
    }

    /// Frees the memory of rings that are less than half full.
    pub(super) fn shrink(&mut self) {
        let sparse = self.0.iter_mut().filter(|ring| ring.len() * 2 < ring.capacity());
        sparse.for_each(VecDeque::shrink_to_fit);
    }

    /// The slots from step `first` on.
    pub(super) fn since(&self, resolution: Resolution, first: u32) -> impl Iterator<Item = Slot> {
        let ring = &self.0[resolution as usize];
        ring.range(ring.partition_point(|(step, _)| *step < first)..).copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(VecDeque::is_empty)
    }

    /// The heap memory of the rings, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|ring| ring.capacity() * size_of::<Slot>()).sum()
    }

    /// Whether the steps ascend and end by `second`, and all sums are positive and finite.
    pub(super) fn is_valid(&self, second: u32) -> bool {
        self.0.iter().zip(Resolution::ALL).all(|(ring, resolution)| {
            let last = step_of(second, resolution);
            ring.iter().is_sorted_by(|earlier, later| earlier.0 < later.0)
                && ring.iter().all(|&(step, sum)| step <= last && sum.is_finite() && sum > 0.0)
        })
    }
}

/// Makes room for one slot. Doubling would leave up to half of the byte limit unused.
fn make_room(ring: &mut VecDeque<Slot>) {
    if ring.len() == ring.capacity() {
        ring.reserve_exact(ring.len() / 4 + 1);
    }
}
