//! Further clients for some plans, and sequences of faults that independent draws rarely produce.

use super::plan::{Fault, FaultKind, PartitionsPlan, REPLICAS_MIN, all_of};
use crate::plan::SimRng;

/// The RNG stream of the variations.
const STREAM: u64 = 4;
/// The RNG stream that decides whether a plan has lanes.
const LANES_STREAM: u64 = 19_600;

impl PartitionsPlan {
    /// Adds the variations of the plan's seed. A plan without faults gets only the clients.
    pub(crate) fn varied(mut self) -> Self {
        let mut rng = SimRng::new(self.seed, STREAM);
        self.has_writers = rng.percent(10);
        self.has_lanes = SimRng::new(self.seed, LANES_STREAM).percent(20);
        if self.can_have_member() && rng.percent(10) {
            self.has_member = true;
            self.subscribes = false;
        }
        if self.faults.is_empty() {
            return self;
        }
        let sequence = match rng.range(0, 11) {
            0 => self.stale_tail(&mut rng),
            1 => self.slow_joiner(&mut rng),
            2 if self.nodes == REPLICAS_MIN as usize + 1 => self.crash_with_a_surplus(&mut rng),
            3..=5 => return self.with_stale_views(&mut rng),
            6 if self.nodes > REPLICAS_MIN as usize => self.surplus_with_a_last_copy(&mut rng),
            _ => return self,
        };
        // Most other faults would interrupt the sequence.
        self.faults.retain(|_| rng.percent(20));
        self.faults.extend(sequence);
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// Whether the plan suits a group. Its internal topic needs more than the archive's model has.
    pub(super) fn can_have_member(&self) -> bool {
        self.archive.is_none() && self.tasks.is_none()
    }

    /// Lets some nodes meet the plan's faults with outdated metadata.
    pub(super) fn with_stale_views(mut self, rng: &mut SimRng) -> Self {
        for _ in 0..rng.range(1, 3) {
            let nodes = rng.range(1, all_of(self.nodes));
            let changes = rng.pick(&[1, 1, 2, 3, 100]);
            let what = FaultKind::StaleViews { nodes, changes, for_ms: rng.range(500, 5_000) };
            self.faults.push(Fault { at_ms: rng.range(1_000, self.chaos_ms), what });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// The ISR loses power before it has dropped a surplus replica that is far behind. One member
    /// returns with an empty disk, which starts an election on trust. The others have not heard of
    /// that, and still verify their logs.
    fn crash_with_a_surplus(&mut self, rng: &mut SimRng) -> Vec<Fault> {
        self.topics.truncate(1);
        self.topics[0].acknowledges_early = true;
        self.topics[0].commits_alone = false;
        self.topics[0].replication = REPLICAS_MIN + 1;
        let wiped = self.nodes - 1;
        let lagging = rng.range(0, wiped as u64 - 1) as usize;
        let nodes = all_of(wiped) & !(1 << lagging);
        let isolated_ms = rng.range(1_000, 2_000);
        let shrunk_ms = isolated_ms + 3_000;
        let crashed_ms = shrunk_ms + rng.range(20, 120);
        let isolation = FaultKind::Isolate { node: lagging, for_ms: crashed_ms - isolated_ms };
        let shrink = FaultKind::Replicate { topic: 0, factor: REPLICAS_MIN };
        let crash = FaultKind::Crash { nodes, power: true, down_ms: rng.range(20, 400) };
        let stale = FaultKind::StaleViews { nodes, changes: 100, for_ms: 2_500 };
        vec![
            Fault { at_ms: isolated_ms, what: isolation },
            Fault { at_ms: shrunk_ms, what: shrink },
            Fault { at_ms: crashed_ms, what: FaultKind::Wipe { node: wiped, down_ms: 2_500 } },
            Fault { at_ms: crashed_ms, what: crash },
            Fault { at_ms: crashed_ms + 2_400, what: stale },
        ]
    }

    /// The replication factor is lowered while a node is down that may have the only intact copy of
    /// an entry. The other replicas have found the damage, and wait for that node.
    fn surplus_with_a_last_copy(&mut self, rng: &mut SimRng) -> Vec<Fault> {
        self.topics[0].replication = REPLICAS_MIN + 1;
        let node = rng.range(0, self.nodes as u64 - 1) as usize;
        let damaged_ms = rng.range(1_000, 3_000);
        let shrunk_ms = damaged_ms + rng.range(500, 3_000);
        let damage = FaultKind::Damage { topic: 0, entries: rng.range(2, 6) };
        let isolation = FaultKind::Isolate { node, for_ms: rng.range(4_000, 6_000) };
        let shrink = FaultKind::Replicate { topic: 0, factor: REPLICAS_MIN };
        vec![
            Fault { at_ms: damaged_ms, what: damage },
            Fault { at_ms: damaged_ms, what: isolation },
            Fault { at_ms: damaged_ms + rng.range(0, 3_000), what: FaultKind::Scrub },
            Fault { at_ms: shrunk_ms, what: shrink },
        ]
    }

    /// A deposed leader has the longest log when nodes crash, and may later lead again.
    fn stale_tail(&mut self, rng: &mut SimRng) -> Vec<Fault> {
        self.has_writers = true;
        self.topics[0].acknowledges_early = rng.percent(60);
        let at_ms = rng.range(1_000, 3_500);
        let for_ms = rng.range(2_000, 3_500);
        let strand = FaultKind::Strand { topic: 0, writes: rng.range(10, 50), for_ms };
        let everyone = all_of(self.nodes);
        let nodes = if rng.percent(75) { everyone } else { rng.range(1, everyone) };
        let crash = FaultKind::Crash { nodes, power: rng.percent(50), down_ms: rng.range(20, 400) };
        let node = rng.range(0, self.nodes as u64 - 1) as usize;
        vec![
            Fault { at_ms, what: strand },
            Fault { at_ms: at_ms + for_ms, what: crash },
            Fault { at_ms: at_ms + for_ms + 3_000, what: FaultKind::Lead { topic: 0, node } },
        ]
    }

    /// A follower outside the ISR syncs all committed entries, but misses those that are
    /// acknowledged on receipt meanwhile. If it joins the ISR, it is elected.
    fn slow_joiner(&mut self, rng: &mut SimRng) -> Vec<Fault> {
        self.topics[0].acknowledges_early = true;
        let node = rng.range(0, self.nodes as u64 - 1) as usize;
        let at_ms = rng.range(1_000, 5_000);
        // The stall outlasts the follower's removal, and the backoff after it.
        let for_ms = rng.range(2_500, 3_500);
        let mut faults = vec![Fault { at_ms, what: FaultKind::Stall { node, for_ms } }];
        let synced_ms = at_ms + for_ms;
        let at_ms = synced_ms - rng.range(200, 500);
        for from in (0..self.nodes).filter(|other| *other != node) {
            faults.push(Fault { at_ms, what: FaultKind::Stall { node: from, for_ms: 800 } });
            faults.push(Fault { at_ms, what: FaultKind::Cut { from, to: node, for_ms: 1_200 } });
        }
        for at_ms in [synced_ms + 200, synced_ms + 500] {
            faults.push(Fault { at_ms, what: FaultKind::Lead { topic: 0, node } });
        }
        faults
    }
}
