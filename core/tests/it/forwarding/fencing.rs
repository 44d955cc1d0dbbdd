//! Fencing of stale leaders: only a leader that can still commit may report that an offset is past
//! the end of the log, and only one that was recently confirmed that nothing is new.

use std::time::Duration;

use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::cluster::metadata::{Change, REPLICATION_LEVEL};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::Offset;

use crate::harness::cluster::brokers::{BrokerCluster, message, name};
use crate::harness::subscription;

/// Creates an empty topic with three replicas. Returns the nodes and the leader.
fn replicated() -> (BrokerCluster, u128) {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: REPLICATION_LEVEL });
    nodes.commit(Change::create_topic(name("t"), TopicConfig::default()));
    let leader = nodes.first_partition("t").leader.0;
    (nodes, leader)
}

/// Returns a fetch, a conditional publish and a purge, all at offset 5.
fn beyond_the_end() -> [Request; 3] {
    let offset = Offset(5);
    let from = FetchFrom::offset(offset);
    let options = PublishOptions { expected: Some(offset), ..PublishOptions::default() };
    [
        Request::Fetch {
            topic: name("t"),
            partition: 0,
            from,
            count_max: 1,
            wait: Duration::from_secs(30),
        },
        Request::Publish(PublishRequest { options, ..message("t", "a") }),
        Request::Trim { topic: name("t"), partition: 0, of: None, below: offset },
    ]
}

#[test]
fn connected_leader_reports_its_log_end_without_a_long_poll() {
    let (mut nodes, leader) = replicated();
    let [read, publish, purge] = beyond_the_end().map(|request| nodes.send(leader, request));
    nodes.advance(Duration::from_millis(10));
    assert!(matches!(nodes.env.responses[&read], Response::Fetched { next: Offset(0), .. }));
    assert!(matches!(
        nodes.env.responses[&publish],
        Response::Refused(Refused::OffsetMoved { .. })
    ));
    assert!(matches!(nodes.env.responses[&purge], Response::Trimmed { .. }));
}

#[test]
fn isolated_leader_does_not_report_its_log_end() {
    let (mut nodes, leader) = replicated();
    nodes.env.partitioned = true;
    let ids = beyond_the_end().map(|request| nodes.send(leader, request));
    nodes.advance(Duration::from_secs(4));
    for id in ids {
        assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NotReady)));
    }
}

/// Returns a fetch, a pull and a lookup by id that find nothing in an empty topic.
fn empty_reads(wait: Duration) -> [Request; 3] {
    let fetch = |from| Request::Fetch { topic: name("t"), partition: 0, from, count_max: 1, wait };
    [
        fetch(FetchFrom::offset(Offset(0))),
        Request::pull(subscription(), 1, wait),
        fetch(FetchFrom::Id("unknown".parse().expect("a valid id"))),
    ]
}

/// Sends the empty reads to a node, and counts those that it rejects as not ready.
fn count_rejected(nodes: &mut BrokerCluster, disk: u128) -> usize {
    let ids = empty_reads(Duration::ZERO).map(|request| nodes.send(disk, request));
    let responses = ids.iter().map(|id| &nodes.env.responses[id]);
    responses.filter(|it| matches!(it, Response::Refused(Refused::NotReady))).count()
}

#[test]
fn leader_without_a_controller_is_confirmed_by_its_followers_without_a_write() {
    let (mut nodes, leader) = replicated();
    super::subscribe(&mut nodes, &["t"]);
    let partition = nodes.first_partition("t");
    let entries = |nodes: &BrokerCluster| nodes.entries(partition.leader, partition.id).count();
    let before = entries(&nodes);
    nodes.set_controller_lost(leader, true);
    nodes.advance(Duration::from_secs(7));
    assert_eq!(count_rejected(&mut nodes, leader), 0);
    assert_eq!(entries(&nodes), before);
}

#[test]
fn isolated_leader_stops_saying_that_nothing_is_new() {
    let (mut nodes, leader) = replicated();
    super::subscribe(&mut nodes, &["t"]);
    let [fetch, pull, _] = empty_reads(Duration::from_secs(6));
    let waiting = [fetch, pull].map(|request| nodes.send(leader, request));
    nodes.env.partitioned = true;
    nodes.set_controller_lost(leader, true);
    nodes.advance(Duration::from_secs(4));
    assert_eq!(count_rejected(&mut nodes, leader), 0, "a short outage is not an error");

    nodes.advance(Duration::from_secs(3));
    assert_eq!(count_rejected(&mut nodes, leader), 3);
    for id in waiting {
        assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NotReady)));
    }
    nodes.set_controller_lost(leader, false);
    assert_eq!(count_rejected(&mut nodes, leader), 0);
}

#[test]
fn isolated_leader_still_returns_its_messages() {
    let (mut nodes, leader) = replicated();
    nodes.publish(leader, "t", "a");
    nodes.env.partitioned = true;
    nodes.set_controller_lost(leader, true);
    nodes.advance(Duration::from_secs(7));
    assert_eq!(nodes.read(leader, "t"), ["a"]);
}
