//! Group members and cursor commands across nodes, leader moves and an isolated leader.

use std::time::Duration;

use sprawl_core::broker::command::{CursorAction, Handoff};
use sprawl_core::broker::request::{AckToken, Request, Response, Settlement};
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::level::GROUPS_LEVEL;
use sprawl_core::time::WallTime;

use super::handover::move_leader;
use super::pulled;
use crate::cursors::{A, B, assignment, attempts, commit, cursor_request, offsets, position_of};
use crate::delivery::NACK;
use crate::harness::cluster::brokers::{BrokerCluster, Link, message, name};
use crate::harness::subscription;

const MOMENT: Duration = Duration::from_millis(5);
/// The index of the metadata change that creates the group.
const GROUP_CREATED: ChangeIndex = ChangeIndex(7);

/// A replicated partition that belongs to `A`, with one message per key. Returns its replicas, the
/// leader first.
fn group(keys: &str) -> (BrokerCluster, [u128; 3]) {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: GROUPS_LEVEL });
    nodes.commit(Change::create_topic(name("t"), TopicConfig::default()));
    let id = subscription();
    let topics = vec![name("t").into()];
    nodes.commit(Change::Subscribe {
        id,
        topics,
        from: StartFrom::Earliest,
        delivery: Box::default(),
        at: WallTime(1),
        group: Some(GroupConfig::default()),
        creatable: None,
    });
    assert_eq!(ChangeIndex(nodes.log.len() as u64), GROUP_CREATED);
    let replicas: Vec<u128> =
        nodes.first_partition("t").replicas.iter().map(|disk| disk.0).collect();
    for (number, key) in keys.chars().enumerate() {
        let mut request = message("t", &number.to_string());
        request.message.key = Some(key.to_string().into());
        nodes.send(replicas[0], Request::Publish(request));
    }
    let id = send(&mut nodes, replicas[2], assignment(1, A, Handoff::Drain));
    assert_eq!(position_of(nodes.env.responses.remove(&id)).map(|it| it.owner), Ok(Some(A)));
    (nodes, replicas.try_into().expect("three replicas"))
}

fn send(nodes: &mut BrokerCluster, disk: u128, action: CursorAction) -> RequestId {
    let request = cursor_request(name("t"), GROUP_CREATED, action);
    let id = nodes.send(disk, request);
    nodes.advance(MOMENT);
    id
}

fn pull(
    nodes: &mut BrokerCluster,
    (disk, member): (u128, MemberId),
    count_max: usize,
    received: &[AckToken],
) -> Vec<AckToken> {
    let member = subscription().member(member);
    let id =
        nodes.send(disk, Request::pull_after(member, count_max, Duration::ZERO, received.into()));
    pulled(nodes, id).into_iter().map(|one| one.token).collect()
}

/// Settles tokens of `A`, and returns the number that were accepted.
fn settle(
    nodes: &mut BrokerCluster,
    disk: u128,
    tokens: &[AckToken],
    settlement: Settlement,
) -> u32 {
    let subscription = subscription().member(A);
    let tokens = tokens.to_vec();
    let id = nodes.send(disk, Request::Settle { subscription, tokens, settlement });
    match nodes.env.responses.remove(&id) {
        Some(Response::Settled { count, .. }) => count,
        other => panic!("expected a settle response, got {other:?}"),
    }
}

/// Moves the leadership as the controller does.
fn hand_over(nodes: &mut BrokerCluster, from: u128, to: u128) {
    nodes.query_log_end(from, "t");
    move_leader(nodes, to);
}

#[test]
fn member_pipelines_pulls_and_waits_through_another_node() {
    let (mut nodes, [_, _, other]) = group("aaa");
    let first = pull(&mut nodes, (other, A), 1, &[]);
    let second = pull(&mut nodes, (other, A), 1, &first);
    assert_eq!(offsets(&second), [1]);
    let subscription = subscription().member(B);
    let waiting = nodes.send(other, Request::pull(subscription, 9, Duration::from_secs(30)));
    send(&mut nodes, other, assignment(2, B, Handoff::Drain));
    assert_eq!(settle(&mut nodes, other, &[first[0], second[0]], Settlement::Ack), 2);
    nodes.advance(MOMENT);
    assert_eq!(pulled(&mut nodes, waiting)[0].token.offset, Offset(2));
}

#[test]
fn accepted_ack_is_not_reported_as_expired_by_its_retry() {
    let (mut nodes, [leader, _, other]) = group("ab");
    let tokens = pull(&mut nodes, (other, A), 1, &[]);
    nodes.set_link(leader, Link::ResponseLost);
    let subscription = subscription().member(A);
    let ack =
        nodes.send(other, Request::Settle { subscription, tokens, settlement: Settlement::Ack });
    nodes.set_link(leader, Link::Good);
    send(&mut nodes, leader, assignment(2, B, Handoff::Drain));
    nodes.advance(Duration::from_secs(9));
    assert!(
        matches!(nodes.env.responses[&ack], Response::Unknown),
        "{:?}",
        nodes.env.responses[&ack]
    );
    assert_eq!(offsets(&pull(&mut nodes, (other, B), 9, &[])), [1]);
}

#[test]
fn drain_continues_at_the_next_leader() {
    let (mut nodes, [first, next, other]) = group("ab");
    let leased = pull(&mut nodes, (other, A), 1, &[]);
    send(&mut nodes, other, assignment(2, B, Handoff::Drain));
    hand_over(&mut nodes, first, next);
    nodes.advance(MOMENT);
    assert_eq!(pull(&mut nodes, (other, B), 9, &[]), []);
    assert_eq!(settle(&mut nodes, other, &leased, Settlement::Ack), 1);
    nodes.advance(MOMENT);
    assert_eq!(offsets(&pull(&mut nodes, (other, B), 9, &[])), [1]);
}

#[test]
fn inherited_leases_keep_their_keys_in_order() {
    let (mut nodes, [first, next, other]) = group("aaaa");
    let leased = pull(&mut nodes, (other, A), 3, &[]);
    hand_over(&mut nodes, first, next);
    assert_eq!(pull(&mut nodes, (other, A), 9, &leased[2..]), []);
    assert_eq!(settle(&mut nodes, other, &leased[..1], Settlement::Ack), 1);
    assert_eq!(settle(&mut nodes, other, &leased[1..2], NACK), 1);
    assert_eq!(settle(&mut nodes, other, &leased[2..], Settlement::Ack), 0);
    // The lease that the first leader recorded does not return with a third one.
    hand_over(&mut nodes, next, other);
    assert_eq!(settle(&mut nodes, other, &leased[2..], Settlement::Ack), 0);
    let retry = pull(&mut nodes, (other, A), 9, &[]);
    assert_eq!(attempts(&retry), [(1, 2)]);
    assert_eq!(settle(&mut nodes, other, &retry, Settlement::Ack), 1);
    assert_eq!(attempts(&pull(&mut nodes, (other, A), 9, &[])), [(2, 1), (3, 1)]);
}

#[test]
fn inherited_lease_that_is_acknowledged_out_of_order_is_redelivered() {
    let (mut nodes, [first, next, other]) = group("aaa");
    let leased = pull(&mut nodes, (other, A), 9, &[]);
    hand_over(&mut nodes, first, next);
    assert_eq!(settle(&mut nodes, other, &[leased[1], leased[0], leased[2]], Settlement::Ack), 1);
    assert_eq!(attempts(&pull(&mut nodes, (other, A), 9, &[])), [(1, 1), (2, 1)]);
}

#[test]
fn report_includes_answered_acks_and_writes_nothing_to_an_idle_partition() {
    let (mut nodes, [leader, _, other]) = group("ab");
    let entries = |nodes: &BrokerCluster| {
        nodes.entries(DiskId(leader), nodes.first_partition("t").id).count()
    };
    let leased = pull(&mut nodes, (other, A), 1, &[]);
    assert_eq!(settle(&mut nodes, other, &leased, Settlement::Ack), 1);
    let with_ack = entries(&nodes) + 1;
    for _ in 0..3 {
        let id = send(&mut nodes, other, CursorAction::Report);
        let position = position_of(nodes.env.responses.remove(&id)).expect("a position");
        assert_eq!((position.committed, position.lag), (Offset(1), 1));
        assert_eq!(entries(&nodes), with_ack);
    }
}

#[test]
fn isolated_leader_confirms_no_offset_and_grants_no_partition() {
    let (mut nodes, [leader, ..]) = group("a");
    nodes.env.partitioned = true;
    let actions = [CursorAction::Read, commit(0), commit(5), assignment(2, B, Handoff::Release)];
    let [read, unchanged, beyond, assign] = actions.map(|action| send(&mut nodes, leader, action));
    nodes.advance(Duration::from_secs(3));
    for id in [read, unchanged, beyond] {
        assert_eq!(position_of(nodes.env.responses.remove(&id)), Err(Refused::NotReady));
    }
    assert!(matches!(nodes.env.responses[&assign], Response::Unknown));
    for member in [A, B] {
        assert_eq!(pull(&mut nodes, (leader, member), 9, &[]), []);
    }
}

#[test]
fn commit_whose_leader_is_replaced_is_retried_at_the_next() {
    let (mut nodes, [_, next, other]) = group("ab");
    nodes.env.partitioned = true;
    let id = send(&mut nodes, other, commit(1));
    move_leader(&mut nodes, next);
    nodes.drop_replication();
    nodes.env.partitioned = false;
    nodes.advance(Duration::from_secs(2));
    assert_eq!(position_of(nodes.env.responses.remove(&id)).map(|it| it.committed), Ok(Offset(1)));
    assert_eq!(offsets(&pull(&mut nodes, (other, A), 9, &[])), [1]);
}
