//! Lease lifecycle on one node: valid ack tokens, shutdown, and subscription expiry.

use std::time::Duration;

use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::request::{AckToken, LocalRequest, Request, Response, Settlement};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryPatch, Expires};
use sprawl_core::ids::{Offset, RequestId, ShardId};
use sprawl_core::level::SETTINGS_LEVEL;
use sprawl_core::state_machine::DiskSpace;

use crate::delivery::{NACK, offsets, settle, subscribed, tokens};
use crate::harness::{Node, SHARDS, subscription};

const SECOND: Duration = Duration::from_secs(1);

fn with_messages(delivery: DeliveryPatch, count: usize) -> Node {
    let mut node = subscribed(delivery);
    assert!(survives(&mut node, 2));
    assert!(node.view.level >= SETTINGS_LEVEL, "the controller has raised the feature level");
    for number in 0..count {
        node.publish(&format!("m-{number}"));
    }
    node.sync();
    node
}

/// Advances time in steps, and returns whether the subscription still exists.
fn survives(node: &mut Node, seconds: u32) -> bool {
    for _ in 0..seconds {
        node.advance(SECOND);
        node.sync();
    }
    node.view.subscriptions.contains_key(&subscription())
}

/// Settles tokens as a share group does.
fn settle_shared(node: &mut Node, settlements: Vec<(AckToken, Settlement)>) -> RequestId {
    let request = LocalRequest::Settle(settlements[0].0.partition, subscription(), settlements);
    node.request(Request::Local(Box::new(request)))
}

#[test]
fn share_group_settlement_is_confirmed_once_it_is_stored() {
    let mut node = with_messages(DeliveryPatch::default(), 3);
    let leased = tokens(&mut node);
    let request = settle_shared(&mut node, vec![(leased[0], Settlement::Ack), (leased[1], NACK)]);
    assert!(!node.responses.contains_key(&request), "the settlements are not durable yet");
    node.sync();
    let response = node.responses.remove(&request);
    assert!(matches!(response, Some(Response::Settled { count: 2, .. })), "{response:?}");

    let mut node = node.crash();
    assert!(survives(&mut node, 1));
    let attempts = Vec::from_iter(node.pull().iter().map(|one| (one.0, one.1)));
    assert_eq!(attempts, [(1, 2), (2, 1)]);
}

#[test]
fn share_group_renewal_is_confirmed_at_once() {
    let mut node = with_messages(DeliveryPatch::default(), 1);
    let leased = tokens(&mut node);
    let request = settle_shared(&mut node, vec![(leased[0], Settlement::Extend { by: None })]);
    let response = node.responses.remove(&request);
    assert!(matches!(response, Some(Response::Settled { count: 1, .. })), "{response:?}");
}

#[test]
fn share_group_acknowledgement_is_not_confirmed_on_a_full_disk() {
    let mut node = with_messages(DeliveryPatch::default(), 1);
    let leased = tokens(&mut node);
    for shard in 0..SHARDS {
        node.shard(ShardId(shard), ShardInput::DiskSpace(DiskSpace::Full));
    }
    let request = settle_shared(&mut node, vec![(leased[0], Settlement::Ack)]);
    node.sync();
    let response = node.responses.remove(&request);
    assert!(matches!(response, Some(Response::Unknown)), "{response:?}");
}

#[test]
fn undelivered_message_cannot_be_settled() {
    let mut node = with_messages(DeliveryPatch::default(), 1);
    let old = tokens(&mut node);
    node.publish("next");
    node.sync();
    let guessed = AckToken { offset: Offset(1), ..old[0] };
    assert_eq!(settle(&mut node, vec![guessed], Settlement::Ack), 0);

    node.request_control(ControlRequest::Unsubscribe { id: subscription() });
    node.sync();
    node.subscribe();
    node.sync();
    for settlement in [Settlement::Ack, NACK, Settlement::Extend { by: None }] {
        assert_eq!(settle(&mut node, old.clone(), settlement), 0, "{settlement:?}");
    }
    assert_eq!(offsets(&mut node), [0, 1]);
}

#[test]
fn late_ack_is_accepted_after_timeout_and_after_crash() {
    let mut node = with_messages(DeliveryPatch::default(), 1);
    let timed_out = tokens(&mut node);
    assert!(survives(&mut node, 6));
    assert_eq!(settle(&mut node, timed_out, Settlement::Ack), 1);
    node.publish("next");
    assert!(survives(&mut node, 1));
    let forgotten = tokens(&mut node);
    let mut node = node.crash();
    assert_eq!(settle(&mut node, forgotten, Settlement::Ack), 1);
    assert_eq!(offsets(&mut node), [0; 0]);
}

#[test]
fn shutdown_keeps_acks_leases_and_retry_delays() {
    let mut node = with_messages(DeliveryPatch::default(), 4);
    let leased = tokens(&mut node);
    settle(&mut node, vec![leased[0]], Settlement::Ack);
    settle(
        &mut node,
        vec![leased[1]],
        Settlement::Nack { delay: Some(20 * SECOND), dead_letter: false },
    );
    let stop = node.request_control(ControlRequest::Shutdown);
    assert!(!node.control_responses.contains_key(&stop), "the delivery state is not durable yet");
    node.sync();
    node.advance(SECOND / 10);
    assert_eq!(node.control_responses.get(&stop), Some(&ControlResponse::Done));

    let mut node = node.crash();
    let attempts = |node: &mut Node, seconds| {
        assert!(survives(node, seconds));
        let pulled = node.pull();
        settle(node, pulled.iter().map(|one| one.2).collect(), Settlement::Ack);
        pulled.iter().map(|one| (one.0, one.1)).collect::<Vec<_>>()
    };
    assert_eq!(attempts(&mut node, 0), []);
    assert_eq!(settle(&mut node, vec![leased[3]], Settlement::Extend { by: Some(60 * SECOND) }), 1);
    assert_eq!(attempts(&mut node, 5), [(2, 2)]);
    assert_eq!(attempts(&mut node, 15), [(1, 2)]);
}

#[test]
fn rejection_survives_a_restart_before_the_dead_letter_is_stored() {
    let mut node = with_messages(DeliveryPatch::default(), 1);
    let leased = tokens(&mut node);
    settle(&mut node, leased, Settlement::Nack { delay: None, dead_letter: true });
    node.sync_one();
    let mut node = node.crash();
    assert!(survives(&mut node, 1));
    assert_eq!(offsets(&mut node), [0; 0]);
    assert!(node.view.topics.keys().any(|name| name.to_string() == "_dead.orders"));
}

#[test]
fn live_lease_keeps_the_subscription() {
    let expires = Some(Expires::After(60 * SECOND));
    let ack_wait = Some(200 * SECOND);
    let mut node =
        with_messages(DeliveryPatch { expires, ack_wait, ..DeliveryPatch::default() }, 1);
    let leased = tokens(&mut node);
    assert!(survives(&mut node, 190));
    assert_eq!(settle(&mut node, leased, Settlement::Ack), 1);
    assert!(!survives(&mut node, 100));
}

#[test]
fn waiting_pull_keeps_the_subscription() {
    let expires = Some(Expires::After(60 * SECOND));
    let mut node = with_messages(DeliveryPatch { expires, ..DeliveryPatch::default() }, 0);
    node.request(Request::pull(subscription(), 1, 200 * SECOND));
    assert!(survives(&mut node, 200));
    assert!(!survives(&mut node, 100));
}
