//! Receiving from a subscription: single pulls, and the credit-based pull loop behind streams.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use sprawl_core::broker::request::{AckToken, Delivered, PrefetchOptions, Request, TokenScope};
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::error::Refused;
use sprawl_core::ids::{Generation, PartitionId, SubscriptionId};
use sprawl_core::small_limits::Limit;
use sprawl_core::zoo::is_planted;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::Messages;
use super::fetch::{check_count, check_wait};
use super::prefetch::{PROBE_INTERVAL_MAX, Prefetcher};
use crate::authorization::{AccessWatch, Need};
use crate::groups::members::member_gone;
use crate::groups::sessions::MemberSession;
use crate::pools::Place;
use crate::{Caller, Protocol, Service, ServiceError, response};

/// The maximum number of messages in one pull of a [`Consumer`].
pub const PULL_MAX: Limit<usize> = Limit::new(100, "consumer-pull", &[2, 8]);
/// The longest wait of one pull. It also bounds the time until a stream notices that its client has
/// disconnected.
pub const PULL_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum credit of a consumer, in messages.
pub const CREDIT_MAX: usize = 10_000;
/// The delay before the pull that follows a failed one.
const PULL_BACKOFF: Duration = Duration::from_secs(1);
/// The longest pause of a stream that is over its quota. It bounds the time until the stream
/// notices a changed quota.
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Interval at which an open consumer marks its subscription as in use, so that it does not expire.
/// Far below the minimum `expires`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of partitions in which a member's stream pipelines its pulls.
const PIPELINED_PARTITIONS_MAX: Limit<usize> = Limit::new(1_024, "pipelined-partitions", &[1, 2]);

type PendingPull = BoxFuture<'static, Result<Vec<Delivered>, ServiceError>>;

/// Leased messages. Each is redelivered unless it is acknowledged in time.
pub struct Deliveries {
    /// The leased messages.
    pub messages: Vec<Delivered>,
    /// The subscription scope to put in the ack tokens of the messages.
    pub scope: Option<TokenScope>,
    /// The generation of a member's group, if this node knows it.
    pub generation: Option<Generation>,
}

/// A plain subscription or group member that exists, and can be consumed from.
pub struct ConsumerSource {
    /// The subscription, or the member's group.
    pub subscription: Arc<Subscription>,
    id: SubscriptionId,
    session: Option<MemberSession>,
    place: Option<Place>,
}

/// The pull loop of one stream. It leases no more messages than the client has granted credit
/// for. Until it is dropped, it keeps the subscription from expiring, and a member in its group.
pub struct Consumer {
    service: Service,
    caller: Caller,
    subscription: SubscriptionId,
    credit: usize,
    /// The pull in flight; at most one.
    pull: Option<PendingPull>,
    last_pull_failed: bool,
    keepalive: JoinHandle<()>,
    member: Option<MemberStream>,
    prefetcher: Option<Prefetcher>,
    /// `None` if authentication is off.
    access: Option<AccessWatch>,
    _place: Option<Place>,
}

/// The state that only the stream of a group member has.
struct MemberStream {
    session: MemberSession,
    /// The token of the last message that the stream got from each partition.
    received: BTreeMap<PartitionId, AckToken>,
    /// The deliveries that the stream will not pass on to its client.
    unsent: Vec<AckToken>,
    /// Passes the unsent deliveries to the keepalive task, which releases them. `Drop` cannot wait
    /// for that itself.
    on_close: oneshot::Sender<Vec<AckToken>>,
}

impl Messages<'_> {
    /// Leases up to `count_max` messages, and waits up to `wait` for the first one.
    ///
    /// With `prefetch`, the client has a free handler, but may buffer messages, so the expiry of a
    /// lease counts no attempt unless it is a suspect's (rule S10).
    pub async fn pull(
        self,
        caller: &Caller,
        subscription: &SubscriptionId,
        count_max: usize,
        wait: Duration,
        prefetch: bool,
    ) -> Result<Deliveries, ServiceError> {
        let need = Need::Subscription(Action::Consume, subscription);
        self.service.access().authorize(caller, need)?;
        check_count(count_max)?;
        check_wait(wait)?;
        let _place = self.service.pools().claim_consumer_place(caller, subscription)?;
        let session = self.service.groups().member_session(caller, subscription).await?;
        let count_max = self.service.quotas().pull_allowance(caller, subscription, count_max)?;
        // During shutdown, do not wait for messages that might be leased but never delivered.
        let wait = if self.service.shutdown_token().is_cancelled() { Duration::ZERO } else { wait };
        let request = Request::Pull {
            subscription: subscription.clone(),
            count_max,
            wait,
            received: Vec::new(),
            prefetch: prefetch.then(PrefetchOptions::default),
        };
        let messages = tokio::select! {
            biased;
            messages = self.lease(subscription, session.as_ref(), request, wait) => messages?,
            () = self.service.shutting_down(), if !wait.is_zero() => Vec::new(),
            error = self.service.access().access_lost(caller, need) => return Err(error),
        };
        self.service.access().authorize_deliveries(caller, subscription, &messages)?;
        self.service
            .quotas()
            .charge_consumed(caller, messages.iter().map(|one| (&one.topic, &one.record)));
        self.service.trace_deliveries("pull", subscription, &messages);
        Ok(self.deliveries(subscription, session.as_ref(), messages))
    }

    /// Checks that `id` names a plain subscription or a current member of a group.
    pub async fn consumer_source(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<ConsumerSource, ServiceError> {
        self.service.access().authorize(caller, Need::Subscription(Action::Consume, id))?;
        let place = self.service.pools().claim_consumer_place(caller, id)?;
        let session = self.service.groups().member_session(caller, id).await?;
        let subscription =
            self.service.subscriptions().subscription(caller, &id.without_member())?;
        Ok(ConsumerSource { subscription, id: id.clone(), session, place })
    }

    /// Opens a consumer without credit. Once its source is gone, its pulls fail.
    pub fn consume(self, caller: &Caller, source: ConsumerSource) -> Consumer {
        let ConsumerSource { id, session, place, .. } = source;
        let (keepalive, member) = match session {
            None => (tokio::spawn(keep_alive(self.service.clone(), id.clone())), None),
            Some(session) => {
                let (on_close, closed) = oneshot::channel();
                let task =
                    tokio::spawn(keep_alive_and_release(self.service.clone(), id.clone(), closed));
                (
                    task,
                    Some(MemberStream {
                        session,
                        received: BTreeMap::new(),
                        unsent: Vec::new(),
                        on_close,
                    }),
                )
            }
        };
        Consumer {
            keepalive,
            access: self.service.access().watch(caller, &id),
            service: self.service.clone(),
            caller: caller.clone(),
            subscription: id,
            credit: 0,
            pull: None,
            last_pull_failed: false,
            _place: place,
            member,
            prefetcher: None,
        }
    }

    /// Runs a pull request. That of a member fails as soon as the member is gone.
    async fn lease(
        self,
        id: &SubscriptionId,
        session: Option<&MemberSession>,
        request: Request,
        wait: Duration,
    ) -> Result<Vec<Delivered>, ServiceError> {
        let pull = async {
            self.mark_local_use(id).await?;
            let messages = response::pulled(self.service.request(request, wait).await)?;
            self.release_unless_sendable(id, messages)
        };
        let Some(session) = session else { return pull.await };
        let pulled = tokio::select! {
            biased;
            pulled = pull => pulled,
            error = session.ended() => Err(error),
        };
        if !matches!(pulled, Err(ServiceError::Refused(Refused::NoSubscription(_)))) {
            return pulled;
        }
        // A shard gets a new view a moment after the service.
        if self.service.view().settings.is_group(&id.without_member()) {
            Ok(Vec::new())
        } else {
            Err(member_gone(id))
        }
    }

    /// Releases leased messages if the node has no memory to send them.
    fn release_unless_sendable(
        self,
        id: &SubscriptionId,
        messages: Vec<Delivered>,
    ) -> Result<Vec<Delivered>, ServiceError> {
        let sizes = messages.iter().map(|one| one.record.len());
        if let Err(error) = self.service.memory().check_for_response(sizes) {
            if is_planted("withheld-pull-keeps-leases") {
                return Err(error);
            }
            self.service
                .access()
                .release_in_background(id, messages.iter().map(|one| one.token).collect());
            return Err(error);
        }
        Ok(messages)
    }

    fn deliveries(
        self,
        subscription: &SubscriptionId,
        session: Option<&MemberSession>,
        messages: Vec<Delivered>,
    ) -> Deliveries {
        let scope = Some(TokenScope::of(&self.service.view(), subscription));
        Deliveries { messages, scope, generation: session.and_then(MemberSession::generation) }
    }
}

impl Consumer {
    /// Declares that the client buffers messages (rule S11). Their leases then end when the
    /// consumer is dropped, unless [`keep_leases`](Self::keep_leases) was called.
    #[must_use]
    pub fn with_prefetch(mut self, prefetch: bool) -> Self {
        self.prefetcher = prefetch
            .then(|| Prefetcher::new(self.service.clone(), self.subscription.clone(), true));
        self
    }

    /// Like [`with_prefetch`](Self::with_prefetch), for a client that has not declared a buffer. If
    /// it seems to wait for more messages before it settles any, the consumer stops prefetching.
    #[must_use]
    pub fn with_assumed_prefetch(mut self) -> Self {
        self.prefetcher =
            Some(Prefetcher::new(self.service.clone(), self.subscription.clone(), false));
        self
    }

    /// Returns whether the consumer prefetches.
    pub fn is_prefetching(&self) -> bool {
        self.prefetcher.is_some()
    }

    /// Cancels the started pull of a prefetching consumer, and releases what it has leased.
    pub fn cancel_prefetch(&mut self) {
        if let Some(prefetcher) = &mut self.prefetcher {
            self.pull = None;
            prefetcher.on_pull_cancelled();
        }
    }

    /// Lets the client settle the messages that it has received after the stream has ended.
    pub fn keep_leases(&mut self) {
        self.prefetcher.iter_mut().for_each(Prefetcher::keep_leases);
    }

    /// Returns whether the next pull waits until the client has settled its messages.
    pub fn is_draining(&self) -> bool {
        self.prefetcher.as_ref().is_some_and(Prefetcher::is_draining)
    }

    /// Stops leasing messages and renewing a member's session until `resumed` completes. Fails if
    /// the member or the caller's access is gone by then. Not cancel safe.
    pub async fn suspend(&mut self, resumed: impl Future<Output = ()>) -> Result<(), ServiceError> {
        self.stop();
        match self.access_watch() {
            None => resumed.await,
            Some(access) => tokio::select! {
                biased;
                error = access.lost() => return Err(error),
                () = resumed => {}
            },
        }
        // The new source claims a place of its own.
        self._place = None;
        let source =
            self.service.messages().consumer_source(&self.caller, &self.subscription).await?;
        let mut next = self.service.messages().consume(&self.caller, source);
        next.credit = self.credit;
        next.access = self.access.take();
        next.prefetcher = self.prefetcher.take();
        *self = next;
        Ok(())
    }

    /// Allows `messages` more messages to be leased, up to [`CREDIT_MAX`] in total.
    pub fn add_credit(&mut self, messages: usize) {
        self.credit = self.credit.saturating_add(messages).min(CREDIT_MAX);
        if messages > 0
            && let Some(prefetcher) = &mut self.prefetcher
        {
            prefetcher.on_grant(self.credit);
        }
    }

    /// Returns whether the consumer is a member of a group.
    pub fn is_member(&self) -> bool {
        self.member.is_some()
    }

    /// Returns the generation of a member's group, if this node knows it.
    pub fn generation(&self) -> Option<Generation> {
        self.member.as_ref()?.session.generation()
    }

    /// Prepares a pull that waits up to `wait`, unless there is one already or no credit is left.
    /// [`next_batch`](Self::next_batch) runs it. The messages of earlier pulls must have been sent.
    pub fn start_pull(&mut self, wait: Duration) {
        if self.credit == 0 || self.pull.is_some() {
            return;
        }
        let service = self.service.clone();
        let id = self.subscription.clone();
        let count_max = self.credit.min(PULL_MAX.applied_to(self.credit));
        let wait = wait.min(PULL_WAIT_MAX);
        let session = self.member.as_ref().map(|member| member.session.clone());
        if self.prefetcher.as_mut().is_some_and(|one| one.is_catching_up(self.credit)) {
            self.pull = Some(Box::pin(pause_pulls(PROBE_INTERVAL_MAX, session)));
            return;
        }
        let count_max = match service.quotas().pull_allowance(&self.caller, &id, count_max) {
            Ok(allowed) => allowed,
            Err(error) => {
                let pause = error.retry_after().unwrap_or(wait).min(wait).min(QUOTA_PAUSE_MAX);
                self.pull = Some(Box::pin(pause_pulls(pause, session)));
                return;
            }
        };
        let received = self.member.iter().flat_map(|member| member.received.values().copied());
        let received = received.collect();
        let request = match &mut self.prefetcher {
            Some(prefetcher) => prefetcher.next_request(count_max, wait, received).left_future(),
            None => ready(Ok(Some(Request::pull_after(id.clone(), count_max, wait, received))))
                .right_future(),
        };
        let backs_off = self.last_pull_failed;
        self.pull = Some(Box::pin(async move {
            if backs_off {
                tokio::time::sleep(PULL_BACKOFF).await;
            }
            let Some(request) = request.await? else { return Ok(Vec::new()) };
            service.messages().lease(&id, session.as_ref(), request, wait).await
        }));
    }

    /// Returns the watch on the caller's access, if authentication is on.
    pub fn access_watch(&self) -> Option<AccessWatch> {
        self.access.clone()
    }

    /// Returns the result of the started pull. If there is none, completes only with the error that
    /// a member is gone or that the caller has lost access. After the latter, the stream must end
    /// without sending further messages. Cancel safe.
    pub async fn next_batch(&mut self) -> Result<Deliveries, ServiceError> {
        let Some(access) = self.access_watch() else { return self.finish_pull().await };
        let deliveries = tokio::select! {
            biased;
            pulled = self.finish_pull() => pulled,
            error = access.lost() => return Err(error),
        };
        access.admit(deliveries.as_ref().map(|one| one.messages.as_slice()).unwrap_or_default())?;
        deliveries
    }

    async fn finish_pull(&mut self) -> Result<Deliveries, ServiceError> {
        let Some(pull) = self.pull.as_mut() else {
            let Some(member) = &self.member else { return std::future::pending().await };
            return Err(member.session.ended().await);
        };
        let mut result = pull.await;
        if let Some(prefetcher) = &mut self.prefetcher {
            prefetcher.screen(result.as_mut().ok(), self.credit);
        }
        if let Some(mut stalled) = self.prefetcher.take_if(|one| one.is_stalled()) {
            tracing::debug!(subscription = %self.subscription, "stalled stream stops prefetching");
            stalled.keep_leases();
        }
        self.pull = None;
        self.last_pull_failed = result.is_err();
        let messages = result?;
        self.credit = self.credit.saturating_sub(messages.len());
        let consumed = messages.iter().map(|one| (&one.topic, &one.record));
        self.service.quotas().charge_consumed(&self.caller, consumed);
        let protocol = self.caller.protocol;
        let api = if protocol == Protocol::Http { "sse" } else { protocol.name() };
        self.service.trace_deliveries(api, &self.subscription, &messages);
        if let Some(member) = &mut self.member {
            member.record_received(&messages);
        }
        let session = self.member.as_ref().map(|member| &member.session);
        Ok(self.service.messages().deliveries(&self.subscription, session, messages))
    }

    /// Returns whether [`abandon`](Self::abandon) has an effect.
    pub fn releases_unsent(&self) -> bool {
        self.is_member() || self.prefetcher.is_some()
    }

    /// Records deliveries that the client will never get. Those of a member or a prefetching
    /// client are released by the time that the consumer is dropped.
    pub fn abandon(&mut self, tokens: impl Iterator<Item = AckToken>) {
        // A second release could take a message from the consumer that has leased it since.
        let is_released = self.access.as_ref().is_some_and(AccessWatch::is_lost);
        if is_released {
            return;
        }
        if let Some(prefetcher) = &mut self.prefetcher {
            prefetcher.abandon(tokens);
        } else if let Some(member) = &mut self.member {
            member.unsent.extend(tokens);
        }
    }

    fn stop(&mut self) {
        self.cancel_prefetch();
        // The node releases what a dropped pull has leased.
        self.pull = None;
        if let Some(MemberStream { unsent, on_close, .. }) = self.member.take() {
            // An error means that the task has ended with its runtime.
            let _ = on_close.send(unsent);
        } else {
            self.keepalive.abort();
        }
    }
}

impl MemberStream {
    fn record_received(&mut self, messages: &[Delivered]) {
        for Delivered { token, .. } in messages {
            let is_full = PIPELINED_PARTITIONS_MAX.is_reached(self.received.len());
            if is_full && !self.received.contains_key(&token.partition) {
                self.received.pop_first();
            }
            self.received.insert(token.partition, *token);
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Takes the place of a pull while a stream is over its quota, or its client is behind.
async fn pause_pulls(
    pause: Duration,
    session: Option<MemberSession>,
) -> Result<Vec<Delivered>, ServiceError> {
    match session {
        Some(session) => tokio::time::timeout(pause, session.ended()).await.map_or(Ok(vec![]), Err),
        None => tokio::time::sleep(pause).map(|()| Ok(vec![])).await,
    }
}

async fn keep_alive(service: Service, id: SubscriptionId) {
    loop {
        service.messages().record_use(&id).await;
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
    }
}

/// Keeps a group from expiring until its member's stream closes, and then releases the messages
/// that the stream did not send.
async fn keep_alive_and_release(
    service: Service,
    id: SubscriptionId,
    closed: oneshot::Receiver<Vec<AckToken>>,
) {
    let tokens = tokio::select! {
        biased;
        unsent = closed => unsent.unwrap_or_default(),
        () = keep_alive(service.clone(), id.clone()) => return,
    };
    if !tokens.is_empty() {
        service.messages().release(&id, tokens).await;
    }
}
