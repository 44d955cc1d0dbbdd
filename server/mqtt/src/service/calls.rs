//! Reads of the mapped topics, and the retries of reads and of calls to the session task.

use std::time::Duration;

use futures_util::future::try_join_all;
use sprawl_core::backoff::Backoff;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{ConfigPatch, Routing, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::{MessageId, NUMBER_MAX, Offset, TopicName};
use sprawl_core::tasks::mqtt::{LogPosition, NodeRun, sessions_topic, sessions_topic_config};
use sprawl_server_service::{ErrorKind, Page, ServiceError, response};
use tokio::time::{Instant, sleep};

use crate::Mqtt;

/// The time after which an operation is no longer retried. Its connection then closes.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// The pauses between the attempts of one operation.
pub(super) struct Retries {
    pause: Duration,
    deadline: Instant,
}

impl Retries {
    pub(super) fn new() -> Self {
        Self::starting_with(BACKOFF.min)
    }

    pub(super) fn starting_with(pause: Duration) -> Self {
        Self { pause, deadline: Instant::now() + RETRY_TIME_MAX }
    }

    /// Waits for the next attempt. Returns the error instead if it is permanent, or time is up.
    /// Waiting for a rate quota does not count towards that time.
    pub(super) async fn wait(&mut self, error: ServiceError) -> Result<(), ServiceError> {
        if let Some(wait) = error.rate_limit_wait() {
            *self = Self::new();
            sleep(wait.clamp(BACKOFF.min, BACKOFF.max)).await;
            return Ok(());
        }
        if !is_transient(&error) || Instant::now() >= self.deadline {
            return Err(error);
        }
        sleep(self.pause).await;
        self.pause = (2 * self.pause).min(BACKOFF.max);
        Ok(())
    }
}

/// Returns whether a retry may succeed. A topic can be missing because a view lags.
pub(super) fn is_transient(error: &ServiceError) -> bool {
    use ErrorKind::{OutcomeUnknown, OverQuota, Overloaded, Unavailable};
    matches!(error.kind(), OverQuota | Overloaded | Unavailable | OutcomeUnknown)
        || error.rate_limit_wait().is_some()
        || matches!(error, ServiceError::Refused(Refused::NoTopic(_) | Refused::NoPartition(..)))
}

/// Repeats an idempotent operation while it fails for a transient reason.
pub(super) async fn retry<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, ServiceError>
where
    F: Future<Output = Result<T, ServiceError>>,
{
    let mut retries = Retries::new();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => retries.wait(error).await?,
        }
    }
}

impl Mqtt {
    /// Returns this run of the node.
    pub(super) fn node_run(&self) -> NodeRun {
        let identity = self.service.node().identity();
        NodeRun { disk: identity.disk, boot: identity.boot }
    }

    /// Creates the topic of the sessions and the mapped topics, unless they exist.
    pub(super) async fn ensure_mqtt_topics(&self) -> Result<(), ServiceError> {
        for name in self.settings().topics() {
            self.ensure_mapped_topic(name).await?;
        }
        self.ensure_topic(sessions_topic(), sessions_topic_config()).await
    }

    /// Creates a mapped topic with the default routing and settings, unless it exists.
    async fn ensure_mapped_topic(&self, name: TopicName) -> Result<(), ServiceError> {
        if self.service.view().topics.contains_key(&name) {
            return Ok(());
        }
        // A client's messages to different MQTT topics keep their order only within a partition.
        let patch = ConfigPatch { partitions: Some(1), ..ConfigPatch::default() };
        let request = ControlRequest::ConfigureTopic { name, patch, reset: false };
        match self.service.change_metadata(request).await {
            // Another request may have just created the topic, with more partitions.
            Ok(()) | Err(ServiceError::Refused(Refused::PartitionsFixed(..))) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Creates a system topic, unless it exists.
    pub(super) async fn ensure_topic(
        &self,
        name: TopicName,
        config: TopicConfig,
    ) -> Result<(), ServiceError> {
        if self.service.view().topics.contains_key(&name) {
            return Ok(());
        }
        let request =
            ControlRequest::CreateTopic { name, config, routing: Routing::Range, basis: None };
        match self.service.change_metadata(request).await {
            Ok(()) | Err(ServiceError::Refused(Refused::TopicExists(_))) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) fn new_message_id(&self) -> MessageId {
        self.service.generate_id().parse().expect("a generated id is valid")
    }

    /// Reads a partition on the node's behalf. Permissions and quotas apply at delivery.
    pub(super) async fn read_mapped(
        &self,
        topic: &TopicName,
        partition: u32,
        from: Offset,
        count_max: usize,
    ) -> Result<Page, ServiceError> {
        self.fetch(topic, partition, FetchFrom::offset(from), count_max, Duration::ZERO).await
    }

    pub(super) async fn fetch(
        &self,
        topic: &TopicName,
        partition: u32,
        from: FetchFrom,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, ServiceError> {
        let request = Request::Fetch { topic: topic.clone(), partition, from, count_max, wait };
        response::fetched(self.service.request(request, wait).await)
    }

    /// Returns the end of each partition of the topics. A read beyond the end needs proof of
    /// leadership (rule R9), so none of them is stale.
    pub(super) async fn log_ends(
        &self,
        topics: &[TopicName],
    ) -> Result<Vec<LogPosition>, ServiceError> {
        let end = async |topic: TopicName, number: u32| {
            let read = || self.read_mapped(&topic, number, Offset(NUMBER_MAX), 1);
            let Page { partition_id: partition, end: offset, .. } = retry(read).await?;
            Ok::<_, ServiceError>(LogPosition { topic, number, partition, offset })
        };
        let mut reads = Vec::new();
        for topic in topics {
            for number in 0..self.service.partition_count(topic) {
                reads.push(end(topic.clone(), number));
            }
        }
        try_join_all(reads).await
    }
}
