//! The readiness of a started node.

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::readiness::Readiness;

use super::*;

fn all_vote(view: &View) -> RaftStatus {
    RaftStatus { voters: view.nodes.values().map(|one| one.id).collect(), ..RaftStatus::default() }
}

fn readiness(view: &View, disk: DiskId) -> Readiness {
    Readiness::of(disk, view, &all_vote(view))
}

#[test]
fn restarted_node_waits_for_its_own_replica_only() {
    let mut view = cluster(3, 3);
    (1..=3).for_each(|disk| register(&mut view, disk, 2));
    let [_, behind, other] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    change_isr(&mut view, &[], &[behind]);
    assert_eq!(readiness(&view, behind), Readiness::Copying(1));
    assert_eq!(readiness(&view, other), Readiness::Complete);
    change_isr(&mut view, &[(behind, 2, IsrState::Tail)], &[]);
    assert_eq!(readiness(&view, behind), Readiness::Copying(1));
    change_isr(&mut view, &[(behind, 2, IsrState::Whole)], &[]);
    assert_eq!(readiness(&view, behind), Readiness::Complete);
}

#[test]
fn new_node_waits_for_a_replica_that_is_unplaced_or_goes_elsewhere() {
    let mut view = cluster(2, 3);
    (3..=4).for_each(|disk| register(&mut view, disk, 1));
    assert_eq!(readiness(&view, DiskId(4)), Readiness::Copying(1));
    let placement = PartitionChange { placed: vec![DiskId(3)], ..empty_change(&view) };
    apply(&mut view, Change::ChangePartitions { changes: vec![placement] });
    assert_eq!(readiness(&view, DiskId(4)), Readiness::Copying(1));
    change_isr(&mut view, &[(DiskId(3), 1, IsrState::Whole)], &[]);
    assert_eq!(readiness(&view, DiskId(4)), Readiness::Complete);
}

#[test]
fn node_does_not_wait_for_nodes_that_are_down() {
    let mut view = cluster(3, 3);
    let [leader, second, third] = isr(&view)[..] else { panic!("expected 3 ISR members") };
    let mut one_down = view.clone();
    fail(&mut one_down, &[third], Vec::new());
    assert_eq!(readiness(&one_down, second), Readiness::Complete);
    change_isr(&mut view, &[], &[second]);
    fail(&mut view, &[leader, third], Vec::new());
    assert_eq!(readiness(&view, second), Readiness::SourcesDown);
}

#[test]
fn node_waits_until_a_new_voter_is_decided() {
    let mut view = cluster(3, 3);
    let raft = RaftStatus { undecided: [view.nodes[&DiskId(3)].id].into(), ..all_vote(&view) };
    assert_eq!(Readiness::of(DiskId(3), &view, &raft), Readiness::AwaitingVoters);
    fail(&mut view, &[DiskId(2)], Vec::new());
    assert_eq!(Readiness::of(DiskId(3), &view, &raft), Readiness::Complete);
}
