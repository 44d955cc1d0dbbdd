//! Pipelined publishes keep their order and their attributes when they are forwarded and retried.

use std::time::Duration;

use sprawl_core::broker::log::{Body, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{FetchFrom, Request, Response, Routed};
use sprawl_core::broker::routing::BATCHES_MAX;
use sprawl_core::cluster::metadata::{Change, PartitionChange, REPLICATION_LEVEL};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::time::WallTime;

use super::{FORWARD_TIMEOUT, pull, pulled, subscribe, three_nodes};
use crate::harness::cluster::brokers::{BrokerCluster, Link, message, name};
use crate::harness::published;

const MILLI: Duration = Duration::from_millis(1);

fn keyed(topic: &str, key: &str, number: u64) -> PublishRequest {
    let mut item = message(topic, &format!("{number:03}"));
    item.message.key = Some(key.to_owned().into());
    item
}

/// Returns a message with a producer sequence number. Its key rotates among three values.
fn numbered(topic: &str, number: u64) -> PublishRequest {
    let mut item = keyed(topic, &format!("k{}", number % 3), number);
    item.message.sequence = Some(Sequence { producer: "p".parse().expect("valid name"), number });
    item
}

fn assert_stored_in_order(nodes: &mut BrokerCluster, via: u128, topic: &str, count: usize) {
    nodes.advance(Duration::from_secs(3));
    let stored = nodes.read(via, topic);
    assert!(stored.len() == count && stored.is_sorted(), "{stored:?}");
}

#[test]
fn retries_keep_the_order_of_a_key_and_of_a_producer() {
    let kinds: [fn(u64) -> PublishRequest; 2] =
        [|at| keyed("t2", "k", at), |at| numbered("t2", at)];
    for make in kinds {
        for link in [Link::Down, Link::Lossy, Link::ResponseLost] {
            let mut nodes = three_nodes();
            let mut ids = Vec::new();
            for at in 0..40 {
                nodes.set_link(2, if (5..20).contains(&at) { link } else { Link::Good });
                ids.push(nodes.send(1, Request::Publish(make(at))));
                nodes.advance(MILLI);
            }
            assert_stored_in_order(&mut nodes, 1, "t2", 40);
            for (offset, id) in (0..).zip(ids) {
                let response = nodes.env.responses.get(&id);
                assert_eq!(published(response).map(|(at, _)| at), Some(offset), "{response:?}");
            }
        }
    }
}

#[test]
fn batches_and_single_publishes_keep_one_order() {
    let mut nodes = three_nodes();
    for round in 0..10 {
        nodes.set_link(2, if round < 5 { Link::Down } else { Link::Good });
        let items = (0..3).map(|at| keyed("t2", "k", round * 4 + at)).collect();
        nodes.send(1, Request::PublishBatch(items, Routed::default()));
        nodes.send(1, Request::Publish(keyed("t2", "k", round * 4 + 3)));
    }
    assert_stored_in_order(&mut nodes, 1, "t2", 40);
    assert_eq!(nodes.env.responses.len(), 20);
}

#[test]
fn batch_that_takes_the_last_slot_is_stored() {
    let mut nodes = three_nodes();
    let batch = |key, at| {
        let items = vec![keyed("t2", key, 2 * at), keyed("t2", key, 2 * at + 1)];
        Request::PublishBatch(items, Routed::default())
    };
    nodes.set_link(2, Link::Down);
    for at in 1..BATCHES_MAX.normal() as u64 {
        nodes.send(1, batch("waiting", at));
    }
    nodes.set_link(2, Link::Good);
    nodes.send(1, batch("free", 0));
    assert_eq!(nodes.read(2, "t2").len(), 2);
    nodes.send(1, batch("waiting", 0));
    let refused = nodes.send(1, batch("free", 1));
    assert!(matches!(nodes.env.responses[&refused], Response::Refused(Refused::Overloaded(_))));
}

#[test]
fn queued_publishes_share_one_round_trip() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::Down);
    for at in 0..100 {
        nodes.send(1, Request::Publish(numbered("t2", at)));
    }
    nodes.set_link(2, Link::Good);
    nodes.advance(100 * MILLI);
    assert_eq!(nodes.take_calls(), [2, 2, 2], "a failure, its retry, and one call for the rest");
    assert_stored_in_order(&mut nodes, 1, "t2", 100);
}

#[test]
fn other_keys_and_clients_do_not_wait_for_a_retry() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::Down);
    let items = vec![keyed("t2", "k", 0), keyed("t3", "k", 0)];
    let batch = nodes.send(1, Request::PublishBatch(items, Routed::default()));
    let retried = nodes.send(1, Request::Publish(keyed("t2", "j", 1)));
    nodes.set_link(2, Link::Good);
    let other_client = PublishRequest { source: Source(7), ..keyed("t2", "j", 2) };
    for item in [keyed("t2", "other", 3), other_client, message("t2", "4"), keyed("t3", "k", 5)] {
        let id = nodes.send(1, Request::Publish(item));
        assert!(
            published(nodes.env.responses.get(&id)).is_some(),
            "{:?}",
            nodes.env.responses.get(&id)
        );
    }
    assert!(
        !nodes.env.responses.contains_key(&batch) && !nodes.env.responses.contains_key(&retried)
    );
}

#[test]
fn failover_keeps_order_even_if_entry_node_becomes_leader() {
    for entry_leads in [false, true] {
        let mut nodes = BrokerCluster::new(3);
        nodes.commit(Change::Raise { level: REPLICATION_LEVEL });
        nodes.commit(Change::create_topic(name("t"), TopicConfig::default()));
        let before = nodes.first_partition("t");
        let [first, next, third] = before.replicas[..] else { panic!("expected 3 replicas") };
        let via = if entry_leads { next.0 } else { third.0 };
        nodes.set_link(first.0, Link::Down);
        for at in 0..20 {
            nodes.send(via, Request::Publish(numbered("t", at)));
        }
        let partition = before.id;
        let leader = Some(next);
        let removed = vec![first];
        let [filled, lost, placed, dropped] = [const { Vec::new() }; 4];
        let change = PartitionChange {
            partition,
            epoch: Epoch(1),
            version: 1,
            leader,
            filled,
            removed,
            lost,
            placed,
            dropped,
        };
        let failed = vec![(first, Boot(1))];
        let at = WallTime(9);
        nodes.commit(Change::Fail { nodes: failed, at, changes: vec![change] });
        for at in 20..40 {
            nodes.send(via, Request::Publish(numbered("t", at)));
        }
        assert_stored_in_order(&mut nodes, via, "t", 40);
    }
}

#[test]
fn queued_publishes_are_rejected_when_the_leader_stays_unreachable() {
    let mut nodes = three_nodes();
    nodes.set_link(2, Link::Down);
    let ids = [0, 1, 2].map(|at| nodes.send(1, Request::Publish(keyed("t2", "k", at))));
    nodes.advance(FORWARD_TIMEOUT + Duration::from_secs(5));
    for id in ids {
        assert!(matches!(nodes.env.responses[&id], Response::Refused(Refused::NotReady)));
    }
    nodes.set_link(2, Link::Good);
    nodes.send(1, Request::Publish(keyed("t2", "k", 3)));
    assert_stored_in_order(&mut nodes, 1, "t2", 1);
}

#[test]
fn forwarding_keeps_every_attribute() {
    const YEAR: Duration = Duration::from_secs(366 * 24 * 3_600);
    let mut nodes = BrokerCluster::new(2);
    let config = TopicConfig { retention: None, ..TopicConfig::default() };
    nodes.commit(Change::create_topic(name("t"), config));
    let via = 3 - nodes.first_partition("t").leader.0;
    let priority = Priority::new(8).expect("valid priority");
    let options = PublishOptions {
        ttl: Some(10 * YEAR),
        delay: 2 * YEAR,
        priority,
        ..PublishOptions::default()
    };
    let items = [0, 1].map(|at| {
        let mut item = PublishRequest { options: options.clone(), ..numbered("t", at) };
        item.message.content_type = Some("text/plain".to_owned());
        item.message.headers.push(("Region".to_owned(), Some("eu".into())));
        item
    });
    let last = PublishRequest { options: options.clone(), ..numbered("t", 2) };
    nodes.send(via, Request::PublishBatch(items.to_vec(), Routed::default()));
    nodes.send(via, Request::Publish(last.clone()));
    let from = FetchFrom::offset(Offset(0));
    let id = nodes.send(
        via,
        Request::Fetch { topic: name("t"), partition: 0, from, count_max: 9, wait: Duration::ZERO },
    );
    let Response::Fetched { records, .. } = &nodes.env.responses[&id] else {
        panic!("expected fetched records")
    };
    assert_eq!(records.len(), 3);
    for (record, item) in records.iter().zip(items.into_iter().chain([last])) {
        let time = record.header().time.0;
        let timing = record.header().timing;
        let after = |at: WallTime| Duration::from_millis(at.0 - time);
        assert_eq!((timing.expires.map(after), after(timing.due)), (options.ttl, options.delay));
        assert_eq!((timing.priority, record.body()), (priority, Ok(Body::Message(item.message))));
    }
}

#[test]
fn a_pull_is_filled_from_all_nodes_up_to_its_count() {
    let mut nodes = three_nodes();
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
