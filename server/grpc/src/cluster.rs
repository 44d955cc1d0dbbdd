//! `ClusterService`: the status of the cluster.

use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_proto::v1 as pb;
use sprawl_server_service::cluster::{ClusterStatus, node_name};

use crate::call::Call;
use crate::error::CallResult;
use crate::fields::timestamp;

pub(crate) async fn status(
    call: &Call,
    _: pb::GetClusterStatusRequest,
) -> CallResult<pb::GetClusterStatusResponse> {
    let ClusterStatus { cluster, control } = call.service.cluster().status(&call.caller).await?;
    let view = &cluster.view;
    let nodes = view.nodes.iter().map(|(disk, node)| pb::Node {
        node_id: node.name.clone(),
        address: node.address.to_string(),
        http_address: node.http.to_string(),
        zone: node.zone.clone(),
        down_since: node.down.map(timestamp),
        leaving: node.leaving.is_some(),
        voter: cluster.raft.voters.contains(&node.id),
        partitions: view.partitions.count_held_by(*disk) as u64,
    });
    let observed = call.service.cluster().observed_view(&control.raft);
    let count = |predicate: fn(&View, &Partition) -> bool| {
        observed.partitions.values().filter(|one| predicate(&observed, one)).count() as u64
    };
    let controller = control.raft.leader.and_then(|id| view.nodes.disk_of(id));
    Ok(pb::GetClusterStatusResponse {
        node_id: call.service.node_id().to_owned(),
        version: sprawl_server_service::VERSION.to_owned(),
        cluster_id: view.cluster.map(|id| id.to_string()),
        controller: controller.map(|disk| node_name(view, disk)),
        time: Some(timestamp(control.time)),
        nodes: nodes.collect(),
        partitions: view.partitions.len() as u64,
        leaderless_partitions: count(View::is_leaderless),
        under_replicated_partitions: count(View::is_under_replicated),
        lost_partitions: count(View::is_lost),
    })
}
