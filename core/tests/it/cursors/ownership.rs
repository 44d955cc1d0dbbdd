//! Partition owners and handoffs (rules N6 to N8).

use sprawl_core::error::GroupError;

use super::*;
use crate::tiering;

#[test]
fn only_the_owner_pulls_and_settles() {
    let mut it = Fixture::group("ab");
    assert_eq!(it.pull(B), []);
    let leased = it.pull(A);
    assert_eq!(attempts(&leased), [(0, 1), (1, 1)]);
    for settlement in [ACK, NACK, Settlement::Extend { by: None }, Settlement::Release] {
        assert_eq!(it.settle(B, &leased, settlement), 0, "{settlement:?}");
    }
    assert_eq!(it.settle(A, &leased, ACK), 2);
}

#[test]
fn group_id_and_member_id_are_not_interchangeable() {
    let requests = |subscription: SubscriptionId| {
        let pull = Request::pull(subscription.clone(), 1, Duration::ZERO);
        [pull, Request::Settle { subscription, tokens: Vec::new(), settlement: ACK }]
    };
    let mut group = Fixture::group("a");
    let mut plain = Fixture::plain("a", usize::MAX);
    for request in requests(consumer(None)) {
        let error = Refused::Group(GroupError::IsAGroup(subscription()));
        assert_eq!(position_of(group.call(request)), Err(error));
    }
    let error = Refused::Group(GroupError::NotAGroup(subscription()));
    for request in requests(consumer(A)) {
        assert_eq!(position_of(plain.call(request)), Err(error.clone()));
    }
    assert_eq!(plain.try_run(assignment(1, A, Handoff::Drain)), Err(error));
}

#[test]
fn new_owner_starts_when_the_previous_one_has_settled() {
    let mut it = Fixture::group("ab");
    let leased = it.pull(A);
    let waiting = it.start_pull(B, 30 * SECOND);
    let draining = it.run(assignment(2, B, Handoff::Drain));
    assert_eq!(
        (draining.owner, draining.generation, draining.in_flight),
        (Some(A), Generation(2), 2)
    );
    it.publish("c");
    assert_eq!(it.pull(A), []);
    assert_eq!(it.settle(A, &leased, Settlement::Extend { by: None }), 0);
    assert_eq!(it.settle(A, &leased[..1], ACK), 1);
    it.advance(SECOND);
    assert!(!it.node.responses.contains_key(&waiting));

    assert_eq!(it.settle(A, &leased[1..], ACK), 1);
    it.node.advance(Duration::ZERO);
    assert!(!it.node.responses.contains_key(&waiting), "the handoff is not committed");
    it.node.sync();
    assert_eq!(attempts(&it.pulled(waiting)), [(2, 1)]);
    assert_eq!(it.run(CursorAction::Read).owner, Some(B));
}

#[test]
fn drain_ends_when_the_leases_expire() {
    let mut it = Fixture::group("a");
    let leased = it.pull(A);
    it.run(assignment(2, B, Handoff::Drain));
    it.advance(ACK_WAIT);
    assert_eq!(attempts(&it.pull(B)), [(0, 2)]);
    assert_eq!(it.settle(A, &leased, ACK), 0);
    assert_eq!(it.settle(B, &leased, ACK), 0, "the token is of an earlier epoch");
}

#[test]
fn only_an_expired_owner_costs_an_attempt() {
    for (handoff, attempt) in [(Handoff::Release, 1), (Handoff::Expire, 2)] {
        let mut it = Fixture::group("abc");
        let leased = it.pull(A);
        assert_eq!(it.settle(A, &leased[..1], ACK), 1);
        it.run(assignment(2, B, Handoff::Drain));
        assert_eq!(it.run(assignment(2, B, handoff)).owner, Some(B));
        assert_eq!(attempts(&it.pull(B)), [(1, attempt), (2, attempt)]);
    }
}

#[test]
fn owner_that_keeps_the_partition_keeps_its_leases() {
    let mut it = Fixture::group("ab");
    let first = it.pull_after(A, 1, &[]);
    it.run(assignment(2, B, Handoff::Drain));
    it.send(assignment(3, A, Handoff::Release));
    assert_eq!(offsets(&it.pull(A)), [1], "the owner does not wait for the commit");
    assert_eq!(it.settle(A, &first, ACK), 1);
}

#[test]
fn old_or_repeated_assignment_writes_nothing() {
    let mut it = Fixture::group("a");
    it.run(assignment(5, B, Handoff::Drain));
    let entries = it.log_entries();
    for action in [assignment(4, A, Handoff::Expire), assignment(5, B, Handoff::Drain)] {
        let position = it.run(action);
        assert_eq!((position.generation, position.owner), (Generation(5), Some(B)));
    }
    assert_eq!(it.log_entries(), entries);
}

#[test]
fn empty_group_serves_nobody() {
    let mut it = Fixture::group("a");
    let leased = it.pull(A);
    it.run(CursorAction::Assign {
        generation: Generation(2),
        owner: None,
        handoff: Handoff::Release,
    });
    assert_eq!((it.pull(A), it.settle(A, &leased, ACK)), (vec![], 0));
}

#[test]
fn crash_in_any_phase_of_a_handoff_leaves_one_owner() {
    for steps in 0..5 {
        let mut it = Fixture::group("ab");
        let leased = it.pull_after(A, 1, &[]);
        it.send(assignment(2, B, Handoff::Drain));
        if steps > 0 {
            it.node.sync();
        }
        if steps > 1 {
            it.settle(A, &leased, ACK);
            it.node.advance(Duration::ZERO);
        }
        (2..steps).for_each(|_| it.node.sync_one());
        it.crash();
        it.advance(Duration::ZERO);
        let (owner, other) = if steps == 0 { (A, B) } else { (B, A) };
        let expected: &[u64] = if steps > 2 { &[1] } else { &[0, 1] };
        assert_eq!(it.pull(other), [], "{steps} steps");
        assert_eq!(offsets(&it.pull(owner)), expected, "{steps} steps");
    }
}

#[test]
fn owner_and_epoch_survive_in_the_checkpoint() {
    let mut it = Fixture::group("a");
    let old = it.pull(A);
    it.run(assignment(2, B, Handoff::Release));
    let leased = it.pull(B);
    (0..20).for_each(|_| it.publish("b"));
    it.crash();
    let position = it.run(CursorAction::Read);
    assert_eq!((position.generation, position.owner), (Generation(2), Some(B)));
    assert_eq!((it.settle(B, &old, ACK), it.settle(B, &leased, ACK)), (0, 1));
}

#[test]
fn read_in_flight_at_a_handoff_delivers_nothing() {
    for handoff in [Handoff::Drain, Handoff::Release] {
        let mut it = Fixture::on_disk("aa").with_group(DeliveryPatch::default());
        it.defer_reads();
        let old = it.start_pull(A, Duration::ZERO);
        it.run(assignment(2, B, handoff));
        let new = it.start_pull(B, SECOND);
        it.node.perform_deferred();
        it.advance(Duration::ZERO);
        assert_eq!(it.pulled(old), []);
        assert_eq!(attempts(&it.pulled(new)), [(0, 1), (1, 1)]);
    }
}

#[test]
fn full_disk_defers_a_handoff() {
    let mut it = Fixture::group("ab");
    let leased = it.pull_after(A, 1, &[]);
    it.run(assignment(2, B, Handoff::Drain));
    it.set_disk_space(DiskSpace::Full);
    assert_eq!(it.try_run(assignment(2, B, Handoff::Release)), Err(Refused::DiskFull));
    assert_eq!(it.settle(A, &leased, ACK), 1);
    it.advance(SECOND);
    assert_eq!(it.pull(B), []);
    it.set_disk_space(DiskSpace::Free);
    it.advance(Duration::ZERO);
    assert_eq!(offsets(&it.pull(B)), [1]);
}

#[test]
fn deleting_a_group_ends_the_pulls_of_its_members() {
    let mut it = Fixture::group("a");
    let waiting = it.start_pull(B, 30 * SECOND);
    it.node.request_control(ControlRequest::Unsubscribe { id: subscription() });
    it.node.sync();
    let response = it.node.responses.remove(&waiting);
    assert_eq!(position_of(response), Err(Refused::NoSubscription(subscription())));
}

#[test]
fn restored_cursor_keeps_its_offset_but_not_its_owner() {
    let mut it = Fixture::start("ab", tiering::options()).with_group(DeliveryPatch::default());
    it.run(commit(1));
    tiering::advance(&mut it.node, 200);
    let source = it.node.disk.cluster;
    it.node = Node::start_with(tiering::only_objects(it.node.disk), it.options);
    tiering::restore(&mut it.node, source);
    let CursorPosition { committed, generation, owner, .. } = it.run(CursorAction::Read);
    assert_eq!((committed, generation, owner), (Offset(1), Generation(0), None));
}
