//! Leadership handover: a planned move carries the delivery state to the next leader.

use std::time::Duration;

use sprawl_core::broker::request::{AckToken, Request, Response, Verdict};
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;
use sprawl_core::level::SETTINGS_LEVEL;

use super::nodes::{Nodes, name};
use super::{pull, pulled, settle, subscribe};
use crate::world::subscription;

const SECOND: Duration = Duration::from_secs(1);

/// A replicated topic with three leased messages. Returns its replicas, the leader first.
fn leased(level: u32) -> (Nodes, [u128; 3], Vec<AckToken>) {
    let mut nodes = Nodes::new(3);
    nodes.agree(Change::Raise { level });
    nodes.agree(Change::CreateTopic { name: name("t"), config: TopicConfig::default() });
    subscribe(&mut nodes, &["t"]);
    nodes.pass(SECOND);
    let [first, next, other] = nodes.partition("t").replicas[..] else { panic!("expected 3 replicas") };
    for id in ["a", "b", "c"] {
        nodes.publish(first.0, "t", id);
    }
    let held = take(&mut nodes, first.0);
    (nodes, [first.0, next.0, other.0], held)
}

fn take(nodes: &mut Nodes, disk: u128) -> Vec<AckToken> {
    let id = pull(nodes, disk, Duration::ZERO);
    pulled(nodes, id).into_iter().map(|one| one.token).collect()
}

fn move_leader(nodes: &mut Nodes, to: u128) {
    let Partition { id: partition, epoch, version, .. } = nodes.partition("t");
    let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
    let leader = Some(DiskId(to));
    let ruling =
        Ruling { partition, epoch, version, leader, filled, removed, lost, placed, dropped };
    nodes.agree(Change::Rule { rulings: vec![ruling] });
}

fn start_ack(nodes: &mut Nodes, disk: u128, token: AckToken) -> RequestId {
    let (subscription, tokens) = (subscription(), vec![token]);
    nodes.ask(disk, Request::Settle { subscription, tokens, verdict: Verdict::Ack })
}

#[test]
fn next_leader_has_the_acks_and_the_leases() {
    let (mut nodes, [first, next, _], held) = leased(SETTINGS_LEVEL);
    assert_eq!(settle(&mut nodes, first, vec![held[0]], Verdict::Ack), (1, 0));
    nodes.ask_log_end(first, "t");
    assert_eq!(settle(&mut nodes, first, vec![held[1]], Verdict::Ack), (1, 0));
    nodes.publish(first, "t", "d");
    let during = take(&mut nodes, first);
    move_leader(&mut nodes, next);

    assert_eq!(take(&mut nodes, next), []);
    assert_eq!(settle(&mut nodes, next, during, Verdict::Extend { by: Some(60 * SECOND) }), (1, 0));
    nodes.pass(6 * SECOND);
    assert_eq!(take(&mut nodes, next), [AckToken { attempt: 2, ..held[2] }]);
}

#[test]
fn cluster_below_the_feature_level_carries_acks_but_no_leases() {
    let (mut nodes, [first, next, _], held) = leased(REPLICATION_LEVEL);
    assert_eq!(settle(&mut nodes, first, vec![held[0]], Verdict::Ack), (1, 0));
    nodes.ask_log_end(first, "t");
    move_leader(&mut nodes, next);
    assert_eq!(take(&mut nodes, next), held[1..]);
}

#[test]
fn ack_during_a_handover_is_not_confirmed_before_its_commit() {
    let (mut nodes, [first, next, other], held) = leased(SETTINGS_LEVEL);
    nodes.ask_log_end(first, "t");
    nodes.apart = true;
    let local = start_ack(&mut nodes, first, held[0]);
    let forwarded = start_ack(&mut nodes, other, held[1]);
    assert!(!nodes.answers.contains_key(&local) && !nodes.answers.contains_key(&forwarded));
    move_leader(&mut nodes, next);
    assert!(matches!(nodes.answers[&local], Response::Unknown));
    nodes.drop_replication();
    nodes.apart = false;
    nodes.pass(2 * SECOND);
    assert!(matches!(nodes.answers[&forwarded], Response::Settled { count: 1, .. }));
}

#[test]
fn handover_without_a_move_times_out() {
    let (mut nodes, [first, ..], held) = leased(SETTINGS_LEVEL);
    nodes.ask_log_end(first, "t");
    nodes.apart = true;
    let ack = start_ack(&mut nodes, first, held[0]);
    nodes.pass(3 * SECOND);
    assert!(matches!(nodes.answers[&ack], Response::Settled { count: 1, .. }));
    assert_eq!(settle(&mut nodes, first, vec![held[1]], Verdict::Ack), (1, 0));
}
