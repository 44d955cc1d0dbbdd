//! Acquiring and acknowledging the records of share groups, which are leased messages.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::request::{AckToken, Delivered, LocalRequest, Request, Settlement};
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::{Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::tasks::groups::redelivery_limit;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError, WAIT_MAX, response};
use tokio::time::Instant;

use super::read::FETCH_BYTES_MAX;
use super::share::find_share;
use super::share_queues::{QueueKey, QueuedFetch};
use crate::Kafka;

/// The interval at which a waiting fetch looks for records that were released or have timed out.
const REDELIVERY_POLL: Duration = Duration::from_millis(250);

/// A partition that this node leads, and that the caller may consume in a share group.
#[derive(Clone)]
pub(crate) struct SharePartition {
    pub(super) group: SubscriptionId,
    pub(crate) topic: TopicName,
    pub(super) number: u32,
    id: PartitionId,
    pub(crate) subscription: SubscriptionId,
    pub(crate) lock_duration: Duration,
    max_deliver: u32,
}

impl SharePartition {
    fn queue_key(&self) -> QueueKey {
        (self.subscription.clone(), self.id)
    }
}

/// The limits of one fetch.
pub(crate) struct ShareLimits {
    /// A number that identifies the consumer's connection on this node.
    pub(crate) reader: u64,
    pub(crate) count_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) wait: Duration,
}

impl Kafka {
    pub(crate) fn share_partition(
        &self,
        caller: &Caller,
        group: &SubscriptionId,
        topic: &TopicName,
        number: u32,
    ) -> Result<SharePartition, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        let view = self.service.view();
        let id = self.led_partition(&view, topic, number)?.id;
        let share = find_share(&view, group, topic)?;
        let subscription = share.id.clone();
        let lock_duration = share.delivery.ack_wait;
        let group = group.clone();
        let topic = topic.clone();
        let max_deliver = share.delivery.max_deliver;
        Ok(SharePartition { group, topic, number, id, subscription, lock_duration, max_deliver })
    }

    /// Leases records until a limit is reached, and waits if there are none. Returns a result for
    /// each partition that was tried, in order.
    pub(crate) async fn acquire(
        &self,
        caller: &Caller,
        partitions: &[SharePartition],
        mut limits: ShareLimits,
    ) -> Vec<Result<Vec<Delivered>, ServiceError>> {
        let deadline = Instant::now() + limits.wait.min(WAIT_MAX);
        let count_max = limits.count_max;
        let mut ends: BTreeMap<_, _> = partitions.iter().map(|one| (one.id, Offset(0))).collect();
        let topics = partitions.iter().map(|partition| &partition.topic);
        let allowed = self.service.quotas().fetch_bytes_max(caller, topics);
        let bytes_max = limits.bytes_max.min(allowed).clamp(1, FETCH_BYTES_MAX.normal());
        let mut share = self.service.read_budget().share(caller.share_key());
        let mut queued: Option<QueuedFetch<'_>> = None;
        let mut next_poll = Instant::now();
        loop {
            // The periodic poll ignores the queue, whose first fetch may be over its quota.
            let is_poll = next_poll <= Instant::now();
            if is_poll {
                next_poll = deadline.min(Instant::now() + REDELIVERY_POLL);
            }
            limits.bytes_max = share.grow_up_to(bytes_max);
            let mut results = Vec::new();
            for partition in partitions {
                if !is_poll
                    && queued.as_ref().is_some_and(|it| !it.is_first(&partition.queue_key()))
                {
                    results.push(Ok(Vec::new()));
                    continue;
                }
                let is_first = limits.count_max == count_max;
                results.push(self.acquire_from(caller, partition, &mut limits, is_first).await);
                if limits.count_max == 0 || limits.bytes_max == 0 {
                    return results;
                }
            }
            let wait = deadline.saturating_duration_since(Instant::now());
            let is_empty = results.iter().all(|result| result.as_ref().is_ok_and(Vec::is_empty));
            if !is_empty || wait.is_zero() || self.service.shutdown_token().is_cancelled() {
                return results;
            }
            share.resize(0);
            let fetch = queued.get_or_insert_with(|| {
                self.state
                    .share_queues
                    .join(partitions.iter().map(SharePartition::queue_key).collect())
            });
            let until_poll = next_poll.saturating_duration_since(Instant::now());
            tokio::select! {
                biased;
                () = fetch.promoted() => {}
                () = self.await_appends(limits.reader, &mut ends, until_poll) => {}
            }
        }
    }

    /// Settles leases, and waits until that is committed. Returns whether all were current.
    pub(crate) async fn settle_shared(
        &self,
        partition: &SharePartition,
        settlements: Vec<(AckToken, Settlement)>,
    ) -> Result<bool, ServiceError> {
        let request =
            LocalRequest::Settle(partition.id, partition.subscription.clone(), settlements);
        let (_, expired) =
            response::settled(self.service.submit_local(request, Duration::ZERO).await)?;
        Ok(expired.is_empty())
    }

    /// Ends the leases of a closed session, at any leader. If that fails, they expire.
    pub(crate) async fn end_shared_leases(
        &self,
        subscription: SubscriptionId,
        tokens: Vec<AckToken>,
        settlement: Settlement,
    ) {
        let request = Request::Settle { subscription, tokens, settlement };
        self.service.request(request, Duration::ZERO).await;
    }

    /// Lowers the limits by what it returns. The first record of a fetch may exceed them.
    async fn acquire_from(
        &self,
        caller: &Caller,
        partition: &SharePartition,
        limits: &mut ShareLimits,
        is_first: bool,
    ) -> Result<Vec<Delivered>, ServiceError> {
        let SharePartition { topic, id, subscription, .. } = partition;
        // The permission may have been revoked during the wait.
        self.service.access().authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        self.service.messages().mark_local_use(subscription).await?;
        self.start_share(caller, partition).await?;
        let Ok(count_max) =
            self.service.quotas().pull_allowance(caller, subscription, limits.count_max)
        else {
            return Ok(Vec::new());
        };
        let request = LocalRequest::Acquire(*id, subscription.clone(), count_max);
        let mut messages =
            response::pulled(self.service.submit_local(request, Duration::ZERO).await)?;
        messages.sort_by_key(|one| one.token.offset);
        let fitting = messages.iter().take_while(|one| {
            let left = limits.bytes_max.checked_sub(one.record.len());
            limits.bytes_max = left.unwrap_or(0);
            left.is_some()
        });
        let mut count = fitting.count().max(is_first.into());
        let attempts = messages.iter().take(count).map(|one| one.token.attempt_number());
        let attempts: Vec<u32> = attempts.collect();
        if let Some(allowed) = redelivery_limit(&attempts, partition.max_deliver, is_first) {
            count = allowed;
            // The records of further partitions would fail together with these.
            limits.count_max = 0;
        }
        if count < messages.len() {
            let surplus = messages.drain(count..).map(|one| one.token).collect();
            self.service.messages().release(subscription, surplus).await;
        }
        limits.count_max = limits.count_max.saturating_sub(messages.len());
        self.service
            .quotas()
            .charge_consumed(caller, messages.iter().map(|one| (topic, &one.record)));
        Ok(messages)
    }
}
