//! Risks of clusters for which the numbers are known.

use std::collections::BTreeSet;

use super::*;
use crate::cluster::load::SizeReport;
use crate::cluster::metadata::{Change, single_node_view};
use crate::cluster::topic::TopicConfig;
use crate::ids::{Boot, DiskId, TopicName};
use crate::rng::SeededRng;
use crate::time::WallTime;

/// Describes nodes that take turns among the zones, with a minimum ISR of 2 and no data.
fn empty_cluster(nodes: usize, zones: usize, voters: usize) -> ClusterDescription {
    let node = |at: usize| NodeDescription {
        name: format!("n{at}"),
        zone: format!("z{}", at % zones),
        capacity: 100,
        voter: at < voters,
        up: true,
    };
    let topic =
        TopicDescription { name: "t".to_owned(), replication: 3, min_in_sync: 2, partitions: 1 };
    ClusterDescription {
        copysets_per_node: 1,
        nodes: (0..nodes).map(node).collect(),
        topics: vec![topic],
        replica_sets: Vec::new(),
    }
}

fn set(nodes: &[usize], partitions: u64) -> ReplicaSet {
    ReplicaSet { nodes: nodes.to_vec(), partitions, coordinators: 0, bytes: Some(partitions * 100) }
}

/// Describes three zones, with each node in one triple of ten partitions.
fn in_triples(nodes: usize, voters: usize) -> ClusterDescription {
    let triple = |first: usize| set(&[first, first + 1, first + 2], 10);
    let replica_sets = (0..nodes).step_by(3).map(triple).collect();
    ClusterDescription { replica_sets, ..empty_cluster(nodes, 3, voters) }
}

#[track_caller]
fn assert_close(actual: f64, expected: f64, relative_error: f64) {
    assert!((actual - expected).abs() <= expected * relative_error, "{actual} is not {expected}");
}

#[test]
fn replicas_in_three_zones_survive_a_zone_but_not_every_third() {
    let mut cluster = empty_cluster(9, 3, 7);
    let coordinator = ReplicaSet { coordinators: 1, ..set(&[0, 4, 8], 1) };
    cluster.replica_sets = vec![set(&[0, 1, 2], 2), set(&[3, 4, 5], 6), coordinator];
    assert_eq!(cluster.usual_failures(), [Failure::Zone, Failure::Third]);
    assert_eq!(cluster.partition_count(), 9);
    assert!(cluster.risk(Failure::Zone).is_zero());
    assert!(cluster.risk(Failure::Nodes(2)).is_zero());
    let expected = Risk {
        failed_nodes: 3,
        any_partition_lost: 3.0 / 84.0,
        any_coordinator_lost: 1.0 / 84.0,
        mean_lost_partitions: 3.0,
        worst_lost_partitions: 6,
        mean_lost_bytes: Some(300),
        worst_lost_bytes: Some(600),
        ..Risk::default()
    };
    assert_eq!(cluster.risk(Failure::Third), expected);
}

#[test]
fn one_of_two_zones_holds_the_majority() {
    let mut cluster = empty_cluster(9, 2, 7);
    cluster.topics[0].min_in_sync = 5;
    cluster.replica_sets = vec![set(&[0, 1], 1), set(&[1, 3], 4)];
    let risk = cluster.risk(Failure::Zone);
    assert_eq!((risk.quorum_lost, risk.too_few_nodes, risk.any_partition_lost), (0.5, 0.5, 0.5));
    assert_eq!((risk.failed_nodes, risk.worst_lost_partitions), (5, 4));
}

#[test]
fn sample_is_close_to_the_true_figures_and_repeatable() {
    let cluster = in_triples(99, 11);
    let third = cluster.risk(Failure::Third);
    assert!(third.sampled);
    // By inclusion and exclusion over the 33 triples, of which 1.147_907 fail on average.
    assert_close(third.any_partition_lost, 0.732_964, 0.02);
    assert_close(third.mean_lost_partitions, 11.479_07 / 0.732_964, 0.02);
    assert_close(third.quorum_lost, 0.108_699_061, 1e-6);
    assert!((40..=110).contains(&third.worst_lost_partitions), "{third:?}");
    assert_eq!(cluster.risk(Failure::Third), third);
}

#[test]
fn rare_loss_has_its_chance_and_an_impossible_one_has_none() {
    let mut cluster = empty_cluster(1_000, 3, 11);
    cluster.replica_sets = vec![ReplicaSet { coordinators: 1, ..set(&[1, 20, 300, 400, 999], 7) }];
    let risk = cluster.risk(Failure::Nodes(5));
    assert_close(risk.any_partition_lost, 1.0 / 8_250_291_250_200.0, 1e-9);
    assert_close(risk.any_coordinator_lost, risk.any_partition_lost, 1e-9);
    assert_eq!((risk.mean_lost_partitions, risk.worst_lost_partitions), (7.0, 7));
    assert!(cluster.risk(Failure::Nodes(4)).is_zero());
    assert!(cluster.risk(Failure::Nodes(6)).quorum_lost > 0.0);
}

#[test]
fn scattered_partitions_are_almost_surely_lost_with_a_third() {
    let mut cluster = empty_cluster(999, 3, 11);
    let mut rng = SeededRng::new(1);
    for _ in 0..100_000 {
        let nodes = [0, 1, 2].map(|zone: usize| rng.below(333) * 3 + zone);
        cluster.replica_sets.push(set(&nodes, 1));
    }
    let risk = cluster.risk(Failure::Third);
    assert_close(risk.any_partition_lost, 1.0, 0.02);
    assert_close(risk.mean_lost_partitions, 3_681.5, 0.02);
    assert!(cluster.risk(Failure::Zone).is_zero());
}

#[test]
fn nodes_that_are_down_count_as_lost() {
    let mut cluster = in_triples(9, 7);
    cluster.nodes[0].up = false;
    cluster.nodes[1].up = false;
    let one = cluster.risk(Failure::Nodes(1));
    assert_eq!((one.any_partition_lost, one.quorum_lost), (1.0 / 7.0, 0.0));
    assert_close(cluster.risk(Failure::Nodes(2)).quorum_lost, 10.0 / 21.0, 1e-9);

    cluster.nodes[2].up = false;
    let none = cluster.risk(Failure::Nodes(0));
    assert_eq!((none.any_partition_lost, none.worst_lost_partitions), (1.0, 10));

    cluster.nodes.iter_mut().for_each(|node| node.up = false);
    for failure in [Failure::Zone, Failure::Third, Failure::Nodes(usize::MAX)] {
        let risk = cluster.risk(failure);
        assert_eq!((risk.any_partition_lost, risk.quorum_lost), (1.0, 1.0));
        assert_eq!((risk.failed_nodes, risk.worst_lost_partitions), (0, 30));
    }
}

#[test]
fn bytes_are_unknown_unless_every_set_has_them() {
    let mut cluster = in_triples(9, 7);
    cluster.replica_sets[1].bytes = None;
    let risk = cluster.risk(Failure::Third);
    assert_eq!((risk.mean_lost_bytes, risk.worst_lost_bytes), (None, None));
}

#[test]
fn loss_of_partitions_too_small_to_report_has_an_unknown_size() {
    let mut cluster = in_triples(9, 7);
    cluster.replica_sets.iter_mut().for_each(|set| set.bytes = Some(0));
    let risk = cluster.risk(Failure::Third);
    assert_eq!((risk.mean_lost_bytes, risk.worst_lost_bytes), (None, None));
    assert_eq!(cluster.risk(Failure::Zone).worst_lost_bytes, Some(0));
}

#[test]
fn stranded_partition_has_no_leader_and_an_unknown_size() {
    let mut view = single_node_view();
    let name = TopicName::parse_any("orders").expect("a valid name");
    let config = TopicConfig { partitions: 3, ..TopicConfig::default() };
    view.apply(view.version.next(), &Change::create_topic(name, config));
    assert!(view.partitions.values().all(|one| view.live_leader(one) == Some(DiskId(1))));
    assert_eq!(ClusterDescription::of(&view, &BTreeSet::new(), None).stranded_count(), 0);

    let nodes = vec![(DiskId(1), Boot(1))];
    view.apply(view.version.next(), &Change::Fail { nodes, at: WallTime(1), changes: Vec::new() });
    assert!(view.partitions.values().all(|one| view.live_leader(one).is_none()));
    let sizes = SizeReport::new(Vec::new(), false);
    let cluster = ClusterDescription::of(&view, &BTreeSet::new(), Some(&sizes));
    assert_eq!(cluster.stranded_count(), 3);
    assert_eq!(cluster.replica_sets[0].bytes, None);
}

#[test]
fn contradictory_description_is_reported_and_causes_no_panic() {
    let mut cluster = in_triples(9, 7);
    assert_eq!(cluster.validate(), Ok(()));
    cluster.replica_sets[2].coordinators = 11;
    assert_eq!(cluster.validate(), Err(DescriptionError::Coordinators(2)));
    cluster.replica_sets[1].nodes = vec![4, 4, 9];
    assert_eq!(cluster.validate(), Err(DescriptionError::UnknownNode(1)));
    assert!(!cluster.risk(Failure::Third).is_zero());
    assert!(ClusterDescription::default().risk(Failure::Third).is_zero());
}

#[test]
fn view_is_described_by_its_distinct_sets() {
    let mut view = single_node_view();
    for (name, partitions) in [("orders", 3), ("_sys.groups", 2)] {
        let name = TopicName::parse_any(name).expect("a valid name");
        let config = TopicConfig { partitions, ..TopicConfig::default() };
        view.apply(view.version.next(), &Change::create_topic(name, config));
    }
    let voters = BTreeSet::from([view.nodes.get(&DiskId(1)).expect("the node").id]);
    let sizes = SizeReport::new(view.partitions.keys().map(|id| (*id, 100_u64)), false);
    let cluster = ClusterDescription::of(&view, &voters, Some(&sizes));
    assert_eq!(cluster.replica_sets, [ReplicaSet { coordinators: 2, ..set(&[0], 5) }]);
    assert_eq!(cluster.topics.len(), 2);
    assert_eq!(cluster.usual_failures(), [Failure::Third]);
    let risk = cluster.risk(Failure::Third);
    assert_eq!((risk.any_coordinator_lost, risk.quorum_lost), (1.0, 1.0));

    let json = serde_json::to_string(&cluster).expect("a description is JSON");
    assert_eq!(serde_json::from_str::<ClusterDescription>(&json).expect("valid JSON"), cluster);
}
