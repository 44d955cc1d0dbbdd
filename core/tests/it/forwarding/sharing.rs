//! Waiting pulls take turns, whichever nodes they entered at (rule S12).

use std::time::Duration;

use sprawl_core::broker::request::{Request, Routed};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::ids::RequestId;
use sprawl_core::level::AGEING_LEVEL;

use super::{pulled, subscribe, three_nodes};
use crate::harness::cluster::brokers::{BrokerCluster, Link, message};
use crate::harness::subscription;

fn subscribed(topics: &[&str]) -> BrokerCluster {
    let mut nodes = three_nodes();
    nodes.commit(Change::Raise { level: AGEING_LEVEL });
    subscribe(&mut nodes, topics);
    nodes
}

/// Starts a pull for one message, a millisecond after the previous pull.
fn wait_at(nodes: &mut BrokerCluster, disk: u128) -> RequestId {
    nodes.advance(Duration::from_millis(1));
    let wait = Duration::from_secs(20);
    nodes.send(disk, Request::pull(subscription(), 1, wait))
}

/// Starts a worker on each node of `homes`, and publishes `count` messages one at a time. Returns
/// the worker that got each message. Only the calls after the start are recorded.
fn receivers(
    nodes: &mut BrokerCluster,
    topics: &[&str],
    homes: &[u128],
    count: usize,
) -> Vec<usize> {
    let mut pulls: Vec<RequestId> = homes.iter().map(|home| wait_at(nodes, *home)).collect();
    nodes.take_calls();
    let mut receivers = Vec::new();
    for number in 0..count {
        nodes.publish(1, topics[number % topics.len()], &format!("m{number}"));
        let worker = pulls.iter().position(|id| nodes.env.responses.contains_key(id));
        let worker = worker.expect("a worker gets the message at once");
        assert_eq!(pulled(nodes, pulls[worker]).len(), 1);
        pulls[worker] = wait_at(nodes, homes[worker]);
        receivers.push(worker);
    }
    receivers
}

#[test]
fn workers_take_turns_however_they_are_spread_over_the_nodes() {
    for topics in [vec!["t1"], vec!["t2"], vec!["t1", "t2", "t3"]] {
        for homes in [vec![1, 2, 3, 1, 2, 3], vec![1, 2, 2, 2, 2, 2, 3], vec![3, 3]] {
            let got = receivers(&mut subscribed(&topics), &topics, &homes, 30);
            let expected: Vec<usize> = (0..homes.len()).cycle().take(30).collect();
            assert_eq!(got, expected, "topics {topics:?}, workers on {homes:?}");
        }
    }
}

#[test]
fn calls_per_message_do_not_depend_on_the_number_of_workers() {
    let topics = ["t1", "t2", "t3"];
    let [few, many] = [9, 999].map(|workers| {
        let homes: Vec<u128> = (1..=3).cycle().skip(1).take(workers).collect();
        let mut nodes = subscribed(&topics);
        receivers(&mut nodes, &topics, &homes, 30);
        nodes.take_calls().len()
    });
    assert_eq!(few, many);
    assert!(many <= 7 * 30, "{many} calls for 30 messages");
}

#[test]
fn burst_wakes_one_pull_for_each_message() {
    for topic in ["t1", "t2"] {
        let mut nodes = subscribed(&["t1", "t2"]);
        let pulls = [1, 2, 3, 3, 2, 1, 1, 2, 3].map(|home| wait_at(&mut nodes, home));
        let items = (0..7).map(|number| message(topic, &format!("m{number}"))).collect();
        nodes.send(1, Request::PublishBatch(items, Routed::default()));
        assert_eq!(pulls.iter().filter(|id| nodes.env.responses.contains_key(id)).count(), 7);
    }
}

#[test]
fn node_without_a_waiting_pull_declines_its_turn() {
    let mut nodes = subscribed(&["t1", "t2"]);
    let first = wait_at(&mut nodes, 2);
    let second = wait_at(&mut nodes, 1);
    nodes.publish(2, "t2", "a");
    assert_eq!(pulled(&mut nodes, first).len(), 1);
    // Node 1 still has the watch that node 2 sent for the first pull.
    nodes.publish(1, "t1", "b");
    assert_eq!(pulled(&mut nodes, second).len(), 1);
}

#[test]
fn node_that_does_not_poll_loses_its_turn() {
    let mut nodes = subscribed(&["t1"]);
    wait_at(&mut nodes, 2);
    let local = wait_at(&mut nodes, 1);
    nodes.set_link(1, Link::Blackhole);
    nodes.publish(1, "t1", "a");
    assert!(!nodes.env.responses.contains_key(&local));
    nodes.advance(Duration::from_millis(100));
    assert_eq!(pulled(&mut nodes, local).len(), 1);
}
