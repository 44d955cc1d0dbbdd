//! Reads at in-sync followers (rule R10).

use std::time::Duration;

use sprawl_core::broker::command::{Command, PartitionCommand};
use sprawl_core::broker::log::{Isolation, MarkerKind, Message, TransactionMarker};
use sprawl_core::broker::request::{
    LocalRequest, LogWatch, ProducerBatch, ReplicaFetch, Request, Response, follower_in_zone,
};
use sprawl_core::cluster::metadata::{Change, IsrState, Node};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::{DiskId, KafkaProducer, Offset, RequestId, Source};
use sprawl_core::level::KAFKA_LEVEL;

use crate::harness::cluster::brokers::{BrokerCluster, Link, name};

const PRODUCER: KafkaProducer = KafkaProducer { id: 7, epoch: 0 };
/// Longer than a leader delays a new commit index.
const NOTIFY: Duration = Duration::from_millis(50);
const LONG_POLL: Duration = Duration::from_secs(30);

/// Four nodes, and a topic with three replicas and one message.
struct Cluster {
    nodes: BrokerCluster,
    leader: u128,
    follower: u128,
    /// The node without a replica.
    other: u128,
}

impl Cluster {
    fn new() -> Self {
        let mut nodes = BrokerCluster::new(4);
        nodes.commit(Change::Raise { level: KAFKA_LEVEL });
        nodes.commit(Change::create_topic(name("t"), TopicConfig::default()));
        let partition = nodes.first_partition("t");
        let leader = partition.leader.0;
        let replicas = partition.replicas;
        let follower = replicas.iter().find(|disk| disk.0 != leader).expect("a follower").0;
        let other = (1..=4).find(|disk| !replicas.contains(&DiskId(*disk))).expect("a spare node");
        nodes.publish(leader, "t", "first");
        nodes.advance(NOTIFY);
        nodes.take_calls();
        Self { nodes, leader, follower, other }
    }

    fn send(&mut self, via: u128, request: LocalRequest) -> RequestId {
        self.nodes.send(via, Request::Local(Box::new(request)))
    }

    /// Sends a fetch for the follower to the node `via`.
    fn fetch(&mut self, via: u128, from: u64, wait: Duration) -> RequestId {
        let partition = self.nodes.first_partition("t").id;
        let replica = DiskId(self.follower);
        let fetch = ReplicaFetch { partition, replica, from: Offset(from), count_max: 9, wait };
        self.send(via, LocalRequest::ReplicaFetch(fetch))
    }

    /// Returns the offsets that a fetch got; `None` while it waits.
    fn outcome(&mut self, id: RequestId) -> Option<Result<Vec<u64>, Refused>> {
        self.nodes.env.responses.remove(&id).map(|response| match response {
            Response::Fetched { records, .. } => {
                Ok(records.iter().map(|record| record.header().offset.0).collect())
            }
            Response::Refused(refused) => Err(refused),
            other => panic!("expected the response to a fetch, got {other:?}"),
        })
    }

    fn read(&mut self, from: u64) -> Result<Vec<u64>, Refused> {
        let id = self.fetch(self.follower, from, Duration::ZERO);
        self.outcome(id).expect("a fetch without a wait is answered at once")
    }

    fn mark(&mut self, number: u64, kind: MarkerKind) {
        let marker = TransactionMarker { producer: PRODUCER, number, kind };
        let command = Command::Marker { marker, peer: None };
        let request = PartitionCommand { topic: name("t"), partition: 0, of: None, command };
        self.nodes.send(self.leader, Request::Command(Box::new(request)));
        self.nodes.advance(NOTIFY);
    }

    /// Begins a transaction with one message.
    fn begin(&mut self, number: u64) {
        self.mark(number, MarkerKind::Begin);
        let batch = ProducerBatch {
            source: Source(1),
            messages: vec![Message::default()],
            producer: Some((PRODUCER, number as u32 - 1)),
            is_transactional: true,
            needs_replicas: true,
            pack: None,
            resumes: false,
        };
        self.send(
            self.leader,
            LocalRequest::Produce(self.nodes.first_partition("t").id, Box::new(batch)),
        );
        self.nodes.advance(NOTIFY);
    }
}

#[test]
fn follower_serves_an_entry_only_once_it_is_committed() {
    let mut cluster = Cluster::new();
    let poll = cluster.fetch(cluster.follower, 1, LONG_POLL);
    let id = cluster.nodes.first_partition("t").id;
    let watch = LogWatch {
        reader: 1,
        positions: vec![(id, Offset(1))],
        isolation: Isolation::ReadUncommitted,
        wait: LONG_POLL,
        accepts_follower: true,
    };
    let watch = cluster.send(cluster.follower, LocalRequest::Watch(watch));
    cluster.nodes.env.partitioned = true;
    cluster.nodes.publish(cluster.leader, "t", "second");
    cluster.nodes.replicate_step();
    let stored = cluster.nodes.entries(DiskId(cluster.follower), id);
    assert_eq!(stored.filter(|record| record.header().is_message).count(), 2);
    assert_eq!(cluster.read(0), Ok(vec![0]));
    assert_eq!(cluster.outcome(poll), None);
    assert!(!cluster.nodes.env.responses.contains_key(&watch));
    cluster.nodes.env.partitioned = false;
    cluster.nodes.advance(NOTIFY);
    assert_eq!(cluster.outcome(poll), Some(Ok(vec![1])));
    assert!(cluster.nodes.env.responses.contains_key(&watch));
    assert_eq!(cluster.nodes.take_calls(), [0; 0]);
}

#[test]
fn follower_hides_open_and_aborted_transactions() {
    let mut cluster = Cluster::new();
    cluster.begin(1);
    cluster.nodes.publish(cluster.leader, "t", "later");
    cluster.nodes.advance(NOTIFY);
    assert_eq!(cluster.read(0), Ok(vec![0]));
    cluster.mark(1, MarkerKind::Abort);
    cluster.begin(2);
    assert_eq!(cluster.read(0), Ok(vec![0, 2]));
    let poll = cluster.fetch(cluster.follower, 3, LONG_POLL);
    assert_eq!(cluster.outcome(poll), None);
    cluster.mark(2, MarkerKind::Commit);
    assert_eq!(cluster.outcome(poll), Some(Ok(vec![3])));
}

#[test]
fn follower_refuses_an_offset_beyond_its_log() {
    assert_eq!(Cluster::new().read(2), Err(Refused::NotReady));
}

#[test]
fn follower_that_leaves_the_isr_refuses_reads_and_ends_long_polls() {
    let mut cluster = Cluster::new();
    let poll = cluster.fetch(cluster.follower, 1, LONG_POLL);
    cluster.nodes.isolated = Some(DiskId(cluster.follower));
    cluster.nodes.publish(cluster.leader, "t", "second");
    while cluster.nodes.first_partition("t").member(DiskId(cluster.follower)).is_some() {
        assert_eq!(cluster.outcome(poll), None);
        cluster.nodes.advance(NOTIFY);
        cluster.nodes.commit_isr_changes();
    }
    assert_eq!(cluster.outcome(poll), Some(Err(Refused::NotReady)));
    assert_eq!(cluster.read(0), Err(Refused::NotReady));
    let forwarded = cluster.fetch(cluster.other, 0, Duration::ZERO);
    cluster.nodes.advance(Duration::from_secs(1));
    assert_eq!(cluster.outcome(forwarded), Some(Ok(vec![0, 1])));
    assert_eq!(cluster.nodes.take_calls(), [cluster.follower, cluster.leader]);
}

#[test]
fn node_without_a_replica_asks_the_follower_and_then_the_leader() {
    let mut cluster = Cluster::new();
    let id = cluster.fetch(cluster.other, 0, Duration::ZERO);
    assert_eq!(cluster.outcome(id), Some(Ok(vec![0])));
    assert_eq!(cluster.nodes.take_calls(), [cluster.follower]);
    cluster.nodes.set_link(cluster.follower, Link::Down);
    let id = cluster.fetch(cluster.other, 0, Duration::ZERO);
    cluster.nodes.advance(Duration::from_secs(1));
    assert_eq!(cluster.outcome(id), Some(Ok(vec![0])));
    assert_eq!(cluster.nodes.take_calls(), [cluster.follower, cluster.leader]);
}

#[test]
fn only_a_complete_isr_member_outside_the_leaders_zone_is_chosen() {
    let Cluster { nodes, leader, follower, other } = Cluster::new();
    let mut view = nodes.view(other).clone();
    for (disk, node) in nodes.view(other).nodes.iter() {
        let zone = format!("z{}", disk.0);
        view.nodes.insert(*disk, Node { zone, ..Node::clone(node) }.into());
    }
    let mut partition = nodes.first_partition("t");
    let choose = |partition: &_, zone: u128| {
        follower_in_zone(&view, partition, &format!("z{zone}"), DiskId(other))
    };
    let chosen = [follower, leader, other].map(|zone| choose(&partition, zone));
    assert_eq!(chosen, [Some(DiskId(follower)), None, None]);
    for state in [IsrState::Tail, IsrState::Lost, IsrState::Unsure] {
        partition.in_sync.iter_mut().for_each(|member| member.state = state);
        assert_eq!(choose(&partition, follower), None);
    }
}
