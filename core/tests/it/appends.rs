//! Atomic appends: conditions, limits, writers, and the readers of binary messages.

mod options;
mod readers;
mod writers;

use bytes::Bytes;
use sprawl_core::broker::command::{
    APPEND_BATCH_BYTES_MAX, APPEND_BATCH_MESSAGES_MAX, AppendBatch, Command, CommandResponse,
    PartitionCommand,
};
use sprawl_core::broker::log::{Message, RedriveConditions, WriterSequence};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::*;
use sprawl_core::time::WallTime;

use crate::admission::busy_node;
use crate::harness::{Disk, Node, published, topic};

/// The first offset of a stored batch, and whether it was a duplicate.
type Outcome = Result<(u64, bool), Refused>;

/// Starts a node with an empty topic.
pub(crate) fn started() -> Node {
    prepared(Node::start(Disk::default()))
}

/// Like `started`, at a feature level that only the test raises.
pub(crate) fn started_at(level: u32) -> Node {
    let mut node = started();
    node.hold_level(level);
    node
}

/// Creates the topic if it is missing.
fn prepared(mut node: Node) -> Node {
    configure(&mut node, ConfigPatch::default());
    node
}

fn configure(node: &mut Node, patch: ConfigPatch) {
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: true });
    node.sync();
}

/// Returns a message that a publish cannot express.
pub(crate) fn binary_message() -> Message {
    let binary = Some(Bytes::from_static(b"\xff\0"));
    Message {
        key: binary.clone(),
        content_type: Some("a/b".to_owned()),
        headers: vec![("h".to_owned(), binary), ("h".to_owned(), None)],
        created: Some(WallTime(9)),
        ..Message::default()
    }
}

fn sized(bytes: usize) -> Message {
    Message { payload: Some(vec![1; bytes].into()), ..Message::default() }
}

pub(crate) fn batch(messages: Vec<Message>) -> AppendBatch {
    AppendBatch::new(Source(1), messages)
}

pub(crate) fn writer(id: &str, epoch: u64, sequence: u64) -> WriterSequence {
    WriterSequence { id: id.parse().expect("valid name"), epoch, sequence }
}

/// Returns a writer's batch of `count` messages.
pub(crate) fn by(id: &str, epoch: u64, sequence: u64, count: usize) -> AppendBatch {
    AppendBatch { writer: Some(writer(id, epoch, sequence)), ..batch(vec![sized(1); count]) }
}

/// Returns a batch with these ids. An empty string gives a message without an id.
fn with_ids(ids: &[&str]) -> AppendBatch {
    batch(ids.iter().map(|id| Message { id: id.parse().ok(), ..sized(1) }).collect())
}

pub(crate) fn request(batch: AppendBatch) -> Request {
    let command = PartitionCommand {
        topic: topic(),
        partition: 0,
        of: None,
        command: Command::Append(batch),
    };
    Request::Command(command.into())
}

fn send(node: &mut Node, batch: AppendBatch) -> RequestId {
    node.request(request(batch))
}

fn outcome(node: &mut Node, id: RequestId) -> Option<Outcome> {
    node.responses.remove(&id).map(outcome_of)
}

pub(crate) fn outcome_of(response: Response) -> Outcome {
    match response {
        Response::Command(response) => match *response {
            CommandResponse::Appended(one) => Ok((one.first.0, one.duplicate)),
            other => panic!("expected an append response, got {other:?}"),
        },
        Response::Refused(refused) => Err(refused),
        other => panic!("expected an append response, got {other:?}"),
    }
}

pub(crate) fn append(node: &mut Node, batch: AppendBatch) -> Outcome {
    let id = send(node, batch);
    node.sync();
    outcome(node, id).expect("a response")
}

fn rejected(error: AppendError) -> Outcome {
    Err(Refused::Append(error))
}

/// Decodes the messages in the response to a fetch.
fn messages(response: Option<Response>) -> Vec<Message> {
    let Some(Response::Fetched { records, .. }) = response else {
        panic!("expected a fetch response, got {response:?}");
    };
    records.iter().map(|one| one.message().expect("a valid entry").expect("a message")).collect()
}

#[test]
fn batch_is_acknowledged_and_visible_only_once_it_is_durable() {
    let mut node = started();
    let sent = vec![binary_message(), sized(0), Message::default()];
    let id = send(&mut node, batch(sent.clone()));
    assert_eq!(outcome(&mut node, id), None);
    assert_eq!(messages(node.fetch(Offset(0))), []);
    let mut node = node.crash();
    assert_eq!(append(&mut node, batch(sent.clone())), Ok((0, false)));
    let counters = node.shards.iter().map(|shard| shard.status().counters);
    assert_eq!(counters.map(|one| (one.appended_batches, one.published)).max(), Some((1, 3)));
    assert_eq!(messages(node.crash().fetch(Offset(0))), sent);
}

#[test]
fn partitions_that_share_the_writes_get_checkpoints() {
    let mut node = Node::start(Disk::default());
    let partitions = 48;
    configure(&mut node, ConfigPatch { partitions: Some(partitions), ..ConfigPatch::default() });
    let megabytes = 80 * node.shards.len() as u32;
    assert!(megabytes / partitions < 15, "no partition is due by itself");
    for number in 0..megabytes {
        let partition = number % partitions;
        let command = Command::Append(batch(vec![sized(1 << 20)]));
        assert!(number > 60 || node.disk.checkpoints.is_empty());
        node.request(Request::Command(
            PartitionCommand { topic: topic(), partition, of: None, command }.into(),
        ));
        node.sync();
    }
    assert!(node.disk.checkpoints.len() >= partitions as usize / node.shards.len());
}

#[test]
fn invalid_batch_stores_nothing() {
    let mut node = started();
    let count_max = APPEND_BATCH_MESSAGES_MAX;
    let bytes_max = APPEND_BATCH_BYTES_MAX;
    let late = Message { created: Some(WallTime(NUMBER_MAX + 1)), ..sized(1) };
    let headers = vec![(String::new(), None)];
    let with_header = batch(vec![Message { headers, ..sized(bytes_max) }]);
    assert_eq!(with_header.validate_new(), Err(AppendError::TooLarge(bytes_max as u64)));
    assert_eq!(batch(vec![sized(bytes_max)]).validate_new(), Ok(()));
    let long_key = Message { key: sized(bytes_max + 4_097).payload, ..sized(0) };
    assert_eq!(batch(vec![sized(2 * bytes_max)]).validate(), Ok(()), "a large dead letter");
    for (batch, error) in [
        (batch(Vec::new()), AppendError::Empty),
        (batch(vec![sized(0); count_max + 1]), AppendError::TooManyMessages(count_max as u64)),
        (batch(vec![sized(bytes_max), sized(1)]), AppendError::TooLarge(bytes_max as u64)),
        (batch(vec![long_key]), AppendError::TooLarge(bytes_max as u64)),
        (batch(vec![sized((64 << 20) + 4_097)]), AppendError::TooLarge(bytes_max as u64)),
        (batch(vec![late]), AppendError::OutOfRange),
        (by("w", 0, u64::MAX, 2), AppendError::OutOfRange),
        (with_ids(&["a", "b", "a"]), AppendError::RepeatedId("a".parse().expect("valid id"))),
    ] {
        assert_eq!(append(&mut node, batch), rejected(error));
    }
    assert_eq!(append(&mut node, batch(vec![sized(bytes_max)])), Ok((0, false)));
}

#[test]
fn one_oversized_payload_rejects_the_whole_batch() {
    let mut node = started();
    configure(&mut node, ConfigPatch { message_bytes_max: Some(Some(10)), ..Default::default() });
    let too_large = Err(Refused::PayloadTooLarge(topic(), 10));
    assert_eq!(append(&mut node, batch(vec![sized(1), sized(11)])), too_large);
    assert_eq!(append(&mut node, batch(vec![sized(10); 2])), Ok((0, false)));
}

#[test]
fn expected_offset_counts_uncommitted_messages_and_does_not_affect_a_retry() {
    let mut node = started();
    let at = |offset, batch| AppendBatch { expected_offset: Some(Offset(offset)), ..batch };
    send(&mut node, at(0, by("a", 0, 0, 2)));
    let moved = Refused::OffsetMoved { expected: Offset(0), end: Offset(2) };
    assert_eq!(append(&mut node, at(0, by("b", 0, 0, 1))), Err(moved));
    assert_eq!(append(&mut node, at(0, by("a", 0, 0, 2))), Ok((0, true)));
    assert_eq!(append(&mut node, at(2, by("b", 0, 0, 1))), Ok((2, false)));
}

#[test]
fn redrive_is_refused_only_for_an_unsearched_message_of_its_key() {
    let mut node = started();
    let keyed = |key: &'static str| Message { key: Some(key.into()), ..sized(1) };
    let redrive = |key: &'static str, partition: u32| {
        let redrive = Some(RedriveConditions { period: None, searched_partition: Some(partition) });
        let id = Some(format!("redriven-{key}").parse().expect("valid id"));
        let message = Message { id, ..keyed(key) };
        AppendBatch { expected_offset: Some(Offset(1)), redrive, ..batch(vec![message]) }
    };
    send(&mut node, batch(vec![keyed("a"), keyed("b"), keyed("c")]));
    let moved = Refused::OffsetMoved { expected: Offset(1), end: Offset(3) };
    assert_eq!(append(&mut node, redrive("b", 0)), Err(moved));
    // It has searched another partition, so it must not take offset 3.
    send(&mut node, redrive("d", 1));
    assert_eq!(append(&mut node, redrive("a", 0)), Ok((3, false)));
}

#[test]
fn batch_for_an_earlier_leader_epoch_is_rejected() {
    let mut node = started();
    let leader_epoch = node.view.partition_number(&topic(), 0).map(|partition| partition.epoch);
    let fenced = AppendBatch { leader_epoch, ..batch(vec![sized(1)]) };
    assert_eq!(append(&mut node, fenced.clone()), Ok((0, false)));
    assert_eq!(append(&mut node.crash(), fenced), rejected(AppendError::LeaderEpochChanged));
}

#[test]
fn ids_deduplicate_a_whole_batch_and_reject_a_partial_repeat() {
    let mut node = started();
    assert_eq!(append(&mut node, with_ids(&["a", "b", "c"])), Ok((0, false)));
    let mut node = node.crash();
    assert_eq!(append(&mut node, with_ids(&["a", "b", "c"])), Ok((0, true)));
    let known = rejected(AppendError::DuplicateId("b".parse().expect("valid id"), Offset(1)));
    for ids in [["b", "a"], ["b", "d"], ["d", "b"], ["b", ""]] {
        assert_eq!(append(&mut node, with_ids(&ids)), known, "{ids:?}");
    }
    let new_sequence = AppendBatch { writer: Some(writer("w", 0, 0)), ..with_ids(&["b"]) };
    assert_eq!(append(&mut node, new_sequence), known);
    let id = node.publish("c");
    assert_eq!(published(node.responses.get(&id)), Some((2, true)));
    assert_eq!(append(&mut node, with_ids(&["d", ""])), Ok((3, false)));
}

#[test]
fn batches_wait_in_the_admission_queue_in_order_and_are_shed_when_it_is_full() {
    let mut node = prepared(busy_node(3_000).0);
    node.publish("unsynced");
    let ids = [0, 3, 6].map(|sequence| send(&mut node, by("w", 0, sequence, 3)));
    let shed = outcome(&mut node, ids[2]);
    assert!(matches!(shed, Some(Err(Refused::OverShare { .. }))), "{shed:?}");
    node.sync();
    assert_eq!(outcome(&mut node, ids[0]), Some(Ok((3, false))));
    assert_eq!(outcome(&mut node, ids[1]), Some(Ok((6, false))));
}
