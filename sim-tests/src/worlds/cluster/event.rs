//! The catalogue of cluster faults, and how each class is sampled.

use serde::{Deserialize, Serialize};

use crate::coverage::Phase;
use crate::env::disk::Corruption;
use crate::env::threads::StorePoint;
use crate::plan::{FaultClass, MEMORY_CLASS, MemoryLevel, SimRng};

/// A fault or a membership change. A `node` field is a random number, taken modulo the number of
/// running machines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Event {
    /// A process is killed; its machine stays on.
    Crash { node: u64, down_ms: u64 },
    /// A process does a controlled shutdown and hands over its leaderships.
    Stop { node: u64, down_ms: u64 },
    /// A machine loses power.
    PowerFailure { node: u64, down_ms: u64 },
    /// A random subset of machines loses power at once; they restart at different times.
    PowerSome { draw: u64, down_ms: u64 },
    /// All machines lose power at once.
    PowerAll { down_ms: u64 },
    /// Some machines lose power right after a topic acknowledges a message before syncing it.
    PowerAnswered { draw: u64, down_ms: u64 },
    /// A machine loses power between a given kind of Raft write and its sync, after skipping a
    /// number of such writes.
    PowerAt { node: u64, point: RaftWriteKind, passes: u64, down_ms: u64 },
    /// The machine that enters a given protocol phase loses power, after skipping a number of
    /// occurrences.
    PowerIn { phase: Phase, passes: u64, down_ms: u64 },
    /// A process is killed, or with `power` its machine loses power, when a thread of its segment
    /// store reaches a point. With `again`, that also happens during the following recovery.
    CrashInStore {
        node: u64,
        point: StorePoint,
        passes: u64,
        power: bool,
        again: bool,
        down_ms: u64,
    },
    /// All machines lose power repeatedly.
    PowerAgain { times: u64, each_ms: u64 },
    /// Some processes pause, another machine loses power, and the paused ones resume with stale
    /// state.
    PowerMeanwhile { draw: u64, node: u64, for_ms: u64 },
    /// One process is killed, a second node is isolated for a while, and a third is drained and
    /// decommissioned, all at once.
    AllAtOnce { draw: u64, for_ms: u64 },
    /// A process pauses.
    Pause { node: u64, for_ms: u64 },
    /// A node's disk is replaced by an empty one; the node restarts under the same name.
    Wipe { node: u64, down_ms: u64 },
    /// A machine loses power, and a bit of the metadata on its disk flips.
    Spoil { node: u64, draw: u64, down_ms: u64 },
    /// A machine loses power, and its disk is rolled back to its state before the latest boot.
    RollBack { node: u64, down_ms: u64 },
    /// The first node's disk is replaced by an empty one, and the node is isolated for a while.
    WipeFirst { for_ms: u64 },
    /// A bit flips in an entry or a checkpoint on a node's disk.
    Flip { node: u64, pick: u64 },
    /// An entry that a disk reported as synced was never written.
    LostWrite { node: u64, pick: u64 },
    /// An entry is written to the position of another entry on a node's disk.
    Misdirect { node: u64, pick: u64 },
    /// An entry or a checkpoint on a node's disk becomes unreadable.
    BadSector { node: u64, pick: u64 },
    /// A machine loses power, and its identity file disappears.
    FileGone { node: u64, down_ms: u64 },
    /// The next sync of a disk fails.
    SyncError { node: u64 },
    /// A disk rejects all writes for a while.
    NoSpace { node: u64, for_ms: u64 },
    /// The memory of some machines is high or exhausted for a while. Only `--memory` draws this.
    Memory { draw: u64, level: MemoryLevel, for_ms: u64 },
    /// A disk stalls for most of every two seconds, several times in a row.
    Grey { node: u64, times: u64 },
    /// The links between a partition's leader and its followers are cut.
    CutLeader { pick: u64, for_ms: u64 },
    /// A wall clock jumps.
    ClockJump { node: u64, by_ms: i64 },
    /// The network splits into two sides.
    Halves { draw: u64, for_ms: u64 },
    /// A node is cut off in both directions.
    Isolate { node: u64, for_ms: u64 },
    /// A node's inbound or outbound traffic is dropped.
    OneWay { node: u64, deaf: bool, for_ms: u64 },
    /// Some links are cut in one direction each.
    Ragged { draw: u64, for_ms: u64 },
    /// Each node reaches only its neighbours in a ring, which form a different majority for every
    /// node.
    Ring { draw: u64, for_ms: u64 },
    /// The links of some nodes are cut one by one, and restored one by one in a different order.
    Swizzle { draw: u64, for_ms: u64 },
    /// A node is isolated and reconnected repeatedly.
    Flap { node: u64, times: u64, each_ms: u64 },
    /// All links have heavy packet loss.
    Lossy { permille: u64, for_ms: u64 },
    /// The bandwidth of every link is limited.
    Narrow { bytes_per_ms: u64, for_ms: u64 },
    /// A new node joins.
    Join,
    /// A node is decommissioned, either at once or after its replicas have moved.
    Leave { node: u64, at_once: bool },
    /// A node restarts at a new address; the old one drops packets or refuses connections.
    Readdress { node: u64, silent: bool, down_ms: u64 },
    /// All running nodes restart at once, at new addresses or at one another's.
    ReaddressAll { swap: bool, silent: bool, down_ms: u64 },
}

/// A kind of disk write by the metadata Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RaftWriteKind {
    /// A vote.
    Vote,
    /// A log entry.
    Entry,
    /// A truncation of the end of the log.
    Cut,
    /// A purge of the start of the log.
    Purge,
    /// A snapshot.
    Snapshot,
}

impl Event {
    /// Whether the fault only arms a trigger, which may never fire.
    pub(super) fn is_triggered(&self) -> bool {
        matches!(self, Self::PowerAt { .. } | Self::PowerIn { .. } | Self::CrashInStore { .. })
    }

    /// Whether a cluster of three nodes rejects the fault.
    pub(super) fn needs_four_nodes(&self) -> bool {
        matches!(self, Self::Leave { .. } | Self::AllAtOnce { .. } | Self::Ring { .. })
    }

    /// Whether the fault takes data or a node away, which the fault budget allows only at times.
    pub(super) fn awaits_budget(&self) -> bool {
        let destroys_disk = matches!(
            self,
            Self::Wipe { .. }
                | Self::WipeFirst { .. }
                | Self::Spoil { .. }
                | Self::RollBack { .. }
                | Self::FileGone { .. }
        );
        destroys_disk || self.corruption().is_some() || matches!(self, Self::Leave { .. })
    }

    /// Returns the fault class, which swarm testing turns on and off per seed and the summary
    /// counts.
    pub(crate) fn class(&self) -> &'static str {
        match self {
            Event::Crash { .. } => "crash",
            Event::Stop { .. } => "stop",
            Event::PowerFailure { .. } => "power failure",
            Event::PowerSome { .. } => "power failure of some",
            Event::PowerAll { .. } => "power failure of all",
            Event::PowerAnswered { .. } => "power failure at an answer",
            Event::PowerAt { .. } => "power failure at a write",
            Event::CrashInStore { power: true, .. } => "power failure at a write",
            Event::CrashInStore { power: false, .. } => "crash",
            Event::PowerIn { .. } => "power failure in a phase",
            Event::PowerAgain { .. } => "power failure of all, again and again",
            Event::PowerMeanwhile { .. } => "power failure while others stand still",
            Event::AllAtOnce { .. } => "kill, cut and leave at once",
            Event::Pause { .. } => "pause",
            Event::Wipe { .. } => "wipe",
            Event::Spoil { .. } => "damaged metadata",
            Event::RollBack { .. } => "rolled back",
            Event::WipeFirst { .. } => "first wiped and alone",
            Event::Flip { .. } => "bit flip",
            Event::LostWrite { .. } => "lost write",
            Event::Misdirect { .. } => "misdirected write",
            Event::BadSector { .. } => "unreadable sector",
            Event::FileGone { .. } => "file gone",
            Event::SyncError { .. } => "sync error",
            Event::NoSpace { .. } => "no space",
            Event::Memory { .. } => MEMORY_CLASS,
            Event::Grey { .. } => "grey disk",
            Event::CutLeader { .. } => "leader cut from its followers",
            Event::ClockJump { .. } => "clock jump",
            Event::Halves { .. } => "halves",
            Event::Isolate { .. } => "isolated",
            Event::OneWay { .. } => "one-way",
            Event::Ragged { .. } => "ragged",
            Event::Ring { .. } => "ring of majorities",
            Event::Swizzle { .. } => "link by link",
            Event::Flap { .. } => "flapping",
            Event::Lossy { .. } => "lossy",
            Event::Narrow { .. } => "narrow",
            Event::Join => "join",
            Event::Leave { at_once: true, .. } => "leave at once",
            Event::Leave { at_once: false, .. } => "leave",
            Event::Readdress { .. } => "address change",
            Event::ReaddressAll { .. } => "address change of all",
        }
    }

    /// Returns the size of the jump in milliseconds, if this is a clock jump.
    pub(super) fn clock_jump_ms(&self) -> Option<i64> {
        match self {
            Event::ClockJump { by_ms, .. } => Some(*by_ms),
            _ => None,
        }
    }

    /// Returns the kind of corruption and the random number that selects its target, if this fault
    /// corrupts partition data.
    pub(super) fn corruption(&self) -> Option<(Corruption, u64)> {
        match *self {
            Event::Flip { pick, .. } => Some((Corruption::Bit, pick)),
            Event::LostWrite { pick, .. } => Some((Corruption::Lost, pick)),
            Event::Misdirect { pick, .. } => Some((Corruption::Misdirected, pick)),
            Event::BadSector { pick, .. } => Some((Corruption::Sector, pick)),
            _ => None,
        }
    }
}

pub(super) fn selector(rng: &mut SimRng) -> u64 {
    rng.range(0, 1 << 32)
}

pub(crate) const CLASSES: [FaultClass<Event>; 40] = [
    FaultClass {
        count_max: 10,
        sample: |rng| Event::Crash { node: selector(rng), down_ms: rng.log_range(10, 8_000) },
    },
    FaultClass {
        count_max: 8,
        sample: |rng| Event::PowerFailure {
            node: selector(rng),
            down_ms: rng.log_range(50, 8_000),
        },
    },
    FaultClass {
        count_max: 4,
        sample: |rng| Event::PowerSome { draw: selector(rng), down_ms: rng.log_range(50, 6_000) },
    },
    FaultClass {
        count_max: 2,
        sample: |rng| Event::PowerAll { down_ms: rng.log_range(50, 5_000) },
    },
    FaultClass {
        count_max: 6,
        sample: |rng| Event::Pause { node: selector(rng), for_ms: rng.log_range(20, 15_000) },
    },
    FaultClass {
        count_max: 3,
        sample: |rng| Event::Wipe { node: selector(rng), down_ms: rng.log_range(50, 8_000) },
    },
    FaultClass {
        count_max: 1,
        sample: |rng| Event::WipeFirst { for_ms: rng.log_range(1_000, 15_000) },
    },
    FaultClass { count_max: 6, sample: clock_jump },
    FaultClass {
        count_max: 3,
        sample: |rng| Event::Halves { draw: selector(rng), for_ms: rng.log_range(200, 15_000) },
    },
    FaultClass {
        count_max: 4,
        sample: |rng| Event::Isolate { node: selector(rng), for_ms: rng.log_range(200, 15_000) },
    },
    FaultClass { count_max: 4, sample: one_way },
    FaultClass {
        count_max: 3,
        sample: |rng| Event::Ragged { draw: selector(rng), for_ms: rng.log_range(200, 15_000) },
    },
    FaultClass { count_max: 2, sample: flap },
    FaultClass {
        count_max: 2,
        sample: |rng| Event::Lossy {
            permille: rng.range(50, 400),
            for_ms: rng.log_range(500, 15_000),
        },
    },
    FaultClass { count_max: 3, sample: |_| Event::Join },
    FaultClass { count_max: 2, sample: |rng| Event::Leave { node: selector(rng), at_once: true } },
    FaultClass { count_max: 8, sample: power_at },
    FaultClass { count_max: 3, sample: corrupt_metadata },
    FaultClass {
        count_max: 3,
        sample: |rng| Event::RollBack { node: selector(rng), down_ms: rng.log_range(50, 5_000) },
    },
    FaultClass {
        count_max: 6,
        sample: |rng| Event::Stop { node: selector(rng), down_ms: rng.log_range(10, 8_000) },
    },
    FaultClass { count_max: 2, sample: |rng| Event::Leave { node: selector(rng), at_once: false } },
    FaultClass { count_max: 8, sample: flip },
    FaultClass { count_max: 3, sample: power_answered },
    FaultClass {
        count_max: 1,
        sample: |rng| Event::PowerAgain {
            times: rng.range(2, 6),
            each_ms: rng.log_range(100, 4_000),
        },
    },
    FaultClass { count_max: 3, sample: power_meanwhile },
    FaultClass {
        count_max: 1,
        sample: |rng| Event::AllAtOnce { draw: selector(rng), for_ms: rng.log_range(500, 15_000) },
    },
    FaultClass { count_max: 3, sample: |rng| Event::SyncError { node: selector(rng) } },
    FaultClass {
        count_max: 2,
        sample: |rng| Event::NoSpace { node: selector(rng), for_ms: rng.log_range(100, 10_000) },
    },
    FaultClass {
        count_max: 2,
        sample: |rng| Event::Grey { node: selector(rng), times: rng.range(1, 8) },
    },
    FaultClass {
        count_max: 4,
        sample: |rng| Event::CutLeader { pick: selector(rng), for_ms: rng.log_range(200, 15_000) },
    },
    FaultClass {
        count_max: 5,
        sample: |rng| Event::LostWrite { node: selector(rng), pick: selector(rng) },
    },
    FaultClass {
        count_max: 5,
        sample: |rng| Event::BadSector { node: selector(rng), pick: selector(rng) },
    },
    FaultClass {
        count_max: 2,
        sample: |rng| Event::FileGone { node: selector(rng), down_ms: rng.log_range(50, 5_000) },
    },
    FaultClass {
        count_max: 2,
        sample: |rng| Event::Narrow {
            bytes_per_ms: rng.log_range(100, 5_000),
            for_ms: rng.log_range(500, 15_000),
        },
    },
    FaultClass {
        count_max: 2,
        sample: |rng| Event::Ring { draw: selector(rng), for_ms: rng.log_range(500, 15_000) },
    },
    FaultClass {
        count_max: 2,
        sample: |rng| Event::Swizzle { draw: selector(rng), for_ms: rng.log_range(500, 15_000) },
    },
    FaultClass {
        count_max: 5,
        sample: |rng| Event::Misdirect { node: selector(rng), pick: selector(rng) },
    },
    FaultClass { count_max: 8, sample: power_in },
    FaultClass { count_max: 3, sample: readdress },
    FaultClass { count_max: 2, sample: readdress_all },
];

/// Returns the names of all fault classes.
pub(crate) fn classes() -> Vec<&'static str> {
    let drawn =
        |(at, class): (u64, FaultClass<Event>)| (class.sample)(&mut SimRng::new(1, at)).class();
    (0..).zip(CLASSES).map(drawn).collect()
}

fn corrupt_metadata(rng: &mut SimRng) -> Event {
    let node = selector(rng);
    let draw = rng.range(0, u64::MAX - 1);
    Event::Spoil { node, draw, down_ms: rng.log_range(50, 5_000) }
}

fn flip(rng: &mut SimRng) -> Event {
    Event::Flip { node: selector(rng), pick: rng.range(0, u64::MAX - 1) }
}

fn power_answered(rng: &mut SimRng) -> Event {
    let draw = if rng.percent(50) { u64::MAX } else { selector(rng) };
    Event::PowerAnswered { draw, down_ms: rng.log_range(50, 5_000) }
}

fn power_meanwhile(rng: &mut SimRng) -> Event {
    let draw = selector(rng);
    let node = selector(rng);
    Event::PowerMeanwhile { draw, node, for_ms: rng.log_range(500, 10_000) }
}

fn power_at(rng: &mut SimRng) -> Event {
    let node = selector(rng);
    let passes = rng.log_range(1, 8) - 1;
    let point = rng.pick(&[
        RaftWriteKind::Vote,
        RaftWriteKind::Entry,
        RaftWriteKind::Cut,
        RaftWriteKind::Purge,
        RaftWriteKind::Snapshot,
    ]);
    Event::PowerAt { node, point, passes, down_ms: rng.log_range(50, 5_000) }
}

fn power_in(rng: &mut SimRng) -> Event {
    let phase = rng.pick(Phase::CLUSTER);
    let passes = rng.log_range(1, 8) - 1;
    Event::PowerIn { phase, passes, down_ms: rng.log_range(50, 5_000) }
}

fn readdress(rng: &mut SimRng) -> Event {
    let node = selector(rng);
    let silent = rng.percent(50);
    Event::Readdress { node, silent, down_ms: rng.log_range(50, 5_000) }
}

fn readdress_all(rng: &mut SimRng) -> Event {
    let swap = rng.percent(30);
    let silent = rng.percent(50);
    Event::ReaddressAll { swap, silent, down_ms: rng.log_range(50, 5_000) }
}

fn clock_jump(rng: &mut SimRng) -> Event {
    let far = rng.log_range(10, 3_600_000) as i64;
    Event::ClockJump { node: selector(rng), by_ms: if rng.percent(50) { far } else { -far } }
}

fn one_way(rng: &mut SimRng) -> Event {
    let node = selector(rng);
    let deaf = rng.percent(50);
    Event::OneWay { node, deaf, for_ms: rng.log_range(200, 15_000) }
}

fn flap(rng: &mut SimRng) -> Event {
    let node = selector(rng);
    let times = rng.range(3, 12);
    Event::Flap { node, times, each_ms: rng.log_range(50, 1_500) }
}
