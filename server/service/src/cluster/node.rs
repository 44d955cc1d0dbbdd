//! Requests to the node, each with a deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use sprawl_core::broker::PUBLISH_ANSWER_MAX;
use sprawl_core::broker::log::PublishRequest;
use sprawl_core::broker::request::{LocalRequest, Request, Response};
use sprawl_core::broker::status::ShardStatus;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse, ControlStatus};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, TopicName};
use sprawl_core::time::WallTime;
use sprawl_io::partition_stats::PartitionStats;
use tokio::time::timeout;

use crate::{Service, ServiceError};

/// The time that the shards have to report their status before they count as unresponsive.
pub const SHARDS_WAIT_MAX: Duration = Duration::from_secs(2);

/// The time that the node has to respond, in addition to a request's long-poll wait. It exceeds all
/// of the node's own deadlines, so it expires only if a state machine hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(35);
const _: () = assert!(RESPONSE_TIMEOUT.as_secs() > PUBLISH_ANSWER_MAX.as_secs());

/// Statistics by partition. A partition is missing if no replica reported in time.
pub type StatsByPartition = BTreeMap<PartitionId, PartitionStats>;

impl Service {
    /// Returns the current cluster metadata.
    pub fn view(&self) -> Arc<View> {
        self.0.node.view()
    }

    /// Returns the number of partitions of a topic, or 1 for an unknown topic, so that a loop over
    /// the partitions still sends one request and gets the node's error.
    pub fn partition_count(&self, topic: &TopicName) -> u32 {
        self.view().topics.get(topic).map_or(1, |topic| topic.partitions.len() as u32)
    }

    /// Sends a request that may block for `wait` to the data plane.
    ///
    /// A timeout gives `Response::Unknown` and not a refusal, because the shard may still act.
    pub async fn request(&self, request: Request, wait: Duration) -> Response {
        let response = timeout(wait + RESPONSE_TIMEOUT, self.0.node.request(request)).await;
        response.unwrap_or(Response::Unknown)
    }

    /// Like [`Self::request`] without a wait, but enqueues the request at once.
    pub(crate) fn submit(&self, request: Request) -> impl Future<Output = Response> + use<> {
        let response = timeout(RESPONSE_TIMEOUT, self.0.node.submit(request));
        response.unwrap_or_else(|_| Response::Unknown)
    }

    /// Enqueues a request to partitions that this node leads, which may block for `wait`.
    pub fn submit_local(
        &self,
        request: LocalRequest,
        wait: Duration,
    ) -> impl Future<Output = Response> + use<> {
        let pending = self.0.node.submit_local(request);
        async move { timeout(wait + RESPONSE_TIMEOUT, pending).await.unwrap_or(Response::Unknown) }
    }

    /// Submits a batch of messages, and returns one response for each.
    pub(crate) async fn submit_batch(&self, items: Vec<PublishRequest>) -> Vec<Response> {
        let count = items.len();
        let responses = timeout(RESPONSE_TIMEOUT, self.0.node.publish_batch(items)).await;
        responses.unwrap_or_else(|_| vec![Response::Unknown; count])
    }

    /// Sends a request to the control plane.
    pub(crate) async fn control(&self, request: ControlRequest) -> ControlResponse {
        let response = timeout(RESPONSE_TIMEOUT, self.0.node.control(request)).await;
        response.unwrap_or(ControlResponse::Unknown)
    }

    /// Proposes a metadata change, and waits until it is committed.
    pub async fn change_metadata(&self, request: ControlRequest) -> Result<(), ServiceError> {
        match self.control(request).await {
            ControlResponse::Done
            | ControlResponse::Subscribed { .. }
            | ControlResponse::Resized(_) => Ok(()),
            ControlResponse::Status(_) => panic!("wrong response type for a metadata change"),
            ControlResponse::Refused(refused) => Err(refused.into()),
            ControlResponse::Unknown => Err(ServiceError::timed_out()),
        }
    }

    /// Returns the status of the control plane.
    pub async fn control_status(&self) -> Result<ControlStatus, ServiceError> {
        match self.control(ControlRequest::Status).await {
            ControlResponse::Status(status) => Ok(status),
            ControlResponse::Refused(refused) => Err(refused.into()),
            ControlResponse::Unknown => Err(ServiceError::timed_out()),
            ControlResponse::Done
            | ControlResponse::Subscribed { .. }
            | ControlResponse::Resized(_) => {
                panic!("wrong response type for a status request")
            }
        }
    }

    /// Returns cluster time. Messages are stamped with it, so use it instead of [`Self::now`] for
    /// a time that is compared with theirs.
    pub fn cluster_time(&self) -> WallTime {
        self.node().cluster_time()
    }

    /// Returns the status of the control plane if it responds within [`SHARDS_WAIT_MAX`].
    pub(crate) async fn try_control_status(&self) -> Option<ControlStatus> {
        timeout(SHARDS_WAIT_MAX, self.control_status()).await.ok()?.ok()
    }

    /// Returns the status of every shard.
    pub async fn shard_statuses(&self) -> Result<Vec<ShardStatus>, ServiceError> {
        query_shards(self.0.node.describe()).await
    }

    /// Collects the statistics of partitions, from other nodes too.
    pub async fn partition_stats(
        &self,
        partitions: Vec<PartitionId>,
    ) -> Result<StatsByPartition, ServiceError> {
        query_shards(self.0.node.figures(partitions)).await
    }
}

pub(crate) async fn query_shards<T>(
    query: impl Future<Output = Option<T>>,
) -> Result<T, ServiceError> {
    timeout(SHARDS_WAIT_MAX, query).await.ok().flatten().ok_or_else(|| {
        let detail = "a shard does not respond: it hangs, or the node has stopped";
        ServiceError::Unavailable(detail.to_owned())
    })
}
