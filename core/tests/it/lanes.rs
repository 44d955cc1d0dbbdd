//! The lanes of writers: a partition recognizes the retry of a generated id without the dedup
//! window (rule D9). `forwarding::ranges` tests their moves.

use std::ops::Range;
use std::time::Duration;

use sprawl_core::broker::log::{LaneBatch, LaneId, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{FetchFrom, Request, Response, Routed};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::error::Refused;
use sprawl_core::ids::Source;
use sprawl_core::level::{OLDEST_LEVEL, SAFE_DEFAULTS_LEVEL};

use crate::appends::started_at;
use crate::harness::cluster::brokers::BrokerCluster;
use crate::harness::{Node, id_of, plain_message, published, topic};
use crate::tiering::{advance, status};

/// The offset of a stored message, and whether it was a duplicate.
type Outcome = Result<(u64, bool), Refused>;

/// A memory budget for 100 ids.
const SMALL_BUDGET: usize = 100 * 64;

/// Returns a batch of a lane of the writer whose ids start with `writer-`.
pub(crate) fn lane_batch(lane: u64, number: u64) -> LaneBatch {
    LaneBatch { lane: LaneId::new("writer", lane), number }
}

/// Returns the publish of the writer's message with this serial number.
pub(crate) fn generated(serial: u64, lane: Option<LaneBatch>) -> PublishRequest {
    let message = plain_message(&format!("writer-{serial}"));
    let options = PublishOptions { lane, ..PublishOptions::default() };
    PublishRequest { source: Source(1), topic: topic(), message, options }
}

fn attempt(lane: impl Into<Option<LaneBatch>>, serials: Range<u64>) -> Request {
    let lane = lane.into();
    let messages = serials.map(|serial| generated(serial, lane)).collect();
    Request::PublishBatch(messages, Routed::default())
}

#[track_caller]
fn outcomes(response: Option<Response>) -> Vec<Outcome> {
    let Some(Response::Batch(responses)) = response else {
        panic!("expected the response to a batch, got {response:?}");
    };
    let outcome = |response| match response {
        Response::Published { offset, duplicate, .. } => Ok((offset.0, duplicate)),
        Response::Refused(refused) => Err(refused),
        other => panic!("expected the response to a publish, got {other:?}"),
    };
    responses.into_iter().map(outcome).collect()
}

#[track_caller]
fn send(node: &mut Node, lane: impl Into<Option<LaneBatch>>, serials: Range<u64>) -> Vec<Outcome> {
    let id = node.request(attempt(lane, serials));
    node.sync();
    outcomes(node.responses.remove(&id))
}

/// Publishes a message whose id its user has chosen.
fn publish_chosen(node: &mut Node, number: u64) -> Option<(u64, bool)> {
    let id = node.publish(&format!("chosen-{number}"));
    node.sync();
    published(node.responses.get(&id))
}

fn stored(offsets: Range<u64>) -> Vec<Outcome> {
    offsets.map(|offset| Ok((offset, false))).collect()
}

fn duplicates(offsets: Range<u64>) -> Vec<Outcome> {
    offsets.map(|offset| Ok((offset, true))).collect()
}

fn finished(number: u64, newest: u64) -> Vec<Outcome> {
    vec![Err(Refused::NumberPassed { number, newest })]
}

fn dedup_bytes(node: &Node) -> u64 {
    node.shards.iter().map(|shard| shard.dedup_usage().bytes).sum()
}

#[test]
fn retry_is_a_duplicate_whole_in_part_and_split() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    let batch = lane_batch(0, 1);
    assert_eq!(send(&mut node, batch, 0..6), stored(0..6));
    for serials in [0..6, 2..5, 0..3, 3..6, 5..6] {
        assert_eq!(send(&mut node, batch, serials.clone()), duplicates(serials));
    }
    assert_eq!(node.read_all().len(), 6);
}

#[test]
fn batch_that_arrives_in_parts_is_remembered_whole() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    let batch = lane_batch(0, 1);
    assert_eq!(send(&mut node, batch, 0..1), stored(0..1));
    assert_eq!(send(&mut node, batch, 1..3), stored(1..3));
    assert_eq!(send(&mut node, batch, 0..5), [duplicates(0..3), stored(3..5)].concat());
    assert_eq!(send(&mut node, batch, 0..5), duplicates(0..5));
}

#[test]
fn retry_waits_for_the_commit_of_its_original() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    let [original, retry] = [(); 2].map(|()| node.request(attempt(lane_batch(0, 1), 0..3)));
    assert!(!node.responses.contains_key(&retry));
    node.sync();
    assert_eq!(outcomes(node.responses.remove(&original)), stored(0..3));
    assert_eq!(outcomes(node.responses.remove(&retry)), duplicates(0..3));
}

#[test]
fn late_attempt_of_a_finished_batch_is_refused_and_not_stored() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    send(&mut node, lane_batch(0, 1), 0..2);
    send(&mut node, lane_batch(1, 1), 2..4);
    send(&mut node, lane_batch(0, 5), 4..6);
    assert_eq!(send(&mut node, lane_batch(0, 1), 0..1), finished(1, 5));
    assert_eq!(send(&mut node, lane_batch(0, 4), 9..10), finished(4, 5));
    assert_eq!(send(&mut node, lane_batch(1, 1), 2..4), duplicates(2..4), "lanes are independent");
    assert_eq!(node.read_all().len(), 6);
}

#[test]
fn lanes_survive_a_restart_at_any_distance_from_the_checkpoint() {
    // A chosen id before the batches makes recovery read entries that the checkpoint has applied.
    for (before, after) in [(0, 0), (0, 20), (1, 20)] {
        let mut node = started_at(SAFE_DEFAULTS_LEVEL);
        (0..before).for_each(|number| _ = publish_chosen(&mut node, number));
        send(&mut node, lane_batch(0, 1), 0..3);
        send(&mut node, lane_batch(0, 2), 3..6);
        (before..after).for_each(|number| _ = publish_chosen(&mut node, number));
        assert!(after == 0 || !node.disk.checkpoints.is_empty());
        let bytes = dedup_bytes(&node);

        let mut node = node.crash();
        assert_eq!(dedup_bytes(&node), bytes);
        assert_eq!(send(&mut node, lane_batch(0, 2), 3..6), duplicates(before + 3..before + 6));
        assert_eq!(send(&mut node, lane_batch(0, 1), 0..1), finished(1, 2));
    }
}

#[test]
fn generated_ids_stay_out_of_the_dedup_window() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    send(&mut node, lane_batch(0, 0), 0..50);
    let one_batch = dedup_bytes(&node);
    assert!(one_batch > 0, "the lane counts towards the budget");
    for number in 1..10 {
        let serials = 50 * number..50 * (number + 1);
        assert_eq!(send(&mut node, lane_batch(0, number), serials.clone()), stored(serials));
    }
    assert_eq!((status(&node).window_ids, dedup_bytes(&node)), (0, one_batch));

    // Generated and chosen ids can share an entry.
    let lanes = [Some(lane_batch(0, 10)), None, Some(lane_batch(0, 10)), None];
    let messages = (500..).zip(lanes).map(|(serial, lane)| generated(serial, lane));
    node.request(Request::PublishBatch(messages.collect(), Routed::default()));
    node.sync();
    assert_eq!(status(&node).window_ids, 2);
    assert_eq!(send(&mut node, lane_batch(0, 10), 500..504), duplicates(500..504));
}

#[test]
fn lane_keeps_its_ids_when_other_traffic_has_emptied_the_window() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    node.shards.iter_mut().for_each(|shard| shard.set_dedup_budget(SMALL_BUDGET));
    send(&mut node, lane_batch(0, 1), 0..3);
    assert_eq!(publish_chosen(&mut node, 0), Some((3, false)));
    assert_eq!(send(&mut node, None, 1_000..1_200), stored(4..204));
    advance(&mut node, 20);
    publish_chosen(&mut node, 1);

    assert_eq!(publish_chosen(&mut node, 0), Some((205, false)), "the window has lost the id");
    assert_eq!(send(&mut node, lane_batch(0, 1), 0..3), duplicates(0..3));
}

#[test]
fn budget_evicts_only_idle_lanes() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    node.shards.iter_mut().for_each(|shard| shard.set_dedup_budget(SMALL_BUDGET));
    send(&mut node, lane_batch(0, 1), 0..60);
    advance(&mut node, 20);
    send(&mut node, lane_batch(1, 1), 60..120);
    advance(&mut node, 2);
    assert!(dedup_bytes(&node) < SMALL_BUDGET as u64, "{} bytes", dedup_bytes(&node));

    // The eviction is in the log, so a node with the default budget gives the same answers.
    let mut node = node.crash();
    assert_eq!(send(&mut node, lane_batch(1, 1), 60..120), duplicates(60..120));
    assert_eq!(send(&mut node, lane_batch(0, 1), 0..1), stored(120..121));
}

#[test]
fn idle_partition_forgets_its_lanes_after_two_minutes() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    send(&mut node, lane_batch(0, 1), 0..3);
    advance(&mut node, 119);
    assert_eq!(send(&mut node, lane_batch(0, 1), 0..3), duplicates(0..3));
    advance(&mut node, 3);
    assert_eq!(dedup_bytes(&node), 0);
    assert_eq!(send(&mut node, lane_batch(0, 1), 0..3), stored(3..6));
}

#[test]
fn attempts_may_differ_in_their_lane() {
    let lane = Some(lane_batch(0, 1));
    // A user's resend names no lane, and a writer whose principal has changed names another one.
    for (first, second) in [(lane, None), (None, lane), (lane, Some(lane_batch(1, 1)))] {
        let mut node = started_at(SAFE_DEFAULTS_LEVEL);
        assert_eq!(send(&mut node, first, 0..3), stored(0..3));
        assert_eq!(send(&mut node, second, 0..3), duplicates(0..3), "{first:?}, {second:?}");
    }
}

#[test]
fn message_is_found_by_its_generated_id() {
    let mut node = started_at(SAFE_DEFAULTS_LEVEL);
    send(&mut node, lane_batch(0, 1), 0..3);
    let from = FetchFrom::Id(generated(1, None).id().clone());
    let wait = Duration::ZERO;
    let id =
        node.request(Request::Fetch { topic: topic(), partition: 0, from, count_max: 9, wait });
    let response = node.responses.remove(&id);
    let Some(Response::Fetched { records, .. }) = response else { panic!("{response:?}") };
    assert_eq!(records.iter().map(id_of).collect::<Vec<_>>(), ["writer-1"]);
}

#[test]
fn batch_of_level_10_is_in_the_window_and_stays_known_after_the_upgrade() {
    let mut node = started_at(OLDEST_LEVEL);
    assert_eq!(send(&mut node, lane_batch(0, 1), 0..3), stored(0..3));
    assert_eq!(status(&node).window_ids, 3);
    node.hold_level(SAFE_DEFAULTS_LEVEL);
    assert_eq!(send(&mut node, lane_batch(0, 1), 0..5), [duplicates(0..3), stored(3..5)].concat());
    assert_eq!(send(&mut node, lane_batch(0, 1), 0..5), duplicates(0..5));
}

/// Creates the topic on three nodes, and sends two batches of one lane through a follower.
fn cluster_with_two_batches(level: u32) -> BrokerCluster {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level });
    nodes.create_topic("orders", 1);
    let follower = nodes.partition("orders", 0).leader.0 % 3 + 1;
    assert_eq!(send_via(&mut nodes, follower, lane_batch(0, 1), 0..3), stored(0..3));
    assert_eq!(send_via(&mut nodes, follower, lane_batch(0, 2), 3..6), stored(3..6));
    nodes
}

#[track_caller]
fn send_via(
    nodes: &mut BrokerCluster,
    via: u128,
    lane: LaneBatch,
    serials: Range<u64>,
) -> Vec<Outcome> {
    outcomes(Some(nodes.request(via, attempt(lane, serials))))
}

#[test]
fn every_node_forwards_the_lane_and_every_new_leader_knows_it() {
    let mut nodes = cluster_with_two_batches(SAFE_DEFAULTS_LEVEL);
    for _ in 0..4 {
        for via in 1..=3 {
            assert_eq!(send_via(&mut nodes, via, lane_batch(0, 2), 3..6), duplicates(3..6));
            assert_eq!(send_via(&mut nodes, via, lane_batch(0, 1), 0..1), finished(1, 2));
        }
        nodes.fail_over("orders", 0);
        nodes.advance(Duration::from_millis(100));
    }
    assert_eq!(nodes.read(1, "orders").len(), 6);
}

#[test]
fn cluster_of_level_10_recognizes_every_batch_by_the_window() {
    let mut nodes = cluster_with_two_batches(OLDEST_LEVEL);
    nodes.fail_over("orders", 0);
    nodes.advance(Duration::from_millis(100));
    for via in 1..=3 {
        assert_eq!(send_via(&mut nodes, via, lane_batch(0, 1), 0..3), duplicates(0..3));
    }
}
