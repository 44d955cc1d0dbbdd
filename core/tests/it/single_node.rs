//! Durability on a single node: acknowledged messages survive crashes, and disk faults are
//! reported.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::cluster::control::CHANGE_WAIT;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::state_machine::DiskSpace;

use crate::harness::{Disk, Node, SHARDS, published, subscription, topic};

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/lone_node.txt");

#[test]
fn publish_is_not_acknowledged_before_sync() {
    let mut node = Node::start(Disk::default());
    let first = node.publish("a");
    while !node.unsynced.is_empty() {
        assert!(!node.responses.contains_key(&first), "{:?}", node.responses);
        node.sync_one();
    }
    assert_eq!(published(node.responses.get(&first)), Some((0, false)));
}

#[test]
fn duplicate_of_in_flight_publish_waits_and_returns_original_offset() {
    let mut node = Node::start(Disk::default());
    node.publish("a");
    node.sync();
    let first = node.publish("b");
    let duplicate = node.publish("b");
    assert!(!node.responses.contains_key(&first) && !node.responses.contains_key(&duplicate));
    node.sync();
    assert_eq!(published(node.responses.get(&first)), Some((1, false)));
    assert_eq!(published(node.responses.get(&duplicate)), Some((1, true)));
    let again = node.publish("b");
    assert_eq!(published(node.responses.get(&again)), Some((1, true)));
}

#[test]
fn requests_before_registration_wait_for_it() {
    let mut node = Node::start_unregistered(Disk::default(), ShardOptions::default());
    let published = node.publish("a");
    let subscribed = node.subscribe();
    let again = node.subscribe_to(topic().into(), StartFrom::Latest, DeliveryPatch::default());
    let id = "nobody".parse().expect("valid name");
    let unsubscribed = node.request_control(ControlRequest::Unsubscribe { id });
    assert!(node.responses.is_empty() && node.control_responses.is_empty());
    node.sync_start();
    assert!(matches!(node.responses[&published], Response::Published { .. }));
    for id in [subscribed, again] {
        let response = &node.control_responses[&id];
        assert!(matches!(response, ControlResponse::Subscribed { .. }), "{response:?}");
    }
    let response = &node.control_responses[&unsubscribed];
    assert!(
        matches!(response, ControlResponse::Refused(Refused::NoSubscription(_))),
        "{response:?}"
    );
    assert_eq!(node.pull().len(), 1, "the first request's start position applies");
}

#[test]
fn nothing_is_served_until_the_oldest_level_has_committed() {
    let disk = Disk { holds_level: true, ..Disk::default() };
    let mut node = Node::start_unregistered(disk, ShardOptions::default());
    node.sync();
    node.hold_level(OLDEST_LEVEL - 1);
    let published = node.publish("a");
    let subscribed = node.subscribe();
    node.advance(std::time::Duration::from_secs(2));
    node.sync();
    assert!(node.responses.is_empty() && node.control_responses.is_empty());
    assert!(node.view.topics.is_empty() && node.disk.logs.is_empty());

    node.hold_level(OLDEST_LEVEL);
    assert!(matches!(node.responses[&published], Response::Published { .. }));
    let response = &node.control_responses[&subscribed];
    assert!(matches!(response, ControlResponse::Subscribed { .. }), "{response:?}");
}

#[test]
fn request_is_rejected_if_registration_times_out() {
    let mut node = Node::start_unregistered(Disk::default(), ShardOptions::default());
    let subscribed = node.subscribe();
    node.advance(CHANGE_WAIT);
    let response = node.control_responses.remove(&subscribed);
    assert!(matches!(response, Some(ControlResponse::Refused(Refused::NotReady))), "{response:?}");
    node.sync();
    assert!(!node.disk.changes.iter().any(|change| matches!(change, Change::Subscribe { .. })));
}

#[test]
fn full_disk_rejects_new_messages_and_confirms_duplicates() {
    let mut node = Node::start(Disk::default());
    node.publish("a");
    node.sync();
    (0..SHARDS).for_each(|at| node.shard(ShardId(at), ShardInput::DiskSpace(DiskSpace::Full)));
    let known = node.publish("a");
    let new = node.publish("b");
    assert_eq!(published(node.responses.get(&known)), Some((0, true)));
    let refused = node.responses.get(&new);
    assert!(matches!(refused, Some(Response::Refused(Refused::DiskFull))), "{refused:?}");
    assert_eq!(node.read_all(), ["a"]);
}

#[test]
fn no_responses_after_a_failed_sync() {
    let mut node = Node::start(Disk::default());
    node.publish("a");
    node.sync();
    (0..SHARDS).for_each(|at| node.shard(ShardId(at), ShardInput::DiskFailed));
    let id = node.publish("a");
    assert!(!node.responses.contains_key(&id));
}

#[test]
fn fetch_from_corrupt_log_does_not_report_a_false_end() {
    let mut node = Node::start(Disk::default());
    (0..10).for_each(|number| {
        node.publish(&format!("m-{number}"));
        node.sync();
    });
    let log = node.disk.logs.values_mut().next().expect("partition exists");
    let last = log.pop().expect("log is not empty");
    let mut flipped = last.to_vec();
    *flipped.last_mut().expect("entry is not empty") ^= 1;
    log.push(Bytes::from(flipped));
    let corrupt = EntryIndex(log.len() as u64);
    let mut node = node.crash();
    let Some(Response::Fetched { records, next, end, .. }) = node.fetch(Offset(0)) else {
        panic!("entries covered by the checkpoint must be served");
    };
    assert_eq!((records.len() as u64, end), (next.0, next.next()));
    assert!(next > Offset(0));
    match node.fetch(next) {
        Some(Response::Refused(Refused::Damaged(damage))) => {
            assert_eq!(damage.index, corrupt);
        }
        other => panic!("expected a corruption error, got {other:?}"),
    }
}

#[test]
fn pull_from_an_offline_partition_reports_the_damage() {
    let mut node = Node::start(Disk::default());
    node.subscribe();
    for number in 0..10 {
        node.publish(&format!("m-{number}"));
        node.sync();
    }
    let log = node.disk.logs.values_mut().next().expect("partition exists");
    let mut flipped = log.pop().expect("log is not empty").to_vec();
    *flipped.last_mut().expect("entry is not empty") ^= 1;
    log.push(Bytes::from(flipped));
    let mut node = node.crash();
    for wait in [Duration::ZERO, Duration::from_secs(5)] {
        let id = node.request(Request::pull(subscription(), 1, wait));
        let response = node.responses.get(&id);
        assert!(matches!(response, Some(Response::Refused(Refused::Damaged(_)))), "{response:?}");
    }
}

#[test]
fn missing_last_entry_is_reported_as_corruption() {
    // Disable the cache, so that reads go to the disk.
    let options = ShardOptions { cache_bytes: 0, ..ShardOptions::default() };
    let mut node = Node::start_with(Disk::default(), options);
    ["a", "b"].iter().for_each(|id| {
        node.publish(id);
        node.sync();
    });
    assert_eq!(node.read_all(), ["a", "b"]);
    node.disk.logs.values_mut().next().expect("partition exists").pop().expect("log is not empty");
    let lost = node.fetch(Offset(1));
    assert!(matches!(lost, Some(Response::Refused(Refused::Damaged(_)))), "{lost:?}");
}

#[test]
fn only_unacknowledged_messages_are_redelivered() {
    let mut node = Node::start(Disk::default());
    ["a", "b", "c"].iter().for_each(|id| {
        node.publish(id);
    });
    let pending = node.subscribe();
    assert!(
        !node.control_responses.contains_key(&pending),
        "no response before the start offset is committed"
    );
    node.sync();
    let topics = vec![topic().into()];
    assert_eq!(node.control_responses.get(&pending), Some(&ControlResponse::Subscribed { topics }));

    let first = node.pull();
    assert_eq!(first.iter().map(|&(o, n, _)| (o, n)).collect::<Vec<_>>(), [(0, 1), (1, 1), (2, 1)]);
    assert_eq!(node.pull(), []);
    let tokens = vec![first[0].2, first[2].2];
    let subscription = subscription();
    let id = node.request(Request::Settle { subscription, tokens, settlement: Settlement::Ack });
    let response = node.responses.get(&id);
    assert!(matches!(response, Some(Response::Settled { count: 2, .. })), "{response:?}");

    node.advance(Duration::from_secs(6));
    assert_eq!(node.pull(), [], "the attempt is committed before it is delivered");
    node.sync();
    let again = node.pull();
    assert_eq!(again.iter().map(|&(o, n, _)| (o, n)).collect::<Vec<_>>(), [(1, 2)]);

    let mut node = node.crash();
    let after = node.pull();
    assert_eq!(after.iter().map(|&(o, n, _)| (o, n)).collect::<Vec<_>>(), [(1, 2)]);
}

/// The limit on elapsed time in one test case. It is below the two-minute dedup window.
const ELAPSED_MILLIS_MAX: u64 = 110_000;

#[derive(Clone, Debug)]
enum Step {
    Publish(u8),
    SyncOne,
    Sync,
    Advance(u16),
    PullAndAcknowledge,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0u8..40).prop_map(Step::Publish),
        6 => Just(Step::SyncOne),
        2 => Just(Step::Sync),
        2 => (0u16..9_000).prop_map(Step::Advance),
        2 => Just(Step::PullAndAcknowledge),
        1 => Just(Step::Crash),
    ]
}

proptest! {
    #![proptest_config(Config {
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
        ..Config::default()
    })]

    /// Within the dedup window, an acknowledged id is stored exactly once, at the acknowledged
    /// offset.
    #[test]
    fn acknowledged_message_is_stored_once_at_its_offset(
        steps in prop::collection::vec(step(), 1..120),
    ) {
        let mut node = Node::start(Disk::default());
        let mut pending: BTreeMap<RequestId, String> = BTreeMap::new();
        let mut acknowledged: BTreeMap<String, u64> = BTreeMap::new();
        let mut elapsed = 0;
        node.subscribe();
        for step in steps {
            match step {
                Step::Publish(id) => {
                    let id = format!("m{id}");
                    pending.insert(node.publish(&id), id);
                }
                Step::SyncOne => node.sync_one(),
                Step::Sync => node.sync(),
                // Stay within the dedup window.
                Step::Advance(millis) if elapsed + u64::from(millis) >= ELAPSED_MILLIS_MAX => {}
                Step::Advance(millis) => {
                    elapsed += u64::from(millis);
                    node.advance(Duration::from_millis(millis.into()));
                }
                Step::PullAndAcknowledge => {
                    let id = subscription();
                    let known = node.disk.changes.iter().any(
                        |change| matches!(change, Change::Subscribe { .. }));
                    if known {
                        let tokens = node.pull().into_iter().map(|(.., token)| token).collect();
                        let settlement = Settlement::Ack;
                        node.request(Request::Settle { subscription: id, tokens, settlement });
                    }
                }
                Step::Crash => {
                    node = node.crash();
                    pending.clear();
                }
            }
            for (id, response) in std::mem::take(&mut node.responses) {
                let offset = published(Some(&response)).map(|(offset, _)| offset);
                if let (Some(id), Some(offset)) = (pending.remove(&id), offset) {
                    let before = *acknowledged.entry(id.clone()).or_insert(offset);
                    prop_assert_eq!(before, offset, "{} moved", id);
                }
            }
        }
        node.sync();
        let all = node.read_all();
        for (id, offset) in &acknowledged {
            prop_assert_eq!(all.get(*offset as usize), Some(id));
        }
        let distinct: std::collections::BTreeSet<&String> = all.iter().collect();
        prop_assert_eq!(distinct.len(), all.len(), "an id is stored twice: {:?}", all);
    }
}
