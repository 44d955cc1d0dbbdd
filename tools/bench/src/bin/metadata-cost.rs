//! Measures the metadata at 100 000 partitions: memory use, and the time to apply a change that
//! affects 1 000 of them.
//!
//! `target/fast/metadata-cost`

use std::net::SocketAddr;
use std::time::Instant;

use sprawl_core::cluster::metadata::{
    CAPACITY_NORMAL, Change, FEATURE_LEVEL, Leaving, Registration, View,
};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{Boot, ChangeIndex, ClusterId, DiskId};
use sprawl_core::time::WallTime;

const NODES: u128 = 100;
const TOPICS: u32 = 1_000;
const PARTITIONS: u32 = 100;
const ROUNDS: u64 = 50;

fn registration(disk: u128, boot: u64) -> Change {
    let address = SocketAddr::from(([10, 0, 0, 1], disk as u16));
    Change::Register(Registration {
        disk: DiskId(disk << 64),
        boot: Boot(boot),
        run: boot,
        name: format!("node-{disk}"),
        address,
        http: address,
        zone: format!("zone-{}", disk % 3),
        capacity: CAPACITY_NORMAL,
        level: FEATURE_LEVEL,
        clean: true,
    })
}

/// Resident memory in KiB.
fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

fn apply(view: &mut View, change: &Change) {
    view.apply(ChangeIndex(view.version.0 + 2), change);
}

fn main() {
    let mut view = View::default();
    let before = resident_kib();
    let start = Instant::now();
    apply(&mut view, &Change::Bootstrap { cluster: ClusterId(1) });
    (1..=NODES).for_each(|disk| apply(&mut view, &registration(disk, 1)));
    apply(&mut view, &Change::Raise { level: FEATURE_LEVEL });
    assert_eq!(view.level, FEATURE_LEVEL);
    for topic in 0..TOPICS {
        let name = format!("topic-{topic}").parse().expect("valid topic name");
        let config = TopicConfig { partitions: PARTITIONS, ..TopicConfig::default() };
        apply(&mut view, &Change::create_topic(name, config));
    }
    let partitions = view.partitions.len();
    let kib = resident_kib() - before;
    println!(
        "{partitions} partitions on {NODES} nodes: {kib} KiB, created in {:?}",
        start.elapsed()
    );
    let loads: Vec<usize> =
        (1..=NODES).map(|disk| view.partitions.count_held_by(DiskId(disk << 64))).collect();
    println!("partitions per node: {:?} to {:?}", loads.iter().min(), loads.iter().max());

    let mut longest = std::time::Duration::ZERO;
    let start = Instant::now();
    for round in 0..ROUNDS {
        let shared_view = view.clone();
        let round_start = Instant::now();
        apply(&mut view, &registration(1 + u128::from(round) % NODES, 2 + round));
        longest = longest.max(round_start.elapsed());
        drop(shared_view);
    }
    let mean = start.elapsed() / ROUNDS as u32;
    let label = "registration that bumps the epochs of about 1 000 partitions";
    println!("{label}: mean {mean:?}, max {longest:?}");

    let third: Vec<(DiskId, Boot)> =
        (60..=92_u128).map(|disk| (DiskId(disk << 64), Boot(1))).collect();
    let start = Instant::now();
    apply(&mut view, &Change::Fail { nodes: third, at: WallTime(1), changes: vec![] });
    println!("failure of 33 nodes: {:?}", start.elapsed());
    let start = Instant::now();
    apply(&mut view, &Change::Decommission { disk: DiskId(1 << 64), mode: Leaving::Empty });
    println!("decommission: {:?}", start.elapsed());
    let start = Instant::now();
    let snapshot = view.snapshot();
    let bytes = snapshot.len();
    let encode_time = start.elapsed();
    let start = Instant::now();
    let restored = View::restore(&snapshot).expect("a fresh snapshot decodes");
    println!(
        "snapshot: {bytes} bytes, encoded in {encode_time:?}, decoded in {:?}",
        start.elapsed()
    );
    assert_eq!(restored.version, view.version);
    let start = Instant::now();
    assert_ne!(view.fingerprint(), 0);
    println!("full digest: {:?}", start.elapsed());
    let start = Instant::now();
    assert_eq!(view.check(), Ok(()));
    println!("full invariant check: {:?}", start.elapsed());
}
