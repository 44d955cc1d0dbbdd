//! The offsets that a coordinator serves without their data partitions (rule Q8).

use sprawl_core::broker::log::{CommittedOffset, MarkerKind, TransactionMarker};
use sprawl_core::broker::request::Request;
use sprawl_core::ids::{KafkaProducer, Offset, PartitionId};
use sprawl_core::tasks::groups::{
    OFFSETS_PER_REQUEST_MAX, OffsetsAction, OffsetsReply, OffsetsRequest,
};

use super::*;
use crate::harness::cluster::brokers::task_hosts::is_commit;

/// These methods concern the first partition of `t`.
impl Fixture {
    fn offsets(&mut self, action: OffsetsAction) -> OffsetsReply {
        let view = self.cluster.view(1).version;
        match self.ask(GroupAction::Offsets(OffsetsRequest { view, action })) {
            GroupReply::Offsets(reply) => reply,
            other => panic!("expected a reply about offsets, got {other:?}"),
        }
    }

    fn commit_offset(&mut self, offset: u64) {
        let commit =
            CommittedOffset { offset: Offset(offset), metadata: String::new(), leader_epoch: None };
        let offsets = vec![(self.cluster.partition("t", 0).id, commit)];
        let action = OffsetsAction::Commit { committer: claim("", -1), producer: None, offsets };
        assert_eq!(self.offsets(action), OffsetsReply::Stored);
        self.cluster.advance(SECOND / 10);
    }

    /// Returns the offset, unless a client would have to ask the data partition for it.
    fn known_offset(&mut self) -> Option<u64> {
        let reply = self.offsets(OffsetsAction::Read(vec![self.cluster.partition("t", 0).id]));
        let OffsetsReply::Pending(mut all) = reply else { panic!("unexpected {reply:?}") };
        all.remove(0).unapplied.map(|commit| commit.expect("the group has committed").offset.0)
    }

    fn data_entries(&self) -> usize {
        let partition = self.cluster.partition("t", 0);
        self.cluster.entries(partition.leader, partition.id).count()
    }
}

/// Returns a group that has committed the first of two messages.
fn committed(nodes: u128) -> Fixture {
    let mut fixture = Fixture::new(nodes);
    let messages = vec![crate::appends::binary_message(); 2];
    let Request::Command(mut append) = crate::appends::request(crate::appends::batch(messages))
    else {
        panic!("an append is a command")
    };
    append.topic = name("t");
    let response = fixture.cluster.request(1, Request::Command(append));
    assert_eq!(crate::appends::outcome_of(response), Ok((0, false)));
    fixture.commit_offset(1);
    fixture
}

#[test]
fn settled_offset_is_served_without_its_data_partition() {
    let mut fixture = committed(3);
    fixture.cluster.env.tasks.hold_if =
        |request| matches!(request, Request::Command(command) if command.topic == name("t"));
    assert_eq!(fixture.known_offset(), Some(1));
    fixture.cluster.fail_over(GROUPS_TOPIC, GroupRequest::partition_of(&fixture.group));
    assert_eq!(fixture.known_offset(), Some(1));
    fixture.commit_offset(2);
    assert_eq!(fixture.known_offset(), Some(2));
    fixture.cluster.release(|_| false);
    fixture.cluster.advance(SECOND);
    assert_eq!(fixture.known_offset(), Some(2));
}

#[test]
fn repeated_commits_stay_out_of_the_data_partition() {
    let mut fixture = committed(1);
    let entries = fixture.data_entries();
    (0..20).for_each(|_| fixture.commit_offset(1));
    assert_eq!((fixture.data_entries(), fixture.known_offset()), (entries, Some(1)));
    fixture.commit_offset(2);
    assert!(fixture.data_entries() > entries, "a new offset reaches the cursor");
}

#[test]
fn forgotten_offset_is_read_from_its_cursor_again() {
    let mut fixture = committed(1);
    let partitions = vec![fixture.cluster.partition("t", 0).id];
    let forget = OffsetsAction::Forget { partitions, has_moved: false };
    assert_eq!((fixture.offsets(forget), fixture.known_offset()), (OffsetsReply::Stored, None));
    fixture.cluster.advance(SECOND);
    assert_eq!(fixture.known_offset(), Some(1));
}

#[test]
fn large_transaction_commits_its_offsets_in_parts() {
    let mut fixture = committed(1);
    let producer = KafkaProducer { id: 7, epoch: 0 };
    let marker = |kind| GroupAction::Marker(TransactionMarker { producer, number: 1, kind });
    assert_eq!(fixture.ask(marker(MarkerKind::Begin)), GroupReply::Done);
    let first = fixture.cluster.partition("t", 0).id;
    let last = PartitionId(3_047);
    let all: Vec<_> = (1_000..=last.0).map(PartitionId).chain([first]).collect();
    let commit = CommittedOffset { offset: Offset(2), metadata: String::new(), leader_epoch: None };
    for part in all.chunks(OFFSETS_PER_REQUEST_MAX) {
        let offsets = part.iter().map(|id| (*id, commit.clone())).collect();
        let action =
            OffsetsAction::Commit { committer: claim("", -1), producer: Some(producer), offsets };
        assert_eq!(fixture.offsets(action), OffsetsReply::Stored);
    }
    let unstable = |fixture: &mut Fixture| {
        let reply = fixture.offsets(OffsetsAction::Read(vec![first, last]));
        let OffsetsReply::Pending(both) = reply else { panic!("unexpected {reply:?}") };
        [both[0].is_unstable, both[1].is_unstable]
    };
    assert_eq!(unstable(&mut fixture), [true, true]);
    assert_eq!(fixture.ask(marker(MarkerKind::Commit)), GroupReply::Offsets(OffsetsReply::Stored));
    assert_eq!(unstable(&mut fixture), [false, true]);
    assert_eq!(fixture.ask(marker(MarkerKind::Commit)), GroupReply::Done);
    assert_eq!(unstable(&mut fixture), [false, false]);
    assert_eq!(fixture.known_offset(), Some(2));
}

#[test]
fn large_transactions_do_not_rewind_a_later_commit_after_a_failover() {
    let mut fixture = committed(3);
    let first = fixture.cluster.partition("t", 0).id;
    let marker =
        |producer, kind| GroupAction::Marker(TransactionMarker { producer, number: 1, kind });
    let commit = |producer, partitions: &[PartitionId], offset| {
        let metadata = "m".repeat(4_000);
        let one = CommittedOffset { offset: Offset(offset), metadata, leader_epoch: None };
        let offsets = partitions.iter().map(|id| (*id, one.clone())).collect();
        OffsetsAction::Commit { committer: claim("", -1), producer, offsets }
    };
    // Each row has 600 KB, so a commit's step rewrites one, and its batch at most two.
    let all: Vec<_> = (1_000..1_150).map(PartitionId).chain([first]).collect();
    let producers = [7, 8, 9].map(|id| KafkaProducer { id, epoch: 0 });
    for producer in producers {
        assert_eq!(fixture.ask(marker(producer, MarkerKind::Begin)), GroupReply::Done);
        assert_eq!(fixture.offsets(commit(Some(producer), &all, 1)), OffsetsReply::Stored);
    }

    // Only the batch with the later commit reaches the log.
    fixture.cluster.env.tasks.hold_if = is_commit;
    let disk = fixture.coordinator();
    let view = fixture.cluster.view(disk).version;
    let created = fixture.cluster.view(disk).subscriptions[&fixture.group].created;
    let action = GroupAction::Offsets(OffsetsRequest { view, action: commit(None, &[first], 2) });
    let later = GroupRequest { group: fixture.group.clone(), created, action };
    fixture.cluster.send(disk, later.to_request(FEATURE_LEVEL));
    fixture.cluster.advance(SECOND / 10);
    fixture.cluster.release(is_commit);
    fixture.cluster.advance(SECOND / 10);
    let log = GroupRequest::partition_of(&fixture.group);
    fixture.cluster.fail_over(GROUPS_TOPIC, log);
    fixture.cluster.release(|_| false);
    fixture.cluster.advance(SECOND);
    // A commit of an earlier coordinator does not settle. The first read imports it.
    assert_eq!(fixture.known_offset(), None);
    fixture.cluster.advance(SECOND);
    assert_eq!(fixture.known_offset(), Some(2));

    // The third coordinator finds rewritten rows instead of floors.
    fixture.cluster.fail_over(GROUPS_TOPIC, log);
    fixture.cluster.advance(SECOND);
    assert_eq!(fixture.ask(marker(producers[2], MarkerKind::Commit)), GroupReply::Done);
    assert_eq!(fixture.known_offset(), Some(2));
}
