//! Receiving from a subscription: single pulls, and the credit-based pull loop behind streams.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sprawl_core::broker::request::{Delivered, Request, Settlement, TokenScope};
use sprawl_core::ids::SubscriptionId;
use tokio::task::JoinHandle;

use super::fetch::{check_count, check_wait};
use super::{Caller, Service, ServiceError, response};

/// The maximum number of messages in one pull of a [`Consumer`].
pub(crate) const PULL_MAX: usize = 100;
/// The longest wait of one pull. It also bounds the time until a stream notices that its client has
/// disconnected.
pub(crate) const PULL_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum credit of a consumer, in messages.
const CREDIT_MAX: usize = 10_000;
/// The delay before the pull that follows a failed one.
const PULL_BACKOFF: Duration = Duration::from_secs(1);
/// Interval at which an open consumer marks its subscription as in use, so that it does not expire.
/// Far below the minimum `expires`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Leased messages. Each is redelivered unless it is acknowledged in time.
pub(crate) struct Deliveries {
    pub(crate) messages: Vec<Delivered>,
    /// The subscription scope to put in the ack tokens of the messages.
    pub(crate) scope: Option<TokenScope>,
}

/// The pull loop of one stream. It leases no more messages than the client has granted credit
/// for, and keeps the subscription from expiring until it is dropped.
pub(crate) struct Consumer {
    service: Service,
    subscription: SubscriptionId,
    credit: usize,
    /// The pull in flight; at most one.
    pull: Option<BoxFuture<'static, Result<Vec<Delivered>, ServiceError>>>,
    last_pull_failed: bool,
    keepalive: JoinHandle<()>,
}

impl Service {
    /// Leases up to `count_max` messages, and waits up to `wait` for the first one.
    pub(crate) async fn pull(
        &self,
        _caller: &Caller,
        subscription: &SubscriptionId,
        count_max: usize,
        wait: Duration,
    ) -> Result<Deliveries, ServiceError> {
        check_count(count_max)?;
        check_wait(wait)?;
        // During shutdown, do not wait for messages that might be leased but never delivered.
        let wait = if self.0.shutdown.is_cancelled() { Duration::ZERO } else { wait };
        let messages = tokio::select! {
            biased;
            messages = self.lease(subscription.clone(), count_max, wait) => messages?,
            () = self.shutting_down(), if !wait.is_zero() => Vec::new(),
        };
        Ok(self.deliveries(subscription, messages))
    }

    /// Opens a consumer without credit. If the subscription does not exist, its pulls fail.
    pub(crate) fn consume(&self, _caller: &Caller, subscription: SubscriptionId) -> Consumer {
        Consumer {
            keepalive: tokio::spawn(keep_alive(self.clone(), subscription.clone())),
            service: self.clone(),
            subscription,
            credit: 0,
            pull: None,
            last_pull_failed: false,
        }
    }

    async fn lease(
        &self,
        subscription: SubscriptionId,
        count_max: usize,
        wait: Duration,
    ) -> Result<Vec<Delivered>, ServiceError> {
        response::pulled(self.request(Request::Pull { subscription, count_max, wait }, wait).await)
    }

    fn deliveries(&self, subscription: &SubscriptionId, messages: Vec<Delivered>) -> Deliveries {
        Deliveries { messages, scope: TokenScope::to_issue(&self.view(), subscription) }
    }
}

impl Consumer {
    /// Allows `messages` more messages to be leased, up to [`CREDIT_MAX`] in total.
    pub(crate) fn add_credit(&mut self, messages: usize) {
        self.credit = self.credit.saturating_add(messages).min(CREDIT_MAX);
    }

    /// Prepares a pull that waits up to `wait`, unless there is one already or no credit is left.
    /// [`next_batch`](Self::next_batch) runs it.
    pub(crate) fn start_pull(&mut self, wait: Duration) {
        if self.credit == 0 || self.pull.is_some() {
            return;
        }
        let (service, subscription) = (self.service.clone(), self.subscription.clone());
        let count_max = self.credit.min(PULL_MAX);
        let backs_off = self.last_pull_failed;
        self.pull = Some(Box::pin(async move {
            if backs_off {
                tokio::time::sleep(PULL_BACKOFF).await;
            }
            service.lease(subscription, count_max, wait.min(PULL_WAIT_MAX)).await
        }));
    }

    /// Returns the result of the started pull, and never completes if there is none. Cancel safe.
    pub(crate) async fn next_batch(&mut self) -> Result<Deliveries, ServiceError> {
        let Some(pull) = self.pull.as_mut() else { return std::future::pending().await };
        let result = pull.await;
        self.pull = None;
        self.last_pull_failed = result.is_err();
        let messages = result?;
        self.credit = self.credit.saturating_sub(messages.len());
        Ok(self.service.deliveries(&self.subscription, messages))
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        // Both steps can wake other tasks, so their order is part of a simulation's trace.
        self.pull = None;
        self.keepalive.abort();
    }
}

async fn keep_alive(service: Service, id: SubscriptionId) {
    loop {
        // A settle request without tokens counts as use, and has no other effect.
        let release = Request::Settle {
            subscription: id.clone(),
            tokens: Vec::new(),
            verdict: Settlement::Release,
        };
        service.0.node.request(release).await;
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
    }
}
