//! The rank of a node for a key in weighted rendezvous hashing.

use std::cell::OnceCell;
use std::cmp::Ordering;

use super::Candidate;
use crate::ids::DiskId;

/// The number of fractional bits in a fixed-point logarithm.
const FRACTION_BITS: u32 = 32;
/// Hashes that differ by this much differ by at least 256 units of distance, far beyond rounding.
const CLEAR_DIFFERENCE: u64 = 1 << 40;

/// A node's rank for a key. The lowest rank is preferred.
#[derive(Clone, Debug)]
pub(super) struct Rank {
    hash: u64,
    /// −log₂ of the hash as a fraction of its range, in units of 2⁻³².
    distance: OnceCell<u64>,
    weight: u32,
    disk: DiskId,
}

impl Rank {
    /// Compares `distance / weight` by cross-multiplying. Ties go to the lower disk id.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        // The logarithm is most of the cost of a placement, and keeps the order of the hashes.
        if self.weight == other.weight && self.hash.abs_diff(other.hash) >= CLEAR_DIFFERENCE {
            return other.hash.cmp(&self.hash);
        }
        let mine = u128::from(self.distance()) * u128::from(other.weight);
        let others = u128::from(other.distance()) * u128::from(self.weight);
        mine.cmp(&others).then(self.disk.cmp(&other.disk))
    }

    fn distance(&self) -> u64 {
        *self.distance.get_or_init(|| distance(self.hash))
    }
}

/// Returns the rank of a node for a key.
pub(super) fn rank(key: u64, node: &Candidate) -> Rank {
    let disk = node.disk.0 ^ crate::zoo::node_salt_if_planted("placement-unordered");
    let hash = mix(key ^ mix(disk as u64 ^ mix((disk >> 64) as u64)));
    Rank { hash, distance: OnceCell::new(), weight: node.weight.max(1), disk: node.disk }
}

/// A bijective mixer in which each input bit flips about half of the output bits: the finalizer of
/// SplitMix64 (Steele, Lea and Flood, 2014).
pub(super) fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// Returns 64 − log₂(hash) in units of 2⁻³². The fractional bits come from repeated squaring.
fn distance(hash: u64) -> u64 {
    let hash = hash.max(1);
    let whole = 63 - hash.leading_zeros();
    // A value between 1 and 2, with 63 fractional bits.
    let mut mantissa = hash << hash.leading_zeros();
    let mut logarithm = u64::from(whole);
    for _ in 0..FRACTION_BITS {
        let square = u128::from(mantissa) * u128::from(mantissa);
        let is_two = square >> 127 == 1;
        mantissa = if is_two { (square >> 64) as u64 } else { (square >> 63) as u64 };
        logarithm = logarithm << 1 | u64::from(is_two);
    }
    (64 << FRACTION_BITS) - logarithm
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_matches_the_binary_logarithm() {
        let unit = 1 << FRACTION_BITS;
        assert_eq!(distance(1), 64 * unit);
        assert_eq!(distance(1 << 63), unit);
        assert_eq!(distance(1 << 40), 24 * unit);
        // log₂ 3 = 1.58496250072115618145…
        let three = (64 << FRACTION_BITS) - distance(3);
        assert_eq!(three, 6_807_362_105);
        assert!(distance(u64::MAX) <= 1);
    }

    #[test]
    fn clearly_greater_hash_has_the_smaller_distance() {
        for hash in (0..10_000).map(mix).chain([0, u64::MAX]) {
            let hash = hash.max(CLEAR_DIFFERENCE);
            assert!(distance(hash) < distance(hash - CLEAR_DIFFERENCE), "{hash}");
        }
    }

    #[test]
    fn twice_the_weight_is_chosen_twice_as_often() {
        let node = |disk, weight| {
            let zone = String::new();
            Candidate { disk: DiskId(disk), zone, weight, held: 0 }
        };
        let light = node(1, 100);
        let heavy = node(2, 200);
        let wins = (0..30_000).filter(|&key| {
            rank(mix(key), &heavy).compare(&rank(mix(key), &light)) == Ordering::Less
        });
        let wins = wins.count();
        assert!((19_700..20_300).contains(&wins), "{wins} of 30000");
    }
}
