//! Pipelined publishes keep their order and their attributes when they are forwarded and retried.

use std::time::Duration;

use sprawl_core::broker::log::{Body, Submission, Terms};
use sprawl_core::broker::request::{FetchFrom, Request, Response, Routed};
use sprawl_core::cluster::metadata::{Change, REPLICATION_LEVEL, Ruling};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::time::WallTime;

use super::nodes::{Link, Nodes, message, name};
use super::{ROUTE_WAIT, pull, pulled, subscribe, three};
use crate::world::published;

const MILLI: Duration = Duration::from_millis(1);

fn keyed(topic: &str, key: &str, number: u64) -> Submission {
    let mut item = message(topic, &format!("{number:03}"));
    item.draft.envelope.key = Some(key.to_owned());
    item
}

/// Returns a message with a producer sequence number. Its key rotates among three values.
fn numbered(topic: &str, number: u64) -> Submission {
    let mut item = keyed(topic, &format!("k{}", number % 3), number);
    item.draft.envelope.sequence =
        Some(Sequence { producer: "p".parse().expect("valid name"), number });
    item
}

fn assert_stored_in_order(nodes: &mut Nodes, door: u128, topic: &str, count: usize) {
    nodes.pass(Duration::from_secs(3));
    let stored = nodes.read(door, topic);
    assert!(stored.len() == count && stored.is_sorted(), "{stored:?}");
}

#[test]
fn retries_keep_the_order_of_a_key_and_of_a_producer() {
    let kinds: [fn(u64) -> Submission; 2] = [|at| keyed("t2", "k", at), |at| numbered("t2", at)];
    for make in kinds {
        for link in [Link::Down, Link::Lossy, Link::Deaf] {
            let mut nodes = three();
            let mut ids = Vec::new();
            for at in 0..40 {
                nodes.link(2, if (5..20).contains(&at) { link } else { Link::Good });
                ids.push(nodes.ask(1, Request::Publish(make(at))));
                nodes.pass(MILLI);
            }
            assert_stored_in_order(&mut nodes, 1, "t2", 40);
            for (offset, id) in (0..).zip(ids) {
                let answer = nodes.answers.get(&id);
                assert_eq!(published(answer).map(|(at, _)| at), Some(offset), "{answer:?}");
            }
        }
    }
}

#[test]
fn batches_and_single_publishes_keep_one_order() {
    let mut nodes = three();
    for round in 0..10 {
        nodes.link(2, if round < 5 { Link::Down } else { Link::Good });
        let items = (0..3).map(|at| keyed("t2", "k", round * 4 + at)).collect();
        nodes.ask(1, Request::PublishBatch(items, Routed::default()));
        nodes.ask(1, Request::Publish(keyed("t2", "k", round * 4 + 3)));
    }
    assert_stored_in_order(&mut nodes, 1, "t2", 40);
    assert_eq!(nodes.answers.len(), 20);
}

#[test]
fn publishes_that_waited_share_one_round_trip() {
    let mut nodes = three();
    nodes.link(2, Link::Down);
    for at in 0..100 {
        nodes.ask(1, Request::Publish(numbered("t2", at)));
    }
    nodes.link(2, Link::Good);
    nodes.pass(100 * MILLI);
    assert_eq!(nodes.called(), [2, 2, 2], "a failure, its retry, and one call for the rest");
    assert_stored_in_order(&mut nodes, 1, "t2", 100);
}

#[test]
fn other_keys_and_clients_do_not_wait_for_a_retry() {
    let mut nodes = three();
    nodes.link(2, Link::Down);
    let items = vec![keyed("t2", "k", 0), keyed("t3", "k", 0)];
    let batch = nodes.ask(1, Request::PublishBatch(items, Routed::default()));
    let retried = nodes.ask(1, Request::Publish(keyed("t2", "j", 1)));
    nodes.link(2, Link::Good);
    let other_client = Submission { source: Source(7), ..keyed("t2", "j", 2) };
    for item in [keyed("t2", "other", 3), other_client, message("t2", "4"), keyed("t3", "k", 5)] {
        let id = nodes.ask(1, Request::Publish(item));
        assert!(published(nodes.answers.get(&id)).is_some(), "{:?}", nodes.answers.get(&id));
    }
    assert!(!nodes.answers.contains_key(&batch) && !nodes.answers.contains_key(&retried));
}

#[test]
fn failover_keeps_the_order_also_when_the_entry_node_becomes_leader() {
    for door_leads in [false, true] {
        let mut nodes = Nodes::new(3);
        nodes.agree(Change::Raise { level: REPLICATION_LEVEL });
        nodes.agree(Change::CreateTopic { name: name("t"), config: TopicConfig::default() });
        let before = nodes.partition("t");
        let [first, next, third] = before.replicas[..] else { panic!("expected 3 replicas") };
        let door = if door_leads { next.0 } else { third.0 };
        nodes.link(first.0, Link::Down);
        for at in 0..20 {
            nodes.ask(door, Request::Publish(numbered("t", at)));
        }
        let (partition, epoch, version, leader) = (before.id, Epoch(1), 1, Some(next));
        let (removed, [filled, lost, placed, dropped]) = (vec![first], [const { Vec::new() }; 4]);
        let ruling =
            Ruling { partition, epoch, version, leader, filled, removed, lost, placed, dropped };
        let (gone, at) = (vec![(first, Boot(1))], WallTime(9));
        nodes.agree(Change::Fail { nodes: gone, at, rulings: vec![ruling] });
        for at in 20..40 {
            nodes.ask(door, Request::Publish(numbered("t", at)));
        }
        assert_stored_in_order(&mut nodes, door, "t", 40);
    }
}

#[test]
fn queued_publishes_are_rejected_when_the_leader_stays_unreachable() {
    let mut nodes = three();
    nodes.link(2, Link::Down);
    let ids = [0, 1, 2].map(|at| nodes.ask(1, Request::Publish(keyed("t2", "k", at))));
    nodes.pass(ROUTE_WAIT + Duration::from_secs(5));
    for id in ids {
        assert!(matches!(nodes.answers[&id], Response::Refused(Refused::NotReady)));
    }
    nodes.link(2, Link::Good);
    nodes.ask(1, Request::Publish(keyed("t2", "k", 3)));
    assert_stored_in_order(&mut nodes, 1, "t2", 1);
}

#[test]
fn forwarding_keeps_every_attribute() {
    const YEAR: Duration = Duration::from_secs(366 * 24 * 3_600);
    let mut nodes = Nodes::new(2);
    let config = TopicConfig { retention: None, ..TopicConfig::default() };
    nodes.agree(Change::CreateTopic { name: name("t"), config });
    let door = 3 - nodes.partition("t").leader.0;
    let priority = Priority::new(8).expect("valid priority");
    let terms = Terms { ttl: Some(10 * YEAR), delay: 2 * YEAR, priority, expected: None };
    let items = [0, 1].map(|at| {
        let mut item = Submission { terms, ..numbered("t", at) };
        item.draft.envelope.content_type = Some("text/plain".to_owned());
        item.draft.envelope.headers.push(("Region".to_owned(), "eu".to_owned()));
        item
    });
    let last = Submission { terms, ..numbered("t", 2) };
    nodes.ask(door, Request::PublishBatch(items.to_vec(), Routed::default()));
    nodes.ask(door, Request::Publish(last.clone()));
    let (from, wait) = (FetchFrom::Offset(Offset(0)), Duration::ZERO);
    let id = nodes
        .ask(door, Request::Fetch { topic: name("t"), partition: 0, from, count_max: 9, wait });
    let Response::Fetched { records, .. } = &nodes.answers[&id] else { panic!("expected fetched records") };
    assert_eq!(records.len(), 3);
    for (record, item) in records.iter().zip(items.into_iter().chain([last])) {
        let (time, timing) = (record.header().time.0, record.header().timing);
        let after = |at: WallTime| Duration::from_millis(at.0 - time);
        assert_eq!((timing.expires.map(after), after(timing.due)), (terms.ttl, terms.delay));
        assert_eq!((timing.priority, record.body()), (priority, Ok(Body::Message(item.draft))));
    }
}

#[test]
fn a_pull_is_filled_from_all_nodes_up_to_its_count() {
    let mut nodes = three();
    subscribe(&mut nodes, &["t1", "t2", "t3"]);
    for at in 0..120 {
        nodes.publish(1, &format!("t{}", at % 3 + 1), &format!("m{at}"));
    }
    let counts = [(); 3].map(|()| {
        let id = pull(&mut nodes, 1, Duration::ZERO);
        pulled(&mut nodes, id).len()
    });
    assert_eq!(counts, [100, 20, 0]);
}
