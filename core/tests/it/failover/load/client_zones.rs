//! Leaders move to the zone of their clients, as far as the balance allows.

use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Routed};
use sprawl_core::cluster::load::ClientReport;

use super::*;
use crate::harness::{Disk, Node, topic};

const ZONES: [(&str, u32); 3] = [("a", 1), ("b", 1), ("c", 1)];

/// The percentage of each partition's traffic that enters at each node.
type Shares<'a> = &'a dyn Fn(PartitionId, DiskId) -> u64;

impl Cluster {
    fn run_with_clients(&mut self, seconds: usize, rates: &Rates, shares: Shares<'_>) {
        let view = &self.harness.view;
        let of_node = |&disk: &DiskId| {
            let own = rates.iter().map(|(&id, &rate)| (id, rate * shares(id, disk) / 100));
            (disk, own.collect::<Rates>())
        };
        let clients = ClientReport::new(view, view.nodes.keys().map(of_node));
        for _ in 0..seconds / 5 {
            self.harness.failover.report_clients(&clients, self.harness.now);
            self.run_steady(5, rates);
        }
    }

    fn flat(&self) -> Rates {
        self.harness.view.partitions.keys().map(|id| (*id, HOTTEST)).collect()
    }

    /// Returns the node after each partition's leader.
    fn next_nodes(&self) -> BTreeMap<PartitionId, DiskId> {
        let all = self.harness.view.partitions.values();
        all.map(|one| (one.id, DiskId(one.leader.0 % 3 + 1))).collect()
    }
}

#[test]
fn leaders_follow_their_clients_and_stay() {
    // A lone partition moves by itself. Among six, only exchanges keep the balance.
    for topics in [1, 6, 90] {
        let mut cluster = Cluster::new(&ZONES, topics, 3);
        let rates = cluster.flat();
        let homes = cluster.next_nodes();
        let shares = |id: PartitionId, disk: DiskId| if homes[&id] == disk { 80 } else { 10 };
        cluster.assert_still(|cluster| cluster.run_with_clients(20, &rates, &shares));
        cluster.run_with_clients(400, &rates, &shares);
        for (id, home) in &homes {
            assert_eq!(cluster.harness.view.partitions[id].leader, *home, "{topics} topics");
        }
        cluster.assert_still(|cluster| cluster.run_with_clients(300, &rates, &shares));
    }
}

#[test]
fn clients_in_one_zone_do_not_overload_it() {
    let mut cluster = Cluster::new(&ZONES, 120, 3);
    let shares = |_: PartitionId, disk: DiskId| if disk == DiskId(1) { 100 } else { 0 };
    for rates in [cluster.flat(), cluster.zipf(0)] {
        cluster.run_with_clients(900, &rates, &shares);
        assert!(cluster.moves().leaders > 0);
        cluster.assert_balanced(&rates);
        cluster.assert_still(|cluster| cluster.run_with_clients(300, &rates, &shares));
    }
}

#[test]
fn slight_majority_and_mostly_unknown_clients_move_nothing() {
    for (most, others) in [(50, 25), (20, 0)] {
        let mut cluster = Cluster::new(&ZONES, 6, 3);
        let rates = cluster.flat();
        let homes = cluster.next_nodes();
        let shares = |id: PartitionId, disk: DiskId| if homes[&id] == disk { most } else { others };
        cluster.assert_still(|cluster| cluster.run_with_clients(300, &rates, &shares));
    }
}

#[test]
fn shards_estimate_the_bytes_of_publishes_and_pulls() {
    let mut node = Node::start(Disk::default());
    let take = |node: &mut Node| -> u64 {
        node.advance(Duration::from_secs(1));
        let now = node.now.since_start;
        node.shards.iter_mut().flat_map(|shard| shard.take_client_rates(now).into_values()).sum()
    };
    node.subscribe();
    node.publish("first");
    node.sync();
    assert_eq!(take(&mut node), 0);
    let message = |number: u32| PublishRequest {
        source: Source(1),
        topic: topic(),
        message: Message::published(number.to_string().parse().expect("an id"), vec![0; 100_000]),
        options: PublishOptions::default(),
    };
    node.request(Request::PublishBatch((0..5).map(message).collect(), Routed::default()));
    node.sync();
    assert!(take(&mut node).abs_diff(500_000) < 50_000);
    assert_eq!(node.pull().len(), 6);
    assert!(take(&mut node).abs_diff(500_000) < 50_000);
    assert_eq!(take(&mut node), 0);
}
