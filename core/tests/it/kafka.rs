//! A partition's side of the Kafka features: transactions, watches, create times and offsets.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::{
    Command, CommandResponse, CompactCommand, CursorAction, CursorCommand,
};
use sprawl_core::broker::log::{
    CommitStamp, CommittedOffset, Isolation, LogBounds, MarkerKind, Message, TransactionMarker,
};
use sprawl_core::broker::request::{
    LocalRequest, LogRead, LogWatch, ProducerBatch, Request, Response,
};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::DeletionRule;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::*;
use sprawl_core::level::AGEING_LEVEL;
use sprawl_core::time::WallTime;

use crate::appends::outcome_of;
use crate::compaction::command;
use crate::harness::{Disk, Node, subscription, topic};

const PARTITION: PartitionId = PartitionId(1);
const PRODUCER: KafkaProducer = KafkaProducer { id: 7, epoch: 0 };

fn start(patch: ConfigPatch) -> Node {
    let mut node = Node::start(Disk::default());
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: true });
    node.sync();
    node
}

fn call(node: &mut Node, request: Request) -> Response {
    let id = node.request(request);
    node.sync();
    node.responses.remove(&id).expect("a response")
}

fn local(request: LocalRequest) -> Request {
    Request::Local(Box::new(request))
}

/// Produces one message with the key `k`; in a transaction if `sequence` is set.
fn produce(node: &mut Node, sequence: Option<u32>, created: u64) -> Result<(u64, bool), Refused> {
    let key = Some(Bytes::from("k"));
    let payload = Some(Bytes::from(vec![0; 300_000]));
    let created = Some(WallTime(created));
    let batch = ProducerBatch {
        source: Source(1),
        messages: vec![Message { key, payload, created, ..Message::default() }],
        producer: sequence.map(|sequence| (PRODUCER, sequence)),
        is_transactional: sequence.is_some(),
        needs_replicas: true,
        pack: None,
        resumes: false,
    };
    outcome_of(call(node, local(LocalRequest::Produce(PARTITION, Box::new(batch)))))
}

fn mark(node: &mut Node, number: u64, kind: MarkerKind) {
    let marker = TransactionMarker { producer: PRODUCER, number, kind };
    let response = call(node, command(topic(), Command::Marker { marker, peer: None }));
    assert!(matches!(response, Response::Command(_)), "{response:?}");
}

fn read(node: &mut Node, isolation: Isolation) -> Vec<u64> {
    let mut offsets = Vec::new();
    let mut from = Offset(0);
    loop {
        let read = LogRead {
            from,
            created_since: None,
            isolation,
            bytes_max: 1,
            keeps_packs: false,
            accepts_follower: false,
        };
        let response = call(node, local(LocalRequest::Read(PARTITION, read)));
        let Response::Fetched { records, next, .. } = response else { panic!("{response:?}") };
        offsets.extend(records.iter().map(|record| record.header().offset.0));
        if std::mem::replace(&mut from, next) == next {
            return offsets;
        }
    }
}

fn committed(node: &mut Node) -> Vec<u64> {
    read(node, Isolation::ReadCommitted)
}

/// Writes an aborted message between two others, and one more in an open transaction.
fn with_transactions(patch: ConfigPatch) -> Node {
    let mut node = start(patch);
    assert_eq!(produce(&mut node, None, 0), Ok((0, false)));
    mark(&mut node, 1, MarkerKind::Begin);
    assert_eq!(produce(&mut node, Some(0), 0), Ok((1, false)));
    mark(&mut node, 1, MarkerKind::Abort);
    mark(&mut node, 2, MarkerKind::Begin);
    assert_eq!(produce(&mut node, Some(1), 0), Ok((2, false)));
    node
}

#[test]
fn committed_readers_skip_aborted_messages_and_stop_at_open_ones() {
    let mut node = with_transactions(ConfigPatch::default());
    assert_eq!(produce(&mut node, None, 0), Ok((3, false)));
    let mut node = node.crash();
    node.sync();
    assert_eq!(committed(&mut node), [0]);
    assert_eq!(read(&mut node, Isolation::ReadUncommitted), [0, 1, 2, 3]);
    mark(&mut node, 2, MarkerKind::Commit);
    assert_eq!(committed(&mut node), [0, 2, 3]);
}

#[test]
fn batch_may_be_as_large_as_the_largest_entry() {
    let bytes = Bytes::from(vec![0; 9 << 20]);
    let validate = |count: usize, key: usize, payload: usize| {
        let key = Some(bytes.slice(..key));
        let payload = Some(bytes.slice(..payload));
        let batch = ProducerBatch {
            source: Source(1),
            messages: vec![Message { key, payload, ..Message::default() }; count],
            producer: None,
            is_transactional: false,
            needs_replicas: true,
            pack: None,
            resumes: false,
        };
        batch.validate()
    };
    assert_eq!(validate(63, 0, 1 << 20), Ok(()));
    assert_eq!(validate(100_000, 0, 500), Ok(()));
    // The payloads alone would fit a replication frame, but their entries would not.
    assert_eq!(validate(100_000, 0, 670), Err(AppendError::TooLarge(64 << 20)));
    assert_eq!(validate(2, 9 << 20, 0), Err(AppendError::TooLarge(8 << 20)));
}

#[test]
fn subscriptions_receive_only_committed_messages() {
    let mut node = start(ConfigPatch::default());
    node.subscribe();
    node.sync();
    let pulled = |node: &mut Node| node.pull().iter().map(|one| one.0).collect::<Vec<_>>();
    for (number, end, expected) in
        [(1, MarkerKind::Abort, vec![]), (2, MarkerKind::Commit, vec![1])]
    {
        mark(&mut node, number, MarkerKind::Begin);
        produce(&mut node, Some(number as u32 - 1), 0).expect("stored");
        assert_eq!(pulled(&mut node), [0; 0]);
        mark(&mut node, number, end);
        assert_eq!(pulled(&mut node), expected);
    }
}

#[test]
fn idle_producer_expires_after_a_day_unless_its_transaction_is_open() {
    let wait = |node: &mut Node, hours: u32| {
        for _ in 0..hours {
            node.advance(Duration::from_secs(3_600));
            node.sync();
        }
    };
    let mut node = with_transactions(ConfigPatch::default());
    assert_eq!(produce(&mut node, Some(2), 0), Ok((3, false)));
    wait(&mut node, 70);
    assert_eq!(produce(&mut node, Some(3), 0), Ok((4, false)));
    mark(&mut node, 2, MarkerKind::Commit);
    wait(&mut node, 23);
    assert_eq!(produce(&mut node, Some(3), 0), Ok((4, true)));
    wait(&mut node, 30);
    mark(&mut node, 3, MarkerKind::Begin);
    assert_eq!(produce(&mut node, Some(4), 0), Err(Refused::Append(AppendError::UnknownWriter)));
}

#[test]
fn idle_producer_expires_although_no_leader_lasts_a_day() {
    for has_other_traffic in [false, true] {
        let mut node = with_transactions(ConfigPatch::default());
        mark(&mut node, 2, MarkerKind::Commit);
        node.hold_level(AGEING_LEVEL);
        // The last leader starts after 30 hours, and still recognizes a prompt retry.
        for _ in 0..4 {
            node = node.crash();
            node.sync();
            assert_eq!(produce(&mut node, Some(1), 0), Ok((2, true)));
            for _ in 0..10 {
                node.advance(Duration::from_secs(3_600));
                node.sync();
            }
            if has_other_traffic {
                produce(&mut node, None, 0).expect("stored");
            }
        }
        mark(&mut node, 3, MarkerKind::Begin);
        let outcome = produce(&mut node, Some(2), 0);
        assert_eq!(outcome, Err(Refused::Append(AppendError::UnknownWriter)));
    }
}

#[test]
fn producer_of_an_idle_partition_expires() {
    let mut node = with_transactions(ConfigPatch::default());
    mark(&mut node, 2, MarkerKind::Commit);
    node.hold_level(AGEING_LEVEL);
    for _ in 0..50 {
        node.advance(Duration::from_secs(3_600));
        node.sync();
    }
    mark(&mut node, 3, MarkerKind::Begin);
    assert_eq!(produce(&mut node, Some(2), 0), Err(Refused::Append(AppendError::UnknownWriter)));
}

#[test]
fn idle_partition_that_keeps_its_messages_appends_nothing() {
    let entries_after_three_days = |node: &mut Node| {
        for _ in 0..72 {
            node.advance(Duration::from_secs(3_600));
            node.sync();
        }
        node.disk.logs[&PARTITION].len()
    };
    let patch = ConfigPatch { retention: Some(None), ..ConfigPatch::default() };
    let mut node = with_transactions(patch);
    mark(&mut node, 2, MarkerKind::Commit);
    node.hold_level(AGEING_LEVEL);
    node.subscribe();
    node.sync();
    let settled = entries_after_three_days(&mut node);
    assert_eq!(entries_after_three_days(&mut node), settled);
}

#[test]
fn control_records_of_a_partition_without_messages_are_trimmed() {
    let mut node = start(ConfigPatch::default());
    for number in 1..=1_000 {
        mark(&mut node, number, MarkerKind::Abort);
        node.advance(Duration::from_secs(60));
    }
    assert!(node.disk.log_starts[&PARTITION] > EntryIndex(500));
    let mut node = node.crash();
    node.sync();
    assert_eq!(produce(&mut node, None, 0), Ok((0, false)));
    assert_eq!(committed(&mut node), [0]);
}

#[test]
fn late_markers_and_batches_have_no_effect() {
    let mut node = with_transactions(ConfigPatch::default());
    mark(&mut node, 1, MarkerKind::Commit);
    assert_eq!(committed(&mut node), [0]);
    mark(&mut node, 2, MarkerKind::Commit);
    mark(&mut node, 2, MarkerKind::Begin);
    assert_eq!(produce(&mut node, Some(1), 0), Ok((2, true)));
    assert_eq!(produce(&mut node, Some(2), 0), Err(Refused::Append(AppendError::TransactionState)));
}

#[test]
fn an_aborted_message_supersedes_nothing_in_compaction() {
    let compaction = Some(true);
    let retention = Some(None);
    let mut node = with_transactions(ConfigPatch { compaction, retention, ..Default::default() });
    call(&mut node, command(topic(), Command::Compact(CompactCommand::Start)));
    assert_eq!(read(&mut node, Isolation::ReadUncommitted), [0, 1, 2]);
    mark(&mut node, 2, MarkerKind::Abort);
    node.sync();
    // The last message always stays, and is still hidden.
    assert_eq!(read(&mut node, Isolation::ReadUncommitted), [0, 2]);
    assert_eq!(committed(&mut node), [0]);
}

#[test]
fn a_watch_ends_when_a_transaction_does() {
    let mut node = with_transactions(ConfigPatch::default());
    let watch = LogWatch {
        reader: 1,
        positions: vec![(PARTITION, Offset(2))],
        isolation: Isolation::ReadCommitted,
        wait: Duration::from_secs(5),
        accepts_follower: false,
    };
    let id = node.request(local(LocalRequest::Watch(watch)));
    produce(&mut node, None, 0).expect("stored");
    assert!(!node.responses.contains_key(&id));
    mark(&mut node, 2, MarkerKind::Commit);
    let Some(Response::Command(response)) = node.responses.remove(&id) else { panic!("waiting") };
    let bounds = LogBounds { start: Offset(0), stable: Offset(4), end: Offset(4) };
    assert_eq!(*response, CommandResponse::Bounds(vec![Some(bounds)]));
}

#[test]
fn a_read_by_create_time_skips_older_blocks() {
    let mut node = start(ConfigPatch::default());
    for created in [10, 50, 20, 40] {
        produce(&mut node, None, created).expect("stored");
    }
    let mut node = node.crash();
    node.sync();
    for (from, at, first) in [(0, 30, Some(1)), (2, 30, Some(3)), (0, 51, None)] {
        let from = Offset(from);
        let created_since = Some(WallTime(at));
        let isolation = Isolation::ReadUncommitted;
        let read = LogRead {
            from,
            created_since,
            isolation,
            bytes_max: 1,
            keeps_packs: false,
            accepts_follower: false,
        };
        let response = call(&mut node, local(LocalRequest::Read(PARTITION, read)));
        let Response::Fetched { records, .. } = response else { panic!("{response:?}") };
        assert_eq!(records.first().map(|record| record.header().offset.0), first);
    }
}

#[test]
fn a_committed_offset_survives_trims_and_ignores_older_stamps() {
    let mut node = start(ConfigPatch::default());
    node.request_control(ControlRequest::ExtendGroup { id: subscription(), topics: vec![topic()] });
    node.sync();
    (0..3).for_each(|_| drop(produce(&mut node, None, 0)));
    let created = node.view.subscriptions[&subscription()].created;
    let run = |node: &mut Node, action| {
        let cursor = CursorCommand { subscription: subscription(), created, action };
        let response = call(node, command(topic(), Command::Cursor(cursor)));
        let Response::Command(response) = response else { panic!("{response:?}") };
        *response
    };
    let at = |offset| {
        Some(CommittedOffset {
            offset: Offset(offset),
            metadata: "m".to_owned(),
            leader_epoch: Some(3),
        })
    };
    let record = |number, offset| {
        CursorAction::RecordOffset(CommitStamp { number, ..CommitStamp::default() }, at(offset))
    };
    assert_eq!(run(&mut node, CursorAction::ReadOffset), CommandResponse::Offset(None));
    assert_eq!(run(&mut node, record(2, 1)), CommandResponse::Offset(at(1)));
    assert_eq!(run(&mut node, record(1, 0)), CommandResponse::Offset(at(1)));
    call(&mut node, Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(2) });
    let mut node = node.crash();
    node.sync();
    assert_eq!(run(&mut node, CursorAction::ReadOffset), CommandResponse::Offset(at(1)));
}

#[test]
fn group_has_a_lag_only_while_it_has_an_offset() {
    let mut node = start(ConfigPatch::default());
    node.request_control(ControlRequest::ExtendGroup { id: subscription(), topics: vec![topic()] });
    node.sync();
    (0..5).for_each(|_| drop(produce(&mut node, None, 0)));
    let created = node.view.subscriptions[&subscription()].created;
    // Returns the lag, the backlog, and the acknowledgements since the previous call.
    let measure = |node: &mut Node| {
        let mut sums = [0; 3];
        for shard in &mut node.shards {
            let activity = shard.take_activity();
            let lags = shard.lags(WallTime(0), &|_| true);
            sums[0] += lags.iter().map(|lag| lag.messages).sum::<u64>();
            sums[1] += activity.backlogs.values().sum::<u64>();
            sums[2] += activity.subscriptions.values().map(|one| one.acks).sum::<u64>();
        }
        sums
    };
    assert_eq!(measure(&mut node), [0, 0, 0]);
    let steps = [(1, Some(1), [4, 4, 0]), (2, Some(4), [1, 1, 3]), (3, None, [0, 0, 0])];
    for (number, offset, expected) in steps {
        let stamp = CommitStamp { number, ..CommitStamp::default() };
        let action =
            CursorAction::RecordOffset(stamp, offset.map(Offset).map(CommittedOffset::new));
        let cursor = CursorCommand { subscription: subscription(), created, action };
        call(&mut node, command(topic(), Command::Cursor(cursor)));
        assert_eq!(measure(&mut node), expected, "after the commit of {offset:?}");
    }
}

#[test]
fn message_counts_as_published_when_it_commits() {
    let mut node = start(ConfigPatch::default());
    // Returns the total, and the messages in the rates since the previous call.
    let measure = |node: &mut Node| {
        let mut sums = [0; 2];
        for shard in &mut node.shards {
            sums[0] += shard.status().counters.published;
            sums[1] += shard.take_activity().partitions.get(&PARTITION).map_or(0, |it| it.messages);
        }
        sums
    };
    assert_eq!(measure(&mut node), [0, 0]);
    node.publish("a");
    assert_eq!(measure(&mut node), [0, 0], "the entry is not synced");
    node.sync();
    assert_eq!(measure(&mut node), [1, 1]);
    assert_eq!(produce(&mut node, None, 0), Ok((1, false)));
    assert_eq!(measure(&mut node), [2, 1]);
}

#[test]
fn old_timestamps_expire_only_in_a_topic_that_asks_for_it() {
    for (is_on, kept) in [(false, vec![0, 1, 2, 3]), (true, vec![2, 3])] {
        let retention = Some(Some(Duration::from_secs(86_400)));
        let mut node = start(ConfigPatch { retention, ..ConfigPatch::default() });
        if is_on {
            node.request_control(ControlRequest::Set(vec![
                DeletionRule::CreateTime.turn_on(&topic()),
            ]));
        }
        node.advance(Duration::from_secs(2 * 86_400));
        node.sync();
        for created in [1, 2, NUMBER_MAX, 3] {
            produce(&mut node, None, created).expect("stored");
        }
        for expected in [vec![0, 1, 2, 3], kept] {
            for _ in 0..25 {
                node.advance(Duration::from_secs(10));
                node.sync();
            }
            assert_eq!(read(&mut node, Isolation::ReadCommitted), expected);
        }
    }
}
