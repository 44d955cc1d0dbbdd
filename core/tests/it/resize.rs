//! Growing, splitting and merging topics: the plans in the metadata, and moves on a single node.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use sprawl_core::broker::log::{PublishOptions, PublishRequest, UNPASSED_BARRIERS_MAX};
use sprawl_core::broker::request::{FetchFrom, Request, Response, Settlement};
use sprawl_core::broker::{ArchiveOptions, ShardOptions};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::{
    CatalogChange, Change, RestoredSubscription, RestoredTopic, View, WriteMode,
};
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::cluster::subscription::{Delivery, StartFrom};
use sprawl_core::cluster::topic::{
    ConfigPatch, PARTITIONS_MAX, RangeMove, Resize, Routing, TopicConfig,
};
use sprawl_core::error::{Refused, ResizeError};
use sprawl_core::ids::*;
use sprawl_core::key_order::KeyOrder;
use sprawl_core::level::{GROUPS_LEVEL, SAFE_DEFAULTS_LEVEL, SETTINGS_LEVEL};

use crate::harness::{Disk, Node, force_retire, plain_message, registration, subscription, topic};

pub(crate) const SPLIT: Resize = Resize::Split { partition: 0 };
pub(crate) const MERGE_BACK: Resize = Resize::Merge { partition: 1, into: Some(0) };
const HALF: u64 = 1 << 63;

/// Returns a key whose slot is in the given quarter of the hash space.
pub(crate) fn key_in(quarter: u64) -> String {
    let mut keys = (0..).map(|number| format!("key-{number}"));
    keys.find(|key| IdHash::of(key.as_bytes()).slot() >> 62 == quarter).expect("keys are endless")
}

pub(crate) fn keyed(id: &str, key: &str) -> PublishRequest {
    let mut message = plain_message(id);
    message.key = Some(key.to_owned().into());
    PublishRequest {
        source: Source(1),
        topic: topic(),
        message,
        options: PublishOptions::default(),
    }
}

/// Returns the partition, offset and duplicate flag of a successful publish.
#[track_caller]
pub(crate) fn stored(response: Option<&Response>) -> (u32, u64, bool) {
    match response {
        Some(Response::Published { partition, offset, duplicate }) => {
            (*partition, offset.0, *duplicate)
        }
        other => panic!("expected a stored message, got {other:?}"),
    }
}

fn apply(view: &mut View, change: &Change) {
    view.apply(view.version.next(), change);
    assert_eq!(view.check(), Ok(()));
}

fn view_with(config: TopicConfig, routing: Routing) -> View {
    let mut view = View::default();
    apply(&mut view, &Change::Bootstrap { cluster: ClusterId(1) });
    apply(&mut view, &Change::Register(registration(DiskId(1), Boot(1))));
    apply(&mut view, &Change::Raise { level: GROUPS_LEVEL });
    apply(&mut view, &View::creation(topic(), config, routing));
    view
}

fn view_of(partitions: u32) -> View {
    view_with(TopicConfig { partitions, ..TopicConfig::default() }, Routing::Range)
}

fn begin(view: &mut View, resize: Resize) -> Result<Vec<RangeMove>, Refused> {
    apply(view, &view.resizing(&topic(), resize, None)?);
    Ok(view.settings.range_moves(&topic()))
}

fn finish(view: &mut View) {
    while let Some(next) = view.settings.range_moves(&topic()).last() {
        let transfer = view.transfer_from(&topic(), next.from).expect("the donor has a move");
        apply(view, &Change::SwitchRange(transfer));
    }
}

/// Returns the width of each range minus one, after checking that the ranges cover every slot once.
fn widths(view: &View) -> Vec<u64> {
    let count = view.topics[&topic()].config.partitions;
    let mut ranges = Vec::new();
    for number in 0..count {
        let Some(range) = view.key_range(&topic(), number) else { continue };
        let id = view.partition_number(&topic(), number).map(|partition| partition.id);
        assert_eq!(view.partition_for(&topic(), None, || *range.start()), id);
        assert_eq!(view.partition_for(&topic(), None, || *range.end()), id);
        ranges.push(range.into_inner());
    }
    ranges.sort_unstable();
    assert!(ranges.windows(2).all(|pair| pair[0].1 + 1 == pair[1].0), "{ranges:x?}");
    assert_eq!((ranges[0].0, ranges[ranges.len() - 1].1), (0, u64::MAX));
    ranges.iter().map(|(first, last)| last - first).collect()
}

#[test]
fn split_reuses_the_partition_that_a_merge_emptied() {
    let mut view = view_of(1);
    let upper = RangeMove { from: 0, to: 1, first: HALF, last: u64::MAX };
    assert_eq!(begin(&mut view, SPLIT), Ok(vec![upper]));
    assert_eq!(view.key_range(&topic(), 1), None, "the route has not switched");
    finish(&mut view);
    begin(&mut view, Resize::Split { partition: 1 }).expect("the first move is done");
    finish(&mut view);
    let merged = begin(&mut view, Resize::Merge { partition: 1, into: None });
    assert_eq!(merged.map(|moves| moves[0].to), Ok(2), "the smaller neighbour");
    finish(&mut view);
    assert_eq!(begin(&mut view, SPLIT).map(|moves| moves[0].to), Ok(1));
    assert_eq!(view.topics[&topic()].partitions.len(), 3);
}

#[test]
fn impossible_resize_is_refused_with_the_reason() {
    let error = |view: &View, resize| view.plan_resize(&topic(), &resize).expect_err("refused");
    let merge = |partition, into| Resize::Merge { partition, into };
    let grow = |partitions| Resize::Grow { partitions };
    let mut view = view_of(3);
    assert_eq!(error(&view, grow(2)), Refused::PartitionsFixed(topic(), 3));
    assert_eq!(error(&view, merge(0, Some(3))), Refused::NoPartition(topic(), 3));
    let config = TopicConfig { compaction: true, ..TopicConfig::default() };
    let mut cases = vec![
        (error(&view, merge(0, Some(2))), ResizeError::NotAdjacent(topic(), 0, 2)),
        (error(&view, merge(0, Some(0))), ResizeError::NotAdjacent(topic(), 0, 0)),
        (error(&view, grow(u32::MAX)), ResizeError::TooManyPartitions(topic(), PARTITIONS_MAX)),
        (error(&view_of(1_024), SPLIT), ResizeError::TooManyPartitions(topic(), PARTITIONS_MAX)),
        (error(&view_of(1), merge(0, None)), ResizeError::OnlyRange(topic(), 0)),
        (error(&view_with(config.clone(), Routing::Range), SPLIT), ResizeError::Compacted(topic())),
        (error(&view_with(config, Routing::Modulo), SPLIT), ResizeError::Modulo(topic())),
    ];
    begin(&mut view, MERGE_BACK).expect("the partitions are neighbours");
    cases.push((error(&view, SPLIT), ResizeError::Moving(topic(), 0)));
    cases.push((error(&view, grow(9)), ResizeError::Moving(topic(), 1)));
    finish(&mut view);
    cases.push((error(&view, MERGE_BACK), ResizeError::NoRange(topic(), 1)));
    while begin(&mut view, SPLIT).is_ok() {
        finish(&mut view);
    }
    cases.push((error(&view, SPLIT), ResizeError::TooSmall(topic(), 0)));
    for (found, expected) in cases {
        assert_eq!(found, Refused::Resize(expected));
    }
}

#[test]
fn repeated_changes_have_no_effect() {
    let mut view = view_of(1);
    let split = view.resizing(&topic(), SPLIT, None).expect("the topic can split");
    apply(&mut view, &split);
    let switch = Change::SwitchRange(view.transfer_from(&topic(), 0).expect("a move is pending"));
    for change in [&split, &switch, &split, &switch] {
        apply(&mut view, change);
    }
    assert_eq!((widths(&view), view.settings.range_moves(&topic())), (vec![HALF - 1; 2], vec![]));
    begin(&mut view, MERGE_BACK).expect("the partitions are neighbours");
    finish(&mut view);
    begin(&mut view, SPLIT).expect("the topic can split");
    apply(&mut view, &switch);
    assert_eq!(view.settings.range_moves(&topic()).len(), 1, "the same range, but another move");
}

#[test]
fn replaced_donor_starts_its_move_again() {
    let mut view = view_of(1);
    begin(&mut view, SPLIT).expect("the topic can split");
    let old = view.transfer_from(&topic(), 0).expect("a move is pending");
    apply(&mut view, &Change::Register(registration(DiskId(2), Boot(1))));
    force_retire(&view, DiskId(1)).iter().for_each(|change| apply(&mut view, change));
    apply(
        &mut view,
        &Change::ReplaceLostPartitions { topic: topic(), partitions: vec![(old.donor, None)] },
    );
    apply(&mut view, &Change::SwitchRange(old.clone()));
    let new = view.transfer_from(&topic(), 0).expect("the move is still pending");
    assert!(new.pending == old.pending && new.donor != old.donor);
    let deletion = view.deletion(&topic(), None).expect("the topic exists");
    apply(&mut view, &deletion);
    apply(&mut view, &Change::SwitchRange(new));
    assert!(view.settings.is_empty() && !view.settings.has_moved_ranges(&topic()));
}

#[test]
fn modulo_routing_matches_kafka() {
    // The hashes are those that Kafka's own test of `murmur2` expects.
    let hashes = [
        ("21", -973_932_308_i32),
        ("foobar", -790_332_482),
        ("a-little-bit-long-string", -985_981_536),
        ("a-little-bit-longer-string", -1_486_304_829),
        ("abc", 479_470_107),
    ];
    let mut view = view_with(TopicConfig::default(), Routing::Modulo);
    assert_eq!(begin(&mut view, Resize::Grow { partitions: 997 }), Ok(vec![]));
    for (key, hash) in hashes {
        let id = view.partition_for(&topic(), Some(key.as_bytes()), || 0).expect("a partition");
        assert_eq!(view.partitions[&id].number, (hash & i32::MAX).unsigned_abs() % 997, "{key}");
    }
}

#[test]
fn new_topics_get_modulo_routing_from_level_11_and_stored_ones_keep_theirs() {
    let name = |name: &str| -> TopicName { name.parse().expect("a valid name") };
    let configure = |view: &mut View, topic: &str| {
        let patch = ConfigPatch { partitions: Some(2), ..ConfigPatch::default() };
        apply(view, &Change::ConfigureTopic { name: name(topic), patch, reset: false });
        view.settings.routing(&name(topic))
    };
    let mut view = view_of(1);
    assert_eq!(configure(&mut view, "old"), Routing::Range);
    apply(&mut view, &Change::Raise { level: SAFE_DEFAULTS_LEVEL });
    assert_eq!(configure(&mut view, "old"), Routing::Range);
    assert_eq!(configure(&mut view, "new"), Routing::Modulo);
    assert_eq!(configure(&mut view, "_dead.new"), Routing::Range);

    let topics = ["output", "copy"].map(|topic| (name(topic), TopicConfig::default())).into();
    let updates = vec![WriteMode::Mirror(1).to_update(&name("copy"))];
    let change = CatalogChange { updates, topics };
    let basis = view.settings.catalog_revision();
    apply(&mut view, &Change::Catalog { basis, change, requester: None });
    assert_eq!(view.settings.routing(&name("output")), Routing::Modulo);
    assert_eq!(view.settings.write_mode(&name("copy")), WriteMode::Mirror(1));
    assert_eq!(view.settings.routing(&name("copy")), Routing::Range);
}

#[test]
fn modulo_topic_grows_again_only_after_its_moves() {
    let config = TopicConfig { partitions: 2, ..TopicConfig::default() };
    let mut view = view_with(config, Routing::Modulo);
    apply(&mut view, &Change::Raise { level: SAFE_DEFAULTS_LEVEL });
    let moves = begin(&mut view, Resize::Grow { partitions: 4 }).expect("it can grow");
    assert_eq!(moves.iter().map(|one| (one.from, one.to)).collect::<Vec<_>>(), [(0, 2), (1, 3)]);
    assert_eq!(
        View::restore(&view.snapshot()).expect("a snapshot").settings.range_moves(&topic()),
        moves
    );
    for donor in 0..2 {
        let refused = view.plan_resize(&topic(), &Resize::Grow { partitions: 5 });
        assert_eq!(refused, Err(Refused::Resize(ResizeError::Moving(topic(), donor))));
        let transfer = view.transfer_from(&topic(), donor).expect("a pending move");
        apply(&mut view, &Change::SwitchRange(transfer));
    }
    assert_eq!(begin(&mut view, Resize::Grow { partitions: 5 }).map(|moves| moves.len()), Ok(4));
}

#[test]
fn even_ranges_stay_contiguous_while_they_grow() {
    for (before, after) in [(1, 2), (1, 9), (2, 3), (4, 5), (3, 12), (12, 13), (7, 40)] {
        let mut view = view_of(before);
        let moves = begin(&mut view, Resize::Grow { partitions: after }).expect("it can grow");
        assert!(moves.len() < (before + after) as usize);
        for next in moves {
            let transfer = view.transfer_from(&topic(), next.from).expect("a move is pending");
            apply(&mut view, &Change::SwitchRange(transfer));
            widths(&view);
        }
        assert_eq!(widths(&view).len(), after as usize);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn ranges_cover_every_slot_once_and_growth_evens_them(
        partitions in 1_u32..6,
        steps in prop::collection::vec((0_u8..5, 0_u32..8), 0..14),
    ) {
        let mut view = view_of(partitions);
        for (kind, number) in steps {
            let partitions = view.topics[&topic()].config.partitions + 1 + number;
            let resize = match kind {
                0 => Resize::Grow { partitions },
                1 | 2 => Resize::Split { partition: number },
                _ => Resize::Merge { partition: number, into: None },
            };
            let outcome = begin(&mut view, resize);
            view = View::restore(&view.snapshot()).expect("the snapshot is valid");
            prop_assert_eq!(outcome.unwrap_or_default(), view.settings.range_moves(&topic()));
            finish(&mut view);
            let widths = widths(&view);
            if kind == 0 {
                prop_assert_eq!(widths.len(), partitions as usize);
                prop_assert!(widths.iter().all(|width| width.abs_diff(widths[0]) <= 1));
            }
        }
    }
}

fn run(node: &mut Node, step: Duration, count: u32) {
    for _ in 0..count {
        node.sync();
        node.advance(step);
    }
    node.sync();
}

fn settle(node: &mut Node) {
    run(node, Duration::from_millis(50), 20);
}

fn control(node: &mut Node, request: ControlRequest) -> ControlResponse {
    let id = node.request_control(request);
    settle(node);
    node.control_responses.remove(&id).expect("a response")
}

fn resize(node: &mut Node, resize: Resize) -> ControlResponse {
    control(node, ControlRequest::Resize { topic: topic(), resize })
}

fn publish(node: &mut Node, message: PublishRequest) -> (u32, u64, bool) {
    let id = node.request(Request::Publish(message));
    settle(node);
    stored(node.responses.get(&id))
}

/// Starts a node with a subscription to a topic of one partition and range routing.
fn subscribed(options: ShardOptions) -> Node {
    let mut node = Node::start_with(Disk::default(), options);
    settle(&mut node);
    let config = TopicConfig::default();
    let create =
        ControlRequest::CreateTopic { name: topic(), config, routing: Routing::Range, basis: None };
    assert_eq!(control(&mut node, create), ControlResponse::Done);
    node.subscribe();
    settle(&mut node);
    node
}

/// Pulls and acknowledges, and returns the partition number of each message.
fn consume(node: &mut Node) -> Vec<u32> {
    let tokens: Vec<_> = node.pull().into_iter().map(|(.., token)| token).collect();
    let numbers = tokens.iter().map(|one| node.view.partitions[&one.partition].number).collect();
    node.request(Request::Settle {
        subscription: subscription(),
        tokens,
        settlement: Settlement::Ack,
    });
    settle(node);
    numbers
}

#[test]
fn control_reports_the_outcome_of_each_request() {
    let mut node = subscribed(ShardOptions::default());
    let request = ControlRequest::Resize { topic: topic(), resize: SPLIT };
    let ids = [node.request_control(request.clone()), node.request_control(request)];
    node.sync();
    let upper = RangeMove { from: 0, to: 1, first: HALF, last: u64::MAX };
    let moving = Refused::Resize(ResizeError::Moving(topic(), 0));
    let expected = [ControlResponse::Resized(vec![upper]), ControlResponse::Refused(moving)];
    assert_eq!(ids.map(|id| node.control_responses[&id].clone()), expected);
    assert_eq!(resize(&mut node, Resize::Grow { partitions: 2 }), ControlResponse::Resized(vec![]));
    let create = |name: &str, routing| ControlRequest::CreateTopic {
        name: name.parse().expect("a valid name"),
        config: TopicConfig::default(),
        routing,
        basis: None,
    };
    let fixed = Refused::Resize(ResizeError::RoutingFixed(topic(), "range"));
    assert_eq!(
        control(&mut node, create("orders", Routing::Modulo)),
        ControlResponse::Refused(fixed)
    );
    assert_eq!(control(&mut node, create("other", Routing::Modulo)), ControlResponse::Done);
    assert_eq!(
        node.view.settings.routing(&"other".parse().expect("a valid name")),
        Routing::Modulo
    );
}

#[test]
fn gap_that_compaction_leaves_does_not_carry_a_subscription_past_a_barrier() {
    let mut node = subscribed(ShardOptions::default());
    // Only then does compaction pass the subscription's cursor.
    node.shards.iter_mut().for_each(|shard| shard.set_nearly_full(true));
    resize(&mut node, SPLIT);
    publish(&mut node, keyed("old", &key_in(3)));
    publish(&mut node, keyed("removed before the barrier", &key_in(0)));
    resize(&mut node, MERGE_BACK);
    for (id, quarter) in [("removed after the barrier", 0), ("new", 3), ("kept", 0)] {
        publish(&mut node, keyed(id, &key_in(quarter)));
    }
    let patch = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
    control(&mut node, ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    run(&mut node, Duration::from_secs(1), 15);
    // Two pulls reach both partitions. The donor's message stays unacknowledged.
    let held: Vec<_> = [node.pull(), node.pull()].into_iter().flatten().map(|one| one.2).collect();
    assert_eq!(held.len(), 1);
    settle(&mut node);
    assert!(consume(&mut node).is_empty(), "the new message overtook the old one");
    let subscription = subscription();
    node.request(Request::Settle { subscription, tokens: held, settlement: Settlement::Ack });
    settle(&mut node);
    assert_eq!(consume(&mut node), [0, 0]);
}

#[test]
fn trim_does_not_carry_a_subscription_past_a_barrier() {
    let mut node = subscribed(ShardOptions::default());
    publish(&mut node, keyed("old", &key_in(3)));
    resize(&mut node, SPLIT);
    publish(&mut node, keyed("trimmed", &key_in(2)));
    assert_eq!(publish(&mut node, keyed("new", &key_in(3))), (1, 1, false));
    node.request(Request::Trim { topic: topic(), partition: 1, of: None, below: Offset(1) });
    settle(&mut node);
    // Two pulls reach both partitions. The donor's message stays unacknowledged.
    let held: Vec<_> = [node.pull(), node.pull()].into_iter().flatten().map(|one| one.2).collect();
    assert_eq!(held.len(), 1, "the new message overtook the old one");
    let subscription = subscription();
    node.request(Request::Settle { subscription, tokens: held, settlement: Settlement::Ack });
    settle(&mut node);
    assert_eq!([consume(&mut node), consume(&mut node)].concat(), [1]);
}

#[test]
fn reader_whose_view_lacks_a_donor_is_refused() {
    let mut node = subscribed(ShardOptions::default());
    let guarded = |node: &Node| KeyOrder::guard(&node.view, &topic(), FetchFrom::offset(Offset(0)));
    let is_served = |node: &mut Node, from: &FetchFrom| {
        let topic = topic();
        let from = from.clone();
        let id = node.request(Request::Fetch {
            topic,
            partition: 0,
            from,
            count_max: 9,
            wait: Duration::ZERO,
        });
        settle(node);
        matches!(&node.responses[&id], Response::Fetched { records, .. } if !records.is_empty())
    };
    publish(&mut node, keyed("old", &key_in(3)));
    // The first view shows no move. The second lacks partition 2.
    for (splits, donor) in [(1, 1), (2, 2)] {
        let stale = guarded(&node);
        for _ in 0..splits {
            resize(&mut node, SPLIT);
        }
        assert!(is_served(&mut node, &stale));
        resize(&mut node, Resize::Merge { partition: donor, into: Some(0) });
        let current = guarded(&node);
        assert!(!is_served(&mut node, &stale) && is_served(&mut node, &current));
    }
}

#[test]
fn resize_is_skipped_below_its_feature_level() {
    let mut view = view_of(1);
    view.level = SETTINGS_LEVEL;
    assert_eq!(begin(&mut view, SPLIT), Ok(vec![]));
    assert_eq!(view.topics[&topic()].partitions.len(), 1);
}

#[test]
fn move_survives_a_crash_after_any_write() {
    let key = key_in(3);
    for writes in 1..16 {
        let mut node = subscribed(ShardOptions { checkpoint_entries: 2, ..Default::default() });
        publish(&mut node, keyed("old", &key));
        node.request_control(ControlRequest::Resize { topic: topic(), resize: SPLIT });
        for _ in 0..writes {
            node.sync_one();
            node.advance(Duration::from_millis(30));
        }
        let mut node = node.crash();
        settle(&mut node);
        assert_eq!(publish(&mut node, keyed("new", &key)), (1, 0, false), "{writes} writes");
        let mut node = node.crash();
        assert_eq!(publish(&mut node, keyed("old", &key)), (0, 0, true), "{writes} writes");
        assert_eq!([consume(&mut node), consume(&mut node)], [[0], [1]], "{writes} writes");
    }
}

#[test]
fn publishes_in_the_admission_queue_are_stored_before_the_range_is_ceded() {
    let mut node = subscribed(ShardOptions { in_flight_bytes: 64 << 10, ..Default::default() });
    let mut ids = Vec::new();
    for number in 0..60 {
        if number == 40 {
            node.request_control(ControlRequest::Resize { topic: topic(), resize: SPLIT });
        }
        let mut request = keyed(&format!("m{number}"), &key_in(3));
        request.message.payload = Some(Bytes::from(vec![0; 40 << 10]));
        ids.push(node.request(Request::Publish(request)));
        if number >= 40 {
            node.sync_one();
            node.advance(Duration::from_millis(1));
        }
    }
    assert!(node.shards.iter().any(|shard| shard.status().admission.waiting_bytes > 0));
    settle(&mut node);
    let places: Vec<_> = ids.iter().map(|id| stored(node.responses.get(id))).collect();
    assert!(places.is_sorted() && places[39] == (0, 39, false), "{places:?}");
    assert_eq!(publish(&mut node, keyed("last", &key_in(3))).0, 1);
}

#[test]
fn many_ids_move_in_several_records() {
    let mut node = subscribed(ShardOptions::default());
    let message = |number: u32| keyed(&format!("m{number}"), "key");
    for batch in 0..4 {
        let messages = (batch * 9_000..(batch + 1) * 9_000).map(message).collect();
        node.request(Request::PublishBatch(messages, Default::default()));
        node.sync();
    }
    resize(&mut node, SPLIT);
    resize(&mut node, Resize::Merge { partition: 0, into: None });
    for number in [0, 32_767, 32_768, 35_999] {
        assert_eq!(publish(&mut node, message(number)), (0, number.into(), true));
    }
    assert_eq!(publish(&mut node, message(36_000)), (1, 0, false));
}

#[test]
fn move_waits_while_a_subscription_has_too_many_barriers_ahead() {
    let mut node = subscribed(ShardOptions::default());
    publish(&mut node, keyed("unconsumed", &key_in(3)));
    let mut moves = 0;
    for resize in [SPLIT, MERGE_BACK].into_iter().cycle().take(3 * UNPASSED_BARRIERS_MAX) {
        node.request_control(ControlRequest::Resize { topic: topic(), resize });
        run(&mut node, Duration::from_millis(30), 3);
        if !node.view.settings.range_moves(&topic()).is_empty() {
            break;
        }
        moves += 1;
    }
    assert_eq!(moves, 2 * UNPASSED_BARRIERS_MAX);
    assert_eq!(publish(&mut node, keyed("meanwhile", &key_in(3))), (0, 1, false));
    assert_eq!(consume(&mut node), [0]);
    assert_eq!(node.view.settings.range_moves(&topic()), []);
    run(&mut node, Duration::from_millis(10), 3 * UNPASSED_BARRIERS_MAX as u32);
    assert_eq!(consume(&mut node), [0], "the second message is behind all barriers");
}

fn archiving() -> ShardOptions {
    let long = Duration::from_secs(1_000);
    let archive = ArchiveOptions {
        segment_bytes: 2_000,
        segment_age: Duration::from_secs(5),
        keep: long,
        linger: long,
        rate: None,
    };
    ShardOptions { archive: Some(archive), ..ShardOptions::default() }
}

/// Waits for the uploads, and returns the newest archived checkpoint of each partition.
fn archived(node: &mut Node) -> Vec<Option<Origin>> {
    run(node, Duration::from_secs(1), 200);
    let newest = |partition| {
        let home = RemotePartition { cluster: node.disk.cluster, partition };
        node.disk.remote_checkpoints.keys().rev().find_map(|name| Origin::named(home, name))
    };
    node.view.topics[&topic()].partitions.iter().map(|range| newest(range.partition)).collect()
}

/// Restores the topic and its subscription in a new cluster.
fn restored(node: Node, origins: Vec<Option<Origin>>) -> Node {
    let Disk { objects, remote_checkpoints, wall, .. } = node.disk;
    let disk = Disk { objects, remote_checkpoints, wall, cluster: ClusterId(9), ..Disk::default() };
    let id = subscription();
    let topics = vec![topic().into()];
    let from = StartFrom::Earliest;
    let subscribers =
        vec![RestoredSubscription { id, topics, from, delivery: Delivery::default() }];
    let config = node.view.topics[&topic()].config.clone();
    let beyond = node.view.partitions.last_id();
    let settings = node.view.settings_to_restore(&topic());
    let names: BTreeSet<_> = settings.iter().map(|(key, _)| key.name.as_str()).collect();
    assert_eq!(names, ["layout"].into());
    let restored = RestoredTopic { name: topic(), config, origins, beyond, subscribers };
    let mut node = Node::start_with(disk, archiving());
    settle(&mut node);
    let request = ControlRequest::RestoreTopic(restored, settings);
    assert_eq!(control(&mut node, request), ControlResponse::Done);
    settle(&mut node);
    node
}

#[test]
fn restore_keeps_ranges_and_barriers() {
    let mut node = subscribed(archiving());
    let key = key_in(1);
    publish(&mut node, keyed("old", &key));
    resize(&mut node, SPLIT);
    resize(&mut node, SPLIT);
    assert_eq!(publish(&mut node, keyed("new", &key)), (2, 0, false));
    let origins = archived(&mut node);
    let before = widths(&node.view);
    let mut node = restored(node, origins);
    assert_eq!(widths(&node.view), before);
    assert_eq!(publish(&mut node, keyed("newest", &key)), (2, 1, false));
    assert_eq!([consume(&mut node), consume(&mut node)], [vec![0], vec![2, 2]]);
}

#[test]
fn barriers_do_not_deadlock_when_the_donor_lost_its_cession() {
    let mut node = subscribed(archiving());
    let key = key_in(3);
    publish(&mut node, keyed("kept", &key));
    let donor = archived(&mut node)[0];
    let early_checkpoints = node.disk.remote_checkpoints.clone();
    for number in 0..5 {
        publish(&mut node, keyed(&format!("lost-{number}"), &key));
    }
    resize(&mut node, SPLIT);
    publish(&mut node, keyed("moved", &key));
    let receiver = archived(&mut node)[1];
    node.disk.remote_checkpoints.extend(early_checkpoints);
    let mut node = restored(node, vec![donor, receiver]);
    resize(&mut node, MERGE_BACK);
    assert_eq!(publish(&mut node, keyed("back", &key)), (0, 1, false));
    assert_eq!([(); 3].map(|()| consume(&mut node)), [[0], [1], [0]]);
}
