//! Nodes that can connect to their peers, but accept no connections.

use crate::harness::cluster::controls::ControlCluster;

#[test]
fn only_the_unreachable_node_fails_whatever_its_role() {
    for (count, at) in [(2, 1), (3, 0), (3, 1), (5, 0), (5, 1), (5, 2), (5, 3), (5, 4), (9, 0)] {
        let mut cluster = ControlCluster::formed(count, 1, 0);
        let disk = cluster.nodes[at].registration.disk.0;
        cluster.unreachable = Some(at);
        cluster.advance_millis(3_000);
        assert_eq!(cluster.down(), [disk], "of {count} nodes");
        assert_ne!(cluster.env.leader, Some(at));
        let term = cluster.env.term;
        cluster.advance_millis(10_000);
        assert_eq!(cluster.down(), [disk], "its heartbeats do not revive it");
        cluster.unreachable = None;
        cluster.advance_millis(2_000);
        assert_eq!((cluster.down(), cluster.fail_changes(), cluster.env.term), (vec![], 1, term));
    }
}

#[test]
fn briefly_unreachable_controller_changes_nothing() {
    let mut cluster = ControlCluster::formed(3, 1, 0);
    let term = cluster.env.term;
    for _ in 0..5 {
        cluster.unreachable = cluster.env.leader;
        cluster.advance_millis(1_000);
        cluster.unreachable = None;
        cluster.advance_millis(1_000);
    }
    assert_eq!((cluster.fail_changes(), cluster.env.term), (0, term));
}

#[test]
fn controller_that_becomes_reachable_again_fails_no_peer() {
    for millis in (1_200..2_200).step_by(70) {
        let mut cluster = ControlCluster::formed(3, millis, 0);
        cluster.unreachable = Some(0);
        cluster.advance_millis(millis);
        cluster.unreachable = None;
        for _ in 0..20 {
            cluster.advance_millis(100);
            assert!(cluster.down().iter().all(|disk| *disk == 1), "after {millis} ms");
        }
    }
}

#[test]
fn unreachable_voter_is_replaced() {
    let mut cluster = ControlCluster::formed(5, 1, 0);
    let id = cluster.nodes[0].node.expect("node has joined");
    cluster.unreachable = Some(0);
    cluster.advance_millis(34_000);
    assert!(
        !cluster.env.voters.contains(&id) && cluster.env.voters.len() == 3,
        "{:?}",
        cluster.env.voters
    );
}
