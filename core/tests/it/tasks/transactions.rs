//! The transaction coordinator: outcomes, fencing, timeouts and failover.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::command::Command;
use sprawl_core::broker::log::MarkerKind::{self, Abort, Begin, Commit};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL};
use sprawl_core::ids::{KafkaProducer, SubscriptionId};
use sprawl_core::tasks::builtin_task;
use sprawl_core::tasks::transactions::TransactionReply::{Done, Producer, Refused};
use sprawl_core::tasks::transactions::{
    ID_EXPIRY, InitProducer, Outcome, Participant, TRANSACTIONAL_IDS_MAX, TRANSACTIONS_TOPIC,
    TransactionAction, TransactionError, TransactionReply, TransactionRequest, transactions_topic,
    transactions_topic_config,
};

use crate::harness::cluster::brokers::task_hosts::{is_commit, reply_of};
use crate::harness::cluster::brokers::{BrokerCluster, name};

const TIMEOUT: Duration = Duration::from_secs(8);
/// The time in which a coordinator loads its table and delivers its markers.
const MOMENT: Duration = Duration::from_millis(200);

/// A cluster with the topic `t`, and a transactional id whose producer has epoch 0.
struct Fixture {
    cluster: BrokerCluster,
    id: SubscriptionId,
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = BrokerCluster::with_tasks(3, builtin_task);
        cluster.create_topic("t", 2);
        let config = transactions_topic_config();
        cluster.commit(Change::create_topic(transactions_topic(), config));
        cluster.advance(MOMENT);
        let mut fixture = Self { cluster, id: "id".parse().expect("valid name") };
        assert_eq!(fixture.init(1, None), Producer(producer(0)));
        fixture
    }

    fn coordinator(&self) -> u128 {
        let number = TransactionRequest::partition_of(&self.id);
        self.cluster.partition(TRANSACTIONS_TOPIC, number).leader.0
    }

    fn fail_over(&mut self) {
        self.cluster.fail_over(TRANSACTIONS_TOPIC, TransactionRequest::partition_of(&self.id));
        self.cluster.advance(MOMENT);
    }

    fn request(&self, action: TransactionAction) -> Request {
        TransactionRequest { id: self.id.clone(), action }.to_request(FEATURE_LEVEL)
    }

    fn ask(&mut self, action: TransactionAction) -> TransactionReply {
        let node = self.coordinator();
        let request = self.request(action);
        reply_of(self.cluster.request(node, request)).decode::<TransactionReply>().expect("a reply")
    }

    fn init(&mut self, nonce: u64, current: Option<KafkaProducer>) -> TransactionReply {
        let init = InitProducer { timeout: TIMEOUT, current, fresh_id: nonce, nonce };
        self.ask(TransactionAction::Init(init))
    }

    fn add(&mut self, epoch: u16, number: u32) -> TransactionReply {
        let id = self.cluster.partition("t", number).id;
        let participant = Participant::Partition { id, topic: name("t"), number };
        self.ask(TransactionAction::Add(producer(epoch), BTreeSet::from([participant])))
    }

    fn end(&mut self, epoch: u16, outcome: Outcome) -> TransactionReply {
        self.ask(TransactionAction::End(producer(epoch), outcome))
    }

    /// Returns the markers sent since the last call: partition, kind, epoch and transaction number.
    fn take_markers(&mut self) -> Vec<(u32, MarkerKind, u16, u64)> {
        let markers =
            self.cluster.env.tasks.commands.drain(..).filter_map(|(partition, command)| {
                let Command::Marker { marker, .. } = command else {
                    return None;
                };
                Some((partition, marker.kind, marker.producer.epoch, marker.number))
            });
        markers.collect()
    }
}

fn producer(epoch: u16) -> KafkaProducer {
    KafkaProducer { id: 1, epoch }
}

fn is_marker(request: &Request) -> bool {
    let Request::Command(request) = request else { return false };
    matches!(request.command, Command::Marker { .. })
}

#[test]
fn repeated_requests_send_no_further_markers() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.end(0, Outcome::Commit), Refused(TransactionError::InvalidState));
    assert_eq!([fixture.add(0, 0), fixture.add(0, 0), fixture.add(0, 1)], [Done; 3]);
    assert_eq!([fixture.end(0, Outcome::Commit), fixture.end(0, Outcome::Commit)], [Done; 2]);
    assert_eq!(fixture.end(0, Outcome::Abort), Refused(TransactionError::InvalidState));
    assert_eq!(fixture.add(0, 1), Done);
    let first = [(0, Begin, 0, 1), (1, Begin, 0, 1), (0, Commit, 0, 1), (1, Commit, 0, 1)];
    assert_eq!(fixture.take_markers(), [&first[..], &[(1, Begin, 0, 2)]].concat());
}

#[test]
fn commit_names_the_next_partition_if_there_are_several() {
    let mut fixture = Fixture::new();
    assert_eq!([fixture.add(0, 0), fixture.end(0, Outcome::Commit)], [Done; 2]);
    assert_eq!([fixture.add(0, 0), fixture.add(0, 1), fixture.end(0, Outcome::Abort)], [Done; 3]);
    assert_eq!([fixture.add(0, 0), fixture.add(0, 1), fixture.end(0, Outcome::Commit)], [Done; 3]);
    let ids = [0, 1].map(|number| fixture.cluster.partition("t", number).id);
    let mut peers = Vec::new();
    for (partition, command) in fixture.cluster.env.tasks.commands.drain(..) {
        if let Command::Marker { marker, peer: Some(peer) } = command {
            peers.push((partition, marker.number, peer));
        }
    }
    assert_eq!(peers, [(0, 3, ids[1]), (1, 3, ids[0])]);
}

#[test]
fn no_marker_leaves_before_the_outcome_is_committed() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.add(0, 0), Done);
    fixture.cluster.advance(MOMENT);
    fixture.cluster.env.tasks.hold_if = is_commit;
    let end = fixture.request(TransactionAction::End(producer(0), Outcome::Commit));
    let node = fixture.coordinator();
    fixture.cluster.send(node, end);
    fixture.cluster.advance(MOMENT);
    assert_eq!(fixture.take_markers(), [(0, Begin, 0, 1)]);
    fixture.cluster.release(|_| false);
    fixture.cluster.advance(MOMENT);
    assert_eq!(fixture.take_markers(), [(0, Commit, 0, 1)]);
}

#[test]
fn new_coordinator_delivers_a_decided_commit() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.add(0, 0), Done);
    fixture.cluster.env.tasks.hold_if = is_marker;
    assert_eq!(fixture.end(0, Outcome::Commit), Done);
    assert_eq!(fixture.add(0, 0), Refused(TransactionError::Busy));
    fixture.take_markers();
    fixture.cluster.env.tasks.hold_if = |_| false;
    fixture.fail_over();
    assert_eq!(fixture.take_markers(), [(0, Commit, 0, 1)]);
    assert_eq!([fixture.end(0, Outcome::Commit), fixture.add(0, 0)], [Done; 2]);
}

#[test]
fn new_producer_fences_the_old_one_and_aborts_its_transaction() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.add(0, 0), Done);
    assert_eq!([fixture.init(2, None), fixture.init(2, None)], [Producer(producer(1)); 2]);
    assert_eq!(fixture.take_markers(), [(0, Begin, 0, 1), (0, Abort, 1, 1)]);
    let old =
        [fixture.add(0, 0), fixture.end(0, Outcome::Commit), fixture.init(3, Some(producer(0)))];
    assert_eq!(old, [Refused(TransactionError::Fenced); 3]);
}

#[test]
fn running_producer_raises_its_epoch_once() {
    let mut fixture = Fixture::new();
    for nonce in [2, 3] {
        assert_eq!(fixture.init(nonce, Some(producer(0))), Producer(producer(1)));
    }
    assert_eq!(fixture.init(4, Some(producer(1))), Producer(producer(2)));
    assert_eq!(fixture.init(5, Some(producer(0))), Refused(TransactionError::Fenced));
}

#[test]
fn timeout_aborts_and_fences_after_a_failover() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.add(0, 0), Done);
    fixture.fail_over();
    fixture.cluster.advance(TIMEOUT / 2);
    assert_eq!(fixture.take_markers(), [(0, Begin, 0, 1); 2]);
    fixture.cluster.advance(TIMEOUT / 2 + MOMENT);
    assert_eq!(fixture.take_markers(), [(0, Abort, 1, 1)]);
    assert_eq!(fixture.end(0, Outcome::Commit), Refused(TransactionError::Fenced));
    assert_eq!(fixture.init(2, Some(producer(0))), Producer(producer(1)));
}

#[test]
fn deleted_topic_does_not_block_the_outcome() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.add(0, 0), Done);
    let first = fixture.cluster.partition("t", 0).id;
    fixture.cluster.commit(Change::DeleteTopic { name: name("t"), first, requester: None });
    assert_eq!(fixture.end(0, Outcome::Commit), Done);
    assert_eq!(fixture.init(2, None), Producer(producer(1)));
    assert_eq!(fixture.take_markers(), [(0, Begin, 0, 1)]);
}

#[test]
fn timeout_out_of_range_is_rejected() {
    let mut fixture = Fixture::new();
    for timeout in [Duration::ZERO, Duration::from_millis(1 << 31)] {
        let init = InitProducer { timeout, current: None, fresh_id: 2, nonce: 2 };
        let reply = fixture.ask(TransactionAction::Init(init));
        assert_eq!(reply, Refused(TransactionError::InvalidTimeout));
    }
    assert_eq!(fixture.add(0, 0), Done);
}

fn end_epoch(epoch: u16, outcome: Outcome) -> TransactionAction {
    TransactionAction::EndEpoch(producer(epoch), outcome, 99)
}

#[test]
fn end_of_an_epoch_can_be_repeated_but_does_not_reach_the_next_transaction() {
    let mut fixture = Fixture::new();
    let invalid = Refused(TransactionError::InvalidState);
    assert_eq!(fixture.ask(end_epoch(0, Outcome::Commit)), invalid);
    assert_eq!(fixture.add(0, 0), Done);
    assert_eq!(fixture.ask(end_epoch(0, Outcome::Commit)), Producer(producer(1)));
    assert_eq!(fixture.take_markers(), [(0, Begin, 0, 1), (0, Commit, 1, 1)]);
    fixture.fail_over();
    assert_eq!(fixture.ask(end_epoch(0, Outcome::Commit)), Producer(producer(1)));
    assert_eq!(fixture.ask(end_epoch(0, Outcome::Abort)), invalid);
    assert_eq!([fixture.add(0, 0), fixture.add(1, 0)], [Refused(TransactionError::Fenced), Done]);
    assert_eq!(fixture.ask(end_epoch(0, Outcome::Commit)), Refused(TransactionError::Fenced));
    assert_eq!(fixture.ask(end_epoch(1, Outcome::Abort)), Producer(producer(2)));
    assert_eq!(fixture.ask(end_epoch(2, Outcome::Abort)), Producer(producer(3)), "an empty one");
}

#[test]
fn last_epoch_commits_under_its_own_id_and_then_gets_a_new_one() {
    let mut fixture = Fixture::new();
    let last = i16::MAX as u16 - 1;
    for epoch in 1..=last {
        assert_eq!(fixture.init(u64::from(epoch) + 1, None), Producer(producer(epoch)));
    }
    assert_eq!(fixture.add(last, 0), Done);
    for _ in 0..2 {
        let renewed = Producer(KafkaProducer { id: 99, epoch: 0 });
        assert_eq!(fixture.ask(end_epoch(last, Outcome::Commit)), renewed);
    }
    assert_eq!(fixture.take_markers(), [(0, Begin, last, 1), (0, Commit, last + 1, 1)]);
}

#[test]
fn oldest_idle_id_makes_room_and_an_open_transaction_stays() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.add(0, 0), Done);
    let open = fixture.id.clone();
    let ids = (0..).map(|number| format!("sink-{number:07}").parse().expect("a name"));
    let ids = ids.filter(|id| {
        TransactionRequest::partition_of(id) == TransactionRequest::partition_of(&open)
    });
    let ids: Vec<SubscriptionId> = ids.take(TRANSACTIONAL_IDS_MAX.normal()).collect();
    for id in &ids {
        fixture.id = id.clone();
        assert_eq!(fixture.init(1, None), Producer(producer(0)));
    }
    fixture.id = ids[0].clone();
    assert_eq!(fixture.add(0, 1), Refused(TransactionError::UnknownProducer));
    fixture.id = open;
    assert_eq!(fixture.end(0, Outcome::Commit), Done);
}

#[test]
fn idle_id_survives_a_failover_until_it_expires() {
    let mut fixture = Fixture::new();
    fixture.cluster.set_cluster_time(ID_EXPIRY - Duration::from_secs(60));
    fixture.fail_over();
    assert_eq!(fixture.end(0, Outcome::Commit), Refused(TransactionError::InvalidState));
    fixture.cluster.set_cluster_time(ID_EXPIRY);
    fixture.fail_over();
    assert_eq!(fixture.end(0, Outcome::Commit), Refused(TransactionError::UnknownProducer));
}

#[test]
fn participants_are_limited_by_the_size_of_their_row() {
    let mut fixture = Fixture::new();
    // The partitions of a deleted topic need no markers, which keeps this fast.
    let id = fixture.cluster.partition("t", 0).id;
    fixture.cluster.commit(Change::DeleteTopic { name: name("t"), first: id, requester: None });
    let add = |topic: &str| {
        let topic = name(topic);
        let all =
            (0..9_000).map(|number| Participant::Partition { id, topic: topic.clone(), number });
        TransactionAction::Add(producer(0), all.collect())
    };
    assert_eq!(fixture.ask(add(&"t".repeat(240))), Refused(TransactionError::TooManyParticipants));
    assert_eq!(fixture.end(0, Outcome::Commit), Refused(TransactionError::InvalidState));
    assert_eq!(fixture.ask(add("t")), Refused(TransactionError::Busy));
    assert_eq!(fixture.end(0, Outcome::Commit), Done);
}
