//! The links of the gossip world. Each has its own latency, and may lose, duplicate or delay
//! datagrams, or be cut.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::plan::SimRng;

/// Lowest latency, in microseconds. The highest is ten times as much.
const LATENCY_MIN: u64 = 500;
/// Range of the latency differences between links.
const LATENCY_SPREAD: u64 = 4_000;
/// Range of the latency differences between datagrams on one link.
const JITTER: u64 = 500;
/// Longest extra delay of a late datagram.
const DELAY_MAX: u64 = 300_000;

/// A network partition between one group of nodes and the rest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Cut {
    /// The nodes of one side.
    pub(super) side: BTreeSet<usize>,
    /// Whether `side` still receives datagrams from the other nodes.
    pub(super) one_way: bool,
}

/// The current network faults. Rates are per thousand datagrams.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct LinkFaults {
    pub(super) loss: u64,
    pub(super) duplicates: u64,
    pub(super) delays: u64,
    pub(super) cuts: Vec<Cut>,
}

/// The simulated network of a gossip run.
pub(super) struct Network {
    seed: u64,
    rng: SimRng,
    pub(super) faults: LinkFaults,
}

impl Network {
    pub(super) fn new(seed: u64, loss: u64) -> Self {
        let faults = LinkFaults { loss, ..LinkFaults::default() };
        Self { seed, rng: SimRng::new(seed, 1), faults }
    }

    /// Whether a datagram from one node may reach another.
    pub(super) fn can_reach(&self, from: usize, to: usize) -> bool {
        self.faults.cuts.iter().all(|cut| {
            match (cut.side.contains(&from), cut.side.contains(&to)) {
                (true, false) => false,
                (false, true) => cut.one_way,
                (true, true) | (false, false) => true,
            }
        })
    }

    /// Samples the latency from one node to another, in microseconds.
    pub(super) fn latency(&mut self, from: usize, to: usize) -> u64 {
        let low = from.min(to) as u64;
        let high = from.max(to) as u64;
        let mut link = self.seed ^ (low << 32 | high).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        link = (link ^ (link >> 31)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let own = ((link >> 32) * LATENCY_SPREAD) >> 32;
        LATENCY_MIN + own + self.rng.range(0, JITTER)
    }

    /// Samples the delay of each arrival of a datagram, which arrives zero, one or two times.
    pub(super) fn deliveries(&mut self, from: usize, to: usize) -> [Option<u64>; 2] {
        if !self.faults.cuts.is_empty() && !self.can_reach(from, to) {
            return [None, None];
        }
        let mut one = || {
            let lost = self.faults.loss > 0 && self.rng.range(0, 999) < self.faults.loss;
            if lost {
                return None;
            }
            let late = self.faults.delays > 0 && self.rng.range(0, 999) < self.faults.delays;
            let extra = if late { self.rng.log_range(1_000, DELAY_MAX) } else { 0 };
            Some(self.latency(from, to) + extra)
        };
        let first = one();
        let twice = self.faults.duplicates > 0 && self.rng.range(0, 999) < self.faults.duplicates;
        [first, if twice { Some(self.latency(from, to) + 1_000) } else { None }]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_and_loss_match_the_settings() {
        let mut network = Network::new(7, 10);
        let times: Vec<_> = (0..20_000).map(|at| network.deliveries(at % 50, 60)[0]).collect();
        let arrived: Vec<u64> = times.iter().copied().flatten().collect();
        let least = arrived.iter().min();
        let most = arrived.iter().max();
        assert!(least >= Some(&500) && most <= Some(&5_000), "{least:?} {most:?}");
        let lost = times.len() - arrived.len();
        assert!(
            (120..280).contains(&lost),
            "{lost} of 20 000 datagrams were lost; expected about 1 %"
        );
    }

    #[test]
    fn cut_blocks_one_or_both_directions() {
        let mut network = Network::new(7, 0);
        let side = BTreeSet::from([0, 1]);
        let passes = |network: &Network| {
            [(0, 1), (0, 2), (2, 0), (2, 3)].map(|(a, b)| network.can_reach(a, b))
        };
        network.faults.cuts = vec![Cut { side: side.clone(), one_way: false }];
        assert_eq!(passes(&network), [true, false, false, true]);
        network.faults.cuts = vec![Cut { side, one_way: true }];
        assert_eq!(passes(&network), [true, false, true, true]);
    }
}
