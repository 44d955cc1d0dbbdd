//! The metadata state machine: the effect of each node change, and the changes that it rejects.

use std::net::SocketAddr;

use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::cluster::metadata::{
    Change, FEATURE_LEVEL, Fingerprint, IsrState, Leaving, Partition, Registration,
    RegistrationError, View,
};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;
use sprawl_core::testing::placement_checker::PlacementChecker;
use sprawl_core::time::WallTime;

use crate::harness::{force_retire, registration};

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/metadata.txt");

fn config() -> Config {
    let persistence = FileFailurePersistence::Direct(REGRESSIONS);
    Config { failure_persistence: Some(Box::new(persistence)), ..Config::default() }
}

/// Creates a cluster of nodes 1 to `count`. Change indexes have gaps, as in a Raft log.
fn cluster(count: u128) -> View {
    let mut view = View::default();
    apply(&mut view, Change::Bootstrap { cluster: ClusterId(7) });
    for disk in 1..=count {
        apply(&mut view, Change::Register(registration(DiskId(disk), Boot(1))));
    }
    assert_eq!(view.nodes.len() as u128, count);
    view
}

fn apply(view: &mut View, change: Change) {
    view.apply(ChangeIndex(view.version.0 + 3), &change);
    assert_eq!(view.check(), Ok(()), "after {change:?}");
}

fn create(view: &mut View, topic: &str, partitions: u32) {
    let config = TopicConfig { partitions, ..TopicConfig::default() };
    apply(view, Change::create_topic(topic.parse().expect("valid name"), config));
}

#[test]
fn first_node_has_id_zero_and_others_their_change_index() {
    let view = cluster(3);
    let ids: Vec<u64> = (1..=3).map(|disk| view.nodes[&DiskId(disk)].id.0).collect();
    assert_eq!(ids, [0, 9, 12]);
    assert_eq!(view.nodes.disk_of(NodeId(9)), Some(DiskId(2)));
    let mut later = view.clone();
    apply(&mut later, Change::Register(registration(DiskId(2), Boot(4))));
    assert_eq!(later.nodes[&DiskId(2)].id, NodeId(9), "a restart keeps the id");
}

#[test]
fn stale_deletion_does_not_remove_recreated_topic_or_subscription() {
    let mut view = cluster(1);
    let id: SubscriptionId = "s".parse().expect("valid name");
    let subscribe = || {
        let id = id.clone();
        let topics = vec!["t".parse::<TopicPattern>().expect("valid pattern")];
        Change::Subscribe {
            id,
            topics,
            from: StartFrom::Latest,
            delivery: Box::default(),
            at: WallTime(1),
            group: None,
            creatable: None,
        }
    };
    apply(&mut view, subscribe());
    let topic: TopicName = "t".parse().expect("valid name");
    let removals =
        [view.deletion(&topic, None), view.subscriptions.unsubscription(&id, None, None)];
    let removals = removals.map(Option::unwrap);
    removals.iter().for_each(|removal| apply(&mut view, removal.clone()));
    assert!(view.topics.is_empty() && view.subscriptions.is_empty());
    apply(&mut view, subscribe());
    removals.iter().for_each(|removal| apply(&mut view, removal.clone()));
    assert!(view.topics.contains_key(&topic) && view.subscriptions.contains_key(&id));
}

#[test]
fn unsafe_recovery_skips_epochs_and_ids_that_lost_nodes_may_have_used() {
    let mut view = cluster(3);
    create(&mut view, "t", 2);
    let last = view.partitions.last_id();
    let before = view.partitions.clone();
    apply(&mut view, Change::ForceRecovery { lost: vec![DiskId(3)] });
    assert!(view.nodes.retired().contains_key(&DiskId(3)), "retired regardless of its replicas");
    for (id, partition) in view.partitions.iter() {
        // Partitions led by the lost node advance one epoch past the start of the new epoch range.
        let base_epoch = partition.epoch.line();
        assert!(base_epoch > before[id].epoch);
        assert_eq!(partition.epoch.0 - base_epoch.0, u64::from(before[id].leader == DiskId(3)));
    }
    create(&mut view, "later", 1);
    let created = view.partitions.last_id();
    assert!(created.0 > last.0 + 1_000_000 && view.partitions.contains_key(&created));
    assert!(
        view.partitions.spares(last.next())
            && !view.partitions.spares(last)
            && !view.partitions.spares(created)
    );
    assert_eq!(View::restore(&view.snapshot()).map(|view| view.partitions.successions()), Ok(1));
}

#[test]
fn only_lost_partitions_are_recreated_from_the_archive() {
    let mut view = cluster(3);
    let config = TopicConfig { partitions: 2, replication: 1, ..TopicConfig::default() };
    let topic: TopicName = "t".parse().expect("valid name");
    apply(&mut view, Change::create_topic(topic.clone(), config));
    let both: Vec<PartitionId> = view.partitions.keys().copied().collect();
    let lost = view.partitions[&both[0]].leader;
    assert_ne!(lost, view.partitions[&both[1]].leader);
    let home = RemotePartition { cluster: ClusterId(7), partition: both[0] };
    let origin = Origin { home, epoch: Epoch(9), index: EntryIndex(5) };
    let regain = || {
        let partitions = both.iter().map(|id| (*id, Some(origin))).collect();
        Change::ReplaceLostPartitions { topic: topic.clone(), partitions }
    };
    apply(&mut view, regain());
    assert!(view.partitions.keys().copied().eq(both.iter().copied()), "no partition is lost");
    let mut backfilling = Partition::clone(&view.partitions[&both[1]]);
    backfilling.in_sync[0].state = IsrState::Tail;
    assert!(view.is_lost(&backfilling), "the only replica is incomplete");
    backfilling.replicas.push(lost);
    assert!(!view.is_lost(&backfilling), "another replica exists");
    force_retire(&view, lost).into_iter().for_each(|change| apply(&mut view, change));
    assert!(view.is_lost(&backfilling), "the other replica is gone");
    apply(&mut view, regain());
    let now: Vec<PartitionId> =
        view.topics[&topic].partitions.iter().map(|range| range.partition).collect();
    assert!(now[0] > both[1] && now[1] == both[1] && !view.partitions.contains_key(&both[0]));
    let recreated = &view.partitions[&now[0]];
    assert_eq!((recreated.origin, recreated.epoch, recreated.number), (Some(origin), Epoch(10), 0));
    assert!(
        view.partitions.spares(both[0]) && view.partitions.has_deleted(both[0]),
        "the old partition's objects are kept"
    );
    assert_eq!(
        (view.partitions.heir(both[0]), view.partitions.is_heir(now[0])),
        (Some(now[0]), true)
    );
    let mut view = View::restore(&view.snapshot()).expect("snapshot restores");
    let removal = view.deletion(&topic, None).expect("topic exists");
    apply(&mut view, removal);
    assert!(!view.partitions.spares(both[0]), "the objects are no longer referenced");
}

#[test]
fn invalid_registration_is_rejected() {
    let mut view = cluster(2);
    create(&mut view, "t", 4);
    force_retire(&view, DiskId(1)).into_iter().for_each(|change| apply(&mut view, change));
    let fresh = registration(DiskId(5), Boot(1));
    let cases: [(Registration, RegistrationError); 6] = [
        (registration(DiskId(1), Boot(9)), RegistrationError::Retired),
        (registration(DiskId(2), Boot(1)), RegistrationError::Boot(Boot(1))),
        (
            Registration { name: "node-2".to_owned(), ..fresh.clone() },
            RegistrationError::Name(DiskId(2)),
        ),
        (Registration { capacity: 0, ..fresh.clone() }, RegistrationError::Range),
        (Registration { zone: "z".repeat(250), ..fresh.clone() }, RegistrationError::Range),
        (Registration { name: String::new(), ..fresh.clone() }, RegistrationError::Range),
    ];
    for (info, reason) in cases {
        assert_eq!(view.unfit(&info), Some(reason));
        let before = view.clone();
        apply(&mut view, Change::Register(info));
        assert_eq!((&view.nodes, &view.partitions), (&before.nodes, &before.partitions));
    }
    assert_eq!(View::default().unfit(&fresh), Some(RegistrationError::Unfounded));
    apply(&mut view, Change::Raise { level: 1 });
    let old = Registration { level: 0, ..fresh.clone() };
    assert_eq!(view.unfit(&old), Some(RegistrationError::Level(1)));
    // The retired node's name is free.
    assert_eq!(view.unfit(&Registration { name: "node-1".to_owned(), ..fresh }), None);
}

#[test]
fn failure_applies_to_one_boot_and_a_restart_clears_it() {
    let mut view = cluster(3);
    let at = WallTime(5);
    let nodes = vec![(DiskId(1), Boot(1)), (DiskId(2), Boot(2)), (DiskId(9), Boot(1))];
    apply(&mut view, Change::Fail { nodes, at, changes: vec![] });
    let down = |view: &View| -> Vec<DiskId> {
        let down = view.nodes.iter().filter(|(_, node)| node.down.is_some());
        down.map(|(disk, _)| *disk).collect()
    };
    assert_eq!(down(&view), [DiskId(1)], "node 2 has another boot, and node 9 does not exist");
    create(&mut view, "t", 20);
    assert_eq!(
        view.partitions.count_held_by(DiskId(1)),
        0,
        "nothing is placed on a node that is down"
    );
    let mut revived = view.clone();
    apply(&mut revived, Change::Revive { nodes: vec![(DiskId(1), Boot(1))] });
    apply(&mut view, Change::Register(registration(DiskId(1), Boot(2))));
    assert_eq!((down(&revived), down(&view)), (vec![], vec![]));
}

#[test]
fn restart_bumps_leader_epochs_without_moving_leaders() {
    let mut view = cluster(3);
    create(&mut view, "t", 30);
    let before = view.clone();
    apply(&mut view, Change::Register(registration(DiskId(2), Boot(2))));
    assert!(view.partitions.count_held_by(DiskId(2)) > 5);
    for (id, partition) in view.partitions.iter() {
        let old = &before.partitions[id];
        assert_eq!(partition.leader, old.leader);
        let raised = u64::from(partition.leader == DiskId(2));
        assert_eq!(partition.epoch.0, old.epoch.0 + raised);
    }
}

#[test]
fn last_remaining_node_cannot_be_decommissioned() {
    let mut view = cluster(2);
    let leave = |disk| Change::Decommission { disk: DiskId(disk), mode: Leaving::Empty };
    apply(&mut view, leave(1));
    apply(&mut view, leave(2));
    let leaving: Vec<bool> = view.nodes.values().map(|node| node.leaving.is_some()).collect();
    assert_eq!(leaving, [true, false]);
    apply(&mut view, Change::Retire { disk: DiskId(1), boot: Boot(2) });
    assert_eq!(view.nodes.len(), 2, "the change names another boot");
    apply(&mut view, Change::Retire { disk: DiskId(1), boot: Boot(1) });
    apply(&mut view, Change::Retire { disk: DiskId(2), boot: Boot(1) });
    assert_eq!((view.nodes.len(), view.nodes.retired().len()), (1, 1));
}

#[test]
fn feature_level_is_raised_only_when_all_nodes_support_it() {
    let mut view = cluster(2);
    let info = Registration { level: FEATURE_LEVEL + 1, ..registration(DiskId(1), Boot(2)) };
    apply(&mut view, Change::Register(info));
    let old = Registration { level: 1, ..registration(DiskId(2), Boot(2)) };
    apply(&mut view, Change::Register(old));
    apply(&mut view, Change::Raise { level: 2 });
    assert_eq!(view.level, 0);
    let info = Registration { level: 2, ..registration(DiskId(2), Boot(3)) };
    apply(&mut view, Change::Register(info));
    apply(&mut view, Change::Raise { level: 2 });
    assert_eq!(view.level, 2);
    apply(&mut view, Change::Raise { level: 1 });
    assert_eq!(view.level, 2, "the level never decreases");
}

/// Generates changes of all kinds. Many are invalid in the state that they are applied to.
fn change() -> impl Strategy<Value = Change> {
    let disk = || (1_u128..6).prop_map(DiskId);
    let run = move || (disk(), (1_u64..5).prop_map(Boot));
    let topic = || "[a-d]".prop_map(|name| name.parse::<TopicName>().expect("valid name"));
    let subscription = || "[s-u]".prop_map(|id| id.parse::<SubscriptionId>().expect("valid name"));
    let patterns = prop_oneof![Just("a"), Just("b"), Just("*"), Just("z.>")]
        .prop_map(|text| vec![text.parse::<TopicPattern>().expect("valid pattern")]);
    let how = prop_oneof![Just(Leaving::Empty), Just(Leaving::AtOnce), Just(Leaving::GivenUp)];
    prop_oneof![
        3 => (run(), 1_u16..4, 0_u32..3, 0_u8..3).prop_map(|((disk, boot), name, level, zone)| {
            let mut info = registration(disk, boot);
            info.http = SocketAddr::from(([10, 0, 0, 1], name));
            info.name = format!("n{name}");
            info.level = level;
            info.zone = format!("{zone}");
            Change::Register(info)
        }),
        1 => run().prop_map(|(disk, boot)| Change::Retire { disk, boot }),
        1 => (disk(), how).prop_map(|(disk, how)| Change::Decommission { disk, mode: how }),
        1 => prop::collection::vec(run(), 0..4)
            .prop_map(|nodes| Change::Fail { nodes, at: WallTime(1), changes: vec![] }),
        1 => prop::collection::vec(run(), 0..4).prop_map(|nodes| Change::Revive { nodes }),
        1 => (prop::collection::vec(run(), 0..4), any::<bool>())
            .prop_map(|(nodes, is_full)| Change::SetDiskFull { nodes, is_full }),
        1 => (0_u32..4).prop_map(|level| Change::Raise { level }),
        2 => (topic(), 1_u32..9).prop_map(|(name, partitions)| {
            let config = TopicConfig { partitions, ..TopicConfig::default() };
            Change::create_topic(name, config)
        }),
        1 => topic().prop_map(|name| {
            Change::DeleteTopic { name, first: PartitionId(0), requester: None }
        }),
        1 => (subscription(), patterns).prop_map(|(id, topics)| {
            let from = StartFrom::Latest;
            let at = WallTime(1);
            let delivery = Box::default();
            Change::Subscribe { id, topics, from, delivery, at, group: None, creatable: None }
        }),
        1 => subscription().prop_map(|id| {
            let created = ChangeIndex(0);
            Change::Unsubscribe { id, created, unused_since: None, requester: None }
        }),
        1 => prop::collection::vec(disk(), 0..2).prop_map(|lost| Change::ForceRecovery { lost }),
        1 => (topic(), 1_u64..9).prop_map(|(topic, first)| {
            let home = RemotePartition { cluster: ClusterId(1), partition: PartitionId(first) };
            let origin = Origin { home, epoch: Epoch(1 << 30), index: EntryIndex(5) };
            let partitions = [(PartitionId(first), Some(origin)), (PartitionId(first + 1), None)];
            Change::ReplaceLostPartitions { topic, partitions: partitions.to_vec() }
        }),
    ]
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn every_change_applies_or_does_nothing(changes in prop::collection::vec(change(), 0..60)) {
        let mut view = View::default();
        let mut other = View::default();
        let mut watch = PlacementChecker::default();
        let mut fingerprint = Fingerprint::default();
        apply(&mut view, Change::Bootstrap { cluster: ClusterId(1) });
        other.apply(view.version, &Change::Bootstrap { cluster: ClusterId(1) });
        for change in changes {
            let before = view.clone();
            // About half of the deletions target the current object. The rest are stale.
            let current = match &change {
                Change::DeleteTopic { name, .. } => view.deletion(name, None),
                Change::Unsubscribe { id, .. } => view.subscriptions.unsubscription(id, None, None),
                _ => None,
            };
            let change = current.filter(|_| view.version.0 % 2 == 0).unwrap_or(change);
            apply(&mut view, change.clone());
            other.apply(view.version, &change);
            prop_assert_eq!(fingerprint.of(&view), other.fingerprint());
            prop_assert_eq!(watch.shown(&view), Ok(()));
            for (disk, retired) in before.nodes.retired() {
                let now = view.nodes.retired().get(disk);
                prop_assert_eq!(Some(retired), now, "retirement is permanent");
            }
            for (disk, node) in before.nodes.iter() {
                let now = view.nodes.get(disk);
                prop_assert!(now.is_none_or(|now| now.id == node.id && now.boot >= node.boot));
                prop_assert!(now.is_some() || view.nodes.retired().contains_key(disk));
            }
            for (id, partition) in before.partitions.iter() {
                let now = view.partitions.get(id);
                prop_assert!(now.is_none_or(|now| now.leader == partition.leader));
                prop_assert!(now.is_none_or(|now| now.epoch >= partition.epoch));
            }
            prop_assert!(view.level >= before.level);
        }
    }
}
