//! The checkpoint of a connector: compare-and-set, limits and failover.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::Command;
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{IdHash, PartitionId};
use sprawl_core::tasks::builtin_task;
use sprawl_core::tasks::connectors::ConnectorReply::{Conflict, Done, Rejected, State};
use sprawl_core::tasks::connectors::{
    CHECKPOINT_BYTES_MAX, COMMIT_BYTES_MAX, COMMIT_MESSAGES_MAX, ConnectorCommit, ConnectorFailure,
    ConnectorHealth, ConnectorReply, ConnectorRequest, ConnectorState, FAILURE_BYTES_MAX,
    OUTBOX_BYTES_MAX, OutboxMessage, RejectedCommit, connector_topic_config,
};

use crate::harness::cluster::brokers::task_hosts::{Fault, is_commit, reply_of};
use crate::harness::cluster::brokers::{BrokerCluster, name};

const LOG: &str = "_sys.connectors.c";
/// The time in which a task loads its table and forwards its outbox.
const MOMENT: Duration = Duration::from_millis(200);

/// A cluster with one connector, and the topic `out`.
struct Fixture {
    cluster: BrokerCluster,
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = BrokerCluster::with_tasks(3, builtin_task);
        cluster.create_topic("out", 1);
        cluster.commit(Change::create_topic(name(LOG), connector_topic_config()));
        cluster.advance(MOMENT);
        Self { cluster }
    }

    fn ask(&mut self, request: &ConnectorRequest) -> ConnectorReply {
        let node = self.cluster.partition(LOG, 0).leader.0;
        let response = self.cluster.request(node, request.to_request(&name(LOG), FEATURE_LEVEL));
        reply_of(response).decode::<ConnectorReply>().expect("a reply")
    }

    fn state(&mut self) -> ConnectorState {
        let State(state) = self.ask(&ConnectorRequest::Read) else { panic!("expected the state") };
        state
    }

    fn plan(
        &self,
        expected_version: u64,
        id: u64,
        messages: Vec<OutboxMessage>,
    ) -> ConnectorCommit {
        ConnectorCommit {
            partition: self.cluster.partition(LOG, 0).id,
            expected_version,
            id,
            checkpoint: format!("after {id}").into(),
            transferred: messages.len() as u64,
            dead_letters: 0,
            messages,
        }
    }

    fn commit(&mut self, expected: u64, id: u64, messages: Vec<OutboxMessage>) -> ConnectorReply {
        self.ask(&ConnectorRequest::Commit(self.plan(expected, id, messages)))
    }

    fn fail_over(&mut self) {
        self.cluster.fail_over(LOG, 0);
        self.cluster.advance(MOMENT);
    }

    fn stored(&mut self, topic: &str, number: u32) -> Vec<Bytes> {
        self.cluster.advance(MOMENT);
        let messages = self.cluster.messages(&self.cluster.partition(topic, number));
        messages.into_iter().filter_map(|(_, message)| message.payload).collect()
    }
}

fn message(topic: &str, payload: impl Into<Bytes>) -> OutboxMessage {
    let message = Message { payload: Some(payload.into()), ..Message::default() };
    OutboxMessage { topic: name(topic), message }
}

fn is_forward(request: &Request) -> bool {
    !is_commit(request)
        && matches!(request, Request::Command(one) if matches!(one.command, Command::Append(_)))
}

#[test]
fn repeated_commit_is_recognized_after_a_failover() {
    let mut fixture = Fixture::new();
    fixture.cluster.env.tasks.faults.extend([
        Fault::ResponseLost,
        Fault::None,
        Fault::ResponseLost,
    ]);
    let messages = || vec![message("out", "a"), message("out", "b")];
    assert_eq!(fixture.commit(0, 7, messages()), Done);
    fixture.fail_over();
    assert_eq!(fixture.commit(0, 7, messages()), Done);
    let state = fixture.state();
    assert_eq!((state.version, state.transferred), (1, 2));
    assert_eq!(state.checkpoint, "after 7");
    assert_eq!(fixture.stored("out", 0), ["a", "b"]);
}

#[test]
fn only_one_of_two_workers_commits_a_version() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.commit(0, 1, vec![message("out", "first")]), Done);
    assert_eq!(fixture.commit(0, 2, vec![message("out", "second")]), Conflict);
    assert_eq!(fixture.commit(5, 2, vec![message("out", "ahead")]), Conflict);
    assert_eq!(fixture.commit(1, 3, Vec::new()), Done);
    assert_eq!(fixture.commit(0, 1, vec![message("out", "first")]), Conflict);
    assert_eq!(fixture.stored("out", 0), ["first"]);
}

#[test]
fn commit_for_an_earlier_connector_of_the_same_name_conflicts() {
    let mut fixture = Fixture::new();
    let commit = fixture.plan(0, 1, vec![message("out", "old")]);
    let partition = PartitionId(commit.partition.0 + 1);
    let request = ConnectorRequest::Commit(ConnectorCommit { partition, ..commit });
    assert_eq!(fixture.ask(&request), Conflict);
    assert_eq!(fixture.state().version, 0);
}

#[test]
fn rejected_commit_has_no_effect() {
    let mut fixture = Fixture::new();
    let config = TopicConfig { message_bytes_max: Some(4), ..TopicConfig::default() };
    fixture.cluster.commit(Change::create_topic(name("small"), config));
    let large = |bytes| message("out", vec![0; bytes]);
    let limit = COMMIT_BYTES_MAX as u64;
    for (messages, error) in [
        (vec![message("small", "12345")], RejectedCommit::MessageTooLarge(name("small"), 4)),
        (vec![large(COMMIT_BYTES_MAX)], RejectedCommit::MessageTooLarge(name("out"), limit)),
        (vec![message("missing", "x")], RejectedCommit::NoTopic(name("missing"))),
        (vec![large(COMMIT_BYTES_MAX / 2); 2], RejectedCommit::TooLarge),
        (vec![large(1); COMMIT_MESSAGES_MAX], RejectedCommit::TooLarge),
    ] {
        let messages = [vec![message("out", "valid")], messages].concat();
        assert_eq!(fixture.commit(0, 1, messages), Rejected(error));
    }
    assert_eq!(fixture.state().version, 0);
    assert!(fixture.stored("out", 0).is_empty());
}

#[test]
fn largest_commit_fits_one_step() {
    let mut fixture = Fixture::new();
    let topic = "t".repeat(sprawl_core::ids::NAME_BYTES_MAX);
    fixture.cluster.create_topic(&topic, 1);
    let one = message(&topic, vec![1; COMMIT_BYTES_MAX / COMMIT_MESSAGES_MAX - 16]);
    let commit = fixture.plan(0, 1, vec![one; COMMIT_MESSAGES_MAX]);
    let commit = ConnectorCommit { checkpoint: vec![2; CHECKPOINT_BYTES_MAX].into(), ..commit };
    assert_eq!(fixture.ask(&ConnectorRequest::Commit(commit)), Done);
    assert_eq!(fixture.stored(&topic, 0).len(), COMMIT_MESSAGES_MAX);
}

#[test]
fn full_outbox_rejects_messages_until_it_drains() {
    let mut fixture = Fixture::new();
    fixture.cluster.env.tasks.hold_if = is_forward;
    let messages = || vec![message("out", vec![0; 1 << 20])];
    let count = (OUTBOX_BYTES_MAX.normal() >> 20) as u64;
    for version in 0..count {
        assert_eq!(fixture.commit(version, version, messages()), Done);
    }
    assert_eq!(fixture.commit(count, count, messages()), Rejected(RejectedCommit::OutboxFull));
    fixture.cluster.release(|_| false);
    assert_eq!(fixture.stored("out", 0).len() as u64, count);
    assert_eq!(fixture.commit(count, count, messages()), Done);
}

#[test]
fn keyed_messages_reach_the_partition_of_a_publish() {
    let mut fixture = Fixture::new();
    fixture.cluster.create_topic("keyed", 4);
    let keys: Vec<Bytes> = (0..20).map(|key| key.to_string().into()).collect();
    let keyed = |key: &Bytes| {
        let mut one = message("keyed", key.clone());
        one.message.key = Some(key.clone());
        one
    };
    assert_eq!(fixture.commit(0, 1, keys.iter().map(keyed).collect()), Done);
    for number in 0..4 {
        let partition = fixture.cluster.partition("keyed", number);
        let view = fixture.cluster.view(partition.leader.0);
        let owner = |key: &Bytes| {
            view.partition_for(&name("keyed"), Some(&key[..]), || IdHash::of(key).slot())
        };
        let expected: Vec<Bytes> =
            keys.iter().filter(|key| owner(key) == Some(partition.id)).cloned().collect();
        assert_eq!(fixture.stored("keyed", number), expected);
    }
}

#[test]
fn report_survives_a_failover_and_is_fenced_by_the_version() {
    let mut fixture = Fixture::new();
    let partition = fixture.state().partition;
    let report = |expected_version, message: String| {
        let failure = Some(ConnectorFailure { message, is_fatal: true, resumes: 3, gap: None });
        let health = ConnectorHealth { failure, lag: Some(9) };
        ConnectorRequest::Report { partition, expected_version, health }
    };
    assert_eq!(fixture.ask(&report(0, "é".repeat(FAILURE_BYTES_MAX))), Done);
    assert_eq!(fixture.commit(0, 1, Vec::new()), Done);
    assert_eq!(fixture.ask(&report(0, "stale".to_owned())), Conflict);
    fixture.fail_over();
    let health = fixture.state().health;
    assert_eq!(health.lag, Some(9));
    assert_eq!(health.failure.map(|one| one.message), Some("é".repeat(FAILURE_BYTES_MAX / 2)));
}

#[test]
fn recent_dead_letters_survive_a_failover_and_end_with_a_mostly_written_batch() {
    let mut fixture = Fixture::new();
    let steps = [(5, 0, 0), (0, 2, 2), (0, 0, 2), (1, 3, 5), (4, 1, 0)];
    for (version, (transferred, dead_letters, expected)) in (0..).zip(steps) {
        let plan = fixture.plan(version, version + 1, Vec::new());
        let commit = ConnectorCommit { transferred, dead_letters, ..plan };
        assert_eq!(fixture.ask(&ConnectorRequest::Commit(commit)), ConnectorReply::Done);
        if version == 1 {
            fixture.fail_over();
        }
        assert_eq!(fixture.state().recent_dead_letters, expected, "after commit {version}");
    }
}
