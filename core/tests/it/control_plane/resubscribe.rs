//! Subscribing while the only replica of a partition is down.

use sprawl_core::cluster::event::{ControlInput, ControlRequest, ControlResponse, Report};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::*;

use crate::harness::cluster::controls::ControlCluster;
use crate::harness::topic;

/// Subscribes on process `at`, has every live leader commit the start offset, and returns the
/// response.
fn subscribe(
    cluster: &mut ControlCluster,
    at: usize,
    name: &str,
    from: StartFrom,
) -> Option<ControlResponse> {
    let id: SubscriptionId = name.parse().expect("valid name");
    let topics = vec![topic().into()];
    cluster.request(
        at,
        ControlRequest::Subscribe {
            id: id.clone(),
            topics,
            from,
            delivery: DeliveryPatch::default(),
        },
    );
    cluster.advance_millis(100);
    let view = cluster.newest_view();
    let created = view.subscriptions[&id].created;
    for partition in view.partitions.values() {
        let leader = cluster.nodes.iter().position(|one| one.registration.disk == partition.leader);
        let report =
            Report::CursorFixed { subscription: id.clone(), created, partition: partition.id };
        cluster.feed(
            leader.expect("leader has a process"),
            ControlInput::Reported { from: ShardId(0), report },
        );
    }
    cluster.advance_millis(500);
    cluster.nodes[at].replies.pop()
}

#[test]
fn only_new_subscription_from_latest_waits_for_an_offline_partition() {
    let mut cluster = ControlCluster::formed(3, 4, 0);
    let config = TopicConfig { partitions: 6, replication: 1, ..TopicConfig::default() };
    cluster.append(Change::create_topic(topic(), config));
    cluster.advance_millis(100);
    let subscribed = Some(ControlResponse::Subscribed { topics: vec![topic().into()] });
    assert_eq!(subscribe(&mut cluster, 0, "old", StartFrom::Latest), subscribed);
    cluster.kill(2);
    cluster.advance_millis(3_000);
    assert_eq!(subscribe(&mut cluster, 1, "old", StartFrom::Latest), subscribed);
    assert_eq!(subscribe(&mut cluster, 1, "all", StartFrom::Earliest), subscribed);
    assert_eq!(subscribe(&mut cluster, 1, "new", StartFrom::Latest), None);
}
