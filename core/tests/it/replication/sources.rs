//! Backfill and catch-up from a follower that is nearer than the leader (rule P4g).

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::log::{Header, Record};
use sprawl_core::broker::replication::SourcePolicy;
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::cluster::gossip::PeerLatency;
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::*;

use crate::harness::cluster::replicas::{PARTITION, ReplicaCluster};

/// The number of messages that the new replica lacks.
const MESSAGES: usize = 20;

/// A partition with a leader, one complete follower, and a new replica that has nothing yet.
struct Setup {
    cluster: ReplicaCluster,
    leader: DiskId,
    follower: DiskId,
    new: DiskId,
}

impl Setup {
    /// The new replica starts with a snapshot if the log exceeds `newest_first_bytes`.
    fn new(newest_first_bytes: u64) -> Self {
        let mut cluster = ReplicaCluster::with_options(3, 2, Durability::Fsync, newest_first_bytes);
        cluster.advance(Duration::from_secs(1));
        let Partition { leader, replicas, .. } = cluster.partition();
        for _ in 0..MESSAGES {
            assert!(cluster.publish(cluster.position(leader)).is_some());
            cluster.advance(Duration::from_millis(100));
        }
        let follower = replicas.iter().copied().find(|disk| *disk != leader).expect("2 replicas");
        let new = (1..=3).map(DiskId).find(|disk| !replicas.contains(disk)).expect("a spare node");
        Self { cluster, leader, follower, new }
    }

    /// Makes a node prefer near sources, given each peer's round trip in milliseconds and whether
    /// it is congested.
    fn measure(&mut self, on: DiskId, peers: &[(DiskId, u64, bool)]) {
        let latency = |&(disk, millis, is_congested)| PeerLatency {
            disk,
            round_trip: Some(Duration::from_millis(millis)),
            is_congested,
        };
        let mut latencies: Vec<PeerLatency> = peers.iter().map(latency).collect();
        latencies.sort_by_key(|one| one.disk);
        self.cluster.act(self.cluster.position(on), |_, ctx| {
            ctx.images.sources = SourcePolicy::near(4);
            ctx.images.sources.set_latencies(Arc::from(latencies));
        });
    }

    /// Adds the new replica, and runs until it is complete. Returns the number of entries that it
    /// got from the leader and from the follower. `tamper` sees the follower's messages to it, and
    /// returns whether to deliver them.
    fn copy(mut self, tamper: impl Fn(&mut ReplicaMessage) -> bool) -> (usize, usize) {
        let cluster = &mut self.cluster;
        let new = self.new;
        let changes = vec![PartitionChange { placed: vec![new], ..cluster.empty_change() }];
        cluster.commit(&Change::ChangePartitions { changes });
        (0..3).for_each(|at| cluster.update_view(at));
        let mut counts = (0, 0);
        for _ in 0..300 {
            (0..cluster.env.reads.len()).for_each(|_| cluster.read(0));
            while let Some(packet) = cluster.packets.first_mut() {
                let is_from_follower = packet.from.0 == self.follower && packet.to == new;
                if is_from_follower && !tamper(&mut packet.message) {
                    cluster.packets.remove(0);
                    continue;
                }
                if let ReplicaMessage::Append { records, .. }
                | ReplicaMessage::Older { records, .. } = &packet.message
                    && packet.to == new
                {
                    *if is_from_follower { &mut counts.1 } else { &mut counts.0 } += records.len();
                }
                cluster.deliver(0, false);
            }
            for at in 0..3 {
                cluster.sync(at, usize::MAX);
                cluster.advance_node(at, Duration::from_millis(10));
            }
        }
        let log = |disk| &cluster.nodes[cluster.position(disk)].storage.log;
        assert_eq!(log(new), log(self.leader));
        counts
    }
}

/// A new replica that will backfill, with these round trips to the leader and the follower.
fn backfilling(leader: (u64, bool), follower: (u64, bool)) -> Setup {
    let mut setup = Setup::new(0);
    let peers = [(setup.leader, leader.0, leader.1), (setup.follower, follower.0, follower.1)];
    setup.measure(setup.new, &peers);
    setup
}

/// A new replica that will catch up from the log, and whose link to the leader is congested.
fn catching_up() -> Setup {
    let mut setup = Setup::new(u64::MAX);
    setup.measure(setup.leader, &[(setup.new, 90, true), (setup.follower, 1, false)]);
    setup
}

fn refuse(message: &mut ReplicaMessage) -> bool {
    if let ReplicaMessage::Older { records, .. } = message {
        records.clear();
    }
    true
}

#[track_caller]
fn assert_from_leader((leader, follower): (usize, usize)) {
    assert!(leader >= MESSAGES && follower == 0, "{leader} and {follower}");
}

#[track_caller]
fn assert_from_follower((leader, follower): (usize, usize)) {
    assert!(leader == 0 && follower >= MESSAGES, "{leader} and {follower}");
}

#[test]
fn backfill_prefers_a_clearly_faster_or_uncongested_follower() {
    assert_from_follower(backfilling((30, false), (1, false)).copy(|_| true));
    assert_from_follower(backfilling((30, true), (40, false)).copy(|_| true));
    assert_from_leader(backfilling((30, false), (20, false)).copy(|_| true));
    assert_from_leader(backfilling((90, false), (30, true)).copy(|_| true));
}

#[test]
fn backfill_falls_back_to_the_leader() {
    assert_from_leader(backfilling((30, false), (1, false)).copy(|_| false));
    assert_from_leader(backfilling((30, false), (1, false)).copy(refuse));
}

#[test]
fn replica_copies_from_its_own_zone() {
    for newest_first_bytes in [0, u64::MAX] {
        let mut setup = Setup::new(newest_first_bytes);
        let nodes = &mut setup.cluster.view.nodes;
        let mut leader = Node::clone(&nodes[&setup.leader]);
        leader.zone = "far".to_owned();
        nodes.insert(setup.leader, Arc::new(leader));
        setup.measure(setup.leader, &[]);
        setup.measure(setup.new, &[]);
        assert_from_follower(setup.copy(|_| true));
    }
}

#[test]
fn catch_up_avoids_a_congested_link_and_falls_back_to_the_leader() {
    let adaptive = || {
        let mut setup = catching_up();
        setup.measure(setup.new, &[]);
        setup
    };
    assert_from_follower(adaptive().copy(|_| true));
    assert_from_leader(adaptive().copy(|_| false));
    assert_from_leader(adaptive().copy(refuse));
}

#[test]
fn catch_up_rejects_entries_of_another_epoch() {
    let mut setup = catching_up();
    setup.measure(setup.new, &[]);
    let (from_leader, _) = setup.copy(|message| {
        let ReplicaMessage::Older { records, .. } = message else { return true };
        for bytes in records {
            let record = Record::open(PARTITION, bytes.clone()).expect("record verifies");
            let header = Header { epoch: Epoch(record.header().epoch.0 + 1), ..*record.header() };
            let body = record.body().expect("record decodes");
            *bytes = Record::seal(PARTITION, header, &body).bytes().clone();
        }
        true
    });
    assert!(from_leader >= MESSAGES, "{from_leader}");
}

#[test]
fn follower_that_ignores_the_delegation_catches_up_from_the_leader() {
    assert_from_leader(catching_up().copy(|_| true));
}
