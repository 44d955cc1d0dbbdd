//! Fencing of stale leaders: only a leader that can still commit may report that an offset is past
//! the end of the log.

use std::time::Duration;

use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::cluster::metadata::{Change, REPLICATION_LEVEL};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::Offset;

use crate::harness::cluster::brokers::{BrokerCluster, message, name};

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
        Request::Trim { topic: name("t"), partition: 0, below: offset },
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
