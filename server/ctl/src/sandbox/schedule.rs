//! The order of the faults of `sandbox --chaos`.
//!
//! Each node in turn has a fault of the network, and then one that causes a failover. Nodes and
//! kinds are dealt like cards, so that even a short test meets all of them.

use std::time::Duration;

/// The mean length of a fault. Even half of it outlasts a node's session, and causes a failover.
const FAULT_LENGTH: Duration = Duration::from_secs(4);

const NETWORK_KINDS: [FaultKind; 5] = [
    FaultKind::LoseResponses,
    FaultKind::CutClients,
    FaultKind::DelayClients,
    FaultKind::CutLink,
    FaultKind::DelayPeers,
];
const FAILOVER_KINDS: [FaultKind; 4] =
    [FaultKind::Kill, FaultKind::Pause, FaultKind::Restart, FaultKind::Isolate];

/// An endless sequence of faults that depends only on its seed and options.
pub(super) struct Schedule {
    random: Random,
    size: usize,
    interval: Duration,
    victims: Deck<usize>,
    network_kinds: Deck<FaultKind>,
    failover_kinds: Deck<FaultKind>,
}

/// One fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    /// The quiet time before the fault.
    pub(super) delay: Duration,
    pub(super) node: usize,
    /// The other end of a link that is cut.
    pub(super) peer: usize,
    pub(super) kind: FaultKind,
    pub(super) length: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    Kill,
    Pause,
    Restart,
    Isolate,
    LoseResponses,
    CutClients,
    DelayClients,
    CutLink,
    DelayPeers,
}

/// Deals each of its items once, before it deals any again.
struct Deck<T> {
    all: Vec<T>,
    left: Vec<T>,
}

/// A linear congruential generator, whose high bits are the most random.
struct Random(u64);

impl Schedule {
    pub(super) fn new(seed: u64, size: u16, interval: Duration) -> Self {
        let is_possible = |kind: &FaultKind| {
            use FaultKind::{CutLink, DelayPeers, Isolate};
            size > 1 || !matches!(kind, Isolate | CutLink | DelayPeers)
        };
        Self {
            random: Random(seed),
            size: size.into(),
            interval,
            victims: Deck::new(0..size.into()),
            network_kinds: Deck::new(NETWORK_KINDS.into_iter().filter(is_possible)),
            failover_kinds: Deck::new(FAILOVER_KINDS.into_iter().filter(is_possible)),
        }
    }

    /// Returns the faults of the next node.
    pub(super) fn next_turn(&mut self) -> [Fault; 2] {
        let random = &mut self.random;
        let node = self.victims.deal(random);
        let peer = (node + 1 + random.below((self.size - 1).max(1))) % self.size;
        let kinds = [self.network_kinds.deal(random), self.failover_kinds.deal(random)];
        kinds.map(|kind| Fault {
            delay: random.around(self.interval),
            node,
            peer,
            kind,
            length: random.around(FAULT_LENGTH),
        })
    }
}

impl<T: Copy> Deck<T> {
    fn new(items: impl Iterator<Item = T>) -> Self {
        Self { all: items.collect(), left: Vec::new() }
    }

    fn deal(&mut self, random: &mut Random) -> T {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
        }
        self.left.remove(random.below(self.left.len()))
    }
}

impl Random {
    /// Draws from half to one and a half times the mean.
    fn around(&mut self, mean: Duration) -> Duration {
        let percent = 50 + self.below(101) as u32;
        mean * percent / 100
    }

    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(1).wrapping_mul(6_364_136_223_846_793_005);
        (self.0 >> 33) as usize % bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(seed: u64, size: u16) -> Vec<[Fault; 2]> {
        let mut schedule = Schedule::new(seed, size, Duration::from_secs(2));
        (0..60).map(|_| schedule.next_turn()).collect()
    }

    #[test]
    fn seed_decides_the_faults() {
        assert_eq!(turns(1, 3), turns(1, 3));
        assert_ne!(turns(1, 3), turns(2, 3));
    }

    #[test]
    fn each_round_fails_every_node() {
        for round in turns(0, 3).chunks(3) {
            assert!((0..3).all(|node| round.iter().any(|[_, one]| one.node == node)), "{round:?}");
            assert!(round.iter().all(|[one, _]| one.peer != one.node), "{round:?}");
        }
    }

    #[test]
    fn five_turns_have_every_kind() {
        for seed in 0..20 {
            let turns = turns(seed, 3);
            let occurs = |kind| turns[..5].as_flattened().iter().any(|one| one.kind == kind);
            assert!(NETWORK_KINDS.into_iter().chain(FAILOVER_KINDS).all(occurs), "seed {seed}");
        }
    }

    #[test]
    fn single_node_has_no_links_to_cut() {
        let kinds = [FaultKind::Isolate, FaultKind::CutLink, FaultKind::DelayPeers];
        assert!(turns(0, 1).as_flattened().iter().all(|one| !kinds.contains(&one.kind)));
    }
}
