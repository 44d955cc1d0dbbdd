//! Partition metadata: authorization of ISR changes, and the minimum ISR size.

use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::{ConfigPatch, Durability, TopicConfig};
use sprawl_core::ids::*;
use sprawl_core::time::WallTime;

mod readiness;

use crate::harness::{force_retire, registration};
use crate::is_long_tier;

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/partitions.txt");

const PARTITION: PartitionId = PartitionId(1);

fn apply(view: &mut View, change: Change) {
    view.apply(ChangeIndex(view.version.0 + 3), &change);
    assert_eq!(view.check(), Ok(()), "after {change:?}");
    let restored = View::restore(&view.snapshot()).expect("snapshot restores");
    assert_eq!(restored.fingerprint(), view.fingerprint());
}

fn register(view: &mut View, disk: u128, boot: u64) {
    let info = Registration { level: 2, ..registration(DiskId(disk), Boot(boot)) };
    apply(view, Change::Register(info));
}

/// Creates a cluster of nodes 1 to `nodes` with replication enabled and a one-partition topic.
fn cluster(nodes: u128, replication: u32) -> View {
    let mut view = View::default();
    apply(&mut view, Change::Bootstrap { cluster: ClusterId(7) });
    (1..=nodes).for_each(|disk| register(&mut view, disk, 1));
    apply(&mut view, Change::Raise { level: 2 });
    let config = TopicConfig { replication, ..TopicConfig::default() };
    apply(&mut view, Change::create_topic("t".parse().expect("valid name"), config));
    view
}

fn partition_in(view: &View) -> Partition {
    Partition::clone(&view.partitions[&PARTITION])
}

fn isr(view: &View) -> Vec<DiskId> {
    partition_in(view).members().collect()
}

fn empty_change(view: &View) -> PartitionChange {
    let Partition { id, epoch, version, .. } = partition_in(view);
    let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
    PartitionChange {
        partition: id,
        epoch,
        version,
        leader: None,
        filled,
        removed,
        lost,
        placed,
        dropped,
    }
}

fn fail(view: &mut View, nodes: &[DiskId], changes: Vec<PartitionChange>) {
    let nodes = nodes.iter().map(|disk| (*disk, view.nodes[disk].boot)).collect();
    apply(view, Change::Fail { nodes, at: WallTime(5), changes });
}

fn change_isr(view: &mut View, added: &[(DiskId, u64, IsrState)], removed: &[DiskId]) {
    let Partition { id, epoch, version, leader, .. } = partition_in(view);
    let addition = |&(disk, boot, state)| IsrAddition { disk, boot: Boot(boot), state };
    let added = added.iter().map(addition).collect();
    let removed = removed.to_vec();
    let changes = vec![IsrChange { partition: id, epoch, version, added, removed }];
    let by = (leader, view.nodes[&leader].boot);
    apply(view, Change::ChangeIsr { by, changes });
}

#[test]
fn min_isr_defaults_to_half_the_replicas_rounded_up() {
    for (nodes, replication, replicas, min_isr) in
        [(1, 3, 1, 1), (2, 3, 2, 1), (3, 3, 3, 2), (5, 3, 3, 2), (4, 4, 4, 2), (9, 5, 5, 3)]
    {
        let partition = partition_in(&cluster(nodes, replication));
        assert_eq!((partition.replicas.len(), partition.min_in_sync), (replicas, min_isr));
        assert_eq!(partition.led_by(), Some(partition.replicas[0]));
    }
}

#[test]
fn topic_created_with_too_few_live_nodes_keeps_min_isr_and_is_frozen() {
    let mut view = cluster(3, 3);
    fail(&mut view, &[DiskId(2), DiskId(3)], Vec::new());
    apply(
        &mut view,
        Change::create_topic(
            "later".parse().expect("valid name"),
            TopicConfig { replication: 3, ..TopicConfig::default() },
        ),
    );
    let later = view.partitions.values().next_back().expect("topic exists");
    assert_eq!(later.leader, DiskId(1), "the live node leads");
    assert_eq!((later.in_sync.len(), later.min_in_sync, later.frozen), (3, 2, true));
}

#[test]
fn partitions_have_one_replica_below_the_replication_feature_level() {
    let mut view = View::default();
    apply(&mut view, Change::Bootstrap { cluster: ClusterId(7) });
    (1..=3).for_each(|disk| register(&mut view, disk, 1));
    let name = "t".parse().expect("valid name");
    apply(&mut view, Change::create_topic(name, TopicConfig::default()));
    assert_eq!((partition_in(&view).replicas.len(), partition_in(&view).min_in_sync), (1, 1));
    apply(&mut view, Change::Raise { level: 2 });
    assert_eq!(partition_in(&view).min_in_sync, 1, "the minimum ISR is 1 for a single replica");
}

#[test]
fn stale_partition_changes_are_ignored() {
    let mut view = cluster(3, 3);
    let [leader, second, _] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    let stale = PartitionChange { leader: Some(second), ..empty_change(&view) };
    change_isr(&mut view, &[], &[second]);
    let before = partition_in(&view);
    assert_eq!((before.in_sync.len(), before.version), (2, 2));
    apply(&mut view, Change::ChangePartitions { changes: vec![stale] });
    assert_eq!(partition_in(&view), before);
    // A change from an earlier leader epoch is ignored, even with the current version.
    let version = before.version;
    let added = vec![IsrAddition { disk: second, boot: Boot(1), state: IsrState::Whole }];
    let old = IsrChange { partition: PARTITION, epoch: Epoch(0), version, added, removed: vec![] };
    apply(&mut view, Change::ChangeIsr { by: (leader, Boot(1)), changes: vec![old.clone()] });
    let foreign = IsrChange { epoch: before.epoch, ..old };
    for by in [(second, Boot(1)), (leader, Boot(2))] {
        apply(&mut view, Change::ChangeIsr { by, changes: vec![foreign.clone()] });
    }
    assert_eq!(partition_in(&view), before, "only the leader's registered boot may change the ISR");
}

#[test]
fn isr_addition_needs_registered_boot_and_rejection_bumps_version() {
    let mut view = cluster(3, 3);
    let [_, second, third] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    change_isr(&mut view, &[], &[second]);
    let version = partition_in(&view).version;
    register(&mut view, second.0, 2);
    assert_eq!(partition_in(&view).version, version + 1, "proposals for the old boot are fenced");
    change_isr(&mut view, &[(second, 1, IsrState::Whole)], &[]);
    assert_eq!((isr(&view).len(), partition_in(&view).version), (2, version + 2));
    change_isr(&mut view, &[(DiskId(9), 1, IsrState::Whole)], &[]);
    change_isr(&mut view, &[], &[third]);
    assert_eq!(isr(&view).len(), 2, "the ISR does not shrink below its minimum of 2");
    change_isr(&mut view, &[(second, 2, IsrState::Tail)], &[third]);
    assert_eq!(partition_in(&view).member(second).map(|member| member.state), Some(IsrState::Tail));
    change_isr(&mut view, &[(second, 2, IsrState::Whole)], &[]);
    change_isr(&mut view, &[(second, 2, IsrState::Tail)], &[]);
    assert_eq!(
        partition_in(&view).member(second),
        Some(IsrMember::whole(second)),
        "a complete member stays complete"
    );
}

#[test]
fn failure_shrinks_isr_and_elects_leader_in_one_change() {
    let mut view = cluster(3, 3);
    let [first, second, third] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    let leader = Some(second);
    let removed = vec![first];
    let changes = vec![PartitionChange { leader, removed, ..empty_change(&view) }];
    fail(&mut view, &[first], changes);
    let partition = partition_in(&view);
    assert_eq!((partition.led_by(), partition.epoch), (Some(second), Epoch(2)));
    assert_eq!((isr(&view), partition.frozen), (vec![second, third], false));
    assert!(partition.replicas.contains(&first), "the replica is kept for the node's return");

    // A second failure would go below the minimum ISR. The partition freezes, and both members stay
    // electable.
    let removing = PartitionChange { removed: vec![third], ..empty_change(&view) };
    let freezing = empty_change(&view);
    let mut other = view.clone();
    fail(&mut view, &[third], vec![removing]);
    assert_eq!(partition_in(&view), partition, "a removal below the minimum ISR is ignored");
    fail(&mut other, &[third], vec![freezing]);
    let frozen = partition_in(&other);
    assert_eq!((frozen.frozen, frozen.epoch, isr(&other).len()), (true, Epoch(2), 2));
    assert!(frozen.in_sync.iter().all(IsrMember::is_electable));
    let mut revived = other.clone();
    apply(&mut revived, Change::Revive { nodes: vec![(third, Boot(1))] });
    register(&mut other, third.0, 2);
    for view in [&revived, &other] {
        assert_eq!(
            (partition_in(view).frozen, partition_in(view).version),
            (false, frozen.version + 1)
        );
    }
}

#[test]
fn frozen_partition_replaces_failed_member_in_one_change() {
    let mut view = cluster(4, 3);
    let [leader, second, third] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    let fourth = *view.nodes.keys().find(|disk| !isr(&view).contains(disk)).expect("four nodes");
    change_isr(&mut view, &[], &[third]);
    let changes = vec![PartitionChange { placed: vec![fourth], ..empty_change(&view) }];
    fail(&mut view, &[second], changes);
    assert!(partition_in(&view).frozen && view.partitions.count_held_by(fourth) == 1);
    change_isr(&mut view, &[(fourth, 1, IsrState::Tail)], &[second]);
    assert_eq!(isr(&view), [leader, fourth]);
    assert!(!partition_in(&view).frozen);
    // The leader fails. The backfilling member can neither lead nor become the only ISR member.
    let removing = PartitionChange { removed: vec![leader], ..empty_change(&view) };
    let electing = PartitionChange { leader: Some(fourth), ..empty_change(&view) };
    let before = partition_in(&view);
    fail(&mut view, &[leader], vec![removing, electing.clone()]);
    assert_eq!(partition_in(&view), before);
    // It can be elected once it is marked complete. Marking another member does not help.
    let mut filled = view.clone();
    let wrong = PartitionChange { filled: vec![leader], ..electing.clone() };
    let right = PartitionChange { filled: vec![fourth], ..electing };
    apply(&mut filled, Change::ChangePartitions { changes: vec![wrong] });
    assert_eq!(partition_in(&filled), before);
    apply(&mut filled, Change::ChangePartitions { changes: vec![right] });
    assert_eq!(partition_in(&filled).led_by(), Some(fourth));
    let changes = vec![PartitionChange { dropped: vec![second], ..empty_change(&view) }];
    apply(&mut view, Change::ChangePartitions { changes });
    assert!(partition_in(&view).frozen && !partition_in(&view).replicas.contains(&second));
}

#[test]
fn lost_member_stays_in_isr_at_minimum_size() {
    let mut view = cluster(3, 3);
    let [first, second, third] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    change_isr(&mut view, &[], &[third]);
    let changes =
        vec![PartitionChange { lost: vec![first], leader: Some(second), ..empty_change(&view) }];
    apply(&mut view, Change::ChangePartitions { changes });
    let partition = partition_in(&view);
    assert_eq!(partition.member(first).map(|member| member.is_electable()), Some(false));
    assert_eq!((partition.frozen, partition.led_by()), (true, Some(second)));
    // The leader epoch ends even if there is no successor.
    let changes = vec![PartitionChange { lost: vec![second], ..empty_change(&view) }];
    apply(&mut view, Change::ChangePartitions { changes });
    assert_eq!((partition_in(&view).led_by(), partition_in(&view).epoch), (None, Epoch(3)));
    let by = (second, Boot(1));
    let epoch = partition_in(&view).epoch;
    let version = partition_in(&view).version;
    let no_op = IsrChange { partition: PARTITION, epoch, version, added: vec![], removed: vec![] };
    apply(&mut view, Change::ChangeIsr { by, changes: vec![no_op] });
    assert_eq!(partition_in(&view).version, version, "the partition has no leader");
}

#[test]
fn min_isr_follows_joins_and_decommissions_but_not_failures() {
    let mut view = cluster(2, 3);
    assert_eq!(partition_in(&view).min_in_sync, 1);
    register(&mut view, 3, 1);
    assert_eq!(partition_in(&view).min_in_sync, 2, "the ISR already has two members");
    let [first, second] = isr(&view)[..] else { panic!("expected 2 ISR members") };
    let changes = vec![empty_change(&view)];
    fail(&mut view, &[first, second, DiskId(3)], changes);
    assert_eq!((partition_in(&view).min_in_sync, partition_in(&view).frozen), (2, true));
    force_retire(&view, DiskId(3)).into_iter().for_each(|change| apply(&mut view, change));
    assert_eq!(partition_in(&view).min_in_sync, 1);
    // The leader is retired and the other member is down, so the partition has no leader.
    force_retire(&view, first).into_iter().for_each(|change| apply(&mut view, change));
    let left = partition_in(&view);
    assert_eq!((left.led_by(), left.in_sync.len(), left.epoch), (None, 2, Epoch(2)));
    register(&mut view, second.0, 2);
    let changes =
        vec![PartitionChange { leader: Some(second), removed: vec![first], ..empty_change(&view) }];
    apply(&mut view, Change::ChangePartitions { changes });
    assert_eq!((partition_in(&view).led_by(), isr(&view)), (Some(second), vec![second]));
}

#[test]
fn node_with_last_replica_is_not_retired_unless_data_is_given_up() {
    let mut view = cluster(3, 2);
    let [first, second] = isr(&view)[..] else { panic!("expected 2 ISR members") };
    // The retirement was proposed while the ISR had two members.
    let changes = vec![PartitionChange { removed: vec![second], ..empty_change(&view) }];
    apply(&mut view, Change::ChangePartitions { changes });
    let retire = |disk| Change::Retire { disk, boot: Boot(1) };
    let name = view.nodes[&first].name.clone();
    let by = Registration { level: REPLICATION_LEVEL, name, ..registration(DiskId(9), Boot(1)) };
    let attempts = [retire(first), Change::Replace { disk: first, boot: Boot(1), by }];
    let refused = |view: &mut View| {
        attempts.iter().for_each(|change| apply(view, change.clone()));
        assert!(view.nodes.contains_key(&first), "the node has the only complete replica");
    };
    refused(&mut view);
    // Giving up does not apply to a node that is running or has come back.
    let decommission = Change::Decommission { disk: first, mode: Leaving::GivenUp };
    apply(&mut view, decommission.clone());
    refused(&mut view);
    let mut dead = view.clone();
    fail(&mut dead, &[first], vec![]);
    refused(&mut dead);
    apply(&mut dead, decommission);
    let mut revived = dead.clone();
    apply(&mut revived, Change::Revive { nodes: vec![(first, Boot(1))] });
    refused(&mut revived);
    apply(&mut dead, retire(first));
    assert!(dead.is_lost(&partition_in(&dead)));
    change_isr(&mut view, &[(second, 1, IsrState::Tail)], &[]);
    refused(&mut view);
    change_isr(&mut view, &[(second, 1, IsrState::Whole)], &[]);
    for change in attempts {
        let mut view = view.clone();
        apply(&mut view, change);
        assert!(!view.nodes.contains_key(&first) && !view.is_lost(&partition_in(&view)));
    }
}

#[test]
fn replacing_a_disk_keeps_min_isr() {
    let mut view = cluster(3, 3);
    let [first, second, third] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    let changes = vec![PartitionChange { removed: vec![third], ..empty_change(&view) }];
    apply(&mut view, Change::ChangePartitions { changes });
    assert_eq!((partition_in(&view).min_in_sync, isr(&view)), (2, vec![first, second]));
    let name = view.nodes[&second].name.clone();
    let by = Registration { level: REPLICATION_LEVEL, name, ..registration(DiskId(9), Boot(1)) };
    let replace = |boot| Change::Replace { disk: second, boot, by: by.clone() };
    let before = view.fingerprint();
    let mut other = view.clone();
    apply(&mut other, replace(Boot(2)));
    assert!(other.nodes.contains_key(&second) && !other.nodes.contains_key(&DiskId(9)));
    apply(&mut view, replace(Boot(1)));
    assert_ne!(view.fingerprint(), before);
    assert!(view.nodes.retired().contains_key(&second) && view.nodes.contains_key(&DiskId(9)));
    // One of two ISR members is lost. The other is below the minimum ISR, so the partition freezes.
    let left = partition_in(&view);
    let state = left.member(second).map(|member| member.state);
    assert_eq!((left.min_in_sync, left.frozen, state), (2, true, Some(IsrState::Lost)));
}

#[test]
fn replacing_a_decommissioning_disk_is_one_partition_change() {
    let mut view = cluster(3, 3);
    let disk = isr(&view)[1];
    apply(&mut view, Change::Decommission { disk, mode: Leaving::AtOnce });
    let before = partition_in(&view);
    let name = view.nodes[&disk].name.clone();
    let by = Registration { level: REPLICATION_LEVEL, name, ..registration(DiskId(9), Boot(1)) };
    apply(&mut view, Change::Replace { disk, boot: Boot(1), by });
    let after = partition_in(&view);
    assert_eq!((before.min_in_sync, after.min_in_sync), (1, 2));
    assert_eq!((after.version, after.member(disk)), (before.version + 1, None));
}

#[test]
fn lowering_replication_lowers_min_isr() {
    let mut view = cluster(3, 3);
    let patch = ConfigPatch { replication: Some(1), ..ConfigPatch::default() };
    let name: TopicName = "t".parse().expect("valid name");
    apply(&mut view, Change::ConfigureTopic { name, patch, reset: false });
    assert_eq!((partition_in(&view).min_in_sync, partition_in(&view).version), (1, 2));
}

/// Generates a change to the partition. `make_current` fills in its epoch and version.
fn change() -> impl Strategy<Value = Change> {
    let disk = || (1_u128..6).prop_map(DiskId);
    let disks = move || prop::collection::vec(disk(), 0..3);
    let run = move || (disk(), (1_u64..4).prop_map(Boot));
    let state = prop::sample::select(vec![
        IsrState::Whole,
        IsrState::Tail,
        IsrState::Lost,
        IsrState::Unsure,
    ]);
    let addition =
        (run(), state).prop_map(|((disk, boot), state)| IsrAddition { disk, boot, state });
    let update = (prop::option::of(disk()), disks(), disks(), disks(), disks(), disks());
    let changes = update.prop_map(|(leader, filled, removed, lost, placed, dropped)| {
        let partition = PARTITION;
        let epoch = Epoch(0);
        let version = 0;
        vec![PartitionChange {
            partition,
            epoch,
            version,
            leader,
            filled,
            removed,
            lost,
            placed,
            dropped,
        }]
    });
    let adjustment = (prop::collection::vec(addition, 0..3), disks());
    let isr_changes = adjustment.prop_map(|(added, removed)| {
        let partition = PARTITION;
        let epoch = Epoch(0);
        let version = 0;
        vec![IsrChange { partition, epoch, version, added, removed }]
    });
    let boots = move || prop::collection::vec(run(), 0..3);
    prop_oneof![
        2 => run().prop_map(|(disk, boot)| {
            Change::Register(Registration { level: 2, ..registration(disk, boot) })
        }),
        1 => run().prop_map(|(disk, boot)| Change::Retire { disk, boot }),
        1 => run().prop_map(|(disk, _)| Change::Decommission { disk, mode: Leaving::GivenUp }),
        1 => (run(), run()).prop_map(|((disk, boot), (by, next))| {
            // A new disk registers under the name of an existing node.
            let name = registration(disk, boot).name;
            Change::Replace { disk, boot, by: Registration { name, ..registration(by, next) } }
        }),
        2 => (boots(), changes.clone())
            .prop_map(|(nodes, changes)| Change::Fail { nodes, at: WallTime(1), changes }),
        1 => boots().prop_map(|nodes| Change::Revive { nodes }),
        3 => changes.prop_map(|changes| Change::ChangePartitions { changes }),
        4 => isr_changes.prop_map(|changes| {
            Change::ChangeIsr { by: (DiskId(0), Boot(0)), changes }
        }),
    ]
}

/// Sets the current epoch, version and leader, so that the change is not rejected as stale.
fn make_current(view: &View, change: &mut Change) {
    let Partition { epoch, version, leader, .. } = partition_in(view);
    match change {
        Change::Fail { changes, .. } | Change::ChangePartitions { changes } => {
            changes.iter_mut().for_each(|one| (one.epoch, one.version) = (epoch, version));
        }
        Change::ChangeIsr { by, changes } => {
            *by = (leader, view.nodes.get(&leader).map_or(Boot(0), |node| node.boot));
            changes.iter_mut().for_each(|one| (one.epoch, one.version) = (epoch, version));
        }
        _ => {}
    }
}

proptest! {
    #![proptest_config(Config {
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
        cases: if is_long_tier() { 2_000 } else { 500 },
        ..Config::default()
    })]

    #[test]
    fn isr_never_shrinks_below_minimum(
        nodes in 2_u128..6,
        changes in prop::collection::vec(change(), 0..40),
    ) {
        let mut view = cluster(nodes, 3);
        // Giving up a node takes three changes, which would rarely be generated in sequence.
        let first = view.clone();
        let steps = |change| match change {
            Change::Decommission { disk, mode: Leaving::GivenUp } if disk.0 <= nodes => {
                force_retire(&first, disk).to_vec()
            }
            change => vec![change],
        };
        for mut change in changes.into_iter().flat_map(steps) {
            make_current(&view, &mut change);
            let before = partition_in(&view);
            apply(&mut view, change.clone());
            let after = partition_in(&view);
            prop_assert!(after.epoch >= before.epoch && after.version >= before.version);
            prop_assert!(after == before || after.version == before.version + 1);
            let leaders = (before.led_by(), after.led_by());
            prop_assert!(leaders.0 == leaders.1 || after.epoch > before.epoch, "{leaders:?}");
            let live = |member: &&IsrMember| view.nodes.is_live(member);
            let shrunk = before.members().any(|disk| after.member(disk).is_none());
            if shrunk {
                let left = after.in_sync.iter().filter(live).count();
                prop_assert!(left >= after.min_in_sync as usize);
                prop_assert!(after.in_sync.iter().filter(live).any(IsrMember::is_electable));
            }
            let grown = after.members().any(|disk| before.member(disk).is_none());
            let by_leader = matches!(change, Change::ChangeIsr { .. });
            prop_assert!(!grown || by_leader);
            let is_failure = matches!(change, Change::Fail { .. } | Change::Revive { .. });
            prop_assert!(!is_failure || after.min_in_sync >= before.min_in_sync);
        }
    }
}

#[test]
fn backfilling_member_keeps_state_after_crash_with_replicated_durability() {
    let mut view = cluster(4, 3);
    let [_, second, third] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    let fourth =
        (1..=4).map(DiskId).find(|disk| !isr(&view).contains(disk)).expect("one spare node");
    change_isr(&mut view, &[], &[third]);
    let changes = vec![PartitionChange { placed: vec![fourth], ..empty_change(&view) }];
    apply(&mut view, Change::ChangePartitions { changes });
    fail(&mut view, &[second], Vec::new());
    change_isr(&mut view, &[(fourth, 1, IsrState::Tail)], &[second]);
    let patch = ConfigPatch { durability: Some(Durability::Replicated), ..ConfigPatch::default() };
    let name = partition_in(&view).topic;
    apply(&mut view, Change::ConfigureTopic { name, patch, reset: false });
    let again = registration(fourth, Boot(2));
    apply(&mut view, Change::Register(Registration { level: 2, clean: false, ..again }));
    let partition = partition_in(&view);
    assert_eq!(partition.member(fourth).map(|member| member.state), Some(IsrState::Tail));
    assert!(partition.early && !partition.frozen, "{partition:?}");
}
