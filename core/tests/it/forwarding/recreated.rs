//! A trim or a command applies only to the partition that it names, also if its topic is created
//! again.

use std::time::Duration;

use sprawl_core::broker::command::{
    Command, CursorAction, CursorCommand, CursorTarget, PartitionCommand,
};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::{Change, Partition};
use sprawl_core::error::Refused;
use sprawl_core::ids::{DiskId, Offset, PartitionId};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::{pull, pulled, subscribe, three_nodes};
use crate::harness::cluster::brokers::{BrokerCluster, Link, name};
use crate::harness::subscription;

/// Returns a trim of the first message of `t2`.
fn trim(of: Option<PartitionId>) -> Request {
    Request::Trim { topic: name("t2"), partition: 0, of, below: Offset(1) }
}

#[test]
fn local_trim_spares_a_recreated_topic() {
    let mut nodes = three_nodes();
    let old = nodes.first_partition("t2").id;
    nodes.create_topic_on("t2", DiskId(2));
    nodes.publish(2, "t2", "new");
    let id = nodes.send(2, trim(Some(old)));
    assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NoTopic(_))));
    assert_eq!(nodes.read(2, "t2"), ["new"]);

    let new = nodes.first_partition("t2").id;
    let id = nodes.send(2, trim(Some(new)));
    assert!(matches!(nodes.env.responses[&id], Response::Trimmed { start: Offset(1) }));
}

#[test]
fn retried_trim_spares_a_recreated_topic() {
    for names_partition in [true, false] {
        let mut nodes = three_nodes();
        let old = nodes.first_partition("t2").id;
        nodes.set_link(2, Link::Down);
        let id = nodes.send(1, trim(names_partition.then_some(old)));
        assert!(!nodes.env.responses.contains_key(&id), "the trim waits for its retry");

        nodes.create_topic_on("t2", DiskId(2));
        nodes.publish(2, "t2", "new");
        nodes.set_link(2, Link::Good);
        nodes.advance(Duration::from_secs(1));
        assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NoTopic(_))));
        assert_eq!(nodes.read(2, "t2"), ["new"]);
    }
}

#[test]
fn trim_from_a_node_with_stale_metadata_spares_a_recreated_topic() {
    let mut nodes = three_nodes();
    let old = nodes.first_partition("t2").id;
    nodes.append_topic("t2", DiskId(2));
    nodes.catch_up(DiskId(2));
    nodes.run();
    nodes.publish(2, "t2", "new");
    let id = nodes.send(1, trim(Some(old)));
    assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NoTopic(_))));
    assert_eq!(nodes.read(2, "t2"), ["new"]);
}

#[test]
fn trim_does_not_follow_a_route_hint_to_a_recreated_topic() {
    let mut nodes = three_nodes();
    let old = nodes.first_partition("t2").id;
    nodes.append_topic("t2", DiskId(3));
    nodes.catch_up(DiskId(2));
    nodes.catch_up(DiskId(3));
    nodes.run();
    nodes.publish(1, "t2", "new");
    assert_eq!(nodes.redirects(1), 1);
    let id = nodes.send(1, trim(Some(old)));
    assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NotReady)));
    assert_eq!(nodes.read(3, "t2"), ["new"]);
}

#[test]
fn trim_of_a_recreated_topic_waits_for_a_leader_with_stale_metadata() {
    let mut nodes = three_nodes();
    nodes.append_topic("t2", DiskId(2));
    nodes.catch_up(DiskId(1));
    let new = nodes.first_partition("t2").id;
    let id = nodes.send(1, trim(Some(new)));
    assert!(!nodes.env.responses.contains_key(&id), "the trim waits for its retry");

    nodes.catch_up(DiskId(2));
    nodes.run();
    nodes.publish(2, "t2", "new");
    nodes.advance(Duration::from_secs(1));
    assert!(matches!(nodes.env.responses[&id], Response::Trimmed { start: Offset(1) }));
}

/// Returns a command for the test subscription's cursor in a partition.
fn on_cursor(nodes: &BrokerCluster, partition: &Partition, action: CursorAction) -> Request {
    let created = nodes.newest_view().subscriptions[&subscription()].created;
    let command = Command::Cursor(CursorCommand { subscription: subscription(), created, action });
    Request::Command(Box::new(PartitionCommand::to(partition, command)))
}

#[test]
fn cursor_reset_skips_no_message_of_a_recreated_topic() {
    // Node 1 has not seen the new topic, and forwards the reset. Node 2 leads the new topic.
    for via in [1, 2] {
        let mut nodes = three_nodes();
        nodes.commit(Change::Raise { level: SAFE_DEFAULTS_LEVEL });
        subscribe(&mut nodes, &["t2"]);
        let old = nodes.first_partition("t2");
        nodes.append_topic("t2", DiskId(2));
        nodes.catch_up(DiskId(2));
        nodes.run();
        nodes.publish(2, "t2", "new");

        let reset = CursorAction::Reset(CursorTarget::Offset(Offset(1)));
        let id = nodes.send(via, on_cursor(&nodes, &old, reset));
        assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NoTopic(_))));

        nodes.catch_up(DiskId(1));
        nodes.catch_up(DiskId(3));
        nodes.advance(Duration::from_secs(1));
        assert_eq!(nodes.read(2, "t2"), ["new"]);
        let id = pull(&mut nodes, 2, Duration::ZERO);
        assert_eq!(pulled(&mut nodes, id).len(), 1);
    }
}
