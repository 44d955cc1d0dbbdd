//! The ApiVersions, DescribeCluster and FindCoordinator APIs.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{
    ApiVersionsResponse, BrokerId, DescribeClusterRequest, DescribeClusterResponse,
    FindCoordinatorRequest, FindCoordinatorResponse,
};
use kafka_protocol::protocol::StrBytes;
use sprawl_core::cluster::access::{Acl, ResourceType};

use crate::codec;
use crate::context::{RequestContext, text};
use crate::error::{Scope, classify};
use crate::operations::authorized;
use crate::service::brokers::Broker;

/// The broker id that stands for none.
pub(crate) const NO_BROKER: BrokerId = BrokerId(-1);

/// The features with which clients use KIP-848, KIP-932 and KIP-890.
const FEATURES: [(&str, i16); 3] =
    [("group.version", 1), ("share.version", 1), ("transaction.version", 2)];
/// The first version of FindCoordinator that has a list of keys.
const KEY_BATCH_VERSION: i16 = 4;
/// The endpoint type of brokers.
const BROKERS: i8 = 1;

/// Returns the supported APIs, and the features. Their epoch is the cluster's feature level.
pub(crate) fn api_versions(level: u32) -> ApiVersionsResponse {
    let supported = FEATURES.map(|(name, version)| {
        SupportedFeatureKey::default()
            .with_name(text(name))
            .with_min_version(1)
            .with_max_version(version)
    });
    let finalized = FEATURES.iter().map(|&(name, version)| {
        let feature = FinalizedFeatureKey::default().with_name(text(name));
        feature.with_min_version_level(version).with_max_version_level(version)
    });
    codec::api_versions()
        .with_supported_features(supported.into())
        .with_finalized_features_epoch(level.into())
        .with_finalized_features(finalized.collect())
}

pub(crate) async fn describe_cluster(
    ctx: &RequestContext<'_>,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let response = DescribeClusterResponse::default();
    if request.endpoint_type != BROKERS {
        let response = response.with_error_code(ResponseError::MismatchedEndpointType.code());
        return response.with_error_message(Some(text("there are no separate controllers")));
    }
    let view = ctx.kafka.view_with(&[]).await;
    let brokers = ctx.kafka.brokers(&view);
    let describe = |broker: Broker| {
        DescribeClusterBroker::default()
            .with_broker_id(BrokerId(broker.id))
            .with_host(text(broker.address.host))
            .with_port(broker.address.port.into())
            .with_rack(broker.rack.map(text))
    };
    let operations = cluster_operations(ctx, request.include_cluster_authorized_operations);
    response
        .with_cluster_id(view.cluster.map(|id| text(id.to_string())).unwrap_or_default())
        .with_controller_id(controller(&brokers))
        .with_brokers(brokers.into_iter().map(describe).collect())
        .with_cluster_authorized_operations(operations)
}

pub(crate) async fn find_coordinator(
    ctx: &RequestContext<'_>,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let response = FindCoordinatorResponse::default().with_error_message(None);
    let find = |key| coordinator(ctx, request.key_type, key);
    if ctx.version >= KEY_BATCH_VERSION {
        return response
            .with_coordinators(request.coordinator_keys.into_iter().map(find).collect());
    }
    let Coordinator { error_code, node_id, host, port, .. } = find(request.key);
    response.with_error_code(error_code).with_node_id(node_id).with_host(host).with_port(port)
}

/// Returns the broker that is reported as the controller. Any node serves those requests.
pub(crate) fn controller(brokers: &[Broker]) -> BrokerId {
    brokers.first().map_or(NO_BROKER, |first| BrokerId(first.id))
}

pub(crate) fn cluster_operations(ctx: &RequestContext<'_>, is_wanted: bool) -> i32 {
    authorized(ctx, is_wanted, ResourceType::Cluster, Acl::CLUSTER_NAME)
}

fn coordinator(ctx: &RequestContext<'_>, key_type: i8, key: StrBytes) -> Coordinator {
    let kafka = ctx.kafka;
    let caller = ctx.caller;
    let found = match key_type {
        0 => kafka.group_coordinator(caller, &key).map_err(|it| classify(&it, Scope::Group)),
        1 => (kafka.transaction_coordinator(caller, &key))
            .map_err(|error| classify(&error, Scope::Transaction)),
        _ => Err(ResponseError::InvalidRequest),
    };
    let response = Coordinator::default().with_key(key).with_error_message(None);
    match found.and_then(|broker| broker.ok_or(ResponseError::CoordinatorNotAvailable)) {
        Ok(Broker { id, address, .. }) => response
            .with_node_id(BrokerId(id))
            .with_host(text(address.host))
            .with_port(address.port.into()),
        Err(error) => response.with_error_code(error.code()).with_node_id(NO_BROKER).with_port(-1),
    }
}
